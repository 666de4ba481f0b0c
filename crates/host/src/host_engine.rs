//! The engine, which makes all decisions of a host. **This module is not part of the API**, and can change in any release. It is
//! public only because the simulator in `almadia-harness` drives it in place of the runtime.
//!
//! The engine is a [`Process`]: it receives [`Event`]s and the time, and returns [`Effect`]s. It has no threads, sockets or clock.
//! Work that can block is a [`Job`], whose result returns as an event.
//!
//! The way of a write:
//!
//! 1. A handle sends the command as a [`Call`]. `hosted` gives it a number, and remembers its caller.
//! 2. In the next round of `host`, the leader appends the command, if `storage` has room. A follower passes it to `links`, which
//!    sends it to the leader.
//! 3. `storage` collects the entries of all groups in one batch, and a job of `writer` makes it durable. `links` sends the entries
//!    to the followers, which do the same.
//! 4. When a majority has stored the entry, a job of `apply` passes it to the state machine, and sends the result to the caller.
//!
//! `start`, `recovery` and `inquiry` prepare the directory before the engine runs.

mod apply;
mod callers;
mod checks;
mod clock;
mod directory;
mod event;
mod host;
mod hosted;
mod inquiry;
mod key;
mod kinds;
mod links;
mod mailbox;
mod net;
mod opening;
mod placing;
mod recovery;
mod relay;
mod route;
mod saving;
mod settings;
mod shared;
mod start;
mod storage;
mod wire;
mod writer;

pub(crate) use self::callers::{Caller, Delivery, QUEUE_BYTES, WRITE_BYTES};
pub use self::event::{Call, Done, Effect, Event, Job, JobContext, Process, Queue};
pub(crate) use self::event::{OpenRequest, Opened, Request, Target};
pub use self::host::Engine;
pub(crate) use self::host::Published;
pub use self::inquiry::Environment;
pub use self::kinds::Kinds;
pub(crate) use self::kinds::encode_limited;
pub(crate) use self::mailbox::Address;
pub use self::mailbox::Mailbox;
pub use self::net::{ConnectionId, NetEffect, NetEvent};
pub use self::opening::Backup;
pub(crate) use self::opening::Beginning;
pub use self::placing::PlacedReplica;
pub(crate) use self::placing::{Orderer, Outlook, PlacementRequest};
pub use self::recovery::{RecoveredGroup, recover};
pub(crate) use self::relay::Question;
pub use self::settings::{Divergence, Limits, Settings, WallClock};
pub(crate) use self::shared::AnyReplica;
pub use self::shared::SharedReplica;
pub use self::start::{Started, find_cluster, found, open, restore};
pub use self::wire::Features;
pub use crate::files::AnyFiles;
pub use crate::machine::{Agenda, Evidence, IsSame, Rules, Stamp};
pub use crate::parts::formation;
pub use crate::parts::replica::Replica;
pub use crate::service::{Key, REPEATED, decode_reply, encode_call};

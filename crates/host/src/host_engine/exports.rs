//! What the simulator in `almadia-harness` needs to drive the engine in place of the runtime.
//! **This module is not part of the API**, and can change in any release.

pub use crate::api::effects::EffectHandler;
pub use crate::backup::archive::{Archive, Source};
pub use crate::clock::WallClock;
pub use crate::cluster::discovery::{Conversation, Network};
pub use crate::cluster::start::find_cluster;
pub use crate::files::AnyFiles;
pub use crate::host_engine::event::{Action, Call, Done, Event, Job, JobContext, Process};
pub use crate::host_engine::inspection::{AwakeReplica, ListedGroup};
pub use crate::host_engine::launch::{Environment, Started, found, open, restore, restore_cluster};
pub use crate::jobs::Queue;
pub use crate::machine::command::write_id;
pub use crate::machine::opening::Backup;
pub use crate::machine::replica::Replica;
pub use crate::machine::results::RequestId;
pub use crate::machine::shared::SharedReplica;
pub use crate::machine::{
    CheckKind, EncodingMonitor, IsSame, Losses, ServiceHooks, ServiceSchedule, Timestamp,
};
pub use crate::membership::features::Features;
pub use crate::placement::kinds::Kinds;
pub use crate::placement::kinds::{answer_of, decode_answer, encode_query};
pub use crate::placement::request::PlacedReplica;
pub use crate::recovery::offline::{RecoveredGroup, recover};
pub use crate::runtime::mailbox::Mailbox;
pub use crate::service::{
    Bounds, CallFormat, FORGOTTEN, Key, KeyFormat, KeyId, NOTHING, OTHER_COMMAND, REFUSED,
    REPEATED, REPLY, TOO_MANY_KEYS, decode_reply, encode_call,
};
pub use crate::settings::{Divergence, Limits, Settings};
pub use crate::situations::{situation, with_situations};
pub use crate::storage::group::{GroupStorage, write as write_ready, write_snapshot};
pub use crate::transport::net::{ConnectionId, NetAction, NetEvent};

/// The decisions of a bootstrap.
pub mod formation {
    pub use crate::cluster::bootstrap::agreement::{Formation, Next, Waiting};
    pub use crate::membership::identity::{ClusterId, Greeting, Identity, Member, Plan};
    pub use crate::membership::ids::HostId as ReplicaId;
}

//! Multi-Raft: the replicas of many groups on one thread, without I/O.
//!
//! [`Groups`] owns the nodes. You supply the state machines as an [`Engine`], a [`SharedLog`] such
//! as `almadia-wal`, and a transport for [`Parcel`]s. The guide `docs/many-groups.md` builds a store
//! from these parts.
//!
//! This file owns the set and its queries. `calls`, `input` and `output` move the work, `sleep`
//! decides which nodes get ticks, `links` shares the network, and `life`, `moves` and `snapshots`
//! decide which replicas exist. `table` and `warm` make the way to a replica short.

mod calls;
mod engine;
mod ids;
mod input;
mod life;
mod links;
mod log;
mod moves;
mod open;
mod output;
mod parcel;
mod replica;
mod settings;
mod sleep;
mod snapshots;
mod table;
mod warm;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use core::fmt;

pub use self::engine::{Admission, Engine, Failure, Split};
pub use self::ids::{GroupId, MachineId};
pub use self::input::ParcelError;
use self::life::Absent;
use self::links::Links;
pub use self::log::{Change, Phase, Record, SharedLog, Writes};
use self::moves::Move;
pub use self::open::OpenError;
pub use self::parcel::{Content, Parcel, Receipt, Signal, SignalKind};
use self::replica::Replica;
pub use self::settings::Settings;
use self::snapshots::Transfers;
pub use self::snapshots::WithSnapshot;
use self::table::Table;
use crate::applied::Applied;
use crate::error::Halted;
use crate::message::Message;
use crate::raw_node::RawNode;
use crate::ready::ReadyPool;
use crate::types::NodeId;

/// The replicas of one thread. It has no I/O, clock or thread of its own.
///
/// | when | call |
/// |---|---|
/// | at regular intervals, such as 100 ms | [`tick`](Self::tick) |
/// | a parcel has arrived | [`receive`](Self::receive) |
/// | the log has stored a batch | [`written`](Self::written) |
/// | a client asks | [`propose`](Self::propose), [`read`](Self::read), [`split`](Self::split), [`move_replica`](Self::move_replica) |
/// | after any number of these | [`work`](Self::work) |
///
/// A healthy group gets no ticks and sends no heartbeats, even while it is busy. One heartbeat
/// between two machines stands for all their groups.
pub struct Groups<E: Engine, L: SharedLog> {
    running: Table<Box<ReplicaOf<E, L>>>,
    /// The replicas that have no node now. No group is in both maps.
    absent: BTreeMap<GroupId, Absent>,
    /// The id of the last removed replica of each group. It covers all earlier ids.
    tombstones: BTreeMap<GroupId, NodeId>,
    log: L,
    shared: Shared<E>,
}

type ReplicaOf<E, L> = Replica<<E as Engine>::Caller, <L as SharedLog>::Storage>;

/// What the replicas use together.
struct Shared<E: Engine> {
    engine: E,
    settings: Settings,
    /// The number of ticks since the start.
    now: u64,
    links: Links,
    /// The next batch for the log.
    writes: Writes,
    /// An emptied batch, whose memory the one after the next uses.
    spare_writes: Option<Writes>,
    /// The number of the last batch that has returned.
    written: u64,
    /// The number of ticks for which a batch has been on its way, and none has returned.
    unwritten_ticks: u64,
    /// Whether the next batch relies on changes of the engine, which must be durable first.
    needs_flush: bool,
    /// The reason why the whole set has stopped.
    halted: Option<Halted>,
    /// The replicas with calls that `work` has not seen yet.
    touched: Vec<GroupId>,
    /// The replicas that get ticks, and some that have fallen asleep since the last tick.
    awake: Vec<GroupId>,
    /// The sleeping replicas that wait for their turn to wake.
    waking: VecDeque<GroupId>,
    /// The sleeping replicas with recent work, and the tick at which each is looked at.
    reviews: VecDeque<(u64, GroupId)>,
    moves: BTreeMap<GroupId, Move<E::Caller>>,
    transfers: Transfers,
    /// The position of the last started replica. Equal members share their memory.
    started: Option<Applied>,
    pool: ReadyPool,
    /// Empty between two calls.
    messages: Vec<Message>,
}

impl<E: Engine, L: SharedLog> fmt::Debug for Groups<E, L> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Groups")
            .field("machine", &self.shared.settings.machine)
            .field("running", &self.running.len())
            .field("awake", &self.awake())
            .finish_non_exhaustive()
    }
}

impl<E: Engine, L: SharedLog> Groups<E, L> {
    /// Returns the state machines.
    #[must_use]
    pub const fn engine(&self) -> &E {
        &self.shared.engine
    }

    /// Returns the state machines, for work that changes no replicated state.
    pub const fn engine_mut(&mut self) -> &mut E {
        &mut self.shared.engine
    }

    /// Returns the log.
    #[must_use]
    pub const fn log(&self) -> &L {
        &self.log
    }

    /// Returns the groups whose replicas run here, including the empty ones.
    pub fn ids(&self) -> impl Iterator<Item = GroupId> {
        self.running.select(|_| true).into_iter()
    }

    /// Returns the node of a group, for queries such as [`RawNode::status`].
    #[must_use]
    pub fn node(&self, group: GroupId) -> Option<&RawNode<WithSnapshot<L::Storage>>> {
        self.running.get(&group).map(|it| &it.node)
    }

    /// Returns the machine that leads a group, as far as the replica here knows.
    #[must_use]
    pub fn leader(&self, group: GroupId) -> Option<MachineId> {
        self.running.get(&group)?.live_leader(&self.shared)
    }

    /// Returns the machines that have a replica of a group, as far as the one here knows.
    #[must_use]
    pub fn machines(&self, group: GroupId) -> Vec<MachineId> {
        let members = self.node(group).map(|it| it.membership().members());
        members.into_iter().flatten().map(MachineId::of).collect()
    }

    /// Returns whether this set has heard from a machine within an election timeout. It watches
    /// [`Settings::machines`], and the machines with which it has shared a group.
    #[must_use]
    pub fn is_up(&self, machine: MachineId) -> bool {
        self.shared.links.is_up(machine)
    }

    /// Returns about the number of replicas that get ticks, or wait to wake. It is zero while all
    /// groups are healthy.
    #[must_use]
    pub fn awake(&self) -> usize {
        self.shared.awake.len() + self.shared.waking.len()
    }

    /// Returns the number of batches that the log has not returned yet.
    #[must_use]
    pub const fn unwritten(&self) -> u64 {
        self.shared.writes.number - 1 - self.shared.written
    }
}

//! The calls that change a node, as values that can be recorded and replayed.
//!
//! Owns the table of calls. Each line of the table defines the recorded form of a call, its number
//! in the recording, and the method of the node. The recorder and the replay both use this table,
//! so they cannot differ. A test compares the table with the methods of [`RawNode`]. Must not know
//! tapes or files.

use std::fmt;
use std::num::NonZeroU64;

use almadia::{
    AcknowledgeError, Bytes, CampaignError, ChangeError, ConfState, ElectionKind, Halted, LogId,
    LogIndex, MembershipChange, Message, NodeId, ProposeError, Purpose, RawNode, ReadError, Ready,
    RequestSnapshotError, SnapshotStatus, StepError, Storage, Term, TransferError, Window,
};

use super::coding::{Coded, Malformed, Reader, Writer};
use super::outcome::Output;

/// A call on a node.
pub(super) trait Call {
    /// The return type of the method.
    type Output: Output;

    fn encode(&self, out: &mut Writer);

    fn call<S: Storage>(self, node: &mut RawNode<S>) -> Self::Output;
}

macro_rules! calls {
    ($($tag:literal $name:ident { $($field:ident: $type:ty),* }
        => $method:ident($($argument:expr),*) -> $output:ty;)*) => {
        $(
            #[derive(Clone, Debug)]
            pub(super) struct $name { $(pub(super) $field: $type),* }

            impl Call for $name {
                type Output = $output;

                fn encode(&self, out: &mut Writer) {
                    let Self { $($field),* } = self;
                    out.byte($tag);
                    $($field.encode(out);)*
                }

                fn call<S: Storage>(self, node: &mut RawNode<S>) -> Self::Output {
                    let Self { $($field),* } = self;
                    node.$method($($argument),*)
                }
            }
        )*

        /// A call that a recording can contain.
        #[derive(Clone)]
        pub(super) enum Input {
            $($name($name),)*
            /// A call of `RawNode::advance`. It is not in the table, because a replay cannot create
            /// its argument, a `Ready`.
            Advance(Advance),
            /// A call of `RawNode::drive`. It is not in the table, because it needs callbacks
            /// (`Duties`).
            Drive,
        }

        impl Input {
            /// Returns the name of the method.
            pub(super) const fn method(&self) -> &'static str {
                match self {
                    $(Self::$name(_) => stringify!($method),)*
                    Self::Advance(_) => "advance",
                    Self::Drive => "drive",
                }
            }

            pub(super) fn decode(from: &mut Reader<'_>) -> Result<Self, Malformed> {
                match from.byte()? {
                    $($tag => {
                        $(let $field = Coded::decode(from)?;)*
                        Ok(Self::$name($name { $($field),* }))
                    })*
                    Advance::TAG => Advance::decode(from).map(Self::Advance),
                    DRIVE_TAG => Ok(Self::Drive),
                    _ => Err(Malformed("the call is unknown")),
                }
            }

            /// Makes the call on a node, and passes the result to the visitor.
            pub(super) fn call<S: Storage, V: Visitor<S>>(
                self,
                node: &mut RawNode<S>,
                visitor: V,
            ) -> V::Seen {
                match self {
                    $(Self::$name(call) => {
                        let output = call.call(node);
                        visitor.see(output)
                    })*
                    Self::Advance(advance) => visitor.advance(node, advance),
                    Self::Drive => visitor.drive(node),
                }
            }
        }

        impl fmt::Debug for Input {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                match self {
                    $(Self::$name(call) => call.fmt(f),)*
                    Self::Advance(call) => call.fmt(f),
                    Self::Drive => f.write_str("Drive"),
                }
            }
        }
    };
}

calls! {
    0 Tick {} => tick() -> Result<(), Halted>;
    1 TickMany { ticks: u32 } => tick_many(ticks) -> Result<(), Halted>;
    2 Step { message: Message } => step(message) -> Result<(), StepError>;
    3 Propose { context: Bytes, data: Bytes }
        => propose(context, data) -> Result<LogId, ProposeError>;
    4 ProposeConfChange { context: Bytes, change: MembershipChange }
        => propose_conf_change(context, change) -> Result<LogId, ProposeError>;
    5 ApplyConfChange { change: MembershipChange }
        => apply_conf_change(&change) -> Result<almadia::Applied, ChangeError>;
    6 Campaign {} => campaign() -> Result<(), CampaignError>;
    7 ReadIndex { context: Bytes } => read_index(context) -> Result<(), ReadError>;
    8 LeaseRead { context: Bytes } => lease_read(context) -> Result<(), ReadError>;
    9 TransferLeader { transferee: NodeId }
        => transfer_leader(transferee) -> Result<(), TransferError>;
    10 ForgetLeader {} => forget_leader() -> bool;
    11 Ping {} => ping() -> ();
    12 RequestSnapshot {} => request_snapshot() -> Result<(), RequestSnapshotError>;
    13 OnEntriesFetched { purpose: Purpose } => on_entries_fetched(purpose) -> ();
    14 SetWindow { peer: NodeId, window: Option<Window> } => set_window(peer, window) -> bool;
    15 SetGroupCommit { in_force: bool } => set_group_commit(in_force) -> ();
    16 AssignCommitGroup { member: NodeId, group: Option<NonZeroU64> }
        => assign_commit_group(member, group) -> ();
    17 SetPriority { priority: i64 } => set_priority(priority) -> ();
    18 SetSkipCommitBroadcast { skip: bool } => set_skip_commit_broadcast(skip) -> ();
    19 ReportUnreachable { peer: NodeId } => report_unreachable(peer) -> ();
    20 ReportSnapshot { peer: NodeId, status: SnapshotStatus }
        => report_snapshot(peer, status) -> ();
    21 TakeReady {} => ready() -> Result<Option<Box<Ready>>, Halted>;
    23 Persisted { number: u64 } => persisted(number) -> Result<(), AcknowledgeError>;
    24 Applied { index: LogIndex } => applied(index) -> Result<(), AcknowledgeError>;
    25 SetWitness { member: NodeId, is_witness: bool } => set_witness(member, is_witness) -> ();
    27 StepDown { term: Term } => step_down(term) -> ();
    28 CampaignAs { kind: ElectionKind } => campaign_as(kind) -> Result<(), CampaignError>;
    29 CancelTransfer {} => cancel_transfer() -> bool;
    30 SetPreVote { is_enabled: bool } => set_pre_vote(is_enabled) -> ();
    31 SetCheckQuorum { is_enabled: bool } => set_check_quorum(is_enabled) -> ();
    32 SetElectionClock { elapsed_ticks: u32, timeout_ticks: u32 }
        => set_election_clock(elapsed_ticks, timeout_ticks) -> bool;
    33 Probe { peer: NodeId, next_index: LogIndex } => probe(peer, next_index) -> ();
    34 AllowMoreCommitted {} => allow_more_committed() -> ();
    35 SetBudget { peer: NodeId, bytes: Option<u64> } => set_budget(peer, bytes) -> bool;
    36 ForceUnsafeConfChange { change: MembershipChange }
        => force_unsafe_conf_change(&change) -> Result<ConfState, ChangeError>;
    37 RequestSnapshotKeepingState {}
        => request_snapshot_keeping_state() -> Result<(), RequestSnapshotError>;
}

const DRIVE_TAG: u8 = 26;

/// Encodes a call of `RawNode::drive`. The callbacks during this call are recorded in the same way
/// as results of the storage.
pub(super) fn encode_drive(out: &mut Writer) {
    out.byte(DRIVE_TAG);
}

/// A call of `RawNode::advance`. Its argument is a [`Ready`], which only a node can create. So the
/// recording contains only the number of the `Ready`, and the index up to which its entries were
/// applied.
#[derive(Clone, Copy, Debug)]
pub(super) struct Advance {
    pub(super) number: u64,
    pub(super) applies_to: Option<LogIndex>,
}

impl Advance {
    const TAG: u8 = 22;

    pub(super) const fn of(ready: &Ready) -> Self {
        Self {
            number: ready.number,
            applies_to: ready.applies_to(),
        }
    }

    pub(super) fn encode(&self, out: &mut Writer) {
        let Self { number, applies_to } = self;
        out.byte(Self::TAG);
        number.encode(out);
        applies_to.encode(out);
    }

    fn decode(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        let number = Coded::decode(from)?;
        let applies_to = Coded::decode(from)?;
        Ok(Self { number, applies_to })
    }
}

/// Processes the results of calls. Also makes the two calls that are not in the table: `advance`
/// and `drive`.
pub(super) trait Visitor<S> {
    type Seen;

    fn see(self, output: impl Output) -> Self::Seen;

    /// Calls `RawNode::advance`, which needs a `Ready`.
    fn advance(self, node: &mut RawNode<S>, advance: Advance) -> Self::Seen;

    /// Calls `RawNode::drive`, which needs callbacks (`Duties`).
    fn drive(self, node: &mut RawNode<S>) -> Self::Seen;
}

//! A violation that a checker has found, and its place in a run.
//!
//! Owns the list of violations. Must not know how they are found.

use std::panic;
use std::panic::AssertUnwindSafe;

use almadia::{LogId, LogIndex, NodeId, Term, Window};
use thiserror::Error;

use crate::panics::panic_text;

/// A violation of a property of Raft. To see the violation again, repeat the run with the same seed
/// and the same [`Profile`](crate::Profile).
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[error("seed {seed}, step {step}: {kind}")]
pub struct Violation {
    /// The seed of the run.
    pub seed: u64,
    /// The step of the run, from 1. Zero means that the violation happened before the first step.
    pub step: u64,
    /// The violated property.
    pub kind: ViolationKind,
}

/// The violated property.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum ViolationKind {
    /// A term has two leaders. It also counts as a violation if a leader crashes and then leads the
    /// same term again.
    #[error(
        "Election Safety: term {term} has two leaders, nodes {first} and {second} (or one node led it twice)"
    )]
    TwoLeaders {
        /// The term.
        term: Term,
        /// The first leader.
        first: NodeId,
        /// The second leader. It is the same node as `first` if this node led the term, crashed,
        /// and then led the same term again.
        second: NodeId,
    },
    /// A leader replaced or removed entries of its own log.
    #[error(
        "Leader Append-Only: leader {leader} of term {term} replaced its own log entries from index {from}"
    )]
    LeaderOverwrites {
        /// The leader.
        leader: NodeId,
        /// The term of the leader.
        term: Term,
        /// The first index that the leader replaced or removed.
        from: LogIndex,
    },
    /// Two entries have the same index and term, but differ.
    #[error("node {node} has an entry {id} that differs from the entry {id} of another node")]
    TwoEntriesAtOnePlace {
        /// The term and index.
        id: LogId,
        /// The node that has the second entry.
        node: NodeId,
    },
    /// Two logs have the same entry at an index, but their previous entries differ.
    #[error(
        "Log Matching: on node {node}, the entry before {id} has term {previous}; on another node, it \
         has another term"
    )]
    LogsDoNotMatch {
        /// The entry that both logs have.
        id: LogId,
        /// The term of the previous entry on this node.
        previous: Term,
        /// The node.
        node: NodeId,
    },
    /// The log of a node has a gap.
    #[error("node {node} must persist entry {entry}, but its log ends at {last}")]
    HoleInLog {
        /// The node.
        node: NodeId,
        /// The entry after the gap.
        entry: LogId,
        /// The last entry before the gap.
        last: LogId,
    },
    /// A leader's log lacks a committed entry.
    #[error(
        "Leader Completeness: leader {leader} of term {term} lacks the committed entry {entry}"
    )]
    LeaderLacksCommitted {
        /// The leader.
        leader: NodeId,
        /// The term of the leader.
        term: Term,
        /// The committed entry that is missing.
        entry: LogId,
    },
    /// A node considers an entry committed, but a different entry was committed at the same index.
    #[error(
        "State Machine Safety: node {node} counts entry {found} as committed instead of {committed}"
    )]
    CommittedDiffers {
        /// The node.
        node: NodeId,
        /// The entry that was committed first.
        committed: LogId,
        /// The entry that the node considers committed. Its term is zero if the node has no entry
        /// at that index.
        found: LogId,
    },
    /// A node has a commit index that no leader has reached.
    #[error("node {node} has the commit index {index}, but no leader has committed this index")]
    CommittedByNobody {
        /// The node.
        node: NodeId,
        /// The commit index of the node.
        index: LogIndex,
    },
    /// A leader committed an entry that is not durable on a quorum. A crash could remove this
    /// entry.
    #[error("leader {leader} committed entry {entry}, which is not durable on a quorum")]
    CommittedNotDurable {
        /// The leader.
        leader: NodeId,
        /// The entry.
        entry: LogId,
    },
    /// A node applied an entry twice, out of order or after a gap.
    #[error("State Machine Safety: node {node} applied entry {entry} after index {applied}")]
    AppliedOutOfOrder {
        /// The node.
        node: NodeId,
        /// The entry.
        entry: LogId,
        /// The last index that the node had applied before.
        applied: LogIndex,
    },
    /// Two state machines have applied the same index, but their states differ.
    #[error(
        "State Machine Safety: at index {index}, the state of node {node} differs from other nodes"
    )]
    StatesDiffer {
        /// The node.
        node: NodeId,
        /// The index.
        index: LogIndex,
    },
    /// A node rejected a proposal, but appended it to its log anyway.
    #[error("node {node} rejected a proposal, but appended it to its log as entry {entry}")]
    RefusedButTaken {
        /// The node.
        node: NodeId,
        /// The last entry of its log.
        entry: LogId,
    },
    /// A leader exceeded the flow-control window of a peer.
    #[error(
        "leader {leader} has {messages} unacknowledged messages with {bytes} bytes of entries for node \
         {peer}, but the limit is {allowed:?}"
    )]
    WindowExceeded {
        /// The leader.
        leader: NodeId,
        /// The peer.
        peer: NodeId,
        /// The number of unacknowledged messages.
        messages: usize,
        /// The size of the entries in these messages, in bytes.
        bytes: u64,
        /// The window that was exceeded.
        allowed: Window,
    },
    /// A leader exceeded the limit for uncommitted entries.
    #[error("leader {leader} has {bytes} uncommitted bytes, but the limit is {allowed}")]
    TooManyUncommitted {
        /// The leader.
        leader: NodeId,
        /// The size of the leader's uncommitted proposals, in bytes. The actual size may be higher,
        /// because the checker does not count all entries.
        bytes: u64,
        /// The limit in bytes.
        allowed: u64,
    },
    /// A number that must only increase has decreased, for example the term of a running node.
    #[error("the {what} of node {node} decreased from {before} to {after}")]
    WentBack {
        /// The node.
        node: NodeId,
        /// The name of the number.
        what: &'static str,
        /// The value before the call.
        before: u64,
        /// The value after the call.
        after: u64,
    },
    /// A node sent a message too early: the message depends on a write that was not durable yet.
    #[error("node {from} sent {what} in term {term} to node {to} before it was durable")]
    PromisedTooEarly {
        /// The sender.
        from: NodeId,
        /// The receiver.
        to: NodeId,
        /// The message's term.
        term: Term,
        /// The content of the message.
        what: String,
    },
    /// A node voted for two candidates in the same term.
    #[error("node {voter} voted for {first} and for {second} in term {term}")]
    VotedTwice {
        /// The voter.
        voter: NodeId,
        /// The term.
        term: Term,
        /// The first candidate.
        first: NodeId,
        /// The second candidate.
        second: NodeId,
    },
    /// A read returned an index that is too low. Before the read began, an entry with a higher
    /// index was already committed.
    #[error(
        "node {node} got the read index {read_index}, but {committed} was committed before it asked \
         for the index"
    )]
    StaleRead {
        /// The node that requested the read.
        node: NodeId,
        /// The returned index.
        read_index: LogIndex,
        /// The highest committed index at the start of the read.
        committed: LogIndex,
    },
    /// The reads and writes of clients are not linearizable.
    #[error("not linearizable: {0}")]
    NotLinearizable(#[from] Impossible),
    /// A node reported the result of a read or transfer, but no such request was waiting for a
    /// result.
    #[error("node {node} reported a result for {what}, but was not waiting for one")]
    EndedTwice {
        /// The node.
        node: NodeId,
        /// The read or transfer.
        what: String,
    },
    /// A node accepted a read or transfer, but never reported its result.
    #[error("node {node} never reported a result for {what}")]
    WithoutEnd {
        /// The node.
        node: NodeId,
        /// The read or transfer.
        what: String,
    },
    /// A node reported that a leadership transfer has succeeded, but the transferee did not become
    /// the leader. It has not led any term after the term of the request.
    #[error(
        "node {node} reported a transfer to node {transferee}, which has not led since term {term}"
    )]
    TransferUntrue {
        /// The node that received the request.
        node: NodeId,
        /// The node that was to become leader.
        transferee: NodeId,
        /// The term in which the transfer was requested.
        term: Term,
    },
    /// Several ticks in one call did not have the same effect as the same number of single ticks.
    #[error(
        "node {node}: one call with {ticks} ticks had another result than {ticks} single ticks"
    )]
    TicksDiffer {
        /// The node.
        node: NodeId,
        /// The number of ticks.
        ticks: u32,
    },
    /// Nodes have applied the same index, but their memberships differ.
    #[error("node {node} applied the membership change at {index}: {problem}")]
    MembershipDiffers {
        /// The node.
        node: NodeId,
        /// The index of the change.
        index: LogIndex,
        /// The difference.
        problem: String,
    },
    /// A call failed although it must succeed. Examples are a failed restart, and a call that fails
    /// because the node has halted.
    #[error("node {node}: {call} failed: {error}")]
    CallFailed {
        /// The node.
        node: NodeId,
        /// The name of the call.
        call: &'static str,
        /// The error's text.
        error: String,
    },
    /// A node rejected a message from another node, for a reason that is impossible in a correct
    /// cluster.
    #[error("node {node} rejected {message}: {error}")]
    MessageRefused {
        /// The node.
        node: NodeId,
        /// The message.
        message: String,
        /// The error's text.
        error: String,
    },
    /// The disk of a follower does not contain the leader's entry at an index that counts as
    /// acknowledged. Either the follower has sent a wrong acknowledgement, or the leader's match
    /// index for this follower is too high.
    #[error(
        "node {node} has acknowledged entry {leaders}, but its disk contains {held} at this index"
    )]
    MatchUntrue {
        /// The follower.
        node: NodeId,
        /// The leader's entry at the acknowledged index. Its term is zero if there is no entry.
        leaders: LogId,
        /// The entry on the follower's disk at the acknowledged index. Its term is zero if there is
        /// no entry.
        held: LogId,
    },
    /// A node has reported that its run loop omits a duty.
    #[error("node {node} reported {report}")]
    FaultReported {
        /// The node.
        node: NodeId,
        /// The reported event.
        report: String,
    },
    /// A leader does not perform a necessary action, for example to commit an entry that a quorum
    /// has acknowledged.
    #[error("leader {leader} could {what}, but does not")]
    Omitted {
        /// The leader.
        leader: NodeId,
        /// The missing action.
        what: String,
    },
    /// A call panicked. The cause is usually an assertion of the core. It may also be a panic in
    /// the embedder's store or state machine.
    #[error("the core or its embedder panicked: {0}")]
    Panicked(String),
    /// The cluster did not recover in time after all faults had ended.
    #[error("no recovery within {ticks} ticks after the end of all faults: {missing}")]
    NoProgress {
        /// The timeout in ticks.
        ticks: u64,
        /// The condition that was not met.
        missing: String,
    },
    /// A quorum of voters was connected, but committed nothing in time.
    #[error(
        "no commit within {ticks} ticks, although the voters {connected:?} are connected\n{states}"
    )]
    NoProgressPartitioned {
        /// The timeout in ticks.
        ticks: u64,
        /// The connected voters. They are a quorum.
        connected: Vec<NodeId>,
        /// The state of every node.
        states: String,
    },
    /// A leader was deposed, although there were no faults and a quorum of voters was running.
    #[error(
        "leader {leader} of term {term} was deposed within {ticks} ticks, although there were no faults"
    )]
    Deposed {
        /// The leader.
        leader: NodeId,
        /// The term of the leader.
        term: Term,
        /// The number of ticks after which this violation was found.
        ticks: u64,
    },
    /// A witness became leader, although it has no data.
    #[error("node {witness} is a witness, but became the leader of term {term}")]
    WitnessLeads {
        /// The witness.
        witness: NodeId,
        /// The term in which the witness is the leader.
        term: Term,
    },
    /// A witness stores an entry that a data node lacks. (A data node is a voter that is not a
    /// witness.) The leader must not send an entry to a witness before all data nodes that answer
    /// in time have stored this entry. Otherwise, the group could be left without a leader. For
    /// example, only one data node is still running, and it lacks the entry. It needs the vote of
    /// the witness, but the witness refuses, because its own log is more up-to-date.
    #[error("witness {witness} stored entry {entry} before data node {node}")]
    WitnessAhead {
        /// The witness.
        witness: NodeId,
        /// The entry.
        entry: LogId,
        /// The data node.
        node: NodeId,
    },
    /// A data node stores an entry whose payload was removed.
    #[error("data node {node} stored entry {entry} without its data")]
    PayloadMissing {
        /// The data node.
        node: NodeId,
        /// The entry.
        entry: LogId,
    },
    /// A leader has committed an entry that only witnesses have stored.
    #[error("leader {leader} committed entry {entry}, which no data node has stored")]
    CommittedWithoutData {
        /// The leader.
        leader: NodeId,
        /// The entry.
        entry: LogId,
    },
    /// A node has broken a rule of the protocol. Only a rare schedule would turn this into visible
    /// damage.
    #[error("node {node} {what}")]
    RuleBroken {
        /// The node.
        node: NodeId,
        /// What the node has done.
        what: String,
    },
}

impl ViolationKind {
    /// Returns the node on which the violation was found, if there is one.
    #[must_use]
    pub const fn node(&self) -> Option<NodeId> {
        match self {
            Self::TwoLeaders { second: node, .. }
            | Self::LeaderOverwrites { leader: node, .. }
            | Self::TwoEntriesAtOnePlace { node, .. }
            | Self::LogsDoNotMatch { node, .. }
            | Self::HoleInLog { node, .. }
            | Self::LeaderLacksCommitted { leader: node, .. }
            | Self::CommittedDiffers { node, .. }
            | Self::CommittedByNobody { node, .. }
            | Self::CommittedNotDurable { leader: node, .. }
            | Self::AppliedOutOfOrder { node, .. }
            | Self::StatesDiffer { node, .. }
            | Self::RefusedButTaken { node, .. }
            | Self::WindowExceeded { leader: node, .. }
            | Self::TooManyUncommitted { leader: node, .. }
            | Self::WentBack { node, .. }
            | Self::PromisedTooEarly { from: node, .. }
            | Self::VotedTwice { voter: node, .. }
            | Self::StaleRead { node, .. }
            | Self::EndedTwice { node, .. }
            | Self::WithoutEnd { node, .. }
            | Self::TransferUntrue { node, .. }
            | Self::TicksDiffer { node, .. }
            | Self::MatchUntrue { node, .. }
            | Self::Omitted { leader: node, .. }
            | Self::MembershipDiffers { node, .. }
            | Self::Deposed { leader: node, .. }
            | Self::RuleBroken { node, .. }
            | Self::CallFailed { node, .. }
            | Self::FaultReported { node, .. }
            | Self::WitnessLeads { witness: node, .. }
            | Self::WitnessAhead { witness: node, .. }
            | Self::PayloadMissing { node, .. }
            | Self::CommittedWithoutData { leader: node, .. }
            | Self::MessageRefused { node, .. } => Some(*node),
            Self::Panicked(_)
            | Self::NoProgress { .. }
            | Self::NoProgressPartitioned { .. }
            | Self::NotLinearizable(_) => None,
        }
    }
}

/// Calls `make`, which creates a cluster with the embedder's stores and state machines. Their code
/// can already panic at this time. Converts such a panic into a violation at step 0.
pub(crate) fn caught<T>(seed: u64, make: impl FnOnce() -> T) -> Result<T, Violation> {
    let result = panic::catch_unwind(AssertUnwindSafe(make));
    result.map_err(|payload| Violation {
        seed,
        step: 0,
        kind: ViolationKind::Panicked(panic_text(payload.as_ref())),
    })
}

/// The reason why the reads and writes of clients are not linearizable.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq, Hash)]
pub enum Impossible {
    /// A read returned a value that no client had begun to write.
    #[error("a client read {value} before any client had started to write it")]
    FromNowhere {
        /// The value.
        value: u64,
    },
    /// According to the results of clients, one register contained two values at the same time.
    #[error("one register contained both {one} and {other} at the same time")]
    AtOnce {
        /// One value.
        one: u64,
        /// The other.
        other: u64,
    },
}

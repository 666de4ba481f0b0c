//! The actions of a simulated run.
//!
//! Owns the types of all actions. A run is stored as its initial cluster and a list of actions. So
//! the harness can repeat the run, shorten it or print it. `cluster/perform.rs` carries out the
//! actions. `simulation.rs` chooses the actions of random runs.

use almadia::{Bytes, ElectionKind, MembershipChange, Purpose, Window};

use crate::duty::Duty;
use crate::kind::Kind;
use crate::mistake::Mistake;
use crate::unreliable::Answers;

/// A reference to an undelivered message. It consists of the link, and the number of messages that
/// are ahead of this message on the link. Messages on other links do not affect the reference. So
/// it usually still refers to the same message when other actions are removed from a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct OnLink {
    /// The sender.
    pub from: u64,
    /// The receiver.
    pub to: u64,
    /// The number of undelivered messages that are ahead of this message on the same link.
    pub older: usize,
}

/// One event of a simulated run. Nodes are named by their ids. An action that is impossible has no
/// effect, for example if the node is down or the message does not exist.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Action {
    /// Begins the next step of the run. Steps are the unit of the simulated time. Messages that
    /// were delayed until this step can now be delivered.
    Step,
    /// An event on one machine.
    At(u64, MachineAction),
    /// A request to one node.
    Ask(u64, Request),
    /// Delivers a message.
    Deliver(OnLink),
    /// Loses a message.
    Lose(OnLink),
    /// Delays a message by the given number of steps.
    Delay(OnLink, u64),
    /// Duplicates a message. The copy becomes the last message on its link. A message with
    /// forwarded proposals is never duplicated.
    Duplicate(OnLink),
    /// Cuts a link in one direction.
    Cut {
        /// The sender.
        from: u64,
        /// The receiver.
        to: u64,
    },
    /// Starts a new machine with an empty disk. Has no effect if a machine with this id already
    /// exists.
    Join {
        /// The id of the new machine.
        node: u64,
        /// The existing machine whose settings the new machine copies.
        like: u64,
    },
    /// Repairs all links, and makes slow links fast again.
    Heal,
    /// Ends all faults, and checks that the cluster recovers. It must elect a leader, every member
    /// must apply a new command, and all state machines must be equal.
    Recover,
    /// Ends all faults except cut links. If the remaining links connect a quorum of voters, checks
    /// that this quorum elects a leader and continues to commit entries.
    RecoverPartitioned,
    /// Checks on a copy of the cluster that a minimal quorum elects a leader and commits, if only
    /// it continues without faults. The number selects the quorum. The cluster itself does not
    /// change.
    TryQuorum(u64),
}

/// An event on one simulated machine. A machine consists of a node, a disk and a state machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum MachineAction {
    /// Advances the clock by one tick.
    Tick,
    /// Advances the clock by the given number of ticks in one call of the node.
    Ticks(u32),
    /// Advances the clock by one tick, but does not report this tick to the node yet. The machine
    /// reports it before the next call of the node.
    OweTick,
    /// Calls the node to report all ticks that it has not received yet.
    SettleClock,
    /// Runs the run loop until the node has no more work.
    Run,
    /// Makes the oldest pending write durable.
    Write,
    /// Lets the state machine do its next job: apply the committed entries of one `Ready`, or
    /// restore a snapshot.
    Apply,
    /// Makes the current state of the state machine durable.
    Save,
    /// Saves a snapshot of the state machine, and compacts the log up to this snapshot.
    Compact,
    /// Stops the machine without warning.
    Crash {
        /// The number of pending writes that become durable despite the crash. For example, 2 keeps
        /// the two oldest pending writes, and loses all later ones.
        kept: usize,
        /// Whether completed writes without an fsync also become durable.
        synced: bool,
    },
    /// Stops the machine forever and deletes its disk. Has no effect if the other machines could
    /// then no longer form a quorum.
    LoseDisk,
    /// Starts the machine if it is down.
    Start,
    /// Sets whether the node's storage returns correct results, delays them, or fails. After a
    /// restart, the results are correct again.
    Answer(Answers),
    /// Sets whether the node may apply entries before they are persisted. Takes effect at the next
    /// start.
    AllowUnpersisted(bool),
    /// Makes the run loop omit this duty from now on.
    Omit(Duty),
    /// Makes messages to this node slow from now on.
    SlowMail,
    /// Restarts the machine as a witness. Has no effect if the machine has already stored any data.
    BecomeWitness,
    /// Restarts the machine with an empty membership, and with `Config::membership_from_log`. Has
    /// no effect if the machine has already stored any data.
    ForgetMembers,
    /// Replaces the running node with a node of the given kind (almadia or raft-rs) on the same
    /// disk. All writes of the old node become durable first. Has no effect if the machine is down.
    Replace(Kind),
    /// Sets which kind of node (almadia or raft-rs) the machine runs after its next start. Has no
    /// effect if the machine is up.
    Install(Kind),
    /// Sets two settings of `Config` for the next start.
    SetSuccession {
        /// Whether a leader continues to lead after it has asked its successor to take over.
        lead_until_replaced: bool,
        /// The number of ticks that the node adds to each election timeout.
        campaign_delay_ticks: u32,
    },
    /// The disk of a stopped machine keeps its entries, but loses their commit index. This breaks
    /// the contract of a log store, but programs for raft-rs have written such logs. A recovery
    /// returns the index.
    LoseCommit,
    /// From its next start on, the node returns a membership change before its commit is durable,
    /// as in `almadia-raft`.
    ApplyChangesEarly,
    /// Like `Compact`, but removes all entries before `RawNode::needed_log_start`, and syncs
    /// nothing first.
    CompactUnneeded,
    /// Like `Start`, but with an empty state machine, if `RawNode::drive` can restore it from the
    /// snapshot of the log.
    StartEmpty,
    /// From now on, the run loop uses the quickest order that `Ready` allows. It applies committed
    /// entries before the write of their `Ready`, and restores a snapshot as soon as it is durable.
    /// It reports only the writes that need an fsync. Has no effect on `RawNode::drive`.
    UseQuickestOrder,
    /// Makes a mistake that the node must refuse or survive.
    Make(Mistake),
    /// From now on, only the log store checks that it has the acknowledged writes, with
    /// `Storage::acknowledged`. Otherwise the simulator adds the check of `CheckedStorage`.
    TrustWrites,
    /// The disk of a stopped machine loses its state machine, and all entries after this index. Has
    /// no effect on a compacted log. This is unsafe until a leader has shown the loss to the node.
    LoseEntriesAfter(u64),
    /// Like `LoseEntriesAfter`, but the disk also loses its term, its vote and its snapshot.
    LoseEverything,
}

/// A request of a user or an operator to a node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Request {
    /// Start an election.
    Campaign,
    /// Propose a command.
    Propose {
        /// The number of the command. It must be unique in the run.
        number: u64,
        /// The number of additional bytes in the command.
        padding: usize,
    },
    /// Forward commands to the leader in one message. Has no effect if the node is the leader or
    /// knows no leader. The node does not report whether the leader has accepted the commands.
    Forward {
        /// The number of the first command. The other commands are numbered consecutively. All
        /// numbers must be unique in the run.
        number: u64,
        /// The number of commands.
        count: u64,
        /// The number of additional bytes in each command.
        padding: usize,
    },
    /// Propose a membership change.
    Change(MembershipChange),
    /// Enable or disable group commit. If group commit is enabled, an entry is committed only when
    /// members of at least two commit groups have stored it.
    GroupCommit(bool),
    /// Assign a member to a commit group. Group 0 removes the member from its group.
    AssignGroup {
        /// The member.
        member: u64,
        /// The group.
        group: u64,
    },
    /// Transfer leadership to another node.
    Transfer(u64),
    /// Request a linearizable read.
    Read {
        /// The context that identifies the result.
        context: Bytes,
        /// Whether the leader may use its lease to answer the read.
        by_lease: bool,
    },
    /// Make the node forget its leader, as if the user knew that the leader has failed.
    ForgetLeader,
    /// Makes the node a follower, and raises its term by this number. Has no effect on a node of
    /// raft-rs.
    StepDown(u64),
    /// Discard the state machine, and request a snapshot from the leader. Nodes of raft-rs, and
    /// those with `ApplyChangesEarly`, keep their state meanwhile.
    RequestSnapshot,
    /// Send heartbeats.
    Ping,
    /// Set the priority of the node as a leader.
    SetPriority(i64),
    /// Set the flow-control window of a peer.
    SetWindow(u64, Option<Window>),
    /// Set `skip_commit_broadcast`. If it is true, a leader does not send a new commit index
    /// immediately, but with the next entries or heartbeat.
    SetSkipCommitBroadcast(bool),
    /// Report that the storage has fetched the entries that the node had requested.
    EntriesFetched(Purpose),
    /// Report that a peer cannot be reached.
    ReportUnreachable(u64),
    /// Call a method that overrides a decision of the node. Has no effect on a node of raft-rs.
    Steer(Steering),
}

/// A call that overrides a decision of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Steering {
    /// Start an election of this kind.
    CampaignAs(ElectionKind),
    /// Cancel the transfer of a leader.
    CancelTransfer,
    /// Set the elapsed time and the election timeout, in ticks.
    SetElectionClock(u32, u32),
    /// Enable or disable pre-votes and check-quorum until the next start.
    SetElectionRules {
        /// Whether the node asks for pre-votes.
        pre_vote: bool,
        /// Whether the node checks its quorum.
        check_quorum: bool,
    },
    /// Probe a peer from this index on.
    Probe(u64, u64),
    /// Allow further committed entries, although the earlier ones are not applied.
    AllowMoreCommitted,
}

impl MachineAction {
    /// Returns the action that causes this event on `node`.
    #[must_use]
    pub const fn at(self, node: u64) -> Action {
        Action::At(node, self)
    }
}

impl Request {
    /// Returns the action that sends this request to `node`.
    #[must_use]
    pub const fn of(self, node: u64) -> Action {
        Action::Ask(node, self)
    }
}

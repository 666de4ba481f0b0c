//! The settings of a node. Most of them are fixed when the node starts. Methods of
//! [`RawNode`](crate::RawNode) can change a few of them later.
//!
//! Owns [`Config`], its defaults and its validation. Every `Config` is valid, so code that reads a
//! `Config` does not check it again. Does not depend on the code of the protocol.

use alloc::boxed::Box;

use getset::CopyGetters;
use thiserror::Error;

use crate::applied::Applied;
use crate::types::NodeId;

/// The settings of a node. Create them with [`Config::new`] or [`Config::builder`].
///
/// The defaults are the safe choice: pre-vote and check-quorum are enabled, and all buffers are
/// bounded. The methods of [`ConfigBuilder`] also describe which settings must be the same on all
/// nodes.
#[derive(Clone, CopyGetters, Debug, PartialEq, Eq, Hash)]
#[getset(get_copy = "pub")]
#[non_exhaustive]
pub struct Config {
    /// The id of this node.
    pub(crate) id: NodeId,
    /// The number of ticks between two heartbeats of a leader. Default: 1.
    pub(crate) heartbeat_interval_ticks: u32,
    /// The minimum election timeout, in ticks. Default: 10.
    ///
    /// A follower campaigns if it has not heard from a leader for at least this time (Raft 5.2).
    /// This time has three more uses:
    ///
    /// * A follower ignores other candidates for this time after it has heard from its leader: see
    ///   [`check_quorum`](Self::check_quorum) and [`lease_reads`](Self::lease_reads).
    /// * A leader checks at this interval whether a quorum still answers.
    /// * A leader gives up a leader transfer after this time.
    pub(crate) election_timeout_ticks: u32,
    /// The exclusive upper bound of the random election timeout, in ticks. Default: 20.
    ///
    /// Each timeout is drawn from `election_timeout_ticks..max_election_timeout_ticks`, so that
    /// split votes are rare (Raft 5.2). Keep this value well above the minimum. If it is only one
    /// tick above the minimum, all timeouts are equal. Nodes that lose their leader at the same
    /// time then split their votes again and again.
    pub(crate) max_election_timeout_ticks: u32,
    /// The number of ticks that this node adds to each random election timeout. Default: 0.
    ///
    /// With a delay, the node usually leaves the election to the other nodes. It still votes for
    /// them after [`election_timeout_ticks`](Self::election_timeout_ticks).
    pub(crate) campaign_delay_ticks: u32,
    /// Whether a leader continues to lead after it has asked its successor to take over
    /// (Thesis 3.10). Default: false, so the leader steps down at once.
    ///
    /// If the successor has just failed, the group then keeps its leader. The leader accepts
    /// proposals again after an election timeout, or after
    /// [`RawNode::cancel_transfer`](crate::RawNode::cancel_transfer).
    ///
    /// The request to the successor can arrive at any later time, and then starts an election. So
    /// the leader uses no [lease](Self::lease_reads) for the rest of its term.
    pub(crate) lead_until_replaced: bool,
    /// Whether a probe carries no entries if the leader repeats it. Default: false.
    ///
    /// A leader repeats its probe after each answered heartbeat. If heartbeats can overtake
    /// entries, the copies fill a slow link. With this setting, a lost probe costs one more round
    /// trip instead.
    pub(crate) empty_repeated_probes: bool,
    /// Whether a node asks for pre-votes before it campaigns (Thesis 9.6). Default: true.
    ///
    /// Enable `check_quorum` too. Otherwise, a group can be unable to commit entries, although a
    /// majority of its voters can reach each other. For example, a group has the voters A, B, C and
    /// D. The leader A can reach only B, but B, C and D can reach each other:
    ///
    /// * A cannot commit entries, because this needs three voters. Without `check_quorum`, A still
    ///   continues to lead.
    /// * B does not campaign, because it still receives heartbeats from A.
    /// * C and D need the pre-vote of B. If only B has the latest entries of A, B rejects both
    ///   candidates.
    ///
    /// With `check_quorum`, A steps down. Then B campaigns, and wins with the votes of C and D.
    pub(crate) pre_vote: bool,
    /// Whether a leader without a quorum steps down. Default: true.
    ///
    /// The leader steps down when it has not heard from a quorum for an election timeout
    /// (Thesis 6.2). This setting also makes a node ignore candidates while it has a live leader
    /// (Thesis 4.2.3).
    pub(crate) check_quorum: bool,
    /// Whether a leader can use a lease, so that
    /// [`RawNode::lease_read`](crate::RawNode::lease_read) needs no messages to the peers
    /// (Thesis 6.4.1). Default: false. Requires `check_quorum`.
    ///
    /// After a node with this setting has heard from a leader, it grants no votes until an election
    /// timeout has passed. So no other leader can be elected during this time. A restarted node
    /// also waits for this time, because it may have heard from a leader before the restart. There
    /// is one exception: in a leader transfer, the nodes vote for the chosen successor immediately.
    /// So a leader does not use its lease during a transfer.
    ///
    /// Leases are correct only under these conditions:
    ///
    /// * `lease_reads`, `election_timeout_ticks` and the length of a tick are the same on all nodes
    ///   of the group. Otherwise some followers would vote for a new leader before the lease has
    ///   ended.
    /// * Every node receives all ticks that have passed, also after a pause of the process. After a
    ///   pause, report the missed ticks before you call any other method. Otherwise, a follower
    ///   could first answer a heartbeat, and begin to wait for an election timeout. The missed
    ///   ticks would then shorten this wait, and the follower would vote for a new leader too
    ///   early.
    /// * The speeds of the clocks on two nodes do not differ by more than
    ///   [`lease_margin_ticks`](Self::lease_margin_ticks) allows.
    ///
    /// To enable leases, or to lengthen the election timeout, in a running group:
    ///
    /// 1. Call only `read_index` on all nodes, not `lease_read`.
    /// 2. Restart the nodes one at a time with the new settings.
    /// 3. Call `lease_read` only when all nodes have the new settings. Before that, a leader could
    ///    have a longer election timeout than a voter. The voter could then elect another leader
    ///    during the lease.
    pub(crate) lease_reads: bool,
    /// The safety margin of a leader's lease, in ticks. Default: 2.
    ///
    /// A lease begins when the leader sends a heartbeat, and becomes valid when a quorum has
    /// answered this heartbeat. It lasts for `election_timeout_ticks - lease_margin_ticks`.
    ///
    /// One tick of the margin is necessary because a node measures time only in whole ticks. The
    /// other ticks allow the leader's clock to run slower than a follower's clock. The allowed
    /// difference is `(lease_margin_ticks - 1) / election_timeout_ticks`. With the defaults, this
    /// is 1 / 10, so the leader's clock can be 10 % slower.
    pub(crate) lease_margin_ticks: u32,
    /// The maximum number of reads on this node that wait for their read index (Thesis 6.4).
    /// Default: 4096.
    ///
    /// A read also counts while it waits until its index is applied.
    /// The limit applies separately to the reads that were requested on this node, and to the reads
    /// that peers have forwarded to this node.
    pub(crate) max_pending_reads: usize,
    /// A number that is different at each start of this node, for example a count of its starts.
    /// Default: none.
    ///
    /// A node forwards reads to the leader if it is not the leader itself. After a restart, the
    /// node uses this number to recognize late answers to earlier reads, and ignores them. If the
    /// number is not set, the node accepts reads only while it is the leader.
    pub(crate) incarnation: Option<u32>,
    /// Whether a leader rejects a membership change that is impossible, or that overlaps an earlier
    /// one (Raft 6). Default: true.
    #[getset(skip)]
    pub(crate) checks_conf_changes: bool,
    /// The priority of this node in elections. Default: 0.
    ///
    /// Nodes with a higher priority are preferred as leaders. If the logs of a voter and a
    /// candidate end with the same entry, the voter refuses its vote to a candidate of lower
    /// priority.
    ///
    /// The voter does this only for a limited time after it has heard from a leader: three times
    /// `max_election_timeout_ticks`. After this time, it ignores priorities. So a node of low
    /// priority can become the leader if no other node can.
    pub(crate) priority: i64,
    /// The maximum size of the entries in one message, in bytes as counted by
    /// [`Entry::size_bytes`](crate::Entry::size_bytes). Default: 1 MiB.
    ///
    /// An entry that is larger than this limit is sent in a message of its own.
    pub(crate) max_message_bytes: u64,
    /// The maximum number of unacknowledged append messages to one peer. Default: 256.
    pub(crate) max_inflight_messages: usize,
    /// The maximum size of the entries that were sent to one peer and are not acknowledged, in
    /// bytes. Default: 16 MiB.
    ///
    /// If only a part of the next entry fits, the leader still sends the whole entry. So it can
    /// exceed the limit by less than the size of one entry.
    pub(crate) max_inflight_bytes: u64,
    /// The maximum size of the uncommitted entries in the log of a leader, in bytes. Default: 64
    /// MiB.
    ///
    /// Uncommitted entries of earlier terms count too. The leader rejects proposals that would
    /// exceed the limit. But if all entries are committed, it accepts one proposal of any size.
    pub(crate) max_uncommitted_bytes: u64,
    /// The maximum size of the committed entries in one [`Ready`](crate::Ready), in bytes. Default:
    /// 16 MiB.
    ///
    /// Entries in earlier `Ready`s also count until they are reported as applied. The last entry
    /// can exceed the limit, because the node returns only whole entries.
    pub(crate) max_committed_bytes_per_ready: u64,
    /// The maximum number of committed entries that can be applied before this node has persisted
    /// them. Default: 0.
    ///
    /// Such entries are durable on a quorum, but not on this node. So after a crash, the state
    /// machine can contain entries that are missing in the log of this node. The node then starts
    /// only if this setting is above 0. Set it back to 0 only after the node has stopped normally.
    pub(crate) max_apply_unpersisted_entries: u64,
    /// Whether a leader sends a new commit index only together with entries and heartbeats, and not
    /// in separate messages. Default: false.
    ///
    /// If enabled, the leader sends fewer messages, but followers apply entries later.
    pub(crate) skip_commit_broadcast: bool,
    /// The maximum size of the persisted entries that the node keeps in memory, in bytes. Default:
    /// 16 MiB.
    ///
    /// The node keeps recent entries in memory to send them to peers and to apply them. Above the
    /// limit, it removes persisted entries from memory, and later reads them from the
    /// [`Storage`](crate::Storage) if necessary. Entries that are not persisted yet always stay in
    /// memory.
    pub(crate) max_tail_bytes: u64,
    #[getset(skip)]
    pub(crate) applied: Option<Box<Applied>>,
    /// The seed of all random choices. Default: 0.
    ///
    /// The node combines the seed with its id, so all nodes of a group can have the same seed. The
    /// same seed, state and calls always lead to the same choices, so you can repeat a run exactly.
    pub(crate) seed: u64,
    /// Whether this node is a witness: a voter that stores terms, indexes and membership changes,
    /// but no data. Default: false.
    ///
    /// A witness never leads and serves no reads. The role of a node is fixed: a witness and a data
    /// node cannot start from each other's storage. Report every witness to all other members with
    /// [`RawNode::set_witness`](crate::RawNode::set_witness).
    pub(crate) witness: bool,
    /// Whether a node without a membership builds it from the changes in the log. Default: false,
    /// so such a node waits for a snapshot.
    ///
    /// Enable this only if the log adds every member of the group, including the first one. Each
    /// prefix of these changes must be a membership that the group has really had. So begin with
    /// one voter, and let it propose its own addition first. Otherwise a node can miss voters, and
    /// become a second leader. It notices this only if the first change adds the node itself, and
    /// then stops.
    pub(crate) membership_from_log: bool,
    /// Whether a membership change waits until its commit index is durable (Deviation D12).
    /// Otherwise it waits only for its entry, as in raft-rs. Default: true.
    #[getset(skip)]
    pub(crate) sync_commit_of_changes: bool,
    /// Whether `ready` withholds a read until its index is applied. Default: true.
    #[getset(skip)]
    pub(crate) reads_wait_for_apply: bool,
}

impl Config {
    /// Returns the position and the membership of the state machine at the start. Default: none,
    /// which is enough for a log without entries.
    ///
    /// The node returns only later entries, and counts the log as committed up to this position. A
    /// start takes the value out of the settings, because it is outdated at the next start. So
    /// [`RawNode::config`](crate::RawNode::config) has none.
    ///
    /// The log can begin after this position, for example if the node was stopped between storing
    /// and restoring a snapshot. [`RawNode::drive`](crate::RawNode::drive) then restores the
    /// snapshot of the log. [`RawNode::ready`](crate::RawNode::ready) stops the node instead, so
    /// restore that snapshot before the start.
    #[must_use]
    pub fn applied(&self) -> Option<&Applied> {
        self.applied.as_deref()
    }

    #[doc(hidden)]
    #[must_use]
    pub const fn checks_conf_changes(&self) -> bool {
        self.checks_conf_changes
    }

    #[doc(hidden)]
    #[must_use]
    pub const fn reads_wait_for_apply(&self) -> bool {
        self.reads_wait_for_apply
    }

    #[doc(hidden)]
    #[must_use]
    pub const fn sync_commit_of_changes(&self) -> bool {
        self.sync_commit_of_changes
    }

    /// Returns whether only one election timeout is possible. The embedder has then chosen the
    /// order of the campaigns.
    pub(crate) const fn has_fixed_timeout(&self) -> bool {
        self.max_election_timeout_ticks - self.election_timeout_ticks == 1
    }

    /// Returns whether nodes raise the term at random moments, which neither pre-votes nor the
    /// embedder control.
    pub(crate) const fn campaigns_at_random(&self) -> bool {
        !self.pre_vote && !self.has_fixed_timeout()
    }

    /// Returns a builder that starts with the defaults.
    pub const fn builder(id: NodeId) -> ConfigBuilder {
        ConfigBuilder {
            config: Self::new(id),
        }
    }

    /// Returns the default settings for the node with this id.
    #[must_use]
    pub const fn new(id: NodeId) -> Self {
        Self {
            id,
            heartbeat_interval_ticks: 1,
            election_timeout_ticks: 10,
            max_election_timeout_ticks: 20,
            campaign_delay_ticks: 0,
            lead_until_replaced: false,
            empty_repeated_probes: false,
            pre_vote: true,
            check_quorum: true,
            lease_reads: false,
            lease_margin_ticks: 2,
            max_pending_reads: 4096,
            incarnation: None,
            checks_conf_changes: true,
            priority: 0,
            max_message_bytes: 1 << 20,
            max_inflight_messages: 256,
            max_inflight_bytes: 16 << 20,
            max_uncommitted_bytes: 64 << 20,
            max_committed_bytes_per_ready: 16 << 20,
            max_apply_unpersisted_entries: 0,
            skip_commit_broadcast: false,
            max_tail_bytes: 16 << 20,
            applied: None,
            seed: 0,
            witness: false,
            membership_from_log: false,
            sync_commit_of_changes: true,
            reads_wait_for_apply: true,
        }
    }
}

/// The error that [`ConfigBuilder::build`] returns for invalid settings. Correct the setting that
/// the error message names.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ConfigError {
    /// The heartbeat interval is zero.
    #[error("heartbeat_interval_ticks must be at least 1")]
    NoHeartbeat,
    /// The election timeout is not longer than the heartbeat interval, so a follower would campaign
    /// between two heartbeats.
    #[error("election_timeout_ticks must be greater than heartbeat_interval_ticks")]
    ElectionTimeoutTooShort,
    /// The range of the random election timeout is empty, because its upper bound is not greater
    /// than its minimum.
    #[error("max_election_timeout_ticks must be greater than election_timeout_ticks")]
    NoElectionTimeoutRange,
    /// The maximum number of append messages is zero, so a leader could send no entries.
    #[error("max_inflight_messages must be at least 1")]
    NoInflightMessages,
    /// `lease_reads` is enabled, but `check_quorum` is not. Leases require both.
    #[error("lease_reads requires check_quorum; enable check_quorum, or disable lease_reads")]
    LeaseWithoutCheckQuorum,
    /// The lease margin is zero, or not shorter than the election timeout.
    #[error("lease_margin_ticks must be at least 1 and less than election_timeout_ticks")]
    LeaseMarginOutOfRange,
    /// Only the term or only the index of `applied` is zero, or one of them exceeds its maximum.
    /// For an empty state machine, use [`Applied::empty`].
    #[error("applied must be empty, or have the term and index of an entry")]
    AppliedOutOfRange,
}

/// A builder for the settings of a node. Each method replaces one default value, and
/// [`build`](Self::build) validates all settings.
#[derive(Clone, Debug)]
#[must_use = "the settings have no effect until you call `build`"]
pub struct ConfigBuilder {
    config: Config,
}

macro_rules! setters {
    ($($(#[$doc:meta])* $field:ident: $type:ty),* $(,)?) => {$(
        $(#[$doc])*
        pub const fn $field(mut self, value: $type) -> Self {
            self.config.$field = value;
            self
        }
    )*};
}

impl ConfigBuilder {
    setters! {
        /// Sets the number of ticks between two heartbeats of a leader. Default: 1.
        ///
        /// Must be at least 1 and less than the election timeout. Nodes can have different values,
        /// but keep each value well below the election timeouts of all nodes.
        heartbeat_interval_ticks: u32,
        /// Sets the minimum election timeout, in ticks. Default: 10.
        ///
        /// Must be greater than the heartbeat interval. With [`lease_reads`](Self::lease_reads),
        /// all nodes must have the same value. [`Config::election_timeout_ticks`] lists all effects
        /// of this setting.
        election_timeout_ticks: u32,
        /// Sets the exclusive upper bound of the random election timeout, in ticks. Default: 20.
        ///
        /// Must be greater than the minimum election timeout. About twice the minimum is a good
        /// choice. Nodes can have different values.
        max_election_timeout_ticks: u32,
        /// Sets the number of ticks that this node adds to each random election timeout.
        /// Default: 0.
        ///
        /// Nodes can have different values, also with leases.
        campaign_delay_ticks: u32,
        /// Sets whether a leader continues to lead after it has asked its successor to take over.
        /// Default: false.
        ///
        /// Nodes can have different values. [`Config::lead_until_replaced`] describes the effect on
        /// leases.
        lead_until_replaced: bool,
        /// Sets whether a probe carries no entries if the leader repeats it. Default: false.
        ///
        /// Nodes can have different values. Enable it if your transport lets heartbeats overtake
        /// entries.
        empty_repeated_probes: bool,
        /// Enables or disables pre-votes (Thesis 9.6). Default: true.
        ///
        /// Without pre-votes, a node that returns from a network partition can force a healthy
        /// leader to step down. The reason is that the node has campaigned during the partition, so
        /// its term is higher than the leader's term. Nodes can have different values.
        pre_vote: bool,
        /// Sets whether a leader without a quorum steps down (Thesis 6.2). Default: true.
        ///
        /// This setting also makes a node ignore candidates while it has a live leader. Enable the
        /// check on all nodes. The group also works if the nodes have different values, but a node
        /// without the check can help to replace a healthy leader.
        check_quorum: bool,
        /// Enables or disables lease reads (Thesis 6.4.1). Default: false.
        ///
        /// All nodes must have the same value. Requires `check_quorum`. [`Config::lease_reads`]
        /// explains how to enable leases on a running group.
        lease_reads: bool,
        /// Sets the safety margin of a leader's lease, in ticks. Default: 2.
        ///
        /// With [`lease_reads`](Self::lease_reads), the margin must be at least 1 and less than the
        /// minimum election timeout. Nodes can have different values. A larger margin allows larger
        /// differences between the clocks: see [`Config::lease_margin_ticks`].
        lease_margin_ticks: u32,
        /// Sets the maximum number of reads on this node that wait for their read index.
        /// Default: 4096.
        ///
        /// The node rejects further reads with
        /// [`ReadError::TooManyPending`](crate::ReadError::TooManyPending). Nodes can have
        /// different values.
        max_pending_reads: usize,
        /// Sets the priority of this node in elections. Default: 0.
        ///
        /// Nodes with higher values are preferred as leaders, so nodes usually have different
        /// values. [`RawNode::set_priority`](crate::RawNode::set_priority) changes the value at run
        /// time.
        priority: i64,
        /// Sets the maximum size of the entries in one message, in bytes. Default: 1 MiB.
        ///
        /// A larger entry is sent in a message of its own. Nodes can have different values.
        max_message_bytes: u64,
        /// Sets the maximum number of unacknowledged append messages to one peer. Default: 256.
        ///
        /// Must be at least 1. Nodes can have different values.
        /// [`RawNode::set_window`](crate::RawNode::set_window) changes the limit for a single peer.
        max_inflight_messages: usize,
        /// Sets the maximum size of the entries that were sent to one peer and are not
        /// acknowledged, in bytes. Default: 16 MiB.
        ///
        /// Nodes can have different values. [`RawNode::set_window`](crate::RawNode::set_window)
        /// changes the limit for a single peer.
        max_inflight_bytes: u64,
        /// Sets the maximum size of the uncommitted entries in the log of a leader, in bytes.
        /// Default: 64 MiB.
        ///
        /// The leader rejects proposals that would exceed the limit, with the error
        /// [`ProposeError::TooManyUncommitted`](crate::ProposeError::TooManyUncommitted). But if
        /// all entries are committed, it accepts one proposal of any size. Nodes can have different
        /// values.
        max_uncommitted_bytes: u64,
        /// Sets the maximum size of the committed entries that you have received, but not reported
        /// as applied yet, in bytes. Default: 16 MiB.
        ///
        /// The last of these entries can exceed the limit, because the node returns only whole
        /// entries. Nodes can have different values.
        max_committed_bytes_per_ready: u64,
        /// Sets the maximum number of committed entries that can be applied before this node has
        /// persisted them. Default: 0.
        ///
        /// Only [`RawNode::ready`](crate::RawNode::ready) returns such entries.
        /// [`RawNode::drive`](crate::RawNode::drive) applies only entries that this node has
        /// persisted. Nodes can have different values. If the value was above 0 before a crash,
        /// keep it above 0 for the next start. Otherwise the node does not start if the state
        /// machine contains entries that are missing in the log.
        max_apply_unpersisted_entries: u64,
        /// Sets whether a leader omits messages that contain only a new commit index. Default:
        /// false, so the leader sends them.
        ///
        /// Nodes can have different values.
        /// [`RawNode::set_skip_commit_broadcast`](crate::RawNode::set_skip_commit_broadcast)
        /// changes it at run time.
        skip_commit_broadcast: bool,
        /// Sets the maximum size of the persisted entries that the node keeps in memory, in bytes.
        /// Default: 16 MiB.
        ///
        /// The node reads older entries from the [`Storage`](crate::Storage) when it needs them.
        /// Nodes can have different values.
        max_tail_bytes: u64,
        /// Sets the seed of all random choices. Default: 0.
        ///
        /// The nodes of a group can have the same value, because each node combines the seed with
        /// its id. Give each group another seed, or nodes with the same id campaign at the same
        /// time in all groups. [`multi`](crate::multi) does this for you.
        seed: u64,
        /// Sets whether this node is a witness, which stores no data. Default: false.
        ///
        /// A node must have the same value at each start. Fewer than half of the voters should be
        /// witnesses, so that every majority contains a node with data.
        witness: bool,
        /// Sets whether a node without a membership builds it from the changes in the log. Default:
        /// false.
        ///
        /// This is safe only if the log adds every member: see [`Config::membership_from_log`].
        membership_from_log: bool,
        /// Only `almadia-raft` disables this. A loss of power can then leave the group without a
        /// leader.
        #[doc(hidden)]
        sync_commit_of_changes: bool,
        /// Only `almadia-raft` disables this, because it has a check of its own. Overlapping changes
        /// are unsafe: two quorums can commit different entries.
        #[doc(hidden)]
        checks_conf_changes: bool,
        /// Only `almadia-raft` and `almadia-host` disable this. The caller must then serve a read
        /// only after the state machine has applied its index.
        #[doc(hidden)]
        reads_wait_for_apply: bool,
    }

    /// Sets the position and the membership of the state machine. Default: none.
    ///
    /// A node whose log has entries does not start without this value. If the state machine begins
    /// empty again, pass [`Applied::empty`]. [`Config::applied`] has the details.
    #[inline]
    pub fn applied(mut self, applied: Applied) -> Self {
        self.config.applied = Some(Box::new(applied));
        self
    }

    /// Sets a number that is different at each start of this node, for example a count of its
    /// starts. Default: none.
    ///
    /// A follower needs this number to forward reads to the leader. If the number is not set, the
    /// node accepts reads only while it is the leader. Two nodes can have the same number.
    pub const fn incarnation(mut self, incarnation: u32) -> Self {
        self.config.incarnation = Some(incarnation);
        self
    }

    /// Validates the settings and returns them.
    ///
    /// # Errors
    ///
    /// Returns a [`ConfigError`] for the first invalid setting.
    #[inline]
    pub fn build(self) -> Result<Config, ConfigError> {
        let config = self.config;
        if config.heartbeat_interval_ticks == 0 {
            return Err(ConfigError::NoHeartbeat);
        }
        if config.election_timeout_ticks <= config.heartbeat_interval_ticks {
            return Err(ConfigError::ElectionTimeoutTooShort);
        }
        if config.max_election_timeout_ticks <= config.election_timeout_ticks {
            return Err(ConfigError::NoElectionTimeoutRange);
        }
        if config.max_inflight_messages == 0 {
            return Err(ConfigError::NoInflightMessages);
        }
        if config.lease_reads && !config.check_quorum {
            return Err(ConfigError::LeaseWithoutCheckQuorum);
        }
        if config.lease_reads
            && !(1..config.election_timeout_ticks).contains(&config.lease_margin_ticks)
        {
            return Err(ConfigError::LeaseMarginOutOfRange);
        }
        if config.applied().is_some_and(|it| !it.id().is_position()) {
            return Err(ConfigError::AppliedOutOfRange);
        }
        Ok(config)
    }
}

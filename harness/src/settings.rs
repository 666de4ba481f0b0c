//! The settings of a simulated node, and the choice of the checks.

use almadia::{Config, ConfigBuilder, NodeId};

/// The settings of a simulated node. Each field corresponds to a setting of [`Config`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The seed of the random election timeouts. The default is 0.
    pub seed: u64,
    /// The number of ticks between two heartbeats of a leader. The default is 1.
    pub heartbeat_interval_ticks: u32,
    /// The minimum election timeout in ticks. The default is 10.
    pub election_timeout_ticks: u32,
    /// The exclusive upper bound of the election timeout in ticks. The default is `None`, which
    /// means twice the minimum.
    pub max_election_timeout_ticks: Option<u32>,
    /// Whether pre-vote is enabled. The default is `true`.
    pub pre_vote: bool,
    /// Whether check-quorum is enabled. The default is `true`.
    pub check_quorum: bool,
    /// The maximum size of the entries in one message, in bytes. The default is 1 MiB.
    pub max_message_bytes: u64,
    /// The maximum number of unacknowledged append messages to one peer. The default is 256.
    pub max_inflight_messages: usize,
    /// The maximum size of the unacknowledged entries to one peer, in bytes. The default is 16 MiB.
    pub max_inflight_bytes: u64,
    /// The maximum size of the uncommitted entries in a leader's log, in bytes. The default is 64
    /// MiB.
    pub max_uncommitted_bytes: u64,
    /// The maximum size of the committed entries in one `Ready`, in bytes. The default is 16 MiB.
    pub max_committed_bytes_per_ready: u64,
    /// The maximum size of the persisted entries that stay in memory, in bytes. The default is 16
    /// MiB.
    pub max_tail_bytes: u64,
    /// The priority of the node in elections, which is set at each start. The default is 0.
    pub priority: i64,
    /// Whether leaders may use leases to answer reads. The default is `false`.
    pub lease_reads: bool,
    /// The safety margin of a lease, in ticks. A lease lasts for the minimum election timeout minus
    /// this margin. The default is 2.
    pub lease_margin_ticks: u32,
    /// The maximum number of pending reads. The default is 4096.
    pub max_pending_reads: usize,
    /// The number of entries that may be applied before they are persisted. The default is 0.
    pub max_apply_unpersisted_entries: u64,
    /// Whether a leader sends a new commit index only together with the next entries or heartbeat.
    /// The default is `false`, which means that the leader sends a new commit index immediately.
    pub skip_commit_broadcast: bool,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            seed: 0,
            heartbeat_interval_ticks: 1,
            election_timeout_ticks: 10,
            max_election_timeout_ticks: None,
            pre_vote: true,
            check_quorum: true,
            max_message_bytes: 1 << 20,
            max_inflight_messages: 256,
            max_inflight_bytes: 16 << 20,
            max_uncommitted_bytes: 64 << 20,
            max_committed_bytes_per_ready: 16 << 20,
            max_tail_bytes: 16 << 20,
            priority: 0,
            lease_reads: false,
            lease_margin_ticks: 2,
            max_pending_reads: 4096,
            max_apply_unpersisted_entries: 0,
            skip_commit_broadcast: false,
        }
    }
}

impl Settings {
    /// Returns the exclusive upper bound of the election timeout.
    pub(crate) fn longest_timeout(&self) -> u32 {
        let double = self.election_timeout_ticks.saturating_mul(2);
        self.max_election_timeout_ticks.unwrap_or(double)
    }

    /// Combines two `Settings`: takes the timing and the election settings from `self`, and all
    /// other settings from `others`.
    pub(crate) fn with_limits_of(self, others: &Self) -> Self {
        Self {
            heartbeat_interval_ticks: self.heartbeat_interval_ticks,
            election_timeout_ticks: self.election_timeout_ticks,
            max_election_timeout_ticks: self.max_election_timeout_ticks,
            pre_vote: self.pre_vote,
            check_quorum: self.check_quorum,
            priority: self.priority,
            ..*others
        }
    }

    pub(crate) fn builder(&self, id: NodeId) -> ConfigBuilder {
        Config::builder(id)
            .seed(self.seed)
            .heartbeat_interval_ticks(self.heartbeat_interval_ticks)
            .election_timeout_ticks(self.election_timeout_ticks)
            .max_election_timeout_ticks(self.longest_timeout())
            .pre_vote(self.pre_vote)
            .check_quorum(self.check_quorum)
            .max_message_bytes(self.max_message_bytes)
            .max_inflight_messages(self.max_inflight_messages)
            .max_inflight_bytes(self.max_inflight_bytes)
            .max_uncommitted_bytes(self.max_uncommitted_bytes)
            .max_committed_bytes_per_ready(self.max_committed_bytes_per_ready)
            .max_tail_bytes(self.max_tail_bytes)
            .priority(self.priority)
            .lease_reads(self.lease_reads)
            .lease_margin_ticks(self.lease_margin_ticks)
            .max_pending_reads(self.max_pending_reads)
            .max_apply_unpersisted_entries(self.max_apply_unpersisted_entries)
            .skip_commit_broadcast(self.skip_commit_broadcast)
    }
}

/// The optional checks. By default, all of them are enabled. Several checks can find the same
/// fault. Disable some of them to test that the remaining checks also find it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Checks {
    /// Check that messages are sent, and entries committed, only after the necessary writes are
    /// durable. Also check the local rules for votes, commit indexes and membership changes.
    pub durability: bool,
    /// Check that no node rejects a message from another node for a reason that is impossible in a
    /// correct cluster.
    pub refusals: bool,
}

impl Default for Checks {
    fn default() -> Self {
        Self {
            durability: true,
            refusals: true,
        }
    }
}

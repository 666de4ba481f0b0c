//! The settings of a node, with the names and defaults of raft 0.7.
//!
//! Validates the settings, and converts them to the settings of the underlying `almadia` node.

use std::hash::{BuildHasher, RandomState};

use almadia::{Applied, ConfigBuilder, NodeId};

use crate::basics::INVALID_ID;
use crate::errors::{Error, Result};
use crate::read_only::ReadOnlyOption;
use crate::util::NO_LIMIT;

/// The default number of ticks between two heartbeats.
const HEARTBEAT_TICK: usize = 2;

/// The lowest value to which this crate sets `max_committed_bytes_per_ready` of the `almadia` node.
/// That setting limits the committed entries that the node has returned, but that the application
/// has not received yet.
const MAX_APPLYING: u64 = 64 << 20;

/// The settings of a node.
#[derive(Clone, Debug)]
pub struct Config {
    /// The id of the node. Must not be 0.
    pub id: u64,
    /// The election timeout, in ticks: a follower starts an election if it hears from no leader for
    /// about this time. Must be greater than `heartbeat_tick`, usually 10 times as large.
    /// Default: 20.
    pub election_tick: usize,
    /// The number of ticks between two heartbeats of the leader. Default: 2.
    pub heartbeat_tick: usize,
    /// The index of the last entry that the application had already applied before this start. The
    /// node does not return this entry or earlier ones again. It does not start if the log has
    /// removed later entries. Default: 0, which means that the state machine has exactly the
    /// entries before the log.
    pub applied: u64,
    /// The maximum size of the entries in one message, in bytes. A larger entry is sent in a
    /// separate message. Default: 0, so each entry is sent in a separate message.
    pub max_size_per_msg: u64,
    /// The maximum number of messages with entries that the leader sends to a follower before the
    /// follower acknowledges the first of them. Default: 256.
    pub max_inflight_msgs: usize,
    /// Whether a leader steps down if it has not heard from a majority for `election_tick` ticks.
    /// Default: false.
    pub check_quorum: bool,
    /// Whether a node asks the other nodes if they would vote for it, before it starts an election
    /// and increases its term. So a node that returns after a failure does not force the leader to
    /// step down. Default: false.
    pub pre_vote: bool,
    /// The lower limit of the random election timeout, in ticks. Default: 0, which means
    /// `election_tick`.
    pub min_election_tick: usize,
    /// The upper limit of the random election timeout, in ticks. The timeout is always less than
    /// this value. Default: 0, which means twice `election_tick`.
    pub max_election_tick: usize,
    /// How a leader confirms that it is still the leader before a read is answered. Default:
    /// [`ReadOnlyOption::Safe`].
    pub read_only_option: ReadOnlyOption,
    /// Whether the leader sends a new commit index only together with the next entries or the next
    /// heartbeat. Default: false, so the leader sends it immediately.
    pub skip_bcast_commit: bool,
    /// Has no effect in this crate. The leader always combines entries for the same follower into
    /// one message if possible. Default: false.
    pub batch_append: bool,
    /// The priority of the node in elections. If a candidate has a lower priority and the same log,
    /// the node refuses to vote for it. After a long time without a leader, the node votes for such
    /// a candidate too. Default: 0.
    pub priority: i64,
    /// The maximum size of the data of all uncommitted commands, in bytes. The leader rejects
    /// proposals that would exceed this limit. Default: no limit.
    pub max_uncommitted_size: u64,
    /// The maximum size of the committed entries in one [`Ready`](crate::Ready), in bytes. One
    /// entry always fits. Default: no limit.
    pub max_committed_size_per_ready: u64,
    /// Has no effect, as in raft-rs, because each node starts as a follower: see
    /// [`RaftLog::max_apply_unpersisted_log_limit`](crate::RaftLog::max_apply_unpersisted_log_limit).
    /// Default: 0.
    #[cfg(feature = "master")]
    pub max_apply_unpersisted_log_limit: u64,
    /// Whether a follower refuses proposals, in place of sending them to the leader. Default:
    /// false.
    #[cfg(feature = "master")]
    pub disable_proposal_forwarding: bool,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            id: 0,
            election_tick: HEARTBEAT_TICK * 10,
            heartbeat_tick: HEARTBEAT_TICK,
            applied: 0,
            max_size_per_msg: 0,
            max_inflight_msgs: 256,
            check_quorum: false,
            pre_vote: false,
            min_election_tick: 0,
            max_election_tick: 0,
            read_only_option: ReadOnlyOption::Safe,
            skip_bcast_commit: false,
            batch_append: false,
            priority: 0,
            max_uncommitted_size: NO_LIMIT,
            max_committed_size_per_ready: NO_LIMIT,
            #[cfg(feature = "master")]
            max_apply_unpersisted_log_limit: 0,
            #[cfg(feature = "master")]
            disable_proposal_forwarding: false,
        }
    }
}

impl Config {
    /// Returns the default settings for the node with this id.
    #[must_use]
    pub fn new(id: u64) -> Self {
        Self {
            id,
            ..Self::default()
        }
    }

    /// Returns the lower limit of the random election timeout, in ticks.
    #[must_use]
    pub const fn min_election_tick(&self) -> usize {
        match self.min_election_tick {
            0 => self.election_tick,
            ticks => ticks,
        }
    }

    /// Returns the upper limit of the random election timeout, in ticks. The timeout is always less
    /// than this value.
    #[must_use]
    pub const fn max_election_tick(&self) -> usize {
        match self.max_election_tick {
            0 => 2 * self.election_tick,
            ticks => ticks,
        }
    }

    /// Checks whether the settings are valid.
    ///
    /// # Errors
    ///
    /// Returns [`Error::ConfigInvalid`], which names the first invalid setting with the words of
    /// raft 0.7.
    pub fn validate(&self) -> Result<()> {
        let (min, max) = (self.min_election_tick(), self.max_election_tick());
        let is_lease = self.read_only_option == ReadOnlyOption::LeaseBased;
        let rules = [
            (
                self.id != INVALID_ID,
                "invalid node id: it must not be 0".to_owned(),
            ),
            (
                self.heartbeat_tick > 0,
                "heartbeat tick must greater than 0".to_owned(),
            ),
            (
                self.election_tick > self.heartbeat_tick,
                "election tick must be greater than heartbeat tick".to_owned(),
            ),
            (
                min >= self.election_tick,
                format!(
                    "min election tick {min} must not be less than election_tick {}",
                    self.election_tick
                ),
            ),
            (
                min < max,
                format!("min election tick {min} should be less than max election tick {max}"),
            ),
            (
                self.max_inflight_msgs > 0,
                "max inflight messages must be greater than 0".to_owned(),
            ),
            (
                !is_lease || self.check_quorum,
                "read_only_option == LeaseBased requires check_quorum == true".to_owned(),
            ),
            (
                self.max_uncommitted_size >= self.max_size_per_msg,
                "max uncommitted size should greater than max_size_per_msg".to_owned(),
            ),
        ];
        match rules.into_iter().find(|(is_kept, _)| !is_kept) {
            Some((_, problem)) => Err(Error::ConfigInvalid(problem)),
            None => Ok(()),
        }
    }

    /// Returns whether a follower sends proposals to its leader.
    pub(crate) const fn forwards_proposals(&self) -> bool {
        #[cfg(feature = "master")]
        if self.disable_proposal_forwarding {
            return false;
        }
        true
    }

    /// Converts the settings to those of the `almadia` node. They must be [valid](Self::validate).
    /// `applied` is the last entry that the application has applied.
    pub(crate) fn to_native(&self, applied: Applied) -> Result<almadia::Config> {
        let id = NodeId::new(self.id)
            .ok_or_else(|| Error::ConfigInvalid("id must not be 0".to_owned()))?;
        let (min, max) = (self.min_election_tick(), self.max_election_tick());
        // Some programs disable elections with huge values.
        let election = ticks(self.election_tick).min(u32::MAX - 1);
        let random = RandomState::new().hash_one(self.id);
        let builder: ConfigBuilder = almadia::Config::builder(id)
            .heartbeat_interval_ticks(ticks(self.heartbeat_tick).min(election - 1))
            .election_timeout_ticks(election)
            .max_election_timeout_ticks(election.saturating_add(ticks(max - min)))
            .campaign_delay_ticks(ticks(min - self.election_tick))
            .lead_until_replaced(true)
            .check_quorum(self.check_quorum)
            .pre_vote(self.pre_vote)
            .priority(self.priority)
            .max_message_bytes(self.max_size_per_msg)
            .max_inflight_messages(self.max_inflight_msgs)
            // This crate checks proposals itself, by the rules of raft 0.7.
            .max_uncommitted_bytes(NO_LIMIT)
            .checks_conf_changes(false)
            // Programs get the index of a read at once, and wait for its entries themselves.
            .reads_wait_for_apply(false)
            .max_pending_reads(usize::MAX)
            .membership_from_log(true)
            // Programs rely on receiving a change together with its commit index.
            .sync_commit_of_changes(false)
            .max_committed_bytes_per_ready(self.max_committed_size_per_ready.max(MAX_APPLYING))
            .skip_commit_broadcast(self.skip_bcast_commit)
            .applied(applied)
            // The master branch always starts with more applied than stored entries. After the
            // start, the limit is 0.
            .max_apply_unpersisted_entries(cfg!(feature = "master").into())
            // raft 0.7 has no setting for these two.
            .seed(random)
            .incarnation((random >> 32) as u32);
        builder
            .build()
            .map_err(|error| Error::ConfigInvalid(error.to_string()))
    }
}

/// Converts a number of ticks to the type of the `almadia` node.
pub(crate) fn ticks(ticks: usize) -> u32 {
    u32::try_from(ticks).unwrap_or(u32::MAX)
}

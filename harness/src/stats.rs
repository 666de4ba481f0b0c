//! The statistics of runs.
//!
//! Owns the counters and their text. Must not know where events are counted.

mod mixed;

use std::fmt;
use std::ops::AddAssign;

pub use self::mixed::{Across, ByKind, MixedStats};

/// The statistics of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Steps in the phases of faults.
    pub steps: u64,
    /// Terms with a leader.
    pub elections: u64,
    /// Committed entries.
    pub commits: u64,
    /// Applied entries on all nodes.
    pub applied: u64,
    /// Installed snapshots on all nodes.
    pub snapshots: u64,
    /// Applied membership changes on all nodes.
    pub changes: u64,
    /// Log compactions.
    pub compactions: u64,
    /// Crashes.
    pub crashes: u64,
    /// Nodes that halted because their storage could not be read.
    pub halts: u64,
    /// Delivered messages.
    pub delivered: u64,
    /// Lost messages.
    pub dropped: u64,
    /// Answered reads.
    pub reads: u64,
    /// Reads that a lease answered. These reads are also included in `reads`.
    pub lease_reads: u64,
    /// Reads that a node dropped, because they were not answered in time.
    pub reads_dropped: u64,
    /// Successful leadership transfers.
    pub transfers: u64,
    /// Failed leadership transfers.
    pub transfers_failed: u64,
    /// Forwarded proposals that the leader has accepted.
    pub forwarded: u64,
    /// Commits while group commit was enabled.
    pub group_commits: u64,
    /// Snapshots that a node has requested.
    pub snapshot_requests: u64,
    /// Starts of a node whose state machine was ahead of its log.
    pub starts_ahead: u64,
    /// [Mistakes](crate::Mistake) that programs have made on purpose, and losses of entries.
    pub mistakes: u64,
    /// The errors with which nodes have answered these mistakes.
    pub mistakes_refused: u64,
    /// The number of ticks that the longest recovery took.
    pub recovery_ticks: u64,
    /// The statistics of mixed clusters.
    pub mixed: MixedStats,
    /// A hash over all events. Equal runs have equal hashes.
    pub trace: u64,
}

impl AddAssign for Stats {
    /// Adds the counters. For `recovery_ticks`, keeps the maximum.
    fn add_assign(&mut self, other: Self) {
        self.steps += other.steps;
        self.elections += other.elections;
        self.commits += other.commits;
        self.applied += other.applied;
        self.snapshots += other.snapshots;
        self.changes += other.changes;
        self.compactions += other.compactions;
        self.crashes += other.crashes;
        self.halts += other.halts;
        self.delivered += other.delivered;
        self.dropped += other.dropped;
        self.reads += other.reads;
        self.lease_reads += other.lease_reads;
        self.reads_dropped += other.reads_dropped;
        self.transfers += other.transfers;
        self.transfers_failed += other.transfers_failed;
        self.forwarded += other.forwarded;
        self.group_commits += other.group_commits;
        self.snapshot_requests += other.snapshot_requests;
        self.starts_ahead += other.starts_ahead;
        self.mistakes += other.mistakes;
        self.mistakes_refused += other.mistakes_refused;
        self.recovery_ticks = self.recovery_ticks.max(other.recovery_ticks);
        self.mixed += other.mixed;
        self.trace ^= other.trace;
    }
}

impl fmt::Display for Stats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} steps, {} elections, {} commits ({} in groups), {} commands forwarded, \
             {} snapshots installed, {} changes, {} compactions, {} crashes, {} nodes halted, \
             {} reads answered ({} by a lease), {} dropped, {} transfers, {} failed, \
             {} snapshots requested, {} starts ahead of the log, {} messages delivered, {} lost, \
             recovery in at most {} ticks",
            self.steps,
            self.elections,
            self.commits,
            self.group_commits,
            self.forwarded,
            self.snapshots,
            self.changes,
            self.compactions,
            self.crashes,
            self.halts,
            self.reads,
            self.lease_reads,
            self.reads_dropped,
            self.transfers,
            self.transfers_failed,
            self.snapshot_requests,
            self.starts_ahead,
            self.delivered,
            self.dropped,
            self.recovery_ticks,
        )?;
        if self.mistakes > 0 {
            let (made, refused) = (self.mistakes, self.mistakes_refused);
            write!(f, ", {made} mistakes made, {refused} refused")?;
        }
        let has_raft_rs = self.mixed.elections.raft_rs > 0 || self.mixed.installed.raft_rs > 0;
        if has_raft_rs {
            write!(f, "\n{}", self.mixed)?;
        }
        Ok(())
    }
}

//! Profiles that aim at situations which the other ones rarely or never reach.
//!
//! Owns their rates. `simulation/directed.rs` has their actions.

use super::{Calls, Membership, Profile};

const REELECTIONS: &str = "reelections";
const UNNEEDED_ENTRIES: &str = "unneeded-entries";
const EMPTY_STARTS: &str = "empty-starts";

impl Profile {
    /// Returns the profiles for these situations:
    ///
    /// * `dead-ends`: few nodes know that a membership change is committed.
    /// * `early-changes`: nodes apply a change before its commit is durable, as in `almadia-raft`.
    /// * `reelections`: acknowledgements arrive when their receiver leads a later term.
    /// * `unneeded-entries`: logs are compacted as far as `RawNode::needed_log_start` allows.
    /// * `empty-starts`: `RawNode::drive` starts with a state machine that is behind the snapshot of its log.
    #[must_use]
    pub fn directed() -> Vec<Self> {
        let changing = |name, voters, membership| Self {
            change: 500,
            ..Self::faulty(name, voters).changing(membership)
        };
        let lossy = |name, voters, membership| Self {
            drop: 150,
            propose: 500,
            crash: 5,
            partition: 10,
            compact: 10,
            ..changing(name, voters, membership)
        };
        vec![
            lossy("dead-ends", 2, Membership::OneStep),
            lossy("dead-ends-joint", 2, Membership::Joint),
            lossy("dead-ends-bare", 2, Membership::Joint).bare(),
            lossy("dead-ends-pre-vote-only", 2, Membership::OneStep)
                .electing(true, false)
                .transferring(),
            lossy("witness-dead-ends", 2, Membership::OneStep),
            lossy("witness-dead-ends-joint", 3, Membership::Joint),
            changing("early-changes", 3, Membership::Joint).crashing(),
            changing("early-changes-unpersisted", 3, Membership::OneStep)
                .asynchronous()
                .applying_unpersisted(),
            Self {
                steps: 600,
                campaign: 40,
                crash: 3,
                compact: 0,
                partition: 60,
                heal: 100,
                calls: Calls {
                    transfer: 60,
                    ..Calls::FEW
                },
                ..Self::faulty(REELECTIONS, 5).bare()
            },
            Self::faulty(UNNEEDED_ENTRIES, 3).crashing().compacting(),
            changing(EMPTY_STARTS, 3, Membership::Joint)
                .synchronous()
                .crashing(),
        ]
    }

    /// Returns the rate of checks for dead ends.
    pub(crate) fn quorum_trials(&self) -> u64 {
        if self.name.contains("dead-ends") {
            100
        } else {
            5
        }
    }

    pub(crate) fn has_early_changes(&self) -> bool {
        self.name.starts_with("early-changes")
    }

    pub(crate) fn keeps_acknowledgements(&self) -> bool {
        self.name == REELECTIONS
    }

    pub(crate) fn compacts_unneeded(&self) -> bool {
        self.name == UNNEEDED_ENTRIES
    }

    pub(crate) fn starts_empty(&self) -> bool {
        self.name == EMPTY_STARTS
    }
}

//! Profiles that aim at situations which the other ones rarely or never reach.
//!
//! Owns their rates. `simulation/directed.rs` has their actions.

use super::{ANYTHING, Calls, Membership, Profile};
use crate::mistake::Mistake;

const REELECTIONS: &str = "reelections";
const UNNEEDED_ENTRIES: &str = "unneeded-entries";
const EMPTY_STARTS: &str = "empty-starts";
const QUICKEST: &str = "quickest";

impl Profile {
    /// Returns the profiles for these situations:
    ///
    /// * `dead-ends`: few nodes know that a membership change is committed.
    /// * `early-changes`: nodes apply a change before its commit is durable, as in `almadia-raft`.
    /// * `reelections`: acknowledgements arrive when their receiver leads a later term.
    /// * `unneeded-entries`: logs are compacted as far as `RawNode::needed_log_start` allows.
    /// * `empty-starts`: `RawNode::drive` starts with a state machine that is behind the snapshot
    ///   of its log.
    /// * `mistakes`: programs make each [`Mistake`].
    /// * `quickest`: run loops use the quickest order that `Ready` allows, and state machines often
    ///   become durable before the log.
    #[must_use]
    pub fn directed() -> Vec<Self> {
        let changing = |name, voters, membership| Self {
            change: 500,
            ..Self::faulty(name, voters).changing(membership)
        };
        let hiding = |name, voters, membership| Self {
            drop: 20,
            propose: 500,
            crash: 5,
            partition: 10,
            compact: 100,
            ..changing(name, voters, membership)
        };
        let mut all = vec![
            hiding("dead-ends", 2, Membership::OneStep),
            hiding("dead-ends-joint", 2, Membership::Joint),
            hiding("dead-ends-bare", 2, Membership::Joint).bare(),
            hiding("dead-ends-pre-vote-only", 2, Membership::OneStep)
                .electing(true, false)
                .transferring(),
            Self {
                learners: 2,
                others: 0,
                propose: 50,
                ..hiding("witness-dead-ends", 2, Membership::OneStep)
            },
            hiding("witness-dead-ends-joint", 3, Membership::Joint),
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
            Self {
                mistakes: Mistake::ALL,
                ..Self::faulty("mistakes", 3).changing(Membership::Joint)
            },
        ];
        all.extend(Self::quickest());
        all
    }

    fn quickest() -> [Self; 5] {
        let of = |name| Self {
            save: 700,
            stall: 20,
            ..Self::faulty(name, 3).asynchronous().crashing()
        };
        [
            of(QUICKEST).compacting().requesting_snapshots(),
            of("quickest-changes").changing(Membership::Joint),
            of("quickest-unpersisted")
                .changing(Membership::OneStep)
                .applying_unpersisted(),
            of("quickest-reads")
                .bare()
                .reading()
                .transferring()
                .crashing(),
            of("quickest-synchronous")
                .changing(Membership::Joint)
                .synchronous(),
        ]
    }

    /// Returns whether the run of this seed uses the quickest order that `Ready` allows.
    pub(crate) fn has_quickest_order(&self, seed: u64) -> bool {
        self.name.starts_with(QUICKEST) || self.name == ANYTHING && seed % 2 == 1
    }

    /// Returns the rate of checks for dead ends.
    pub(crate) fn quorum_trials(&self) -> u64 {
        if self.hides_commits() { 100 } else { 5 }
    }

    pub(crate) fn hides_commits(&self) -> bool {
        self.name.contains("dead-ends")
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

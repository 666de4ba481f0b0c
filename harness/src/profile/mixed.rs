//! Profiles of clusters with nodes of raft-rs 0.7.
//!
//! Owns the faults and calls that these profiles must omit because of raft-rs, with the reason for
//! each omission. Must not know how the run loop calls a raft-rs node, because `raft_rs.rs` defines
//! that.
//!
//! All profiles except `calibration` avoid these faults, which would end many runs:
//!
//! | raft-rs 0.7 | the simulator |
//! |---|---|
//! | panics if it campaigns while it installs a snapshot | sends the node neither ticks nor `TimeoutNow` during the installation |
//! | panics if its log is compacted beyond the index that was reported to it as applied | compacts the log only up to this index |
//! | panics if it rejects a pre-vote in term 0 because of a priority | does not deliver such a pre-vote |
//! | rejects a candidate with a lower priority, unless the candidate has a longer log | uses priorities only in `mixed-priorities` |
//! | restarts its election timeout after each vote request that it rejects | gives all nodes the same timeouts |
//! | continues to lead after its removal from the group, and panics on the next acknowledgement | makes the removed leader a follower |
//! | accepts impossible membership changes, and replaces rejected changes with an empty entry | checks each change before it proposes the change |
//! | uses the membership in a snapshot as soon as it accepts the snapshot | does not pass it the membership changes that this snapshot already contains |
//! | can lose acknowledged entries when it installs a snapshot that it has requested | requests a snapshot only if the whole log of the node is committed |
//! | can answer a read with the result of another read, or not at all | uses a unique context for each read, and accepts reads without a result |
//! | becomes the leader before its own vote is durable, if it is the only voter | creates no group with a single voter |
//! | panics if its storage cannot be read | lets all reads succeed |
//! | has no safety margin for leases, and keeps its lease during a transfer | disables leases |
//! | forgets the commit groups of new members, and all commit groups after a snapshot | disables group commit |
//!
//! A raft-rs node need not return a result for every read and transfer, and its limits are not
//! checked. All other properties apply to both kinds.
//!
//! Storage errors, priorities and commit groups fail often, so each has its own `calibration`
//! profile. These precautions remain there:
//!
//! * A node starts with a commit index of at least its applied index.
//! * A peer receives only snapshots whose membership contains it.
//! * The storage reports data as temporarily unavailable only where raft-rs allows this error.
//! * The log is compacted only up to the index that was reported to raft-rs as applied.
//! * The limits for unacknowledged messages do not change during a run.
//! * Reads are requested only while there is a leader.
//! * Each `Ready` is acknowledged with `advance_append_async`.

use super::{Calls, Membership, Mix, Profile, Ticking};
use crate::dice::Dice;
use crate::kind::Embedding;
use crate::settings::Settings;

impl Profile {
    /// Returns profiles of clusters with nodes of both almadia and raft-rs, and of clusters that
    /// are upgraded to almadia and back. These clusters must pass the same checks as all other
    /// clusters.
    #[must_use]
    pub fn mixed() -> [Self; 18] {
        [
            Self::quiet("raft-rs-quiet", 3).of_raft_rs(),
            Self::quiet("mixed-quiet", 3).with_raft_rs(),
            Self::faulty("raft-rs", 3).of_raft_rs(),
            Self::faulty("mixed", 3).with_raft_rs(),
            Self::faulty("mixed-five", 5).with_raft_rs(),
            Self::faulty("mixed-asynchronous", 3)
                .asynchronous()
                .with_raft_rs(),
            Self::faulty("mixed-crashes", 3)
                .asynchronous()
                .crashing()
                .with_raft_rs(),
            Self::faulty("mixed-snapshots", 3)
                .compacting()
                .requesting_snapshots()
                .with_raft_rs(),
            Self::faulty("mixed-bare", 3).bare().with_raft_rs(),
            Self::faulty("mixed-changes", 3)
                .changing(Membership::Joint)
                .with_raft_rs(),
            Self::faulty("mixed-reads", 3).reading().with_raft_rs(),
            Self::faulty("mixed-priorities", 4)
                .transferring()
                .with_raft_rs()
                .prioritized(),
            Self::faulty("upgrade", 3).upgrading(),
            Self::faulty("upgrade-five", 5).upgrading(),
            Self::faulty("upgrade-changes", 3)
                .changing(Membership::Joint)
                .upgrading(),
            Self::faulty("upgrade-crashes", 3)
                .asynchronous()
                .crashing()
                .upgrading(),
            Self::faulty("upgrade-snapshots", 3)
                .compacting()
                .requesting_snapshots()
                .upgrading(),
            Self::faulty("upgrade-bare", 3).bare().reading().upgrading(),
        ]
    }

    /// Returns profiles that test the checkers: they must find the known defects of raft-rs. All
    /// nodes run raft-rs, and their run loops rely on its documentation. A defect that would end
    /// every run has its own profile.
    #[must_use]
    pub fn calibration() -> [Self; 15] {
        let alone = Self {
            learners: 1,
            ..Self::faulty("calibration-one", 1).crashing()
        };
        let failing = Self {
            read_error: 2,
            ..Self::faulty("calibration-storage", 3).trusting()
        };
        [
            alone.trusting(),
            failing,
            Self::faulty("calibration-plain", 3).trusting(),
            Self::faulty("calibration-asynchronous", 3)
                .asynchronous()
                .trusting(),
            Self::faulty("calibration-crashes", 3)
                .asynchronous()
                .crashing()
                .trusting(),
            Self::faulty("calibration-snapshots", 3)
                .compacting()
                .requesting_snapshots()
                .trusting(),
            Self::faulty("calibration-bare", 3).bare().trusting(),
            Self::faulty("calibration-one-step", 3)
                .changing(Membership::OneStep)
                .asynchronous()
                .trusting(),
            Self::faulty("calibration-changes", 3)
                .changing(Membership::Joint)
                .trusting(),
            Self::faulty("calibration-reads", 3).reading().trusting(),
            Self::faulty("calibration-leases", 3).leasing().trusting(),
            Self::faulty("calibration-transfers", 3)
                .leasing()
                .calm()
                .only_transferring()
                .trusting(),
            Self::faulty("calibration-priorities", 4)
                .trusting()
                .prioritized(),
            Self::faulty("calibration-groups", 5).trusting().grouping(),
            Self::faulty("calibration-one-asynchronous", 1)
                .asynchronous()
                .trusting(),
        ]
    }

    /// Returns a random mixture of all faults and calls, which depends on `seed`. The cluster
    /// contains nodes of both implementations, or is upgraded from raft-rs to almadia.
    #[must_use]
    pub fn mixed_anything(seed: u64) -> Self {
        let anything = Self::anything(seed);
        let anything = Self {
            name: "mixed-anything",
            // A single voter of raft-rs becomes leader before its own vote is durable.
            voters: anything.voters.max(2),
            settings: Settings {
                lease_reads: false,
                // raft-rs cannot start with a state machine that is ahead of its log.
                max_apply_unpersisted_entries: 0,
                ..anything.settings
            },
            ..anything
        };
        if Dice::new(seed ^ 0x3713).chance(500) {
            Self {
                phases: 1,
                ..anything.upgrading()
            }
        } else {
            anything.with_raft_rs()
        }
    }

    /// Returns a profile without faults. Messages still take time.
    fn quiet(name: &'static str, voters: u64) -> Self {
        Self::faulty(name, voters).calm()
    }

    /// Removes all faults. Messages still take time.
    const fn calm(self) -> Self {
        Self {
            drop: 0,
            duplicate: 0,
            reorder: 0,
            delay: 0,
            partition: 0,
            coup: 0,
            pause: 0,
            stall: 0,
            fetch: 0,
            read_error: 0,
            crash: 0,
            blackout: 0,
            ..self
        }
    }

    /// Adds leadership transfers, and removes all other possible causes of a stale lease read.
    /// Clocks are regular, and disks are fast and regular. Even delayed messages usually arrive
    /// within one tick.
    const fn only_transferring(self) -> Self {
        Self {
            steps: 1600,
            delay: 150,
            campaign: 0,
            // This rate is high enough for the slowest disk.
            disk: 8000,
            compact: 0,
            ticking: Ticking::Even { steps: 80 },
            calls: Calls {
                transfer: 10,
                shared_contexts: 0,
                request_snapshot: 0,
                tick_many: 0,
                ..self.calls
            },
            ..self
        }
    }

    /// Makes half of the nodes run raft-rs.
    const fn with_raft_rs(self) -> Self {
        Self {
            mix: Mix {
                raft_rs: 500,
                ..self.mix
            },
            ..self.bearable().meeting()
        }
    }

    /// Adds transfers and reads, so that nodes of almadia and raft-rs interact often.
    const fn meeting(self) -> Self {
        const fn at_least(least: u64, rate: u64) -> u64 {
            if rate < least { least } else { rate }
        }
        Self {
            calls: Calls {
                transfer: at_least(100, self.calls.transfer),
                read: at_least(200, self.calls.read),
                ..self.calls
            },
            ..self
        }
    }

    /// Makes all nodes run raft-rs.
    const fn of_raft_rs(self) -> Self {
        Self {
            mix: Mix {
                raft_rs: 1000,
                ..self.mix
            },
            ..self.bearable()
        }
    }

    /// Starts with raft-rs on all nodes. Then upgrades the cluster to almadia node by node, and
    /// changes it back to raft-rs.
    const fn upgrading(self) -> Self {
        let before = self.of_raft_rs().meeting();
        Self {
            // Enough steps to change every node twice.
            steps: 100 * (self.voters + self.learners + self.others),
            mix: Mix {
                replace: 30,
                ..before.mix
            },
            ..before
        }
    }

    /// Makes all nodes run raft-rs, with run loops that do only what the documentation of raft-rs
    /// requires. Omits storage errors, priorities and commit groups, because they cause frequent
    /// failures of raft-rs. Nearly every run would end with such a failure, before a rare defect
    /// could occur.
    const fn trusting(self) -> Self {
        let lease_read = self.calls.lease_read;
        let bearable = self.bearable();
        Self {
            mix: Mix {
                raft_rs: 1000,
                embedding: Embedding::Trusting,
                replace: 0,
            },
            calls: Calls {
                lease_read,
                ..bearable.calls
            },
            ..bearable
        }
    }

    /// Removes the faults and calls that raft-rs does not support.
    const fn bearable(self) -> Self {
        Self {
            // raft-rs panics if its storage cannot be read.
            read_error: 0,
            priority: 0,
            calls: Calls {
                // raft-rs forgets the groups of new members, and all groups after a snapshot.
                group_commit: 0,
                // A raft-rs node votes for a candidate with a lower priority only if the candidate
                // has a longer log. But even a vote request that it rejects restarts its election
                // timeout. If this timeout is longer than the timeout of the candidate, the raft-rs
                // node never campaigns. Then the group can stay without a leader.
                set_priority: 0,
                // The leases of raft-rs have no margin, and do not end with a transfer.
                lease_read: 0,
                ..self.calls
            },
            ..self
        }
    }
}

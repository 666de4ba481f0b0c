//! The faults and requests of a random run, and their rates.
//!
//! Owns the rates, in thousandths. Must not know how faults are injected, because `simulation.rs`
//! does that.

mod directed;
mod hurried;
#[cfg(feature = "raft-rs")]
mod mixed;
mod replaying;
mod specified;
mod steered;
mod unrepaired;
mod witness;

use crate::dice::Dice;
use crate::disk::EmbedderFault;
use crate::kind::Embedding;
use crate::mistake::Mistake;
use crate::settings::{Checks, Settings};

/// The name of the profiles that [`Profile::anything`] returns.
const ANYTHING: &str = "anything";

/// The membership changes of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Membership {
    /// No changes.
    #[default]
    Fixed,
    /// Changes of one member at a time.
    OneStep,
    /// Changes of one member, and changes of several members through joint configurations.
    Joint,
}

/// The way in which the clocks of the nodes advance while faults are injected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Ticking {
    /// A node ticks in most steps, but not while it waits for its disk. So two clocks can differ by
    /// any number of ticks. All functions except leases must tolerate this.
    #[default]
    Random,
    /// Time consists of rounds, and each clock ticks once per round. A round has at most
    /// `max_steps` steps, and most rounds are short. If a node is busy, it receives the tick later,
    /// but before its next call. In any period, the numbers of ticks on two nodes differ by at most
    /// two. If `lease_margin_ticks` is 1, the clocks tick in the same order in each round, and the
    /// numbers differ by at most one. Leases tolerate these differences.
    ///
    /// A stopped node misses the ticks of its clock. Leases tolerate this too, because a node
    /// grants no votes for one election timeout after its start.
    Lockstep {
        /// The maximum number of steps in one round.
        max_steps: u64,
    },
    /// Each clock ticks once per round of `steps` steps, always at the same point. In a long round,
    /// all messages and writes that follow a tick can be completed before the node ticks again.
    Even {
        /// The number of steps in each round.
        steps: u64,
    },
}

/// The rates of calls other than proposals, in thousandths of all steps, unless stated otherwise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Calls {
    /// The rate of requests for a leadership transfer.
    pub transfer: u64,
    /// The rate of requests for a linearizable read.
    pub read: u64,
    /// The share of runs in which several reads use the same context, in thousandths.
    pub shared_contexts: u64,
    /// The rate at which every node that considers itself the leader receives a request for a lease
    /// read.
    pub lease_read: u64,
    /// The rate at which an operator reports to a node that its leader is gone.
    pub forget_leader: u64,
    /// The rate of requests to send heartbeats.
    pub ping: u64,
    /// The rate at which a node is asked to request a snapshot.
    pub request_snapshot: u64,
    /// The rate at which the priority of a node changes.
    pub set_priority: u64,
    /// The rate at which a leader's window for one peer changes.
    pub set_window: u64,
    /// The rate at which `skip_commit_broadcast` changes on a node.
    pub set_skip_commit_broadcast: u64,
    /// The rate of calls that inform a node that its storage can return the missing entries now.
    pub entries_fetched: u64,
    /// The rate at which a node receives the report that a peer cannot be reached.
    pub report_unreachable: u64,
    /// How often, per 1000 steps with proposals, a random node also forwards one to three commands
    /// to its leader.
    pub forward: u64,
    /// The rate at which all nodes get new commit groups, or group commit is disabled.
    pub group_commit: u64,
    /// The share of ticks, in thousandths, that a node does not receive as one call of `tick`. With
    /// [`Ticking::Random`], the node receives 0 to 11 ticks in one call instead. With other clocks,
    /// the tick is held back. The node receives it together with a later tick, or immediately
    /// before the next call of any other method.
    pub tick_many: u64,
}

impl Calls {
    /// Low rates for all calls, which are the default of all profiles.
    pub const FEW: Self = Self {
        transfer: 20,
        read: 80,
        shared_contexts: 500,
        lease_read: 20,
        forget_leader: 10,
        ping: 20,
        request_snapshot: 8,
        set_priority: 5,
        set_window: 20,
        set_skip_commit_broadcast: 5,
        entries_fetched: 20,
        report_unreachable: 10,
        forward: 100,
        group_commit: 1,
        tick_many: 10,
    };
}

/// The faults, requests and settings of a kind of random run. Most rates are in thousandths of all
/// steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Profile {
    /// The name, for reports.
    pub name: &'static str,
    /// The number of voters at the start.
    pub voters: u64,
    /// The number of learners at the start.
    pub learners: u64,
    /// The number of nodes that are not members at the start. Membership changes can add them.
    pub others: u64,
    /// The number of steps in each phase of faults.
    pub steps: u64,
    /// The number of phases. The cluster must recover after each phase.
    pub phases: u64,
    /// The share of nodes with an asynchronous disk.
    pub asynchronous: u64,
    /// The share of messages that are lost.
    pub drop: u64,
    /// The share of messages that arrive twice.
    pub duplicate: u64,
    /// The share of messages that overtake earlier messages.
    pub reorder: u64,
    /// The share of messages that are delayed.
    pub delay: u64,
    /// The rate of new partitions. A partition can be of any kind.
    pub partition: u64,
    /// The rate at which the leader is cut off. This happens only if there is a leader, and no link
    /// in the cluster is already cut.
    pub coup: u64,
    /// The rate at which most nodes except the leader crash at the same time.
    pub blackout: u64,
    /// The rate at which all links are repaired.
    pub heal: u64,
    /// The share of partitions and calls that affect the leader instead of a random node.
    pub aim: u64,
    /// The rate at which a node is paused for a while.
    pub pause: u64,
    /// The rate at which a disk is stalled for a while.
    pub stall: u64,
    /// The rate at which the entries of a storage become temporarily unavailable.
    pub fetch: u64,
    /// The rate at which a storage begins to fail all reads.
    pub read_error: u64,
    /// The rate at which a node crashes.
    pub crash: u64,
    /// The rate at which a node that is down starts again.
    pub restart: u64,
    /// The rate at which commands are proposed.
    pub propose: u64,
    /// The rate at which a node compacts its log.
    pub compact: u64,
    /// The rate at which a membership change is proposed.
    pub change: u64,
    /// The rate at which a node is asked to start an election.
    pub campaign: u64,
    /// The rate at which a node's pending write is completed.
    pub disk: u64,
    /// The rate at which the state machine of a node is made durable.
    pub save: u64,
    /// The share of nodes with a random priority.
    pub priority: u64,
    /// The rates of other calls.
    pub calls: Calls,
    /// The way in which clocks advance.
    pub ticking: Ticking,
    /// The kinds of membership changes.
    pub membership: Membership,
    /// The settings of the nodes. Each run replaces the limits in these settings with random
    /// values.
    pub settings: Settings,
    /// The fault that is injected into all run loops.
    pub fault: EmbedderFault,
    /// The mistakes that the programs of random machines make.
    pub mistakes: &'static [Mistake],
    /// The enabled checks.
    pub checks: Checks,
    /// The share of nodes that run raft-rs, and how this share changes.
    pub mix: Mix,
}

/// The nodes of a cluster that run raft-rs. Rates and shares are in thousandths.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Mix {
    /// The share of machines that run raft-rs at the start.
    pub raft_rs: u64,
    /// The way in which the run loops treat the known defects of raft-rs.
    pub embedding: Embedding,
    /// The rate at which one machine changes from almadia to raft-rs, or back.
    pub replace: u64,
}

impl Mix {
    /// Returns whether the cluster starts with nodes of both implementations.
    pub(crate) const fn is_of_both(&self) -> bool {
        0 < self.raft_rs && self.raft_rs < 1000
    }
}

impl Profile {
    /// Returns the named profiles. Each profile emphasizes one kind of fault or call.
    #[must_use]
    pub fn named() -> [Self; 31] {
        [
            Self::faulty("one", 1),
            Self::faulty("two", 2),
            Self::faulty("four", 4),
            Self::faulty("seven", 7),
            Self::faulty("synchronous", 3).synchronous(),
            Self::faulty("five", 5),
            Self::faulty("asynchronous", 3).asynchronous(),
            Self::faulty("crashing", 3).asynchronous().crashing(),
            Self::faulty("compacting", 3).compacting(),
            Self::faulty("bare", 3).bare().crashing(),
            Self::faulty("five-asynchronous", 5).asynchronous(),
            Self::faulty("five-crashing", 5).crashing().compacting(),
            Self::faulty("one-step-changes", 3)
                .changing(Membership::OneStep)
                .asynchronous(),
            Self::faulty("joint-changes", 3).changing(Membership::Joint),
            Self::faulty("two-joint-changes", 2)
                .changing(Membership::Joint)
                .asynchronous(),
            Self::faulty("changes-crashes", 3)
                .changing(Membership::Joint)
                .crashing(),
            Self::faulty("leases", 3).leasing(),
            Self::faulty("leases-crashes", 3).crashing().leasing(),
            Self::faulty("leases-slow", 3).leasing().slow(),
            Self::faulty("leases-changes", 3)
                .changing(Membership::Joint)
                .leasing(),
            Self::faulty("leases-transfers", 3)
                .leasing()
                .slow()
                .transferring(),
            Self::faulty("transfers", 4).transferring(),
            Self::faulty("transfers-changes", 3)
                .changing(Membership::Joint)
                .transferring(),
            Self::faulty("reads", 3).reading(),
            Self::faulty("reads-bare", 3).bare().reading(),
            Self::faulty("unpersisted-apply", 3)
                .asynchronous()
                .crashing()
                .applying_unpersisted(),
            Self::faulty("priorities", 4).prioritized(),
            Self::faulty("snapshot-requests", 3).requesting_snapshots(),
            Self::faulty("five-leases", 5).leasing(),
            Self::faulty("reads-transfers-bare", 3)
                .bare()
                .transferring()
                .reading(),
            Self::faulty("groups", 5).grouping(),
        ]
    }

    /// Returns profiles with an injected fault in the run loops. The checkers must detect this
    /// fault. Use these profiles to see how a failure is reported.
    #[must_use]
    pub fn planted() -> [Self; 3] {
        let planted = |name, fault| Self {
            campaign: 60,
            compact: 0,
            steps: 400,
            checks: Checks {
                durability: false,
                refusals: false,
            },
            ..Self::faulty(name, 3)
                .asynchronous()
                .crashing()
                .bare()
                .with_fault(fault)
        };
        [
            planted("acknowledges-early", EmbedderFault::AcknowledgesEarly),
            planted("forgets-vote", EmbedderFault::ForgetsVote),
            planted("loses-entries", EmbedderFault::LosesEntries),
        ]
    }

    /// Returns the default profile of a seed. Most seeds use the [`named`](Self::named) profiles in
    /// turn. The other seeds use [`unrepaired`](Self::unrepaired),
    /// [`with_witness`](Self::with_witness), [`hurried`](Self::hurried) or
    /// [`anything`](Self::anything).
    #[must_use]
    pub fn of_seed(seed: u64) -> Self {
        const IN_ALL: u64 = 40;
        let (round, position) = (seed / IN_ALL, seed % IN_ALL);
        match position {
            35 => return Self::hurried_of(round),
            36 => return Self::with_witness_of(round),
            37.. => return Self::unrepaired_of(round, position - 37),
            _ => {}
        }
        let position = usize::try_from(seed % IN_ALL).unwrap_or(0);
        let named = Self::named();
        let chosen = named.get(position).copied();
        chosen.unwrap_or_else(|| Self::anything(seed))
    }

    /// Returns a random mixture of all faults and calls, with one to seven voters. The mixture
    /// depends on `seed`.
    #[must_use]
    pub fn anything(seed: u64) -> Self {
        let mut dice = Dice::new(seed ^ 0xa11);
        let mut profile = Self::faulty(ANYTHING, 1 + dice.below(7));
        let mut mix = |permille, mixed: fn(Self) -> Self| {
            if dice.chance(permille) {
                profile = mixed(profile);
            }
        };
        mix(300, Self::asynchronous);
        mix(300, Self::crashing);
        mix(300, Self::compacting);
        mix(250, |it| it.changing(Membership::OneStep));
        mix(250, |it| it.changing(Membership::Joint));
        mix(200, Self::bare);
        mix(300, Self::prioritized);
        mix(200, Self::requesting_snapshots);
        mix(200, Self::grouping);
        mix(200, Self::applying_unpersisted);
        mix(200, Self::reading);
        mix(300, Self::transferring);
        mix(250, |it| match it.settings.check_quorum {
            true => it.leasing(),
            // Leases need check-quorum.
            false => it,
        });
        mix(150, Self::slow);
        Self {
            learners: dice.below(3),
            phases: 1 + dice.below(3),
            pause: dice.below(30),
            stall: dice.below(30),
            steps: 200,
            ..profile
        }
    }

    /// Returns a profile with lossy links, partitions and crashes. About half of the nodes have an
    /// asynchronous disk.
    #[must_use]
    pub fn faulty(name: &'static str, voters: u64) -> Self {
        Self {
            name,
            voters,
            learners: 0,
            others: 0,
            steps: 300,
            phases: 1,
            asynchronous: 500,
            drop: 50,
            duplicate: 30,
            reorder: 200,
            delay: 10,
            partition: 25,
            coup: 3,
            blackout: 0,
            heal: 50,
            aim: 500,
            pause: 5,
            stall: 5,
            fetch: 5,
            read_error: 2,
            crash: 15,
            restart: 80,
            propose: 300,
            compact: 30,
            change: 0,
            campaign: 10,
            disk: 700,
            save: 100,
            priority: 200,
            calls: Calls::FEW,
            ticking: Ticking::Random,
            membership: Membership::Fixed,
            settings: Settings::default(),
            fault: EmbedderFault::None,
            mistakes: &[],
            checks: Checks::default(),
            mix: Mix::default(),
        }
    }

    /// Makes all disks synchronous.
    #[must_use]
    pub const fn synchronous(self) -> Self {
        Self {
            asynchronous: 0,
            ..self
        }
    }

    /// Makes all disks asynchronous and slow.
    #[must_use]
    pub const fn asynchronous(self) -> Self {
        Self {
            asynchronous: 1000,
            disk: 400,
            ..self
        }
    }

    /// Adds many crashes.
    #[must_use]
    pub const fn crashing(self) -> Self {
        Self {
            crash: 60,
            restart: 200,
            ..self
        }
    }

    /// Adds so much compaction that a node needs a snapshot after it was down or cut off.
    #[must_use]
    pub const fn compacting(self) -> Self {
        Self {
            compact: 200,
            partition: 40,
            ..self
        }
    }

    /// Adds membership changes, and two nodes that these changes can add.
    #[must_use]
    pub const fn changing(self, membership: Membership) -> Self {
        Self {
            others: 2,
            change: 150,
            membership,
            compact: 120,
            partition: 30,
            ..self
        }
    }

    /// Disables pre-vote and check-quorum.
    #[must_use]
    pub const fn bare(self) -> Self {
        Self {
            settings: Settings {
                pre_vote: false,
                check_quorum: false,
                ..self.settings
            },
            ..self
        }
    }

    /// Enables leases, with synchronized clocks, and tries to make a lease fail. Leaders are cut
    /// off for a long time, and other nodes start elections early. Nodes that consider themselves
    /// the leader receive many reads. Other faults are rare. Messages are fast enough for an
    /// election within one tick.
    #[must_use]
    pub const fn leasing(self) -> Self {
        Self {
            steps: 800,
            drop: 10,
            delay: 5,
            reorder: 50,
            crash: 3,
            restart: 200,
            blackout: self.crash / 4,
            campaign: 500,
            propose: 50,
            partition: 1,
            coup: 50,
            heal: 8,
            aim: 800,
            compact: self.compact / 4,
            change: self.change / 4,
            disk: 850,
            ticking: Ticking::Lockstep { max_steps: 40 },
            calls: Calls {
                lease_read: 700,
                read: 10,
                transfer: 2,
                tick_many: 50,
                ..Calls::FEW
            },
            settings: Settings {
                lease_reads: true,
                ..self.settings
            },
            ..self
        }
    }

    /// Delays many messages. Some delays are as long as a lease.
    #[must_use]
    pub const fn slow(self) -> Self {
        Self {
            steps: 400,
            delay: 150,
            coup: 50,
            heal: 15,
            ticking: match self.ticking {
                ticking @ (Ticking::Random | Ticking::Even { .. }) => ticking,
                Ticking::Lockstep { .. } => Ticking::Lockstep { max_steps: 8 },
            },
            ..self
        }
    }

    /// Adds many leadership transfers. With leases, adds fewer transfers, because each transfer
    /// ends the lease.
    #[must_use]
    pub const fn transferring(self) -> Self {
        Self {
            calls: Calls {
                transfer: match self.ticking {
                    Ticking::Random => 150,
                    Ticking::Lockstep { .. } | Ticking::Even { .. } => 40,
                },
                ..self.calls
            },
            ..self
        }
    }

    /// Adds many reads, slow messages, and leaders that are cut off for a long time.
    #[must_use]
    pub const fn reading(self) -> Self {
        Self {
            delay: 60,
            partition: 5,
            coup: 50,
            heal: 15,
            aim: 800,
            crash: 5,
            campaign: 80,
            calls: Calls {
                read: 700,
                ping: 100,
                ..self.calls
            },
            ..self
        }
    }

    /// Allows nodes to apply entries before they are persisted.
    #[must_use]
    pub const fn applying_unpersisted(self) -> Self {
        Self {
            disk: 250,
            save: 500,
            settings: Settings {
                max_apply_unpersisted_entries: 1000,
                ..self.settings
            },
            ..self
        }
    }

    /// Gives the nodes different priorities as leaders. The priorities change during the run.
    #[must_use]
    pub const fn prioritized(self) -> Self {
        Self {
            priority: 1000,
            calls: Calls {
                set_priority: 50,
                ..self.calls
            },
            ..self
        }
    }

    /// Adds commit groups that change often.
    #[must_use]
    pub const fn grouping(self) -> Self {
        Self {
            calls: Calls {
                group_commit: 30,
                ..self.calls
            },
            ..self
        }
    }

    /// Adds requests for snapshots.
    #[must_use]
    pub const fn requesting_snapshots(self) -> Self {
        Self {
            calls: Calls {
                request_snapshot: 100,
                ..self.calls
            },
            ..self
        }
    }

    /// Injects a fault into all run loops.
    #[must_use]
    pub const fn with_fault(self, fault: EmbedderFault) -> Self {
        Self { fault, ..self }
    }
}

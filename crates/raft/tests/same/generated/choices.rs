//! The ways in which programs for raft 0.7 differ.

use rand::rngs::Xoshiro256PlusPlus;
use rand::{Rng, SeedableRng};

/// A source of random numbers that a seed determines.
pub(crate) struct Dice(Xoshiro256PlusPlus);

impl Dice {
    pub(crate) fn new(seed: u64) -> Self {
        Self(Xoshiro256PlusPlus::seed_from_u64(seed))
    }

    pub(crate) fn below(&mut self, end: usize) -> usize {
        (self.0.next_u64() % end as u64) as usize
    }

    pub(crate) fn chance(&mut self, percent: usize) -> bool {
        self.below(100) < percent
    }
}

/// Where the first members come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum First {
    Stored,
    Snapshot,
    /// The program passes them to `apply_conf_change` before anything else.
    Applied,
    /// A single voter proposes its own addition.
    Proposed,
    /// The program writes committed entries that add them.
    Written,
}

/// The members in the storage of a node that joins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Joiner {
    Empty,
    FirstMembers,
    /// The current members, and the node itself.
    CurrentMembers,
}

/// What `Storage::snapshot` returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Snapshots {
    /// The last one, or an error if there is none yet.
    Last,
    OnRequest,
    /// The last one, under the requested index.
    Relabelled,
    /// An error for some calls, and then a new one.
    Slow,
    /// The last one, or an empty one if there is none yet.
    EmptyAtFirst,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Changes {
    Voters,
    Learners,
    Joint,
}

/// The faults of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Weather {
    /// No message is lost, and the cluster comes to rest after each operation.
    Calm,
    /// Messages are lost or delayed, but only the clock of the leader runs.
    Lossy,
    /// Nodes also lose their connections, and elect new leaders.
    Stormy,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Choices {
    pub(crate) first: First,
    pub(crate) joiner: Joiner,
    /// Whether a restart keeps the members, and whether it keeps the state machine.
    pub(crate) stores_members: bool,
    pub(crate) stores_applied: bool,
    pub(crate) snapshots: Snapshots,
    /// Whether the run loop continues until the node is idle. If not, it processes one `Ready`.
    pub(crate) loops: bool,
    pub(crate) style: crate::Style,
    /// Whether the program calls `advance_apply` after `advance`.
    pub(crate) reports_applied: bool,
    /// Whether the program calls `become_leader` in place of `campaign`.
    pub(crate) forces_leader: bool,
    pub(crate) compacts: bool,
    /// Whether a compaction forgets the term of the last removed entry, and keeps the last applied one.
    pub(crate) forgets_term: bool,
    pub(crate) changes: Changes,
    pub(crate) founders: u64,
    pub(crate) pre_vote: bool,
    pub(crate) check_quorum: bool,
    /// Whether a message and a `Ready` have room for only one entry.
    pub(crate) has_small_limits: bool,
    pub(crate) weather: Weather,
}

/// Removes one digit from a number, and returns the variant that it selects.
fn digit<T: Copy, const N: usize>(number: &mut u64, variants: [T; N]) -> T {
    let variant = variants[(*number % N as u64) as usize];
    *number /= N as u64;
    variant
}

impl Choices {
    /// Any 2,400 consecutive seeds have all combinations of the first seven choices.
    pub(crate) fn of(seed: u64) -> Self {
        use Snapshots::{EmptyAtFirst, Last, OnRequest, Relabelled, Slow};

        let (number, dice) = (&mut (seed % 2400 * 1009), &mut Dice::new(seed));
        let mut choices = Self {
            first: digit(
                number,
                [
                    First::Stored,
                    First::Snapshot,
                    First::Applied,
                    First::Proposed,
                    First::Written,
                ],
            ),
            joiner: digit(
                number,
                [Joiner::Empty, Joiner::FirstMembers, Joiner::CurrentMembers],
            ),
            stores_members: digit(number, [true, false]),
            stores_applied: digit(number, [true, false]),
            snapshots: digit(number, [Last, OnRequest, Relabelled, Slow, EmptyAtFirst]),
            loops: digit(number, [true, false]),
            style: digit(number, crate::STYLES),
            reports_applied: dice.chance(70),
            forces_leader: dice.chance(40),
            compacts: dice.chance(70),
            forgets_term: dice.chance(40),
            changes: [Changes::Voters, Changes::Learners, Changes::Joint][dice.below(3)],
            founders: [1, 3][dice.below(2)],
            pre_vote: dice.chance(50),
            check_quorum: dice.chance(50),
            has_small_limits: dice.chance(30),
            weather: [Weather::Calm, Weather::Lossy][dice.below(2)],
        };
        if choices.first == First::Proposed {
            choices.founders = 1;
        }
        // Otherwise no new member can ever receive a snapshot that contains it.
        choices.compacts |=
            choices.first == First::Snapshot && !matches!(choices.snapshots, OnRequest | Slow);
        if choices.knows_members() && dice.chance(60) {
            choices.weather = Weather::Stormy;
        }
        choices.check_quorum &= choices.weather != Weather::Lossy;
        choices
    }

    /// Returns whether each node always ends up with the true members. Otherwise the program breaks a rule of Raft with both
    /// crates, and luck decides whether an election does harm.
    fn knows_members(self) -> bool {
        let joins_well = match self.joiner {
            Joiner::Empty => matches!(
                self.first,
                First::Snapshot | First::Proposed | First::Written
            ),
            Joiner::FirstMembers => self.first != First::Written,
            Joiner::CurrentMembers => false,
        };
        // Only additions and removals of voters have the same result when they are repeated.
        joins_well && (!self.repeats_changes() || self.changes == Changes::Voters)
    }

    /// Returns whether a restarted node applies its old changes to its latest members.
    pub(crate) const fn repeats_changes(self) -> bool {
        self.stores_members && !self.stores_applied
    }
}

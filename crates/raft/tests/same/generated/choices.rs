//! The ways in which programs for raft 0.7 differ.

use rand::rngs::Xoshiro256PlusPlus;
use rand::{Rng, SeedableRng};

/// A few commands of this size exceed the limits of the `almadia` node. To send them would take
/// hundreds of times longer than a whole run, so such a program has only one node.
pub(crate) const HUGE_BYTES: usize = 9 << 20;

/// A source of random numbers that a seed determines.
pub(crate) struct Dice(Xoshiro256PlusPlus);

impl Dice {
    pub(crate) fn new(seed: u64) -> Self {
        Self(Xoshiro256PlusPlus::seed_from_u64(seed))
    }

    pub(crate) fn below(&mut self, end: usize) -> usize {
        (self.0.next_u64() % end as u64) as usize
    }

    pub(crate) fn pick<T: Copy, const N: usize>(&mut self, variants: [T; N]) -> T {
        variants[self.below(N)]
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

/// How a program finds the messages that need not wait for the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sending {
    Always,
    /// It looks at `Ready::messages` only on a leader.
    AsLeader,
    /// It counts `raft.msgs` and `raft.read_states` before each `Ready`.
    Counted,
    /// A leader takes them out of `raft.msgs`.
    Drained,
}

/// How a program stores the snapshot, the entries and the hard state of a `Ready`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Storing {
    Atomic,
    HardStateLast,
    HardStateFirst,
    HardStateAfterSnapshot,
}

/// How the program on a leader treats the request for a read from another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reading {
    Unchanged,
    /// It adds a mark to the context.
    Marked,
    /// It adds the mark, and answers from a lease of its own.
    Leased,
}

/// The fields of `Config`, except for `id` and `applied`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Settings {
    pub(crate) election_tick: usize,
    pub(crate) heartbeat_tick: usize,
    /// By how much `min_election_tick` exceeds `election_tick` on every second node.
    pub(crate) delay_ticks: usize,
    /// The number of possible election timeouts. 0 leaves both limits at their defaults.
    pub(crate) timeouts: usize,
    pub(crate) pre_vote: bool,
    pub(crate) check_quorum: bool,
    pub(crate) has_leases: bool,
    pub(crate) skip_bcast_commit: bool,
    pub(crate) batch_append: bool,
    /// The priorities of the nodes with even and odd ids.
    pub(crate) priorities: [i64; 2],
    pub(crate) max_size_per_msg: u64,
    pub(crate) max_inflight_msgs: usize,
    pub(crate) max_uncommitted_size: u64,
    pub(crate) max_committed_size_per_ready: u64,
}

impl Settings {
    fn draw(dice: &mut Dice, weather: Weather) -> Self {
        let check_quorum = dice.chance(50) && weather != Weather::Lossy;
        let max_size_per_msg = dice.pick([0, 100, 1 << 20, u64::MAX]);
        let priority = dice.pick([0, 0, -3, 5]);
        Self {
            election_tick: dice.pick([12, 12, 15, 20]),
            heartbeat_tick: dice.pick([1, 2, 2, 3]),
            delay_ticks: dice.pick([0, 0, 3, 30]),
            timeouts: dice.pick([0, 1, 1, 7]),
            pre_vote: dice.chance(50),
            check_quorum,
            has_leases: check_quorum && dice.chance(30),
            skip_bcast_commit: dice.chance(25),
            batch_append: dice.chance(25),
            // With different priorities, the crates elect different leaders.
            priorities: [
                priority,
                priority + i64::from(weather == Weather::Stormy && dice.chance(30)),
            ],
            max_size_per_msg,
            max_inflight_msgs: dice.pick([1, 3, 256, 256]),
            max_uncommitted_size: dice
                .pick([1, 400, u64::MAX, u64::MAX])
                .max(max_size_per_msg),
            max_committed_size_per_ready: dice.pick([0, 100, 16 << 20, u64::MAX, u64::MAX]),
        }
    }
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
    /// Whether a compaction forgets the term of the last removed entry, and keeps the last applied
    /// one.
    pub(crate) forgets_term: bool,
    pub(crate) changes: Changes,
    pub(crate) founders: u64,
    pub(crate) settings: Settings,
    /// The size of every second command.
    pub(crate) command_bytes: usize,
    /// Whether the program restarts from `raft_log.applied`, and not from an index of its own.
    pub(crate) trusts_applied: bool,
    pub(crate) sending: Sending,
    pub(crate) weather: Weather,
    pub(crate) storing: Storing,
    /// Whether the program stores `LightReady::commit_index`.
    pub(crate) stores_light_commit: bool,
    pub(crate) reading: Reading,
    /// Whether a restart applies the committed entries directly from the storage, and compacts it
    /// before the first `Ready`.
    pub(crate) catches_up_at_start: bool,
    /// Whether a snapshot replaces the entries that wait for the thread that applies them.
    /// Otherwise it waits for them.
    pub(crate) drops_unapplied: bool,
    /// Whether the program asks for the members by applying an empty change.
    pub(crate) applies_nothing: bool,
    /// Whether the run has crashes from which raft 0.7 cannot start, and the program repairs
    /// nothing before a start.
    pub(crate) is_unrepaired: bool,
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
            settings: Settings::draw(dice, Weather::Calm),
            command_bytes: dice.pick([1, 1, 300, 2000]),
            trusts_applied: dice.chance(50),
            sending: dice.pick([
                Sending::Always,
                Sending::AsLeader,
                Sending::Counted,
                Sending::Drained,
            ]),
            weather: [Weather::Calm, Weather::Lossy][dice.below(2)],
            storing: Storing::Atomic,
            stores_light_commit: true,
            reading: Reading::Unchanged,
            catches_up_at_start: false,
            drops_unapplied: false,
            applies_nothing: false,
            is_unrepaired: false,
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
        choices.settings = Settings::draw(dice, choices.weather);
        // Otherwise raft 0.7 may never learn that a membership change is applied, because no
        // further `Ready` comes.
        choices.reports_applied |= choices.sending == Sending::Drained
            || choices.settings.max_committed_size_per_ready <= 100
            || choices.weather == Weather::Stormy && choices.settings.check_quorum;
        if choices.weather == Weather::Calm && choices.founders == 1 && dice.chance(5) {
            choices.command_bytes = HUGE_BYTES;
        }
        choices.draw_habits(dice);
        choices
    }

    /// Chooses how the program stores, reads and applies.
    fn draw_habits(&mut self, dice: &mut Dice) {
        self.storing = dice.pick([
            Storing::Atomic,
            Storing::HardStateLast,
            Storing::HardStateLast,
            Storing::HardStateFirst,
            Storing::HardStateAfterSnapshot,
        ]);
        self.stores_light_commit = dice.chance(60);
        self.reading = match dice.pick([Reading::Unchanged, Reading::Marked, Reading::Leased]) {
            // The programs have no clock that could end their lease.
            Reading::Leased if self.weather == Weather::Stormy => Reading::Marked,
            reading @ (Reading::Unchanged | Reading::Marked | Reading::Leased) => reading,
        };
        self.catches_up_at_start =
            dice.chance(60) && self.compacts && self.stores_applied && self.stores_members;
        self.drops_unapplied = dice.chance(60);
        self.applies_nothing = dice.chance(20);
    }

    /// Returns whether each node always ends up with the true members. Otherwise the program breaks
    /// a rule of Raft with both crates, and luck decides whether an election does harm.
    pub(crate) fn knows_members(self) -> bool {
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

    pub(crate) const fn applies_in_background(self) -> bool {
        matches!(
            self.style,
            crate::Style::ApplyLater | crate::Style::PersistLater
        )
    }

    /// Returns whether a single node does the same in each round with both crates.
    pub(crate) fn is_exact(self) -> bool {
        self.changes != Changes::Joint && self.settings.max_uncommitted_size == u64::MAX
    }

    /// Returns whether a restarted node applies its old changes to its latest members.
    pub(crate) const fn repeats_changes(self) -> bool {
        self.stores_members && !self.stores_applied
    }
}

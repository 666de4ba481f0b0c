//! Random runs of whole services. `almadia-harness host` makes more of them. The scenarios are
//! tests of `almadia-harness`.

mod engines;

use std::io::{self, Cursor, Read};
use std::panic::catch_unwind;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};

use almadia_harness::service::simulate;
use almadia_harness::service::{
    SCENARIOS, Selection, Totals, check_collision, check_engine, check_large_cluster,
    check_placement, check_services, check_world, reads_with_full_disks,
    remembers_change_of_members, simulate_placed, simulate_placed_upgrade, simulate_service,
    ticks_until_leadership_moves,
};
use almadia_host::{Command, Context, Placeable, Service, StateMachine};

const SEEDS: u64 = 50;
/// The same test of commit 2f2ccf8 has only this number of seeds.
const RELEASED_SEEDS: u64 = 30;

#[test]
fn services_keep_their_promises() {
    let mut totals = Totals::default();
    for seed in 0..SEEDS {
        // The test runner shows this only after a failure.
        println!("seed {seed}");
        totals.add(check_engine(seed));
        if [RELEASED_SEEDS, SEEDS].contains(&(seed + 1)) {
            check_variety(&totals, seed + 1);
        }
    }
}

#[test]
fn placement_keeps_its_invariants() {
    let mut totals = Totals::default();
    (0..20).for_each(|seed| totals.add(check_placement(seed)));
    let events = [
        totals.replicas_destroyed,
        totals.returns,
        totals.splits,
        totals.changed,
        totals.groups_restored,
    ];
    assert!(events.iter().all(|&it| it > 1), "{totals}");
}

#[test]
fn a_cluster_repairs_the_loss_of_a_zone() {
    assert!(check_large_cluster(0, 6, 20).replicas_created >= 4 * 20);
}

/// Without enough events of each kind, the runs do not show much.
fn check_variety(totals: &Totals, seeds: u64) {
    let rare = [
        totals.repeated,
        totals.restarts,
        totals.snapshots,
        totals.replaced,
        totals.changed,
        totals.filled,
        totals.backups,
        totals.recovered * 3,
    ];
    assert!(rare.iter().all(|&it| it * 3 > seeds), "{totals:?}");
    assert!(totals.reads > 10 * seeds, "{totals:?}");
}

/// Its callers wait for the disk, and those of another leader do not.
#[test]
fn a_leader_whose_disk_hangs_lets_another_host_lead() {
    /// Two election timeouts.
    const LIMIT: usize = 20;
    for seed in 0..20 {
        let ticks = ticks_until_leadership_moves(seed);
        assert!(
            ticks.is_some_and(|ticks| ticks <= LIMIT),
            "seed {seed}: {ticks:?}"
        );
    }
}

/// Votes fit into the reserved space.
#[test]
fn full_disks_prevent_no_election_and_no_read() {
    for seed in (0..20).chain([48, 66, 128, 162]) {
        assert!(reads_with_full_disks(seed), "seed {seed}");
    }
}

/// Otherwise they ask for the votes of former members, which may be gone.
#[test]
fn hosts_that_crash_after_a_change_still_know_their_members() {
    for seed in 0..20 {
        assert!(remembers_change_of_members(seed), "seed {seed}");
    }
}

#[test]
fn each_seed_gives_the_same_run_twice() {
    let run = |seed| check_world(seed, &Selection::default());
    for seed in 100..106 {
        assert_eq!(run(seed), run(seed), "seed {seed}");
    }
}

#[test]
fn clusters_work_around_permanent_faults() {
    let selection = Selection::default().placement(true).with_permanent_faults();
    let mut totals = Totals::default();
    (0..8).for_each(|seed| totals.add(check_world(seed, &selection).0));
    assert!(totals.replicas_destroyed > 0, "{totals}");
}

#[test]
fn a_collision_lets_a_fault_meet_an_operation() {
    for seed in 0..8 {
        let (totals, pairs) = check_collision(seed);
        assert!(
            totals.writes > 0 && pairs.occurred() > 0,
            "seed {seed}: {totals}"
        );
    }
}

#[test]
fn overlaps_of_faults_and_operations_are_counted() {
    let (totals, pairs) = check_world(0, &Selection::default());
    assert!(totals.writes > 0 && pairs.occurred() > 0 && pairs.gaps() > 0);
    assert!(
        pairs.to_string().contains("\n  gaps of \"lost cluster\": "),
        "{pairs}"
    );
    let lines = format!("{pairs:#}").lines().count();
    assert_eq!(lines, 1 + pairs.occurred() + pairs.gaps());
}

/// A counter whose snapshot is no copy: its reader looks at the state when it is first read.
#[derive(Default)]
struct Live(Arc<AtomicU64>);

struct LateReader(Arc<AtomicU64>, Option<Cursor<[u8; 8]>>);

impl Read for LateReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let content = || Cursor::new(self.0.load(Relaxed).to_le_bytes());
        self.1.get_or_insert_with(content).read(buffer)
    }
}

impl StateMachine for Live {
    type Output = u64;

    fn apply(&mut self, _: &Command<'_>) -> u64 {
        self.0.fetch_add(1, Relaxed)
    }

    fn snapshot(&self) -> io::Result<Box<dyn Read + Send>> {
        Ok(Box::new(LateReader(Arc::clone(&self.0), None)))
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        let mut bytes = [0; 8];
        from.read_exact(&mut bytes)?;
        self.0.store(u64::from_le_bytes(bytes), Relaxed);
        Ok(())
    }
}

#[test]
#[should_panic(expected = "snapshot")]
fn a_snapshot_that_later_commands_change_is_found() {
    simulate(0..20, Live::default, |_| vec![1]);
}

#[test]
fn typed_services_keep_their_promises() {
    let mut totals = Totals::default();
    for seed in (0..20).chain((29..100).step_by(10)) {
        println!("seed {seed}");
        totals.add(check_services(seed));
    }
    let counts = [
        totals.retries,
        totals.forgotten_keys,
        totals.stuck_timers,
        totals.timers,
        totals.wrong_clocks,
        totals.programs_changed,
        totals.paused,
        totals.verified,
        totals.divergences,
    ];
    assert!(counts.iter().all(|&it| it > 0), "{totals:?}");
    assert_eq!(check_services(4), check_services(4));
}

/// `hidden` is missing in snapshots, and no reply shows it.
#[derive(Clone, Default, PartialEq, serde::Serialize, serde::Deserialize)]
struct Forgetful {
    #[serde(skip)]
    hidden: u64,
}

impl Service for Forgetful {
    type Command = u64;
    type Reply = ();

    fn apply(&mut self, amount: u64, _: &Context) {
        self.hidden += amount;
    }
}

#[test]
fn a_service_with_different_states_fails_with_its_seed_and_its_last_commands() {
    let run = || simulate_service(0..10, Forgetful::default, |_, _| 4711);
    let message = *catch_unwind(run).unwrap_err().downcast::<String>().unwrap();
    for part in [
        "snapshots differ",
        "The last commands:\n",
        "  4711",
        "pass the seeds",
    ] {
        assert!(message.contains(part), "{message}");
    }
}

#[test]
fn placed_services_are_upgraded() {
    let (mut totals, selection) = (Totals::default(), Selection::default().with_upgrade());
    (0..6).for_each(|seed| totals.add(check_world(seed, &selection).0));
    assert!(
        totals.programs_changed > 6 && totals.replicas_destroyed > 0,
        "{totals}"
    );
}

/// With the first seed, which the named test uses, the host never sees its parent frozen before it
/// opens the child.
#[test]
fn an_upgraded_host_does_not_copy_its_parent() {
    let name = "an_upgraded_host_receives_the_child_that_it_has_missed";
    let scenario = SCENARIOS.iter().find(|it| it.name == name).unwrap();
    for seed in 1..3 {
        assert_eq!(scenario.check(seed).splits, 4);
    }
}

/// Version 2 doubles each amount. With `FAULT`, it does so too early, and version 1 panics at a
/// question.
#[derive(Clone, Default, PartialEq, serde::Serialize, serde::Deserialize)]
struct Sum<const VERSION: u32, const FAULT: bool>(u64);

impl<const VERSION: u32, const FAULT: bool> Service for Sum<VERSION, FAULT> {
    type Command = u64;
    type Reply = u64;

    const VERSION: u32 = VERSION;

    fn apply(&mut self, amount: u64, context: &Context) -> u64 {
        let is_doubled = context.version > 1 || FAULT && VERSION > 1;
        self.0 += amount << u8::from(is_doubled);
        self.0
    }

    fn needs_version(_: &u64) -> u32 {
        1
    }
}

impl<const VERSION: u32, const FAULT: bool> Placeable for Sum<VERSION, FAULT> {
    type Question = u64;
    type Answer = u64;

    fn answer(&self, parts: u64) -> u64 {
        self.0
            / if FAULT && VERSION == 1 {
                parts
            } else {
                parts.max(1)
            }
    }
}

fn small<S>(_: &S, dice: &mut almadia_harness::Dice) -> u64 {
    dice.below(3)
}

fn failure_of(run: impl FnOnce() -> Totals + std::panic::UnwindSafe) -> String {
    *catch_unwind(run).unwrap_err().downcast::<String>().unwrap()
}

#[test]
fn a_placed_service_of_a_user_is_moved_upgraded_and_asked() {
    let old = || (Sum::<1, false>::default, small, small);
    let totals = simulate_placed_upgrade(0..4, old(), (Sum::<2, false>::default, small, small));
    assert!(
        totals.programs_changed > 4 && totals.replicas_destroyed > 0 && totals.reads > 0,
        "{totals}"
    );

    let message = failure_of(|| {
        simulate_placed_upgrade(0..10, old(), (Sum::<2, true>::default, small, small))
    });
    assert!(message.contains("different results"), "{message}");
    let message = failure_of(|| simulate_placed(0..10, Sum::<1, true>::default, small, small));
    assert!(message.contains("divide by zero"), "{message}");
}

#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
struct Shared(Arc<Mutex<u64>>);

impl PartialEq for Shared {
    fn eq(&self, other: &Self) -> bool {
        let own = *self.0.lock().unwrap();
        own == *other.0.lock().unwrap()
    }
}

impl Service for Shared {
    type Command = u64;
    type Reply = ();

    fn apply(&mut self, amount: u64, _: &Context) {
        *self.0.lock().unwrap() += amount;
    }
}

#[test]
fn a_state_whose_clones_share_memory_is_found_in_the_first_run() {
    let message = failure_of(|| simulate_service(0..1, Shared::default, small));
    assert!(
        message.contains("Clones must not share memory"),
        "{message}"
    );
}

/// In this run, the budget of a follower is larger than its lane.
#[test]
fn a_lane_drops_no_commands_that_have_a_budget() {
    let (totals, _) = check_world(4_000_563, &Selection::default());
    assert!(totals.writes > 0, "{totals:?}");
}

#[test]
fn transactions_are_isolated_and_applied_once() {
    let (selection, mut totals) = (
        Selection::default().placement(true).with_database(),
        Totals::default(),
    );
    (0..6).for_each(|seed| totals.add(check_world(seed, &selection).0));
    assert!(
        totals.transactions > 100 && totals.declined_transactions > 50,
        "{totals}"
    );
}

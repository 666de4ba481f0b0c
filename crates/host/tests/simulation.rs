//! Random runs of whole services. `almadia-harness host` makes more of them.

use std::io::{self, Cursor, Read};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use almadia_harness::service::simulate;
use almadia_harness::service::{
    Totals, check_engine, check_large_cluster, check_placement, check_services,
    reads_with_full_disks, remembers_change_of_members, simulate_service,
    ticks_until_leadership_moves,
};
use almadia_host::{Command, Context, Service, StateMachine};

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
fn the_fixed_courses_of_placement_pass() {
    for course in 0..17 {
        assert!(check_placement(20 * course + 3 + course % 2 * 10).replicas_created > 2);
    }
}

/// In these runs, a split has the first command of a service, a parent is deleted on a suspected host, and a repair finds no spare host.
#[test]
fn rare_runs_of_placement_pass() {
    for seed in [1046, 2506, 2751] {
        assert!(check_placement(seed).replicas_created > 0);
    }
}

/// In these runs, state machines on disks get a snapshot, and their log is cut right after a restart.
#[test]
fn placed_replicas_on_disks_tidy_up_and_start_again() {
    for seed in [293, 333, 17_209] {
        assert!(check_placement(seed).replicas_created > 0);
    }
}

/// In this run, the first group drops the successor of a lost directory for a moment, after it has received a replica.
#[test]
fn a_successor_keeps_its_replicas() {
    assert!(check_placement(76_907).replicas_created > 0);
}

/// In this run, a large command follows a failed snapshot on a host with several groups.
#[test]
fn a_probe_leaves_room_for_the_other_groups() {
    let _totals = check_placement(21_039);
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

/// Every fifth seed has a fixed course. The test above reaches only the first ones.
#[test]
fn the_other_fixed_courses_pass() {
    for seed in (SEEDS + 3..290).step_by(5) {
        let _totals = check_engine(seed);
    }
}

#[test]
fn the_list_of_groups_survives_crashes() {
    assert!(check_engine(313).restarts >= 6);
}

#[test]
fn a_start_on_a_full_disk_frees_the_log() {
    let _totals = check_engine(1113);
}

/// In these runs, a host crashes in a job that writes to the log and then to a state machine.
#[test]
fn a_simulated_crash_keeps_the_order_of_the_two_disks() {
    for seed in [525, 1417, 9805] {
        let _totals = check_engine(seed);
    }
}

/// In these runs, the repeated commands of a follower fill its lane to the leader.
#[test]
fn a_full_lane_drops_no_acknowledgements() {
    for seed in [2337, 3562] {
        let _totals = check_engine(seed);
    }
}

/// In this run, the first group panics before the first tick of its host.
#[test]
fn a_failed_first_group_does_not_lift_the_limit_of_the_log() {
    let _totals = check_engine(62_492);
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
    for seed in 0..20 {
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
    for seed in 100..106 {
        assert_eq!(
            check_engine(seed).to_string(),
            check_engine(seed).to_string(),
            "seed {seed}"
        );
    }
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
    // Every tenth seed has one of ten fixed courses.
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
    let message = *std::panic::catch_unwind(run)
        .unwrap_err()
        .downcast::<String>()
        .unwrap();
    for part in [
        "snapshots differ",
        "The last commands:\n",
        "  4711",
        "pass the seeds",
    ] {
        assert!(message.contains(part), "{message}");
    }
}

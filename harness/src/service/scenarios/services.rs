//! The scenarios about services, and about the comparison of replicas.

use std::sync::atomic::Ordering::Relaxed;

use almadia_host::{OpenError, Problem, ReplicaError, State};

use crate::service::checks::MAX_OFFSET;
use crate::service::cluster::Signal;
use crate::service::code::{ProgramBug, TIMER_DELAY};
use crate::service::operator::Operator;
use crate::service::units::{FIRST, SECOND, name};
use crate::service::world::{World, stick_timers};

/// Writes need the standings of a majority, which has to go on sending them while its Raft nodes
/// sleep.
pub(super) fn idle_services_outlive_a_host(world: &mut World<'_>) {
    (0..4).for_each(|_| world.create_group());
    for lost in 0..3 {
        world.wait_until_healthy();
        let pause = world.dice.below(SECOND);
        world.pass(pause);
        world.cluster.end_process(lost, false);
        world.cluster.machines[lost].starts_at = Some(world.cluster.now + 60 * SECOND);
        world.pass(6 * SECOND);
        for group in world.operator.group_ids() {
            let leads = |&at: &usize| {
                world
                    .cluster
                    .handle(at, group)
                    .is_some_and(|it| it.is_leader())
            };
            world.write((0..3).find(leads).unwrap_or((lost + 1) % 3), group, 0);
        }
        world.wait_until("an idle service takes no write", 15 * SECOND, |world| {
            !world.is_calling("write")
        });
    }
    world.heal();
}

fn state_of(world: &World<'_>, at: usize) -> Option<State> {
    Some(world.cluster.handle(at, FIRST)?.status().state)
}

fn reports(world: &World<'_>, at: usize, is_wanted: fn(&Problem) -> bool) -> bool {
    world
        .cluster
        .handle(at, FIRST)
        .is_some_and(|it| it.status().problems.iter().any(is_wanted))
}

fn write_for(world: &mut World<'_>, at: usize, tenths: u64) {
    for _ in 0..tenths {
        world.write(at, FIRST, 1000);
        world.pass(SECOND / 10);
    }
}

fn change_program(world: &mut World<'_>, at: usize, program_bug: ProgramBug) {
    world.cluster.note(format_args!(
        "the program on {} changes: {program_bug:?}",
        name(at)
    ));
    world.checks.hosts.expects_alarms = true;
    *world.cluster.machines[at].injector.program_bug() = (program_bug, None);
}

pub(super) fn a_replica_with_other_replies_stops(world: &mut World<'_>) {
    diverged_replica_stops(world, ProgramBug::Reply);
}

pub(super) fn a_replica_with_another_state_stops(world: &mut World<'_>) {
    diverged_replica_stops(world, ProgramBug::State);
}

pub(super) fn timers_do_not_wait_for_a_tick(world: &mut World<'_>) {
    (world.cluster.config.job_time, world.cluster.network.latency) = (50, 50);
    let leader = world.wait_until_healthy();
    TIMER_DELAY.set(None);
    let mut delays = Vec::new();
    while delays.len() < 20 {
        write_for(world, leader, 1);
        world.pass(SECOND / 77);
        delays.extend(TIMER_DELAY.take());
    }
    assert!(delays.iter().all(|it| it.as_millis() <= 5), "{delays:?}");
}

pub(super) fn stuck_timer_is_reported(world: &mut World<'_>) {
    world.wait_until_healthy();
    assert!(stick_timers(world));
}

fn diverged_replica_stops(world: &mut World<'_>, program_bug: ProgramBug) {
    let leader = world.wait_until_healthy();
    let victim = (leader + world.dice.position(2)) % 3;
    let (good, late) = ((victim + 1) % 3, (victim + 2) % 3);
    write_for(world, good, 5);
    change_program(world, victim, program_bug);
    let since = world.cluster.now;
    write_for(world, good, 10);
    if program_bug == ProgramBug::State {
        let verification = world.verify_now(good, FIRST);
        assert_eq!(
            verification.different,
            [name(victim)],
            "`verify` misses a difference"
        );
    }
    let limit = if program_bug == ProgramBug::State {
        5 * SECOND
    } else {
        since + 5 * SECOND - world.cluster.now
    };
    world.wait_until("a diverged replica does not report it", limit, |it| {
        reports(it, victim, |it| matches!(it, Problem::Diverged { .. }))
    });
    world.cluster.totals.divergences += 1;
    world.pass(2 * SECOND);
    assert!(
        world.cluster.leader().is_some_and(|it| it != victim),
        "a diverged replica leads"
    );
    let handle = world
        .cluster
        .handle(victim, FIRST)
        .expect("it runs")
        .clone();
    assert!(
        handle.read_stale(|_| ()).is_err(),
        "a diverged replica can be read"
    );
    // It still votes, so the others can lose a member.
    world.cluster.end_process(late, false);
    world.cluster.machines[late].starts_at = Some(world.cluster.now + 15 * SECOND);
    world.pass(6 * SECOND);
    let (writes, reads) = (world.totals().writes, world.totals().reads);
    world.write(victim, FIRST, 0);
    world.read(victim, FIRST);
    world.pass(SECOND);
    assert!(
        !world.is_calling("write") && !world.is_calling("read"),
        "a call on a diverged replica waits"
    );
    assert_eq!(
        (world.totals().writes, world.totals().reads),
        (writes, reads),
        "a diverged replica answers"
    );
    write_for(world, good, 3);
    world.wait_until("the others do not continue", 5 * SECOND, |it| {
        it.totals().writes > writes
    });
    world.cluster.end_process(victim, false);
    let error = world.error_of_start(victim);
    assert!(
        matches!(error, Some(OpenError::State(ReplicaError::Diverged(..)))),
        "a diverged replica starts again: {error:?}"
    );
    change_program(world, victim, ProgramBug::None);
    world.cluster.wipe(victim);
    world.heal();
    world.checks.hosts.expects_alarms = false;
}

/// While only one other replica runs, nothing shows which of the two is wrong.
pub(super) fn one_of_two_witnesses_stops_no_replica(world: &mut World<'_>) {
    let leader = world.wait_until_healthy();
    let (victim, away) = ((leader + 1) % 3, (leader + 2) % 3);
    world.cluster.end_process(away, false);
    world.cluster.machines[away].starts_at = Some(world.cluster.now + 6 * SECOND);
    change_program(world, victim, ProgramBug::Reply);
    write_for(world, leader, 3);
    world.pass(4 * SECOND);
    for at in [leader, victim] {
        assert_eq!(
            state_of(world, at),
            Some(State::Running),
            "one witness stops a replica"
        );
        assert!(
            reports(world, at, |it| matches!(it, Problem::MemberDiffers { .. })),
            "a difference is not reported"
        );
    }
    world.wait_until("the second witness does not decide", 10 * SECOND, |it| {
        matches!(state_of(it, victim), Some(State::Paused(_)))
    });
    world.cluster.totals.divergences += 1;
    assert!(
        [leader, away]
            .iter()
            .all(|&at| state_of(world, at) == Some(State::Running)),
        "a correct replica stops"
    );
}

pub(super) fn replicas_that_all_differ_continue(world: &mut World<'_>) {
    world.wait_until_healthy();
    change_program(world, 0, ProgramBug::Reply);
    change_program(world, 1, ProgramBug::OtherReply);
    write_for(world, 2, 3);
    world.pass(4 * SECOND);
    assert!(
        (0..3).all(|at| state_of(world, at) == Some(State::Running)),
        "a replica stops, although no majority agrees"
    );
}

/// By default, a state machine stops too. Its replicas are silent while the group is idle, and
/// one command has to be enough.
pub(super) fn idle_state_machine_reports_divergence(world: &mut World<'_>) {
    world.create_group();
    world.wait_until_healthy();
    let (group, victim) = (world.operator.group_ids()[1], world.dice.position(3));
    world.cluster.machines[victim]
        .injector
        .interrupts
        .store(true, Relaxed);
    world.write(victim, group, 0);
    world.pass(8 * SECOND);
    assert!(
        world.verify_now(victim, group).is_confirmed(),
        "`verify` skips a silent replica"
    );
    closing_waits_for_a_comparison(world, victim, group);
    world.pass(8 * SECOND);
    change_program(world, victim, ProgramBug::Reply);
    world.write((victim + 1) % 3, group, 0);
    world.wait_until("a diverged replica does not report it", 5 * SECOND, |it| {
        reports(it, victim, |it| matches!(it, Problem::Diverged { .. }))
    });
    world.cluster.totals.divergences += 1;
    world.pass(5 * SECOND);
    let state = world
        .cluster
        .handle(victim, group)
        .map(|it| it.status().state);
    assert!(
        matches!(state, Some(State::Paused(_))),
        "a diverged state machine continues by default"
    );
    for at in 0..3 {
        let is_reported = reports(world, at, |it| matches!(it, Problem::Diverged { .. }));
        assert_eq!(
            is_reported,
            at == victim,
            "the wrong replicas report a divergence"
        );
    }
}

/// The other replicas stop their checks while the host is lost, and get no further command.
pub(super) fn a_removed_replica_no_longer_differs(world: &mut World<'_>) {
    world.cluster.config.is_compared = true;
    let good = world.wait_until_healthy();
    let victim = (good + 1) % 3;
    change_program(world, victim, ProgramBug::Reply);
    write_for(world, good, 5);
    world.wait_until("a difference is not reported", 5 * SECOND, |it| {
        reports(it, good, |it| matches!(it, Problem::MemberDiffers { .. }))
    });
    world.stop_for_long(victim);
    world.pass(10 * SECOND);
    world.begin_change(None, Some(victim));
    world.cluster.retire(victim);
    world.wait_until_healthy();
    assert!(
        !reports(world, good, |it| matches!(
            it,
            Problem::MemberDiffers { .. }
        )),
        "a former replica is reported"
    );
}

/// A copy of a state can hold a transaction, so it must be gone before the data is opened again.
fn closing_waits_for_a_comparison(world: &mut World<'_>, at: usize, group: u64) {
    world.cluster.machines[at].hanging_jobs = world.cluster.counter..u64::MAX;
    world.operate(|_, console| Operator::verify(console, at, group));
    world.pass(SECOND);
    world.close_group(at, group, None);
    world.pass(3 * SECOND);
    assert!(
        world.is_calling("close"),
        "a group is closed while its state is read"
    );
    world.wait_until_healthy();
}

/// The disk of the state machine fails at the commands before the unknown one.
pub(super) fn unknown_command_pauses_state_machine(world: &mut World<'_>) {
    let leader = world.wait_until_healthy();
    let victim = (leader + world.dice.position(2)) % 3;
    change_program(world, victim, ProgramBug::Old);
    if world.has_disk() {
        world.break_database(victim, world.cluster.now + SECOND);
    }
    (0..40).for_each(|_| world.write((victim + 1) % 3, FIRST, 0));
    world.wait_until("an unknown command pauses no replica", 5 * SECOND, |it| {
        reports(it, victim, |it| matches!(it, Problem::NeedsUpgrade { .. }))
    });
    world.cluster.totals.paused += 1;
    world.pass(3 * SECOND);
    assert!(
        matches!(state_of(world, victim), Some(State::Paused(_))),
        "a paused replica stops"
    );
    assert!(
        world.cluster.leader().is_some_and(|it| it != victim),
        "a paused replica leads"
    );
    world.cluster.end_process(victim, false);
    change_program(world, victim, ProgramBug::None);
    world.heal();
}

pub(super) fn late_clock_does_not_stop_the_time(world: &mut World<'_>) {
    let leader = world.wait_until_healthy();
    world.cluster.machines[leader]
        .clock_error
        .store(-3_600_000, Relaxed);
    world.pass(6 * SECOND);
    write_for(world, leader, 5);
    let time = world
        .cluster
        .handle(leader, FIRST)
        .and_then(|it| it.read_stale(|it| it.schedule().time).ok());
    assert!(
        time.is_some_and(|it| it + MAX_OFFSET > world.cluster.true_time()),
        "a late clock stops the time"
    );
    assert!(
        reports(world, leader, |it| *it == Problem::Clock),
        "a wrong clock is not reported"
    );
    world.cluster.totals.wrong_clocks += 1;
    removed_host_reports_no_clock(world, (leader + 1) % 3);
}

fn removed_host_reports_no_clock(world: &mut World<'_>, at: usize) {
    let host = world
        .cluster
        .handle(at, FIRST)
        .cloned()
        .expect("the host runs");
    // The operator would take the machine out of service.
    world.next_look = world.cluster.now + 10 * SECOND;
    world.cluster.correct_clocks();
    world.cluster.call(at, ("change", FIRST), async move {
        let _stopped = host.remove_member(name(at)).await;
        Signal::Nothing
    });
    world.pass(8 * SECOND);
    assert_eq!(state_of(world, at), Some(State::Removed));
    assert!(
        !reports(world, at, |it| *it == Problem::Clock),
        "a correct clock is reported"
    );
    world.operator.members.remove(&at);
    world.cluster.retire(at);
}

pub(super) fn first_command_has_the_version_of_the_programs(world: &mut World<'_>) {
    world.pass(SECOND / 100);
    (0..3).for_each(|at| world.write(at, FIRST, 0));
    world.heal();
    let (lowest, own) = (
        world.cluster.history.lock().lowest_version,
        Some(world.cluster.program(0).version()),
    );
    assert_eq!(lowest, own, "a new group begins with an old version");
}

pub(super) fn old_program_is_refused(world: &mut World<'_>) {
    let leader = world.wait_until_healthy();
    write_for(world, leader, 3);
    for at in 0..3 {
        world.cluster.shut_down(at, world.cluster.now);
        world.pass(SECOND);
        world.heal();
    }
    world.pass(SECOND);
    world.cluster.end_process(leader, false);
    world.cluster.machines[leader].is_new = false;
    let error = world.error_of_start(leader);
    assert!(
        matches!(error, Some(OpenError::State(ReplicaError::NeedsUpgrade(_)))),
        "an old program starts: {error:?}"
    );
}

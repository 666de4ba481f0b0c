//! The scenarios about the calls of a database: fenced writes, local reads, and snapshots without a
//! file.

use std::sync::atomic::Ordering::Relaxed;

use almadia_host::log::Files;
use almadia_host::{Operation, Problem, State};

use super::placement::{
    begin_with_group, leader_and_followers, leader_of, restart, set_paused, split_now, use_group,
};
use super::transport::one_transfer_is_enough;
use crate::Dice;
use crate::service::code::{Defect, FailureMode, Hook};
use crate::service::transactions::{self, LOCAL_READ};
use crate::service::units::{FIRST, FOREVER, SECOND, Time, name};
use crate::service::world::World;

/// In ticks.
const TEN_SECONDS: u64 = 200;

fn begin_database(world: &mut World<'_>) -> (u64, [usize; 3]) {
    world.cluster.config.is_database = true;
    let id = begin_with_group(world, 4);
    (0..4).for_each(|at| _ = world.operate(|_, console| transactions::listen(console, at)));
    (id, leader_and_followers(world, id))
}

fn evaluate(world: &mut World<'_>, at: usize, group: u64) {
    world.operate(|operator, console| transactions::evaluate(operator, console, (at, group)));
    world.wait_for_calls(LOCAL_READ);
}

/// Returns the numbers of all applied and of all refused transactions.
fn commit(world: &mut World<'_>, at: usize) -> (u64, u64) {
    let mut dice = Dice::new(world.dice.below(u64::MAX));
    world.operate(|operator, console| transactions::commit(operator, console, at, &mut dice));
    world.wait_for_calls("write");
    (world.totals().fenced_writes, world.totals().fenced_refusals)
}

fn read_local(world: &mut World<'_>, at: usize, group: u64) {
    world.operate(|operator, console| transactions::read_local(operator, console, (at, group)));
}

/// Begins a transaction that names all its keys.
fn execute(world: &mut World<'_>, at: usize, id: u64, keys: u8) {
    world.operate(|operator, console| {
        transactions::execute(
            operator,
            console,
            (at, id),
            keys,
            FOREVER,
            &mut Dice::new(1),
        )
    });
}

fn responses(world: &World<'_>) -> u64 {
    world.totals().transactions + world.totals().declined_transactions
}

fn request_leader(world: &mut World<'_>, id: u64, at: usize) {
    let group = world.operator.placed.known[&id].name.clone();
    let requested = world.complete(
        0,
        |it| async move { it.request_leader(&group, &name(at)).await },
    );
    requested.expect("the host has a replica");
}

fn let_lead(world: &mut World<'_>, id: u64, at: usize) {
    request_leader(world, id, at);
    world.pass(5 * SECOND);
    assert_eq!(leader_and_followers(world, id)[0], at);
}

/// The check of causes rejects `NeedsUpgrade` for a fenced write.
pub(super) fn a_fenced_write_on_a_failed_host_asks_for_no_upgrade(world: &mut World<'_>) {
    let (id, [leader, ..]) = begin_database(world);
    world.heal();
    evaluate(world, leader, id);
    world.operator.reacts_slowly = true;
    world.cluster.machines[leader].add_defect(Defect::new(
        Hook::Apply,
        FailureMode::Panics,
        FOREVER,
    ));
    world.write(leader, FIRST, 0);
    let limit = world.now() + 5 * SECOND;
    while !matches!(world.status(leader, FIRST).state, State::Failed(_)) {
        assert!(world.step(limit), "the host does not fail");
    }
    let (_, refusals) = commit(world, leader);
    assert_eq!(refusals, 0);
}

/// The first host leads again when it writes, so a test of its role would not help.
pub(super) fn a_stalled_transaction_is_refused(world: &mut World<'_>) {
    let (id, [first, second, _]) = begin_database(world);
    evaluate(world, second, id);
    assert_eq!(commit(world, second), (0, 0), "a follower has got a fence");
    evaluate(world, first, id);
    let_lead(world, id, second);
    evaluate(world, second, id);
    assert_eq!(commit(world, second), (1, 0));
    let_lead(world, id, first);
    assert_eq!(commit(world, first), (1, 1));
    evaluate(world, first, id);
    assert_eq!(commit(world, first), (2, 1));
}

/// Machine 0 has no replica.
pub(super) fn transactions_outlast_splits_and_leaders(world: &mut World<'_>) {
    let (id, [leader, ..]) = begin_database(world);
    let mut dice = Dice::new(world.dice.below(u64::MAX));
    for step in 0..150 {
        for keys in [3, 1 << (step % 8)] {
            world.operate(|operator, console| {
                transactions::execute(operator, console, (0, id), keys, FOREVER, &mut dice)
            });
        }
        match step {
            20 => world.operate(|operator, console| operator.split_placed(console, 0, id)),
            120 => restart(world, leader),
            _ => {}
        }
        world.pass(SECOND / 100);
    }
    world.wait_for_calls("write");
    assert_eq!(responses(world), 300);
}

fn begin_endless_evaluation(world: &mut World<'_>) -> (u64, [usize; 3]) {
    begin_slow_evaluation(world, 20 * SECOND)
}

/// Begins a request that would hang on each replica until this time has passed.
fn begin_slow_evaluation(world: &mut World<'_>, time: Time) -> (u64, [usize; 3]) {
    let (id, hosts) = begin_database(world);
    // Under a paused planner, a new leader needs a move, which waits for the state machine.
    set_paused(world, false);
    let hangs = Defect::new(Hook::Answer, FailureMode::Hangs, world.now() + time);
    hosts
        .iter()
        .for_each(|&at| world.cluster.machines[at].add_defect(hangs));
    execute(world, 0, id, 1);
    (id, hosts)
}

fn wait_for_failure(world: &mut World<'_>) {
    world.wait_until("the request does not fail", 15 * SECOND, |it| {
        !it.is_calling("write")
    });
    assert_eq!(world.totals().declined_transactions, 1);
}

pub(super) fn an_endless_evaluation_fails_its_request(world: &mut World<'_>) {
    begin_endless_evaluation(world);
    wait_for_failure(world);
}

pub(super) fn an_endless_evaluation_stops_one_replica_although_the_leader_moves(
    world: &mut World<'_>,
) {
    let (id, hosts) = begin_endless_evaluation(world);
    world.pass(SECOND / 2);
    request_leader(world, id, hosts[1]);
    wait_for_failure(world);
    world.pass(6 * SECOND);
    let hangs = |at| world.has_problem(at, |it| matches!(it, Problem::MachineHanging { .. }));
    assert_eq!(hosts.map(hangs), [true, false, false]);
    assert_eq!(leader_of(world, id), Some(hosts[1]));
}

pub(super) fn an_endless_evaluation_stops_one_replica_despite_an_election(world: &mut World<'_>) {
    let (_, hosts) = begin_endless_evaluation(world);
    world.pass(SECOND / 4);
    let outage = [3, 8][world.dice.position(2)] * SECOND;
    (world.cluster.network).isolate(hosts[0], world.cluster.now + outage);
    wait_for_failure(world);
    world.pass(6 * SECOND);
    // The planner may have removed the first replica meanwhile, although its evaluation goes on.
    let hangs = |at| world.has_problem(at, |it| matches!(it, Problem::MachineHanging { .. }));
    assert_eq!([hosts[1], hosts[2]].map(hangs), [false, false]);
}

pub(super) fn a_slow_evaluation_is_repeated_after_an_election(world: &mut World<'_>) {
    let (_, hosts) = begin_slow_evaluation(world, SECOND);
    world.pass(SECOND / 4);
    (world.cluster.network).isolate(hosts[0], world.cluster.now + 2 * SECOND);
    // A request that the host gives up would end after four seconds.
    world.wait_until(
        "the request waits for its time limit",
        7 * SECOND / 2,
        |it| !it.is_calling("write"),
    );
    assert_eq!(responses(world), 1);
}

fn break_evaluations(world: &mut World<'_>, hosts: &[usize]) {
    let failure_mode = [FailureMode::Fails, FailureMode::Panics][world.dice.position(2)];
    for &at in hosts {
        world.cluster.machines[at].add_defect(Defect::new(Hook::Answer, failure_mode, FOREVER));
    }
}

fn cannot_evaluate(world: &World<'_>, at: usize) -> bool {
    world.has_problem(
        at,
        |it| matches!(it, Problem::Machine { operation, .. } if *operation == Operation::Evaluate),
    )
}

/// Begins four transactions in each second of this time. Returns the leader for each of them.
fn leaders_under_load(world: &mut World<'_>, id: u64, time: Time) -> Vec<usize> {
    let leaders = (0..4 * time / SECOND).filter_map(|_| {
        execute(world, 0, id, 1);
        world.pass(SECOND / 4);
        leader_of(world, id)
    });
    leaders.collect()
}

/// The catalog wants the broken replica to lead, so the leadership returns to it.
pub(super) fn a_leader_with_a_broken_engine_is_replaced_each_time(world: &mut World<'_>) {
    world.cluster.config.limits.suspicion_ticks = TEN_SECONDS;
    let (id, hosts) = begin_database(world);
    break_evaluations(world, &hosts[..1]);
    for seconds in [8, 20] {
        let leaders = leaders_under_load(world, id, seconds * SECOND);
        let failing = leaders.iter().filter(|&&it| it == hosts[0]).count();
        assert!((1..=16).contains(&failing), "{leaders:?}");
        let reports = hosts.map(|at| cannot_evaluate(world, at));
        assert_eq!(reports, [true, false, false]);
    }
}

pub(super) fn errors_on_all_replicas_move_the_leader_only_at_first(world: &mut World<'_>) {
    world.cluster.config.limits.suspicion_ticks = TEN_SECONDS;
    let (id, hosts) = begin_database(world);
    // The same error on each replica stands for wrong requests.
    break_evaluations(world, &hosts);
    let mut leaders = leaders_under_load(world, id, 40 * SECOND);
    assert!(
        leaders[4 * 16..].iter().all(|&it| it == hosts[0]),
        "{leaders:?}"
    );
    leaders.dedup();
    assert!(leaders.len() <= 5, "{leaders:?}");
    // Various requests fail, so the operator has to know.
    let reports = hosts.map(|at| cannot_evaluate(world, at));
    assert_eq!(reports, [true, false, false]);
}

/// The connections work, so the hosts would not send the requests again for a minute.
pub(super) fn a_full_queue_asks_for_the_transactions_that_it_has_dropped(world: &mut World<'_>) {
    world.cluster.config.limits.request_bytes = 4 << 10;
    let (id, _) = begin_database(world);
    (0..40).for_each(|number| execute(world, number % 4, id, 1));
    world.wait_until("a dropped request waits", 15 * SECOND, |it| {
        !it.is_calling("write")
    });
    assert_eq!(responses(world), 40);
}

/// No replica can take over, and the connections work. So the host of the callers would not send a
/// dropped call again for a minute.
pub(super) fn calls_go_on_when_the_disks_have_room_again(world: &mut World<'_>) {
    let (id, hosts) = begin_database(world);
    let until = world.now() + 20 * SECOND;
    for at in hosts {
        world.cluster.machines[at].fill_disk(until);
    }
    let mut was_full = false;
    while world.now() < until + SECOND {
        execute(world, 0, id, 1);
        world.write(0, id, 4 << 10);
        world.pass(SECOND / 10);
        was_full |= world.has_problem(hosts[0], |it| *it == Problem::DiskFull);
    }
    assert!(was_full, "the disk does not fill");
    world.wait_until("a dropped call waits", 15 * SECOND, |it| {
        !it.is_calling("write")
    });
}

/// One request of machine 0 waits behind a crowd, while its later ones get their responses.
pub(super) fn a_waiting_transaction_lets_no_position_grow(world: &mut World<'_>) {
    world.cluster.config.limits.unreleased_bytes = 256;
    let (id, [leader, follower, other]) = begin_database(world);
    (0..200).for_each(|_| execute(world, other, id, 1));
    for round in 0..150 {
        let goal = responses(world) + 4;
        if round == 5 {
            execute(world, 0, id, 1);
        } else if round == 100 {
            restart(world, follower);
        }
        (0..3).for_each(|_| execute(world, 0, id, 0));
        while responses(world) < goal && world.is_calling("write") {
            world.step(FOREVER);
        }
    }
    let injector = &world.cluster.machines[other].injector;
    let size = injector.largest_position.load(Relaxed);
    assert!(size < 1500, "a position has {size} bytes");
    // This replica may start from a position with released results.
    restart(world, leader);
    world.wait_for_calls("write");
}

pub(super) fn one_of_two_fenced_splits_is_refused(world: &mut World<'_>) {
    let (id, [leader, ..]) = begin_database(world);
    (0..2).for_each(|_| {
        world.operate(|operator, console| operator.split_placed(console, leader, id))
    });
    world.wait_for_calls("split");
    assert_eq!(world.totals().splits, 1);
}

pub(super) fn a_split_outdates_a_fence(world: &mut World<'_>) {
    let (id, [leader, ..]) = begin_database(world);
    evaluate(world, leader, id);
    split_now(world, id);
    assert_eq!(commit(world, leader), (0, 1));
    evaluate(world, leader, id);
    assert_eq!(commit(world, leader), (1, 1));
    assert_eq!(world.totals().links >= 2, world.has_disk());
}

/// The new member never hears which features the lost one has.
pub(super) fn a_new_leader_fences_writes_while_a_member_is_lost(world: &mut World<'_>) {
    let leader = world.wait_until_healthy();
    evaluate(world, leader, FIRST);
    assert_eq!(commit(world, leader), (1, 0));
    world.stop_for_long((leader + 1) % 3);
    world.begin_change(Some(3), None);
    world.wait_until("the new member gets no vote", 60 * SECOND, |it| {
        it.status(leader, FIRST).members.len() == 4
    });
    let transferred = world.complete_on(
        leader,
        |it| async move { it.transfer_leader(name(3)).await },
    );
    transferred.expect("the new member votes");
    evaluate(world, 3, FIRST);
    assert_eq!(commit(world, 3), (2, 0));
}

pub(super) fn followers_read_their_own_replicas(world: &mut World<'_>) {
    let (id, [.., slow]) = begin_database(world);
    world.cluster.machines[slow].slow_until = world.now() + 20 * SECOND;
    for round in 1..=4 {
        use_group(world, 0, id);
        // In every second round, the group sleeps, and one replica has to open first.
        if round % 2 == 0 {
            world.pass(3 * SECOND);
            restart(world, slow);
        }
        (0..4).for_each(|at| read_local(world, at, id));
        world.wait_for_calls(LOCAL_READ);
        assert_eq!(
            world.totals().local_reads,
            3 * round,
            "only machine 0 has no replica"
        );
    }
}

/// The new group cannot append its command while its state machines hang.
pub(super) fn a_local_read_waits_for_the_end_of_a_split(world: &mut World<'_>) {
    let (id, hosts) = begin_database(world);
    let hangs = Defect {
        group: Some(id + 1),
        ..Defect::new(Hook::Apply, FailureMode::Hangs, world.now() + 4 * SECOND)
    };
    hosts
        .iter()
        .for_each(|&at| world.cluster.machines[at].add_defect(hangs));
    assert_eq!(split_now(world, id), id + 1);
    hosts.iter().for_each(|&at| read_local(world, at, id + 1));
    world.wait_for_calls(LOCAL_READ);
    assert_eq!(world.totals().local_reads, 3);
}

fn has_written_snapshot(world: &World<'_>, at: usize) -> bool {
    let names = Files::names(&world.cluster.machines[at].disk).expect("the disk works");
    names
        .iter()
        .any(|it| it.ends_with(".snapshot") || it == "spare")
}

pub(super) fn a_stream_outlasts_its_connection(world: &mut World<'_>) {
    world.cluster.config.is_database = true;
    one_transfer_is_enough(world);
    assert!(
        !has_written_snapshot(world, 0),
        "the sender has made a copy"
    );
}

/// Returns when a new member has received a part of its state.
fn begin_stream(world: &mut World<'_>) {
    (
        world.cluster.config.is_database,
        world.cluster.config.snapshot_padding,
    ) = (true, 600 << 10);
    world.wait_until_healthy();
    world.fill_log(0, FIRST);
    world.cluster.network.slow_until[1] = (100 << 10, FOREVER);
    world.begin_change(Some(1), None);
    world.wait_until("no stream arrives", 20 * SECOND, |world| {
        let transfer = world
            .cluster
            .handle(1, FIRST)
            .and_then(|it| it.status().transfers.pop());
        transfer.is_some_and(|it| it.size_bytes == 0 && it.done_bytes > 50 << 10)
    });
    // So the next snapshot has other bytes.
    world.write(0, FIRST, 0);
}

pub(super) fn a_stream_begins_again_for_a_restarted_receiver(world: &mut World<'_>) {
    begin_stream(world);
    restart(world, 1);
    world.wait_for_roles();
    assert!(
        !has_written_snapshot(world, 0),
        "the sender has made a copy"
    );
}

pub(super) fn a_file_replaces_a_failed_stream(world: &mut World<'_>) {
    begin_stream(world);
    let failure_mode =
        [FailureMode::Fails, FailureMode::Panics, FailureMode::Hangs][world.dice.position(3)];
    let defect = Defect::new(Hook::Snapshot, failure_mode, world.now() + 20 * SECOND);
    world.cluster.machines[0].add_defect(defect);
    world.wait_for_roles();
    assert!(
        has_written_snapshot(world, 0),
        "the sender has used no file"
    );
}

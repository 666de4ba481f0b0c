//! The scenarios about watches, feeds and effects, and about the calls of operators for one placed group.

use almadia_host::Policy;

use super::placement::{
    begin_with_group, create_with_data, leader_and_followers, leader_of, move_now, recover_placed,
    set_paused, split_now,
};
use crate::service::checks::{describe, find_unhealed_background_client};
use crate::service::cluster::PlacedHandle;
use crate::service::code::Sort;
use crate::service::operator::Operator;
use crate::service::units::{FOREVER, SECOND, name};
use crate::service::world::World;

/// Begins with one group on the machines 1 to 3 of five. Two or three members watch it.
fn begin(world: &mut World<'_>) -> u64 {
    world.cluster.config.has_background_clients = true;
    begin_with_group(world, 5)
}

fn wait_for_background_clients(world: &mut World<'_>, failure: &str) {
    world.wait_for_calls("write");
    world.wait_until(failure, 20 * SECOND, |it| {
        find_unhealed_background_client(it.view()).is_none()
    });
}

fn write_some(world: &mut World<'_>, id: u64) {
    (0..24).for_each(|_| world.write(0, id, 0));
    world.wait_for_calls("write");
}

fn bytes_in(world: &mut World<'_>, seconds: u64) -> u64 {
    let before = world.cluster.network.delivered_bytes;
    world.pass(seconds * SECOND);
    world.cluster.network.delivered_bytes - before
}

pub(super) fn watches_and_effects_follow_their_group(world: &mut World<'_>) {
    let id = begin(world);
    let [leader, ..] = leader_and_followers(world, id);
    write_some(world, id);
    move_now(world, id, leader, 4);
    write_some(world, id);
    wait_for_background_clients(world, "a move ends the work of a resident");

    let leader = world.report(0).groups[0].leader.clone();
    let leader = (1..5).find(|&it| Some(name(it)) == leader);
    write_some(world, id);
    world.cluster.crash(leader.expect("the group has a leader"));
    write_some(world, id);
    wait_for_background_clients(world, "a failover ends the work of a resident");
    assert!(world.totals().answers > 0, "nothing was watched");
    assert!(world.totals().events > 0 && world.totals().ended_feeds == 0);
}

pub(super) fn a_split_and_a_recovery_end_the_feeds(world: &mut World<'_>) {
    let id = begin(world);
    let [leader, first, _] = leader_and_followers(world, id);
    let settle = |world: &mut World<'_>| {
        write_some(world, id);
        world.pass(SECOND);
        wait_for_background_clients(world, "a subscriber lacks events");
        world.totals().ended_feeds
    };
    assert_eq!(settle(world), 0);
    let child = split_now(world, id);
    let after_split = settle(world);
    assert!(after_split > 0, "a feed outlasts a split");
    let group = world.operator.placed.known[&child].name.clone();
    world.operate(|operator, console| operator.delete_placed(console, 0, child, group));
    world.wait_for_calls("delete");
    [leader, first]
        .into_iter()
        .for_each(|it| world.stop_for_long(it));
    world.pass(5 * SECOND);
    assert_eq!(recover_placed(world, 0, id, &[leader, first]), Ok(()));
    assert!(settle(world) > after_split, "a feed outlasts a recovery");
}

/// The pause is longer than the time for which a leader holds a watch without its renewal.
pub(super) fn idle_watches_send_nothing_and_stay(world: &mut World<'_>) {
    // The bound is as small as the jitter of the keepalives, which the jobs of the meter would
    // shift.
    world.cluster.config.has_weights = false;
    let id = begin(world);
    let mut groups = vec![id];
    let [with_one, with_many] = [0, 8].map(|count| {
        groups.extend((0..count).map(|_| create_with_data(world)));
        world.wait_until_healthy();
        world.wait_for_comparisons();
        // The keepalives of one window vary by more than the bound, so this is the mean of twelve.
        bytes_in(world, 12 * 5) / 12
    });
    assert!(
        with_many < with_one + 1500,
        "idle watches send messages: {with_many} bytes in place of {with_one}"
    );
    world.pass(250 * SECOND);
    groups.into_iter().for_each(|it| world.write(0, it, 0));
    wait_for_background_clients(world, "an idle watch is lost");
}

/// The cut lasts until the followers have forgotten the watcher, so the next leader does not
/// announce itself.
pub(super) fn a_relayed_watch_finds_the_next_leader(world: &mut World<'_>) {
    let id = begin(world);
    // Each member watches half of the groups.
    let watcher = 2 - (id % 2) as usize;
    move_now(world, id, watcher, 4);
    world.wait_until_healthy();
    // A repair could give the watcher a replica.
    set_paused(world, true);
    let leader = leader_of(world, id).expect("the group has a leader");
    world.cluster.network.separate(watcher, leader, FOREVER);
    world.pass(40 * SECOND);
    assert_eq!(leader_of(world, id), Some(leader));
    world.stop_for_long(leader);
    world.write(0, id, 0);
    wait_for_background_clients(world, "a watch waits for a lost leader");
}

/// The commands of both groups have the same indexes and the same times.
pub(super) fn effects_of_two_groups_have_other_ids(world: &mut World<'_>) {
    world.cluster.config.has_background_clients = true;
    world.prepare_placement(1, 1, 1..=1);
    world.begin_placement(1);
    for _ in 0..2 {
        world.operate(|_, console| {
            let (sort, policy) = (console.settings().first, Policy::replicas(1));
            Operator::create_placed(console, 0, sort, policy)
        });
    }
    world.wait_for_calls("create");
    let groups = Vec::from_iter(world.operator.placed.known.keys().copied());
    groups.iter().for_each(|&it| world.read(0, it));
    world.wait_until_healthy();
    for _ in 0..60 {
        groups.iter().for_each(|&it| world.write(0, it, 0));
    }
    wait_for_background_clients(world, "an effect stays");
    assert!(world.totals().effects > 8, "too few effects have run");
}

pub(super) fn a_placed_group_answers_operators_on_any_host(world: &mut World<'_>) {
    let id = begin_with_group(world, 4);
    let [leader, second, third] = leader_and_followers(world, id);
    let group = world.operator.placed.known[&id].name.clone();
    let group = world.complete(0, |it| async move {
        PlacedHandle::find(&it, &group, Sort::Service).await
    });
    let group = group.expect("the group exists");
    let status = |world: &mut World<'_>| {
        let group = group.clone();
        let status = world.complete(0, |_| async move { group.status().await });
        status.expect("the group exists")
    };
    assert_eq!(status(world), world.report(0).groups[0]);
    let handle = group.clone();
    let verified = world.complete(0, |_| async move { handle.verify().await });
    let verified = verified.expect("the replicas are compared");
    assert!(verified.is_confirmed() && verified.same.len() == 3);
    assert_eq!(verified.same[0], name(leader));

    world.stop_for_long(second);
    world.stop_for_long(third);
    let handle = group.clone();
    let ready = world.call_on(0, "ready", |_| async move { handle.ready().await });
    world.pass(8 * SECOND);
    assert!(
        world.is_calling("ready"),
        "a group without a majority is ready"
    );
    assert_eq!(status(world).leader, None, "{}", describe(world.view()));
    world.heal();
    assert_eq!(ready.take(), Some(Ok(())));
}

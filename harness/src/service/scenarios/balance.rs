//! The scenarios about the balance by size and by load.

use almadia_host::PlacementReport;

use super::placement::{create_with_data, restart};
use crate::service::checks::running_replicas;
use crate::service::units::{FOREVER, SECOND, name};
use crate::service::world::World;

fn begin(world: &mut World<'_>, hosts: usize, groups: usize) -> PlacementReport {
    world.prepare_placement(hosts, hosts, 3..=3);
    world.cluster.config.zones = 1;
    world.begin_placement(hosts);
    (0..groups).for_each(|_| _ = create_with_data(world));
    world.wait_for_repair()
}

fn set_balancing(world: &mut World<'_>, is_on: bool) {
    let result = world.complete(0, |it| async move { it.set_balancing(is_on).await });
    assert_eq!(result, Ok(()));
}

/// Writes to the first group, and only reads the others. The rate of each group varies around ten
/// calls in a second.
fn call(world: &mut World<'_>, groups: &[u64], seconds: u64) {
    for _ in 0..20 * seconds {
        for (at, &id) in groups.iter().enumerate() {
            match world.dice.chance(500) {
                true if at == 0 => world.write(0, id, 0),
                true => world.read(0, id),
                false => {}
            }
        }
        world.pass(SECOND / 20);
    }
}

pub(super) fn busy_leaders_spread_and_then_stay(world: &mut World<'_>) {
    let mut groups = begin(world, 3, 9).groups;
    groups.retain(|it| it.leader == Some(name(1)));
    let busy = Vec::from_iter(groups.iter().map(|it| it.id));
    let leaders = |world: &World<'_>| {
        let all = running_replicas(&world.cluster, None).into_iter();
        let leaders = all.filter(|it| it.1.is_leader && busy.contains(&it.1.group));
        Vec::from_iter(leaders.map(|(at, it)| (at, it.group)))
    };
    call(world, &busy, 20);
    let spread = leaders(world);
    assert!(spread.iter().map(|it| it.0).eq(0..3), "{spread:?}");
    for second in 0..60 {
        call(world, if second < 20 { &busy } else { &[] }, 1);
        assert_eq!(leaders(world), spread, "a leader moves again");
    }
    let report = world.report(0);
    assert!(
        report.is_at_rest && report.hosts.iter().all(|it| it.calls_per_second == 0),
        "{report}"
    );
}

pub(super) fn a_nearly_full_host_gives_replicas_away_without_balancing(world: &mut World<'_>) {
    world.cluster.config.has_sizes = true;
    for group in begin(world, 4, 6).groups {
        (0..10).for_each(|_| world.write(0, group.id, 0));
    }
    world.wait_for_calls("write");
    set_balancing(world, false);
    let is_empty = |world: &World<'_>, at| {
        running_replicas(&world.cluster, None)
            .iter()
            .all(|it| it.0 != at)
    };
    world.cluster.machines[3].fill_nearly(FOREVER);
    world.wait_until("a nearly full host keeps its replicas", 60 * SECOND, |it| {
        is_empty(it, 3)
    });
    world.cluster.machines[3].nearly_full_until = 0;
    (0..4).for_each(|at| restart(world, at));
    world.pass(15 * SECOND);
    assert!(
        !world.report(0).is_balancing && is_empty(world, 3),
        "the planner balances"
    );
    world.stop_for_long(2);
    world.wait_for_repair();
    world.start(2);
    world.wait_for_repair();
    set_balancing(world, true);
    world.heal();
    let report = world.report(0);
    assert!(report.hosts[2].size_bytes > 0, "{report}");
}

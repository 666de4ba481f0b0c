//! The scenarios about the end of an upgrade of the library, and about `compatible_with`.

use almadia_host::{HostBuilder, Notice, Problem};

use super::placement::use_group;
use super::upgrades::install;
use crate::service::operator::Rollout;
use crate::service::units::{FIRST, SECOND};
use crate::service::world::World;

pub(super) fn the_operator_ends_an_upgrade(world: &mut World<'_>) {
    let pin_release: fn(HostBuilder) -> HostBuilder = |it| it.compatible_with("09dc7a3e");
    let ended = |world: &World<'_>| [0, 1, 2].map(|at| world.status(at, FIRST).has_ended_upgrade);
    world.cluster.config.has_old_release = true;
    world.operator.rollout = Rollout::Manual;
    world.cluster.machines[2].adjust = pin_release;
    world.wait_until_healthy();
    // A silent member may be going back.
    world.stop_for_long(2);
    install(world, 0, true);
    for is_new in [false, true] {
        install(world, 2, is_new);
        use_group(world, 2, FIRST);
    }
    assert_eq!(ended(world), [false; 3]);
    let notices = world.status(0, FIRST).notices;
    assert!(
        matches!(&notices[..], [Notice::UpgradeWaits { members, .. }] if members == &["c"]),
        "{notices:?}"
    );

    world.cluster.machines[2].adjust = |it| it;
    install(world, 2, true);
    world.wait_until("the upgrade does not end", 10 * SECOND, |it| {
        ended(it) == [true; 3]
    });
    world.cluster.machines[2].adjust = pin_release;
    install(world, 2, true);
    assert!(world.has_problem(2, |it| matches!(it, Problem::UpgradeEnded { .. })));

    world.cluster.machines[2].adjust = |it| it;
    install(world, 2, false);
    world.write(2, FIRST, 0);
    world.pass(5 * SECOND);
    assert!(world.is_calling("write"), "an earlier release is admitted");
    install(world, 2, true);
}

/// The cluster has the formats of 0.1.2, and then stays compatible with 0.1.4. It then needs the
/// formats of that release, but no later ones.
pub(super) fn an_upgrade_can_end_with_the_formats_of_the_last_release(world: &mut World<'_>) {
    let is_too_late = |it: &Problem| matches!(it, Problem::UpgradeEnded { .. });
    world.cluster.config.has_old_release = true;
    world.operator.rollout = Rollout::Manual;
    world.cluster.machines[2].adjust = |it| it.compatible_with("0.1.2");
    world.wait_until_healthy();
    (0..3).for_each(|at| install(world, at, true));
    world.pass(5 * SECOND);
    assert!(!world.has_problem(2, is_too_late));

    world.cluster.machines[2].adjust = |it| it.compatible_with("0.1.4");
    install(world, 2, true);
    world.pass(5 * SECOND);
    assert!(!world.status(0, FIRST).has_ended_upgrade);
    world.cluster.machines[2].adjust = |it| it.compatible_with("0.1.3");
    install(world, 2, true);
    assert!(world.has_problem(2, is_too_late));

    world.cluster.machines[2].adjust = |it| it;
    install(world, 2, false);
    use_group(world, 2, FIRST);
    install(world, 2, true);
    world.wait_until("the upgrade does not end", 10 * SECOND, |it| {
        it.status(0, FIRST).has_ended_upgrade
    });
}

//! The routes about placed groups.

use std::sync::Arc;

use almadia_host::{GroupReport, PlacementError, Policy};
use axum::http::Method;

use super::{Admin, Replied, Reply, inputs};
use crate::error::Error;
use crate::server::failure::no_group;
use crate::server::routes::Route;

inputs! {
    NewGroup { kind: String, replicas: Option<usize>, max_replicas: Option<usize>, leader_zone: Option<String> }
    NewPolicy { replicas: Option<usize>, max_replicas: Option<usize>, leader_zone: Option<String> }
    Move { from: String, to: String }
    Leader { to: String }
    Planner { is_paused: bool }
    Balancing { is_on: bool }
}

/// The report of a group has both numbers, so a caller can send its policy back.
pub(super) fn policy(
    (replicas, max_replicas): (Option<usize>, Option<usize>),
    leader_zone: Option<String>,
) -> Result<Policy, Error> {
    let policy = (max_replicas.map(Policy::up_to)).or(replicas.map(Policy::replicas));
    let mut policy = policy.ok_or_else(|| Error::invalid("set `replicas` or `max_replicas`"))?;
    policy.leader_zone = leader_zone;
    Ok(policy)
}

fn in_words(policy: &Policy) -> String {
    let replicas = match (policy.max_replicas, policy.replicas) {
        (Some(limit), _) => format!("up to {limit} replicas"),
        (None, 1) => "1 replica".to_owned(),
        (None, count) => format!("{count} replicas"),
    };
    match &policy.leader_zone {
        Some(zone) => format!("{replicas}, with the leader in the zone {zone:?}"),
        None => format!("{replicas}, with the leader in any zone"),
    }
}

pub(super) fn checks(admin: &Arc<Admin>) -> Vec<Route> {
    vec![
        admin.route(
            (Method::GET, "/admin/groups"),
            (
                "report",
                "Returns where each placed group lives, and what moves",
            ),
            |it, _, ()| async move { Reply::of(&it.with_request_timeout().placement().report().await?) },
        ),
        admin.route(
            (Method::GET, "/admin/groups/{name}"),
            ("group", "Returns the same for one group"),
            |it, name, ()| describe(it, name),
        ),
        admin.route(
            (Method::POST, "/admin/groups/{name}/verify"),
            ("verifyGroup", "Compares the replicas of a group"),
            |it, name, ()| async move {
                let found = it
                    .services
                    .with_group(&name, |it| async move { it.verify().await })
                    .await?;
                Reply::check(found.is_confirmed(), &found, &found)
            },
        ),
        admin.route(
            (Method::POST, "/admin/planner"),
            (
                "pausePlanner",
                "Pauses all repairs and moves, or lets them continue",
            ),
            |it, _, Planner { is_paused }| async move {
                match is_paused {
                    true => it.placement.pause().await.map(|()| "the planner is paused"),
                    false => it.placement.resume().await.map(|()| "the planner runs"),
                }
                .map(Reply::done)?
            },
        ),
        admin.route(
            (Method::POST, "/admin/balancing"),
            (
                "setBalancing",
                "Turns balancing on or off. Repairs and drains continue",
            ),
            |it, _, Balancing { is_on }| async move {
                it.placement.set_balancing(is_on).await?;
                Reply::done(if is_on {
                    "balancing is on"
                } else {
                    "balancing is off"
                })
            },
        ),
    ]
}

pub(super) fn changes(admin: &Arc<Admin>) -> Vec<Route> {
    let mut routes = life_cycle(admin);
    routes.extend(placement(admin));
    routes
}

/// The routes that begin or end the work of a group.
fn life_cycle(admin: &Arc<Admin>) -> Vec<Route> {
    vec![
        admin.route(
            (Method::PUT, "/admin/groups/{name}"),
            (
                "createGroup",
                "Creates a group. The first one enables placement",
            ),
            |it, name, new: NewGroup| async move {
                let policy = policy((new.replicas, new.max_replicas), new.leader_zone)?;
                it.services
                    .create((&new.kind, name.clone()), policy, None)
                    .await?;
                Reply::done(format!("{name:?} is created"))
            },
        ),
        admin.route(
            (Method::DELETE, "/admin/groups/{name}"),
            ("deleteGroup", "Deletes a group with its data"),
            |it, name, ()| async move {
                it.placement.delete(&name).await?;
                Reply::done(format!("{name:?} is deleted"))
            },
        ),
        admin.route(
            (Method::POST, "/admin/groups/{name}/force-unsafe-reuse"),
            (
                "forceUnsafeReuse",
                "Frees the name of a deleted group that silent hosts may still serve",
            ),
            |it, name, ()| async move {
                it.placement.force_unsafe_reuse(&name).await?;
                Reply::done(format!("no deleted group keeps the name {name:?}"))
            },
        ),
        admin.route(
            (Method::POST, "/admin/groups/{name}/activate"),
            (
                "activateGroup",
                "Lets an inert copy run its timers and its effects",
            ),
            |it, name, ()| async move {
                it.placement.activate(&name).await?;
                Reply::done(format!("{name:?} runs its timers and its effects"))
            },
        ),
    ]
}

/// The routes that change where a group runs.
fn placement(admin: &Arc<Admin>) -> Vec<Route> {
    vec![
        admin.route(
            (Method::POST, "/admin/groups/{name}/policy"),
            (
                "setPolicy",
                "Replaces the whole policy. Without `leader_zone`, the leader can be in any zone",
            ),
            |it, name, new: NewPolicy| async move {
                let policy = policy((new.replicas, new.max_replicas), new.leader_zone)?;
                let text = format!("{name:?} has the new policy: {}", in_words(&policy));
                it.placement.set_policy(&name, policy).await?;
                Reply::done(text)
            },
        ),
        admin.route(
            (Method::POST, "/admin/groups/{name}/move"),
            (
                "moveReplica",
                "Moves a replica. Returns when the move is complete",
            ),
            |it, name, Move { from, to }| async move {
                it.placement.move_replica(&name, &from, &to).await?;
                Reply::done(format!("{name:?} has moved from {from:?} to {to:?}"))
            },
        ),
        admin.route(
            (Method::POST, "/admin/groups/{name}/lead"),
            ("requestLeader", "Asks a member to lead a group"),
            |it, name, Leader { to }| async move {
                it.placement.request_leader(&name, &to).await?;
                Reply::done(format!("{to:?} is asked to lead {name:?}"))
            },
        ),
    ]
}

async fn describe(admin: Arc<Admin>, name: String) -> Replied {
    let report = admin.with_request_timeout().placement().report().await?;
    if report.restoring.contains(&name) && report.groups.iter().all(|it| it.name != name) {
        return Err(PlacementError::Restoring(name).into());
    }
    let group = report.groups.into_iter().find(|it| it.name == name);
    let group = group.ok_or_else(|| match report.is_current {
        true => no_group(&name),
        false => Error::unavailable(format!(
            "this host knows no group {name:?}, but its list of groups can be outdated. Check `almadiactl health`"
        )),
    })?;
    let GroupReport {
        kind,
        replicas,
        missing,
        ..
    } = &group;
    let leader = group
        .leader
        .as_ref()
        .map_or("no host".to_owned(), |it| format!("{it:?}"));
    let mut text =
        format!("{name:?} of the kind {kind:?} is on {replicas:?}, and {leader} leads it");
    if let Some(bytes) = group.size_bytes {
        text += &format!("\nit has {bytes} bytes");
    }
    if group.calls_per_second > 0 {
        text += &format!("\nit serves about {} calls/s", group.calls_per_second);
    }
    if group.policy.leader_zone.is_some() || group.policy.max_replicas.is_some() {
        text += &format!("\nits policy is {}", in_words(&group.policy));
    }
    text.extend(
        (*missing > 0)
            .then(|| format!("\nit lacks {missing} of {} replicas", group.policy.replicas)),
    );
    text.extend(
        group
            .is_inert
            .then_some("\nit runs no timers and no effects"),
    );
    text.extend(
        group
            .moving
            .iter()
            .map(|it| match it.from.is_empty() && it.to.is_empty() {
                true => format!("\nits leader moves to {:?} ({})", it.leader, it.reason),
                false => format!(
                    "\nit moves from {:?} to {:?}: {} % ({})",
                    it.from, it.to, it.percent, it.reason
                ),
            }),
    );
    Reply::new(&group, text)
}

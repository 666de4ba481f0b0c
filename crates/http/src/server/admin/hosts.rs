//! The routes about the condition of the hosts, about the members, and about upgrades.

use std::sync::Arc;

use almadia_host::{Status, WriteError};
use axum::http::Method;
use serde_json::json;

use super::{Admin, Replied, Reply, inputs};
use crate::error::{Error, ErrorKind};
use crate::server::failure::with_commands_beside;
use crate::server::routes::Route;

inputs! {
    Member { name: String }
    NewMember { name: String, address: Option<String>, is_learner: Option<bool>, replaces: Option<String> }
    Members { members: Vec<String> }
    Voters { count: Option<usize> }
    Held { version: u32 }
}

/// The host's text for an unknown name is about changes of the members.
fn explain_stop_check(error: WriteError) -> Error {
    match error == WriteError::NoSuchMember {
        true => Error::new(
            ErrorKind::Conflict,
            "one of these names is not that of a member. `almadiactl status` lists the members",
        ),
        false => error.into(),
    }
}

/// Returns the names that the status and the problems of a host show without quotes.
fn host_names(status: &Status) -> Vec<&str> {
    let replicas = status.replicas.values().map(|it| &it.name);
    let names = replicas
        .chain(status.members.keys())
        .chain(&status.wanted_members);
    names.map(String::as_str).collect()
}

pub(super) fn checks(admin: &Arc<Admin>) -> Vec<Route> {
    vec![
        admin.route(
            (Method::GET, "/admin/status"),
            ("status", "Returns the status of this host"),
            |it, _, ()| async move {
                let status = it.host.status();
                Reply::new(&status, with_commands_beside(&status, &host_names(&status)))
            },
        ),
        admin.route(
            (Method::GET, "/admin/health"),
            (
                "health",
                "Lists what is wrong with this host and its cluster",
            ),
            |it, _, ()| async move { health(&it) },
        ),
        admin.route(
            (Method::GET, "/admin/ready"),
            (
                "readyAll",
                "Lists the groups of this host that have not caught up",
            ),
            |it, _, ()| async move {
                match it.with_request_timeout().ready_all().await {
                    Ok(()) => Reply::new(&json!({ "groups": [] }), "ready"),
                    Err(unready) => Reply::check(false, &unready, &unready),
                }
            },
        ),
        admin.route(
            (Method::POST, "/admin/can-stop"),
            (
                "canStop",
                "Lists the groups that would lose their majority without these members",
            ),
            |it, _, Members { members }| async move {
                let check = it
                    .with_request_timeout()
                    .can_stop(members)
                    .await
                    .map_err(explain_stop_check)?;
                Reply::check(check.is_safe(), &check, &check)
            },
        ),
        admin.route(
            (Method::POST, "/admin/verify"),
            (
                "verifyAll",
                "Compares the replicas of all groups of this host",
            ),
            |it, _, ()| async move {
                let found = it.host.verify_all().await?;
                Reply::check(found.is_confirmed(), &found, &found)
            },
        ),
    ]
}

fn health(admin: &Admin) -> Replied {
    let health = admin.host.health();
    let status = admin.host.status();
    let names = host_names(&status);
    let findings = health.findings.iter();
    let problems = Vec::from_iter(findings.map(|it| with_commands_beside(it, &names)));
    Reply::check(
        health.is_healthy(),
        &json!({ "problems": problems }),
        with_commands_beside(&health, &names),
    )
}

pub(super) fn members(admin: &Arc<Admin>) -> Vec<Route> {
    vec![
        admin.route(
            (Method::POST, "/admin/members/add"),
            (
                "addMember",
                "Adds a member, or replaces one. Returns when it has its data",
            ),
            |it, _, new| add(it, new),
        ),
        admin.route(
            (Method::POST, "/admin/members/remove"),
            (
                "removeMember",
                "Moves all replicas away from a member, and removes it",
            ),
            |it, _, Member { name }| async move {
                it.host.remove_member(&name).await?;
                Reply::done(format!("{name:?} is removed. Stop its host"))
            },
        ),
        admin.route(
            (Method::POST, "/admin/members/promote"),
            ("promoteMember", "Gives a learner a vote"),
            |it, _, Member { name }| async move {
                it.host.promote_member(&name).await?;
                Reply::done(format!("{name:?} votes"))
            },
        ),
        admin.route(
            (Method::POST, "/admin/members/demote"),
            ("demoteMember", "Makes a member a learner"),
            |it, _, Member { name }| async move {
                it.host.demote_member(&name).await?;
                Reply::done(format!("{name:?} is a learner"))
            },
        ),
        admin.route(
            (Method::POST, "/admin/members/lead"),
            ("transferLeader", "Lets a member lead the first group"),
            |it, _, Member { name }| async move {
                (it.transfer)(name.clone()).await?;
                Reply::done(format!("{name:?} leads"))
            },
        ),
        admin.route(
            (Method::POST, "/admin/voters"),
            (
                "keepVoters",
                "Lets the cluster keep a number of voters. Without a number, ends this",
            ),
            |it, _, Voters { count }| async move {
                it.host.keep_voters(count).await?;
                Reply::done("the setting is stored")
            },
        ),
    ]
}

async fn add(admin: Arc<Admin>, new: NewMember) -> Replied {
    let (host, name) = (&admin.host, &new.name);
    let added = async {
        match (&new.replaces, new.is_learner == Some(true)) {
            (Some(old), false) => Ok(host.replace_member(old, name).await?),
            (None, false) => Ok(host.add_member(name).await?),
            (None, true) => Ok(host.add_learner(name).await?),
            (Some(_), true) => Err(Error::invalid(
                "a replacement takes the role of the old member. Omit `is_learner`",
            )),
        }
    };
    host.calling(new.address.as_deref(), added).await?;
    Reply::done(format!("{name:?} is a member"))
}

pub(super) fn upkeep(admin: &Arc<Admin>) -> Vec<Route> {
    vec![
        admin.route(
            (Method::POST, "/admin/upgrade/hold"),
            (
                "holdVersion",
                "Keeps all services from rising above a version, also after a restart of this host",
            ),
            |it, _, Held { version }| async move {
                it.host.hold_version(version).await?;
                Reply::done(format!("this host holds version {version}"))
            },
        ),
        admin.route(
            (Method::POST, "/admin/upgrade/finish"),
            ("finishUpgrade", "Ends the hold of this host"),
            |it, _, ()| async move {
                it.host.hold_version(None).await?;
                Reply::done("this host lets the versions rise")
            },
        ),
        admin.route(
            (Method::POST, "/admin/stop"),
            ("stop", "Lets this host hand over its groups, and stop"),
            |it, _, ()| async move {
                it.stop().await?;
                Reply::done("this host has stopped")
            },
        ),
    ]
}

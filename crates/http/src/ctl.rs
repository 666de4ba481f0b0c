//! The program `almadiactl`. **This module is not part of the API.**
//!
//! `arguments` defines the commands. This module turns each one into requests, which a `session`
//! sends. `backups` has the commands with files, and `terminal` talks to the operator.

mod arguments;
mod backups;
mod session;
mod streams;
mod terminal;

use std::process::ExitCode;

use clap::Parser;
use hyper::Method;
use serde_json::{Value, json};

use self::arguments::{Arguments, Command, GroupCommand, MemberCommand, Options, UpgradeCommand};
use self::session::{Call, Reply, Session};
use crate::client::connection::escape;
use crate::error::{Error, ErrorKind};

/// Runs the command in the arguments of the process.
pub async fn run() -> ExitCode {
    let Arguments { options, command } = Arguments::parse();
    let is_json = options.json;
    if matches!(&command, Command::Backup { file, .. } if streams::is_standard_output(file)) {
        terminal::reserve_output();
    }
    let session = match check_urls(&options, &command).and_then(|()| Session::new(options)) {
        Ok(session) => session,
        Err(error) => {
            terminal::report(&error, is_json);
            return ExitCode::from(2);
        }
    };
    match carry_out(&session, command).await {
        Ok(reply) => match terminal::print(&reply.body, is_json) {
            Ok(()) => ExitCode::from(u8::from(reply.has_failed)),
            Err(error) => {
                terminal::remark(&format!(
                    "error: the command has run, but its result cannot be written: {error}"
                ));
                ExitCode::from(3)
            }
        },
        Err(error) => {
            terminal::report(&error, is_json);
            ExitCode::from(if error.kind() == ErrorKind::Unavailable {
                4
            } else {
                3
            })
        }
    }
}

fn check_urls(options: &Options, command: &Command) -> Result<(), Error> {
    match matches!(command, Command::Stop { .. }) && options.url.len() > 1 {
        true => Err(Error::invalid(
            "stop one host at a time: pass only its URL in --url",
        )),
        false => Ok(()),
    }
}

fn post(path: &str, body: Value) -> Call {
    Call::new(Method::POST, path, Some(body))
}

fn get(path: &str) -> Call {
    Call::new(Method::GET, path, None)
}

async fn carry_out(session: &Session, command: Command) -> Result<Reply, Error> {
    let nothing = json!({});
    match command {
        Command::Status => session.on_each(&get("status")).await,
        Command::Health => session.on_each(&get("health")).await,
        Command::Ready => session.on_each(&get("ready")).await,
        Command::Verify => session.on_each(&post("verify", nothing)).await,
        Command::CanStop { members } => {
            session
                .on_any(&post("can-stop", json!({ "members": members })))
                .await
        }
        Command::Stop { force } => stop(session, force).await,
        Command::Groups => session.on_any(&get("groups")).await,
        Command::Pause => {
            session
                .on_any(&post("planner", json!({ "is_paused": true })))
                .await
        }
        Command::Resume => {
            session
                .on_any(&post("planner", json!({ "is_paused": false })))
                .await
        }
        Command::Balancing { state } => {
            let body = json!({ "is_on": state == "on" });
            session.on_any(&post("balancing", body)).await
        }
        Command::Member(command) => member(session, command).await,
        Command::Group(command) => group(session, command).await,
        Command::Upgrade(UpgradeCommand::Hold { version }) => {
            session
                .on_each(&post("upgrade/hold", json!({ "version": version })))
                .await
        }
        Command::Upgrade(UpgradeCommand::Finish) => {
            session.confirm(
                "The hosts in --url end their holds. When no member has one, the versions rise, and no host can go back to the old program.",
            )?;
            session.on_each(&post("upgrade/finish", nothing)).await
        }
        Command::Backup {
            file,
            partial,
            overwrite,
        } => backups::save(session, &file, partial, overwrite).await,
        Command::AbandonRestore => backups::abandon(session).await,
        Command::Restore(restore) => backups::restore(session, restore).await,
        Command::Recover { lost, group } => recover(session, lost, group).await,
        Command::Inspect { path } => backups::inspect(session, &path),
    }
}

async fn stop(session: &Session, is_forced: bool) -> Result<Reply, Error> {
    let objection = async || {
        if is_forced {
            return Ok(None);
        }
        let name = session.value(&get("status")).await?["name"].clone();
        let check = post("can-stop", json!({ "members": [name] }));
        let check = session.on_any(&check).await?;
        Ok::<_, Error>(check.has_failed.then_some(check))
    };
    if let Some(check) = objection().await? {
        return Ok(check);
    }
    session.confirm("The host stops. Start its program again to bring it back.")?;
    // Another host can have stopped during the prompt.
    if let Some(check) = objection().await? {
        return Ok(check);
    }
    session.on_any(&post("stop", json!({}))).await
}

async fn member(session: &Session, command: MemberCommand) -> Result<Reply, Error> {
    let leaves = |name: &str| {
        format!("All replicas leave {name:?}. It can come back only with an empty directory.")
    };
    let (path, body) = match command {
        MemberCommand::Add {
            name,
            address,
            learner,
        } => (
            "members/add",
            json!({ "name": name, "address": address, "is_learner": learner }),
        ),
        MemberCommand::Replace { old, new, address } => {
            session.confirm(&leaves(&old))?;
            (
                "members/add",
                json!({ "name": new, "address": address, "replaces": old }),
            )
        }
        MemberCommand::Remove { name } => {
            session.confirm(&leaves(&name))?;
            ("members/remove", json!({ "name": name }))
        }
        MemberCommand::Promote { name } => ("members/promote", json!({ "name": name })),
        MemberCommand::Demote { name } => ("members/demote", json!({ "name": name })),
        MemberCommand::Lead { name } => ("members/lead", json!({ "name": name })),
        MemberCommand::KeepVoters { count } => ("voters", json!({ "count": count })),
    };
    session.on_any(&post(path, body)).await
}

/// Names the hosts in a report that have one of these replicas, and would not learn of its
/// deletion.
fn warning_about_silent(hosts: &serde_json::Value, replicas: &serde_json::Value) -> String {
    let silent = hosts
        .as_array()
        .into_iter()
        .flatten()
        .filter(|it| it["is_reachable"] == false);
    let own = silent.filter(|it| {
        replicas
            .as_array()
            .is_some_and(|all| all.contains(&it["name"]))
    });
    match Vec::from_iter(own.map(|it| it["name"].to_string())).join(", ") {
        names if names.is_empty() => names,
        names => format!(
            " These hosts do not answer: {names}. If they run, they can serve the group until they reconnect."
        ),
    }
}

async fn group(session: &Session, command: GroupCommand) -> Result<Reply, Error> {
    let path = |name: &str, rest: &str| format!("groups/{}{rest}", escape(name));
    let call = match command {
        GroupCommand::Show { name } => get(&path(&name, "")),
        GroupCommand::Create { kind, name, policy } => {
            let (field, number) = policy.number();
            let body = json!({ "kind": kind, field: number, "leader_zone": policy.leader_zone });
            Call::new(Method::PUT, &path(&name, ""), Some(body)).once()
        }
        GroupCommand::Restore {
            kind,
            name,
            file,
            policy,
        } => {
            return backups::upload(session, &file, (&kind, &name), &policy).await;
        }
        GroupCommand::Delete { name } => {
            let replicas = session.value(&get(&path(&name, ""))).await?["replicas"].clone();
            let hosts = session.value(&get("groups")).await?["hosts"].take();
            let warning = warning_about_silent(&hosts, &replicas);
            session.confirm(&format!(
                "The group {name:?} loses all its data, on {replicas}.{warning}"
            ))?;
            Call::new(Method::DELETE, &path(&name, ""), None).once()
        }
        GroupCommand::Activate { name } => {
            session.confirm(&format!(
                "The group {name:?} will run its timers and its pending effects, even those that its original has run since the backup."
            ))?;
            post(&path(&name, "/activate"), json!({}))
        }
        GroupCommand::ForceUnsafeReuse { name } => {
            session.confirm(&format!(
                "If the silent hosts of the deleted group {name:?} run, they acknowledge writes that a new group with this name will lack."
            ))?;
            post(&path(&name, "/force-unsafe-reuse"), json!({}))
        }
        GroupCommand::Policy { name, change } => {
            // The route replaces the whole policy.
            let mut policy = session.value(&get(&path(&name, ""))).await?["policy"].take();
            let replicas = change.replicas.map(|it| ("replicas", it));
            if let Some((field, number)) = replicas.or(change.up_to.map(|it| ("max_replicas", it)))
            {
                policy = json!({ field: number, "leader_zone": policy["leader_zone"] });
            }
            if change.leader_zone.is_some() || change.no_leader_zone {
                policy["leader_zone"] = change.leader_zone.into();
            }
            post(&path(&name, "/policy"), policy)
        }
        GroupCommand::Move { name, from, to } => {
            post(&path(&name, "/move"), json!({ "from": from, "to": to })).once()
        }
        GroupCommand::Lead { name, to } => post(&path(&name, "/lead"), json!({ "to": to })),
        GroupCommand::Verify { name } => post(&path(&name, "/verify"), json!({})),
    };
    session.on_any(&call).await
}

async fn recover(
    session: &Session,
    lost: Vec<String>,
    group: Option<String>,
) -> Result<Reply, Error> {
    let (warning, lost) = (
        "Writes that only the lost hosts have stored will be missing.",
        json!({ "lost": lost }),
    );
    let post = |path: &str, body| post(path, body).for_recovery();
    if let Some(name) = group {
        session.confirm(&format!(
            "The group {name:?} continues with its best remaining copy. {warning}\n\
             Lost hosts that still run or come back can acknowledge further writes until they learn of the recovery. The group will lack \
             these too: the hosts only set them aside in a file. Keep clients away from these hosts until they are ready again."
        ))?;
        return session
            .on_any(&post(&format!("groups/{}/recover", escape(&name)), lost))
            .await;
    }
    let planned = session.value(&post("recovery/plan", lost)).await?;
    let text = planned["text"].as_str().unwrap_or_default();
    if planned["is_needed"] == false {
        return Ok(session.reply(&planned["plan"], text));
    }
    session.confirm(&format!("{text}\n{warning}"))?;
    session
        .on_any(&post("recovery/apply", json!({ "plan": planned["plan"] })))
        .await
}

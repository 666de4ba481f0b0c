//! The routes for backups and recoveries.

use std::sync::Arc;

use almadia_host::{RecoveryOutcome, RecoveryPlan};
use axum::body::Body;
use axum::http::Method;
use axum::http::header::CONTENT_TYPE;
use axum::http::request::Parts;
use axum::response::IntoResponse;
use futures_util::{StreamExt, stream};
use serde::Deserialize;
use serde_json::json;

use super::{Admin, Reply, inputs};
use crate::chunks;
use crate::error::{Error, ErrorKind};
use crate::server::access::Role;
use crate::server::routes::{Outcome, Route, query};

pub(super) const BYTES: &str = "application/octet-stream";

inputs! {
    Lost { lost: Vec<String> }
    Planned { plan: RecoveryPlan }
}

pub(super) fn backups(admin: &Arc<Admin>) -> Vec<Route> {
    let saver = Arc::clone(admin);
    vec![
        Route::new(
            (Method::GET, "/admin/backup", Role::Operator),
            (
                "backUp",
                "Sends a backup of all groups. After a late error, the connection breaks",
            ),
            move |request, _| back_up(Arc::clone(&saver), request),
        )
        .parameter(
            ("query", "partial", false),
            "boolean",
            "Leaves out unavailable groups",
        )
        .returns(BYTES),
    ]
}

fn next_steps(applied: &RecoveryPlan) -> String {
    let hosts = format!(
        "Replace or remove {:?}, unless they run with new directories",
        applied.lost
    );
    let lost = applied
        .groups
        .iter()
        .filter(|it| it.outcome == RecoveryOutcome::NoCopy);
    match lost.count() {
        0 => format!("the recovery is complete. {hosts}"),
        count => format!(
            "the groups with a copy are recovered. {hosts}\ngroups WITHOUT A COPY: {count}. They stay unavailable until you delete them, and restore them from a backup"
        ),
    }
}

pub(super) fn recoveries(admin: &Arc<Admin>) -> Vec<Route> {
    vec![
        admin.route(
            (Method::POST, "/admin/recovery/plan"),
            (
                "planRecovery",
                "Returns what a recovery without these hosts would do. This changes nothing",
            ),
            |it, _, Lost { lost }| async move {
                let plan = it.host.plan_recovery(lost).await?;
                let (text, is_needed) = (plan.to_string(), plan.is_needed());
                Reply::new(
                    &json!({ "plan": plan, "text": text, "is_needed": is_needed }),
                    &text,
                )
            },
        ),
        admin.route(
            (Method::POST, "/admin/recovery/apply"),
            (
                "applyRecovery",
                "Carries out a plan. Writes that only the lost hosts have stored are missing",
            ),
            |it, _, Planned { plan }| async move {
                // The groups would wait for the end of a recovery whose connection has broken.
                let recovery = tokio::spawn(async move { it.host.apply_recovery(plan).await });
                let plan = recovery
                    .await
                    .map_err(|it| failed(it).maybe_applied(true))?
                    .map_err(Error::of_begun_recovery)?;
                Reply::new(&plan, next_steps(&plan))
            },
        ),
        admin.route(
            (Method::POST, "/admin/groups/{name}/recover"),
            (
                "recoverGroup",
                "Lets one group continue without the replicas on these hosts",
            ),
            |it, name, Lost { lost }| async move {
                let done = Reply::done(format!("{name:?} continues"));
                let recovery =
                    tokio::spawn(async move { it.host.recover_group(&name, lost).await });
                recovery.await.map_err(failed)??;
                done
            },
        ),
    ]
}

pub(super) fn failed(error: impl std::fmt::Display) -> Error {
    Error::new(ErrorKind::Failed, error)
}

async fn back_up(admin: Arc<Admin>, request: Parts) -> Outcome {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Given {
        #[serde(default)]
        partial: bool,
    }
    let Given { partial } = query(&request)?;
    let mut chunks = Box::pin(chunks::of(move |out| {
        let backup = admin.host.backup();
        let backup = if partial {
            backup.allow_partial()
        } else {
            backup
        };
        let written = backup
            .write_to(out)
            .inspect_err(|error| tracing::warn!(%error, "a backup has failed"));
        written.map(drop).map_err(Error::from)
    }));
    let first = chunks.next().await.transpose()?;
    let all = stream::iter(first.map(Ok)).chain(chunks);
    Ok(([(CONTENT_TYPE, BYTES)], Body::from_stream(all)).into_response())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recovery_is_called_complete_only_if_each_group_has_a_copy() {
        for (kind, is_complete) in [("unaffected", true), ("no_copy", false)] {
            let group =
                json!({ "id": 7, "name": "acme", "outcome": { "kind": kind }, "damaged": [] });
            let plan = json!({ "remaining": ["a"], "lost": ["b"], "groups": [group], "remaining_ids": [1], "lost_ids": [2] });
            let text = next_steps(&serde_json::from_value(plan).unwrap());
            assert_eq!(text.contains("is complete"), is_complete, "{text}");
            assert_eq!(text.contains("WITHOUT A COPY: 1"), !is_complete, "{text}");
        }
    }
}

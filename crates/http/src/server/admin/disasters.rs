//! The routes for backups, restores and recoveries.

use std::io::{self, BufWriter, Write};
use std::sync::Arc;

use almadia_host::{Machine, RecoveryPlan};
use axum::body::Body;
use axum::extract::Query;
use axum::http::Method;
use axum::http::header::CONTENT_TYPE;
use axum::http::request::Parts;
use axum::response::IntoResponse;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::json;
use tempfile::NamedTempFile;
use tokio::io::AsyncWriteExt;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::groups::policy;
use super::{Admin, Reply, inputs};
use crate::error::{Error, ErrorKind};
use crate::server::access::Role;
use crate::server::routes::{Outcome, Route, group_name};

const BYTES: &str = "application/octet-stream";
const PIECE_BYTES: usize = 1 << 20;

inputs! {
    Lost { lost: Vec<String> }
    Planned { plan: RecoveryPlan }
}

pub(super) fn backups<M: Machine>(admin: &Arc<Admin<M>>) -> Vec<Route> {
    let (saver, restorer) = (Arc::clone(admin), Arc::clone(admin));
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
        Route::new(
            (Method::POST, "/admin/groups/{name}/restore", Role::Operator),
            (
                "restoreGroup",
                "Creates a group from the backup of one group",
            ),
            move |request, body| restore(Arc::clone(&restorer), request, body),
        )
        .parameter(("query", "kind", true), "string", "The kind of the group")
        .parameter(
            ("query", "replicas", true),
            "integer",
            "The number of replicas",
        )
        .parameter(
            ("query", "leader_zone", false),
            "string",
            "The zone of the leader",
        )
        .takes(BYTES, json!({ "type": "string", "format": "binary" })),
    ]
}

pub(super) fn recoveries<M: Machine>(admin: &Arc<Admin<M>>) -> Vec<Route> {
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
                Reply::new(&json!({ "plan": plan, "text": text, "is_needed": is_needed }), &text)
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
                let plan = recovery.await.map_err(failed)??;
                let text = format!("the recovery is complete. Replace or remove {:?}, unless they run with new directories", plan.lost);
                Reply::new(&plan, text)
            },
        ),
        admin.route(
            (Method::POST, "/admin/groups/{name}/recover"),
            (
                "recoverGroup",
                "Lets one group continue without the replicas on these hosts",
            ),
            |it, name, Lost { lost }| async move {
                let needs_all = |_| {
                    let text = "the cluster itself has no leader. Recover all groups: `almadiactl recover --lost`, without --group";
                    Error::unavailable(text)
                };
                it.hasty().ready().await.map_err(needs_all)?;
                let done = Reply::done(format!("{name:?} continues"));
                let recovery = tokio::spawn(async move { it.placement.recover(&name, lost).await });
                recovery.await.map_err(failed)??;
                done
            },
        ),
    ]
}

fn failed(error: impl std::fmt::Display) -> Error {
    Error::new(ErrorKind::Failed, error)
}

fn query<T: DeserializeOwned>(request: &Parts) -> Result<T, Error> {
    let given = Query::try_from_uri(&request.uri);
    given
        .map(|it| it.0)
        .map_err(|it| Error::invalid(it.body_text()))
}

/// Passes a backup to its response. It waits for a slow receiver.
struct Pieces(mpsc::Sender<Result<Bytes, Error>>);

impl Write for Pieces {
    fn write(&mut self, piece: &[u8]) -> io::Result<usize> {
        let sent = self.0.blocking_send(Ok(Bytes::copy_from_slice(piece)));
        sent.map(|()| piece.len())
            .map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

async fn back_up<M: Machine>(admin: Arc<Admin<M>>, request: Parts) -> Outcome {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Given {
        #[serde(default)]
        partial: bool,
    }
    let (Given { partial }, (sender, mut pieces)) = (query(&request)?, mpsc::channel(2));
    tokio::task::spawn_blocking(move || {
        let backup = admin.host.cluster_backup();
        let backup = if partial {
            backup.allow_partial()
        } else {
            backup
        };
        let mut out = BufWriter::with_capacity(PIECE_BYTES, Pieces(sender));
        if let Err(error) = backup.write_to(&mut out) {
            tracing::warn!(%error, "a backup has failed");
            // The buffer is dropped, so that an early error gets its status.
            drop(out.into_parts().0.0.blocking_send(Err(error.into())));
        }
    });
    let first = pieces.recv().await.transpose()?;
    let all = stream::iter(first.map(Ok)).chain(stream::poll_fn(move |it| pieces.poll_recv(it)));
    Ok(([(CONTENT_TYPE, BYTES)], Body::from_stream(all)).into_response())
}

/// The host reads a backup more than once, so it goes into a temporary file first.
async fn restore<M: Machine>(admin: Arc<Admin<M>>, mut request: Parts, body: Body) -> Outcome {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Given {
        kind: String,
        replicas: usize,
        leader_zone: Option<String>,
    }
    let (name, given): (_, Given) = (group_name(&mut request).await?, query(&request)?);
    let unwritable = |it| {
        failed(format!(
            "cannot keep the backup in a temporary file: {it}. Set TMPDIR on the host"
        ))
    };
    let (file, path) = NamedTempFile::new().map_err(unwritable)?.into_parts();
    let (mut file, mut pieces) = (tokio::fs::File::from_std(file), body.into_data_stream());
    let late = |_| Error::new(ErrorKind::TooSlow, "the backup has stopped arriving");
    while let Some(piece) = timeout(admin.limits.timeout, pieces.next())
        .await
        .map_err(late)?
    {
        file.write_all(&piece.map_err(Error::invalid)?)
            .await
            .map_err(unwritable)?;
    }
    file.flush().await.map_err(unwritable)?;
    let policy = policy(given.replicas, given.leader_zone);
    admin
        .services
        .create(
            (&given.kind, name.clone()),
            policy,
            Some(path.to_path_buf()),
        )
        .await?;
    Reply::done(format!("{name:?} is restored"))?.respond(&request)
}

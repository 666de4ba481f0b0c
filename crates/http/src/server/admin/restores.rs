//! The routes that receive a backup, and restore its groups.

use std::sync::Arc;

use almadia_host::BackupFile;
use axum::body::Body;
use axum::http::Method;
use axum::http::request::Parts;
use futures_util::StreamExt;
use serde::Deserialize;
use serde_json::json;
use tempfile::{NamedTempFile, TempPath};
use tokio::io::AsyncWriteExt;
use tokio::time::timeout;

use super::disasters::{BYTES, failed};
use super::groups::policy;
use super::{Admin, Replied, Reply, logged};
use crate::error::{Error, ErrorKind};
use crate::server::access::Role;
use crate::server::gate::group_name;
use crate::server::routes::{Outcome, Route, query};
use crate::server::services::check_name;

pub(super) fn routes(admin: &Arc<Admin>) -> Vec<Route> {
    let whole = Arc::clone(admin);
    vec![
        Route::new(
            (Method::POST, "/admin/restore", Role::Operator),
            (
                "restore",
                "Restores the placed groups from the backup of a cluster, or continues this",
            ),
            move |request, body| restore(Arc::clone(&whole), request, body),
        )
        .parameter(
            ("query", "group", false),
            "string",
            "Restores only this group",
        )
        .parameter(
            ("query", "as", false),
            "string",
            "Gives that group another name, which makes it inert",
        )
        .parameter(
            ("query", "replicas", false),
            "integer",
            "Replaces the saved number of replicas",
        )
        .parameter(
            ("query", "skip_existing", false),
            "boolean",
            "Leaves complete groups alone",
        )
        .parameter(
            ("query", "inert", false),
            "boolean",
            "Lets the groups run no timers and no effects",
        )
        .takes(BYTES, json!({ "type": "string", "format": "binary" })),
        admin.route(
            (Method::POST, "/admin/restore/abandon"),
            (
                "abandonRestore",
                "Gives up all unfinished restores. Complete groups stay",
            ),
            |it, _, ()| async move {
                let count = it.host.abandon_restore().await?;
                Reply::new(
                    &json!({ "abandoned": count }),
                    format!("{count} unfinished groups are given up"),
                )
            },
        ),
        single(Arc::clone(admin)),
    ]
}

fn single(restorer: Arc<Admin>) -> Route {
    Route::new(
        (Method::POST, "/admin/groups/{name}/restore", Role::Operator),
        (
            "restoreGroup",
            "Creates a group from the backup of one group",
        ),
        move |request, body| restore_group(Arc::clone(&restorer), request, body),
    )
    .parameter(("query", "kind", true), "string", "The kind of the group")
    .parameter(
        ("query", "replicas", false),
        "integer",
        "The number of replicas",
    )
    .parameter(
        ("query", "max_replicas", false),
        "integer",
        "In place of `replicas`: a replica on each host, up to this number",
    )
    .parameter(
        ("query", "leader_zone", false),
        "string",
        "The zone of the leader",
    )
    .takes(BYTES, json!({ "type": "string", "format": "binary" }))
}

/// The host reads a backup more than once, so it goes into a temporary file first.
async fn store(admin: &Admin, body: Body) -> Result<TempPath, Error> {
    let unwritable = |it| {
        failed(format!(
            "cannot keep the backup in a temporary file: {it}. Set TMPDIR on the host"
        ))
    };
    let (file, path) = NamedTempFile::new().map_err(unwritable)?.into_parts();
    let (mut file, mut chunks) = (tokio::fs::File::from_std(file), body.into_data_stream());
    let late = |_| Error::new(ErrorKind::TooSlow, "the backup has stopped arriving");
    while let Some(chunk) = timeout(admin.gate.limits.timeout, chunks.next())
        .await
        .map_err(late)?
    {
        file.write_all(&chunk.map_err(Error::invalid)?)
            .await
            .map_err(unwritable)?;
    }
    file.flush().await.map_err(unwritable)?;
    Ok(path)
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Choice {
    group: Option<String>,
    r#as: Option<String>,
    replicas: Option<usize>,
    skip_existing: bool,
    inert: bool,
}

async fn restore(admin: Arc<Admin>, request: Parts, body: Body) -> Outcome {
    let given: Choice = query(&request)?;
    match (&given.group, &given.r#as) {
        (None, Some(_)) => {
            return Err(Error::invalid("`as` renames one group. Name it in `group`"));
        }
        (old, new) => new.iter().try_for_each(|it| check_name(it, old == new))?,
    }
    let change = restore_all(admin, given, body);
    logged(("restore", "", None), &request, Box::pin(change))
        .await?
        .respond(&request)
}

async fn restore_all(admin: Arc<Admin>, given: Choice, body: Body) -> Replied {
    let path = store(&admin, body).await?;
    let backup = tokio::task::spawn_blocking(|| BackupFile::open(path)).await;
    let backup = backup.map_err(failed)?.map_err(Error::invalid)?;
    // A proxy can end the connection long before the restore ends.
    let restored = tokio::spawn(async move {
        let mut restore = admin.host.restore(&backup);
        if let Some(name) = &given.group {
            restore = restore.group_as(name, given.r#as.as_ref().unwrap_or(name));
        }
        if let Some(count) = given.replicas {
            restore = restore.replicas(count);
        }
        if given.skip_existing {
            restore = restore.skip_existing();
        }
        if given.inert {
            restore = restore.inert();
        }
        restore
            .run()
            .await
            .inspect_err(|error| tracing::warn!(%error, "a restore has failed"))
    });
    let done = restored.await.map_err(failed)??;
    let result = json!({
        "restored": done.restored.len(),
        "skipped": done.skipped.len(),
        "skipped_groups": done.skipped,
        "missing": done.missing,
    });
    Reply::check(done.missing.is_empty(), &result, &done)
}

async fn restore_group(admin: Arc<Admin>, mut request: Parts, body: Body) -> Outcome {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Given {
        kind: String,
        replicas: Option<usize>,
        max_replicas: Option<usize>,
        leader_zone: Option<String>,
    }
    let (name, given): (_, Given) = (group_name(&mut request).await?, query(&request)?);
    let change = async {
        let policy = policy((given.replicas, given.max_replicas), given.leader_zone)?;
        let path = store(&admin, body).await?;
        let file = path.to_path_buf();
        (admin
            .services
            .create((&given.kind, name.clone()), policy, Some(file)))
        .await?;
        Reply::done(format!("{name:?} is restored"))
    };
    logged(("restoreGroup", &name, None), &request, Box::pin(change))
        .await?
        .respond(&request)
}

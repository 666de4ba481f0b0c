//! The commands that read or write files on this machine.

use std::collections::BTreeSet;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use almadia_host::{BackupFile, BackupSummary, GroupBackup, inspect_directory, log::sync_name};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use http_body_util::{BodyExt, StreamBody};
use hyper::Method;
use hyper::body::Frame;
use serde_json::json;
use tempfile::NamedTempFile;

use super::arguments::{Policy, Restore};
use super::session::{Call, Reply, Session};
use super::terminal::remark;
use crate::client::connection::{broken, escape, read_all};
use crate::error::{Error, ErrorKind};
use crate::files::failure;

/// The number of groups that are restored at the same time.
const RESTORED: usize = 16;
const FIRST_BYTES: &[u8] = b"almadia cluster backup";
const PIECE_BYTES: u64 = 256 << 10;
/// The maximum length of a chain of symbolic links.
const MAX_LINKS: usize = 40;
/// A host gives up a backup much earlier if it makes no progress.
const SILENCE: Duration = Duration::from_secs(600);

/// Shows a text at most once in a second.
struct Progress(Instant);

impl Progress {
    fn show(&mut self, text: impl FnOnce() -> String) {
        if self.0.elapsed() >= Duration::from_secs(1) {
            self.0 = Instant::now();
            remark(&text());
        }
    }
}

/// `first` precedes the summary in the text.
fn describe(session: &Session, first: &str, summary: &BackupSummary) -> Reply {
    Reply {
        has_failed: !summary.missing.is_empty(),
        ..session.reply(summary, format!("{first}{summary}"))
    }
}

/// Returns the file that a backup to `path` creates or replaces. A rename would replace a symbolic link or a device itself, so this
/// follows the former, and refuses the latter.
fn target_of(path: &Path) -> io::Result<PathBuf> {
    let refuse = |kind| Err(io::Error::new(kind, "it is no regular file. Name a file"));
    match path.metadata() {
        Ok(found) if found.is_dir() => return refuse(io::ErrorKind::IsADirectory),
        Ok(found) if !found.is_file() => return refuse(io::ErrorKind::InvalidInput),
        // The system refuses to follow some links of other users, which `read_link` would not notice.
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        Ok(_) | Err(_) => {}
    }
    let mut target = Path::new(".").join(path);
    for _ in 0..=MAX_LINKS {
        let folder = target.parent().unwrap_or(&target);
        // These links stand for the open files of a process, such as its redirected output.
        if folder
            .canonicalize()
            .is_ok_and(|it| it.starts_with("/proc") || it.starts_with("/dev/fd"))
        {
            break;
        }
        if !target.is_symlink() {
            return Ok(target);
        }
        target = folder.join(target.read_link()?);
    }
    refuse(io::ErrorKind::InvalidInput)
}

/// Only a complete backup replaces a file, and only an earlier backup.
fn check_target(path: &Path, is_partial: bool) -> Result<(), &'static str> {
    let is_backup = || {
        let mut first = [0; FIRST_BYTES.len()];
        let read = std::fs::File::open(path).and_then(|mut it| it.read_exact(&mut first));
        read.is_ok() && first == FIRST_BYTES
    };
    match path.metadata() {
        _ if path == Path::new("-") => Err("the backup is checked, so it needs a file. Name one"),
        Ok(found) if found.len() == 0 => Ok(()),
        Ok(_) if is_partial => {
            Err("it may have groups that a partial backup lacks. Name a new file")
        }
        Ok(_) if !is_backup() => Err("it exists, and is no backup. Name another file"),
        Ok(_) | Err(_) => Ok(()),
    }
}

pub(super) async fn save(session: &Session, path: &Path, is_partial: bool) -> Result<Reply, Error> {
    let unwritable = |it: io::Error| failure(path, it);
    let target = target_of(path).map_err(unwritable)?;
    check_target(path, is_partial).map_err(|it| failure(path, it))?;
    let mut file = NamedTempFile::new_in(target.parent().unwrap_or(&target)).map_err(unwritable)?;
    let call = Call::new(Method::GET, &format!("backup?partial={is_partial}"), None);
    let mut body = session
        .first_response(&call, || Ok(call.request(true)))
        .await?
        .into_body();
    let (mut bytes, mut progress) = (0, Progress(Instant::now()));
    let cut = |it| {
        Error::unavailable(format!(
            "the backup is incomplete, and the log of the host may name the cause: {it}"
        ))
    };
    while let Some(frame) = tokio::time::timeout(SILENCE, body.frame())
        .await
        .map_err(|it| cut(broken(&it)))?
    {
        let piece = frame
            .map_err(|it| cut(broken(&it)))?
            .into_data()
            .unwrap_or_default();
        file.write_all(&piece).map_err(unwritable)?;
        bytes += piece.len();
        progress.show(|| format!("{} MiB saved", bytes >> 20));
    }
    file.as_file().sync_all().map_err(unwritable)?;
    let backup = BackupFile::open(file.path()).map_err(|it| failure(path, it))?;
    file.persist(&target).map_err(|it| unwritable(it.error))?;
    sync_name(&target).map_err(unwritable)?;
    Ok(describe(session, "", backup.summary()))
}

pub(super) fn inspect(session: &Session, path: &Path) -> Result<Reply, Error> {
    if !path.is_dir() {
        let backup = BackupFile::open(path).map_err(Error::invalid)?;
        let line = |group: &GroupBackup| match group.name.as_ref().zip(group.kind.as_ref()) {
            Some((name, kind)) => format!(
                "group {name:?} of the kind {kind:?}: {} bytes\n",
                group.size_bytes
            ),
            None => format!(
                "group {} on all hosts: {} bytes\n",
                group.id, group.size_bytes
            ),
        };
        let list: String = backup.summary().groups.iter().map(line).collect();
        return Ok(describe(session, &list, backup.summary()));
    }
    let summary = inspect_directory(path).map_err(Error::invalid)?;
    Ok(Reply {
        has_failed: summary.is_outdated || summary.groups.iter().any(|it| it.fault.is_some()),
        ..session.reply(&summary, &summary)
    })
}

async fn existing_names(session: &Session) -> Result<BTreeSet<String>, Error> {
    let report = match session.value(&Call::new(Method::GET, "groups", None)).await {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(BTreeSet::new()),
        report => report?,
    };
    let groups = report["groups"].as_array().into_iter().flatten();
    Ok(groups
        .filter_map(|it| Some(it["name"].as_str()?.to_owned()))
        .collect())
}

pub(super) async fn restore(session: &Session, given: Restore) -> Result<Reply, Error> {
    let backup = BackupFile::open(&given.file).map_err(Error::invalid)?;
    let (saved, existing) = (
        backup.summary().groups.iter(),
        existing_names(session).await?,
    );
    let wanted = saved.filter(|it| given.group.is_none() || it.name == given.group);
    let (placed, others): (Vec<_>, Vec<_>) = wanted.partition(|it| it.name.is_some());
    if placed.is_empty() {
        return Err(failure(
            &given.file,
            "it has no such placed group. `inspect` lists its groups",
        ));
    }
    let named = placed
        .into_iter()
        .filter_map(|it| Some((given.new_name.as_ref().or(it.name.as_ref())?, it)));
    let (skipped, groups): (Vec<_>, Vec<_>) = named.partition(|it| existing.contains(it.0));
    if let Some((name, _)) = skipped.first().filter(|_| !given.skip_existing) {
        let text = format!(
            "the group {name:?} exists, so nothing was restored. Delete it, or pass --skip-existing or --as"
        );
        return Err(Error::new(ErrorKind::Conflict, text));
    }
    if !others.is_empty() {
        remark(
            "Only placed groups are restored. If other groups have data, start a new cluster with `PROGRAM SETTINGS --restore FILE`, or with `HostBuilder::cluster_restore`.",
        );
    }
    let (count, mut done, mut progress) = (groups.len(), 0, Progress(Instant::now()));
    let restore = |(name, group)| restore_group(session, (&backup, group), name, given.replicas);
    let mut restores = stream::iter(groups).map(restore).buffer_unordered(RESTORED);
    while restores.try_next().await?.is_some() {
        done += 1;
        progress.show(|| format!("{done} of {count} groups restored"));
    }
    let missing = backup.summary().missing.iter();
    let missing = Vec::from_iter(missing.filter(|_| given.group.is_none()));
    let mut text = format!("{count} groups restored, {} skipped", skipped.len());
    text.extend(
        missing
            .iter()
            .map(|it| format!("\nMISSING in this partial backup: {it}")),
    );
    let result = json!({ "restored": count, "skipped": skipped.len(), "missing": missing });
    Ok(Reply {
        has_failed: !missing.is_empty(),
        ..session.reply(&result, text)
    })
}

async fn restore_group(
    session: &Session,
    (backup, group): (&BackupFile, &GroupBackup),
    name: &String,
    replicas: Option<usize>,
) -> Result<(), Error> {
    let failed = |error: &dyn std::fmt::Display| {
        Error::new(ErrorKind::Failed, format!("group {name:?}: {error}"))
    };
    let file = NamedTempFile::new()
        .map_err(|it| failed(&it))?
        .into_temp_path();
    backup.extract(group.id, &file).map_err(|it| failed(&it))?;
    let saved = group.policy.as_ref();
    let policy = Policy {
        replicas: replicas.or(saved.map(|it| it.replicas)).unwrap_or(1),
        leader_zone: saved.and_then(|it| it.leader_zone.clone()),
    };
    let named = |it: Error| {
        let text = format!("group {name:?}: {it}. To continue, pass --skip-existing");
        Error::new(it.kind(), text)
    };
    let kind = group.kind.as_deref().unwrap_or_default();
    let restored = upload(session, &file, (kind, name), &policy).await;
    restored.map(drop).map_err(named)
}

/// Creates a group from the backup of one group.
pub(super) async fn upload(
    session: &Session,
    file: &Path,
    (kind, name): (&str, &str),
    policy: &Policy,
) -> Result<Reply, Error> {
    let (group, kind, replicas) = (escape(name), escape(kind), policy.replicas);
    let mut path = format!("groups/{group}/restore?kind={kind}&replicas={replicas}");
    path.extend(
        policy
            .leader_zone
            .iter()
            .map(|it| format!("&leader_zone={}", escape(it))),
    );
    let call = Call::new(Method::POST, &path, None).once();
    let request = || {
        let mut content = std::fs::File::open(file).map_err(|it| failure(file, it))?;
        let pieces = std::iter::from_fn(move || {
            let mut piece = Vec::new();
            let read = Read::by_ref(&mut content)
                .take(PIECE_BYTES)
                .read_to_end(&mut piece);
            read.map(|length| (length > 0).then(|| Frame::data(Bytes::from(piece))))
                .transpose()
        });
        let mut request = call.request(true);
        request.body = StreamBody::new(stream::iter(pieces)).boxed_unsync();
        Ok(request)
    };
    read_all(session.first_response(&call, request).await?).await?;
    let text = format!("{name:?} is restored");
    Ok(session.reply(&json!({ "done": text }), text))
}

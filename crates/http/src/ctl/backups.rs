//! The commands that read or write files on this machine.

use std::fs::File;
use std::io::{self, IsTerminal, Seek, Write};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use almadia_host::log::File as _;
use almadia_host::{
    BackupError, BackupFile, BackupSummary, GroupBackup, NewBackup, inspect_directory,
};
use http_body_util::BodyExt;
use hyper::Method;
use serde_json::json;
use tokio::task::spawn_blocking;

use super::arguments::{Policy, Restore};
use super::session::{Call, Reply, Session};
use super::streams::{is_pipe, is_standard_output, standard_output};
use super::terminal::{ask, remark};
use crate::client::connection::{broken, escape};
use crate::error::{Error, ErrorKind};
use crate::files::failure;
use crate::signals;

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

/// Opens a pipe or the standard output. Returns `None` for all other paths.
fn open_stream(path: &Path) -> io::Result<Option<File>> {
    if is_standard_output(path) {
        let output = standard_output()?;
        // On Windows, a pipe may have no metadata.
        let found = output.metadata();
        let fault = match output.is_terminal() {
            true => "the output is a terminal. Redirect it, or name a file",
            false if found.is_ok_and(|it| it.is_file() && it.len() > 0) => {
                "the output is a file with content, and a backup needs a file of its own. Name the file without a redirection"
            }
            false => return Ok(Some(output)),
        };
        return Err(io::Error::other(fault));
    }
    is_pipe(path)
        .then(|| File::options().write(true).open(path))
        .transpose()
}

/// Not even `--overwrite` replaces a file that is no backup, because scripts pass it.
fn check_target(path: &Path) -> Result<(), &'static str> {
    let is_backup = || BackupFile::recognizes(path).unwrap_or(false);
    match path.metadata() {
        Ok(found) if found.len() == 0 => Ok(()),
        Ok(_) if !is_backup() => Err("it exists, and is no backup. Name another file"),
        Ok(_) | Err(_) => Ok(()),
    }
}

pub(super) async fn save(
    session: &Session,
    path: &Path,
    is_partial: bool,
    overwrites: bool,
) -> Result<Reply, Error> {
    let unwritable = |it: io::Error| failure(path, it);
    if let Some(mut stream) = open_stream(path).map_err(unwritable)? {
        // The receiver of a pipe cannot see an error, so it gets a checked backup or nothing.
        let folder = std::env::temp_dir();
        let mut file = tempfile::tempfile().map_err(|it| failure(&folder, it))?;
        let summary = download(session, (&mut file, &folder), is_partial).await?;
        file.rewind()
            .and_then(|()| io::copy(&mut file, &mut stream))
            .map_err(unwritable)?;
        if stream.metadata().is_ok_and(|it| it.is_file()) {
            stream.sync().map_err(unwritable)?;
        }
        return Ok(describe(session, "", &summary));
    }
    until_signal(replace(session, path, is_partial, overwrites)).await
}

/// Ends the process at SIGINT or SIGTERM, but drops `work` first, which removes its temporary file.
async fn until_signal(work: impl Future<Output = Result<Reply, Error>>) -> Result<Reply, Error> {
    let failed = |it| Error::new(ErrorKind::Failed, format!("cannot wait for signals: {it}"));
    let mut interrupted = signals::interrupt().map_err(failed)?;
    let mut terminated = signals::terminate().map_err(failed)?;
    // Shells report 128 plus the number of the signal.
    let code = tokio::select! {
        result = work => return result,
        _ = interrupted.recv() => 130,
        _ = terminated.recv() => 143,
    };
    remark("error: a signal has ended the backup. No file was changed");
    // The runtime would wait for the answer to a prompt.
    std::process::exit(code)
}

async fn replace(
    session: &Session,
    path: &Path,
    is_partial: bool,
    overwrites: bool,
) -> Result<Reply, Error> {
    let mut new = NewBackup::create(path).map_err(Error::invalid)?;
    check_target(path).map_err(|it| failure(path, it))?;
    let summary = download(session, (new.file(), path), is_partial).await?;
    match (!overwrites).then(|| summary.may_replace(path)) {
        Some(Err(BackupError::Protected(reason))) => {
            remark(&format!("{reason}. The new backup has {summary}."));
            if !matches!(spawn_blocking(ask).await, Ok(Ok(()))) {
                return Err(Error::new(
                    ErrorKind::Conflict,
                    format!("{reason}, and stays. Name another file, or pass --overwrite"),
                ));
            }
        }
        checked => drop(checked.transpose().map_err(Error::invalid)?),
    }
    new.complete().map_err(|it| failure(path, it))?;
    Ok(describe(session, "", &summary))
}

/// Receives and checks a backup. Errors of the file name `path`.
async fn download(
    session: &Session,
    (file, path): (&mut File, &Path),
    is_partial: bool,
) -> Result<BackupSummary, Error> {
    let unwritable = |it: io::Error| failure(path, it);
    let call = Call::new(Method::GET, &format!("backup?partial={is_partial}"), None);
    let mut body = session
        .first_response(&call, || Ok(call.request(true)))
        .await?
        .into_body();
    let (mut bytes, mut progress) = (0, Progress(Instant::now()));
    let incomplete = |it| {
        Error::unavailable(format!(
            "the backup is incomplete, and the log of the host may name the cause: {it}"
        ))
    };
    while let Some(frame) = tokio::time::timeout(SILENCE, body.frame())
        .await
        .map_err(|it| incomplete(broken(&it)))?
    {
        let chunk = frame
            .map_err(|it| incomplete(broken(&it)))?
            .into_data()
            .unwrap_or_default();
        file.write_all(&chunk).map_err(unwritable)?;
        bytes += chunk.len();
        progress.show(|| format!("{} MiB saved", bytes >> 20));
    }
    file.rewind().map_err(unwritable)?;
    BackupSummary::check(file).map_err(|it| failure(path, it))
}

pub(super) fn inspect(session: &Session, path: &Path) -> Result<Reply, Error> {
    if !path.is_dir() {
        let backup = BackupFile::open(path).map_err(Error::invalid)?;
        let line = |group: &GroupBackup| match group.name.as_ref().zip(group.kind.as_ref()) {
            Some((name, kind)) => format!(
                "group {name:?} of the kind {kind:?}: {} bytes{}\n",
                group.size_bytes,
                if group.is_inert { ", inert" } else { "" }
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

pub(super) async fn restore(session: &Session, given: Restore) -> Result<Reply, Error> {
    let backup = Arc::new(BackupFile::open(&given.file).map_err(Error::invalid)?);
    let unknown = || {
        failure(
            &given.file,
            "it has no such placed group. `inspect` lists its groups",
        )
    };
    let only = given
        .group
        .as_ref()
        .map(|it| backup.summary().group(it).ok_or_else(unknown));
    let only = only.transpose()?.map(|it| it.id);
    if only.is_none() {
        remark(
            "Only placed groups are restored. If other groups have data, start a new cluster with `PROGRAM SETTINGS --restore FILE`.",
        );
    }
    if given.new_name.is_some() && given.new_name != given.group {
        remark("The copy runs no timers and no effects until `almadiactl group activate`.");
    } else if !given.inert {
        remark(
            "Restored groups run their timers and their pending effects, even those that have run since the backup. A copy for inspection needs --inert.",
        );
    }
    let mut path = format!(
        "restore?skip_existing={}&inert={}",
        given.skip_existing, given.inert
    );
    path.extend(given.group.map(|it| format!("&group={}", escape(&it))));
    path.extend(given.new_name.map(|it| format!("&as={}", escape(&it))));
    path.extend(given.replicas.map(|it| format!("&replicas={it}")));
    let call = Call::new(Method::POST, &path, None).once();
    let restored = session
        .upload(&call, &given.file, move |out| {
            backup.copy_to(only, out).map_err(io::Error::other)
        })
        .await;
    if restored.as_ref().is_err_and(Error::may_be_applied) {
        remark(
            "If `almadiactl health` shows an unfinished restore, repeat this command to continue it.",
        );
    }
    restored.map_err(|error| match error.kind() == ErrorKind::NotFound {
        true => Error::new(ErrorKind::Conflict, "the host lacks this route. Check --url. Upgrade the hosts, or use the almadiactl of their release"),
        false => error,
    })
}

pub(super) async fn abandon(session: &Session) -> Result<Reply, Error> {
    let report = session
        .value(&Call::new(Method::GET, "groups", None))
        .await?;
    let names = report["restoring"]
        .as_array()
        .map_or(&[][..], Vec::as_slice);
    if names.is_empty() && report["is_current"] == true {
        return Ok(session.reply(&json!({ "abandoned": 0 }), "no restore is unfinished"));
    }
    let (count, first) = (names.len(), json!(names[..names.len().min(10)]));
    session.confirm(&format!(
        "{count} groups will be missing, beginning with {first}. The complete ones stay."
    ))?;
    session
        .on_any(&Call::new(Method::POST, "restore/abandon", Some(json!({}))))
        .await
}

/// Creates a group from the backup of one group.
pub(super) async fn upload(
    session: &Session,
    file: &Path,
    (kind, name): (&str, &str),
    policy: &Policy,
) -> Result<Reply, Error> {
    let (group, kind, (field, number)) = (escape(name), escape(kind), policy.number());
    let mut path = format!("groups/{group}/restore?kind={kind}&{field}={number}");
    path.extend(
        policy
            .leader_zone
            .iter()
            .map(|it| format!("&leader_zone={}", escape(it))),
    );
    let call = Call::new(Method::POST, &path, None).once();
    if file.metadata().map_err(|it| failure(file, it))?.is_dir() {
        return Err(failure(file, "it is a folder. Name the file of a backup"));
    }
    let source = file.to_owned();
    session
        .upload(&call, file, move |out| {
            io::copy(&mut File::open(source)?, out).map(drop)
        })
        .await
}

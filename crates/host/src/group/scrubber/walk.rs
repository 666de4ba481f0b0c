//! The job that reads the stored files one after the other, and decides whether they are damaged.
//!
//! It reads what a start or another host would need: the small files, the log, and each snapshot to
//! which the log refers. A start ignores a damaged provisional snapshot, so these are not read.
//!
//! The small files are `end`, with the extent of the log, and `groups`, with a long list of groups.
//! `step_bytes` is the usual work of one job.

use std::io::{self, Read};
use std::sync::Arc;

use almadia::LogId;

use crate::files::{AnyFiles, File, Files};
use crate::log::{END_FILE, FileCheck, FileId, GroupId, GroupLog};
use crate::machine::GroupFile;
use crate::machine::state::check_identity;
use crate::membership::FIRST_GROUP;
use crate::snapshots::{self, CHUNK_BYTES, Snapshots, is_permanent};
use crate::storage::{LogWriter, Storage, snapshot_id};
use crate::tuning::{SCRUB_ATTEMPTS, SCRUB_FILES, SCRUB_GROUPS, SCRUB_HEAD_BYTES};

/// A stored file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum StoredFile {
    End,
    Groups,
    Log(FileId),
    Snapshot(GroupId, LogId),
}

impl StoredFile {
    pub(super) fn name(self) -> String {
        match self {
            Self::End => END_FILE.to_owned(),
            Self::Groups => GroupFile::NAME.to_owned(),
            Self::Log(file) => file.name(),
            Self::Snapshot(group, last) => snapshots::name_of(group, last),
        }
    }
}

#[derive(Default)]
pub(super) struct ScrubReport {
    pub(super) read_bytes: u64,
    /// Also counts the work for each file and for each group.
    pub(super) cost_bytes: u64,
    pub(super) damaged: Vec<(StoredFile, String)>,
    pub(super) stop: Stop,
}

/// Why a job has ended.
#[derive(Default)]
pub(super) enum Stop {
    #[default]
    Limit,
    /// It has read the last file.
    End,
    /// The disk has returned an error, so the next job retries the read. Contains the error if
    /// other files cannot be read either.
    Error(Option<String>),
}

enum WalkPosition {
    End,
    Groups,
    Log(FileCheck),
    /// The file stays open, because a new snapshot with other bytes can get its name.
    Snapshot(GroupId, LogId, Option<Box<dyn Read + Send>>),
    /// The search for a snapshot continues after this group.
    After(GroupId),
}

pub(super) struct ScrubWalk {
    writer: Arc<LogWriter>,
    log: GroupLog<AnyFiles>,
    snapshots: Arc<Snapshots<AnyFiles>>,
    group_file: Arc<GroupFile>,
    step_bytes: u64,
    position: WalkPosition,
    /// The number of jobs in a row that could not read at this position, although the disk works.
    failures: u8,
}

impl ScrubWalk {
    pub(super) fn new(storage: &Storage, group_file: Arc<GroupFile>, step_bytes: u64) -> Self {
        Self {
            writer: Arc::clone(&storage.writer),
            log: storage.log(FIRST_GROUP),
            snapshots: Arc::clone(&storage.snapshots),
            group_file,
            step_bytes,
            position: WalkPosition::End,
            failures: 0,
        }
    }

    /// Checks about `max_bytes` from the current position on. Stops early at the end of a pass, or
    /// at a read error that has to be retried.
    pub(super) fn step(&mut self, max_bytes: u64) -> ScrubReport {
        let mut report = ScrubReport::default();
        while report.cost_bytes < max_bytes && matches!(report.stop, Stop::Limit) {
            let mut read_bytes = 0;
            let result = self.read(max_bytes - report.cost_bytes, &mut read_bytes);
            report.read_bytes += read_bytes;
            // Small files and groups without a snapshot have a minimum cost. So a usual job visits
            // at most `SCRUB_FILES` or `SCRUB_GROUPS` of them.
            report.cost_bytes += if matches!(self.position, WalkPosition::After(_)) {
                self.step_bytes.div_ceil(SCRUB_GROUPS)
            } else {
                read_bytes.max(self.step_bytes / SCRUB_FILES)
            };
            if let Some(stop) = result.as_ref().err().and_then(|it| self.retry(it)) {
                report.stop = stop;
                break;
            }
            self.failures = 0;
            match result {
                Ok(false) => continue,
                Ok(true) => {}
                Err(error) => report.damaged.extend(self.confirm(&error)),
            }
            if !self.advance() {
                report.stop = Stop::End;
            }
        }
        report
    }

    /// Reads and checks the next part of the current file, and counts it in `read_bytes`. Returns
    /// whether the file has ended.
    fn read(&mut self, max_bytes: u64, read_bytes: &mut u64) -> io::Result<bool> {
        match &mut self.position {
            WalkPosition::End => self.writer.log().check_end_file().map(|()| true),
            WalkPosition::Groups => {
                *read_bytes = self.group_file.check()?;
                Ok(true)
            }
            WalkPosition::Log(check) => check.step(self.snapshots.files(), max_bytes, read_bytes),
            WalkPosition::Snapshot(group, last, reader) => {
                // The group has got another snapshot meanwhile, so this one no longer matters.
                if snapshot_id(&self.log.other(*group)) != Some(*last) {
                    return Ok(true);
                }
                let reader = match reader {
                    Some(reader) => reader,
                    None => {
                        let mut file = self.snapshots.read_from_disk(*group, *last)?;
                        let mut head = file.by_ref().take(SCRUB_HEAD_BYTES);
                        let checked = check_identity(&mut head, *group, *last);
                        *read_bytes = SCRUB_HEAD_BYTES - head.limit();
                        checked?;
                        reader.insert(Box::new(file))
                    }
                };
                let mut chunk = vec![0; CHUNK_BYTES.min(max_bytes as usize)];
                let length = reader.read(&mut chunk)?;
                *read_bytes += length as u64;
                // Only the read at the end compares the checksum.
                Ok(length < chunk.len() && reader.read(&mut chunk)? == 0)
            }
            WalkPosition::After(_) => Ok(true),
        }
    }

    /// Decides whether the next job retries a failed read. Returns `Some` with the reason to end
    /// this job if so, and `None` if the file counts as damaged.
    ///
    /// A file is damaged after a permanent error, or after `SCRUB_ATTEMPTS` failed attempts. A bad
    /// sector causes the same error as a disk that fails for a while, so an attempt counts only if
    /// another file can be read. If none can, the result contains a message for the status.
    fn retry(&mut self, error: &io::Error) -> Option<Stop> {
        if is_permanent(error) || error.kind() == io::ErrorKind::UnexpectedEof {
            return None;
        }
        let files = self.snapshots.files();
        let names = self.writer.log().some_names();
        let can_read = |name: &String| files.open(name).and_then(|it| it.read_at(&mut [0], 0));
        let does_disk_work = names.iter().any(|name| can_read(name).is_ok());
        planted!(ReadErrorIsDamage => let does_disk_work = true);
        if !does_disk_work {
            self.failures = 0;
            return Some(Stop::Error(Some(format!("no file can be read: {error}"))));
        }
        self.failures += 1;
        (self.failures < SCRUB_ATTEMPTS).then_some(Stop::Error(None))
    }

    /// Returns the current file and its damage, unless the host no longer needs the file, or has
    /// replaced it at once. For the two small files, this call itself writes the replacement from
    /// memory.
    fn confirm(&self, error: &io::Error) -> Option<(StoredFile, String)> {
        let is_missing = error.kind() == io::ErrorKind::NotFound;
        let (subject, is_needed) = match self.position {
            WalkPosition::End => {
                let replaced = self.writer.log().replace_end_file();
                (StoredFile::End, stays(StoredFile::End, error, replaced))
            }
            WalkPosition::Groups => {
                let replaced = self.group_file.replace();
                (
                    StoredFile::Groups,
                    stays(StoredFile::Groups, error, replaced),
                )
            }
            // The writer notices a missing file by itself.
            WalkPosition::Log(FileCheck { id, .. }) => {
                // The lock waits for a cleaning that is replacing the file.
                let _log = self.writer.log();
                (StoredFile::Log(id), !is_missing && self.log.has_file(id))
            }
            WalkPosition::Snapshot(group, last, _) => {
                let is_needed = snapshot_id(&self.log.other(group)) == Some(last);
                (StoredFile::Snapshot(group, last), is_needed)
            }
            WalkPosition::After(_) => return None,
        };
        is_needed.then(|| (subject, describe(subject, error)))
    }

    /// Moves to the next file. Returns false if the pass is complete, and the position is at the
    /// first file again.
    fn advance(&mut self) -> bool {
        let log_after = |id| {
            let check = self.writer.log().check_after(id);
            check.map_or(WalkPosition::After(GroupId(0)), WalkPosition::Log)
        };
        self.position = match self.position {
            WalkPosition::End => WalkPosition::Groups,
            WalkPosition::Groups => log_after(FileId::default()),
            WalkPosition::Log(FileCheck { id, .. }) => log_after(id),
            WalkPosition::Snapshot(group, ..) | WalkPosition::After(group) => {
                match self.log.after(group).map(|it| (it.id(), snapshot_id(&it))) {
                    Some((group, Some(last))) => WalkPosition::Snapshot(group, last, None),
                    Some((group, None)) => WalkPosition::After(group),
                    None => WalkPosition::End,
                }
            }
        };
        !matches!(self.position, WalkPosition::End)
    }
}

/// Returns whether a small file stays damaged, because the attempt to replace it has failed.
/// `replaced` is the result of that attempt. After a success, this logs and counts the original
/// damage, which `error` describes.
fn stays(subject: StoredFile, error: &io::Error, replaced: io::Result<()>) -> bool {
    if replaced.is_ok() {
        let file = subject.name();
        let error = describe(subject, error);
        tracing::warn!(file, error, "a damaged file was replaced");
        metrics::counter!("almadia_damaged_files").increment(1);
    }
    replaced.is_err()
}

/// Returns the text with which the status and the log describe the damage of a file.
fn describe(subject: StoredFile, error: &io::Error) -> String {
    match (error.kind(), subject) {
        (io::ErrorKind::NotFound, _) => "it is missing".to_owned(),
        (io::ErrorKind::UnexpectedEof, _) => "it is too short".to_owned(),
        (io::ErrorKind::InvalidData, StoredFile::Snapshot(..)) => {
            "it was changed or cut".to_owned()
        }
        _ => error.to_string(),
    }
}

//! The job that writes a copy of a state into a snapshot file.
//!
//! It works in steps, and returns to the engine after each of them. So the engine sees its
//! progress, and can make it pause. Only the [stream](super::streaming) of a large service is one
//! long step.

use std::io::{self, Cursor, Read};
use std::sync::Arc;

use almadia::Snapshot;

use super::history::ServiceHistory;
use super::losses::{LossRecord, LossSummary, ReplacementReasons};
use super::shared::StateCopy;
use super::streaming::{SnapshotPacer, ToFile};
use super::{EncodingFlaw, EncodingMonitor};
use crate::files::AnyFiles;
use crate::log::GroupId;
use crate::membership::CATALOG;
use crate::snapshots::{CHUNK_BYTES, Partial, Snapshots, WithChecksum, Writing};

const FIRST_CHUNK_BYTES: u64 = 16 << 10;

/// A saved state. Unless it is provisional, it replaces all log entries up to its position.
pub(crate) enum Saved {
    /// The state is in a snapshot file.
    File(Snapshot),
    /// The state machine has stored the state on its own disk.
    OnDisk(Snapshot),
    /// The state is in a file that only this program reads, because the replica keeps its
    /// [history](super::history).
    Provisional,
}

/// A copy that is not written completely yet. Dropping it removes its file.
pub(crate) struct Saving {
    snapshot: Snapshot,
    content: WithChecksum<Box<dyn Read + Send>>,
    /// `None` before the first step.
    file: Option<(Partial<AnyFiles>, Writing)>,
    service: Option<ServiceSave>,
    monitor: Arc<EncodingMonitor>,
}

struct ServiceSave {
    history: ServiceHistory,
    summary: LossSummary,
    reasons: ReplacementReasons,
    monitor: Arc<EncodingMonitor>,
}

pub(crate) enum SaveStep {
    Unfinished(Box<Saving>),
    Finished(Saved),
}

impl Saving {
    /// Prepares to write a copy of a state. For a service, `service` contains its history, and the
    /// values that the copy lacks. If the history has to stay, the file becomes a provisional
    /// snapshot, which begins with a preface. `reasons` contains the reasons for which the history
    /// may be replaced early.
    pub(super) fn new(
        (snapshot, mut content): StateCopy,
        service: Option<(ServiceHistory, LossRecord)>,
        reasons: ReplacementReasons,
        monitor: Arc<EncodingMonitor>,
    ) -> Box<Self> {
        let mut of_service = None;
        if let Some((history, record)) = service {
            let summary = record.summary;
            if summary.keeps_history(reasons) {
                content = Box::new(
                    Cursor::new(ServiceHistory::preface(&snapshot, record)).chain(content),
                );
            }
            of_service = Some(ServiceSave {
                history,
                summary,
                reasons,
                monitor: Arc::clone(&monitor),
            });
        }
        Box::new(Self {
            snapshot,
            content: WithChecksum::new(content),
            file: None,
            service: of_service,
            monitor,
        })
    }

    /// Writes until the next fsync of the file, or for about a tick. At the end of the content,
    /// gives the file its final name. `check_running` fails when the group stops.
    pub(crate) fn step(
        mut self: Box<Self>,
        (group, snapshots): (GroupId, &Snapshots<AnyFiles>),
        pace: &SnapshotPacer<'_>,
        check_running: &dyn Fn() -> io::Result<()>,
    ) -> io::Result<SaveStep> {
        check_running()?;
        let start = (pace.now)();
        let is_over = || check_running().is_err() || (pace.now)() - start >= pace.tick;
        // Only the snapshot of the catalog may use the reserved disk space. The guard `writing`
        // counts this snapshot as in progress.
        let (mut file, writing) = match self.file.take() {
            Some(file) => file,
            None => (snapshots.begin_with(group == CATALOG)?, snapshots.writing()),
        };
        let end = file.size_bytes() + file.bytes_until_sync();
        let mut chunk = Vec::new();
        let mut has_ended = false;
        while !has_ended && file.size_bytes() < end {
            // Most snapshots are small.
            let size = (4 * file.size_bytes()).clamp(FIRST_CHUNK_BYTES, CHUNK_BYTES as u64);
            chunk.resize(size.min(file.bytes_until_sync()) as usize, 0);
            let mut length = 0;
            while !has_ended && length < chunk.len() {
                match self.content.read(&mut chunk[length..]) {
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                    Err(error) => {
                        // The reader of a large service fails on purpose, and leaves a stream that
                        // writes the rest. Without one, the error is real.
                        let stream = self.monitor.take_stream().ok_or(error)?;
                        file.append(&chunk[..std::mem::take(&mut length)])?;
                        let to_file = ToFile {
                            file: &mut file,
                            checksum: self.content.hasher(),
                            monitor: &self.monitor,
                            pace,
                            check_running,
                        };
                        to_file.run(stream)?;
                    }
                    Ok(read) => length += read,
                }
                has_ended = self.content.is_finished() || is_over();
            }
            file.append(&chunk[..length])?;
        }
        self.monitor.set_written(file.size_bytes());
        if !self.content.is_finished() {
            self.file = Some((file, writing));
            return Ok(SaveStep::Unfinished(self));
        }
        match self.service {
            Some(service) => service.finish(file, self.snapshot).map(SaveStep::Finished),
            None => file
                .finish(group, self.snapshot.last_included)
                .map(|()| SaveStep::Finished(Saved::File(self.snapshot))),
        }
    }
}

impl ServiceSave {
    /// Gives the complete snapshot file of a service its name. The snapshot is only provisional if
    /// the history has to stay. Otherwise it replaces the history, which is first set aside if the
    /// snapshot lacks some of its values.
    fn finish(self, file: Partial<AnyFiles>, snapshot: Snapshot) -> io::Result<Saved> {
        let history = &self.history;
        let last = snapshot.last_included;
        let group = history.log.id();
        if self.summary.keeps_history(self.reasons) {
            let id = history.provisional_id(last.index);
            file.finish(group, id)?;
            // An error does no harm, because the next snapshot also removes these files.
            drop(history.snapshots.remove_provisional(group, Some(id)));
            return Ok(Saved::Provisional);
        }
        let label = self.label()?;
        planted!(ServiceNotSetAside => let label = None::<String>);
        // The history is copied first, because the new file can have the name of the earlier one.
        if let Some(label) = label {
            history.set_aside(&label, last.index, &self.monitor)?;
        }
        file.finish(group, last)?;
        // The stored data no longer has the lost fields, so their record is cleared.
        history.losses.replaced(self.summary);
        Ok(Saved::File(snapshot))
    }

    /// Returns the beginning of the file name under which the history has to be set aside, or
    /// `None` if it needs no copy. It needs one if the program has lost values, and once for each
    /// field that changes in its encoding.
    fn label(&self) -> io::Result<Option<String>> {
        let group = self.history.log.id();
        if self.summary.needs_copy() {
            return Ok(Some(format!("before-upgrade-{group}")));
        }
        let Some(EncodingFlaw::Changes(mismatch)) = self.monitor.flaw() else {
            return Ok(None);
        };
        // A cache that is not encoded changes in each snapshot.
        let label = format!(
            "before-change-{group}-{:08x}",
            crc32fast::hash(mismatch.field.as_bytes())
        );
        if self.history.snapshots.has_set_aside(&label)? {
            return Ok(None);
        }
        Ok(Some(label))
    }
}

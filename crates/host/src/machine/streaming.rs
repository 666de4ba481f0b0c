//! The way of a large state of a service into its file.
//!
//! serde cannot pause an encoding, so a reader would need all its bytes in memory. Such a reader
//! returns an error instead, and leaves a [`SnapshotRest`] in its [`EncodingMonitor`]. The stream
//! writes the rest of the content in one call.

use std::io::{self, Read, Write};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::service::{EncodingMonitor, SnapshotRest, Spool};
use crate::files::AnyFiles;
use crate::snapshots::Partial;
use crate::tuning::{MAX_SAVE_PAUSE_TICKS, SAVE_PAUSE_FACTOR};

/// What a job that writes a snapshot can learn and do.
pub(crate) struct SnapshotPacer<'a> {
    pub(crate) tick: Duration,
    pub(crate) now: &'a dyn Fn() -> Instant,
    pub(crate) pause: &'a dyn Fn(Duration),
}

/// Returns the pause after an fsync of a snapshot, if the work since the last one has taken this
/// time. The pause leaves the disk to the writes of the log. It is a multiple of `work`, with an
/// upper limit in ticks.
pub(crate) fn pause_after(work: Duration, tick: Duration) -> Duration {
    work.mul_f64(SAVE_PAUSE_FACTOR)
        .min(MAX_SAVE_PAUSE_TICKS * tick)
}

pub(super) struct ToFile<'a> {
    pub(super) file: &'a mut Partial<AnyFiles>,
    pub(super) checksum: &'a mut crc32fast::Hasher,
    pub(super) monitor: &'a EncodingMonitor,
    pub(super) pace: &'a SnapshotPacer<'a>,
    pub(super) check_running: &'a dyn Fn() -> io::Result<()>,
}

struct FileSpool<'a> {
    to: ToFile<'a>,
    start: u64,
    /// The position of the next read.
    offset: u64,
    paused_at: Instant,
    /// The first error of the disk. It says nothing about the state.
    error: Option<io::Error>,
}

impl ToFile<'_> {
    /// Lets `stream` write the rest of the snapshot into the file. An error of the disk takes
    /// precedence, and does not count as a flaw of the state.
    pub(super) fn run(self, stream: SnapshotRest) -> io::Result<()> {
        let start = self.file.size_bytes();
        let paused_at = (self.pace.now)();
        let mut spool = FileSpool {
            to: self,
            start,
            offset: start,
            paused_at,
            error: None,
        };
        let monitor = spool.to.monitor;
        let result = stream(&mut spool, monitor);
        let Some(error) = spool.error else {
            return result;
        };
        monitor.set_flaw(None);
        Err(error)
    }
}

impl FileSpool<'_> {
    /// Runs an operation on the file, unless an earlier one has failed or the group is stopping.
    /// Keeps the first real error for `ToFile::run`, and returns only a placeholder to the encoder.
    fn attempt<T>(&mut self, work: impl FnOnce(&mut Self) -> io::Result<T>) -> io::Result<T> {
        if self.error.is_none() {
            match (self.to.check_running)().and_then(|()| work(self)) {
                Ok(value) => return Ok(value),
                Err(error) => self.error = Some(error),
            }
        }
        Err(io::ErrorKind::Other.into())
    }
}

impl Write for FileSpool<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.attempt(|Self { to, paused_at, .. }| {
            // `append` calls fsync after each fixed number of bytes. A write ends there, so that it
            // can then pause for the log.
            let until_sync = to.file.bytes_until_sync();
            let chunk = &bytes[..bytes.len().min(until_sync as usize)];
            to.file.append(chunk)?;
            to.checksum.update(chunk);
            to.monitor.set_written(to.file.size_bytes());
            if chunk.len() as u64 == until_sync {
                if to.monitor.yields.load(Ordering::Relaxed) {
                    (to.pace.pause)(pause_after((to.pace.now)() - *paused_at, to.pace.tick));
                }
                *paused_at = (to.pace.now)();
            }
            Ok(chunk.len())
        })
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Read for FileSpool<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.attempt(|Self { to, offset, .. }| {
            let length = (to.file.size_bytes() - *offset).min(buffer.len() as u64) as usize;
            to.file.read_at(&mut buffer[..length], *offset)?;
            // The encoder reads its bytes back to check them. This shows that the job does not
            // hang.
            to.monitor.steps.add();
            *offset += length as u64;
            Ok(length)
        })
    }
}

impl Spool for FileSpool<'_> {
    fn rewind(&mut self) {
        self.offset = self.start;
    }
}

//! The speed at which a copy of a state is written.
//!
//! A large snapshot would take the whole disk, and the writes of the log would wait behind it. So it pauses between its steps, as long
//! as the engine says that the log is in use and has room.

use std::io::{self, Read};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use crate::snapshots::SYNC_BYTES;

/// A pause takes this many times as long as the step before it.
const PAUSE_FACTOR: f64 = 1.5;
/// A slow state machine does not occupy the disk, so longer pauses would not help.
const MAX_PAUSE: Duration = Duration::from_millis(100);

/// The time of a job.
#[derive(Clone, Copy)]
pub(super) struct Timer<'a> {
    pub(super) now: &'a dyn Fn() -> Instant,
    pub(super) pause: &'a dyn Fn(Duration),
}

/// What the engine and the job that writes a copy tell each other.
#[derive(Default)]
pub(super) struct Saving {
    /// Increases while a copy is written, by about its size.
    read_bytes: AtomicU64,
    yields: AtomicBool,
}

impl Saving {
    pub(super) fn read_bytes(&self) -> u64 {
        self.read_bytes.load(Relaxed)
    }

    pub(super) fn set_yielding(&self, yields: bool) {
        self.yields.store(yields, Relaxed);
    }

    /// Returns a reader that makes the pauses. It fails as soon as the group stops.
    pub(super) fn reader<'a>(
        &'a self,
        content: Box<dyn Read + Send>,
        is_stopped: &'a AtomicBool,
        timer: Timer<'a>,
    ) -> impl Read + 'a {
        Reader {
            content,
            saving: self,
            is_stopped,
            timer,
            step_bytes: 0,
            step_start: None,
        }
    }
}

struct Reader<'a> {
    content: Box<dyn Read + Send>,
    saving: &'a Saving,
    is_stopped: &'a AtomicBool,
    timer: Timer<'a>,
    step_bytes: u64,
    /// `None` in the first step. Most snapshots have only this one.
    step_start: Option<Instant>,
}

impl Read for Reader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.step_bytes >= SYNC_BYTES {
            if let Some(start) = self.step_start.filter(|_| self.saving.yields.load(Relaxed)) {
                let pause = ((self.timer.now)() - start).mul_f64(PAUSE_FACTOR);
                (self.timer.pause)(pause.min(MAX_PAUSE));
            }
            self.step_bytes %= SYNC_BYTES;
            self.step_start = Some((self.timer.now)());
        }
        self.saving.read_bytes.fetch_add(1, Relaxed);
        if self.is_stopped.load(Relaxed) {
            return Err(io::Error::other("the group is stopping"));
        }
        let length = self.content.read(buffer)?;
        self.step_bytes += length as u64;
        self.saving.read_bytes.fetch_add(length as u64, Relaxed);
        Ok(length)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};

    use super::*;

    #[test]
    fn a_large_copy_pauses_while_it_has_to_yield() {
        let (now, pauses) = (Cell::new(Instant::now()), RefCell::new(Vec::new()));
        let timer = Timer {
            now: &|| now.get(),
            pause: &|time| {
                now.set(now.get() + time);
                pauses.borrow_mut().push(time.as_millis());
            },
        };
        let (saving, is_stopped) = (Saving::default(), AtomicBool::new(false));
        let mut reader = saving.reader(Box::new(io::repeat(0)), &is_stopped, timer);
        let mut step = vec![0; SYNC_BYTES as usize];
        for (millis, yields) in [(8, true), (10, true), (20, true), (30, false), (900, true)] {
            reader.read_exact(&mut step).unwrap();
            now.set(now.get() + Duration::from_millis(millis));
            saving.set_yielding(yields);
        }
        is_stopped.store(true, Relaxed);
        assert!(reader.read(&mut step).is_err());
        assert_eq!(pauses.take(), [15, 30, 100]);
    }
}

//! The finite speed of a machine. A job counts its work here, and the cluster then lets that time
//! pass before it reports the results.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// All times are microseconds. By default, work takes no time.
#[derive(Debug, Default)]
pub(crate) struct Speed {
    /// The time of one command. Usually all groups share one processor.
    pub(crate) command_time: AtomicU64,
    /// The time of an fsync, and of writing one KiB.
    pub(crate) sync_time: AtomicU64,
    pub(crate) kibibyte_time: AtomicU64,
    /// The time that the current job has needed.
    pub(crate) spent: AtomicU64,
}

impl Speed {
    pub(super) fn spend(&self, time: u64) {
        self.spent.fetch_add(time, Relaxed);
    }

    pub(super) fn apply(&self, commands: usize) {
        self.spend(commands as u64 * self.command_time.load(Relaxed));
    }

    pub(crate) fn sync(&self) {
        self.spent.fetch_add(self.sync_time.load(Relaxed), Relaxed);
    }

    pub(crate) fn write(&self, bytes: &[u8]) {
        self.spent.fetch_add(
            bytes.len() as u64 * self.kibibyte_time.load(Relaxed) / 1024,
            Relaxed,
        );
    }

    pub(crate) fn end_limits(&self) {
        for time in [&self.command_time, &self.sync_time, &self.kibibyte_time] {
            time.store(0, Relaxed);
        }
    }
}

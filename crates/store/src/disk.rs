//! The free space on the disk of a node.
//!
//! Owns the decision whether the disk has enough free space to accept the writes of clients. Part
//! of the space is reserved for necessary work: elections, checkpoints, and making the log smaller.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use nix::sys::statvfs::statvfs;

/// The time between two checks of the free space while there is plenty of it.
const SELDOM: Duration = Duration::from_secs(1);
/// The time between two checks of the free space while there is little of it.
const OFTEN: Duration = Duration::from_millis(100);
/// If the free space is less than `LITTLE` times the reserve, the node checks the free space more
/// often.
const LITTLE: u64 = 8;

/// Measures the free space on the disk that contains this file or directory, in bytes.
///
/// # Errors
///
/// If the disk cannot be read.
pub(crate) fn free_bytes(path: &Path) -> io::Result<u64> {
    let space = statvfs(path)?;
    Ok(product(space.blocks_available(), space.fragment_size()))
}

/// The sizes of these numbers depend on the platform.
fn product(blocks: impl Into<u64>, block_bytes: impl Into<u64>) -> u64 {
    blocks.into().saturating_mul(block_bytes.into())
}

/// The free space on a disk.
#[derive(Debug)]
pub(crate) struct Disk {
    node: u64,
    directory: PathBuf,
    reserve: u64,
    free: AtomicU64,
    /// If the last attempt to write the node's state failed for lack of space: the free space that
    /// this write needs, in bytes. Otherwise: zero.
    needed: AtomicU64,
}

impl Disk {
    /// Measures the free space on the disk that contains the directory of a node. While less than
    /// `reserve` bytes are free, the node refuses the writes of clients.
    ///
    /// # Errors
    ///
    /// If the disk cannot be read.
    pub(crate) fn open(node: u64, directory: &Path, reserve: u64) -> io::Result<Arc<Self>> {
        let disk = Self {
            node,
            directory: directory.to_owned(),
            reserve,
            free: AtomicU64::new(u64::MAX),
            needed: AtomicU64::new(0),
        };
        disk.look()?;
        Ok(Arc::new(disk))
    }

    /// Measures the free space regularly, as long as the node runs.
    pub(crate) async fn watch(self: Arc<Self>) {
        loop {
            let is_little = self.free_bytes() < self.reserve.saturating_mul(LITTLE);
            tokio::time::sleep(if is_little { OFTEN } else { SELDOM }).await;
            let disk = Arc::clone(&self);
            // If the disk hangs, the check blocks only its own thread, and no other task.
            drop(tokio::task::spawn_blocking(move || disk.look()).await);
        }
    }

    fn look(&self) -> io::Result<()> {
        let free = free_bytes(&self.directory)?;
        self.change(|| self.free.store(free, Ordering::Relaxed));
        Ok(())
    }

    /// Calls `change`, which updates `free` or `needed`. Logs a message if the node then begins to
    /// refuse the writes of clients, or accepts them again.
    fn change(&self, change: impl FnOnce()) {
        let was_full = self.why_full().is_some();
        change();
        match (was_full, self.why_full()) {
            (false, Some(reason)) => tracing::error!("{reason}"),
            (true, None) => tracing::info!("the disk has free space again"),
            (true, Some(_)) | (false, None) => {}
        }
    }

    /// Stores how much free space the node needs to write its state, in bytes. The caller passes 0
    /// if the last attempt to write the state did not fail for lack of space.
    ///
    /// While the value is not 0, the node refuses the writes of clients. They would make the log
    /// grow, and the node can make its log smaller only after it has written its state.
    pub(crate) fn set_needed(&self, bytes: u64) {
        self.change(|| self.needed.store(bytes, Ordering::Relaxed));
    }

    /// Returns the free space at the last check, in bytes.
    pub(crate) fn free_bytes(&self) -> u64 {
        self.free.load(Ordering::Relaxed)
    }

    /// Returns the reason why the node refuses writes, or `None` if the disk has enough free space.
    pub(crate) fn why_full(&self) -> Option<String> {
        let needed = self.needed.load(Ordering::Relaxed);
        if self.free_bytes() < self.reserve {
            return Some(self.describe());
        }
        let needs = || format!("the node needs {} KiB to write its state", needed >> 10);
        (needed > 0).then(|| self.full(&needs()))
    }

    /// Returns the error message for a disk on which less than the reserve is free.
    pub(crate) fn describe(&self) -> String {
        let reserve = self.reserve >> 10;
        self.full(&format!(
            "the node reserves {reserve} KiB (`--reserve-bytes`)"
        ))
    }

    fn full(&self, reason: &str) -> String {
        format!(
            "the disk of node {} is full: {} KiB are free in {}, but {reason}; it rejects writes, but still answers reads; make \
             room",
            self.node,
            self.free_bytes() >> 10,
            self.directory.display(),
        )
    }
}

//! Reserved disk space, which the log uses when the disk is full.
//!
//! The reserve is a file with the size of a log file. If the disk has no space for the next log
//! file, the reserve becomes this file. So a node with a full disk can still store its votes and
//! compact its log.

use std::io;

use super::{Log, NEW};
use crate::files::{File, Files};

/// The name of the reserve file.
pub(super) const RESERVE: &str = "reserve";

/// A log on a full disk takes free space until it has this number of bytes left, or a quarter of
/// the reserve.
const REFILL_BYTES: u64 = 1 << 20;

impl<F: Files> Log<F> {
    /// Returns whether the log considers the disk full. This is the case while there is no reserve
    /// file. Either the log has used this file, or there was too little space to create it.
    ///
    /// While the disk is full, write as little as possible, because the log has at most the space
    /// of one log file left. When the disk has free space again, [`reserve`](Self::reserve) creates
    /// a new reserve file.
    #[must_use]
    pub const fn is_disk_full(&self) -> bool {
        !self.has_reserve
    }

    /// Creates the reserve file if it does not exist. Does nothing if the disk has too little free
    /// space.
    pub fn reserve(&mut self) {
        if self.has_reserve {
            return;
        }
        let create = || {
            let file = self.files.create(RESERVE)?;
            file.allocate(self.reserve_bytes())?;
            file.sync()?;
            self.files.sync_names()
        };
        if create().is_ok() {
            self.has_reserve = true;
            // Writes to the space of a used reserve can be slower, so the next write begins a new
            // segment.
            self.open = None;
        } else {
            // An incomplete reserve may have taken the last space. If the file was never created,
            // removing it fails.
            drop(self.files.remove(RESERVE));
        }
    }

    /// Returns the number of bytes that the log can write without further disk space, and without a
    /// reserve file.
    #[doc(hidden)]
    pub fn left_bytes(&self) -> u64 {
        let open = self.open.as_ref();
        open.map_or(0, |it| it.allocated.saturating_sub(it.end))
    }

    /// Appends zeros to the current log file if the disk is full, and the file's space is nearly used
    /// up. Otherwise snapshots would take all the space that the removal of old log files has
    /// freed. A failed write is ignored.
    #[doc(hidden)]
    pub fn extend_on_full_disk(&mut self) {
        let wanted = REFILL_BYTES.min(self.reserve_bytes() / 4);
        let lacking = wanted.saturating_sub(self.left_bytes());
        if lacking == 0 || !self.is_disk_full() {
            return;
        }
        if let Some(open) = &mut self.open {
            let zeros = vec![0; lacking as usize];
            let start = open.allocated.max(open.end);
            if open.file.write_at(&zeros, start).is_ok() {
                open.allocated = start + lacking;
                self.sizes.insert(open.header.number, open.allocated);
            }
        }
    }

    /// Checks whether an earlier process has left a complete reserve file. Stores the result in
    /// `has_reserve`.
    pub(super) fn find_reserve(&mut self) -> io::Result<()> {
        if self.files.names()?.iter().any(|name| name == RESERVE) {
            let file = self.files.open(RESERVE)?;
            self.has_reserve = file.size_bytes()? == self.reserve_bytes();
            // A sparse copy has the size of the reserve, but not its space. On some file systems,
            // each reserve looks so. A failure must not keep such a log from opening.
            if self.has_reserve && file.is_sparse() {
                let allocated = file.allocate(self.reserve_bytes());
                drop(allocated.and_then(|()| file.sync()));
            }
        }
        Ok(())
    }

    #[doc(hidden)]
    pub const fn reserve_bytes(&self) -> u64 {
        self.options.segment_bytes
    }

    /// Makes the reserve file the next log file, and opens it. The file gets the temporary name
    /// `NEW` until its first frame is durable. From now on, the disk counts as full.
    pub(super) fn take_reserve(&mut self) -> io::Result<F::File> {
        self.has_reserve = false;
        self.files.rename(RESERVE, NEW)?;
        self.files.open(NEW)
    }
}

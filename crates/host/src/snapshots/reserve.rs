//! The files that only keep disk space for later snapshots. Does not decide which snapshot may use
//! the reserve.
//!
//! The spare file is an old snapshot, which any new one may remove if the disk is full. The reserve
//! is an allocated file for the snapshots of the catalog group.

use std::io;

use super::{Partial, SPARE, Snapshots};
use crate::log::{File, Files};

/// Unlike the spare file, this one is removed only for a snapshot that helps to free the disk.
pub(super) const RESERVE: &str = "catalog-reserve";

/// Returns whether this file is a reserve without its space, as after a sparse copy. A start
/// removes it, so that it is created again when it is needed.
pub(super) fn is_sparse(files: &impl Files, name: &str) -> bool {
    name == RESERVE && files.open(name).is_ok_and(|it| it.is_sparse())
}

impl<F: Files> Snapshots<F> {
    /// Returns the size of a file in bytes, or 0 if it is missing or unreadable.
    fn size_of(&self, name: &str) -> u64 {
        let file = self.files.open(name);
        file.and_then(|it| it.size_bytes()).unwrap_or(0)
    }

    pub(crate) fn spare_bytes(&self) -> u64 {
        self.size_of(SPARE)
    }

    /// Creates the reserve with a size of `bytes`, unless it is already that large. After an error,
    /// removes the file.
    pub(crate) fn reserve(&self, bytes: u64) {
        let create = || self.files.create(RESERVE)?.allocate(bytes);
        if self.size_of(RESERVE) < bytes && create().is_err() {
            // An incomplete file may have taken the last space.
            drop(self.files.remove(RESERVE));
        }
    }

    /// Creates the temporary file for a new snapshot. With `has_reserve`, that snapshot may remove
    /// the reserve if the disk is full.
    pub(crate) fn begin_with(&self, has_reserve: bool) -> io::Result<Partial<F>> {
        let mut partial = self.begin()?;
        partial.has_reserve = has_reserve;
        Ok(partial)
    }
}

impl<F: Files> Partial<F> {
    /// Frees disk space for this snapshot by removing the spare file. If there is none and
    /// `has_reserve` is set, removes the reserve of the catalog. Returns false if no file was
    /// removed.
    pub(super) fn make_room(&mut self) -> bool {
        let files = &self.snapshots.files;
        files.remove(SPARE).is_ok()
            || std::mem::take(&mut self.has_reserve) && files.remove(RESERVE).is_ok()
    }
}

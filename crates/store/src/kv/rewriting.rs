//! How the file of a map is created, replaced, and removed.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::{fs, io};

use super::checked::sums_path;
use super::{END, Filling, Kv, Layers, stored_bytes};

fn successor(path: &Path) -> PathBuf {
    path.with_extension("new.part")
}

fn remove_pair(path: &Path) -> io::Result<()> {
    // Checksums without a database would count as damage.
    [&sums_path(path), path]
        .into_iter()
        .try_for_each(|file| match fs::remove_file(file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        })
}

pub(super) fn remove_successor(path: &Path) -> io::Result<()> {
    remove_pair(&successor(path))
}

/// Removes all files of a closed map.
pub(crate) fn remove_files(path: &Path) -> io::Result<()> {
    remove_successor(path)?;
    remove_pair(path)
}

impl Kv {
    /// Creates an empty map, unless its file or its checksums exist. The file gets its name only
    /// when it is complete. Otherwise a full disk or a crash would leave a file that looks damaged.
    pub(super) fn create_if_missing(path: &Path) -> io::Result<()> {
        if path.try_exists()? || sums_path(path).try_exists()? {
            return Ok(());
        }
        let new = successor(path);
        remove_pair(&new)?;
        drop(Self::open_in_place(&new, 0)?);
        // After a crash, checksums without their file would look damaged too. The next opening
        // computes them.
        fs::rename(&new, path)?;
        remove_pair(&new)?;
        super::sync_name(path)
    }

    /// Replaces the content durably by the records that `fill` inserts. `fill` receives the old
    /// content. Changes during the call remain. After a crash, the file has the old or the new
    /// content.
    pub(crate) fn rewrite(
        &self,
        fill: impl FnOnce(&Layers, &mut Filling<'_, '_>) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut database = self.database.lock();
        self.check_end()?;
        let (view, path) = (self.view(), successor(&self.path));
        remove_pair(&path)?;
        Self::open_in_place(&path, self.cache_bytes)
            .and_then(|new| {
                new.change_database(|records| fill(&view, &mut Filling::new(&new, records)))
            })
            .and_then(|()| fs::rename(&path, &self.path))
            .inspect_err(|_| drop(remove_pair(&path)))?;
        // Without the new checksums, the whole file is checked when it is opened.
        drop(fs::rename(sums_path(&path), sums_path(&self.path)));
        let (opened, mut layers) = (self.reopen(), self.layers.write());
        layers.frozen.drain(..view.frozen.len());
        layers.base = opened.as_ref().ok().map(|it| Arc::clone(&it.1));
        std::mem::take(&mut layers.replaced).get_or_init(|| database.take().map(|it| it.database));
        drop((layers, view));
        self.waste.clear();
        *database = Some(opened?.0);
        self.stored
            .store(stored_bytes(&self.path)?, Ordering::Relaxed);
        Ok(())
    }

    /// Replaces the file by one with the same records.
    pub(super) fn copy_to_new_file(&self) -> io::Result<()> {
        self.rewrite(|old, new| {
            old.scan(&[], END, |key, value| new.insert(key, value).map(|()| true))
        })
    }

    /// Closes the file for good, even if other threads still have this map. Another map can then
    /// use its name.
    pub(crate) fn close(&self) {
        let mut database = self.database.lock();
        self.has_ended.store(true, Ordering::Relaxed);
        self.layers.write().base = None;
        *database = None;
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.has_ended.load(Ordering::Relaxed)
    }

    pub(super) fn check_end(&self) -> io::Result<()> {
        match self.has_ended() {
            true => Err(io::Error::other("this node no longer has the region")),
            false => Ok(()),
        }
    }
}

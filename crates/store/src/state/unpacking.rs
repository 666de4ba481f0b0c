//! Turns the backup of a cluster into the records of its regions.
//!
//! Such a backup has a state and later commands for each group. One group after the other is loaded
//! into a temporary file.

use std::collections::BTreeSet;
use std::io::{self, Cursor, Read};
use std::path::Path;
use std::sync::Arc;

use almadia_host::{BackupFile, Bytes, Command, DiskStateMachine, OnDisk};
use tempfile::TempDir;

use super::placed::{content_bounds, head_of};
use super::{Export, RegionMachine, State, read_pair};
use crate::command::Reply;
use crate::kv::Filling;
use crate::region::{KeyRange, RegionId};

/// The folder for these files in the directory of a node.
pub(crate) const UNPACKING: &str = "unpacking";

/// The records of all regions in a backup, as [`State::import`] reads them.
pub(crate) struct Unpacked {
    /// The rest of the current group, and its file.
    records: Box<dyn Read + Send>,
    current: Option<(Arc<State>, TempDir)>,
    backup: BackupFile,
    /// The groups that are left, from the last one to the next one: the id, the region, and whether
    /// it is placed.
    left: Vec<(u64, RegionId, bool)>,
    /// The regions that have a group on all nodes.
    shared: BTreeSet<RegionId>,
    done: BTreeSet<RegionId>,
    folder: TempDir,
}

/// A region in a file that is never opened again.
struct Scratch(RegionMachine);

impl DiskStateMachine for Scratch {
    type Output = Reply;

    fn apply(
        &mut self,
        commands: &[Command<'_>],
        finish: impl FnOnce(Vec<Reply>) -> Bytes,
    ) -> io::Result<()> {
        self.0.apply(commands, finish)
    }

    fn position(&self) -> io::Result<Option<Bytes>> {
        self.0.position()
    }

    fn flush(&self) -> io::Result<()> {
        Ok(())
    }

    fn snapshot(&self) -> io::Result<Box<dyn Read + Send>> {
        self.0.snapshot()
    }

    fn restore(&mut self, from: &mut dyn Read, _: &[u8]) -> io::Result<()> {
        let kv = &self.0.state.kv;
        kv.change_database(|records| {
            let mut records = Filling::new(kv, records);
            while let Some((key, value)) = read_pair(from)? {
                records.insert(&key, &value)?;
            }
            Ok(())
        })
    }
}

impl Unpacked {
    /// Creates a temporary folder in another one.
    pub(crate) fn folder_in(parent: &Path) -> io::Result<TempDir> {
        std::fs::create_dir_all(parent)?;
        TempDir::new_in(parent)
    }

    /// Removes the temporary files and folders in `parent`, and `parent` itself if it has nothing
    /// else. Remains only take space, so errors are ignored.
    pub(crate) fn remove_all_in(parent: &Path) {
        let is_random = |it: &str| it.len() == 6 && it.bytes().all(|it| it.is_ascii_alphanumeric());
        for entry in std::fs::read_dir(parent).into_iter().flatten().flatten() {
            let (name, path) = (entry.file_name(), entry.path());
            // `tempfile` chooses such names.
            if (name.to_string_lossy().strip_prefix(".tmp")).is_some_and(is_random) {
                drop(std::fs::remove_dir_all(&path).or_else(|_| std::fs::remove_file(&path)));
            }
        }
        drop(std::fs::remove_dir(parent));
    }

    /// `folder` needs room for the largest region.
    pub(crate) fn new(backup: BackupFile, folder: TempDir) -> io::Result<Self> {
        let foreign = |_| io::Error::other("the file is not a backup of almadia-store");
        let mut left = Vec::new();
        for group in &backup.summary().groups {
            let region = group.name.as_deref().map_or(Ok(group.id), str::parse);
            left.push((
                group.id,
                RegionId(region.map_err(foreign)?),
                group.name.is_some(),
            ));
        }
        // While placement is turned on, a region has both groups. The placed one counts as soon as
        // it is open.
        left.sort_by_key(|it| it.2);
        Ok(Self {
            records: Box::new(io::empty()),
            current: None,
            shared: left.iter().filter(|it| !it.2).map(|it| it.1).collect(),
            done: BTreeSet::new(),
            backup,
            left,
            folder,
        })
    }

    fn load(&mut self, (group, id, is_placed): (u64, RegionId, bool)) -> io::Result<()> {
        self.records = Box::new(io::empty());
        self.current = None;
        let folder = TempDir::new_in(&self.folder)?;
        let path = folder.path().join("region.redb");
        // The first region can consist of its commands alone.
        let state = match id == RegionId::FIRST && !is_placed {
            true => State::open(&path)?,
            false => Arc::new(State::open_placed(&path)?),
        };
        let machine = RegionMachine {
            is_placed,
            ..RegionMachine::new(Arc::clone(&state), id)
        };
        let loaded = self.backup.load(group, OnDisk(Scratch(machine)));
        loaded.map_err(|error| io::Error::other(format!("region {id}: {error}")))?;

        let (mut heads, mut bounds) = (Vec::new(), Vec::new());
        for (other, region) in state.regions()? {
            // A region that was just split off has no group yet.
            let is_here = other == id || !is_placed && !self.shared.contains(&other);
            if is_here && region.range != KeyRange::EMPTY && self.done.insert(other) {
                heads.extend(head_of(other, &region));
                bounds.extend(content_bounds(other, &region.range));
            }
        }
        self.records = Box::new(Cursor::new(heads).chain(Export::of(state.kv.view(), bounds)));
        self.current = Some((state, folder));
        Ok(())
    }
}

impl Read for Unpacked {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let read = self.records.read(buffer)?;
            match self.left.pop_if(|_| read == 0 && !buffer.is_empty()) {
                Some(group) => self.load(group)?,
                None => return Ok(read),
            }
        }
    }
}

#[cfg(test)]
#[test]
fn only_temporary_files_are_removed() {
    let directory = tempfile::tempdir().unwrap();
    let parent = directory.path().join(UNPACKING);
    let own = Unpacked::folder_in(&parent).unwrap().keep();
    std::fs::write(parent.join("notes"), "mine").unwrap();
    Unpacked::remove_all_in(&parent);
    assert!(!own.exists());
    std::fs::remove_file(parent.join("notes")).unwrap();
    Unpacked::remove_all_in(&parent);
    assert!(!parent.exists());
}

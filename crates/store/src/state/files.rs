//! The state machine of a placed region, and its file. `almadia-host` decides when a node opens or
//! removes one.
//!
//! Each placed region has a file of its own. So its space is free as soon as it leaves, and damage
//! costs only one replica.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock, Weak};

use almadia_host::log::sync_name;
use almadia_host::{Bytes, Command, DiskStateMachine, Placeable};
use parking_lot::Mutex;
use tokio::sync::mpsc::UnboundedSender;

use super::placed::needed_bounds;
use super::{
    Answer, Export, INTENT, POSITION, Question, RegionMachine, State, data_key, decode, key_of,
    read_pair,
};
use crate::command::Message;
use crate::command::Reply;
use crate::kv::{Damaged, Kv, remove_files};
use crate::region::RegionId;

/// The cache of each file, in bytes. A node can have thousands of them, and the operating system
/// caches them too.
const CACHE_BYTES: usize = 1 << 20;

/// The files of the placed regions on this node.
pub(crate) struct RegionFiles {
    folder: PathBuf,
    /// The file of the regions on all nodes, which each comparison also checks.
    pub(crate) shared: OnceLock<Weak<State>>,
    notices: UnboundedSender<Message>,
    /// The open files, by the ids of their groups.
    open: Mutex<BTreeMap<u64, (RegionId, Arc<State>)>>,
    /// The damaged replicas that a recovery has stopped, by the ids of their groups.
    stopped: Mutex<BTreeMap<u64, RegionId>>,
}

pub(crate) struct PlacedMachine {
    region: RegionMachine,
    group: u64,
    files: Arc<RegionFiles>,
}

impl State {
    /// Opens the file of a placed region, or creates it.
    pub(crate) fn open_placed(path: &Path) -> io::Result<Self> {
        Kv::open_with_cache(path, CACHE_BYTES).map(Self::new)
    }
}

impl RegionFiles {
    pub(crate) fn new(folder: PathBuf, notices: UnboundedSender<Message>) -> Arc<Self> {
        Arc::new(Self {
            folder,
            shared: OnceLock::new(),
            notices,
            open: Mutex::default(),
            stopped: Mutex::default(),
        })
    }

    fn path(&self, group: u64) -> io::Result<PathBuf> {
        std::fs::create_dir_all(&self.folder)?;
        Ok(self.folder.join(format!("{group}.redb")))
    }

    /// Creates the folder again, but not the directory of the node.
    pub(crate) fn create_folder(&self) -> io::Result<()> {
        std::fs::create_dir(&self.folder)?;
        sync_name(&self.folder)
    }

    /// Opens the region with this name, which is its id.
    pub(crate) fn open(self: &Arc<Self>, group: u64, name: &str) -> io::Result<PlacedMachine> {
        let (id, path) = (
            RegionId(name.parse().map_err(io::Error::other)?),
            self.path(group)?,
        );
        if self.is_stopped(group) {
            return Err(io::Error::other("the file is damaged"));
        }
        let state = Arc::new(State::open_placed(&path)?);
        state.notices.get_or_init(|| self.notices.clone());
        let region = RegionMachine {
            is_placed: true,
            shared: self.shared.get().cloned(),
            ..RegionMachine::new(Arc::clone(&state), id)
        };
        if region.position()?.is_none() {
            sync_name(&self.folder)?;
        }
        sync_name(&path)?;
        self.open.lock().insert(group, (id, state));
        Ok(PlacedMachine {
            region,
            group,
            files: Arc::clone(self),
        })
    }

    pub(crate) fn remove(&self, group: u64) -> io::Result<()> {
        let path = self.path(group)?;
        remove_files(&path)?;
        self.stopped.lock().remove(&group);
        sync_name(&path)
    }

    /// Ends the damaged replicas at their next command, and returns their regions.
    pub(crate) fn stop_damaged(&self) -> Vec<RegionId> {
        let (open, mut stopped) = (self.open.lock(), self.stopped.lock());
        let damaged = open.iter().filter(|(_, it)| it.1.kv.damage().is_some());
        stopped.extend(damaged.map(|(group, it)| (*group, it.0)));
        stopped.values().copied().collect()
    }

    /// Returns the damage of the open files, by the ids of their groups.
    pub(crate) fn damaged(&self) -> BTreeMap<u64, Damaged> {
        let open = self.open.lock();
        let damaged = open
            .iter()
            .filter_map(|(group, it)| Some((*group, it.1.kv.damage()?)));
        damaged.collect()
    }

    fn is_stopped(&self, group: u64) -> bool {
        self.stopped.lock().contains_key(&group)
    }

    pub(crate) fn get(&self, group: u64) -> Option<Arc<State>> {
        self.open.lock().get(&group).map(|it| Arc::clone(&it.1))
    }

    pub(crate) fn all(&self) -> Vec<(RegionId, Arc<State>)> {
        self.open.lock().values().cloned().collect()
    }
}

impl Drop for PlacedMachine {
    fn drop(&mut self) {
        self.files.open.lock().remove(&self.group);
        self.region.state.kv.close();
    }
}

impl DiskStateMachine for PlacedMachine {
    type Output = Reply;

    fn apply(
        &mut self,
        commands: &[Command<'_>],
        finish: impl FnOnce(Vec<Reply>) -> Bytes,
    ) -> io::Result<()> {
        match self.region.state.kv.damage() {
            // After an error the replica would keep its vote. The host ends it only after a panic.
            Some(damage) if self.files.is_stopped(self.group) => {
                resume_unwind(Box::new(damage.to_string()))
            }
            // A replica that fails passes on its leadership, and the cluster replaces it.
            Some(damage) => Err(io::Error::other(damage)),
            None => self.region.apply(commands, finish),
        }
    }

    fn position(&self) -> io::Result<Option<Bytes>> {
        self.region.position()
    }

    fn flush(&self) -> io::Result<()> {
        let kv = &self.region.state.kv;
        if kv.unwritten_bytes() == 0 {
            Ok(())
        } else {
            kv.checkpoint()
        }
    }

    fn snapshot(&self) -> io::Result<Box<dyn Read + Send>> {
        let view = self.region.state.kv.view();
        let all = || {
            vec![
                (Vec::new(), vec![POSITION]),
                (vec![POSITION + 1], vec![u8::MAX]),
            ]
        };
        let mut bounds = needed_bounds(&view, self.region.id)?.unwrap_or_else(all);
        bounds.sort();
        Ok(Box::new(Export::of(view, bounds)))
    }

    fn data_to_verify(&self) -> io::Result<Option<Box<dyn Read + Send>>> {
        self.region.data_to_verify()
    }

    fn data_to_compare(&self) -> io::Result<Option<Box<dyn Read + Send>>> {
        self.region.data_to_compare()
    }

    fn restore(&mut self, from: &mut dyn Read, position: &[u8]) -> io::Result<()> {
        let RegionMachine {
            state, id, oldest, ..
        } = &mut self.region;
        *oldest = 0;
        state.kv.rewrite(|_, records| {
            let mut skipped = Vec::new()..Vec::new();
            while let Some((key, value)) = read_pair(from)? {
                if key.first() == Some(&INTENT)
                    && let (new, at) = decode::<(RegionId, Vec<u8>)>(&value)?
                    && new == *id
                {
                    skipped = data_key(&[]).into_vec()..data_key(&at).into_vec();
                }
                if !skipped.contains(&key) {
                    records.insert(&key, &value)?;
                }
            }
            records.insert(&key_of(POSITION, *id), position)
        })?;
        state.may_shrink.store(true, Ordering::Relaxed);
        Ok(())
    }
}

impl Placeable for PlacedMachine {
    type Question = Question;
    type Answer = Result<Option<Answer>, String>;

    fn answer(&self, question: Question) -> Self::Answer {
        let RegionMachine { state, id, .. } = &self.region;
        state.answer(*id, &question).map_err(|error| {
            state
                .kv
                .damage()
                .map_or(error, io::Error::other)
                .to_string()
        })
    }

    fn size_bytes(&self) -> Option<u64> {
        Some(self.region.state.ledger(self.region.id).ok()??.bytes)
    }
}

//! The directory of a stopped node with format 1.
//!
//! Both databases repair their files when they are opened. So they get copies.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};

use almadia::{Entry, HardState, LogId, LogIndex, Snapshot};
use almadia_proto::Decode as _;
use bytes::Buf as _;
use raft_engine::{Config, Engine, RecoveryMode};
use serde::Deserialize;

use super::entry::RawEntry;
use super::replica::{BEGIN, Description, FINAL, Plan, Replica};
use crate::Failure;
use crate::directory::{self, Identity};
use crate::region::RegionId;
use crate::state::State;

// The keys of a region in the log.
const HARD_STATE: &[u8] = b"hard state";
/// The term and the index of the entry before the log, in eight little-endian bytes each.
const CUT: &[u8] = b"cut";
/// The snapshot with which the log begins, until the state has it.
const SNAPSHOT: &[u8] = b"snapshot";
/// The node was removed from the region, and deletes or has deleted its replica.
const REMOVED: [&[u8]; 2] = [b"leaving", b"forgotten"];

/// The data of a snapshot in the log. Its file has records, each after its length in four bytes.
#[derive(Deserialize)]
struct SnapshotFile {
    name: String,
    bytes: u64,
    crc32: u32,
    region: Description,
}

/// A directory that no node can use while this value exists.
pub(super) struct Input {
    pub(super) path: PathBuf,
    pub(super) identity: Identity,
    /// An online conversion has stored this when all regions of the node had ended.
    plan: Option<Plan>,
    _lock: Option<File>,
}

impl Input {
    pub(super) fn open(path: &Path) -> Result<Self, Failure> {
        #[derive(Deserialize)]
        struct Stored {
            upgrade: Option<Plan>,
        }
        let shown = path.display();
        let lock = File::open(path.join("lock")).ok();
        if lock.as_ref().is_some_and(|it| it.try_lock().is_err()) {
            return Err(format!("{shown} is in use by another process; stop all nodes").into());
        }
        let file = path.join("identity.json");
        let bytes = fs::read(&file)
            .map_err(|error| format!("{}: {error}; is this a node's directory?", file.display()))?;
        let identity = directory::read(path, &file, &bytes)?;
        if identity.version != directory::OLD_FORMAT {
            return Err(format!(
                "{shown} has format {}, and can have newer data than the directories of format 1; start all such nodes, and the \
                 others with empty directories. If such nodes are no majority, run `recover` on one of them",
                identity.version
            )
            .into());
        }
        Ok(Self {
            path: path.to_owned(),
            identity,
            plan: serde_json::from_slice::<Stored>(&bytes)?.upgrade,
            _lock: lock,
        })
    }
}

/// Returns whether a file of the log ends within a record. Opening the `copy` has cut off whatever
/// follows the last whole one. After a crash, these are zeros, or the old bytes of a recycled file.
fn ends_within_record(original: &Path, copy: &Path) -> io::Result<bool> {
    for file in fs::read_dir(original)? {
        let file = file?;
        // The log removes the files that it no longer needs.
        let Ok(kept) = fs::metadata(copy.join(file.file_name())) else {
            continue;
        };
        let mut rest = File::open(file.path())?;
        let left = rest.metadata()?.len().saturating_sub(kept.len());
        rest.seek(SeekFrom::Start(kept.len()))?;
        let mut header = Vec::new();
        rest.take(16).read_to_end(&mut header)?;
        if is_cut_record(&header, left) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// A record begins with its length in seven big-endian bytes, its kind of compression in one, and
/// the offset of its footer in eight. `left` is the number of bytes from there to the end of the file.
fn is_cut_record(mut header: &[u8], left: u64) -> bool {
    let (Ok(first), Ok(footer)) = (header.try_get_u64(), header.try_get_u64()) else {
        return left > 0;
    };
    let length = first >> 8;
    first as u8 <= 1 && (16..=length).contains(&footer) && (left + 1..1 << 32).contains(&length)
}

pub(super) struct Node {
    pub(super) id: u64,
    log: Engine,
    pub(super) replicas: BTreeMap<RegionId, Replica>,
    was_empty: bool,
    /// Whether the log ends within a record. An incomplete copy can lack acknowledged entries.
    is_torn: bool,
}

impl Node {
    /// Opens a copy of the input in the new folder `copy`.
    pub(super) fn open(input: &Input, copy: &Path) -> Result<Self, Failure> {
        fs::create_dir_all(copy.join("log"))?;
        for file in fs::read_dir(input.path.join("log"))? {
            let file = file?;
            copy_file(&file.path(), &copy.join("log").join(file.file_name()))?;
        }
        copy_file(&input.path.join("state.redb"), &copy.join("state.redb"))?;
        let mut node = Self {
            id: input.identity.node,
            log: Engine::open(Config {
                dir: copy.join("log").to_string_lossy().into_owned(),
                recovery_mode: RecoveryMode::TolerateTailCorruption,
                ..Config::default()
            })?,
            replicas: BTreeMap::new(),
            was_empty: true,
            is_torn: false,
        };
        node.is_torn = ends_within_record(&input.path.join("log"), &copy.join("log"))?;
        if node.is_torn {
            eprintln!(
                "the log of node {} ends within a record, so this node counts for no majority; copy its directory again, or after a \
                 crash, start and stop it once with its old program",
                node.id
            );
        }
        let state = State::open(&copy.join("state.redb"))?;
        for (id, stored) in state.old_regions()? {
            let replica = Replica::open(&state, postcard::from_bytes(&stored)?)?;
            node.replicas.insert(id, replica);
        }
        if let Some(plan) = input.plan.as_ref().filter(|_| node.replicas.is_empty()) {
            for id in state.regions()?.into_keys() {
                node.replicas
                    .insert(id, Replica::converted(id, &state, plan));
            }
        }
        for id in node.log.raft_groups().into_iter().map(RegionId) {
            let Some(snapshot) = node.log.get(id.0, SNAPSHOT) else {
                continue;
            };
            let snapshot = Snapshot::decode(snapshot.into())?;
            let applied = node.replicas.get(&id).map(|it| it.applied.index());
            if applied < Some(snapshot.last_included.index) {
                let replica = restore(id, &snapshot, &input.path, copy)?;
                node.replicas.insert(id, replica);
            }
        }
        node.was_empty = node.replicas.is_empty();
        let in_log = node.log.raft_groups().into_iter().map(RegionId);
        match in_log.chain(node.replicas.keys().copied()).find(|&it| !node.is_whole(it)) {
            Some(id) => Err(format!(
                "its log and its state do not fit together in region {id}; copy the whole directory again, or omit it"
            ).into()),
            None => Ok(node),
        }
    }

    /// Returns false if the state or the log has lost data that the other one refers to.
    fn is_whole(&self, id: RegionId) -> bool {
        let cut = self
            .log
            .get(id.0, CUT)
            .and_then(|it| it.last_chunk().copied());
        let cut = cut.map_or(0, u64::from_le_bytes);
        let last = self.log.last_index(id.0).unwrap_or(0).max(cut);
        match self.replicas.get(&id).map(|it| it.applied.id()) {
            Some(FINAL) => true,
            // A crash can come before a new region has a log.
            Some(applied) => (cut..=last.max(BEGIN.index.0)).contains(&applied.index.0),
            None => last == 0 || self.is_removed(id),
        }
    }

    fn is_removed(&self, id: RegionId) -> bool {
        REMOVED.iter().any(|it| self.log.get(id.0, it).is_some())
    }

    /// Returns whether the node has all entries of the region that it has ever acknowledged. A
    /// node without any region may have lost its directory.
    pub(super) fn remembers(&self, id: RegionId) -> bool {
        !self.is_torn
            && (self.replicas.contains_key(&id) || !(self.was_empty || self.is_removed(id)))
    }

    /// Returns the last entry that the node has stored or applied, if it has a replica.
    pub(super) fn last_entry(&self, id: RegionId) -> Result<Option<LogId>, Failure> {
        let Some(applied) = self.replicas.get(&id).map(|it| it.applied.id()) else {
            return Ok(None);
        };
        Ok(Some(match self.log.last_index(id.0) {
            Some(last) if last > applied.index.0 => self.entry(id, last)?.id,
            Some(_) | None => applied,
        }))
    }

    pub(super) fn committed(&self, id: RegionId) -> Result<LogIndex, Failure> {
        let stored = self.log.get(id.0, HARD_STATE).unwrap_or_default();
        let applied = self.replicas.get(&id).map(|it| it.applied.index());
        Ok(HardState::decode(stored.into())?
            .commit_index
            .max(applied.unwrap_or_default()))
    }

    pub(super) fn entry(&self, id: RegionId, index: u64) -> Result<Entry, Failure> {
        let damaged = |reason| {
            format!(
                "the log of node {} is damaged at entry {index} of region {id}: {reason}; omit its directory",
                self.id
            )
        };
        match self.log.get_entry::<RawEntry>(id.0, index) {
            Ok(Some(entry)) => Ok(entry.decode()?),
            Ok(None) => Err(damaged("it is missing".to_owned()).into()),
            Err(error) => Err(damaged(error.to_string()).into()),
        }
    }
}

/// Unlike `fs::copy`, this creates a writable file from a read-only one.
fn copy_file(from: &Path, to: &Path) -> io::Result<u64> {
    io::copy(&mut File::open(from)?, &mut File::create(to)?)
}

/// Loads a snapshot that a node has received, but not stored in its state any more.
fn restore(
    id: RegionId,
    snapshot: &Snapshot,
    input: &Path,
    copy: &Path,
) -> Result<Replica, Failure> {
    let mut stored: SnapshotFile = postcard::from_bytes(&snapshot.data)?;
    let state = State::open(&copy.join(format!("{id}.redb")))?;
    let file = File::open(input.join("snapshots").join(&stored.name))?;
    let (mut file, mut crc32) = (
        BufReader::new(file.take(stored.bytes)),
        crc32fast::Hasher::new(),
    );
    while !file.fill_buf()?.is_empty() {
        let (mut length, mut record) = ([0; 4], Vec::new());
        file.read_exact(&mut length)?;
        (&mut file)
            .take(u32::from_le_bytes(length).into())
            .read_to_end(&mut record)?;
        crc32.update(&length);
        crc32.update(&record);
        state.add_old_record(id, &record)?;
    }
    if crc32.finalize() != stored.crc32 {
        return Err(format!("the snapshot {} is damaged", stored.name).into());
    }
    stored.region.applied = (
        snapshot.last_included.term.0,
        snapshot.last_included.index.0,
    );
    Replica::open(&state, stored.region)
}

//! The data of regions in an ordered map. The regions on all nodes share one map, and each placed
//! region has its own.
//!
//! Owns the kinds of records in the map, and their keys. The files in `state/` change, read and
//! copy them.

mod changing;
mod copying;
mod files;
#[cfg(feature = "format-1")]
mod format_1;
mod placed;
mod reading;
#[cfg(test)]
mod tests;
mod unpacking;
mod verifying;

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use almadia_host::{Bytes, Command, DiskStateMachine};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{mpsc, watch};

use self::changing::Changing;
pub(crate) use self::copying::{Export, read_pair, write_pair};
pub(crate) use self::files::{PlacedMachine, RegionFiles};
pub(crate) use self::placed::content_bounds;
pub(crate) use self::reading::{Answer, Question};
pub(crate) use self::unpacking::{UNPACKING, Unpacked};
use crate::command::{Message, Reply};
use crate::kv::{Filling, Key, Kv, Layers};
use crate::region::{KeyRange, Region, RegionId, gaps};

// The first byte of a key tells the kind of the record.
const DATA: u8 = b'd';
/// The first byte of the keys that map a placed region, a backup and a key to the value from the
/// moment of the backup. Such a record exists only if the key has changed since then.
const BEFORE: u8 = b'b';
/// The first byte of the keys that map a placed region to the last split that was announced. In a
/// copy, this comes before the data.
const INTENT: u8 = b'a';
/// The key of the number of replicas, which exists while placement is on. It belongs to the first
/// region.
const REPLICAS: u8 = b'c';
/// The first byte of the keys that map a placed region to its `Ledger`.
const LEDGER: u8 = b'l';
/// The first byte of the keys that map a region to its description.
const REGION: u8 = b'g';
/// The first byte of the keys that map a node to its address for clients. These records belong to
/// the first region.
const NODE: u8 = b'n';
/// The first byte of the keys that map a region to a position in its log. After a restart, the node
/// continues with the command after this position. The position differs between nodes.
const POSITION: u8 = b'p';
/// The first byte of the keys that map a region and a client to the last write of the client.
const SESSION: u8 = b's';
/// The first byte of the keys that list the clients of a region in the order of their last writes.
const SESSION_BY_AGE: u8 = b't';
/// The key of a flag that a node has after the recovery of its cluster, until all remaining regions
/// are open.
const RECOVERED: u8 = b'z';
/// The first byte of the keys that map a region to the region from which it was split off.
const PARENT: u8 = b'q';
/// The first byte of the keys that map a new region to the region from which it was split off. Such
/// a record exists until the new region applies its first command.
///
/// Until then, possibly only one node has the data of the new region. So each copy of the old
/// region also contains the new one: see [`RegionMachine::snapshot`].
const YOUNG: u8 = b'y';

/// The first key of some records, and the key after the last one.
pub(crate) type Bounds = (Vec<u8>, Vec<u8>);

fn data_key(key: &[u8]) -> Key {
    let mut stored = Key::with_capacity(1 + key.len());
    stored.push(DATA);
    stored.extend_from_slice(key);
    stored
}

/// Returns the first key of the records with the data of a range, and the key after the last one.
fn data_bounds(range: &KeyRange) -> Bounds {
    let end = range.end.as_deref().map(|end| data_key(end).into_vec());
    (
        data_key(&range.start).into_vec(),
        end.unwrap_or(vec![DATA + 1]),
    )
}

fn key_of(kind: u8, id: RegionId) -> Vec<u8> {
    [&[kind][..], &id.0.to_be_bytes()].concat()
}

/// Returns the first key of the records of this kind that belong to a region, and the key after the
/// last one.
fn bounds_of(kind: u8, id: RegionId) -> Bounds {
    (key_of(kind, id), key_of(kind, RegionId(id.0 + 1)))
}

fn encode(record: &impl Serialize) -> Vec<u8> {
    postcard::to_stdvec(record).expect("all fields can be encoded")
}

fn decode<T: DeserializeOwned>(record: &[u8]) -> io::Result<T> {
    let unknown =
        |error| io::Error::other(format!("the state contains an unknown record: {error}"));
    postcard::from_bytes(record).map_err(unknown)
}

/// Returns the region to which a record belongs.
fn region_of(key: &[u8]) -> RegionId {
    let id = key.get(1..).and_then(|id| id.first_chunk());
    RegionId(id.map_or(0, |id| u64::from_be_bytes(*id)))
}

/// The data of the regions in one file.
pub(crate) struct State {
    pub(crate) notices: OnceLock<mpsc::UnboundedSender<Message>>,
    /// Whether a range has changed since the last search for records that belong to no region.
    may_shrink: AtomicBool,
    pub(crate) kv: Kv,
    /// Signals to its receivers that regions were added or changed.
    pub(crate) changed: watch::Sender<()>,
}

impl State {
    fn new(kv: Kv) -> Self {
        Self {
            notices: OnceLock::new(),
            may_shrink: AtomicBool::new(true),
            kv,
            changed: watch::Sender::default(),
        }
    }

    /// Opens the state in this file, or creates the file.
    pub(crate) fn open(path: &Path) -> io::Result<Arc<Self>> {
        let state = Self::new(Kv::open(path)?);
        if state.regions()?.is_empty() {
            let first = Region {
                version: 1,
                ..Region::default()
            };
            let mut layers = state.kv.write();
            layers.set(key_of(REGION, RegionId::FIRST), Some(encode(&first)));
            layers.commit();
        }
        Ok(Arc::new(state))
    }

    /// Returns the description of a region, if this file has its data.
    pub(crate) fn region(&self, id: RegionId) -> io::Result<Option<Region>> {
        record(&self.kv.read(), REGION, id)
    }

    /// Returns the number of replicas of each region, or `None` while placement is off.
    pub(crate) fn replicas(&self) -> io::Result<Option<usize>> {
        self.kv
            .read()
            .get(&[REPLICAS])?
            .as_deref()
            .map(decode)
            .transpose()
    }

    /// Returns whether placed regions have taken over all keys.
    pub(crate) fn is_vacated(&self) -> io::Result<bool> {
        Ok(self
            .region(RegionId::FIRST)?
            .is_some_and(|it| it.range == KeyRange::EMPTY))
    }

    pub(crate) fn is_recovered(&self) -> io::Result<bool> {
        Ok(self.kv.read().get(&[RECOVERED])?.is_some())
    }

    /// Returns all regions whose data this node has.
    pub(crate) fn regions(&self) -> io::Result<BTreeMap<RegionId, Region>> {
        regions_in(&self.kv.read())
    }

    /// Returns the regions that were split off from a region on this node, but whose data this node
    /// does not have. They exist on a majority of the nodes.
    pub(crate) fn missing_regions(&self) -> io::Result<Vec<RegionId>> {
        let layers = self.kv.read();
        let known: BTreeMap<RegionId, Region> = regions_in(&layers)?;
        let split_off = records_of(&layers, PARENT)?.into_iter().map(|(id, _)| id);
        Ok(split_off.filter(|id| !known.contains_key(id)).collect())
    }

    /// Returns the addresses at which clients reach the nodes, by the ids of the nodes.
    pub(crate) fn clients(&self) -> io::Result<BTreeMap<u64, String>> {
        let clients = records_of(&self.kv.read(), NODE)?.into_iter();
        let text = |client: Vec<u8>| String::from_utf8_lossy(&client).into_owned();
        Ok(clients.map(|(id, client)| (id.0, text(client))).collect())
    }

    /// Returns whether this node has the data of a region, but has not applied any entry of the
    /// region's Raft group yet. For example, this is the case directly after a split.
    pub(crate) fn has_first_state(&self, id: RegionId) -> io::Result<bool> {
        let layers = self.kv.read();
        let has_begun = layers.get(&key_of(POSITION, id))?.is_some();
        Ok(!has_begun && layers.get(&key_of(REGION, id))?.is_some())
    }

    /// Writes all changes into the database file, and makes them durable. Fails if the disk fails
    /// or is full. In this case, nothing is lost, because the log still contains the changes.
    pub(crate) fn checkpoint(&self) -> io::Result<()> {
        self.kv.checkpoint()
    }

    /// Returns whether the database is closed after an error of the disk. The state can then be
    /// neither read nor changed.
    pub(crate) fn is_closed(&self) -> bool {
        self.kv.read().is_closed()
    }

    /// Stores durably whether the cluster of this node was recovered, and possibly lacks regions.
    pub(crate) fn set_recovered(&self, is_recovered: bool) -> io::Result<()> {
        let mut layers = self.kv.write();
        layers.set(vec![RECOVERED], is_recovered.then(Vec::new));
        layers.commit();
        drop(layers);
        self.checkpoint()
    }

    /// If the cluster was [recovered](Self::set_recovered), creates regions without data for all
    /// keys that belong to no region. Call this only when all remaining regions are open.
    pub(crate) fn fill_gaps(&self) -> io::Result<()> {
        if !self.is_recovered()? {
            return Ok(());
        }
        let gaps = gaps(&self.regions()?);
        let mut layers = self.kv.write();
        for range in gaps {
            tracing::error!(
                ?range,
                "no node has the data of these keys; they begin again without data"
            );
            let region = Region::instead_of_lost(range);
            let id = RegionId::random();
            layers.set(key_of(REGION, id), Some(encode(&region)));
            layers.set(key_of(PARENT, id), Some(encode(&RegionId::FIRST)));
        }
        layers.commit();
        drop(layers);
        self.set_recovered(false)
    }

    /// Adds the data of a backup to an empty state, durably.
    pub(crate) fn import(&self, from: &mut dyn Read) -> io::Result<()> {
        let mut has_regions = false;
        self.kv.change_database(|records| {
            let mut records = Filling::new(&self.kv, records);
            while let Some((key, mut value)) = read_pair(from)? {
                if key.first() == Some(&REGION) {
                    has_regions = true;
                    // The region was sealed, or held for this backup.
                    let mut region: Region = decode(&value)?;
                    region.held_by = None;
                    value = encode(&region);
                }
                // The options of the new cluster decide about placement.
                if key != [REPLICAS] {
                    records.insert(&key, &value)?;
                }
            }
            let is_no_backup = || io::Error::other("the file is not a backup of almadia-store");
            has_regions.then_some(()).ok_or_else(is_no_backup)
        })
    }
}

fn record<T: DeserializeOwned>(layers: &Layers, kind: u8, id: RegionId) -> io::Result<Option<T>> {
    layers
        .get(&key_of(kind, id))?
        .as_deref()
        .map(decode)
        .transpose()
}

/// Returns all records of a kind whose keys contain the id of a region or a node, with these ids.
fn records_of(layers: &Layers, kind: u8) -> io::Result<Vec<(RegionId, Vec<u8>)>> {
    let mut records = Vec::new();
    layers.scan(&[kind], &[kind + 1], |key, record| {
        records.push((region_of(key), record.to_vec()));
        Ok(true)
    })?;
    Ok(records)
}

/// Returns the regions that were split off from the region `parent`, according to the records of
/// this kind.
fn parts_of(layers: &Layers, kind: u8, parent: RegionId) -> io::Result<Vec<RegionId>> {
    let mut parts = records_of(layers, kind)?;
    parts.retain(|(_, of)| *of == encode(&parent));
    Ok(parts.into_iter().map(|(id, _)| id).collect())
}

fn regions_in<T: FromIterator<(RegionId, Region)>>(layers: &Layers) -> io::Result<T> {
    let regions = records_of(layers, REGION)?.into_iter();
    regions
        .map(|(id, region)| Ok((id, decode(&region)?)))
        .collect()
}

/// The replicated state machine of one region.
pub(crate) struct RegionMachine {
    state: Arc<State>,
    id: RegionId,
    is_placed: bool,
    /// For a placed region, the file of the regions on all nodes.
    shared: Option<Weak<State>>,
    /// Whether this process has applied a command to the region since it last restored a copy.
    has_begun: bool,
    /// The argument `oldest` for the next call of [`Changing::begin`].
    oldest: u64,
}

impl RegionMachine {
    pub(crate) const fn new(state: Arc<State>, id: RegionId) -> Self {
        Self {
            state,
            id,
            is_placed: false,
            shared: None,
            has_begun: false,
            oldest: 0,
        }
    }
}

impl DiskStateMachine for RegionMachine {
    type Output = Reply;

    fn apply(
        &mut self,
        commands: &[Command<'_>],
        finish: impl FnOnce(Vec<Reply>) -> Bytes,
    ) -> io::Result<()> {
        self.state.kv.make_room()?;
        let mut layers = self.state.kv.write();
        let oldest = std::mem::take(&mut self.oldest);
        let applied = Changing::begin(&mut layers, self.id, oldest).and_then(|mut changing| {
            if self.is_placed {
                changing.begin_placed()?;
            }
            let outcomes = commands.iter().map(|it| changing.apply(it.data).map(Reply));
            let outcomes = outcomes.collect::<io::Result<Vec<_>>>()?;
            Ok((
                outcomes,
                std::mem::take(&mut changing.notices),
                changing.end(),
            ))
        });
        let (outcomes, notices, (has_split, oldest)) = match applied {
            Ok(applied) => applied,
            Err(error) => {
                layers.roll_back(0);
                return Err(error);
            }
        };
        self.oldest = oldest;
        if !self.has_begun && !commands.is_empty() {
            layers.set(key_of(YOUNG, self.id), None);
            self.has_begun = true;
        }
        let position = finish(outcomes);
        layers.set(key_of(POSITION, self.id), Some(position.to_vec()));
        layers.commit();
        drop(layers);
        crate::metrics::count_applied(commands.len());
        if let Some(node) = self.state.notices.get() {
            notices.into_iter().for_each(|it| drop(node.send(it)));
        }
        if has_split {
            self.state.may_shrink.store(true, Ordering::Relaxed);
            self.state.changed.send_replace(());
        }
        Ok(())
    }

    fn position(&self) -> io::Result<Option<Bytes>> {
        let position = self.state.kv.read().get(&key_of(POSITION, self.id))?;
        Ok(position.map(Bytes::from))
    }

    fn flush(&self) -> io::Result<()> {
        // On a full disk, even an empty checkpoint can fail.
        if self.state.kv.read().is_durable(&key_of(POSITION, self.id)) {
            return Ok(());
        }
        match self.has_begun {
            // A long wait would also stop other regions.
            true => self.state.kv.try_checkpoint(),
            // A new region can be opened only after this.
            false => self.state.checkpoint(),
        }
    }

    /// Returns a copy of this region. The copy also contains the regions that were split off from
    /// this one, if they have not applied a command yet. Otherwise they would be lost if no other
    /// node has applied the split, and this node fails. Of the other regions that were split off,
    /// the copy contains only the ids: see [`State::missing_regions`].
    fn snapshot(&self) -> io::Result<Box<dyn Read + Send>> {
        let layers = self.state.kv.view();
        let mut ids = vec![self.id];
        ids.extend(parts_of(&layers, YOUNG, self.id)?);
        let mut regions = Vec::new();
        for id in ids {
            let region = layers.get(&key_of(REGION, id))?;
            let missing = || io::Error::other("this node has not received the region yet");
            regions.push((id, decode(&region.ok_or_else(missing)?)?));
        }
        let parts = parts_of(&layers, PARENT, self.id)?;
        Ok(Box::new(Export::new(layers, &regions).with_parts(&parts)))
    }

    fn data_to_verify(&self) -> io::Result<Option<Box<dyn Read + Send>>> {
        let mut data = self.compared_data()?;
        self.add_checks(&mut data);
        Ok(Some(Box::new(data)))
    }

    /// The checks of the files would empty the cache of the system, and the scrubber makes them.
    fn data_to_compare(&self) -> io::Result<Option<Box<dyn Read + Send>>> {
        Ok(Some(Box::new(self.compared_data()?)))
    }

    fn restore(&mut self, from: &mut dyn Read, position: &[u8]) -> io::Result<()> {
        self.oldest = 0;
        self.has_begun = false;
        let restored = self.state.restore(self.id, from, position);
        self.state.may_shrink.store(true, Ordering::Relaxed);
        self.state.changed.send_replace(());
        restored
    }
}

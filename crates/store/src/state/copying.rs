//! Copies of regions, for another node or for a backup.
//!
//! Owns the choice of the records that belong to a region, and the format of a copy. For each
//! record, a copy contains the length of the key and the length of the value, in 4 bytes each. The
//! key and the value follow. All integers are little-endian.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, Cursor, Read};
use std::ops::Bound;

use super::{
    Bounds, NODE, PARENT, POSITION, REGION, REPLICAS, SESSION, SESSION_BY_AGE, State, YOUNG,
    bounds_of, data_bounds, decode, key_of, region_of,
};
use crate::keys::Pair;
use crate::kv::{Filling, Layers, Records};
use crate::region::{Region, RegionId, gaps};

/// A copy is created in chunks of about this size, in bytes.
const CHUNK_BYTES: usize = 256 << 10;
/// The maximum length of a key or a value in a copy, in bytes. A longer one is an error.
const MAX_BYTES: u32 = 1 << 30;

/// A copy of some regions, as a stream of bytes. Reading from it creates the next chunk of the
/// copy, so that even a large region needs little memory.
pub(crate) struct Export {
    layers: Layers,
    /// The ranges of records that were not read yet, each from its first key to the key after the
    /// last one.
    left: VecDeque<Bounds>,
    chunk: Cursor<Vec<u8>>,
}

/// Returns the ranges that contain all records of a region. The description of the region comes
/// first, and then its parent.
pub(super) fn bounds_in(id: RegionId, region: &Region) -> Vec<Bounds> {
    let mut bounds = vec![
        bounds_of(REGION, id),
        bounds_of(PARENT, id),
        bounds_of(YOUNG, id),
        data_bounds(&region.range),
        bounds_of(SESSION, id),
        bounds_of(SESSION_BY_AGE, id),
    ];
    if id == RegionId::FIRST {
        bounds.extend([NODE, REPLICAS].map(|kind| (vec![kind], vec![kind + 1])));
    }
    bounds
}

impl Export {
    pub(crate) fn new(layers: Layers, regions: &[(RegionId, Region)]) -> Self {
        let bounds = regions
            .iter()
            .flat_map(|(id, region)| bounds_in(*id, region));
        Self::of(layers, bounds)
    }

    pub(crate) fn of(layers: Layers, bounds: impl IntoIterator<Item = Bounds>) -> Self {
        Self {
            layers,
            left: bounds.into_iter().collect(),
            chunk: Cursor::default(),
        }
    }

    /// Adds the ids of regions that were split off from the first region of the copy, without their
    /// data.
    pub(crate) fn with_parts(mut self, parts: &[RegionId]) -> Self {
        let parts = parts.iter().map(|part| bounds_of(PARENT, *part));
        self.left.extend(parts);
        self
    }

    /// Returns the next whole records, or none at the end.
    pub(crate) fn next_chunk(&mut self) -> io::Result<Vec<u8>> {
        let mut chunk = Vec::new();
        while let Some((from, to)) = self.left.front_mut().filter(|_| chunk.len() < CHUNK_BYTES) {
            let mut next = None;
            self.layers.scan(from, to, |key, value| {
                if chunk.len() >= CHUNK_BYTES {
                    next = Some(key.to_vec());
                    return Ok(false);
                }
                write_pair(&mut chunk, key, value);
                Ok(true)
            })?;
            match next {
                Some(next) => *from = next,
                None => drop(self.left.pop_front()),
            }
        }
        Ok(chunk)
    }
}

impl Read for Export {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.chunk.read(buffer)?;
        if read > 0 || buffer.is_empty() {
            return Ok(read);
        }
        self.chunk = Cursor::new(self.next_chunk()?);
        self.chunk.read(buffer)
    }
}

pub(crate) fn write_pair(copy: &mut Vec<u8>, key: &[u8], value: &[u8]) {
    for part in [key, value] {
        copy.extend_from_slice(&(part.len() as u32).to_le_bytes());
    }
    copy.extend_from_slice(key);
    copy.extend_from_slice(value);
}

/// Reads the next record of a copy. Returns `None` at its end.
pub(crate) fn read_pair(from: &mut dyn Read) -> io::Result<Option<Pair>> {
    let mut lengths = [0; 8];
    let first = from.read(&mut lengths)?;
    if first == 0 {
        return Ok(None);
    }
    from.read_exact(&mut lengths[first..])?;
    let [a, b, c, d, e, f, g, h] = lengths;
    let lengths = [[a, b, c, d], [e, f, g, h]].map(u32::from_le_bytes);
    if lengths.iter().any(|&length| length > MAX_BYTES) {
        let reason = "this is not a backup of almadia-store";
        return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
    }
    let mut read = |length: u32| {
        // The memory grows with the existing data, not with the claimed length.
        let mut part = Vec::new();
        let read = from.take(length.into()).read_to_end(&mut part)?;
        match read == length as usize {
            true => Ok(part),
            false => Err(io::Error::from(io::ErrorKind::UnexpectedEof)),
        }
    };
    Ok(Some((read(lengths[0])?, read(lengths[1])?)))
}

fn clear(records: &mut Records<'_>, bounds: &[Bounds]) -> io::Result<()> {
    for (from, to) in bounds {
        let bounds = (Bound::Included(&**from), Bound::Excluded(&**to));
        let cleared = records.retain_in(bounds, |_, _| false);
        cleared.map_err(io::Error::other)?;
    }
    Ok(())
}

impl State {
    /// Replaces the data of a region by a copy, durably. After an error, the region is unchanged.
    ///
    /// The copy may also contain regions that were split off from this one. They are stored unless
    /// this node has them already.
    pub(super) fn restore(
        &self,
        id: RegionId,
        from: &mut dyn Read,
        position: &[u8],
    ) -> io::Result<()> {
        let (key, record) = read_pair(from)?.ok_or(io::ErrorKind::UnexpectedEof)?;
        if key != key_of(REGION, id) {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let region: Region = decode(&record)?;
        let second = read_pair(from)?;
        let parent = second
            .as_ref()
            .filter(|(key, _)| *key == key_of(PARENT, id));
        let parent = parent.map(|(_, parent)| decode(parent)).transpose()?;
        let check = |regions: &BTreeMap<RegionId, Region>| {
            let has_parent = parent.is_none_or(|parent| regions.contains_key(&parent));
            match has_parent && !overlaps(regions, id, &region) {
                true => Ok(()),
                // This node may still receive an older copy of the parent, which overlaps this
                // region. The parent then continues with the changes from before the split, and
                // would overwrite later changes of this region.
                false => Err(io::Error::other(
                    "this node must first receive the region from which this one was split off",
                )),
            }
        };
        check(&self.regions()?)?;
        // If the next transaction fails in the middle, old changes in memory could otherwise
        // overwrite parts of the copy.
        self.checkpoint()?;
        self.kv.change_database(|records| {
            // Another copy may have been stored meanwhile.
            let regions = self.regions()?;
            check(&regions)?;
            if let Some(old) = regions.get(&id) {
                clear(records, &bounds_in(id, old))?;
            }
            let mut records = Filling::new(&self.kv, records);
            records.insert(&key, &record)?;
            let (mut next, mut is_needed) = (second, true);
            while let Some((key, value)) = next {
                if key.first() == Some(&REGION) {
                    let (part, described) = (region_of(&key), decode(&value)?);
                    is_needed = !regions.contains_key(&part) && !overlaps(&regions, id, &described);
                }
                if is_needed || key.first() == Some(&PARENT) {
                    records.insert(&key, &value)?;
                }
                next = read_pair(from)?;
            }
            records.insert(&key_of(POSITION, id), position)
        })
    }
}

/// Returns whether `region` has keys in common with one of these regions, except for the region
/// `id`.
fn overlaps(regions: &BTreeMap<RegionId, Region>, id: RegionId, region: &Region) -> bool {
    let mut others = regions.iter().filter(|(other, _)| **other != id);
    others.any(|(_, other)| other.range.overlaps(&region.range))
}

impl State {
    /// Reads a backup to its end, and returns the number of its regions. Stores nothing. Fails if
    /// some keys belong to no region.
    pub(crate) fn count_regions(from: &mut dyn Read) -> io::Result<usize> {
        let mut regions = BTreeMap::new();
        while let Some((key, value)) = read_pair(from)? {
            if key.first() == Some(&REGION) {
                regions.insert(region_of(&key), decode(&value)?);
            }
        }
        match !regions.is_empty() && gaps(&regions).is_empty() {
            true => Ok(regions.len()),
            false => Err(io::Error::other(
                "the backup lacks regions; start a new backup",
            )),
        }
    }
}

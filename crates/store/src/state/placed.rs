//! The records of a placed region: which ones it needs, and how large they are.
//!
//! A split only changes the range of a region. Each node removes the other records later, by
//! [`State::shrink`].

use std::io;
use std::sync::atomic::Ordering;

use serde::{Deserialize, Serialize};

use super::copying::bounds_in;
use super::{
    BEFORE, Bounds, INTENT, LEDGER, PARENT, POSITION, RECOVERED, REGION, SESSION, SESSION_BY_AGE,
    State, bounds_of, data_bounds, encode, key_of, record, write_pair,
};
use crate::kv::{Key, Layers};
use crate::region::{KeyRange, Region, RegionId};

/// If the records of other regions are larger than this, in bytes, their removal creates a new
/// file.
const REWRITE_BYTES: usize = 256 << 10;

/// What a placed region stores in addition to its description.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Ledger {
    /// The size of all keys and values.
    pub(crate) bytes: u64,
    /// The number of changed records, including those before splits. It shows which of two files is
    /// newer.
    pub(crate) changes: u64,
    /// The backups that can read the region, with the range at their moment. The oldest one comes
    /// first.
    pub(crate) pins: Vec<(u64, KeyRange)>,
}

pub(super) fn before_key(id: RegionId, backup: u64, key: &[u8]) -> Vec<u8> {
    [&key_of(BEFORE, id), &backup.to_be_bytes()[..], key].concat()
}

/// Returns the bounds of the data of a region, followed by those of its clients.
pub(crate) fn content_bounds(id: RegionId, range: &KeyRange) -> [Bounds; 3] {
    [
        data_bounds(range),
        bounds_of(SESSION, id),
        bounds_of(SESSION_BY_AGE, id),
    ]
}

/// Returns the records that describe a region in a backup.
pub(super) fn head_of(id: RegionId, region: &Region) -> Vec<u8> {
    let mut head = Vec::new();
    write_pair(&mut head, &key_of(REGION, id), &encode(region));
    if id != RegionId::FIRST {
        write_pair(&mut head, &key_of(PARENT, id), &encode(&RegionId::FIRST));
    }
    head
}

/// Returns the bounds of all replicated records of a region, or `None` if the region is not open.
pub(super) fn needed_bounds(layers: &Layers, id: RegionId) -> io::Result<Option<Vec<Bounds>>> {
    let Some(mut region) = record::<Region>(layers, REGION, id)? else {
        return Ok(None);
    };
    if let Some((_, widest)) =
        record::<Ledger>(layers, LEDGER, id)?.and_then(|it| it.pins.into_iter().next())
    {
        region.range = widest;
    }
    Ok(Some(
        [
            bounds_in(id, &region),
            [INTENT, BEFORE, LEDGER]
                .map(|kind| bounds_of(kind, id))
                .into(),
        ]
        .concat(),
    ))
}

/// Adds up the sizes of the pairs in a range. Stops at the key with which they would exceed `most`,
/// but not at the first key, and returns it.
pub(super) fn measure(
    layers: &Layers,
    range: &KeyRange,
    most: u64,
) -> io::Result<(u64, Option<Vec<u8>>)> {
    let ((from, to), mut bytes, mut last) = (data_bounds(range), 0, None);
    layers.scan(&from, &to, |key, value| {
        let size = (key.len() - 1 + value.len()) as u64;
        last = (bytes > 0 && bytes + size > most).then(|| key[1..].to_vec());
        bytes += size;
        Ok(last.is_none())
    })?;
    Ok((bytes, last))
}

/// Returns the sorted bounds of what the file of a region has to keep.
fn kept_bounds(layers: &Layers, id: RegionId) -> io::Result<Vec<Bounds>> {
    let Some(mut kept) = needed_bounds(layers, id)? else {
        return Ok(vec![(Vec::new(), vec![u8::MAX])]);
    };
    kept.extend([bounds_of(POSITION, id), (vec![RECOVERED], vec![u8::MAX])]);
    kept.sort();
    Ok(kept)
}

/// Removes the records that do not belong to a region, if they are small. Returns false otherwise.
fn remove_others(layers: &mut Layers, id: RegionId) -> io::Result<bool> {
    let (mut from, mut others, mut bytes) = (Vec::new(), Vec::new(), 0);
    for (start, end) in kept_bounds(layers, id)? {
        layers.scan(&from, &start, |key, value| {
            others.push(Key::from(key));
            bytes += key.len() + value.len();
            Ok(bytes <= REWRITE_BYTES)
        })?;
        from = end;
    }
    if bytes <= REWRITE_BYTES {
        others.into_iter().for_each(|key| layers.set(key, None));
        layers.commit();
    }
    Ok(bytes <= REWRITE_BYTES)
}

impl State {
    pub(crate) fn ledger(&self, id: RegionId) -> io::Result<Option<Ledger>> {
        record(&self.kv.read(), LEDGER, id)
    }

    /// Returns the keys of a region that this file has for certain. The copy for a split lacks the
    /// keys before the announced one.
    pub(crate) fn stored_part(&self, id: RegionId, range: KeyRange) -> io::Result<KeyRange> {
        let layers = self.kv.read();
        let Some((_, at)) =
            record::<(RegionId, Vec<u8>)>(&layers, INTENT, id)?.filter(|it| range.contains(&it.1))
        else {
            return Ok(range);
        };
        let (bytes, _) = measure(
            &layers,
            &KeyRange {
                end: Some(at.clone()),
                ..range.clone()
            },
            0,
        )?;
        Ok(if bytes == 0 {
            KeyRange { start: at, ..range }
        } else {
            range
        })
    }

    /// Returns the key before which a region has about this number of bytes. `None` if the region
    /// is smaller, or has only one key.
    pub(crate) fn key_after(&self, id: RegionId, bytes: u64) -> io::Result<Option<Vec<u8>>> {
        let view = self.kv.view();
        record::<Region>(&view, REGION, id)?
            .map_or(Ok(None), |it| Ok(measure(&view, &it.range, bytes)?.1))
    }

    /// Frees the disk space of all records that do not belong to this region.
    pub(crate) fn shrink(&self, id: RegionId) -> io::Result<()> {
        if !self.may_shrink.swap(false, Ordering::Relaxed)
            || remove_others(&mut self.kv.write(), id)?
        {
            return Ok(());
        }
        let shrunk = self.kv.rewrite(|old, new| {
            let kept = kept_bounds(old, id)?;
            kept.iter().try_for_each(|(from, to)| {
                old.scan(from, to, |key, value| new.insert(key, value).map(|()| true))
            })
        });
        shrunk.inspect_err(|_| self.may_shrink.store(true, Ordering::Relaxed))
    }
}

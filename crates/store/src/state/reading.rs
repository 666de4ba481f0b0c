//! The reads of a region. They are values, so that they can travel to a node with a replica.

use std::collections::BTreeMap;
use std::io;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::placed::{Ledger, before_key};
use super::{Bounds, LEDGER, REGION, State, data_bounds, data_key, decode, record};
use crate::kv::Layers;
use crate::region::{KeyRange, Region, RegionId};

/// A backup reads about this number of bytes at once.
const PINNED_BYTES: usize = if cfg!(test) { 64 } else { 1 << 20 };

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum Question {
    Get(ByteBuf),
    /// Stops after `limit` pairs, after the pair with which the size reaches `max_bytes`, or at the
    /// end of the region.
    Scan {
        range: KeyRange,
        limit: usize,
        max_bytes: usize,
    },
    Describe,
    /// Asks for records as they were at the moment of this backup.
    Pinned(u64, Bounds),
}

/// Each query sets only its own fields.
#[derive(Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Answer {
    pub(crate) value: Option<ByteBuf>,
    pub(crate) pairs: Pairs,
    /// The key at which the next query has to continue.
    pub(crate) next: Option<Vec<u8>>,
    pub(crate) region: Option<Region>,
}

type Pairs = Vec<(ByteBuf, ByteBuf)>;

/// Returns the first records within bounds, without the first `prefix` bytes of their keys.
fn page(
    layers: &Layers,
    (from, to): &Bounds,
    prefix: usize,
    limit: usize,
    max_bytes: usize,
) -> io::Result<Answer> {
    let (mut pairs, mut bytes, mut has_more) = (Pairs::new(), 0, false);
    layers.scan(from, to, |key, value| {
        has_more = pairs.len() == limit || bytes >= max_bytes;
        if !has_more {
            bytes += key.len() + value.len();
            pairs.push((ByteBuf::from(&key[prefix..]), ByteBuf::from(value)));
        }
        Ok(!has_more)
    })?;
    let next = pairs
        .last()
        .filter(|_| has_more)
        .map(|(key, _)| [key.as_slice(), &[0]].concat());
    Ok(Answer {
        pairs,
        next,
        ..Answer::default()
    })
}

fn pinned(layers: &Layers, id: RegionId, backup: u64, bounds: &Bounds) -> io::Result<Answer> {
    let current = page(layers, bounds, 0, usize::MAX, PINNED_BYTES)?;
    let before = |key: &[u8]| before_key(id, backup, key);
    let changed = (
        before(&bounds.0),
        before(current.next.as_ref().unwrap_or(&bounds.1)),
    );
    let changed = page(
        layers,
        &changed,
        before(&[]).len(),
        usize::MAX,
        PINNED_BYTES,
    )?;
    let next = changed.next.or(current.next);
    let mut pairs: BTreeMap<_, _> = current
        .pairs
        .into_iter()
        .filter(|it| next.as_ref().is_none_or(|next| *it.0 < *next))
        .collect();
    for (key, old) in changed.pairs {
        match decode(&old)? {
            Some(value) => pairs.insert(key, value),
            None => pairs.remove(&key),
        };
    }
    Ok(Answer {
        pairs: pairs.into_iter().collect(),
        next,
        ..Answer::default()
    })
}

impl State {
    /// Returns `None` if the region does not have the key, or the data of the backup.
    pub(crate) fn answer(&self, id: RegionId, question: &Question) -> io::Result<Option<Answer>> {
        let layers = self.kv.read();
        let Some(region) = record::<Region>(&layers, REGION, id)?.filter(|it| !it.is_sealed())
        else {
            return Ok(None);
        };
        let is_pinned = |backup| {
            record::<Ledger>(&layers, LEDGER, id)
                .map(|it| it.is_some_and(|it| it.pins.iter().any(|it| it.0 == backup)))
        };
        Ok(Some(match question {
            Question::Get(key) if region.range.contains(key) => Answer {
                value: layers.get(&data_key(key))?.map(ByteBuf::from),
                ..Answer::default()
            },
            Question::Scan {
                range,
                limit,
                max_bytes,
            } if region.range.contains(&range.start) => {
                let part = range.intersection(&region.range);
                let found = page(&layers, &data_bounds(&part), 1, *limit, *max_bytes)?;
                Answer {
                    next: found
                        .next
                        .or(part.end.filter(|end| Some(end) != range.end.as_ref())),
                    ..found
                }
            }
            Question::Describe => Answer {
                region: Some(region),
                ..Answer::default()
            },
            Question::Pinned(backup, bounds) if is_pinned(*backup)? => {
                pinned(&layers, id, *backup, bounds)?
            }
            Question::Get(_) | Question::Scan { .. } | Question::Pinned(..) => return Ok(None),
        }))
    }
}

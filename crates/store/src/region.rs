//! A region: a range of keys that is replicated by its own Raft group.
//!
//! Owns the id and the range of a region. Does not know its data.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

/// The id of a region. It is also the id of its Raft group, or the name of its placed group. Two
/// regions never have the same id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct RegionId(pub(crate) u64);

impl RegionId {
    /// The id of the region with which a cluster begins. At first, this region contains all keys.
    pub(crate) const FIRST: Self = Self(1);

    /// Returns the id for a new region. JSON clients can represent such a number exactly.
    pub(crate) fn random() -> Self {
        Self(rand::random::<u64>() >> 11)
    }
}

impl fmt::Display for RegionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A range of keys, from `start` up to but not including `end`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeyRange {
    /// The first key of the range.
    pub(crate) start: Vec<u8>,
    /// The first key after the range. `None` if the range has no end.
    pub(crate) end: Option<Vec<u8>>,
}

impl KeyRange {
    /// The range without keys.
    pub(crate) const EMPTY: Self = Self {
        start: Vec::new(),
        end: Some(Vec::new()),
    };

    /// Returns whether the key is in the range.
    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        self.start.as_slice() <= key && self.end.as_deref().is_none_or(|end| key < end)
    }

    /// Returns whether the two ranges have at least one key in common.
    pub(crate) fn overlaps(&self, other: &Self) -> bool {
        let begins_before =
            |one: &Self, end: &Option<Vec<u8>>| end.as_ref().is_none_or(|end| one.start < *end);
        begins_before(self, &other.end) && begins_before(other, &self.end)
    }

    /// Returns the keys that are in both ranges.
    pub(crate) fn intersection(&self, other: &Self) -> Self {
        let end = match (&self.end, &other.end) {
            (Some(one), Some(other)) => Some(one.min(other).clone()),
            (one, other) => one.as_ref().or(other.as_ref()).cloned(),
        };
        Self {
            start: self.start.clone().max(other.start.clone()),
            end,
        }
    }
}

impl fmt::Display for KeyRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "the keys from {:?} to ",
            String::from_utf8_lossy(&self.start)
        )?;
        match &self.end {
            Some(end) => write!(f, "{:?}", String::from_utf8_lossy(end)),
            None => f.write_str("the end"),
        }
    }
}

/// The stored description of a region. It is the same on all nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Region {
    /// The keys of the region.
    pub(crate) range: KeyRange,
    /// The version of the range. It begins at 1, and increases with each split.
    pub(crate) version: u64,
    /// How many writes the region has applied, counting only those with a sequence number.
    pub(crate) numbered_writes: u64,
    /// The number of clients that the region remembers.
    pub(crate) sessions: u64,
    /// Whether the region has forgotten any clients, because there were too many.
    pub(crate) has_forgotten: bool,
    /// The id of the backup for which the region refuses writes at the moment. `None` if the region
    /// accepts writes.
    pub(crate) held_by: Option<u64>,
}

/// The value of [`Region::held_by`] after a region on all nodes has passed its keys to a placed
/// one. No backup has this id.
pub(crate) const SEALED: u64 = u64::MAX;

impl Region {
    /// Returns a region that replaces a lost one.
    pub(crate) fn instead_of_lost(range: KeyRange) -> Self {
        // A repeated write could be applied again without `has_forgotten`.
        Self {
            range,
            version: 1,
            has_forgotten: true,
            ..Self::default()
        }
    }

    pub(crate) fn is_sealed(&self) -> bool {
        self.held_by == Some(SEALED)
    }
}

/// Returns the keys that belong to none of these regions.
pub(crate) fn gaps(regions: &BTreeMap<RegionId, Region>) -> Vec<KeyRange> {
    gaps_between(regions.values().map(|region| &region.range))
}

pub(crate) fn gaps_between<'a>(ranges: impl Iterator<Item = &'a KeyRange>) -> Vec<KeyRange> {
    let mut ranges: Vec<&KeyRange> = ranges.collect();
    ranges.sort_by_key(|range| &range.start);
    let (mut gaps, mut from) = (Vec::new(), Some(Vec::new()));
    for range in ranges {
        if let Some(start) = from.filter(|from| *from < range.start) {
            let end = Some(range.start.clone());
            gaps.push(KeyRange { start, end });
        }
        from = range.end.clone();
    }
    gaps.extend(from.map(|start| KeyRange { start, end: None }));
    gaps
}

#[cfg(test)]
mod tests {
    use super::{KeyRange, Region, RegionId, gaps};

    fn range(start: &str, end: Option<&str>) -> KeyRange {
        KeyRange {
            start: start.into(),
            end: end.map(Into::into),
        }
    }

    #[test]
    fn ranges_overlap_if_a_key_is_in_both() {
        let ranges = [
            range("", None),
            range("", Some("m")),
            range("c", Some("f")),
            range("m", None),
        ];
        for one in &ranges {
            for other in &ranges {
                let keys = ["a", "c", "d", "f", "m", "z"].map(str::as_bytes);
                let is_in_both = |key: &&[u8]| one.contains(key) && other.contains(key);
                assert_eq!(one.overlaps(other), keys.iter().any(is_in_both));
                let both = one.intersection(other);
                assert!(keys.iter().all(|key| both.contains(key) == is_in_both(key)));
            }
        }
    }
    #[test]
    fn keys_without_a_region_are_found() {
        let gaps = |ranges: &[KeyRange]| {
            let region = |range: &KeyRange| Region {
                range: range.clone(),
                ..Region::default()
            };
            let regions = (1..).map(RegionId).zip(ranges.iter().map(region));
            gaps(&regions.collect())
        };
        assert_eq!(gaps(&[]), [range("", None)]);
        assert_eq!(gaps(&[range("k", None), range("", Some("k"))]), []);
        assert_eq!(
            gaps(&[range("k", Some("p")), range("", Some("c"))]),
            [range("c", Some("k")), range("p", None)]
        );
    }
}

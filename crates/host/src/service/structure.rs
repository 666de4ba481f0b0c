//! The structural comparison: what an encoded value has lost when a program has decoded it and encoded it again.
//!
//! serde ignores unknown fields, and attributes such as `flatten` and `other` hide them from any deserializer. So only the second
//! encoding shows what the program has understood. The order of lists does not count here, because that of a `HashSet` changes.
//!
//! The *original* is the first encoding, and the *copy* is the second one. An `owner` is a hash that keeps the differences of equally
//! named fields in different structs apart.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt::Write;
use std::ops::Range;

use super::value::{Shape, Value, Values, hash_of, whole};

/// Further differences are left out. This many occur only if the keys of a map are data.
const MAX_DIFFERENCES: usize = 256;
/// This number of changed texts get a difference each, because they can be variants with different fates.
const MAX_TEXTS: usize = 16;
const MAX_NAME_CHARS: usize = 60;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum DifferenceKind {
    /// The copy lacks a field.
    Lost,
    /// Only the copy has a field.
    Gained,
    /// The copy has the value of a field under another name, possibly by chance.
    Renamed,
    /// The copy has another number.
    Corrupted,
    /// A negative integer has got 128 bits. Their bytes do not show whether it still has its sign.
    Widened,
    /// The copy has another text, variant or shape.
    Converted,
}

/// All places at which the same field of the same struct has the same change.
#[derive(Debug)]
pub(super) struct Difference {
    pub(super) change: DifferenceKind,
    pub(super) field: String,
    /// The first place.
    pub(super) path: String,
    pub(super) count: u64,
    /// Whether all these values are [blank](Value::is_blank), and whether all are `None`.
    pub(super) is_blank: bool,
    pub(super) is_nil: bool,
    /// The position of one lost or renamed key in the original, or of a changed text if all places have this text. Otherwise empty.
    pub(super) key: Range<usize>,
    /// For a lost field: the names that the copy has gained beside it.
    pub(super) rename_candidates: Vec<String>,
}

#[derive(Clone, Copy)]
enum PathStep<'a> {
    Key(Value<'a>),
    Index(usize),
}

type Entry<'a> = (Value<'a>, Value<'a>);

struct DifferenceWalk<'a> {
    original: &'a [u8],
    path: Vec<PathStep<'a>>,
    found: Vec<Difference>,
    positions: HashMap<(DifferenceKind, u64), usize>,
    texts: Vec<Value<'a>>,
}

/// Returns how `copy` differs from the first value in `original`.
pub(super) fn differences(original: &[u8], copy: &[u8]) -> Vec<Difference> {
    let mut walk = DifferenceWalk::new(original);
    if let Some(((original, _), (copy, _))) = Value::split(original).zip(Value::split(copy)) {
        // This is the usual case with a `HashMap`, and it needs no memory.
        if original.0.len() != copy.0.len() || hash(original) != hash(copy) {
            walk.compare(original, copy);
        }
    }
    walk.found
}

/// Returns a hash of the whole value that does not depend on the order of lists and maps.
fn hash(value: Value<'_>) -> u64 {
    value.unordered_hash(&|_| true)
}

/// Returns the key of a map as a short text for messages.
fn label(key: Value<'_>) -> String {
    match (key.name(), key.shape()) {
        (Some(name), _) => name.chars().take(MAX_NAME_CHARS).collect(),
        (None, Shape::Integer(number)) => number.to_string(),
        (None, _) => "?".to_owned(),
    }
}

/// Returns how a value has changed, if the two are not both lists or both maps. A wider type is no change.
fn change_of(original: Value<'_>, copy: Value<'_>) -> Option<DifferenceKind> {
    let are_same_bytes = |list: Values<'_>, bytes: &[u8]| {
        let byte = |it: Value<'_>| {
            if let Shape::Integer(it) = it.shape() {
                u8::try_from(it).ok()
            } else {
                None
            }
        };
        list.map(byte).eq(bytes.iter().copied().map(Some))
    };
    let is_same_number = match (original.shape(), copy.shape()) {
        (Shape::Integer(old), Shape::Integer(new)) => old == new,
        (Shape::Float(old), Shape::Float(new)) => {
            old.total_cmp(&new).is_eq() || old.is_nan() && new.is_nan()
        }
        (Shape::Integer(integer), Shape::Float(float))
        | (Shape::Float(float), Shape::Integer(integer)) => whole(float) == Some(integer),
        // MessagePack has no integers of 128 bits, so these are encoded as 16 big-endian bytes.
        (Shape::Integer(integer @ ..0), Shape::Blob(bytes)) if bytes == integer.to_be_bytes() => {
            return Some(DifferenceKind::Widened);
        }
        (Shape::Integer(integer), Shape::Blob(bytes))
        | (Shape::Blob(bytes), Shape::Integer(integer))
            if bytes.len() == 16 =>
        {
            bytes == integer.to_be_bytes()
        }
        (Shape::Text(old) | Shape::Blob(old), Shape::Text(new) | Shape::Blob(new))
            if old == new =>
        {
            true
        }
        (Shape::List(list), Shape::Blob(bytes)) | (Shape::Blob(bytes), Shape::List(list))
            if are_same_bytes(list, bytes) =>
        {
            true
        }
        // Another shape is no change if the copy still contains all names and simple values of the original.
        _ => return (!contains_all(copy, original, true)).then_some(DifferenceKind::Converted),
    };
    (!is_same_number).then_some(DifferenceKind::Corrupted)
}

/// Returns whether a value has all simple values of another one, under any names.
pub(super) fn has_all_values(outer: &[u8], inner: &[u8]) -> bool {
    let both = Value::split(outer).zip(Value::split(inner));
    both.is_some_and(|(outer, inner)| contains_all(outer.0, inner.0, false))
}

/// Returns whether a value has all simple values of another one in any place, and possibly all its names.
fn contains_all(outer: Value<'_>, inner: Value<'_>, with_names: bool) -> bool {
    let mut missing: HashMap<u64, i64> = HashMap::new();
    for (value, sign) in [(inner, 1), (outer, -1)] {
        value.walk(&mut |it, is_key| {
            let is_simple = !matches!(it.shape(), Shape::List(_) | Shape::Map(_));
            if is_key && with_names || !is_key && is_simple {
                *missing.entry(hash(it)).or_default() += sign;
            }
        });
    }
    missing.values().all(|&it| it <= 0)
}

/// Pairs the items with equal hashes, in their order. Returns the pairs, and the other items of each side.
fn pair<T: Copy>(
    old: Vec<T>,
    new: Vec<T>,
    hash: impl Fn(&T) -> u64,
) -> (Vec<(T, T)>, Vec<T>, Vec<T>) {
    let mut free: BTreeMap<(u64, usize), T> = new
        .into_iter()
        .enumerate()
        .map(|(at, it)| ((hash(&it), at), it))
        .collect();
    let (mut pairs, mut single) = (Vec::new(), Vec::new());
    for item in old {
        let hash = hash(&item);
        let first = free
            .range((hash, 0)..=(hash, usize::MAX))
            .next()
            .map(|it| *it.0);
        match first.and_then(|it| free.remove(&it)) {
            Some(other) => pairs.push((item, other)),
            None => single.push(item),
        }
    }
    let mut others = Vec::from_iter(free);
    others.sort_unstable_by_key(|it| it.0.1);
    (pairs, single, others.into_iter().map(|it| it.1).collect())
}

impl<'a> DifferenceWalk<'a> {
    fn new(original: &'a [u8]) -> Self {
        Self {
            original,
            path: Vec::new(),
            found: Vec::new(),
            positions: HashMap::new(),
            texts: Vec::new(),
        }
    }

    /// Records a change of the value under a key, or of a text, together with the position of that name. Returns the difference if this
    /// value is its best example until now. `name` must be a slice of the original.
    fn note_name(
        &mut self,
        change: DifferenceKind,
        (name, value): Entry<'a>,
        owner: u64,
    ) -> Option<&mut Difference> {
        let at = self.note(change, value, owner)?;
        let start = name.0.as_ptr().addr() - self.original.as_ptr().addr();
        self.found[at].key = start..start + name.0.len();
        Some(&mut self.found[at])
    }

    /// Records a changed value. The first `MAX_TEXTS` distinct texts get a difference each, with their position, because they can be
    /// names of variants.
    fn note_value(&mut self, change: DifferenceKind, value: Value<'a>) {
        let has_room = value.name().is_some() && self.texts.len() < MAX_TEXTS;
        if has_room && !self.texts.contains(&value) {
            self.texts.push(value);
        }
        match self.texts.contains(&value) {
            true => drop(self.note_name(change, (value, value), hash_of(value.0))),
            false => drop(self.note(change, value, 0)),
        }
    }

    /// Records all differences between two values, recursively.
    fn compare(&mut self, original: Value<'a>, copy: Value<'a>) {
        match (original.shape(), copy.shape()) {
            _ if original == copy => {}
            (Shape::Map(original), Shape::Map(copy)) => self.compare_maps(original, copy),
            (Shape::List(original), Shape::List(copy)) => self.compare_lists(original, copy),
            _ => {
                if let Some(change) = change_of(original, copy) {
                    self.note_value(change, original);
                }
            }
        }
    }

    /// Runs `work` with `step` appended to the current path.
    fn inside<R>(&mut self, step: PathStep<'a>, work: impl FnOnce(&mut Self) -> R) -> R {
        self.path.push(step);
        let result = work(self);
        self.path.pop();
        result
    }

    /// Compares the values under equal keys, in any order. Records the remaining keys as lost, gained or renamed.
    fn compare_maps(&mut self, mut original: Values<'a>, mut copy: Values<'a>) {
        // The names of its fields tell one struct from another.
        let owner = copy
            .entries()
            .take(64)
            .map(|it| hash_of(it.0.0))
            .fold(0, u64::wrapping_add);
        let (mut lost, mut gained) = (Vec::new(), Vec::new());
        loop {
            match [&mut original, &mut copy].map(|it| it.next().zip(it.next())) {
                [None, None] => break,
                [Some(old), Some(new)] if old.0 == new.0 => {
                    self.inside(PathStep::Key(old.0), |it| it.compare(old.1, new.1))
                }
                [old, new] => {
                    lost.extend(old);
                    gained.extend(new);
                }
            }
        }
        if lost.is_empty() && gained.is_empty() {
            return;
        }
        // Equal keys can be at different positions, as in a `HashMap`.
        let (pairs, lost, gained) = pair(lost, gained, |it| it.0.digest());
        for (old, new) in pairs {
            self.inside(PathStep::Key(old.0), |it| it.compare(old.1, new.1));
        }
        let (lost, gained) = self.compare_complex_keys(lost, gained);
        self.note_fields(lost, &gained, owner);
    }

    /// Compares the entries whose keys are no texts, like the items of a list. Returns the others.
    fn compare_complex_keys(
        &mut self,
        lost: Vec<Entry<'a>>,
        gained: Vec<Entry<'a>>,
    ) -> (Vec<Entry<'a>>, Vec<Entry<'a>>) {
        let [(lost, old), (gained, new)] =
            [lost, gained].map(|all| all.into_iter().partition(|it| it.0.name().is_some()));
        self.compare_items(
            old,
            new,
            |it: &Entry<'a>| it.0,
            |walk, old, new| {
                walk.inside(PathStep::Key(old.0), |it| match new {
                    Some(new) => {
                        it.compare(old.0, new.0);
                        it.compare(old.1, new.1);
                    }
                    None => drop(it.note(DifferenceKind::Converted, old.1, 0)),
                });
            },
        );
        (lost, gained)
    }

    /// Records the fields that only one of two maps has. A lost and a gained field count as renamed if they have the same value.
    /// `owner` is a hash that identifies the struct.
    fn note_fields(&mut self, lost: Vec<Entry<'a>>, gained: &[Entry<'a>], owner: u64) {
        let (mut renamed, mut lost, mut gained) = pair(lost, gained.to_vec(), |it| hash(it.1));
        if let ([old], [new]) = (&lost[..], &gained[..]) {
            // A renamed field can also have got further fields.
            let mut inner = Self::new(self.original);
            inner.compare(old.1, new.1);
            if inner
                .found
                .iter()
                .all(|it| matches!(it.change, DifferenceKind::Gained | DifferenceKind::Renamed))
            {
                renamed.extend(lost.pop().zip(gained.pop()));
            }
        }
        for (old, _) in renamed {
            self.inside(PathStep::Key(old.0), |it| {
                it.note_name(DifferenceKind::Renamed, old, owner);
            });
        }
        for old in lost {
            self.inside(PathStep::Key(old.0), |it| {
                if let Some(difference) = it.note_name(DifferenceKind::Lost, old, owner) {
                    let names = gained.iter().take(64).filter_map(|it| it.0.name());
                    difference.rename_candidates = names.map(str::to_owned).collect();
                }
            });
        }
        for (key, value) in gained {
            self.inside(PathStep::Key(key), |it| {
                it.note(DifferenceKind::Gained, value, owner)
            });
        }
    }

    /// Compares two lists in any order, after their common prefix. An item without a counterpart in the copy counts as converted.
    fn compare_lists(&mut self, original: Values<'a>, copy: Values<'a>) {
        let same = original.zip(copy).take_while(|it| it.0 == it.1).count();
        let [old, new] = [original, copy].map(|it| it.enumerate().skip(same).collect());
        self.compare_items(
            old,
            new,
            |it: &(usize, Value<'a>)| it.1,
            |walk, old, new| {
                walk.inside(PathStep::Index(old.0), |it| match new {
                    Some(new) => it.compare(old.1, new.1),
                    None => drop(it.note(DifferenceKind::Converted, old.1, 0)),
                });
            },
        );
    }

    /// Finds the copy of each item by the fields that both sides have, or else by its position among the rest. Calls `compare` for each
    /// item of `old`, with `None` if no copy remains.
    fn compare_items<T: Copy>(
        &mut self,
        old: Vec<T>,
        new: Vec<T>,
        value: impl Fn(&T) -> Value<'a>,
        compare: impl Fn(&mut Self, T, Option<T>),
    ) {
        let [old_keys, new_keys] = [&old, &new].map(|items| {
            let mut keys = HashSet::new();
            for item in items {
                value(item).walk(&mut |it, is_key| keys.extend(is_key.then_some(it.0)));
            }
            keys
        });
        let is_common = |key: Value<'a>| old_keys.contains(key.0) && new_keys.contains(key.0);
        let (pairs, old, new) = pair(old, new, |it| value(it).unordered_hash(&is_common));
        pairs
            .into_iter()
            .for_each(|(old, new)| compare(self, old, Some(new)));
        let mut new = new.into_iter();
        old.into_iter()
            .for_each(|old| compare(self, old, new.next()));
    }

    /// Records a change at the current path. Returns the position of its difference if this value is the best example until now. The best
    /// example is the first value, unless a later one is the first that is not `None`, or not blank (false, zero or empty).
    fn note(&mut self, change: DifferenceKind, value: Value<'a>, owner: u64) -> Option<usize> {
        let key = |it: &PathStep<'a>| {
            if let PathStep::Key(key) = it {
                key.name().map(|_| *key)
            } else {
                None
            }
        };
        let field = self.path.iter().rev().find_map(key);
        let id = (change, field.map_or(0, |it| hash_of(it.0)) ^ owner);
        let (is_blank, is_nil) = (value.is_blank(), matches!(value.shape(), Shape::Nil));
        let at = match self.positions.get(&id) {
            Some(&at) => at,
            None if self.found.iter().filter(|it| it.change == change).count()
                >= MAX_DIFFERENCES =>
            {
                return None;
            }
            None => {
                self.positions.insert(id, self.found.len());
                let field = field.map(label).unwrap_or_default();
                let (path, key, rename_candidates) = (String::new(), 0..0, Vec::new());
                self.found.push(Difference {
                    change,
                    field,
                    path,
                    count: 0,
                    is_blank,
                    is_nil,
                    key,
                    rename_candidates,
                });
                self.found.len() - 1
            }
        };
        let known = &self.found[at];
        let is_better = known.count == 0 || known.is_blank && !is_blank || known.is_nil && !is_nil;
        let path = is_better.then(|| self.describe_path());
        let known = &mut self.found[at];
        (known.count, known.is_blank, known.is_nil) = (
            known.count + 1,
            known.is_blank && is_blank,
            known.is_nil && is_nil,
        );
        known.path = path?;
        Some(at)
    }

    /// Returns the current path as a text such as `users[3].name`.
    fn describe_path(&self) -> String {
        let mut text = String::new();
        for step in &self.path {
            let _infallible = match *step {
                PathStep::Key(key) if key.name().is_none() => write!(text, "[{}]", label(key)),
                PathStep::Key(key) if text.is_empty() => write!(text, "{}", label(key)),
                PathStep::Key(key) => write!(text, ".{}", label(key)),
                PathStep::Index(at) => write!(text, "[{at}]"),
            };
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn changes(
        original: &impl serde::Serialize,
        copy: &impl serde::Serialize,
    ) -> Vec<(DifferenceKind, String, u64)> {
        let (original, copy) = (
            rmp_serde::to_vec(original).unwrap(),
            rmp_serde::to_vec(copy).unwrap(),
        );
        let found = differences(&original, &copy).into_iter();
        found.map(|it| (it.change, it.path, it.count)).collect()
    }

    #[test]
    fn a_field_is_found_in_the_items_of_a_shuffled_set() {
        let original = json!({"users": [{"id": 1, "note": "a"}, {"id": 2, "note": "b"}, {"id": 3, "note": ""}]});
        let copy = json!({"users": [{"id": 3}, {"id": 1}, {"id": 2}]});
        assert_eq!(
            changes(&original, &copy),
            [(DifferenceKind::Lost, "users[0].note".into(), 3)]
        );
    }

    #[test]
    fn a_value_under_another_name_is_not_lost() {
        let original = json!({"id": 1, "mail": "a"});
        assert_eq!(
            changes(&original, &json!({"email": "a", "id": 1})),
            [(DifferenceKind::Renamed, "mail".into(), 1)]
        );
        let forgotten = changes(&original, &json!({"email": null, "id": 1}));
        assert_eq!(
            forgotten,
            [
                (DifferenceKind::Lost, "mail".into(), 1),
                (DifferenceKind::Gained, "email".into(), 1)
            ]
        );
    }

    #[test]
    fn wider_types_are_no_change_and_other_numbers_are() {
        let blob = bytes::Bytes::from_static(&[1, 200]);
        assert_eq!(
            changes(&(5_u8, 0.5_f32, 7, [1, 200]), &(5_u128, 0.5_f64, 7.0, blob)),
            []
        );
        let large = (1_u64 << 53) + 1;
        assert_eq!(
            changes(&json!({"n": large}), &json!({"n": large as f64})),
            [(DifferenceKind::Corrupted, "n".into(), 1)]
        );
    }

    #[test]
    fn a_missing_item_or_entry_is_a_change() {
        assert_eq!(
            changes(&[1, 2, 2], &[2, 1]),
            [(DifferenceKind::Converted, "[2]".into(), 1)]
        );
        let (original, copy) = (BTreeMap::from([(1, 5), (2, 6)]), BTreeMap::from([(2, 6)]));
        assert_eq!(
            changes(&original, &copy),
            [(DifferenceKind::Converted, "[1]".into(), 1)]
        );
    }

    #[test]
    fn deep_values_take_little_time() {
        let nested = |inner| (0..120).fold(inner, |inner, _| json!([0, inner]));
        assert_eq!(
            changes(&nested(json!({"a": 1})), &nested(json!({}))).len(),
            1
        );
    }
}

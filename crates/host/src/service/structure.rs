//! The structural comparison: what an encoded value has lost when a program has decoded it and
//! encoded it again.
//!
//! serde ignores unknown fields, and attributes such as `flatten` and `other` hide them from any
//! deserializer. So only the second encoding shows what the program has understood. The order of
//! lists does not count here, because that of a `HashSet` changes.
//!
//! In this file, `original` is the first encoding, and `copy` is the second one.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::fmt::Write;
use std::ops::Range;

use super::value::{KeyValue, Shape, Value, Values, hash_of, whole};

/// Further differences are left out. This many occur only if the keys of a map are data.
const MAX_DIFFERENCES: usize = 256;
/// This number of changed texts get a difference each, because they can be variants, of which a
/// program knows only some.
const MAX_TEXTS: usize = 16;
const MAX_NAME_CHARS: usize = 60;
/// The number of the keys of a map that identify a struct, or are candidates for a renamed field. A
/// larger map is probably no struct.
const MAX_FIELDS: usize = 64;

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
    labels: Vec<PathLabel>,
    pub(super) count: u64,
    /// Whether all these values are [blank](Value::is_blank), and whether all are `None`.
    pub(super) is_blank: bool,
    pub(super) is_nil: bool,
    /// The position of one lost or renamed key in the original, or of a changed text if all places
    /// have this text. Otherwise empty.
    pub(super) key: Range<usize>,
    /// For a lost field: the names that the copy has gained beside it.
    pub(super) rename_candidates: Vec<String>,
}

impl Difference {
    /// Replaces the keys of maps by `*`, so that the field and the path name only parts of a type.
    /// `names` are its fields and variants. They cannot include the name of an unknown field.
    pub(super) fn hide_data(&mut self, names: &BTreeSet<&str>) {
        let ends_with_field = matches!(
            self.change,
            DifferenceKind::Lost | DifferenceKind::Gained | DifferenceKind::Renamed
        );
        let around = self.labels.len().saturating_sub(ends_with_field.into());
        for label in &mut self.labels[..around] {
            if matches!(label, PathLabel::Name(name) if !names.contains(&**name)) {
                *label = PathLabel::Key;
            }
        }
        let field = self.labels.iter().rev().find_map(|it| match it {
            PathLabel::Name(name) => Some(name.clone()),
            PathLabel::Key | PathLabel::Index(_) => None,
        });
        (self.field, self.path) = (field.unwrap_or_default(), describe_path(&self.labels));
    }
}

/// A step of a path, as messages show it.
#[derive(Debug)]
enum PathLabel {
    Name(String),
    /// A key of a map.
    Key,
    Index(usize),
}

/// Returns a path as a text such as `users[3].sessions[*].name`.
fn describe_path(labels: &[PathLabel]) -> String {
    let mut text = String::new();
    for label in labels {
        let _infallible = match label {
            PathLabel::Name(name) if text.is_empty() => write!(text, "{name}"),
            PathLabel::Name(name) => write!(text, ".{name}"),
            PathLabel::Key => write!(text, "[*]"),
            PathLabel::Index(at) => write!(text, "[{at}]"),
        };
    }
    text
}

#[derive(Clone, Copy)]
enum PathStep<'a> {
    Key(Value<'a>),
    Index(usize),
}

#[derive(Clone, Copy)]
struct ListItem<'a> {
    index: usize,
    value: Value<'a>,
}

/// The items of the original and of the copy that belong together, and the remaining ones of each
/// side.
struct Pairing<T> {
    pairs: Vec<(T, T)>,
    only_old: Vec<T>,
    only_new: Vec<T>,
}

struct DifferenceWalk<'a> {
    original: &'a [u8],
    path: Vec<PathStep<'a>>,
    found: Vec<Difference>,
    /// The position in `found` of each change, by a hash of its field and its struct.
    positions: HashMap<(DifferenceKind, u64), usize>,
    /// The changed texts that have a difference of their own.
    texts: Vec<Value<'a>>,
}

/// Returns how `copy` differs from the first value in `original`.
pub(super) fn differences(original: &[u8], copy: &[u8]) -> Vec<Difference> {
    let mut walk = DifferenceWalk::new(original);
    if let (Some(original), Some(copy)) = (Value::first(original), Value::first(copy)) {
        // Usually only the order of a `HashMap` has changed. The hashes show this without any
        // memory.
        if original.bytes.len() != copy.bytes.len() || hash(original) != hash(copy) {
            walk.compare(original, copy);
        }
    }
    walk.found
}

/// Returns a hash of the whole value that does not depend on the order of lists and maps.
fn hash(value: Value<'_>) -> u64 {
    value.unordered_hash(&|_| true)
}

/// Returns the key of a map as a short text for messages, if it is a text.
fn short_name(key: Value<'_>) -> Option<String> {
    Some(key.name()?.chars().take(MAX_NAME_CHARS).collect())
}

/// Returns how a value has changed, if the two are not both lists or both maps. A wider type is no
/// change.
fn change_of(original: Value<'_>, copy: Value<'_>) -> Option<DifferenceKind> {
    let are_same_bytes = |list: Values<'_>, bytes: &[u8]| {
        let byte = |value: Value<'_>| {
            let Shape::Integer(number) = value.shape() else {
                return None;
            };
            u8::try_from(number).ok()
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
        // Another shape is no change if the copy still contains all names and simple values of the
        // original.
        _ if contains_all(copy, original, true) => return None,
        _ => return Some(DifferenceKind::Converted),
    };
    (!is_same_number).then_some(DifferenceKind::Corrupted)
}

/// Returns whether a value has all simple values of another one, under any names.
pub(super) fn has_all_values(outer: &[u8], inner: &[u8]) -> bool {
    let both = Value::first(outer).zip(Value::first(inner));
    both.is_some_and(|(outer, inner)| contains_all(outer, inner, false))
}

/// Returns whether each simple value in `inner` occurs at least as often in `outer`, in any place.
/// A simple value is neither a list nor a map. With `with_names`, the same must hold for the keys
/// of maps.
fn contains_all(outer: Value<'_>, inner: Value<'_>, with_names: bool) -> bool {
    // For each hash: how many more times it occurs in `inner` than in `outer`.
    let mut missing: HashMap<u64, i64> = HashMap::new();
    for (value, sign) in [(inner, 1), (outer, -1)] {
        value.walk(&mut |part, is_key| {
            let is_simple = !matches!(part.shape(), Shape::List(_) | Shape::Map(_));
            let counts = if is_key { with_names } else { is_simple };
            if counts {
                *missing.entry(hash(part)).or_default() += sign;
            }
        });
    }
    missing.values().all(|&count| count <= 0)
}

/// Pairs the items with equal hashes, in their order. The remaining items keep their order too.
fn pair<T: Copy>(old: Vec<T>, new: Vec<T>, hash: impl Fn(&T) -> u64) -> Pairing<T> {
    // The position in the key orders the items with equal hashes.
    let mut unpaired: BTreeMap<(u64, usize), T> = new
        .into_iter()
        .enumerate()
        .map(|(position, item)| ((hash(&item), position), item))
        .collect();
    let mut pairs = Vec::new();
    let mut only_old = Vec::new();
    for item in old {
        let hash = hash(&item);
        match unpaired.range((hash, 0)..=(hash, usize::MAX)).next() {
            Some((&key, &other)) => {
                unpaired.remove(&key);
                pairs.push((item, other));
            }
            None => only_old.push(item),
        }
    }
    let mut only_new = Vec::from_iter(unpaired);
    only_new.sort_unstable_by_key(|&((_, position), _)| position);
    Pairing {
        pairs,
        only_old,
        only_new: only_new.into_iter().map(|(_, item)| item).collect(),
    }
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

    /// Records a change of the value under a key, or of a text, together with the position of that
    /// name. Returns the difference if this value is its best example until now. The key must be a
    /// slice of the original.
    fn note_name(
        &mut self,
        change: DifferenceKind,
        KeyValue { key, value }: KeyValue<'a>,
        struct_hash: u64,
    ) -> Option<&mut Difference> {
        let at = self.note(change, value, struct_hash)?;
        let start = key.bytes.as_ptr().addr() - self.original.as_ptr().addr();
        self.found[at].key = start..start + key.bytes.len();
        Some(&mut self.found[at])
    }

    /// Records a changed value. The first `MAX_TEXTS` distinct texts get a difference each, with
    /// their position, because they can be names of variants.
    fn note_value(&mut self, change: DifferenceKind, value: Value<'a>) {
        let has_room = value.name().is_some() && self.texts.len() < MAX_TEXTS;
        if has_room && !self.texts.contains(&value) {
            self.texts.push(value);
        }
        if self.texts.contains(&value) {
            // The text is its own name, and its hash keeps it apart from the other texts in the
            // same field.
            self.note_name(change, KeyValue { key: value, value }, hash_of(value.bytes));
        } else {
            self.note(change, value, 0);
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

    /// Compares the values of two entries with equal keys.
    fn compare_entries(&mut self, old: KeyValue<'a>, new: KeyValue<'a>) {
        self.inside(PathStep::Key(old.key), |walk| {
            walk.compare(old.value, new.value)
        });
    }

    /// Compares the values under equal keys, in any order. Records the remaining keys as lost,
    /// gained or renamed.
    fn compare_maps(&mut self, original: Values<'a>, copy: Values<'a>) {
        // The names of its fields tell one struct from another.
        let names = copy
            .entries()
            .take(MAX_FIELDS)
            .map(|entry| hash_of(entry.key.bytes));
        let struct_hash = names.fold(0, u64::wrapping_add);
        let mut old_entries = original.entries();
        let mut new_entries = copy.entries();
        let mut lost = Vec::new();
        let mut gained = Vec::new();
        loop {
            match (old_entries.next(), new_entries.next()) {
                (None, None) => break,
                (Some(old), Some(new)) if old.key == new.key => self.compare_entries(old, new),
                (old, new) => {
                    lost.extend(old);
                    gained.extend(new);
                }
            }
        }
        if lost.is_empty() && gained.is_empty() {
            return;
        }
        // Equal keys can be at different positions, as in a `HashMap`.
        let by_key = pair(lost, gained, |entry| entry.key.digest());
        for (old, new) in by_key.pairs {
            self.compare_entries(old, new);
        }
        let is_field = |entry: &KeyValue<'a>| entry.key.name().is_some();
        let (lost_fields, old_complex) = by_key.only_old.into_iter().partition(is_field);
        let (gained_fields, new_complex) = by_key.only_new.into_iter().partition(is_field);
        self.compare_complex_keys(old_complex, new_complex);
        self.note_fields(lost_fields, gained_fields, struct_hash);
    }

    /// Compares entries whose keys are not texts. Such a key can lose fields itself, so the entries
    /// are paired like the items of a list.
    fn compare_complex_keys(&mut self, old: Vec<KeyValue<'a>>, new: Vec<KeyValue<'a>>) {
        let compare = |walk: &mut Self, old: KeyValue<'a>, new: Option<KeyValue<'a>>| {
            walk.inside(PathStep::Key(old.key), |walk| match new {
                Some(new) => {
                    walk.compare(old.key, new.key);
                    walk.compare(old.value, new.value);
                }
                None => drop(walk.note(DifferenceKind::Converted, old.value, 0)),
            });
        };
        self.compare_items(old, new, |entry| entry.key, compare);
    }

    /// Records the fields that only one of two maps has. A lost and a gained field count as renamed
    /// if they have the same value.
    fn note_fields(
        &mut self,
        lost: Vec<KeyValue<'a>>,
        gained: Vec<KeyValue<'a>>,
        struct_hash: u64,
    ) {
        let Pairing {
            pairs: mut renamed,
            only_old: mut lost,
            only_new: mut gained,
        } = pair(lost, gained, |entry| hash(entry.value));
        if let ([old], [new]) = (&lost[..], &gained[..]) {
            // A renamed field can also have got further fields.
            if self.keeps_all_values(old.value, new.value) {
                renamed.extend(lost.pop().zip(gained.pop()));
            }
        }
        for (old, _) in renamed {
            self.inside(PathStep::Key(old.key), |walk| {
                walk.note_name(DifferenceKind::Renamed, old, struct_hash);
            });
        }
        for old in lost {
            self.inside(PathStep::Key(old.key), |walk| {
                if let Some(difference) = walk.note_name(DifferenceKind::Lost, old, struct_hash) {
                    let names = gained
                        .iter()
                        .take(MAX_FIELDS)
                        .filter_map(|new| new.key.name());
                    difference.rename_candidates = names.map(str::to_owned).collect();
                }
            });
        }
        for new in gained {
            self.inside(PathStep::Key(new.key), |walk| {
                walk.note(DifferenceKind::Gained, new.value, struct_hash)
            });
        }
    }

    /// Returns whether the copy differs only by further or renamed fields. Records nothing.
    fn keeps_all_values(&self, original: Value<'a>, copy: Value<'a>) -> bool {
        let mut walk = Self::new(self.original);
        walk.compare(original, copy);
        let mut changes = walk.found.iter().map(|difference| difference.change);
        changes.all(|change| matches!(change, DifferenceKind::Gained | DifferenceKind::Renamed))
    }

    /// Compares two lists in any order, after their common prefix. An item without a counterpart in
    /// the copy counts as converted.
    fn compare_lists(&mut self, original: Values<'a>, copy: Values<'a>) {
        let common = original
            .zip(copy)
            .take_while(|(old, new)| old == new)
            .count();
        let rest_of = |list: Values<'a>| {
            let rest = list.enumerate().skip(common);
            rest.map(|(index, value)| ListItem { index, value })
                .collect()
        };
        let compare = |walk: &mut Self, old: ListItem<'a>, new: Option<ListItem<'a>>| {
            walk.inside(PathStep::Index(old.index), |walk| match new {
                Some(new) => walk.compare(old.value, new.value),
                None => drop(walk.note(DifferenceKind::Converted, old.value, 0)),
            });
        };
        self.compare_items(rest_of(original), rest_of(copy), |item| item.value, compare);
    }

    /// Finds the copy of each item by the fields that both sides have, or else by its position
    /// among the rest. Calls `compare` for each item of `old`, with `None` if no copy remains.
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
                value(item).walk(&mut |part, is_key| {
                    if is_key {
                        keys.insert(part.bytes);
                    }
                });
            }
            keys
        });
        // A lost or a gained field would give an item another hash than its copy.
        let is_common =
            |key: Value<'a>| old_keys.contains(key.bytes) && new_keys.contains(key.bytes);
        let by_hash = pair(old, new, |item| value(item).unordered_hash(&is_common));
        for (old, new) in by_hash.pairs {
            compare(self, old, Some(new));
        }
        let mut only_new = by_hash.only_new.into_iter();
        for old in by_hash.only_old {
            compare(self, old, only_new.next());
        }
    }

    /// Records a change at the current path. Returns the position of its difference if this value
    /// is the best example until now. The best example is the first value, unless a later one is
    /// the first that is not `None`, or not blank (false, zero or empty). `struct_hash` keeps the
    /// equally named fields of different structs apart.
    fn note(
        &mut self,
        change: DifferenceKind,
        value: Value<'a>,
        struct_hash: u64,
    ) -> Option<usize> {
        let at = self.find_or_add(change, struct_hash)?;
        let is_blank = value.is_blank();
        let is_nil = matches!(value.shape(), Shape::Nil);
        let known = &mut self.found[at];
        let is_better = known.count == 0 || known.is_blank && !is_blank || known.is_nil && !is_nil;
        known.count += 1;
        known.is_blank &= is_blank;
        known.is_nil &= is_nil;
        if !is_better {
            return None;
        }
        let labels = self.path.iter().map(|step| match *step {
            PathStep::Key(key) => short_name(key).map_or(PathLabel::Key, PathLabel::Name),
            PathStep::Index(at) => PathLabel::Index(at),
        });
        known.labels = labels.collect();
        known.path = describe_path(&known.labels);
        Some(at)
    }

    /// Returns the position in `found` for a change of the innermost field of the current path.
    /// Adds a difference without any place if it is new. Returns `None` beyond `MAX_DIFFERENCES`.
    fn find_or_add(&mut self, change: DifferenceKind, struct_hash: u64) -> Option<usize> {
        let field = self.path.iter().rev().find_map(|step| match *step {
            PathStep::Key(key) if key.name().is_some() => Some(key),
            PathStep::Key(_) | PathStep::Index(_) => None,
        });
        let id = (
            change,
            field.map_or(0, |key| hash_of(key.bytes)) ^ struct_hash,
        );
        if let Some(&at) = self.positions.get(&id) {
            return Some(at);
        }
        let alike = self.found.iter().filter(|known| known.change == change);
        if alike.count() >= MAX_DIFFERENCES {
            return None;
        }
        let at = self.found.len();
        self.positions.insert(id, at);
        self.found.push(Difference {
            change,
            field: field.and_then(short_name).unwrap_or_default(),
            path: String::new(),
            labels: Vec::new(),
            count: 0,
            is_blank: true,
            is_nil: true,
            key: 0..0,
            rename_candidates: Vec::new(),
        });
        Some(at)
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
            [(DifferenceKind::Converted, "[*]".into(), 1)]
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

//! Finds input that serde drops or changes without a sign, by comparing a body with the encoding of
//! its decoded value.
//!
//! Maps keep only the last of two equal keys. Inside `tag`, `untagged` and `flatten`, unknown
//! fields vanish. Such a *suspect* is missing in the second encoding. But so is an alias, and a
//! field that is skipped. Unlike these, its value makes no difference, which a test shows.

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher, RandomState};

use rmpv::Value;

/// The number of the suspects in one body that are tested. Each test decodes the body again.
const MAX_TESTS: usize = 32;
/// With more changed keys than this, the keys of a map are data that has another spelling now.
const MAX_CHANGED_FIELDS: usize = 8;

/// The positions that lead from a value to one of its parts.
type Path = Vec<usize>;

/// Decodes a body, and encodes it again.
type Convert<'a> = &'a dyn Fn(&Value) -> Option<Value>;

#[derive(Default)]
struct Comparison {
    hasher: RandomState,
    path: Path,
    /// Suspects with the same name and the same neighbors form a class. These are the first ones of
    /// their classes.
    first: Vec<Path>,
    classes: HashSet<u64>,
    further: Vec<Path>,
}

fn name_of(key: &Value) -> String {
    let name = key.as_str().map_or_else(|| key.to_string(), str::to_owned);
    name.chars().take(100).collect()
}

impl Comparison {
    /// The order of lists does not count, because that of a `HashSet` changes.
    fn hash(&self, value: &Value) -> u64 {
        let sum = |all: &mut dyn Iterator<Item = u64>| all.fold(0, u64::wrapping_add);
        let entry = |it: &(_, _)| self.hasher.hash_one((self.hash(&it.0), self.hash(&it.1)));
        let (kind, content) = match value {
            Value::Nil => (0, 0),
            Value::Boolean(it) => (1, u64::from(*it)),
            Value::Integer(it) => (2, self.hasher.hash_one((it.as_u64(), it.as_i64()))),
            Value::F32(it) => (3, f64::from(*it).to_bits()),
            Value::F64(it) => (3, it.to_bits()),
            Value::String(it) => (4, self.hasher.hash_one(it.as_bytes())),
            Value::Binary(it) | Value::Ext(_, it) => (4, self.hasher.hash_one(&it[..])),
            Value::Array(it) => (5, sum(&mut it.iter().map(|it| self.hash(it)))),
            Value::Map(it) => (6, sum(&mut it.iter().map(entry))),
        };
        self.hasher.hash_one((kind, content))
    }

    fn compare(&mut self, given: &Value, back: Option<&Value>) -> Result<(), String> {
        if let Some(entries) = given.as_map() {
            let known = back.and_then(Value::as_map);
            return self.compare_maps(entries, known.map_or(&[], |it| it));
        }
        let known = back.and_then(Value::as_array);
        for (at, part) in given.as_array().into_iter().flatten().enumerate() {
            self.path.push(at);
            self.compare(part, known.and_then(|it| it.get(at)))?;
            self.path.pop();
        }
        // JSON has `null` in place of infinity and NaN.
        let is_lost = |number: &f64| match number.is_finite() && number.abs() <= f32::MAX.into() {
            true => false,
            false => back.is_some_and(|it| {
                it.is_nil()
                    || it
                        .as_f64()
                        .is_some_and(|it| it.is_finite() != number.is_finite())
            }),
        };
        match given.as_f64().filter(is_lost) {
            Some(number) => Err(format!("the number {number:e} does not fit its field")),
            None => Ok(()),
        }
    }

    fn compare_maps(
        &mut self,
        given: &[(Value, Value)],
        back: &[(Value, Value)],
    ) -> Result<(), String> {
        let keys = |map: &[(Value, Value)]| Vec::from_iter(map.iter().map(|it| self.hash(&it.0)));
        let (given_keys, back_keys, mut seen) = (keys(given), keys(back), HashSet::new());
        if let Some(at) = given_keys.iter().position(|&it| !seen.insert(it)) {
            return Err(format!("the key `{}` appears twice", name_of(&given[at].0)));
        }
        let neighbors = back_keys.iter().copied().fold(0, u64::wrapping_add);
        let known = back_keys.iter().zip(back).map(|(&key, it)| (key, &it.1));
        // The value of an alias is under one of the new keys.
        let new = Vec::from_iter(known.clone().filter(|it| !seen.contains(&it.0)));
        let renamed = [Value::is_array, Value::is_map].map(|is| new.iter().find(|it| is(it.1)));
        let has_data = given.len() == back.len() && new.len() > MAX_CHANGED_FIELDS;
        let known: HashMap<_, _> = known.collect();
        for (at, (key, (_, part))) in given_keys.into_iter().zip(given).enumerate() {
            self.path.push(at);
            let counterpart = known.get(&key).copied().or_else(|| {
                self.suspect(if has_data { 0 } else { key ^ neighbors });
                renamed[usize::from(part.is_map())].map(|it| it.1)
            });
            self.compare(part, counterpart)?;
            self.path.pop();
        }
        Ok(())
    }

    fn suspect(&mut self, class: u64) {
        if self.first.len() <= MAX_TESTS && self.classes.insert(class) {
            self.first.push(self.path.clone());
        } else if self.further.len() < MAX_TESTS {
            self.further.push(self.path.clone());
        }
    }
}

/// Exchanges the value at the end of the path. Returns the name of its key.
fn exchange(value: &mut Value, path: &[usize], other: &mut Value) -> String {
    match (value, path) {
        (Value::Map(entries), &[at]) => {
            std::mem::swap(&mut entries[at].1, other);
            name_of(&entries[at].0)
        }
        (Value::Map(entries), [at, rest @ ..]) => exchange(&mut entries[*at].1, rest, other),
        (Value::Array(parts), [at, rest @ ..]) => exchange(&mut parts[*at], rest, other),
        _ => String::new(),
    }
}

/// Returns why the decoded value is not the `given` one. `back` is its second encoding.
///
/// `convert` is needed only if the type can hide unknown fields.
pub(super) fn check(
    mut given: Value,
    back: Option<Value>,
    convert: Option<Convert<'_>>,
) -> Result<(), String> {
    let mut comparison = Comparison::default();
    comparison.compare(&given, back.as_ref())?;
    drop(back);
    let Some(convert) = convert.filter(|_| !comparison.first.is_empty()) else {
        return Ok(());
    };
    let result = |body: &Value| convert(body).map(|it| comparison.hash(&it));
    let usual = result(&given);
    // This value fits hardly any type.
    let mut odd = Value::Array(vec![Value::Map(vec![("".into(), 0.5.into())]), "".into()]);
    let suspects = comparison.first.iter().chain(&comparison.further);
    for path in suspects.take(MAX_TESTS).filter(|_| usual.is_some()) {
        let name = exchange(&mut given, path, &mut odd);
        if result(&given) == usual {
            return Err(format!("unknown field `{name}`"));
        }
        exchange(&mut given, path, &mut odd);
    }
    match usual.is_some() && comparison.first.len() <= MAX_TESTS {
        true => Ok(()),
        false => Err("the server cannot check all fields of this body. Use no aliases, and omit empty fields".to_owned()),
    }
}

//! Whether two values are equal: those of two hosts, or a value and what comes back from its
//! encoding.
//!
//! Sets and vectors have the same encoding, so only `PartialEq` can decide. What would mislead it
//! is first removed from the bytes: each NaN, and the fields that only one of the programs has.

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::depth::shape;
use super::format::{decode, decode_checked};
use super::reading::{DecodedValue, describe};
use super::structure::{Difference, DifferenceKind};
use super::value::Value;
use crate::machine::{Mismatch, StepCounter};

/// Returns false for a value that contains NaN.
fn is_comparable<T: PartialEq>(value: &T) -> bool {
    T::eq(value, value)
}

/// Compares two encoded values without the `hidden` fields, and with a fixed number in place of
/// each NaN. Returns `None` if one of them cannot be decoded in this form, or still differs from
/// itself.
fn are_equal_without<T: DeserializeOwned + PartialEq>(
    both: [&[u8]; 2],
    hidden: &[&str],
) -> Option<bool> {
    let [own, other] = both.map(|bytes| {
        let mut out = Vec::with_capacity(bytes.len());
        Value::first(bytes)?.rewrite(&|field| hidden.contains(&field), &mut out);
        decode::<T>(&out).ok().filter(is_comparable)
    });
    Some(own? == other?)
}

/// Returns whether the encoded value of another host equals that of this one, or `None` if they
/// cannot be compared. `is_other_version` is true if the other host runs another version of the
/// program.
pub(super) fn is_same<T: Serialize + DeserializeOwned + PartialEq>(
    own: &[u8],
    other: &[u8],
    is_other_version: bool,
) -> Option<bool> {
    let steps = StepCounter::default();
    let [mine, theirs] = [own, other].map(|it| DecodedValue::<T>::of(it, &steps).ok());
    let (mine, theirs) = (mine?, theirs?);
    if mine.value == theirs.value {
        return Some(true);
    }
    // A difference is foreign if only the bytes of the other host show it, so its program encodes
    // the type in another way.
    let is_foreign = |it: &&Difference| {
        mine.differences
            .iter()
            .all(|own| (own.change, &own.field) != (it.change, &it.field))
    };
    let foreign = Vec::from_iter(theirs.differences.iter().filter(is_foreign));
    // The other program has not written these fields, so they are left out of the comparison.
    let gained = foreign
        .iter()
        .filter(|it| it.change == DifferenceKind::Gained);
    let mut hidden = Vec::from_iter(gained.map(|it| &*it.field));
    let needs_rewrite =
        !hidden.is_empty() || !is_comparable(&mine.value) || !is_comparable(&theirs.value);
    // The values can be large.
    let skipped = is_other_version.then(|| shape(&theirs.value, &steps).skipped);
    drop((mine.value, theirs.value));
    if needs_rewrite && are_equal_without::<T>([own, other], &hidden)? {
        return Some(true);
    }
    let Some(skipped) = skipped else {
        // Otherwise the programs differ, although they have the same version.
        return foreign.is_empty().then_some(false);
    };
    // The other program may not know a field that this one leaves out.
    hidden.extend(&skipped);
    // The values certainly differ only if the programs differ in nothing but their fields, and the
    // skipped fields do not explain it.
    let is_known = |it: &&Difference| {
        matches!(
            it.change,
            DifferenceKind::Lost | DifferenceKind::Gained | DifferenceKind::Renamed
        )
    };
    let is_certain = foreign.iter().all(is_known)
        && (skipped.is_empty() || !are_equal_without::<T>([own, other], &hidden)?);
    is_certain.then_some(false)
}

/// Returns how a value differs from `back`, the result of encoding and decoding it, or `None` if
/// they are equal. If the result has `has_nan`, the value differs even from itself, so the encoding
/// may be correct.
pub(super) fn mismatch<T: Serialize + DeserializeOwned + PartialEq>(
    value: &T,
    back: &DecodedValue<'_, T>,
) -> Option<Mismatch> {
    if back.value == *value {
        return None;
    }
    let first = back.differences.first();
    let has_nan = first.is_none() && !is_comparable(value);
    let text = match first {
        Some(difference) => describe(difference),
        None if has_nan => "it differs from itself, so its encoding cannot be checked. Look for a NaN".to_owned(),
        None => "it is not equal afterwards. Look for `skip`, `untagged`, `default`, and memory that clones share".to_owned(),
    };
    let (field, path) = first
        .map(|it| (it.field.clone(), it.path.clone()))
        .unwrap_or_default();
    Some(Mismatch {
        field,
        path,
        text,
        has_nan,
    })
}

/// Returns how a value has changed in its encoding, as an error. Accepts bytes that cannot be
/// decoded, which their reader will report, and a value that differs from itself, as with a NaN.
/// The encoding must have checked the depth of the value.
pub(crate) fn check_encoding<T: Serialize + DeserializeOwned + PartialEq>(
    value: &T,
    bytes: &[u8],
) -> Result<(), String> {
    if !decode_checked::<T>(bytes).is_ok_and(|decoded| decoded != *value) {
        return Ok(());
    }
    let steps = StepCounter::default();
    let decoded = DecodedValue::of(bytes, &steps).ok();
    let found = decoded.and_then(|decoded| mismatch(value, &decoded));
    found
        .filter(|it| !it.has_nan)
        .map_or(Ok(()), |it| Err(it.text))
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use serde::Deserialize;
    use serde_json::json;

    use super::*;
    use crate::service::format::encoded;

    #[derive(PartialEq, Serialize, Deserialize)]
    struct Account {
        balances: [u8; 2],
        #[serde(default)]
        limit: u8,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        note: Option<u8>,
    }

    #[test]
    fn only_the_type_says_whether_an_order_counts_also_beside_nan() {
        for float in [1.0, f64::NAN] {
            let (up, down) = (encoded(&([1, 2, 3], float)), encoded(&([3, 2, 1], float)));
            assert_eq!(is_same::<(HashSet<u8>, f64)>(&up, &down, false), Some(true));
            assert_eq!(is_same::<(Vec<u8>, f64)>(&up, &down, false), Some(false));
        }
        assert_eq!(
            is_same::<f32>(&encoded(&f32::NAN), &encoded(&0.0), false),
            Some(false)
        );
    }

    #[test]
    fn a_field_of_only_one_program_hides_nothing_else() {
        let compare = |own, other, is_other_version| {
            is_same::<Account>(&encoded(&own), &encoded(&other), is_other_version)
        };
        let new = || json!({"balances": [1, 0], "limit": 7});
        assert_eq!(
            compare(new(), json!({"balances": [1, 0]}), true),
            Some(true)
        );
        assert_eq!(
            compare(new(), json!({"balances": [0, 1]}), true),
            Some(false)
        );
        assert_eq!(
            compare(new(), json!({"balances": [1, 0], "limit": 8}), false),
            Some(false)
        );
        // These differences can be those of the programs.
        assert_eq!(compare(new(), json!({"balances": [0, 1]}), false), None);
        assert_eq!(compare(new(), json!({"amounts": [1, 0]}), true), None);
        let noted = || json!({"balances": [1, 0], "limit": 7, "note": 1});
        assert_eq!(compare(noted(), new(), true), None);
        assert_eq!(compare(noted(), new(), false), Some(false));
    }
}

//! The rules for data that another program may have written: which differences a program accepts,
//! and which it refuses.
//!
//! | difference | from an older program | from the same version | from a newer program | in a reply | in a query |
//! |---|---|---|---|---|---|
//! | an unknown field | dropped | refused | ignored | ignored | refused |
//! | an unknown field that fits a missing one | dropped | refused | refused | refused | refused |
//! | another text, variant or shape | dropped | refused | refused | accepted | refused |
//! | another number | refused | refused | refused | refused | refused |
//!
//! A program finds these differences by decoding the bytes and encoding them again: see
//! [`DifferenceKind`].

use std::cmp::Ordering;
use std::ops::Range;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::depth::{ShapeNotes, shape};
use super::format::{decode, decode_and_compare, encode};
use super::structure::{Difference, DifferenceKind, has_all_values};
use super::value::Value;
use crate::machine::StepCounter;
use crate::status::notice::LostValue;

/// With more missing fields than this, an unknown field counts as renamed without a test. Further
/// changed names count as lost.
const MAX_PROBES: usize = 32;
/// `[{[nil]: nil}]`, which only an ignored field accepts.
const ODD_VALUE: &[u8] = &[0x91, 0x81, 0x91, 0xc0, 0xc0];
/// A text that no variant has as its name.
const ODD_NAME: &[u8] = &[0xa1, 0];

/// Returns the text for a difference in an error message.
pub(super) fn describe(difference: &Difference) -> String {
    let Difference { field, path, .. } = difference;
    let place = if path.is_empty() {
        "the value".to_owned()
    } else {
        format!("`{path}`")
    };
    match difference.change {
        DifferenceKind::Lost | DifferenceKind::Renamed => {
            format!("unknown field or value `{field}` at {place}")
        }
        DifferenceKind::Gained => format!("{place} appears"),
        DifferenceKind::Corrupted | DifferenceKind::Widened => {
            format!("{place} becomes another number")
        }
        DifferenceKind::Converted => format!("{place} is unknown, or has another type"),
    }
}

/// A decoded value, and how its second encoding differs from the bytes that were decoded.
pub(super) struct DecodedValue<'a, T> {
    bytes: &'a [u8],
    steps: &'a StepCounter,
    pub(super) value: T,
    pub(super) differences: Vec<Difference>,
    /// The fields that the program knows, but has left out because of `skip_serializing_if`.
    skipped: Vec<&'static str>,
}

impl<'a, T: Serialize + DeserializeOwned> DecodedValue<'a, T> {
    /// Decodes a value, and finds its differences. `steps` counts the progress, so that another
    /// thread can detect a hang.
    pub(super) fn of(bytes: &'a [u8], steps: &'a StepCounter) -> Result<Self, String> {
        decode_and_compare(bytes, steps).map(|it| Self::new(bytes, steps, it))
    }

    /// Wraps a decoded value, and drops two sorts of false differences. One is a blank field that
    /// `skip_serializing_if` has left out. The other is a negative integer that has only got a
    /// wider signed type. Also removes the keys of maps from the paths, which end up in logs.
    fn new(bytes: &'a [u8], steps: &'a StepCounter, decoded: (T, Vec<Difference>)) -> Self {
        let (value, mut differences) = decoded;
        let ShapeNotes {
            skipped,
            has_huge_number,
            names,
            ..
        } = match differences.is_empty() {
            true => ShapeNotes::default(),
            false => shape(&value, steps),
        };
        let names = names.unwrap_or_default();
        differences.iter_mut().for_each(|it| it.hide_data(&names));
        differences.retain(|it| match it.change {
            DifferenceKind::Lost => !(it.is_blank && skipped.contains(&&*it.field)),
            DifferenceKind::Widened => has_huge_number,
            DifferenceKind::Gained
            | DifferenceKind::Renamed
            | DifferenceKind::Corrupted
            | DifferenceKind::Converted => true,
        });
        Self {
            bytes,
            steps,
            value,
            differences,
            skipped,
        }
    }

    /// Returns an error for the first number that has changed, and for the first difference that
    /// `is_refused` selects.
    fn refuse(&self, is_refused: impl Fn(&Difference) -> bool) -> Result<(), String> {
        let is_number = |it: &Difference| {
            matches!(
                it.change,
                DifferenceKind::Corrupted | DifferenceKind::Widened
            )
        };
        let refused = self
            .differences
            .iter()
            .find(|it| is_number(it) || is_refused(it));
        refused.map_or(Ok(()), |it| Err(describe(it)))
    }

    /// Returns whether the value of an unknown field would also fit a field that is missing in the
    /// data. It tests this by decoding the bytes again with each candidate name in place of the
    /// unknown one.
    fn may_be_renamed(&self, lost: &Difference) -> bool {
        // A skipped field under another name would have lost nothing if its value was `None`.
        let skipped = if lost.is_nil { &[][..] } else { &self.skipped };
        let skipped = skipped.iter().copied();
        let names = lost
            .rename_candidates
            .iter()
            .map(String::as_str)
            .chain(skipped);
        let fits = |name: &str| {
            let mut bytes = self.bytes[..lost.key.start].to_vec();
            drop(encode(&name, &mut bytes));
            bytes.extend_from_slice(&self.bytes[lost.key.end..]);
            // The name can belong to another struct.
            let is_unknown = |it: &Difference| {
                it.change == DifferenceKind::Lost && it.key.start == lost.key.start
            };
            let read = decode_and_compare::<T>(&bytes, self.steps);
            read.is_ok_and(|(_, differences)| !differences.iter().any(is_unknown))
        };
        lost.change == DifferenceKind::Lost
            && (names.clone().count() > MAX_PROBES || names.clone().any(fits))
    }

    /// Decodes the bytes with `other` in place of this range, to probe what the type accepts.
    /// Returns the error, or `None` if it accepts them.
    fn error_with(&self, range: Range<usize>, other: &[u8]) -> Option<String> {
        let bytes = [&self.bytes[..range.start], other, &self.bytes[range.end..]].concat();
        self.steps.add();
        decode::<T>(&bytes).err()
    }

    /// Returns whether the program knows the former name of a field or a variant, usually as an
    /// alias.
    fn knows_name(&self, difference: &Difference) -> bool {
        let Range { start, end } = difference.key;
        if difference.change == DifferenceKind::Converted {
            // Otherwise the type accepts any text, for example with `serde(other)`.
            let error = self.error_with(start..end, ODD_NAME);
            return error.is_some_and(|it| it.starts_with("unknown variant"));
        }
        // Replaces the value after the name. An unknown field is ignored with any value, so an
        // error proves that the name is known.
        let value = Value::first(&self.bytes[end..]).map_or(0, |value| value.bytes.len());
        self.error_with(end..end + value, ODD_VALUE).is_some()
    }

    /// Decides which names have only changed. The bytes do not show this: a lost value can equal
    /// the default of a new field. A name that the program knows as an alias counts as renamed. Any
    /// other one counts as lost, or stays converted.
    fn examine_names(&mut self) {
        let mut differences = std::mem::take(&mut self.differences);
        let mut probes = 0..MAX_PROBES;
        for it in differences.iter_mut().filter(|it| !it.key.is_empty()) {
            let loss = match it.change {
                DifferenceKind::Renamed => DifferenceKind::Lost,
                DifferenceKind::Converted => DifferenceKind::Converted,
                DifferenceKind::Lost
                | DifferenceKind::Gained
                | DifferenceKind::Corrupted
                | DifferenceKind::Widened => continue,
            };
            let is_known = probes.next().is_some() && self.knows_name(it);
            it.change = if is_known {
                DifferenceKind::Renamed
            } else {
                loss
            };
        }
        self.differences = differences;
    }

    /// Returns an error if the decoding has lost a field, or has changed a number, a text, a
    /// variant or a shape.
    pub(super) fn check_complete(&self) -> Result<(), String> {
        self.refuse(is_loss)
    }
}

const fn is_loss(difference: &Difference) -> bool {
    matches!(
        difference.change,
        DifferenceKind::Lost | DifferenceKind::Converted
    )
}

/// Decodes a command or a state, and returns the values that it lacks. `writer` compares the
/// version of its writer with the own one.
#[inline]
pub(super) fn stored<T: Serialize + DeserializeOwned>(
    bytes: &[u8],
    writer: Ordering,
) -> Result<(T, Vec<LostValue>), String> {
    let steps = StepCounter::default();
    match decode_and_compare::<T>(bytes, &steps)? {
        (value, differences) if differences.is_empty() => Ok((value, Vec::new())),
        decoded => accept(DecodedValue::new(bytes, &steps, decoded), writer),
    }
}

/// Decides whether this program can use a command or a state that it has not decoded exactly.
/// Returns the value and the fields that it has lost, or an error. `writer` compares the version of
/// the writing program with the own one.
///
/// A changed number is always an error. Data of an older program may lose anything else, and data
/// of the same version may lose nothing. Data of a newer program may lose unknown fields, unless
/// such a field may have been renamed.
#[cold]
fn accept<T: Serialize + DeserializeOwned>(
    mut reading: DecodedValue<'_, T>,
    writer: Ordering,
) -> Result<(T, Vec<LostValue>), String> {
    if writer.is_le() {
        reading.examine_names();
    }
    match writer {
        Ordering::Less => reading.refuse(|_| false),
        Ordering::Equal => planted!(ServiceUnknownField => Ok(()), else reading.check_complete()),
        Ordering::Greater => reading.refuse(|difference| {
            if difference.change == DifferenceKind::Converted {
                return true;
            }
            let may_be_renamed = reading.may_be_renamed(difference);
            planted!(ServiceRenamedField => let may_be_renamed = false);
            may_be_renamed
        }),
    }?;
    // To an older program, a new field can look like a renamed one by chance.
    reading
        .differences
        .retain(|it| is_loss(it) || it.change == DifferenceKind::Renamed && writer.is_gt());
    let lost = reading.differences.into_iter().map(|it| LostValue {
        field: it.field,
        path: it.path,
        count: it.count,
        is_blank: it.is_blank,
    });
    Ok((reading.value, lost.collect()))
}

/// Decodes the initial state of a group like [`stored`]. `own` is the encoding of the state that
/// this host has supplied.
///
/// It also accepts two cases that `stored` refuses. If all unknown fields are blank, it returns the
/// state without them. If a newer program has only renamed or added fields compared with `own`, it
/// returns `None` as the state. The caller then keeps its supplied state.
pub(super) fn first_state<T: Serialize + DeserializeOwned>(
    bytes: &[u8],
    own: &[u8],
    writer: Ordering,
) -> Result<(Option<T>, Vec<LostValue>), String> {
    let error = match stored(bytes, writer) {
        Ok((state, lost)) => return Ok((Some(state), lost)),
        Err(error) => error,
    };
    match stored(bytes, Ordering::Greater) {
        // Without a version, a group can still begin with a further field that has no value yet.
        Ok((state, lost)) if lost.iter().all(|it| it.is_blank) => Ok((Some(state), lost)),
        // The newer program has only renamed or added fields, so a group can begin during such an
        // upgrade.
        _ if writer.is_gt() && has_all_values(bytes, own) => {
            // The caller records this loss without a name, because it is unknown which fields the
            // newer program has added.
            let unknown = LostValue {
                field: String::new(),
                path: String::new(),
                count: 1,
                is_blank: false,
            };
            Ok((None, vec![unknown]))
        }
        _ => Err(error),
    }
}

/// Decodes a reply or an answer. Ignores unknown fields, but refuses a changed number and a field
/// that may have been renamed.
pub(crate) fn reply<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    let steps = StepCounter::default();
    let reading = match decode_and_compare::<T>(bytes, &steps)? {
        (value, differences) if differences.is_empty() => return Ok(value),
        decoded => DecodedValue::new(bytes, &steps, decoded),
    };
    reading.refuse(|it| reading.may_be_renamed(it))?;
    Ok(reading.value)
}

/// Decodes a query. Refuses an unknown field, because ignoring it would often make the answer
/// wrong. Accepts the field only if its value is `None`, and it cannot be a renamed one.
pub(crate) fn query<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    let steps = StepCounter::default();
    let checked = DecodedValue::<T>::of(bytes, &steps).and_then(|mut reading| {
        reading.examine_names();
        reading.refuse(|it| is_loss(it) && (!it.is_nil || reading.may_be_renamed(it)))?;
        Ok(reading.value)
    });
    checked.map_err(|it| format!("the leader cannot use the question: {it}. Ask again when all hosts have the same program"))
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;
    use serde_json::{Value, json};

    use super::*;
    use crate::service::format::encoded;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(tag = "kind")]
    enum Tagged {
        Put {
            key: String,
            #[serde(default)]
            count: u64,
        },
        Mail {
            #[serde(skip_serializing_if = "Option::is_none")]
            mail: Option<String>,
        },
        #[serde(other)]
        Other,
    }

    fn lost(value: &Value, writer: Ordering) -> Result<Vec<String>, String> {
        let (_, lost) = stored::<Tagged>(&encoded(value), writer)?;
        Ok(lost.into_iter().map(|it| it.path).collect())
    }

    #[test]
    fn attributes_do_not_hide_unknown_fields_and_variants() {
        let put = json!({"kind": "Put", "key": "a", "count": 1, "ttl": 0});
        assert_eq!(
            lost(&put, Ordering::Equal),
            Err("unknown field or value `ttl` at `ttl`".into())
        );
        for writer in [Ordering::Less, Ordering::Greater] {
            assert_eq!(lost(&put, writer), Ok(vec!["ttl".into()]));
        }
        assert!(lost(&json!({"kind": "Take"}), Ordering::Greater).is_err());
        assert_eq!(
            lost(&json!({"kind": "Put", "key": "a"}), Ordering::Equal),
            Ok(Vec::new())
        );
    }

    #[test]
    fn a_renamed_field_is_not_an_added_one() {
        for renamed in [
            json!({"kind": "Put", "key": "a", "number": 7}),
            json!({"kind": "Mail", "email": "a"}),
        ] {
            assert!(lost(&renamed, Ordering::Greater).is_err(), "{renamed}");
            assert!(reply::<Tagged>(&encoded(&renamed)).is_err(), "{renamed}");
        }
        for added in [
            json!({"kind": "Put", "key": "a", "note": "a"}),
            json!({"kind": "Mail", "size": 7}),
        ] {
            assert_eq!(
                lost(&added, Ordering::Greater).map(|it| it.len()),
                Ok(1),
                "{added}"
            );
            assert!(reply::<Tagged>(&encoded(&added)).is_ok(), "{added}");
            assert!(query::<Tagged>(&encoded(&added)).is_err(), "{added}");
        }
        assert!(query::<Tagged>(&encoded(&json!({"kind": "Mail", "filter": null}))).is_ok());
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Role {
        #[serde(alias = "Admin")]
        Owner,
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct User {
        #[serde(default)]
        blocked: bool,
        #[serde(default, alias = "mail")]
        email: String,
        role: Option<Role>,
        last: Option<Tagged>,
    }

    #[test]
    fn only_a_known_name_counts_as_renamed() {
        let lost = |value: Value| {
            let (_, lost) = stored::<User>(&encoded(&value), Ordering::Less).unwrap();
            Vec::from_iter(lost.into_iter().map(|it| it.path))
        };
        assert_eq!(lost(json!({"mail": "", "role": "Admin"})), [""; 0]);
        assert_eq!(lost(json!({"locked": false, "mail": "a"})), ["locked"]);
        assert_eq!(lost(json!({"last": {"kind": "Take"}})), ["last.kind"]);
        assert!(query::<User>(&encoded(&json!({"locked": false}))).is_err());
    }

    #[test]
    fn a_blank_field_of_a_first_state_is_recorded_without_a_version() {
        let own = encoded(&json!({"kind": "Put", "key": "a", "count": 0}));
        let read = |ttl| {
            let stored = json!({"kind": "Put", "key": "a", "count": 0, "ttl": ttl});
            first_state::<Tagged>(&encoded(&stored), &own, Ordering::Equal)
        };
        assert!(read(0).is_ok_and(|it| it.1.len() == 1 && it.1[0].field == "ttl"));
        assert!(read(1).is_err());
    }

    #[test]
    fn a_negative_number_does_not_become_a_huge_one() {
        assert_eq!(
            stored::<i128>(&encoded(&-1), Ordering::Less),
            Ok((-1, Vec::new()))
        );
        assert!(stored::<u128>(&encoded(&-1), Ordering::Less).is_err());
    }
}

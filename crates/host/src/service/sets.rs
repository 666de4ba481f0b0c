//! Gives the hash sets in an answer a fixed order, because a watch compares encodings.
//!
//! A set and a vector have the same encoding, and the order of a vector counts. So `depth` finds
//! the sets by their type, and numbers them among all lists.

use serde::Serialize;

use super::depth::checked_shape;
use super::digest_of;
use super::format::write;
use super::value::{Shape, Value, head};

/// Encodes a value with the elements of each `HashSet` in a fixed order. Equal values then have the
/// same digest, although their sets iterate in different orders.
pub(crate) fn encode_sorted(value: &impl Serialize) -> Result<Vec<u8>, String> {
    let shape = checked_shape(value)?;
    let mut bytes = Vec::new();
    write(value, &mut bytes)?;
    if shape.hash_sets.is_empty() {
        return Ok(bytes);
    }
    let Some(encoded) = Value::first(&bytes) else {
        return Ok(bytes);
    };
    let mut sorted = Vec::with_capacity(bytes.len());
    let mut lists = 0;
    copy(encoded, &shape.hash_sets, &mut lists, &mut sorted);
    // A type can have another shape each time. The numbers would then name the wrong lists.
    Ok(if lists == shape.lists { sorted } else { bytes })
}

/// Copies a value to `out`, and sorts the elements of each hash set by their digests. `sets`
/// contains the positions of the hash sets among all lists, and `lists` counts the lists that have
/// begun.
fn copy(value: Value<'_>, sets: &[usize], lists: &mut usize, out: &mut Vec<u8>) {
    let shape = value.shape();
    let (Shape::List(parts) | Shape::Map(parts)) = shape else {
        return out.extend_from_slice(value.bytes);
    };
    out.extend_from_slice(&value.bytes[..head(value.bytes).map_or(0, |sizes| sizes.header)]);
    let is_list = matches!(shape, Shape::List(_));
    let is_set = is_list && sets.binary_search(lists).is_ok();
    *lists += usize::from(is_list);
    if !is_set {
        return parts.for_each(|it| copy(it, sets, lists, out));
    }
    let mut elements = Vec::from_iter(parts.map(|it| {
        let mut element = Vec::with_capacity(it.bytes.len());
        copy(it, sets, lists, &mut element);
        element
    }));
    elements.sort_by_cached_key(|it| digest_of(it));
    out.extend(elements.into_iter().flatten());
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, HashMap, HashSet};

    use serde::Deserialize;

    use super::*;
    use crate::service::format::decode;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Unit;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Pair(u8, Unit);

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Part {
        Tuple(Pair, [u8; 2], Vec<u8>),
        Named { sets: HashMap<u8, HashSet<Vec<u8>>> },
        Wrapped(Vec<HashSet<u8>>, BTreeMap<(u8, u8), u128>),
    }

    fn answer(order: [u8; 3]) -> Vec<Part> {
        let set = || (0..20).map(|it| vec![it, 9, 1]).collect();
        vec![
            Part::Tuple(Pair(1, Unit), [2, 1], order.into()),
            Part::Named {
                sets: (0..5).map(|it| (it, set())).collect(),
            },
            Part::Wrapped(
                order.map(|it| (it..30).collect()).into(),
                [((2, 1), 5)].into(),
            ),
        ]
    }

    #[test]
    fn only_the_order_of_hash_sets_is_lost() {
        let encoded = |order| encode_sorted(&answer(order)).unwrap();
        for order in [[1, 2, 3], [3, 1, 2]] {
            assert_eq!(decode::<Vec<Part>>(&encoded(order)), Ok(answer(order)));
            assert_eq!(digest_of(&encoded(order)), digest_of(&encoded(order)));
        }
        assert_ne!(
            digest_of(&encoded([1, 2, 3])),
            digest_of(&encoded([3, 1, 2]))
        );
    }
}

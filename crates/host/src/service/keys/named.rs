//! The keys of the calls in the formats [`KeyFormat::Uncompared`] and [`KeyFormat::Compared`],
//! with their names and their replies.
//!
//! Keys and replies each have half of the memory, and the oldest key makes room for a new one. This
//! is how stored entries of these formats are applied, so it must never change.
//!
//! [`KeyFormat::Uncompared`]: crate::service::KeyFormat::Uncompared
//! [`KeyFormat::Compared`]: crate::service::KeyFormat::Compared

use std::collections::{HashMap, VecDeque};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Digest, result_of_duplicate};
use crate::error::MAX_KEY_BYTES;
use crate::service::envelope::Key;

/// The memory that is counted for a key in addition to its bytes.
const KEY_BYTES: u64 = 200;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::service) struct StoredKey {
    name: Bytes,
    /// The sum of [`Timestamp::passed`](crate::machine::Timestamp::passed) at which the key
    /// expires.
    until: u64,
    result: Option<Bytes>,
    /// Only a compared call has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    digest: Option<Digest>,
    /// The time at which the key was added, on the same clock as `until`. Keys have it as soon as
    /// their group has a horizon.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    added: Option<u64>,
}

#[derive(Debug, Default)]
pub(super) struct NamedKeys {
    /// The keys from the oldest to the newest. They are numbered from `first` on.
    list: VecDeque<StoredKey>,
    first: u64,
    numbers: HashMap<Bytes, u64>,
    /// The keys before this number have no results.
    first_result: u64,
    key_bytes: u64,
    result_bytes: u64,
    /// No key that was added at this time or later has been dropped. It begins with the first call
    /// that has a [bound](crate::service::bounds).
    pub(super) horizon: Option<u64>,
}

impl NamedKeys {
    /// Rebuilds the table from the keys and the horizon in a snapshot.
    pub(super) fn of(list: Vec<StoredKey>, horizon: Option<u64>) -> Self {
        let mut keys = Self {
            horizon,
            ..Self::default()
        };
        list.into_iter().for_each(|it| keys.push(it));
        keys
    }

    /// Returns a copy of all keys for a snapshot, the oldest first.
    pub(super) fn list(&self) -> Vec<StoredKey> {
        self.list.iter().cloned().collect()
    }

    /// Returns the result for a duplicate call with the key `name`, or `None` if the key is
    /// unknown. The result is an error if `digest` shows that the first call had another command.
    pub(super) fn result(&self, name: &[u8], digest: Option<Digest>) -> Option<Bytes> {
        let kept = &self.list[(self.numbers.get(name)? - self.first) as usize];
        Some(result_of_duplicate(
            [kept.digest, digest],
            kept.result.as_deref(),
        ))
    }

    /// Returns for how many milliseconds before `now` the table still has every key, assuming that
    /// all calls had these limits. This is less than `keep_milliseconds` if the memory is full,
    /// because keys may then have been dropped early.
    pub(super) fn span(&self, (keep_milliseconds, max_bytes): (u64, u64), now: u64) -> u64 {
        // After an early drop, the memory stays full until keys expire.
        let is_full = self.key_bytes + KEY_BYTES + MAX_KEY_BYTES as u64 > max_bytes / 2;
        let oldest = if is_full { self.list.front() } else { None };
        keep_milliseconds.saturating_sub(oldest.map_or(0, |it| it.until.saturating_sub(now)))
    }

    /// Starts to track the `horizon`, the time since which no key was dropped, unless it is tracked
    /// already. Estimates when the existing keys were added, assuming that they had the limits of
    /// `key`.
    pub(super) fn begin_horizon(&mut self, key: &Key, now: u64) {
        if self.horizon.is_none() {
            self.horizon =
                Some(now.saturating_sub(self.span((key.keep_milliseconds, key.max_bytes), now)));
            for kept in &mut self.list {
                kept.added = Some(kept.until.saturating_sub(key.keep_milliseconds).min(now));
            }
        }
    }

    /// Stops tracking the horizon.
    pub(super) fn end_horizon(&mut self) {
        self.horizon = None;
        self.list.iter_mut().for_each(|it| it.added = None);
    }

    /// Drops keys from the oldest on, and stops at the first one that has not expired.
    pub(super) fn expire(&mut self, now: u64) {
        while self.list.front().is_some_and(|it| it.until < now) {
            self.pop();
        }
    }

    /// Stores the key of an applied call with its result. Then drops the oldest keys and results,
    /// until keys and results each fit into half of the memory.
    pub(super) fn add(&mut self, key: Key, digest: Option<Digest>, result: Bytes, now: u64) {
        // Otherwise it would first push out all other results.
        let fits = result.len() as u64 <= key.max_bytes / 2;
        self.push(StoredKey {
            name: key.name,
            digest,
            added: self.horizon.map(|_| now),
            until: now.saturating_add(key.keep_milliseconds),
            // The result can be a part of a larger block of memory.
            result: fits.then(|| Bytes::copy_from_slice(&result)),
        });
        while self.key_bytes > key.max_bytes / 2 {
            metrics::counter!("almadia_keys_dropped_early").increment(1);
            self.pop();
        }
        while self.result_bytes > key.max_bytes / 2 {
            self.first_result = self.first_result.max(self.first);
            let kept = &mut self.list[(self.first_result - self.first) as usize];
            self.result_bytes -= kept.result.take().map_or(0, |it| it.len() as u64);
            self.first_result += 1;
        }
    }

    fn push(&mut self, kept: StoredKey) {
        self.key_bytes += KEY_BYTES + kept.name.len() as u64;
        self.result_bytes += kept.result.as_ref().map_or(0, |it| it.len() as u64);
        self.numbers
            .insert(kept.name.clone(), self.first + self.list.len() as u64);
        self.list.push_back(kept);
    }

    /// Drops the oldest key, and moves the horizon past the time at which it was added.
    fn pop(&mut self) {
        if let Some(StoredKey {
            name,
            result,
            added,
            ..
        }) = self.list.pop_front()
        {
            self.horizon = self.horizon.max(added.map(|it| it + 1));
            self.key_bytes -= KEY_BYTES + name.len() as u64;
            self.result_bytes -= result.map_or(0, |it| it.len() as u64);
            self.numbers.remove(&name);
            self.first += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::{KeyFormat, REPEATED};

    #[test]
    fn a_reply_that_cannot_be_kept_leaves_the_others() {
        let mut keys = NamedKeys::default();
        for (name, reply_bytes) in [("small", 1), ("large", 2001)] {
            let key = Key {
                name: name.into(),
                keep_milliseconds: 50,
                format: KeyFormat::Uncompared,
                max_bytes: 4000,
            };
            keys.add(key, None, vec![7; reply_bytes].into(), 0);
        }
        assert_eq!(keys.result(b"small", None).unwrap(), [REPEATED, 7][..]);
        assert_eq!(keys.result(b"large", None).unwrap(), [REPEATED][..]);
    }

    #[test]
    fn the_span_contains_no_dropped_key() {
        let (mut keys, limits) = (NamedKeys::default(), (1000, 100 * (KEY_BYTES + 1)));
        for number in 0..200 {
            let key = Key {
                name: vec![number].into(),
                keep_milliseconds: limits.0,
                format: KeyFormat::Uncompared,
                max_bytes: limits.1,
            };
            keys.add(key, None, Bytes::new(), number.into());
            let span = keys.span(limits, number.into());
            let first = u64::from(number).saturating_sub(span) as u8;
            assert!((first..=number).all(|it| keys.result(&[it], None).is_some()));
            assert!(span >= 40, "{span}");
        }
    }

    #[test]
    fn the_size_of_replies_does_not_decide_which_keys_stay() {
        for (reply_bytes, replies) in [(1, 10), (1000, 2)] {
            let mut keys = NamedKeys::default();
            for number in 0..100 {
                let key = Key {
                    name: vec![number].into(),
                    keep_milliseconds: 50,
                    format: KeyFormat::Uncompared,
                    max_bytes: 20 * (KEY_BYTES + 1),
                };
                keys.add(key, None, vec![0; reply_bytes].into(), number.into());
                keys = NamedKeys::of(keys.list(), None);
            }
            let results = |keys: &NamedKeys| {
                (0..100)
                    .filter_map(|it| keys.result(&[it], None))
                    .collect::<Vec<_>>()
            };
            assert_eq!(results(&keys).len(), 10);
            assert_eq!(
                results(&keys).iter().filter(|it| it.len() > 1).count(),
                replies
            );
            keys.expire(149);
            assert_eq!(results(&keys).len(), 1);
        }
    }
}

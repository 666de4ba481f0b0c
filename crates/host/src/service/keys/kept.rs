//! The keys of the calls in the format [`KeyFormat::Kept`](crate::service::KeyFormat::Kept).
//!
//! Invariant: a key stays until its time ends, unless its caller has released it. If the memory is
//! short, replies go first, then released keys, and at last the group refuses new keys.
//!
//! A proxy may have repeated a call without the knowledge of the client that releases its key. So
//! the group refuses a releasable call with an unknown key if it has reached its host before a
//! released key that the group has dropped. The client then retries, and so shows that it has not
//! released the key.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use bytes::{Buf, BufMut, Bytes};
use serde::{Deserialize, Serialize};

use super::{Digest, result_of_duplicate};
use crate::service::envelope::{Key, KeyId};

// All replicas must decide alike, so these three numbers are part of the format.

/// The memory that is counted for a key.
const KEY_BYTES: u64 = 120;
/// The memory that is counted for a reply, in addition to its bytes.
const REPLY_BYTES: u64 = 80;
/// The latest released keys stay, so that the horizon of the dropped ones refuses only late calls.
const MAX_RELEASED: usize = 65536;

/// The time at which a key expires, and its id.
type KeyPlace = (u64, KeyId);

#[derive(Clone, Copy, Debug)]
struct FirstCall {
    digest: Digest,
    added: u64,
}

/// The keys in a snapshot. There can be a million, so they have no field names. Each has its id (16
/// bytes), the times at which it expires and at which it was added, the hash of its command (8 bytes
/// each), the version of its writer (4 bytes), whether it is released (1 byte), and the size of its
/// result (4 bytes) before that result. The size is zero if the result was not kept.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub(in crate::service) struct StoredKeys(Vec<Bytes>);

/// MessagePack limits the size of one piece of [`StoredKeys`].
const PIECE_BYTES: usize = 1 << 20;

#[derive(Debug, Default)]
pub(super) struct KeptKeys {
    until: HashMap<KeyId, u64>,
    calls: BTreeMap<KeyPlace, FirstCall>,
    results: BTreeMap<KeyPlace, Box<[u8]>>,
    result_bytes: u64,
    released: BTreeSet<KeyPlace>,
    /// Each released key that was dropped had been added before this time.
    pub(super) released_horizon: Option<u64>,
}

impl KeptKeys {
    /// Rebuilds the table from a snapshot. Returns `None` if a key is incomplete.
    pub(super) fn of(stored: &StoredKeys) -> Option<Self> {
        let mut keys = Self::default();
        for mut rest in stored.0.iter().map(|it| &it[..]) {
            while !rest.is_empty() {
                let id = KeyId::read(&mut rest)?;
                let [until, added, hash] = [(); 3].map(|()| rest.try_get_u64_le().ok());
                let (place, digest) = ((until?, id), (rest.try_get_u32_le().ok()?, hash?));
                if rest.try_get_u8().ok()? != 0 {
                    keys.released.insert(place);
                }
                let size = rest.try_get_u32_le().ok()? as usize;
                let (result, later) = rest.split_at_checked(size)?;
                keys.insert(
                    place,
                    FirstCall {
                        digest,
                        added: added?,
                    },
                    result,
                );
                rest = later;
            }
        }
        Some(keys)
    }

    /// Returns a copy for a snapshot, or `None` if there is no key.
    pub(super) fn stored(&self) -> Option<StoredKeys> {
        let (mut pieces, mut out) = (Vec::new(), Vec::new());
        let mut results = self.results.iter().peekable();
        let mut released = self.released.iter().peekable();
        for (place @ &(until, id), call) in &self.calls {
            if out.len() >= PIECE_BYTES {
                pieces.push(std::mem::take(&mut out).into());
            }
            id.write(&mut out);
            [until, call.added, call.digest.1]
                .into_iter()
                .for_each(|it| out.put_u64_le(it));
            out.put_u32_le(call.digest.0);
            out.put_u8(released.next_if_eq(&place).is_some().into());
            let result = results
                .next_if(|it| it.0 == place)
                .map_or(&[][..], |it| it.1);
            out.put_u32_le(result.len() as u32);
            out.put_slice(result);
        }
        pieces.push(out.into());
        (!self.calls.is_empty()).then_some(StoredKeys(pieces))
    }

    fn place(&self, id: KeyId) -> Option<KeyPlace> {
        Some((*self.until.get(&id)?, id))
    }

    /// Returns the result for a duplicate, or `None` if its key is unknown.
    pub(super) fn result(&self, id: KeyId, digest: Option<Digest>) -> Option<Bytes> {
        let place = self.place(id)?;
        let digests = [Some(self.calls.get(&place)?.digest), digest];
        let result = self.results.get(&place).map(|it| &**it);
        Some(result_of_duplicate(digests, result))
    }

    /// Drops the keys whose time has ended. Returns the latest time at which one of them was added.
    pub(super) fn expire(&mut self, now: u64) -> Option<u64> {
        let mut last_added = None;
        while let Some((&place, call)) = self.calls.first_key_value().filter(|it| it.0.0 < now) {
            last_added = last_added.max(Some(call.added));
            self.remove(place);
        }
        last_added
    }

    /// Notes that no caller will use this key again.
    pub(super) fn release(&mut self, id: KeyId) {
        if let Some(place) = self.place(id) {
            self.remove_result(place);
            self.released.insert(place);
        }
        if self.released.len() > MAX_RELEASED {
            self.drop_released();
        }
    }

    /// Returns whether a further key fits into `max_bytes`, and drops released keys for this purpose.
    pub(super) fn make_room(&mut self, max_bytes: u64) -> bool {
        while self.key_bytes() + KEY_BYTES > max_bytes {
            if !self.drop_released() {
                return false;
            }
        }
        true
    }

    /// Stores the key of an applied call with its result. Then drops the oldest results, until they
    /// fit into half of the memory, and into what the keys leave of it.
    pub(super) fn add(
        &mut self,
        (key, id): (&Key, KeyId),
        digest: Digest,
        result: &[u8],
        now: u64,
    ) {
        let room = key.max_bytes.saturating_sub(self.key_bytes() + KEY_BYTES);
        let room = room.min(key.max_bytes / 2);
        // Otherwise it would first push out all other results.
        let fits = REPLY_BYTES + result.len() as u64 <= room;
        let place = (now.saturating_add(key.keep_milliseconds), id);
        let call = FirstCall { digest, added: now };
        self.insert(place, call, if fits { result } else { &[] });
        while self.result_bytes > room {
            // Keys of the same millisecond are in a random order.
            let oldest = self.results.keys().find(|&&it| it != place);
            let Some(&oldest) = oldest else { break };
            self.remove_result(oldest);
        }
    }

    fn key_bytes(&self) -> u64 {
        self.calls.len() as u64 * KEY_BYTES
    }

    /// Each result has at least one byte, so an empty one stands for none.
    fn insert(&mut self, place: KeyPlace, call: FirstCall, result: &[u8]) {
        self.until.insert(place.1, place.0);
        self.calls.insert(place, call);
        if !result.is_empty() {
            self.result_bytes += REPLY_BYTES + result.len() as u64;
            self.results.insert(place, result.into());
        }
    }

    /// Drops the oldest released key. Returns false if there is none.
    fn drop_released(&mut self) -> bool {
        let Some(&oldest) = self.released.first() else {
            return false;
        };
        let after = self.remove(oldest).map(|call| call.added + 1);
        planted!(ReleasedKeyRepeated => let after = None);
        self.released_horizon = self.released_horizon.max(after);
        true
    }

    fn remove(&mut self, place: KeyPlace) -> Option<FirstCall> {
        self.until.remove(&place.1);
        self.released.remove(&place);
        self.remove_result(place);
        self.calls.remove(&place)
    }

    fn remove_result(&mut self, place: KeyPlace) {
        let result = self.results.remove(&place);
        self.result_bytes -= result.map_or(0, |it| REPLY_BYTES + it.len() as u64);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::{KeyFormat, REPEATED};
    use crate::settings::Settings;

    fn id(number: u64) -> KeyId {
        KeyId::of(&number.to_le_bytes())
    }

    /// Adds a key at the time `number`, unless it is refused.
    fn add(keys: &mut KeptKeys, number: u64, reply_bytes: usize, max_bytes: u64) -> bool {
        let key = Key {
            name: number.to_le_bytes().to_vec().into(),
            keep_milliseconds: 1000,
            max_bytes,
            format: KeyFormat::Kept {
                released: vec![],
                is_releasable: true,
            },
        };
        let has_room = keys.make_room(max_bytes);
        if has_room {
            keys.add(
                (&key, id(number)),
                (1, number),
                &vec![7; reply_bytes],
                number,
            );
        }
        assert!(keys.key_bytes() + keys.result_bytes <= max_bytes);
        has_room
    }

    #[test]
    fn replies_go_before_keys_whatever_their_size() {
        for reply_bytes in [1, 100, 5000] {
            let mut keys = KeptKeys::default();
            for number in 0..100 {
                assert_eq!(
                    add(&mut keys, number, reply_bytes, 30 * KEY_BYTES),
                    number < 30
                );
                keys = KeptKeys::of(&keys.stored().unwrap()).unwrap();
            }
            assert!((0..30).all(|it| keys.result(id(it), None).unwrap() == [REPEATED][..]));
            assert_eq!(keys.expire(1010), Some(9));
            assert!(keys.result(id(9), None).is_none() && add(&mut keys, 1010, 1, 30 * KEY_BYTES));
            assert_eq!(keys.result(id(1010), None).unwrap(), [REPEATED, 7][..]);
        }
    }

    #[test]
    fn a_released_key_stays_until_its_memory_is_needed() {
        let (mut keys, max_bytes) = (KeptKeys::default(), 2 * KEY_BYTES);
        assert!(add(&mut keys, 0, 1, max_bytes) && add(&mut keys, 1, 1, max_bytes));
        keys.release(id(1));
        keys = KeptKeys::of(&keys.stored().unwrap()).unwrap();
        assert!(keys.result(id(1), None).is_some());
        assert!(add(&mut keys, 2, 1, max_bytes) && !add(&mut keys, 3, 1, max_bytes));
        let known = [0, 1, 2].map(|it| keys.result(id(it), None).is_some());
        assert_eq!(known, [true, false, true]);
        assert_eq!(keys.released_horizon, Some(2));
    }

    #[test]
    fn the_default_memory_holds_a_million_keys_beside_the_released_ones() {
        assert!((1_000_000 + MAX_RELEASED as u64) * KEY_BYTES < Settings::KEY_BYTES);
        let mut keys = KeptKeys::default();
        for number in 0..2 * MAX_RELEASED as u64 {
            assert!(add(&mut keys, number, 1, Settings::KEY_BYTES));
            keys.release(id(number));
        }
        assert_eq!((keys.calls.len(), keys.result_bytes), (MAX_RELEASED, 0));
    }

    #[test]
    fn an_incomplete_snapshot_is_refused() {
        let mut keys = KeptKeys::default();
        add(&mut keys, 1, 2, 4096);
        let StoredKeys(pieces) = keys.stored().unwrap();
        crate::testing::samples::pin_bytes("kept-keys", &pieces);
        for end in 1..pieces[0].len() {
            assert!(KeptKeys::of(&StoredKeys(vec![pieces[0].slice(..end)])).is_none());
        }
    }
}

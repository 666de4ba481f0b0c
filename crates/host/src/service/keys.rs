//! The idempotency keys of the calls that were applied recently, and their replies.
//!
//! All replicas must keep the same keys. But the size of a reply can differ between versions of a
//! program. So replies never decide which keys stay, and a key stays when its reply has to go.
//!
//! The [format](KeyFormat) of a call chooses the table of its key: `kept`, or `named` until the
//! upgrade of the cluster is finalized. Each call looks in both.
//!
//! All times are milliseconds on the clock by which keys age: the sum of the monotonic time that
//! the leaders have recorded in the log.

mod kept;
mod named;

use bytes::Bytes;

use self::kept::KeptKeys;
pub(super) use self::kept::StoredKeys;
use self::named::NamedKeys;
pub(super) use self::named::StoredKey;
use super::envelope::{Key, KeyFormat, KeyId, OTHER_COMMAND, REPEATED};

/// The version of the program that has written a command, and a hash of this command.
pub(super) type Digest = (u32, u64);

/// Returns the result for a call whose key is known. It is an error if the digests of the first call
/// and of this one show different commands.
fn result_of_duplicate(digests: [Option<Digest>; 2], first_result: Option<&[u8]>) -> Bytes {
    match digests {
        // Another version can encode the same command in another way.
        [Some(first), Some(next)] if first.0 == next.0 && first.1 != next.1 => {
            Bytes::from_static(OTHER_COMMAND)
        }
        // Nothing follows the mark if the first result was not kept.
        _ => [&[REPEATED], first_result.unwrap_or_default()]
            .concat()
            .into(),
    }
}

#[derive(Debug, Default)]
pub(super) struct IdempotencyKeys {
    kept: KeptKeys,
    /// Also has the horizon of both tables.
    named: NamedKeys,
}

impl IdempotencyKeys {
    /// Rebuilds the tables from a snapshot. Returns `None` if they are malformed.
    pub(super) fn of(
        named: Vec<StoredKey>,
        kept: Option<&StoredKeys>,
        [horizon, released_horizon]: [Option<u64>; 2],
    ) -> Option<Self> {
        let mut kept = kept.map_or(Some(KeptKeys::default()), KeptKeys::of)?;
        kept.released_horizon = released_horizon;
        Some(Self {
            kept,
            named: NamedKeys::of(named, horizon),
        })
    }

    /// Returns a copy of all keys for a snapshot.
    pub(super) fn stored(&self) -> (Vec<StoredKey>, Option<StoredKeys>) {
        (self.named.list(), self.kept.stored())
    }

    /// Returns the time since which no key was dropped, once a call has had a bound.
    pub(super) const fn horizon(&self) -> Option<u64> {
        self.named.horizon
    }

    /// Returns the time since which no released key was dropped.
    pub(super) const fn released_horizon(&self) -> Option<u64> {
        self.kept.released_horizon
    }

    /// Returns the lowest bound with which an unknown key is certainly new. The caller of a
    /// releasable key may have released it after a copy of this attempt, which a proxy has made.
    pub(super) fn horizon_for(&self, key: &Key) -> Option<u64> {
        let is_releasable = matches!(
            key.format,
            KeyFormat::Kept {
                is_releasable: true,
                ..
            }
        );
        self.horizon()
            .max(self.released_horizon().filter(|_| is_releasable))
    }

    /// Starts to track the horizon, unless it is tracked already.
    pub(super) fn begin_horizon(&mut self, key: &Key, now: u64) {
        self.named.begin_horizon(key, now);
    }

    pub(super) fn end_horizon(&mut self) {
        self.named.end_horizon();
        self.kept.released_horizon = None;
    }

    /// Returns for how many milliseconds before `now` the group still has every key, assuming that
    /// all calls had these limits. Only named keys are dropped early.
    pub(super) fn span(&self, limits: (u64, u64), now: u64) -> u64 {
        self.named.span(limits, now)
    }

    /// Returns the result for a duplicate, or `None` if its key is unknown.
    pub(super) fn result(&self, key: &Key, id: KeyId, digest: Option<Digest>) -> Option<Bytes> {
        let kept = self.kept.result(id, digest);
        kept.or_else(|| self.named.result(&key.name, digest))
    }

    pub(super) fn expire(&mut self, now: u64) {
        self.named.expire(now);
        let last_added = self.kept.expire(now);
        if let (Some(horizon), Some(added)) = (&mut self.named.horizon, last_added) {
            *horizon = (added + 1).max(*horizon);
        }
    }

    /// Processes the releases that a call carries.
    pub(super) fn release(&mut self, key: &Key) {
        if let KeyFormat::Kept { released, .. } = &key.format {
            released.iter().for_each(|&id| self.kept.release(id));
        }
    }

    /// Returns whether a new key can be stored, and drops released keys for this purpose.
    pub(super) fn make_room(&mut self, key: &Key) -> bool {
        !matches!(key.format, KeyFormat::Kept { .. }) || self.kept.make_room(key.max_bytes)
    }

    /// Stores the key of an applied call with its result. Call `make_room` first.
    pub(super) fn add(
        &mut self,
        (key, id): (Key, KeyId),
        digest: Option<Digest>,
        result: Bytes,
        now: u64,
    ) {
        match (&key.format, digest) {
            (KeyFormat::Kept { .. }, Some(digest)) => {
                self.kept.add((&key, id), digest, &result, now)
            }
            _ => self.named.add(key, digest, result, now),
        }
    }
}

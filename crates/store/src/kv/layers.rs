//! The content of the map: the last checkpoint, and the later changes in memory.

use std::collections::BTreeMap;
use std::collections::btree_map::Range;
use std::io;
use std::iter::Peekable;
use std::ops::Bound;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use redb::{Database, ReadableTable as _, StorageError};
use smallvec::SmallVec;

use super::{Base, CLOSED, failed};

/// The new value of a key. `None` if the key was removed.
type Change = Option<Vec<u8>>;
/// A key in memory. Comparing short keys is faster without a separate allocation.
pub(crate) type Key = SmallVec<[u8; 24]>;
/// All changed keys, with their new values.
type Changes = BTreeMap<Key, Change>;

/// The current content of the map: the last checkpoint, and all later changes.
#[derive(Clone)]
pub(crate) struct Layers {
    /// The latest changes.
    pub(super) recent: Layer,
    /// For each change since the last [`commit`](Self::commit), the key and its previous entry in
    /// `recent`.
    pub(super) undo: Vec<(Key, Option<Change>)>,
    /// The layers with changes that are older than those in `recent`, but later than the last
    /// checkpoint. The oldest layer comes first. A layer does not change while a view or a
    /// checkpoint uses it.
    pub(super) frozen: Vec<Arc<Layer>>,
    /// The content of the database at the last checkpoint. `None` after an error, until the
    /// database is open again.
    pub(super) base: Option<Base>,
    /// Whether a read of the database has failed since the last checkpoint began.
    pub(super) has_failed: Arc<AtomicBool>,
    /// Keeps the database of `base` open for the views, after another file has replaced it.
    pub(super) replaced: Arc<OnceLock<Option<Database>>>,
}

#[derive(Clone, Default)]
pub(super) struct Layer {
    pub(super) changes: Changes,
    bytes: usize,
}

impl Layer {
    /// Returns the number of changed keys, and the size of the changes in bytes.
    pub(super) fn size(&self) -> (u64, u64) {
        (self.changes.len() as u64, self.bytes as u64)
    }

    /// Replaces the entry of a key, or removes it. Returns the previous entry.
    fn replace(&mut self, key: Key, entry: Option<Change>) -> Option<Change> {
        let key_bytes = key.len();
        let bytes = |change: &Change| key_bytes + change.as_ref().map_or(0, Vec::len);
        self.bytes += entry.as_ref().map_or(0, bytes);
        let old = match entry {
            Some(change) => self.changes.insert(key, change),
            None => self.changes.remove(&key),
        };
        self.bytes -= old.as_ref().map_or(0, bytes);
        old
    }
}

impl Layers {
    pub(super) fn unwritten_bytes(&self) -> usize {
        let frozen = self.frozen.iter().map(|layer| layer.bytes);
        self.recent.bytes + frozen.sum::<usize>()
    }

    pub(super) fn freeze(&mut self) {
        if self.recent.changes.is_empty() {
            return;
        }
        let recent = std::mem::take(&mut self.recent);
        match self.frozen.last_mut().and_then(Arc::get_mut) {
            // The last checkpoint has failed. A key that has changed again counts once.
            Some(last) => recent
                .changes
                .into_iter()
                .for_each(|(key, value)| drop(last.replace(key, Some(value)))),
            None => self.frozen.push(Arc::new(recent)),
        }
    }

    /// Like [`Kv::view`](super::Kv::view) in the middle of a change. The copy is correct only from
    /// the key `from` to before the key `to`.
    pub(crate) fn excerpt(&self, from: &[u8], to: &[u8]) -> Self {
        let changes = self
            .recent
            .changes
            .range::<[u8], _>((Bound::Included(from), Bound::Excluded(to)));
        Self {
            recent: Layer {
                changes: changes.map(|(key, it)| (key.clone(), it.clone())).collect(),
                bytes: 0,
            },
            undo: Vec::new(),
            frozen: self.frozen.clone(),
            base: self.base.clone(),
            replaced: Arc::clone(&self.replaced),
            has_failed: Arc::clone(&self.has_failed),
        }
    }

    /// Returns all changes since the last checkpoint, as several maps. The map with the latest
    /// changes comes first.
    fn changes(&self) -> impl Iterator<Item = &Changes> {
        let frozen = self.frozen.iter().rev().map(|layer| &layer.changes);
        std::iter::once(&self.recent.changes).chain(frozen)
    }

    /// Returns whether the database is closed after an error, so that the map cannot be read.
    pub(crate) const fn is_closed(&self) -> bool {
        self.base.is_none()
    }

    fn base(&self) -> io::Result<&Base> {
        let closed = || io::Error::new(io::ErrorKind::ResourceBusy, CLOSED);
        self.base.as_ref().ok_or_else(closed)
    }

    /// Records that a read of the database has failed. The database then possibly refuses all reads
    /// until it is opened again.
    pub(super) fn fail(&self, error: StorageError) -> io::Error {
        self.has_failed.store(true, Ordering::Relaxed);
        failed(error)
    }

    /// Returns the value of a key.
    pub(crate) fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        if let Some(change) = self.changes().find_map(|changes| changes.get(key)) {
            return Ok(change.clone());
        }
        let value = self.base()?.get(key).map_err(|error| self.fail(error))?;
        Ok(value.map(|value| value.value().to_vec()))
    }

    /// Returns whether a key has a value that a checkpoint has written. All changes before that
    /// value are then durable too.
    pub(crate) fn is_durable(&self, key: &[u8]) -> bool {
        !self.changes().any(|it| it.contains_key(key)) && matches!(self.get(key), Ok(Some(_)))
    }

    /// Sets the value of a key, or removes it. Call [`commit`](Self::commit) to make this final.
    pub(crate) fn set(&mut self, key: impl Into<Key>, value: Change) {
        let key = key.into();
        let old = self.recent.replace(key.clone(), Some(value));
        self.undo.push((key, old));
    }

    /// Makes all changes since the last call of this function final.
    pub(crate) fn commit(&mut self) {
        self.undo.clear();
    }

    /// Returns the keys that were changed since the last [`commit`](Self::commit), in the order of
    /// the changes.
    pub(crate) fn changed(&self) -> impl ExactSizeIterator<Item = &Key> {
        self.undo.iter().map(|(key, _)| key)
    }

    /// Undoes the changes since the last [`commit`](Self::commit), except the first `kept` ones.
    pub(crate) fn roll_back(&mut self, kept: usize) {
        for (key, old) in self.undo.drain(kept..).rev() {
            self.recent.replace(key, old);
        }
    }

    /// Calls `show` with each pair from the key `from` to before the key `to`, in order, until
    /// `show` returns false.
    pub(crate) fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        mut show: impl FnMut(&[u8], &[u8]) -> io::Result<bool>,
    ) -> io::Result<()> {
        if to <= from {
            return Ok(());
        }
        let bounds = (Bound::Included(from), Bound::Excluded(to));
        let changes = self.changes();
        let changes = changes.map(|it| it.range::<[u8], _>(bounds).peekable());
        let mut changes: Vec<_> = changes.collect();
        let fail = |error| self.fail(error);
        let mut base = self.base()?.range(bounds).map_err(fail)?;
        let mut stored = base.next().transpose().map_err(fail)?;
        loop {
            let change = next_change(&mut changes);
            let is_stored = match (change, &stored) {
                (None, None) => return Ok(()),
                (Some(_), None) => false,
                (None, Some(_)) => true,
                (Some(change), Some((key, _))) => key.value() < change,
            };
            let goes_on = match (change, &stored) {
                (_, Some((key, value))) if is_stored => show(key.value(), value.value())?,
                (Some(key), _) => match take_change(&mut changes, key) {
                    Some(value) => show(key, value)?,
                    None => true,
                },
                (None, _) => return Ok(()),
            };
            if !goes_on {
                return Ok(());
            }
            // A change replaces the stored value.
            let is_over = |at: &[u8]| is_stored || change == Some(at);
            if stored.as_ref().is_some_and(|(key, _)| is_over(key.value())) {
                stored = base.next().transpose().map_err(fail)?;
            }
        }
    }
}

type Ranges<'a> = [Peekable<Range<'a, Key, Change>>];

/// Returns the smallest key at which any of the ranges continues.
fn next_change<'a>(changes: &mut Ranges<'a>) -> Option<&'a [u8]> {
    let next = changes.iter_mut().filter_map(Peekable::peek);
    next.map(|&(key, _)| key.as_slice()).min()
}

/// Moves all iterators in `changes` past this key, and returns the latest value of the key. Returns
/// `None` if the latest change has removed the key. `changes` contains one iterator for each layer,
/// beginning with the latest layer.
fn take_change<'a>(changes: &mut Ranges<'a>, key: &[u8]) -> Option<&'a [u8]> {
    let mut latest = None;
    for range in changes {
        let change = range.next_if(|(at, _)| at.as_slice() == key);
        latest = latest.or(change);
    }
    latest.and_then(|(_, value)| value.as_deref())
}

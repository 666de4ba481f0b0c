//! The catalog as a state machine. It passes its changes to the engine, which so reads its own copy
//! without a lock.
//!
//! Commands and snapshots begin with the version of their format (1 byte), and continue with
//! MessagePack.

use std::collections::BTreeMap;
use std::io::{self, Cursor, Read};
use std::sync::Arc;

use bytes::{Buf, Bytes};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::catalog::{Catalog, CatalogChange, GroupChange, Head, Reservation, Retirement};
use super::record::Record;
use crate::log::GroupId;
use crate::machine::{Command, StateMachine};
use crate::service::own_types::decode_own;
use crate::small::SMALL_BYTES;

const VERSION: u8 = 1;

/// The limit of [`Catalog::aborted`].
const MAX_ABORTED: usize = 4096;

pub(crate) fn encode(value: &impl Serialize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(SMALL_BYTES);
    bytes.push(VERSION);
    rmp_serde::encode::write(&mut bytes, value).expect("all lengths are known");
    bytes
}

/// Returns `None` if the bytes have another version of the format, or cannot be decoded.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    decode_own(bytes.strip_prefix(&[VERSION])?).ok()
}

/// Returns the value of [`Catalog::apply`] from the result of a command. A refused command has an
/// empty result, which gives `None`.
pub(super) fn decode_result(mut result: &[u8]) -> Option<u64> {
    result.try_get_u64_le().ok()
}

/// The changes that the engine has not taken yet.
#[derive(Default)]
pub(crate) struct Updates {
    head: Option<Head>,
    pub(super) records: BTreeMap<GroupId, Option<Arc<Record>>>,
    reserved: BTreeMap<String, Option<Reservation>>,
    retirements: BTreeMap<String, Option<Retirement>>,
    aborted: Vec<GroupId>,
}

/// The content of a snapshot. Without reservations and retirements, it has the format of earlier
/// releases.
#[derive(Deserialize)]
struct StoredCatalog(
    Head,
    BTreeMap<GroupId, Arc<Record>>,
    #[serde(default)] BTreeMap<String, Reservation>,
    #[serde(default)] BTreeMap<String, Retirement>,
);

/// Returns the keys whose values differ, each with its new value, or with `None` if it was removed.
fn differences<K: Ord + Clone, V: PartialEq + Clone>(
    old: &BTreeMap<K, V>,
    new: &BTreeMap<K, V>,
) -> BTreeMap<K, Option<V>> {
    let changed = old
        .keys()
        .chain(new.keys())
        .filter(|&it| old.get(it) != new.get(it));
    changed
        .map(|it| (it.clone(), new.get(it).cloned()))
        .collect()
}

impl Updates {
    /// Applies the changes to a catalog. Of the children of aborted splits, it keeps only those
    /// with the highest ids.
    pub(super) fn apply_to(self, catalog: &mut Catalog) {
        if let Some(head) = self.head {
            catalog.head = head;
        }
        catalog.aborted.extend(self.aborted);
        while catalog.aborted.len() > MAX_ABORTED {
            catalog.aborted.pop_first();
        }
        for (id, record) in self.records {
            catalog.set(id, record);
        }
        for (name, reservation) in self.reserved {
            catalog.set_reservation(name, reservation);
        }
        for (name, retirement) in self.retirements {
            catalog.set_retirement(name, retirement);
        }
    }
}

#[derive(Default)]
pub(crate) struct CatalogMachine {
    pub(crate) catalog: Catalog,
    pub(super) updates: Arc<Mutex<Updates>>,
}

impl CatalogMachine {
    /// Moves the changes of the last command or snapshot into `updates`, from which the engine
    /// updates its copy.
    fn publish(&mut self) {
        let mut updates = self.updates.lock();
        let catalog = &mut self.catalog;
        updates.head = Some(catalog.head.clone());
        for id in catalog.changed.drain(..) {
            let record = catalog.records.get(&id).cloned();
            updates.records.insert(id, record);
        }
        for name in catalog.changed_names.drain(..) {
            let reservation = catalog.reserved.get(&name).copied();
            updates.reserved.insert(name, reservation);
        }
        for name in catalog.changed_retirements.drain(..) {
            let retirement = catalog.retirements.get(&name).cloned();
            updates.retirements.insert(name, retirement);
        }
    }
}

impl StateMachine for CatalogMachine {
    type Output = Bytes;

    /// Applies a command, and passes its changes to the engine. The result is the number from
    /// `Catalog::apply`, or empty after a refusal.
    fn apply(&mut self, command: &Command<'_>) -> Bytes {
        let change = decode(command.data);
        // An aborted split leaves no record of its child, so the engine learns of the abort
        // separately.
        if let Some(CatalogChange::Group(.., GroupChange::SplitEnded(child, false))) = change {
            self.updates.lock().aborted.push(child);
        }
        let result = change.and_then(|it| self.catalog.apply(it));
        self.catalog.head.index = command.index.0;
        self.publish();
        result.map_or_else(Bytes::new, |it| Bytes::copy_from_slice(&it.to_le_bytes()))
    }

    fn knows(&self, command: &[u8]) -> bool {
        decode::<CatalogChange>(command).is_some()
    }

    fn snapshot(&self) -> io::Result<Box<dyn Read + Send>> {
        let Catalog {
            head,
            records,
            reserved,
            retirements,
            ..
        } = &self.catalog;
        let bytes = if !retirements.is_empty() {
            encode(&(head, records, reserved, retirements))
        } else if !reserved.is_empty() {
            encode(&(head, records, reserved))
        } else {
            encode(&(head, records))
        };
        Ok(Box::new(Cursor::new(bytes)))
    }

    /// Replaces the catalog by a snapshot. It applies only the differences, so the engine reviews
    /// only the groups that have changed.
    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        let mut bytes = Vec::new();
        from.read_to_end(&mut bytes)?;
        let StoredCatalog(head, records, reserved, retirements) =
            decode(&bytes).ok_or(io::ErrorKind::Unsupported)?;
        let updates = Updates {
            aborted: Vec::new(),
            head: Some(head),
            records: differences(&self.catalog.records, &records),
            reserved: differences(&self.catalog.reserved, &reserved),
            retirements: differences(&self.catalog.retirements, &retirements),
        };
        updates.apply_to(&mut self.catalog);
        self.publish();
        Ok(())
    }
}

/// Decodes a snapshot of the catalog.
pub(crate) fn restore_catalog(mut snapshot: &[u8]) -> Option<Catalog> {
    let mut machine = CatalogMachine::default();
    machine.restore(&mut snapshot).ok()?;
    Some(machine.catalog)
}

#[cfg(test)]
#[test]
fn the_released_bytes_stay() {
    use crate::testing::samples;
    let snapshot = |StoredCatalog(head, records, reserved, retirements): &StoredCatalog| {
        let (mut machine, mut bytes) = (CatalogMachine::default(), Vec::new());
        machine.catalog.head = head.clone();
        (machine.catalog.records, machine.catalog.reserved) = (records.clone(), reserved.clone());
        machine.catalog.retirements = retirements.clone();
        machine.snapshot().unwrap().read_to_end(&mut bytes).unwrap();
        bytes
    };
    samples::pin::<CatalogChange>("catalog-change", encode, decode);
    samples::pin("catalog", snapshot, decode);
}

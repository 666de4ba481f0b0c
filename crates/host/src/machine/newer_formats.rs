//! Finds the data in the backup of a service that 0.1.4 cannot read. Only a cluster whose upgrade is
//! finalized writes such data, and no other one may receive it.
//!
//! This module describes 0.1.4, so it also finds the formats that later releases add.

use std::collections::BTreeMap;
use std::io::{self, BufReader, Read};

use almadia::{Entry, Payload};
use serde::de::IgnoredAny;

use super::label::{has_snapshot, read_head};
use super::{Decoded, ReplicaBackup, Timestamp, is_write, written_data};

/// The fields that the header of the snapshot of each service has.
const REQUIRED_FIELDS: [&str; 4] = ["writer", "version", "time", "keys"];
/// Its other fields in 0.1.4.
const OPTIONAL_FIELDS: [&str; 2] = ["passed", "horizon"];
/// The last kind of command in 0.1.4. A bound of 16 bytes follows it, and then another command.
const BOUNDED: u8 = 6;

/// Returns whether the backup of one group has data that 0.1.4 cannot read. This can read the whole
/// backup, and needs no state machine.
pub(crate) fn has_newer_formats(backup: impl Read) -> io::Result<bool> {
    let (has_snapshot, mut backup) = has_snapshot(BufReader::new(backup))?;
    let mut is_service = false;
    if has_snapshot {
        let (_, size) = read_head(&mut backup)?;
        let mut snapshot = (&mut backup).take(size.unwrap_or(u64::MAX));
        let Some(mut fields) = header_fields(&mut snapshot)? else {
            return Ok(false);
        };
        fields.retain(|it, _| !OPTIONAL_FIELDS.contains(&it.as_str()));
        if fields.len() > REQUIRED_FIELDS.len() {
            return Ok(true);
        }
        is_service = true;
        io::copy(&mut snapshot, &mut io::sink())?;
    }
    while let Some(message) = ReplicaBackup::read_message(&mut backup)? {
        let entries = ReplicaBackup::decode_entries(message).map_err(io::Error::other)?;
        for entry in entries.iter() {
            is_service |= Timestamp::decode(&entry.context).is_some();
            if is_service && has_newer_command(entry) {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// Returns the fields of the header of a snapshot, or `None` unless a service has written it.
fn header_fields(snapshot: &mut dyn Read) -> io::Result<Option<BTreeMap<String, IgnoredAny>>> {
    let mut size = Vec::new();
    snapshot.take(8).read_to_end(&mut size)?;
    let header = snapshot.take(size.try_into().map_or(0, u64::from_le_bytes));
    let fields: BTreeMap<_, _> = rmp_serde::from_read(header).unwrap_or_default();
    let is_header = REQUIRED_FIELDS.iter().all(|&it| fields.contains_key(it));
    Ok(is_header.then_some(fields))
}

fn has_newer_command(entry: &Entry) -> bool {
    let command = match &entry.payload {
        Payload::Data(data) if is_write(data) && Decoded::of(data).is_some() => written_data(data),
        Payload::Data(_) | Payload::Change(_) => return false,
    };
    let bound_bytes = if command.starts_with(&[BOUNDED]) {
        1 + 16
    } else {
        0
    };
    command.get(bound_bytes).is_some_and(|&kind| kind > BOUNDED)
}

//! The checks for clusters with a witness: a witness must never lead, and data nodes must store
//! complete entries.
//!
//! Owns these rules for a simulated cluster. Must not know when a leader sends messages to a
//! witness.

use almadia::{Entry, LogId, Term};

use super::Checked;
use crate::embedder::Embedder;
use crate::host::Host;
use crate::violation::ViolationKind;

/// Checks that a witness never becomes leader.
pub(super) fn check_leader<E: Embedder>(host: &Host<E>, term: Term) -> Checked {
    if host.is_witness {
        let witness = host.id;
        return Err(ViolationKind::WitnessLeads { witness, term });
    }
    Ok(())
}

/// Checks that a data node never stores an entry without its payload.
pub(super) fn check_payload<E: Embedder>(host: &Host<E>, entry: &Entry) -> Checked {
    if entry.is_payload_removed() && !host.is_witness {
        return Err(ViolationKind::PayloadMissing {
            node: host.id,
            entry: entry.id,
        });
    }
    Ok(())
}

/// Checks that a committed entry is on the disk of at least one data node.
pub(super) fn check_copies<E: Embedder>(
    hosts: &[Host<E>],
    leader: &Host<E>,
    entry: LogId,
) -> Checked {
    let mut data_nodes = hosts.iter().filter(|host| !host.is_witness);
    if data_nodes.any(|host| host.disk.holds(entry)) {
        return Ok(());
    }
    let leader = leader.id;
    Err(ViolationKind::CommittedWithoutData { leader, entry })
}

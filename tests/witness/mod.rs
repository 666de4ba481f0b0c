//! Groups in which a witness stores terms, indexes and membership changes, but no data.
//!
//! Owns the scenarios of witnesses: what they store and refuse, when a leader sends to them, and
//! what a group survives with their help.

mod group;
mod minority;
mod order;
mod own_write;
mod refusals;
mod removal;
mod replacement;
mod stored;

use almadia::MemStorage;

use crate::common::nodes::{Node, disk, id, open, settings};

/// A new witness with this id in a group of three.
fn witness(number: u64) -> Node {
    open(settings(number).witness(true), disk(3, &[]))
}

/// A new data node with this id in a group of three, of which node 3 is known as a witness.
fn data_node(number: u64) -> Node {
    restarted(number, disk(3, &[]))
}

/// A data node on this disk, to which node 3 is known as a witness.
fn restarted(number: u64, storage: MemStorage) -> Node {
    let mut node = open(settings(number), storage);
    node.set_witness(id(3), true);
    node
}

//! The checks that a node asks its state machine only for work that it can do.
//!
//! Owns the rules for reads, for returned memberships, and for a state that was discarded. Nodes of
//! raft-rs leave all of this to their run loop.

use almadia::{Body, ConfState, Entry, Message, ReadState};

use super::Checked;
use super::rules::broken;
use crate::embedder::Embedder;
use crate::host::Host;
use crate::kind::Kind;
use crate::output::Batch;
use crate::violation::ViolationKind;

/// Checks that the machine has a state. `what` is the action of the node that needs one.
pub(crate) fn check_has_state<E: Embedder>(host: &Host<E>, what: &str) -> Checked {
    match host.lacks_state() {
        true => broken(host.id, format!("{what}, although its state is discarded")),
        false => Ok(()),
    }
}

/// Checks that the state machine can answer a returned read at once.
pub(crate) fn check_read<E: Embedder>(host: &Host<E>, read: &ReadState) -> Checked {
    let (Ok(index), Kind::Almadia) = (read.outcome, host.kind) else {
        return Ok(());
    };
    let applied = host.machine.applied_index();
    if index > applied {
        let what = format!("returned a read of index {index}, but has applied only {applied}");
        return broken(host.id, what);
    }
    check_has_state(host, "returned a read")
}

/// Checks the work that a `Ready` has for the state machine.
pub(super) fn check_work<E: Embedder>(host: &Host<E>, batch: &Batch) -> Checked {
    if !batch.committed_entries.is_empty() {
        check_has_state(host, "returned entries")?;
    }
    if batch.snapshot_wanted.is_some() {
        check_has_state(host, "asked for a snapshot")?;
    }
    let mut reads = batch.read_states.iter();
    reads.try_for_each(|read| check_read(host, read))
}

/// Checks that a leader without a state sends no snapshot. One of an earlier term was made before
/// the state was discarded.
pub(super) fn check_sent<E: Embedder>(host: &Host<E>, message: &Message) -> Checked {
    match matches!(message.body, Body::InstallSnapshot(_)) && Some(message.term) > host.discarded_in
    {
        true => check_has_state(host, "sent a snapshot"),
        false => Ok(()),
    }
}

/// Checks that the node and `Applied::advance` agree on the membership after a change.
pub(crate) fn check_returned_members<E: Embedder>(
    host: &Host<E>,
    entry: &Entry,
    returned: &ConfState,
) -> Checked {
    let mut position = host.machine.position();
    let is_next = host.kind == Kind::Almadia && position.advance(entry).is_ok();
    if !is_next || position.conf_state() == returned {
        return Ok(());
    }
    Err(ViolationKind::MembershipDiffers {
        node: host.id,
        index: entry.index(),
        problem: format!("it has {returned:?}, but the entry leads to {position:?}"),
    })
}

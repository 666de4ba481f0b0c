//! Compares a membership with the changes in a log, before a node starts.
//!
//! Owns the rules by which a log contradicts a membership. They accept every membership that
//! results from the changes of the log, if all of them are possible. After a compaction, they cannot reject
//! every other one.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::entry::Payload;
use crate::error::StartError;
use crate::log::SCAN_STRIDE_BYTES;
use crate::membership::{MemberChange, Membership, MembershipChange};
use crate::storage::{EntriesRequest, Purpose, Storage, StorageError};
use crate::types::{LogId, LogIndex};

/// Checks that `claimed` can be the membership after the entry `id`.
pub(super) fn check_members(
    id: LogId,
    claimed: &Membership,
    log: &impl Storage,
) -> Result<(), StartError> {
    let (first, last) = (log.first_index()?, log.last_index()?);
    // The log says nothing about an entry that it lacks. The start decides about such a position.
    if id.index.next() < first || id.index > last || log.term(id.index)? != id.term {
        return Ok(());
    }
    let (applied, next) = changes_around(id.index, first, last, log)?;
    let initial = Membership::try_from(&log.initial_state()?.conf_state)?;
    let is_complete = first.previous() == LogIndex::ZERO && !initial.is_empty();
    // A storage that returns the claimed membership may keep the latest one, and not the first.
    let explains_past = match is_complete && initial != *claimed {
        true => replay(initial, &applied) == *claimed,
        false => shows_changes(claimed, &applied),
    };
    // A leader appends only a change that is possible. A joining node has no members to change.
    let allows_next = claimed.is_empty() || next.is_none_or(|it| claimed.changed(&it).is_ok());
    match explains_past && allows_next {
        true => Ok(()),
        false => Err(StartError::MembersDiffer { applied: id }),
    }
}

type Change = Arc<MembershipChange>;

/// Returns the changes up to `index`, and the first one after it.
fn changes_around(
    index: LogIndex,
    mut first: LogIndex,
    last: LogIndex,
    log: &impl Storage,
) -> Result<(Vec<Change>, Option<Change>), StorageError> {
    let mut applied = Vec::new();
    while first <= last {
        let request = EntriesRequest::new(first, last, SCAN_STRIDE_BYTES, Purpose::Scan);
        let entries = log.entries(&request)?;
        if entries.first_id().map(|it| it.index) != Some(first) {
            return Err(StorageError::Contract("the requested entry is missing"));
        }
        for entry in &entries {
            match &entry.payload {
                Payload::Change(change) if entry.index() <= index => applied.push(change.clone()),
                Payload::Change(change) => return Ok((applied, Some(change.clone()))),
                Payload::Data(_) => {}
            }
        }
        first = first + entries.count();
    }
    Ok((applied, None))
}

fn replay(initial: Membership, changes: &[Change]) -> Membership {
    let apply = |before: Membership, change: &Change| before.changed(change).unwrap_or(before);
    changes.iter().fold(initial, apply)
}

/// Returns whether each node has the role that its last change has given it, and whether the last
/// change explains if the membership is joint.
fn shows_changes(membership: &Membership, changes: &[Change]) -> bool {
    let steps = changes.iter().flat_map(|it| &it.changes);
    let latest: BTreeMap<_, _> = steps.map(|&it| (it.node(), it)).collect();
    let is_voter = |id| membership.incoming().contains(&id);
    let is_learner =
        |id| membership.learners().contains(&id) || membership.learners_next().contains(&id);
    let has_roles = latest.into_values().all(|step| match step {
        MemberChange::AddVoter(id) => is_voter(id),
        MemberChange::AddLearner(id) => is_learner(id),
        MemberChange::Remove(id) => !is_voter(id) && !is_learner(id),
        MemberChange::Nothing => true,
    });
    let enters_joint = changes.last().map(|it| it.joint_auto_leave().is_some());
    has_roles && enters_joint.is_none_or(|it| it == membership.is_joint())
}

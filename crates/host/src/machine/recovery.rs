//! How a replica applies its whole log, and begins a new one. Restores need this, and groups that
//! have the log key `RECOVER`.

use almadia::{HardState, LogId};

use super::Machine;
use super::replica::Replica;
use crate::error::replica::ReplicaError;
use crate::log::{Batch, Files, GroupLog};
use crate::snapshots::Snapshots;
use crate::storage::entries_from;
use crate::storage::group::write;

/// Applies all entries in the log of a group, even if it is not known whether they were committed.
///
/// # Errors
///
/// If the log cannot be read or does not continue the state, or if the state machine fails.
pub(crate) fn replay<M: Machine, F: Files>(
    replica: &mut Replica<M>,
    log: &GroupLog<F>,
) -> Result<(), ReplicaError> {
    let next = replica.last_applied().index.next();
    for entries in entries_from(log, next.max(log.first_index())) {
        replica.apply(&[entries?], drop)?;
    }
    // `apply` finds a gap only before an entry, and the log can be empty.
    let last = replica.last_applied();
    let start = log.begins_after();
    if last.index < start.index {
        return Err(ReplicaError::Gap(last, start));
    }
    Ok(())
}

/// Writes the current state of a group into a snapshot file. Returns the changes that replace the
/// log of the group with this snapshot.
///
/// # Errors
///
/// If the state machine cannot create a snapshot now, or if the file cannot be written.
pub(crate) fn replace_log<M: Machine, F: Files>(
    replica: &Replica<M>,
    log: &GroupLog<F>,
    snapshots: &Snapshots<F>,
) -> Result<Batch, ReplicaError> {
    let last = replica.last_applied();
    let (snapshot, mut content) = replica.snapshot()?;
    snapshots.write(log.id(), last, &mut content)?;
    let hard_state = hard_state_at(last, log);
    let mut batch = Batch::default();
    // With a snapshot, this discards all entries, and makes the log begin after it.
    write(&mut batch, log.id(), Some(&snapshot), &[], Some(hard_state));
    Ok(batch)
}

/// Returns the hard state for a log that begins after the entry `last`.
///
/// If `last` has a later term than the old hard state, the new hard state has this term and no
/// vote. Otherwise it keeps the old term and the old vote, so that the replica cannot vote twice in
/// one term.
fn hard_state_at<F: Files>(last: LogId, log: &GroupLog<F>) -> HardState {
    let old = log.hard_state();
    let keeps_term = old.current_term >= last.term;
    HardState {
        current_term: old.current_term.max(last.term),
        voted_for: if keeps_term { old.voted_for } else { None },
        commit_index: last.index,
    }
}

/// Makes a new group begin with the state that its state machine already contains. The log of the
/// group must still be empty. Returns the changes that the caller has to write to the log. After
/// these changes, the log begins directly after the state. For example, if the state has the
/// position 1, the next entry has the index 2.
///
/// # Errors
///
/// If the state machine cannot store its position, or its state cannot be written.
pub(crate) fn begin_with_state<M: Machine, F: Files>(
    replica: &mut Replica<M>,
    log: &GroupLog<F>,
    snapshots: &Snapshots<F>,
) -> Result<Batch, ReplicaError> {
    if !M::HAS_DISK {
        return replace_log(replica, log, snapshots);
    }
    // The log is written afterwards. If a crash prevents that, `begins` returns true.
    replica.begin()?;
    let last = replica.last_applied();
    let mut batch = Batch::default();
    batch.begin_after(log.id(), last);
    batch.set_hard_state(log.id(), hard_state_at(last, log));
    Ok(batch)
}

#[cfg(test)]
#[test]
fn an_empty_log_does_not_continue_an_earlier_state() {
    use crate::log::{Directory, GroupId, Log, Options};
    let (folder, id) = (tempfile::tempdir().unwrap(), GroupId(2));
    let mut log = Log::open(Directory::open(folder.path()).unwrap(), Options::default()).unwrap();
    let mut replica = Replica::new(());
    replay(&mut replica, &log.group(id)).unwrap();
    let mut batch = Batch::default();
    batch.cut(id, LogId::new(1, 9));
    log.write(&batch).unwrap();
    let replayed = replay(&mut replica, &log.group(id));
    assert!(matches!(replayed, Err(ReplicaError::Gap(..))));
}

//! Test cases for snapshots and compaction.
//!
//! Owns the steps of these test cases. Must not depend on how results are checked.

use almadia::{Bytes, ConfState, LogId, LogIndex, Snapshot, Term};

use super::super::model::Action;
use super::super::{Subject, plan};
use super::{Done, Script, plain, snapshot};

/// Writes entries 1 to 3 in term 1, and entries 4 to 6 in term 2. Then makes commit index 5
/// durable.
fn log<S: Subject>(script: &mut Script<'_, S>) -> Done {
    script.append_at(&[(1, 1), (1, 2), (1, 3), (2, 4), (2, 5), (2, 6)])?;
    script.commit(5)
}

/// Saves several snapshots one after the other. The log must not change.
pub(super) fn saved<S: Subject>(script: &mut Script<'_, S>) -> Done {
    log(script)?;
    script.save(1, 2)?;
    script.reopen()?;
    script.save(1, 3)?;
    script.save(2, 5)?;
    script.append_at(&[(3, 7)])
}

/// Saves and installs snapshots with all kinds of memberships. Each membership must be preserved,
/// also after a restart.
pub(super) fn membership<S: Subject>(script: &mut Script<'_, S>) -> Done {
    script.append((1..=9).map(|index| plain(1, index)).collect())?;
    script.commit(8)?;
    for (conf_state, index) in plan::memberships().into_iter().zip(1..) {
        let saved = Snapshot {
            conf_state: conf_state.clone(),
            ..snapshot(1, index)
        };
        script.perform(&Action::SaveSnapshot(saved))?;
        script.reopen()?;
        let installed = Snapshot {
            conf_state,
            ..snapshot(20, 20 + index)
        };
        if index == 4 {
            script.install(installed)?;
        }
    }
    for (conf_state, index) in plan::memberships().into_iter().zip(31..) {
        script.install(Snapshot {
            conf_state,
            ..snapshot(20, index)
        })?;
        script.reopen()?;
    }
    Ok(())
}

/// Saves snapshots of different sizes, including an empty one.
pub(super) fn data<S: Subject>(script: &mut Script<'_, S>) -> Done {
    script.append((1..=6).map(|index| plain(1, index)).collect())?;
    script.commit(6)?;
    let large: Vec<u8> = (0..1 << 20).map(|at: u32| at.to_be_bytes()[2]).collect();
    let contents = [Bytes::new(), Bytes::from_static(&[0]), Bytes::from(large)];
    for (data, index) in contents.into_iter().zip(1..) {
        let saved = Snapshot {
            data: data.clone(),
            ..snapshot(1, index)
        };
        script.perform(&Action::SaveSnapshot(saved))?;
        script.reopen()?;
        if index == 3 {
            script.install(Snapshot {
                data,
                ..snapshot(9, 20)
            })?;
        }
    }
    Ok(())
}

/// Compacts the log several times. The store must still return the term of the last compacted
/// entry. All entries that were not compacted must remain.
pub(super) fn compaction<S: Subject>(script: &mut Script<'_, S>) -> Done {
    log(script)?;
    script.save(2, 5)?;
    script.compact(1)?;
    script.compact(3)?;
    script.reopen()?;
    script.compact(4)?;
    script.append_at(&[(4, 6), (4, 7)])?;
    script.reopen()?;
    script.compact(5)
}

/// Compacts the whole log. New entries must continue after the removed entries.
pub(super) fn compaction_of_all<S: Subject>(script: &mut Script<'_, S>) -> Done {
    log(script)?;
    script.commit(6)?;
    script.save(2, 6)?;
    script.compact(6)?;
    script.reopen()?;
    script.compact(6)?;
    script.append_at(&[(4, 7), (4, 8)])
}

/// Compacts the log again, up to the same index or a lower one. Nothing must change.
pub(super) fn compaction_again<S: Subject>(script: &mut Script<'_, S>) -> Done {
    log(script)?;
    script.save(2, 4)?;
    script.compact(4)?;
    script.compact(4)?;
    script.compact(2)?;
    script.compact(0)?;
    script.reopen()?;
    script.compact(1)
}

/// Requests to compact entries that no snapshot contains. Some of the requested indexes are in the
/// log, and others are after it.
pub(super) fn compaction_beyond<S: Subject>(script: &mut Script<'_, S>) -> Done {
    log(script)?;
    script.compact_too_far(3)?;
    script.save(1, 3)?;
    script.compact_too_far(5)?;
    script.compact_too_far(6)?;
    script.reopen()?;
    script.compact_too_far(50)?;
    script.compact_too_far(LogIndex::MAX.0)?;
    script.append_at(&[(4, 7)])
}

pub(super) fn install_in_empty_log<S: Subject>(script: &mut Script<'_, S>) -> Done {
    script.install(snapshot(3, 10))?;
    script.reopen()?;
    script.append_at(&[(3, 11), (4, 12)])?;
    script.commit(12)?;
    script.save(3, 11)?;
    script.compact(11)
}

/// Installs snapshots that end after the last entry of the log. One of the writes also contains
/// entries that follow the snapshot.
pub(super) fn install_over_shorter_log<S: Subject>(script: &mut Script<'_, S>) -> Done {
    log(script)?;
    script.save(1, 3)?;
    script.install(snapshot(3, 10))?;
    script.reopen()?;
    let mut write = script.installation(snapshot(5, 20));
    write.entries = vec![
        vec![plain(5, 21), plain(5, 22)].into(),
        vec![plain(5, 23)].into(),
    ];
    script.write(write)
}

/// Installs snapshots whose last entry has an index within the log. The log has a different entry
/// at this index. The whole log must be removed, including the entries after this index.
pub(super) fn install_over_longer_log<S: Subject>(script: &mut Script<'_, S>) -> Done {
    log(script)?;
    script.append((7..40).map(|index| plain(4, index)).collect())?;
    script.install(snapshot(5, 8))?;
    script.append_at(&[(5, 9)])?;
    script.reopen()?;
    script.append_at(&[(6, 10), (6, 11), (6, 12)])?;
    script.install(snapshot(7, 11))
}

/// Installs a snapshot that ends at the last entry of the log. Then installs the same snapshot two
/// more times: once before a restart, and once after it. If a follower has requested a snapshot, it
/// can receive one that contains only entries which it already has.
pub(super) fn install_again<S: Subject>(script: &mut Script<'_, S>) -> Done {
    log(script)?;
    script.commit(6)?;
    script.install(snapshot(2, 6))?;
    script.install(snapshot(2, 6))?;
    script.reopen()?;
    script.install(snapshot(2, 6))?;
    script.append_at(&[(5, 7)])
}

/// Tests the store of a new node. The store contains no cluster membership until a snapshot is
/// installed.
pub(super) fn joining<S: Subject>(script: &mut Script<'_, S>) -> Done {
    script.hard_state(4, Some(2), 0)?;
    script.reopen()?;
    let told = Snapshot {
        last_included: LogId {
            term: Term(4),
            index: LogIndex(7),
        },
        conf_state: ConfState::of_voters([1, 2].map(plan::node)),
        data: Bytes::from_static(b"state"),
    };
    script.install(told)
}

//! A log from which entries were removed can be opened after a crash.

use std::sync::Arc;

use almadia::{
    ConfState, Config, Entries, Entry, HardState, LogId, LogIndex, NodeId, Payload, Snapshot, Term,
};
use tempfile::TempDir;

use super::open_log;
use crate::Bytes;
use crate::group::raft::Group;
use crate::log::{Batch, GroupId};
use crate::machine::results::Origin;
use crate::storage::GroupStorage;

const GROUP: GroupId = GroupId(2);

/// A commit index is written only with later entries, so a state machine on a disk can be ahead of
/// it after a crash.
#[test]
fn the_log_never_begins_after_its_stored_commit_index() {
    let folder = TempDir::new().unwrap();
    let mut log = open_log(&folder);
    let entry = |index| Entry {
        id: LogId::new(1, index),
        payload: Payload::Data(Bytes::new()),
        context: Bytes::new(),
    };
    let stored = HardState {
        current_term: Term(1),
        voted_for: NodeId::new(3),
        commit_index: LogIndex(2),
    };
    let mut batch = Batch::default();
    batch.append(GROUP, &Entries::from(Vec::from_iter((1..=10).map(entry))));
    batch.set_hard_state(GROUP, stored);
    log.write(&batch).unwrap();

    let position = Snapshot {
        last_included: LogId::new(1, 10),
        conf_state: ConfState::of_voters([1, 2, 3].into_iter().filter_map(NodeId::new)),
        data: Bytes::new(),
    };
    let config = Config::builder(NodeId::new(1).unwrap()).applied(position.applied());
    let storage = GroupStorage::new(log.group(GROUP), position.conf_state.clone());
    let origin = Origin {
        replica: 1,
        start: 2,
    };
    let mut group = Group::open(
        config.build().unwrap(),
        storage,
        origin,
        Arc::default(),
        100,
        None,
    )
    .unwrap();
    let mut batch = Batch::default();
    assert!(group.compact_durable(&mut batch, &position).unwrap());
    log.write(&batch).unwrap();

    let log = log.group(GROUP);
    assert!(log.begins_after().index > stored.commit_index);
    let expected = HardState {
        commit_index: position.last_included.index,
        ..stored
    };
    assert_eq!(log.hard_state(), expected);
}

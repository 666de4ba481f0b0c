//! The compaction of a group at unusual moments.

use almadia::{
    Body, Config, Entries, Entry, HardState, LogId, LogIndex, Message, NodeId, Payload, Snapshot,
    Term,
};
use tempfile::TempDir;

use super::open_log;
use crate::group::raft::Group;
use crate::host_engine::formation::{ClusterId, Member, Plan, ReplicaId};
use crate::log::{Batch, Directory, GroupId, Log};
use crate::machine::results::Origin;
use crate::membership::Members;
use crate::storage::GroupStorage;
use bytes::Bytes;

const GROUP: GroupId = GroupId(1);

fn snapshot(index: u64, plan: &Plan) -> Snapshot {
    Snapshot {
        last_included: LogId::new(1, index),
        conf_state: plan.conf_state(),
        data: Bytes::new(),
    }
}

/// Opens a follower that has applied five entries.
fn follower(folder: &TempDir, stored_commit: u64) -> (Group<Directory>, Log<Directory>, Plan) {
    let member = |id: u64| {
        let name = id.to_string();
        let address = String::new();
        (ReplicaId(id), Member { name, address })
    };
    let plan = Plan {
        cluster: ClusterId(1),
        members: [1, 2, 3].map(member).into(),
    };
    let mut log = open_log(folder);
    let entry = |index| Entry {
        id: LogId::new(1, index),
        payload: Payload::Data(Bytes::new()),
        context: Bytes::new(),
    };
    let mut batch = Batch::default();
    batch.append(
        GROUP,
        &Entries::from((1..=5).map(entry).collect::<Vec<_>>()),
    );
    let hard_state = HardState {
        current_term: Term(1),
        voted_for: None,
        commit_index: LogIndex(stored_commit),
    };
    batch.set_hard_state(GROUP, hard_state);
    log.write(&batch).unwrap();

    let me = NodeId::new(2).unwrap();
    let applied = almadia::Applied::from_parts_unchecked(LogId::new(1, 5), plan.conf_state());
    let config = Config::builder(me).incarnation(1).applied(applied);
    let storage = GroupStorage::new(log.group(GROUP), plan.conf_state());
    let origin = Origin {
        replica: 2,
        start: 1,
    };
    let members = Members::new(&plan).into();
    let group = Group::open(config.build().unwrap(), storage, origin, members, 60, None).unwrap();
    (group, log, plan)
}

/// A state machine on a disk can be ahead of the stored commit index.
#[test]
fn a_cut_right_after_the_start_stores_the_commit_index() {
    let folder = TempDir::new().unwrap();
    let ((mut group, mut log, plan), mut batch) = (follower(&folder, 1), Batch::default());
    assert!(
        group
            .compact_durable(&mut batch, &snapshot(5, &plan))
            .unwrap()
    );
    log.write(&batch).unwrap();
    assert_eq!(log.group(GROUP).hard_state().commit_index, LogIndex(5));
}

/// The received one is not durable yet, so the log still looks as before.
#[test]
fn an_older_snapshot_does_not_replace_a_received_one() {
    let folder = TempDir::new().unwrap();
    let (mut group, mut log, plan) = follower(&folder, 5);
    let [leader, me] = [1, 2].map(|id| NodeId::new(id).unwrap());
    let received = Message {
        from: leader,
        to: me,
        term: Term(1),
        body: Body::InstallSnapshot(Box::new(snapshot(100, &plan))),
    };
    group.step(received).unwrap();
    let mut batch = Batch::default();
    let work = group.work(&mut batch).unwrap();
    assert!(!batch.is_empty(), "the received snapshot is to be written");

    let mut own = Batch::default();
    assert!(!group.compact(&mut own, &snapshot(5, &plan), true).unwrap());
    assert!(own.is_empty());
    log.write(&batch).unwrap();
    group.written(work.written.unwrap()).unwrap();
    assert!(!group.compact(&mut own, &snapshot(5, &plan), true).unwrap());
}

//! Single nodes: tickets, callbacks, first members, snapshots and compaction.

use std::sync::mpsc;

use almadia::{
    Applied, ConfState, Config, HardState, LogId, LogIndex, NodeId, PendingWrite, RawNode,
    Snapshot, Storage,
};
use almadia_wal::{GroupId, Wal, WalError, WalStorage};

use crate::common::{Disk, append, limited};

const GROUP: GroupId = GroupId(0);

fn members(id: u64) -> ConfState {
    ConfState::of_voters(NodeId::new(id))
}

fn open(disk: &Disk) -> Wal {
    Wal::open_on(disk.clone(), limited(1 << 20)).unwrap()
}

struct Node {
    wal: Wal,
    raft: RawNode<WalStorage>,
    applied: Applied,
}

impl Node {
    fn lead(wal: Wal) -> Self {
        wal.create(GROUP, &members(1)).wait().unwrap();
        let snapshot = wal.storage(GROUP).last_snapshot().unwrap();
        let applied = snapshot.map_or(Applied::empty(members(1)), |it| it.applied());
        let config = Config::builder(NodeId::new(1).unwrap()).applied(applied.clone());
        let mut raft = RawNode::new(config.build().unwrap(), wal.storage(GROUP)).unwrap();
        raft.campaign().unwrap();
        let mut node = Self { wal, raft, applied };
        node.settle();
        node
    }

    fn next_write(&mut self) -> Option<PendingWrite> {
        let mut write = None;
        while write.is_none() {
            let mut ready = self.raft.ready().unwrap()?;
            write = self.raft.take_write(&mut ready).unwrap();
            for entry in ready.committed_entries.iter().flatten() {
                self.applied.advance(entry).unwrap();
                self.raft.applied(entry.index()).unwrap();
            }
            self.raft.recycle(ready);
        }
        write
    }

    fn settle(&mut self) {
        while let Some(write) = self.next_write() {
            let (durable, ticket) = mpsc::channel();
            self.wal
                .write_node(GROUP, write, move |it| durable.send(it).unwrap());
            let ticket = ticket.recv().unwrap().unwrap();
            self.raft.written(ticket, &mut Vec::new()).unwrap();
        }
    }

    fn propose(&mut self) -> PendingWrite {
        self.raft.propose("", "a command").unwrap();
        self.next_write().unwrap()
    }
}

#[test]
fn a_node_restarts_after_a_compaction_beyond_its_stored_commit_index() {
    let disk = Disk::default();
    for start in 1..=3 {
        let mut node = Node::lead(open(&disk));
        node.raft.propose("", "a command").unwrap();
        node.settle();
        assert_eq!(node.applied.index().0, 2 * start);
        let commit = || {
            node.raft
                .storage()
                .initial_state()
                .unwrap()
                .hard_state
                .commit_index
        };
        assert!(commit() < node.applied.index());
        drop(
            node.wal
                .save_snapshot(GROUP, &node.applied.snapshot("state")),
        );
        node.wal.compact(GROUP, LogIndex::MAX).wait().unwrap();
        assert_eq!(commit(), node.applied.index());
        assert_eq!(node.raft.storage().size_bytes(), 0);
    }
}

#[test]
fn tickets_return_in_their_order() {
    let mut node = Node::lead(open(&Disk::default()));
    let (durable, tickets) = mpsc::channel();
    for _ in 0..200 {
        let (write, durable) = (node.propose(), durable.clone());
        node.wal
            .write_node(GROUP, write, move |it| durable.send(it).unwrap());
    }
    for ticket in tickets.iter().take(200) {
        node.raft.written(ticket.unwrap(), &mut Vec::new()).unwrap();
    }
    node.settle();
    assert_eq!(node.applied.index(), LogIndex(201));
}

#[test]
fn a_callback_can_panic_wait_or_close_without_harm() {
    let disk = Disk::default();
    let mut node = Node::lead(open(&disk));
    let (first, second, wal) = (node.propose(), node.propose(), node.wal.clone());
    let (gate, is_dropped) = mpsc::channel();
    let (result, waited) = mpsc::channel();
    node.wal.write_node(GROUP, first, |_| panic!("on purpose"));
    node.wal.write_node(GROUP, second, move |ticket| {
        is_dropped.recv().unwrap();
        let waited = wal.clean().wait();
        drop(wal);
        result.send((ticket.is_ok(), waited)).unwrap();
    });
    drop(node);
    gate.send(()).unwrap();
    assert!(matches!(
        waited.recv(),
        Ok((true, Err(WalError::WaitInCallback)))
    ));
}

#[test]
fn each_call_sees_the_earlier_ones_that_still_wait() {
    let disk = Disk::default();
    let wal = open(&disk);
    let snapshot = |index| Snapshot {
        last_included: LogId::new(1, index),
        conf_state: members(1),
        data: "state".into(),
    };
    let slow_disk = disk.1.lock().unwrap();
    drop(wal.create(GroupId(5), &members(1)));
    drop(wal.create(GroupId(5), &members(2)));
    drop(wal.write_changes(&Vec::from_iter((1..=9).map(|it| append(GROUP, it, 1)))));
    drop(wal.save_snapshot(GROUP, &snapshot(7)));
    drop(wal.save_snapshot(GROUP, &snapshot(3)));
    let last = wal.compact(GROUP, LogIndex(9));
    drop(slow_disk);
    last.wait().unwrap();
    let log = wal.storage(GROUP);
    assert_eq!(log.last_snapshot(), Ok(Some(snapshot(7))));
    assert_eq!(log.first_index(), Ok(LogIndex(8)));
    assert_eq!(
        wal.storage(GroupId(5)).initial_state().unwrap().conf_state,
        members(1)
    );

    wal.remove(GROUP).wait().unwrap();
    assert_eq!(
        (log.last_snapshot(), wal.groups()),
        (Ok(None), vec![GroupId(5)])
    );
}

#[test]
fn a_node_restarts_after_a_write_that_a_compaction_has_overtaken() {
    let disk = Disk::default();
    let mut node = Node::lead(open(&disk));
    let mut first = node.propose();
    let mut late = node.propose();
    node.wal
        .persist(GROUP, &first.as_log_write())
        .wait()
        .unwrap();
    node.raft.written(first.ticket, &mut Vec::new()).unwrap();
    assert!(node.next_write().is_none());
    drop(
        node.wal
            .save_snapshot(GROUP, &node.applied.snapshot("state")),
    );
    node.wal.compact(GROUP, LogIndex::MAX).wait().unwrap();
    late.hard_state = Some(HardState {
        commit_index: LogIndex(1),
        ..node.raft.hard_state()
    });
    node.wal
        .persist(GROUP, &late.as_log_write())
        .wait()
        .unwrap();
    drop(node);
    assert_eq!(Node::lead(open(&disk)).applied.index().0, 4);
}

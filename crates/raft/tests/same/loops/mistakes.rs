//! Programs that omit a step of the run loop, or take the wrong one.
use super::*;

fn single_voter() -> Node {
    let disk = Disk {
        members: ConfState::from(([1], [])),
        ..Disk::default()
    };
    let mut node = Node::start(1, disk).unwrap();
    node.raw.campaign().unwrap();
    node
}

#[test]
fn a_node_commits_no_entries_until_its_storage_has_them() {
    for is_async in [false, true] {
        let (mut node, mut entries) = (single_voter(), Vec::new());
        for command in ["a", "b", "c"] {
            node.put(command);
            let mut ready = node.raw.ready();
            entries.extend(ready.take_entries());
            assert_eq!(ready.committed_entries(), &[]);
            let number = ready.number();
            if is_async {
                node.raw.advance_append_async(ready);
                node.raw.on_persist_ready(number);
            } else {
                assert_eq!(node.raw.advance(ready).committed_entries(), &[]);
            }
            assert_eq!(node.raw.raft.raft_log.committed, 0);
        }
        node.disk().log = entries;
        node.put("d");
        while node.pass() {}
        assert_eq!(node.disk().commands, "abcd");
    }
}

#[test]
#[should_panic = "call `raft::RawNode::ready` instead"]
fn the_native_node_gives_no_work_away() {
    let mut node = single_voter();
    node.put("a");
    node.raw.native(|it| drop(it.ready()));
}

#[test]
#[should_panic = "call `raft::RawNode::ready` instead"]
fn the_native_node_is_not_driven() {
    use almadia::{Committed, LogWrite, ReadState, StorageError};

    struct Idle;
    impl<S> almadia::Duties<S> for Idle {
        fn send(&mut self, _: &mut Vec<almadia::Message>) {}
        fn persist(&mut self, _: &mut S, _: LogWrite<'_>) -> Result<(), StorageError> {
            Ok(())
        }
        fn restore(&mut self, _: &mut S, _: &almadia::Snapshot) -> Result<(), StorageError> {
            Ok(())
        }
        fn apply(
            &mut self,
            _: &mut S,
            _: &Committed<'_>,
            _: Option<&almadia::ConfState>,
        ) -> Result<(), StorageError> {
            Ok(())
        }
        fn answer_read(&mut self, _: ReadState) {}
        fn create_snapshot(&mut self, _: &mut S, _: almadia::Snapshot) {}
    }
    let mut node = single_voter();
    while node.pass() {}
    node.put("a");
    node.raw.native(|it| drop(it.drive(&mut Idle)));
}

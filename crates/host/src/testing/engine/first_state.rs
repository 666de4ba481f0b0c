//! Groups that begin with a state, after votes and crashes.

use std::io::{self, Read};
use std::sync::{Arc, Mutex};

use almadia::{ConfState, HardState, LogIndex, NodeId, Term};
use tempfile::TempDir;

use super::open_log;
use crate::log::{Batch, GroupId};
use crate::machine::Replica;
use crate::machine::begin_with_state;
use crate::snapshots::Snapshots;
use crate::{Bytes, Command, DiskStateMachine, Machine, OnDisk};

use super::list::List;

const GROUP: GroupId = GroupId(2);

/// A state machine on a disk that survives crashes.
#[derive(Clone, Default)]
struct Stored(Arc<Mutex<Option<Bytes>>>);

impl DiskStateMachine for Stored {
    type Output = ();

    fn apply(
        &mut self,
        commands: &[Command<'_>],
        finish: impl FnOnce(Vec<()>) -> Bytes,
    ) -> io::Result<()> {
        *self.0.lock().unwrap() = Some(finish(vec![(); commands.len()]));
        Ok(())
    }

    fn position(&self) -> io::Result<Option<Bytes>> {
        Ok(self.0.lock().unwrap().clone())
    }

    fn flush(&self) -> io::Result<()> {
        Ok(())
    }

    fn snapshot(&self) -> io::Result<Box<dyn Read + Send>> {
        Ok(Box::new(io::empty()))
    }

    fn restore(&mut self, _: &mut dyn Read, position: &[u8]) -> io::Result<()> {
        *self.0.lock().unwrap() = Some(Bytes::copy_from_slice(position));
        Ok(())
    }
}

fn new<M: Machine>(machine: M) -> Replica<M> {
    let mut replica = Replica::new(machine);
    let voters = [1, 2, 3].into_iter().filter_map(NodeId::new);
    replica.continue_with(ConfState::of_voters(voters));
    replica
}

/// A replica can vote before it has the first state. If it voted again in the same term, two
/// replicas could lead.
fn keeps_its_vote<M: Machine>(machine: M) {
    let folder = TempDir::new().unwrap();
    let mut log = open_log(&folder);
    let vote = HardState {
        current_term: Term(2),
        voted_for: NodeId::new(3),
        commit_index: LogIndex(0),
    };
    let mut batch = Batch::default();
    batch.set_hard_state(GROUP, vote);
    log.write(&batch).unwrap();
    let other = TempDir::new().unwrap();
    let snapshots = Snapshots::open(super::files(&other)).unwrap();
    let batch = begin_with_state(&mut new(machine), &log.group(GROUP), &snapshots);
    log.write(&batch.unwrap()).unwrap();
    let expected = HardState {
        commit_index: LogIndex(1),
        ..vote
    };
    assert_eq!(log.group(GROUP).hard_state(), expected);
}

#[test]
fn a_vote_from_before_the_first_state_counts() {
    keeps_its_vote(List::default());
    keeps_its_vote(OnDisk(Stored::default()));
}

/// The state machine has stored its position, and then the log was not written.
#[test]
fn a_group_begins_again_after_a_crash() {
    let machine = Stored::default();
    let folder = TempDir::new().unwrap();
    let log = open_log(&folder);
    let other = TempDir::new().unwrap();
    let snapshots = Snapshots::open(super::files(&other)).unwrap();
    let mut replica = new(OnDisk(machine.clone()));
    assert!(replica.begins(true).unwrap());
    assert!(!replica.begins(false).unwrap());
    drop(begin_with_state(&mut replica, &log.group(GROUP), &snapshots).unwrap());
    for has_state in [false, true] {
        let replica = new(OnDisk(machine.clone()));
        assert!(replica.begins(has_state).unwrap());
    }
    // A later state belongs to another log.
    let mut later = new(OnDisk(machine.clone()));
    later.continue_with(ConfState::default());
    drop(begin_with_state(&mut later, &log.group(GROUP), &snapshots).unwrap());
    assert!(!new(OnDisk(machine)).begins(true).unwrap());
}

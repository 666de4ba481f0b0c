//! Duties of the run loop that are forgotten or confused.

use std::cell::Cell;

use almadia::{
    AcknowledgeError, Acknowledged, Config, Entries, EntriesRequest, InitialState, LogIndex,
    MemStorage, NodeId, ProposeError, RawNode, Snapshot, Storage, StorageError, Term,
};

use crate::common::nodes::{
    append, follower, heartbeat, id, index, leader, message, open, rejected,
};
use crate::common::nodes::{settle, take, tell, ticks, write};
use crate::embedding::world::observed;

/// On a host with many groups, the nodes of all groups have the same id.
#[test]
fn a_ready_of_another_group_is_refused() {
    let node = || open(Config::builder(id(1)), MemStorage::with_voters([id(1)]));
    let (mut one, mut other) = (node(), node());
    assert_eq!(one, other, "what marks a node is not part of its identity");
    one.campaign().unwrap();
    other.campaign().unwrap();
    let of_one = take(&mut one);
    let of_other = take(&mut other);
    let number = of_one.number;
    let refused = other.advance(of_one);
    assert_eq!(refused, Err(AcknowledgeError::ForeignReady { number }));
    write(&mut other, &of_other);
    other.advance(of_other).unwrap();

    // A clone continues where the node was.
    let mut clone = other.clone();
    clone.propose("", "x").unwrap();
    let ready = take(&mut clone);
    let mut twin = other.clone();
    twin.propose("", "x").unwrap();
    drop(take(&mut twin));
    write(&mut twin, &ready);
    twin.advance(ready).unwrap();

    // A restarted node does not.
    clone.propose("", "y").unwrap();
    let ready = take(&mut clone);
    let mut restarted = open(Config::builder(id(1)), clone.into_storage());
    restarted.campaign().unwrap();
    restarted
        .advance(ready)
        .expect_err("it was made before the restart");
}

/// A storage that is asked to confirm each acknowledged position.
struct Confirming {
    disk: MemStorage,
    calls: Cell<u64>,
}

impl Storage for Confirming {
    fn initial_state(&self) -> Result<InitialState, StorageError> {
        self.disk.initial_state()
    }
    fn entries(&self, request: &EntriesRequest) -> Result<Entries, StorageError> {
        self.disk.entries(request)
    }
    fn term(&self, index: LogIndex) -> Result<Term, StorageError> {
        self.disk.term(index)
    }
    fn first_index(&self) -> Result<LogIndex, StorageError> {
        self.disk.first_index()
    }
    fn last_index(&self) -> Result<LogIndex, StorageError> {
        self.disk.last_index()
    }
    fn snapshot(&self, request_index: LogIndex, to: NodeId) -> Result<Snapshot, StorageError> {
        self.disk.snapshot(request_index, to)
    }
    fn acknowledged(&self, acknowledged: &Acknowledged) -> Result<(), StorageError> {
        self.calls.set(self.calls.get() + 1);
        let hard_state = self.disk.hard_state();
        let vote = (hard_state.current_term, hard_state.voted_for);
        let has_vote = vote == (acknowledged.current_term, acknowledged.voted_for);
        let has_log = self.disk.term(acknowledged.last_log.index) == Ok(acknowledged.last_log.term);
        match has_vote && has_log {
            true => Ok(()),
            false => Err(StorageError::Contract("a write is missing")),
        }
    }
}

/// A run loop that omits a write acknowledges it all the same. The storage learns what it should
/// hold.
#[test]
fn a_storage_can_detect_missing_writes() {
    for (appends, stores_the_vote) in [(true, true), (false, true), (true, false)] {
        let storage = Confirming {
            disk: MemStorage::with_voters([id(1)]),
            calls: Cell::new(0),
        };
        // Also through a pointer.
        let mut node = RawNode::new(Config::new(id(1)), Box::new(storage)).unwrap();
        node.campaign().unwrap();
        let mut run = || {
            while let Some(ready) = node.ready().unwrap() {
                let disk = &mut node.storage_mut().disk;
                for entries in ready.entries.iter().filter(|_| appends) {
                    disk.append(entries).unwrap();
                }
                if let Some(hard_state) = ready.hard_state.filter(|_| stores_the_vote) {
                    disk.set_hard_state(hard_state);
                }
                node.advance(ready)?;
            }
            Ok::<_, AcknowledgeError>(())
        };
        let result = run();
        let is_complete = appends && stores_the_vote;
        assert_eq!(result.is_ok(), is_complete, "{result:?}");
        assert_eq!(node.halted().is_none(), is_complete);
        assert!(node.storage().calls.get() > 0);
        assert_eq!(node.commit_index() > index(0), is_complete);
    }
}

/// A peer that denies what it has acknowledged has lost data, and perhaps its votes.
#[test]
fn a_log_that_contradicts_an_acknowledgement_is_reported() {
    let (mut node, records) = observed(
        crate::common::nodes::settings(1),
        crate::common::nodes::disk(3, &[1, 1]),
    );
    crate::common::nodes::elect(&mut node);
    tell(&mut node, 2, 2, crate::common::nodes::accepted(3));
    node.propose("", "x").unwrap();
    settle(&mut node);
    // The wiped peer first denies what it was sent, and then what it had acknowledged.
    tell(&mut node, 2, 2, rejected(3, (0, 0)));
    assert!(records.of("AcknowledgedEntryLost").is_empty());
    tell(&mut node, 2, 2, rejected(3, (0, 0)));
    assert_eq!(
        records.of("AcknowledgedEntryLost"),
        ["AcknowledgedEntryLost { peer: 2, acknowledged: 3 }"]
    );
}

#[test]
fn errors_name_the_leader() {
    let mut node = follower(1, 3, &[1]);
    let text = |node: &mut crate::common::nodes::Node| {
        let error = node.propose("", "x").expect_err("a follower");
        assert!(matches!(error, ProposeError::NotLeader { .. }));
        error.to_string()
    };
    assert_eq!(
        text(&mut node),
        "this node is not the leader; no leader is known"
    );
    tell(&mut node, 3, 1, heartbeat(0));
    assert_eq!(
        text(&mut node),
        "this node is not the leader; the leader is node 3"
    );
}

#[test]
fn queries_include_what_is_not_persisted() {
    let mut node = leader(1, 3, &[1, 1]);
    node.propose("", "x").unwrap();
    let last = node.last_log();
    assert_eq!(node.term(last.index), Ok(Some(last.term)));
    assert_eq!(node.term(index(1)), Ok(Some(Term(1))));
    assert_eq!(node.term(last.index.next()), Ok(None));

    assert_eq!(node.pending_reads(), 0);
    node.read_index("a").unwrap();
    let token = almadia::Token::Number(7);
    node.step(message(2, 1, 0, almadia::Body::ReadIndex(token)))
        .unwrap();
    assert_eq!(node.pending_reads(), 2);
    let mut follower = follower(2, 3, &[1]);
    tell(&mut follower, 1, 2, append((1, 1), &[2], 0));
    assert_eq!(follower.pending_reads(), 0);
    ticks(&mut follower, 1);
}

//! Splits of regions together with copies of them, on nodes that are at different positions in the
//! log.

use std::collections::BTreeMap;
use std::io::{self, Read as _};
use std::sync::Arc;

use almadia_host::{Bytes, Command as Committed, DiskStateMachine as _, LogIndex};
use tempfile::TempDir;

use super::{Answer, PARENT, Question, REGION, RegionMachine, State, encode, key_of};
use crate::command::{Command, Outcome, Reply, Session, Write};
use crate::kv::CHECKED_BYTES;
use crate::region::{KeyRange, Region, RegionId};

const FIRST: RegionId = RegionId::FIRST;
const SECOND: RegionId = RegionId(2);
const THIRD: RegionId = RegionId(3);

impl State {
    /// Makes region 1 end at the key `end`, as if these other regions were split off and their data
    /// were lost.
    pub(crate) fn lose_regions_after(&self, end: &str, lost: &[RegionId]) {
        let region = Region {
            range: KeyRange {
                start: Vec::new(),
                end: Some(end.into()),
            },
            version: 2,
            ..Region::default()
        };
        let mut layers = self.kv.write();
        layers.set(key_of(REGION, FIRST), Some(encode(&region)));
        for id in lost {
            layers.set(key_of(PARENT, *id), Some(encode(&FIRST)));
        }
        layers.commit();
        drop(layers);
        self.checkpoint().unwrap();
    }
}

/// The state of a node. A region machine is opened for each call, as after a restart of the
/// process.
struct Node {
    state: Arc<State>,
    directory: TempDir,
}

impl Node {
    fn new() -> Self {
        let directory = TempDir::new().unwrap();
        let state = State::open(&directory.path().join("state")).unwrap();
        Self { state, directory }
    }

    /// Loses everything after the last checkpoint.
    fn crash(self) -> Self {
        let Self { state, directory } = self;
        drop(state);
        let state = State::open(&directory.path().join("state")).unwrap();
        Self { state, directory }
    }

    fn region(&self, id: RegionId) -> RegionMachine {
        RegionMachine::new(Arc::clone(&self.state), id)
    }

    fn apply(&self, id: RegionId, command: &Command) -> Outcome {
        let data = command.encode();
        let mut outcome = None;
        let finish = |replies: Vec<Reply>| {
            outcome = replies.into_iter().next();
            Bytes::from_static(b"position")
        };
        let commands = [Committed::new(LogIndex(1), &data)];
        self.region(id).apply(&commands, finish).unwrap();
        outcome.unwrap().0
    }

    fn put(&self, id: RegionId, key: &str, value: &str) {
        let write = write(None, &[(key, value)]);
        assert_eq!(self.apply(id, &write), Outcome::Done);
    }

    fn split(&self, id: RegionId, at: &str, new: RegionId) {
        let at = at.into();
        assert_eq!(self.apply(id, &Command::Split { at, new }), Outcome::Done);
    }

    fn copy(&self, id: RegionId) -> Vec<u8> {
        let mut copy = Vec::new();
        let mut content = self.region(id).snapshot().unwrap();
        content.read_to_end(&mut copy).unwrap();
        copy
    }

    fn restore(&self, id: RegionId, copy: &[u8]) -> io::Result<()> {
        self.region(id).restore(&mut &*copy, b"position")
    }

    /// Returns the keys and values of a region, or `None` if the node does not have the region.
    fn content(&self, id: RegionId) -> Option<BTreeMap<String, String>> {
        let range = self.state.region(id).unwrap()?.range;
        let all = Question::Scan {
            range,
            limit: usize::MAX,
            max_bytes: usize::MAX,
        };
        let Answer { pairs, next, .. } = self.state.answer(id, &all).unwrap()?;
        assert_eq!(next, None);
        let text = |bytes: serde_bytes::ByteBuf| String::from_utf8(bytes.into_vec()).unwrap();
        let pairs = pairs.into_iter();
        Some(pairs.map(|(key, value)| (text(key), text(value))).collect())
    }
}

fn write(session: Option<Session>, pairs: &[(&str, &str)]) -> Command {
    let put = |&(key, value): &(&str, &str)| Write::Put {
        key: key.into(),
        value: value.into(),
    };
    let writes = pairs.iter().map(put).collect();
    Command::Write { session, writes }
}

fn pairs(pairs: &[(&str, &str)]) -> Option<BTreeMap<String, String>> {
    let text = |&(key, value): &(&str, &str)| (key.to_owned(), value.to_owned());
    Some(pairs.iter().map(text).collect())
}

/// Only this node has applied the split. Another node receives a copy of the old region, and then
/// this node fails.
#[test]
fn a_copy_contains_a_new_region_until_it_has_applied_a_command() {
    let (one, other) = (Node::new(), Node::new());
    one.put(FIRST, "a", "1");
    one.put(FIRST, "z", "1");
    one.split(FIRST, "m", SECOND);
    other.restore(FIRST, &one.copy(FIRST)).unwrap();
    assert_eq!(other.content(FIRST), pairs(&[("a", "1")]));
    assert_eq!(other.content(SECOND), pairs(&[("z", "1")]));
    assert!(other.state.has_first_state(SECOND).unwrap());

    // The other node passes the new region on too.
    let third = Node::new();
    third.restore(FIRST, &other.copy(FIRST)).unwrap();
    assert_eq!(third.content(SECOND), pairs(&[("z", "1")]));

    // A majority has the new region now, and it has newer data than the copy on the third node.
    one.put(SECOND, "z", "2");
    let late = Node::new();
    late.restore(FIRST, &one.copy(FIRST)).unwrap();
    assert_eq!(late.content(SECOND), None);
    assert_eq!(late.state.missing_regions().unwrap(), [SECOND]);
    one.restore(FIRST, &third.copy(FIRST)).unwrap();
    assert_eq!(one.content(SECOND), pairs(&[("z", "2")]));
}

/// A recovery applies the last commands, stores a copy, and restores this copy when the node
/// starts.
#[test]
fn a_region_that_was_just_split_off_survives_a_recovery() {
    let node = Node::new();
    node.put(FIRST, "a", "1");
    node.put(FIRST, "z", "1");
    node.state.checkpoint().unwrap();
    node.split(FIRST, "m", SECOND);
    let copy = node.copy(FIRST);
    let node = node.crash();
    assert_eq!(node.content(SECOND), None);
    node.restore(FIRST, &copy).unwrap();
    assert_eq!(node.content(SECOND), pairs(&[("z", "1")]));
}

/// A new node receives copies of all regions at the same time. The copy of one region is from
/// before a split, and the copy of the other one is from after it.
#[test]
fn a_region_waits_for_the_region_from_which_it_was_split_off() {
    let (one, new) = (Node::new(), Node::new());
    one.put(FIRST, "a", "1");
    one.split(FIRST, "g", SECOND);
    one.put(SECOND, "h", "1");
    one.put(SECOND, "z", "old");
    let old = one.copy(SECOND);
    one.split(SECOND, "m", THIRD);
    one.put(THIRD, "z", "new");
    let third = one.copy(THIRD);

    new.restore(FIRST, &one.copy(FIRST)).unwrap();
    let error = new.restore(THIRD, &third).unwrap_err().to_string();
    assert!(error.contains("must first receive"), "{error}");
    new.restore(SECOND, &old).unwrap();
    assert!(new.restore(THIRD, &third).is_err());
    assert_eq!(new.content(SECOND), pairs(&[("h", "1"), ("z", "old")]));
    new.split(SECOND, "m", THIRD);
    new.restore(THIRD, &third).unwrap();
    assert_eq!(new.content(SECOND), pairs(&[("h", "1")]));
    assert_eq!(new.content(THIRD), pairs(&[("z", "new")]));
}

#[test]
fn a_repeated_batch_has_its_first_outcome_after_a_split() {
    let node = Node::new();
    let session = |sequence| {
        let client = "c".to_owned();
        Some(Session { client, sequence })
    };
    let both = [("a", "1"), ("z", "1")];
    assert_eq!(node.apply(FIRST, &write(session(1), &both)), Outcome::Done);
    node.split(FIRST, "m", SECOND);
    assert_eq!(node.apply(FIRST, &write(session(1), &both)), Outcome::Done);
    let new = node.apply(FIRST, &write(session(2), &both));
    assert_eq!(new, Outcome::OutsideOfRegion);
}

#[test]
fn the_outcome_of_a_write_contains_no_long_value() {
    let node = Node::new();
    let cas = |key: &str| Command::Write {
        session: None,
        writes: vec![Write::Cas {
            key: key.into(),
            expected: None,
            value: None,
        }],
    };
    node.put(FIRST, "short", "1");
    node.put(FIRST, "long", &"1".repeat(5000));
    let (key, current) = ("short".into(), Some("1".into()));
    assert_eq!(
        node.apply(FIRST, &cas("short")),
        Outcome::Unequal { key, current }
    );
    let key = "long".into();
    assert_eq!(
        node.apply(FIRST, &cas("long")),
        Outcome::UnequalLarge { key }
    );
}

/// During a recovery, no other thread writes checkpoints.
#[test]
fn more_commands_than_fit_into_memory_are_applied() {
    let node = Node::new();
    let value = "1".repeat(1 << 20);
    for key in 0..10 {
        node.put(FIRST, &format!("{key:03}"), &value);
    }
    assert!(node.state.kv.unwritten_bytes() < 6 << 20);
}

/// A checkpoint of the whole state can take long. Other threads wait for a region while it is
/// flushed.
#[test]
fn a_region_does_not_wait_for_another_write_to_the_database() {
    let node = Node::new();
    let mut region = node.region(FIRST);
    let (put, position) = (write(None, &[("a", "1")]).encode(), Bytes::new());
    let commands = [Committed::new(LogIndex(1), &put)];
    region.apply(&commands, |_| position).unwrap();
    let other = |_: &mut crate::kv::Records<'_>| {
        let busy = region.flush().unwrap_err();
        assert_eq!(busy.kind(), io::ErrorKind::ResourceBusy);
        Ok(())
    };
    node.state.kv.change_database(other).unwrap();
    region.flush().unwrap();
}

/// A copy of this size checks the free disk space several times.
#[test]
fn a_large_region_is_copied() {
    let (one, other) = (Node::new(), Node::new());
    let value = "1".repeat(1 << 20);
    let count = 3 * CHECKED_BYTES / value.len();
    for key in 0..count {
        one.put(FIRST, &format!("{key:03}"), &value);
    }
    other.restore(FIRST, &one.copy(FIRST)).unwrap();
    assert_eq!(other.content(FIRST).unwrap().len(), count);
    assert_eq!(
        other.state.region(FIRST).unwrap().unwrap().range,
        KeyRange::default()
    );
}

#[test]
fn one_backup_at_a_time_holds_a_region() {
    let node = Node::new();
    for (command, outcome) in [
        (Command::Hold(1), Outcome::Done),
        (Command::Hold(2), Outcome::Held),
        (Command::Release(2), Outcome::Done),
        (write(None, &[("a", "1")]), Outcome::Held),
        (Command::Release(1), Outcome::Done),
        (Command::Hold(2), Outcome::Done),
    ] {
        assert_eq!(node.apply(FIRST, &command), outcome, "{command:?}");
    }
}

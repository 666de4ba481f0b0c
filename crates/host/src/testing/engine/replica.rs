//! The replicated state of a group: retried writes, snapshots, and entries of a later release.

use std::io::Read;

use crate::Output;
use crate::ReplicaError;
use crate::machine::Replica;
use crate::machine::command::LogCommand;
use crate::machine::results::{Origin, RequestId};
use almadia::{Entries, Entry, LogId, Payload};
use bytes::{Bytes, BytesMut};

use super::list::List;

fn new() -> Replica<List> {
    Replica::new(List::default())
}

fn entry(index: u64, data: Bytes) -> Entry {
    Entry {
        id: LogId::new(1, index),
        payload: Payload::Data(data),
        context: Bytes::new(),
    }
}

fn write(index: u64, number: u64, data: &str) -> Entry {
    let origin = Origin {
        replica: 1,
        start: 1,
    };
    let id = RequestId { origin, number };
    entry(
        index,
        LogCommand::write_in(None, &mut BytesMut::new(), id, 0, data.as_bytes()),
    )
}

fn apply(
    replica: &mut Replica<List>,
    entries: Vec<Entry>,
) -> Result<Vec<Option<u64>>, ReplicaError> {
    let mut results = Vec::new();
    let runs = [Entries::from(entries)];
    replica.apply(&runs, |applied| {
        let result = applied.result.map(|bytes| u64::from_bytes(&bytes));
        results.push(result.map(|result| result.expect("a number")));
    })?;
    Ok(results)
}

#[test]
fn a_retried_write_is_applied_once() {
    let mut replica = new();
    let entries = vec![
        entry(1, Bytes::new()),
        write(2, 0, "a"),
        write(3, 0, "a"),
        write(4, 1, "b"),
    ];
    let results = apply(&mut replica, entries).unwrap();
    assert_eq!(results, [Some(1), Some(1), Some(2)]);
    assert_eq!(replica.machine().0, [b"a", b"b"]);
    assert_eq!(replica.last_applied(), LogId::new(1, 4));

    // Also on a node that has the result only from a snapshot.
    let mut other = new();
    let (snapshot, data) = replica.snapshot().unwrap();
    other.restore(&snapshot, data).unwrap();
    assert_eq!(other.machine(), replica.machine());
    assert_eq!(other.last_applied(), LogId::new(1, 4));
    let results = apply(&mut other, vec![write(5, 0, "a"), write(6, 2, "c")]);
    assert_eq!(results.unwrap(), [Some(1), Some(3)]);
}

#[test]
fn a_command_of_a_later_release_stops_the_group() {
    let mut replica = new();
    let entries = vec![write(1, 0, "a"), entry(2, Bytes::from_static(&[200]))];
    let error = apply(&mut replica, entries).unwrap_err();
    assert!(matches!(error, ReplicaError::UnknownCommand(id) if id == LogId::new(1, 2)));
    assert_eq!(replica.last_applied(), LogId::new(1, 1));
}

#[test]
fn a_damaged_snapshot_is_refused() {
    let mut replica = new();
    apply(&mut replica, vec![write(1, 0, "a")]).unwrap();
    let mut bytes = Vec::new();
    let (snapshot, mut data) = replica.snapshot().unwrap();
    data.read_to_end(&mut bytes).unwrap();
    for length in 0..bytes.len() - 1 {
        let result = new().restore(&snapshot, &bytes[..length]);
        assert!(result.is_err(), "cut off at {length}");
    }
    bytes[8] = 2;
    let error = new().restore(&snapshot, &*bytes).unwrap_err();
    assert!(matches!(error, ReplicaError::UnknownSnapshot));
}

//! Starts with a state machine that is behind the start of its log, in a run loop with `ready`.

use almadia::{Body, ConfigBuilder, LogId, MemStorage, StorageError};

use crate::common::nodes::*;

const BEHIND: [LogId; 3] = [LogId::ZERO, LogId::new(1, 4), LogId::new(1, 9)];

/// A snapshot of the entries 1 to 10, and the committed entry 11.
fn compacted_log() -> MemStorage {
    let mut log = MemStorage::with_snapshot(snapshot((1, 10), 3));
    log.append([entry(1, 11)]).unwrap();
    log.set_hard_state(hard_state(1, None, 11));
    log
}

fn with_state(applied: LogId) -> ConfigBuilder {
    settings(1).applied(state_at(applied))
}

#[test]
fn the_node_halts_before_it_returns_any_work() {
    for applied in BEHIND {
        let mut node = open(with_state(applied), compacted_log());
        node.step(message(2, 1, 2, request_vote((1, 11)))).unwrap();
        let halted = node.ready().expect_err("entries are missing");
        assert!(matches!(halted.error, StorageError::RunLoop(_)));
        assert!(halted.to_string().contains("Config::applied"), "{halted}");
        assert_eq!(node.ready().err(), Some(halted));

        // The remedy: restore the snapshot, and start from the same storage.
        let mut node = open(with_state(LogId::new(1, 10)), node.into_storage());
        assert_eq!(settle(&mut node).applied_ids(), [LogId::new(1, 11)]);
    }
}

#[test]
fn a_node_without_work_notices_the_gap_too() {
    let log = MemStorage::with_snapshot(snapshot((1, 10), 3));
    let mut node = open(with_state(LogId::ZERO), log);
    node.tick().unwrap();
    node.tick().unwrap();
    assert!(node.ready().is_err());
}

#[test]
fn a_newer_snapshot_closes_the_gap() {
    let mut node = open(with_state(LogId::ZERO), compacted_log());
    let newer = Body::InstallSnapshot(Box::new(snapshot((1, 20), 3)));
    assert!(tell(&mut node, 2, 1, newer).applied.is_empty());
    assert_eq!(node.last_applied(), index(20));
}

#[test]
fn a_saved_snapshot_without_a_compaction_is_no_gap() {
    let mut log = disk(3, &[1, 1]);
    log.set_hard_state(hard_state(1, None, 2));
    log.save_snapshot(snapshot((1, 2), 3)).unwrap();
    let mut node = open(with_state(LogId::ZERO), log);
    assert_eq!(settle(&mut node).applied.len(), 2);
}

/// Its program keeps a position and the members too.
#[test]
fn a_witness_is_no_exception() {
    let config = |applied| with_state(applied).witness(true);
    let mut node = open(config(LogId::ZERO), disk(3, &[]));
    let received = Body::InstallSnapshot(Box::new(snapshot((1, 10), 3)));
    tell(&mut node, 2, 1, received);
    assert!(
        open(config(LogId::ZERO), node.storage().clone())
            .ready()
            .is_err()
    );
    let mut node = open(config(LogId::new(1, 10)), node.into_storage());
    settle(&mut node);
    assert_eq!(node.last_applied(), index(10));
}

//! The order in which `drive` calls the duties.

use std::panic::{AssertUnwindSafe, catch_unwind};

use almadia::{
    Body, Committed, ConfState, Config, DriveError, Duties, Entry, LogId, LogIndex, LogWrite,
    MemStorage, MemberChange, MembershipChange, Message, RawNode, ReadState, RoleKind, Snapshot,
    Storage, StorageError, TransferOutcome,
};

use crate::common::nodes::{Node, append, disk, id, index, leader, message, open, settings};
use crate::common::nodes::{snapshot, state_at, take};

/// Records what it is asked to do, and does it.
#[derive(Default)]
pub(super) struct Recorder {
    calls: Vec<&'static str>,
    pub(super) messages: Vec<Message>,
    pub(super) applied: Vec<Entry>,
    commands: usize,
    memberships: Vec<(LogId, ConfState)>,
    reads: Vec<ReadState>,
    transfers: Vec<TransferOutcome>,
    wanted: Option<Snapshot>,
    needed: Option<LogIndex>,
    fails_at: &'static str,
    panics_at: &'static str,
}

impl Recorder {
    fn call(&mut self, name: &'static str) -> Result<(), StorageError> {
        self.calls.push(name);
        assert_ne!(name, self.panics_at, "as asked");
        match name == self.fails_at {
            true => Err(StorageError::Contract("as asked")),
            false => Ok(()),
        }
    }
}

impl Duties<MemStorage> for Recorder {
    fn send(&mut self, messages: &mut Vec<Message>) {
        self.calls.push("send");
        self.messages.append(messages);
    }

    fn persist(&mut self, disk: &mut MemStorage, write: LogWrite<'_>) -> Result<(), StorageError> {
        self.call("persist")?;
        disk.write(write)
    }

    fn restore(&mut self, _: &mut MemStorage, _: &Snapshot) -> Result<(), StorageError> {
        self.call("restore")
    }

    fn apply(
        &mut self,
        _: &mut MemStorage,
        committed: &Committed<'_>,
        membership: Option<&ConfState>,
    ) -> Result<(), StorageError> {
        self.call("apply")?;
        self.applied.extend(committed.entries().cloned());
        self.commands += committed.commands().count();
        assert_eq!(
            self.applied.last().map(|it| it.id),
            Some(committed.last_id())
        );
        if let Some(membership) = membership {
            let at = committed.last_id();
            self.memberships.push((at, membership.clone()));
        }
        Ok(())
    }

    fn answer_read(&mut self, read: ReadState) {
        assert_ne!("answer_read", self.panics_at, "as asked");
        self.reads.push(read);
    }

    fn create_snapshot(&mut self, _: &mut MemStorage, snapshot: Snapshot) {
        self.wanted = Some(snapshot);
    }

    fn end_transfer(&mut self, outcome: TransferOutcome) {
        self.transfers.push(outcome);
    }

    fn keep_log_from(&mut self, _: &mut MemStorage, first_needed: LogIndex) {
        self.needed = Some(first_needed);
    }
}

pub(super) fn driven(node: &mut Node) -> Recorder {
    let mut recorder = Recorder::default();
    node.drive(&mut recorder).unwrap();
    assert!(!node.has_ready(), "nothing is left to do");
    recorder
}

#[test]
fn a_single_voter_writes_before_it_leads_and_before_it_applies() {
    let mut node = open(Config::builder(id(1)), MemStorage::with_voters([id(1)]));
    node.campaign().unwrap();
    let elected = driven(&mut node);
    assert_eq!(node.role(), RoleKind::Leader);
    assert_eq!(elected.calls[0], "persist");
    node.propose("", "x").unwrap();
    let proposed = driven(&mut node);
    // The entry, then the commit index.
    assert_eq!(proposed.calls, ["persist", "apply", "persist"]);
    assert_eq!(proposed.applied.len(), 1);
    // Its commit index may be lost in a crash, so a log without this entry could not be opened
    // again.
    assert_eq!(proposed.needed, Some(node.last_log().index));
    assert!(driven(&mut node).calls.is_empty());
}

/// A leader sends entries while its disk works; a follower acknowledges them only after its own
/// write.
#[test]
fn acknowledgements_wait_for_the_write() {
    let mut leading = leader(1, 3, &[1]);
    crate::common::nodes::tell(&mut leading, 2, 2, crate::common::nodes::accepted(2));
    leading.propose("", "x").unwrap();
    assert_eq!(driven(&mut leading).calls, ["send", "persist"]);
    let mut following = open(settings(2), disk(3, &[]));
    following
        .step(message(1, 2, 1, append((0, 0), &[1], 1)))
        .unwrap();
    let recorder = driven(&mut following);
    assert_eq!(recorder.calls, ["persist", "send", "apply"]);
    assert_eq!(recorder.applied.len(), 1);
}

#[test]
fn a_snapshot_is_written_before_it_is_restored() {
    let mut node = open(settings(2), disk(3, &[]));
    let body = almadia::Body::InstallSnapshot(Box::new(snapshot((1, 5), 3)));
    node.step(message(1, 2, 1, body)).unwrap();
    node.step(message(1, 2, 1, append((1, 5), &[1], 6)))
        .unwrap();
    let recorder = driven(&mut node);
    assert_eq!(recorder.calls, ["persist", "send", "restore", "apply"]);
    assert_eq!(node.last_applied(), index(6));
}

/// The membership comes with the entry that leads to it, so that both can be stored together.
#[test]
fn a_new_membership_is_passed_with_its_entry() {
    let mut node = open(Config::builder(id(1)), MemStorage::with_voters([id(1)]));
    node.campaign().unwrap();
    driven(&mut node);
    node.propose("", "before").unwrap();
    let learners = [2, 3].map(|number| MemberChange::AddLearner(id(number)));
    let proposed = node.propose_conf_change("", MembershipChange::of(learners));
    let joint = proposed.unwrap();
    node.propose("", "after").unwrap();
    let recorder = driven(&mut node);
    let places: Vec<LogId> = recorder.memberships.iter().map(|(at, _)| *at).collect();
    let left = recorder.applied.last().unwrap().id;
    assert_eq!(places, [joint, left]);
    let [_, (_, last)] = &recorder.memberships[..] else {
        panic!("it enters and leaves a joint configuration")
    };
    assert_eq!(*last, node.membership().to_conf_state());
    assert_eq!(last.learners, [id(2), id(3)]);
    assert_eq!(node.last_applied(), node.last_log().index);
    assert_eq!(recorder.commands, 2);
    assert_eq!(recorder.applied.len(), 4, "two commands, and two changes");
}

/// A follower may learn the index of a read before it has the entries up to there.
#[test]
fn a_read_is_answered_once_its_index_is_applied() {
    let mut node = open(settings(2).incarnation(1), disk(3, &[]));
    node.step(message(1, 2, 1, append((0, 0), &[1], 0)))
        .unwrap();
    driven(&mut node);
    node.read_index("read").unwrap();
    let request = driven(&mut node).messages.remove(0);
    let almadia::Body::ReadIndex(token) = request.body else {
        panic!("the leader is asked")
    };
    let response = almadia::ReadIndexResponse {
        read_index: index(2),
        token,
    };
    node.step(message(1, 2, 1, almadia::Body::ReadIndexResponse(response)))
        .unwrap();
    assert!(driven(&mut node).reads.is_empty());
    node.step(message(1, 2, 1, append((1, 1), &[1], 1)))
        .unwrap();
    assert!(driven(&mut node).reads.is_empty());
    node.step(message(1, 2, 1, append((1, 2), &[], 2))).unwrap();
    let answered = driven(&mut node).reads;
    assert_eq!(answered.len(), 1);
    assert_eq!(answered[0].outcome, Ok(index(2)));
}

/// The entries up to its index may never come, for example because this node was removed.
#[test]
fn a_read_ends_though_its_index_is_never_applied() {
    let mut node = open(settings(2).incarnation(1), disk(3, &[]));
    node.step(message(1, 2, 1, append((0, 0), &[1], 0)))
        .unwrap();
    driven(&mut node);
    node.read_index("read").unwrap();
    let request = driven(&mut node).messages.remove(0);
    let almadia::Body::ReadIndex(token) = request.body else {
        panic!("the leader is asked")
    };
    let response = almadia::ReadIndexResponse {
        read_index: index(2),
        token,
    };
    node.step(message(1, 2, 1, almadia::Body::ReadIndexResponse(response)))
        .unwrap();
    let mut reads = driven(&mut node).reads;
    for _ in 0..1000 {
        node.tick().unwrap();
        reads.append(&mut driven(&mut node).reads);
    }
    assert_eq!(reads.len(), 1);
    assert!(reads[0].outcome.is_err());
}

#[test]
fn a_duty_that_fails_stops_the_node() {
    for fails_at in ["persist", "apply"] {
        let mut node = open(Config::builder(id(1)), MemStorage::with_voters([id(1)]));
        node.campaign().unwrap();
        driven(&mut node);
        node.propose("", "x").unwrap();
        let mut recorder = Recorder {
            fails_at,
            ..Recorder::default()
        };
        let failed = node.drive(&mut recorder);
        assert!(matches!(failed, Err(DriveError::Halted(_))), "{failed:?}");
        assert_eq!(recorder.calls.last(), Some(&fails_at));
        node.tick().expect_err("it has stopped");
    }
}

/// Nobody knows what is durable then.
#[test]
fn a_duty_that_panics_stops_the_node() {
    let mut node = open(settings(2), disk(3, &[]));
    node.step(message(1, 2, 1, append((0, 0), &[1], 0)))
        .unwrap();
    let mut recorder = Recorder {
        panics_at: "persist",
        ..Recorder::default()
    };
    let driven = catch_unwind(AssertUnwindSafe(|| node.drive(&mut recorder)));
    driven.expect_err("the panic goes on");
    recorder.panics_at = "";
    let again = node.drive(&mut recorder);
    assert!(matches!(again, Err(DriveError::Halted(_))), "{again:?}");
    assert!(recorder.messages.is_empty(), "nothing is acknowledged");
}

#[test]
fn a_tick_does_not_hide_a_panic_of_the_last_duty() {
    let mut node = open(Config::builder(id(1)), MemStorage::with_voters([id(1)]));
    node.campaign().unwrap();
    driven(&mut node);
    node.read_index("read").unwrap();
    let mut recorder = Recorder {
        panics_at: "answer_read",
        ..Recorder::default()
    };
    catch_unwind(AssertUnwindSafe(|| node.drive(&mut recorder))).expect_err("the panic goes on");
    node.tick().unwrap();
    assert!(node.clone().ready().is_err());
    let again = node.drive(&mut Recorder::default());
    assert!(matches!(again, Err(DriveError::Halted(_))), "{again:?}");
}

/// A repeated message comes while the first one is written by the other run loop.
#[test]
fn an_acknowledgement_from_before_the_last_ready_is_sent() {
    let mut node = open(settings(2), disk(3, &[]));
    let entry = message(1, 2, 1, append((0, 0), &[1], 0));
    node.step(entry.clone()).unwrap();
    let ready = take(&mut node);
    node.step(entry).unwrap();
    crate::common::nodes::write(&mut node, &ready);
    node.advance(ready).unwrap();
    let recorder = driven(&mut node);
    assert_eq!(recorder.calls, ["send"]);
    assert_eq!(recorder.messages.len(), 1);
}

/// The other run loop puts changes into effect itself. One that it forgot must not count as
/// applied.
#[test]
fn a_change_without_its_call_is_not_overtaken() {
    let mut node = open(Config::builder(id(1)), MemStorage::with_voters([id(1)]));
    node.campaign().unwrap();
    driven(&mut node);
    let change = MembershipChange::of([MemberChange::AddLearner(id(2))]);
    node.propose_conf_change("", change.clone()).unwrap();
    while let Some(ready) = node.ready().unwrap() {
        crate::common::nodes::write(&mut node, &ready);
        node.advance(ready).unwrap();
    }
    node.propose("", "x").unwrap();
    let refused = node.drive(&mut Recorder::default());
    assert_eq!(refused, Err(DriveError::ChangeOutstanding));
    node.apply_conf_change(&change).unwrap();
    driven(&mut node);
    assert_eq!(node.last_applied(), node.last_log().index);
}

/// The node is stopped after a snapshot was stored, and before it was restored.
#[test]
fn the_snapshot_of_the_log_is_restored_at_the_start() {
    let mut node = open(settings(2), disk(3, &[]));
    node.step(message(1, 2, 1, append((0, 0), &[1], 1)))
        .unwrap();
    assert_eq!(driven(&mut node).applied.len(), 1);
    let body = almadia::Body::InstallSnapshot(Box::new(snapshot((1, 5), 4)));
    node.step(message(1, 2, 1, body)).unwrap();
    let mut recorder = Recorder {
        fails_at: "restore",
        ..Recorder::default()
    };
    node.drive(&mut recorder).expect_err("the node is stopped");
    let log = node.into_storage();
    let mut node = open(settings(2).applied(state_at(LogId::new(1, 1))), log);
    node.tick().unwrap();
    node.step(message(1, 2, 1, append((1, 5), &[1], 6)))
        .unwrap();
    let recorder = driven(&mut node);
    assert_eq!(recorder.calls[0], "restore");
    assert_eq!(recorder.applied.len(), 1);
    assert_eq!(node.last_applied(), index(6));
    assert!(node.membership().is_voter(id(4)));
    // It is not restored again.
    node.step(message(1, 2, 1, append((1, 6), &[1], 7)))
        .unwrap();
    assert!(!driven(&mut node).calls.contains(&"restore"));
}

/// A log that was compacted as far as `keep_log_from` allows can be opened after a crash at any
/// time.
#[test]
fn drive_does_not_halt_for_a_snapshot_that_it_can_restore() {
    let log = MemStorage::with_snapshot(snapshot((1, 10), 3));
    let mut node = open(settings(1).applied(state_at(LogId::ZERO)), log);
    assert_eq!(driven(&mut node).calls, ["restore"]);
    assert!(node.ready().unwrap().is_none());
}

#[test]
fn a_log_that_was_compacted_as_allowed_can_be_opened() {
    /// Compacts whenever it may, and notes what a crash would leave.
    #[derive(Default)]
    struct Compacting {
        state: Recorder,
        /// What is on the disk for certain: writes that are not synced are lost.
        durable: MemStorage,
        compacted: usize,
    }
    impl Duties<MemStorage> for Compacting {
        fn send(&mut self, messages: &mut Vec<Message>) {
            messages.clear();
        }
        fn persist(
            &mut self,
            disk: &mut MemStorage,
            write: LogWrite<'_>,
        ) -> Result<(), StorageError> {
            let must_sync = write.must_sync;
            disk.write(write)?;
            if must_sync {
                self.durable = disk.clone();
            }
            Ok(())
        }
        fn restore(&mut self, _: &mut MemStorage, _: &Snapshot) -> Result<(), StorageError> {
            Ok(())
        }
        fn apply(
            &mut self,
            disk: &mut MemStorage,
            committed: &Committed<'_>,
            membership: Option<&ConfState>,
        ) -> Result<(), StorageError> {
            self.state.apply(disk, committed, membership)
        }
        fn answer_read(&mut self, _: ReadState) {}
        fn create_snapshot(&mut self, _: &mut MemStorage, _: Snapshot) {}
        fn keep_log_from(&mut self, disk: &mut MemStorage, first_needed: LogIndex) {
            let index = LogIndex(first_needed.0 - 1);
            for log in [disk, &mut self.durable] {
                if index >= log.first_index().unwrap() {
                    let term = log.term(index).unwrap();
                    log.save_snapshot(snapshot((term.0, index.0), 1)).unwrap();
                    log.compact(index).unwrap();
                    self.compacted += 1;
                }
            }
        }
    }
    let mut node = open(Config::builder(id(1)), MemStorage::with_voters([id(1)]));
    let mut duties = Compacting::default();
    node.campaign().unwrap();
    for _ in 0..10 {
        node.drive(&mut duties).unwrap();
        let applied = duties.state.applied.last().unwrap().id;
        let applied =
            almadia::Applied::from_parts(applied, ConfState::of_voters([id(1)]), &duties.durable);
        let settings = Config::builder(id(1)).applied(applied.unwrap());
        RawNode::new(settings.build().unwrap(), duties.durable.clone()).unwrap();
        node.propose("", "x").unwrap();
    }
    assert!(duties.compacted > 10, "{} times", duties.compacted);
}

#[test]
fn an_outstanding_ready_is_not_overtaken() {
    let mut node = open(Config::builder(id(1)), MemStorage::with_voters([id(1)]));
    node.campaign().unwrap();
    let ready = take(&mut node);
    let before = node.clone();
    let refused = node.drive(&mut Recorder::default());
    assert_eq!(refused, Err(DriveError::ReadyOutstanding));
    assert_eq!(node, before);
    assert!(node.ready().unwrap().is_none());
    let without_work = node.drive(&mut Recorder::default());
    assert_eq!(without_work, Err(DriveError::ReadyOutstanding));
    crate::common::nodes::write(&mut node, &ready);
    node.advance(ready).unwrap();
    node.propose("", "x").unwrap();
    assert_eq!(driven(&mut node).applied.len(), 2);
}

#[test]
fn the_run_loop_learns_that_a_snapshot_is_wanted_and_how_a_transfer_ends() {
    let mut node = leader(1, 3, &[1]);
    crate::common::nodes::tell(&mut node, 2, 2, crate::common::nodes::accepted(2));
    node.storage_mut()
        .save_snapshot(snapshot((2, 2), 3))
        .unwrap();
    node.storage_mut().compact(index(2)).unwrap();
    let change = MembershipChange::of([MemberChange::AddLearner(id(4))]);
    node.propose_conf_change("", change).unwrap();
    driven(&mut node);
    node.step(message(2, 1, 2, crate::common::nodes::accepted(3)))
        .unwrap();
    driven(&mut node);
    node.step(message(4, 1, 2, crate::common::nodes::rejected(3, (0, 0))))
        .unwrap();
    let wanted = driven(&mut node).wanted.expect("there is no suitable one");
    assert_eq!(wanted.last_included, LogId::new(2, 3));
    assert_eq!(wanted.conf_state, node.membership().to_conf_state());
    node.transfer_leader(id(2)).unwrap();
    driven(&mut node);
    node.step(message(3, 1, 9, crate::common::nodes::heartbeat(0)))
        .unwrap();
    assert_eq!(driven(&mut node).transfers.len(), 1);
}

/// The node was stopped between storing and restoring a snapshot, and receives a newer one before
/// anything else.
#[test]
fn a_newer_snapshot_replaces_one_that_was_not_restored() {
    let mut node = open(settings(2), disk(3, &[]));
    let install = |last| {
        let snapshot = Box::new(snapshot(last, 3));
        message(1, 2, 1, Body::InstallSnapshot(snapshot))
    };
    node.step(install((1, 5))).unwrap();
    let mut stops = Recorder {
        fails_at: "restore",
        ..Recorder::default()
    };
    node.drive(&mut stops).unwrap_err();

    let mut node = open(settings(2), node.into_storage());
    node.step(install((1, 9))).unwrap();
    let mut recorder = Recorder::default();
    node.drive(&mut recorder).unwrap();
    assert_eq!(recorder.calls, ["persist", "send", "restore"]);
    assert_eq!(node.last_applied(), index(9));
}

/// `ready` has handed out a snapshot that was stored and not restored.
#[test]
fn a_snapshot_of_a_ready_must_be_restored_first() {
    let mut node = open(settings(2), disk(3, &[]));
    let install = Body::InstallSnapshot(Box::new(snapshot((1, 5), 3)));
    node.step(message(1, 2, 1, install)).unwrap();
    let ready = take(&mut node);
    crate::common::nodes::write(&mut node, &ready);
    node.persisted(ready.number).unwrap();
    let mut recorder = Recorder::default();
    assert_eq!(node.drive(&mut recorder), Err(DriveError::ReadyOutstanding));
    node.applied(index(5)).unwrap();
    node.drive(&mut recorder).unwrap();
}

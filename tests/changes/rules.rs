//! The rules for commit indexes and membership changes, on single nodes (Deviations D12 and D13).

use almadia::{
    AppendEntriesResponse, Body, Entry, LogId, MemStorage, Payload, ProposeError, RequestVote, Term,
};

use super::add;
use crate::common::nodes::*;

/// A log with a command, a change and another command. None of them is committed.
fn log_with_change() -> MemStorage {
    let mut storage = disk(3, &[1]);
    let change = Entry {
        payload: Payload::Change(add(&[4]).into()),
        ..entry(1, 2)
    };
    storage
        .append(almadia::Entries::from(vec![change, entry(1, 3)]))
        .unwrap();
    storage
}

#[test]
fn a_change_is_applied_only_after_its_commit_is_durable() {
    for early in [0, 10] {
        let mut node = open(
            settings(2).max_apply_unpersisted_entries(early),
            log_with_change(),
        );
        node.step(message(1, 2, 1, heartbeat(3))).unwrap();
        let ready = take(&mut node);
        assert_eq!(ready.applies_to(), Some(index(1)));
        assert_eq!(ready.committed_entries.iter().flatten().count(), 1);
        assert!(ready.must_sync && !node.has_ready());
        persist(&mut node, &ready);
        assert_eq!(take(&mut node).applies_to(), Some(index(3)));
    }
}

#[test]
fn a_commit_index_without_an_fsync_is_written_again_for_a_change() {
    let mut node = open(
        settings(2).max_committed_bytes_per_ready(1),
        log_with_change(),
    );
    node.step(message(1, 2, 1, heartbeat(3))).unwrap();
    let first = take(&mut node);
    assert!(!first.must_sync);
    node.advance(first).unwrap();
    let second = take(&mut node);
    assert!(second.must_sync && second.applies_to().is_none());
    assert_eq!(second.hard_state, Some(hard_state(1, None, 3)));
}

#[test]
fn a_change_waits_for_the_commit_index_although_the_state_machine_is_ahead() {
    let ahead = settings(2)
        .max_apply_unpersisted_entries(10)
        .applied(state_at(LogId::new(1, 2)));
    let mut node = open(ahead, disk(3, &[1]));
    tell(&mut node, 1, 1, append((1, 1), &[1], 1));
    elect(&mut node);
    assert_eq!(
        node.propose_conf_change("", add(&[5])),
        Err(ProposeError::ChangePending)
    );
    tell(&mut node, 3, 2, accepted(3));
    assert!(node.propose_conf_change("", add(&[5])).is_ok());
}

#[test]
fn an_older_entry_is_applied_only_after_the_term_of_its_commit_is_durable() {
    let mut node = follower(2, 3, &[1]);
    node.step(message(1, 2, 3, append((1, 1), &[], 1))).unwrap();
    let ready = take(&mut node);
    assert_eq!(ready.applies_to(), None);
    persist(&mut node, &ready);
    assert_eq!(take(&mut node).applies_to(), Some(index(1)));
}

fn request_with_commit(commit: u64) -> RequestVote {
    RequestVote {
        commit: LogId::new(1, commit),
        ..candidacy((3, 9))
    }
}

#[test]
fn a_commit_index_from_a_later_term_comes_only_with_that_term() {
    let mut node = open(settings(2), log_with_change());
    tell(&mut node, 1, 4, Body::PreVote(request_with_commit(1)));
    assert_eq!(node.hard_state(), hard_state(1, None, 0));
    tell(&mut node, 1, 4, Body::PreVote(request_with_commit(2)));
    assert_eq!(node.hard_state(), hard_state(3, None, 2));

    // The leader of term 2 lacks these entries.
    let mut node = open(settings(2).applied(applied(&node)), node.into_storage());
    let answers = tell(&mut node, 3, 2, append((0, 0), &[2], 0)).messages;
    assert_eq!(
        answers[0].body.as_response(),
        Some(AppendEntriesResponse::TermOutdated)
    );
    assert_eq!(stored_terms(&node), [1, 1, 1]);
}

#[test]
fn a_follower_with_a_live_leader_takes_no_commit_index_from_a_later_term() {
    for request in [Body::PreVote, Body::RequestVote] {
        let mut node = open(settings(2).check_quorum(true), log_with_change());
        tell(&mut node, 3, 1, heartbeat(0));
        tell(&mut node, 1, 4, request(request_with_commit(2)));
        assert_eq!(
            (node.current_term(), node.commit_index()),
            (Term(1), index(0))
        );
    }
}

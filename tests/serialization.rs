//! The form in which ids, log positions, the hard state and memberships are written with serde.
//!
//! Owns the JSON form, which is part of the public API, and the round trip through a binary format.

use std::fmt::Debug;

use almadia::{
    Bytes, ChangeForm, ConfState, HardState, LogId, LogIndex, MemberChange, MembershipChange,
    NodeId, Term, Transition,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

fn id(number: u64) -> NodeId {
    NodeId::new(number).expect("not zero")
}

/// Asserts that the value is written as this JSON text, and that it is read again from the text
/// and from a binary format.
#[track_caller]
fn assert_form<T: Serialize + DeserializeOwned + PartialEq + Debug>(value: &T, json: &str) {
    assert_eq!(serde_json::to_string(value).expect("JSON"), json);
    assert_eq!(&serde_json::from_str::<T>(json).expect("a value"), value);
    let binary = postcard::to_allocvec(value).expect("bytes");
    assert_eq!(
        &postcard::from_bytes::<T>(&binary).expect("a value"),
        value,
        "{binary:?}"
    );
}

#[test]
fn ids_and_positions_are_numbers() {
    assert_form(&id(7), "7");
    assert_form(&id(u64::MAX), "18446744073709551615");
    assert_form(&Term(3), "3");
    assert_form(&LogIndex(17), "17");
    assert_form(&LogId::new(3, 17), r#"{"term":3,"index":17}"#);
}

#[test]
fn a_position_is_stored_with_its_members() {
    let members = ConfState::of_voters([id(1)]);
    let text = serde_json::to_string(&members).expect("JSON");
    let applied = almadia::Applied::from_parts_unchecked(LogId::new(3, 17), members);
    let json = format!(r#"{{"id":{{"term":3,"index":17}},"conf_state":{text}}}"#);
    assert_form(&applied, &json);
}

#[test]
fn node_id_zero_is_rejected() {
    let error = serde_json::from_str::<NodeId>("0").expect_err("zero is not an id");
    assert!(error.to_string().contains("must not be 0"), "{error}");
    let state = r#"{"current_term":3,"voted_for":0,"commit_index":17}"#;
    serde_json::from_str::<HardState>(state).expect_err("nor is it a vote");
    serde_json::from_str::<ConfState>(r#"{"voters":[1,0]}"#).expect_err("nor is it a voter");
    postcard::from_bytes::<NodeId>(&[0]).expect_err("in any format");
}

#[test]
fn a_hard_state_has_named_fields() {
    let mut state = HardState {
        current_term: Term(3),
        voted_for: Some(id(2)),
        commit_index: LogIndex(17),
    };
    assert_form(
        &state,
        r#"{"current_term":3,"voted_for":2,"commit_index":17}"#,
    );
    state.voted_for = None;
    assert_form(
        &state,
        r#"{"current_term":3,"voted_for":null,"commit_index":17}"#,
    );
}

#[test]
fn a_configuration_has_named_lists() {
    let joint = ConfState {
        voters: vec![id(1), id(2)],
        learners: vec![id(4)],
        voters_outgoing: vec![id(1), id(3)],
        learners_next: vec![id(3)],
        auto_leave: true,
    };
    assert_form(
        &joint,
        r#"{"voters":[1,2],"learners":[4],"voters_outgoing":[1,3],"learners_next":[3],"auto_leave":true}"#,
    );
    let short: ConfState = serde_json::from_str(r#"{"voters":[1,2,3]}"#).expect("enough");
    assert_eq!(short, ConfState::of_voters([1, 2, 3].map(id)));
}

#[test]
fn a_change_names_what_happens_to_each_member() {
    let change = MembershipChange {
        changes: vec![
            MemberChange::AddVoter(id(4)),
            MemberChange::AddLearner(id(5)),
            MemberChange::Remove(id(1)),
            MemberChange::Nothing,
        ],
        transition: Transition::Explicit,
        context: Bytes::from_static(b"\x00rack 7\xff"),
        form: ChangeForm::V1 { id: 9 },
    };
    assert_form(
        &change,
        r#"{"changes":[{"add_voter":4},{"add_learner":5},{"remove":1},"nothing"],"transition":"explicit","context":"007261636b2037ff","form":{"v1":{"id":9}}}"#,
    );
    assert_form(
        &MembershipChange::leave_joint(),
        r#"{"changes":[],"transition":"auto","context":"","form":"v2"}"#,
    );
    assert_form(&Transition::Implicit, r#""implicit""#);
    let short: MembershipChange =
        serde_json::from_str(r#"{"changes":[{"add_voter":4}]}"#).expect("enough");
    assert_eq!(short, MembershipChange::of([MemberChange::AddVoter(id(4))]));
}

#[test]
fn a_context_that_is_not_hexadecimal_is_rejected() {
    for context in ["0", "0g", "+1", "é", "00 1"] {
        let json = format!(r#"{{"changes":[],"context":"{context}"}}"#);
        let error = serde_json::from_str::<MembershipChange>(&json).expect_err(context);
        assert!(error.to_string().contains("hexadecimal"), "{error}");
    }
}

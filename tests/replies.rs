//! How the values of `Replies` end. `embedding/background.rs` checks the outcomes in a cluster.

use almadia::Outcome::{Applied, Dropped, Unknown};
use almadia::{Bytes, LogId, Outcome, Replies};

/// The term and the index of a proposal, which are also its value.
type Id = (u64, u64);

fn waiting(ids: &[Id]) -> Replies<Id, &'static str> {
    let mut replies = Replies::new();
    for &id in ids {
        replies.add_proposal(LogId::new(id.0, id.1), id);
    }
    replies
}

fn apply(replies: &mut Replies<Id, &str>, (term, index): Id) -> Vec<(Id, Outcome)> {
    replies.applied(LogId::new(term, index)).collect()
}

fn restore(replies: &mut Replies<Id, &str>, (term, index): Id) -> Vec<(Id, Outcome)> {
    replies.restored(LogId::new(term, index)).collect()
}

/// Returns the context of the read.
fn read(replies: &mut Replies<Id, &'static str>, value: &'static str) -> Bytes {
    let mut context = Bytes::new();
    let added = replies.add_read(value, |it| {
        context = it;
        Ok::<_, ()>(())
    });
    assert_eq!(added, Ok(()));
    context
}

#[test]
fn each_entry_ends_its_own_proposal_in_any_order_of_additions() {
    let mut replies = waiting(&[(1, 7), (1, 5), (1, 6)]);
    assert_eq!(apply(&mut replies, (1, 4)), []);
    for index in 5..=7 {
        assert!(!replies.is_empty());
        assert_eq!(apply(&mut replies, (1, index)), [((1, index), Applied)]);
    }
    assert!(replies.is_empty());
}

#[test]
fn the_first_entry_of_a_new_term_drops_all_that_it_has_replaced() {
    let mut replies = waiting(&[(1, 5), (1, 6), (1, 9)]);
    assert_eq!(apply(&mut replies, (1, 5)), [((1, 5), Applied)]);
    let dropped = [((1, 6), Dropped), ((1, 9), Dropped)];
    assert_eq!(apply(&mut replies, (2, 6)), dropped);
}

#[test]
fn the_later_of_two_proposals_with_one_index_can_win() {
    let mut replies = waiting(&[(1, 5), (3, 5)]);
    let ended = [((1, 5), Dropped), ((3, 5), Applied)];
    assert_eq!(apply(&mut replies, (3, 5)), ended);
}

/// As in Figure 8 of the Raft paper, a leader of term 4 commits the entries of term 1.
#[test]
fn the_earlier_of_two_proposals_with_one_index_can_win() {
    let mut replies = waiting(&[(1, 5), (3, 5), (3, 6), (3, 7)]);
    assert_eq!(apply(&mut replies, (1, 5)), [((1, 5), Applied)]);
    assert_eq!(apply(&mut replies, (1, 6)), []);
    let dropped = [5, 6, 7].map(|index| ((3, index), Dropped));
    assert_eq!(apply(&mut replies, (4, 7)), dropped);
}

#[test]
fn a_snapshot_makes_unknown_only_what_it_may_contain() {
    let mut replies = waiting(&[(1, 5), (1, 8), (1, 9), (2, 8), (2, 9), (3, 6)]);
    let ended = [
        ((1, 5), Unknown),
        ((1, 8), Dropped),
        ((1, 9), Dropped),
        ((2, 8), Unknown),
    ];
    assert_eq!(restore(&mut replies, (2, 8)), ended);
    assert_eq!(apply(&mut replies, (2, 9)), [((2, 9), Applied)]);
    assert_eq!(restore(&mut replies, (4, 20)), [((3, 6), Dropped)]);
}

#[test]
fn a_proposal_whose_entry_the_table_has_missed_is_not_dropped() {
    let mut replies = waiting(&[(1, 6)]);
    assert_eq!(apply(&mut replies, (1, 5)), []);
    assert_eq!(apply(&mut replies, (1, 7)), [((1, 6), Unknown)]);
    replies.add_proposal(LogId::new(1, 7), (1, 7));
    assert_eq!(apply(&mut replies, (1, 8)), [((1, 7), Unknown)]);
}

#[test]
fn each_read_ends_once_in_any_order() {
    let mut replies = waiting(&[]);
    let [first, second] = ["first", "second"].map(|it| read(&mut replies, it));
    let refused = replies.add_read("refused", |_| Err("no leader"));
    assert_eq!(refused, Err(("refused", "no leader")));
    assert_eq!(replies.take_read(b"foreign"), None);
    assert_eq!(replies.take_read(&second), Some("second"));
    assert_eq!(replies.take_read(&second), None);
    assert_eq!(replies.take_read(&first), Some("first"));
    assert!(replies.is_empty());
}

#[test]
fn close_returns_all_values_and_no_context_is_used_again() {
    let mut replies = waiting(&[(1, 5), (2, 5)]);
    let old = read(&mut replies, "old");
    let (proposals, reads) = replies.close();
    assert!(replies.is_empty());
    assert_eq!(Vec::from_iter(proposals), [(1, 5), (2, 5)]);
    assert_eq!(Vec::from_iter(reads), ["old"]);
    read(&mut replies, "new");
    assert_eq!(replies.take_read(&old), None);
    assert_eq!(apply(&mut replies, (2, 5)), []);
}

#[test]
fn retain_forgets_only_the_callers_that_have_left() {
    let mut replies = waiting(&[(1, 5), (1, 6)]);
    let [left, stays] = ["left", "stays"].map(|it| read(&mut replies, it));
    replies.retain(|it| it.1 == 6, |it| *it == "stays");
    replies.shrink_to_fit();
    assert_eq!(apply(&mut replies, (1, 5)), []);
    assert_eq!(apply(&mut replies, (1, 6)), [((1, 6), Applied)]);
    assert_eq!(replies.take_read(&left), None);
    assert_eq!(replies.take_read(&stays), Some("stays"));
}

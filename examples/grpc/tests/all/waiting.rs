//! The replies in cases that a run with real processes reaches only by chance.

use almadia::{LogId, LogIndex, ReadDropped, ReadState};
use grpc_store::rpc::{Outcome, Reply};
use grpc_store::state::State;
use grpc_store::waiting::Waiting;
use tokio::sync::oneshot::{Receiver, channel};

fn propose(waiting: &mut Waiting, term: u64, index: u64) -> Receiver<Reply> {
    let (caller, reply) = channel();
    waiting.add_proposal(LogId::new(term, index), caller);
    reply
}

fn outcome(reply: &mut Receiver<Reply>) -> Option<Outcome> {
    reply.try_recv().ok().map(|it| it.outcome())
}

#[test]
fn only_one_of_two_proposals_with_the_same_index_succeeds() {
    use Outcome::{Done, Retry};
    for (term, expected) in [
        (1, [Some(Done), None, None]),
        (3, [Some(Retry), Some(Retry), Some(Done)]),
    ] {
        let mut waiting = Waiting::default();
        let mut replies = [(1, 5), (1, 6), (3, 5)].map(|it| propose(&mut waiting, it.0, it.1));
        waiting.entry_applied(LogId::new(term, 5), &Reply::done(None));
        assert_eq!(replies.each_mut().map(outcome), expected);
    }
}

#[test]
fn a_proposal_that_a_snapshot_covers_is_unknown() {
    let mut waiting = Waiting::default();
    let mut replies = [5, 6].map(|index| propose(&mut waiting, 1, index));
    waiting.snapshot_restored(LogId::new(1, 5));
    waiting.entry_applied(LogId::new(1, 6), &Reply::done(None));
    assert_eq!(
        replies.each_mut().map(outcome),
        [Outcome::Unknown, Outcome::Done].map(Some)
    );
}

#[test]
fn a_dropped_read_can_be_retried() {
    let results = [
        (Ok(LogIndex(7)), Outcome::Done),
        (Err(ReadDropped::TimedOut), Outcome::Retry),
    ];
    for (result, expected) in results {
        let (mut waiting, (caller, mut reply)) = (Waiting::default(), channel());
        let context = waiting.next_context();
        waiting.add_read(context.clone(), "key".into(), caller);
        let read = ReadState {
            context,
            outcome: result,
        };
        waiting.answer_read(&read, &State::default());
        assert_eq!(outcome(&mut reply), Some(expected));
    }
}

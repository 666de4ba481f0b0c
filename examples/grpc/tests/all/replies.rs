//! The replies in cases that a run with real processes reaches only by chance.

use almadia::Outcome::{Applied, Dropped, Unknown};
use almadia::{LogIndex, ReadDropped};
use grpc_store::rpc::{Outcome, Reply};

#[test]
fn only_a_dropped_proposal_can_be_retried() {
    let replies = [Applied, Dropped, Unknown].map(|it| Reply::done(None).if_applied(it));
    let expected = [Outcome::Done, Outcome::Retry, Outcome::Unknown];
    assert_eq!(replies.map(|it| it.outcome()), expected);
}

#[test]
fn a_dropped_read_can_be_retried() {
    let replies = [Ok(LogIndex(7)), Err(ReadDropped::TimedOut)].map(|it| Reply::of_read(it, None));
    assert_eq!(
        replies.map(|it| it.outcome()),
        [Outcome::Done, Outcome::Retry]
    );
}

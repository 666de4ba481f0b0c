//! The queries with which subscribers read the feed of a placed group. They travel like those of
//! users, after a byte with which no other query begins.

use std::any::Any;

use bytes::Bytes;

use super::Placeable;
use super::kinds::{FEED, encode_answer, encode_question};
use crate::feed::{Batch, BatchRequest, Feed, Position};
use crate::machine::Progress;
use crate::service::reading;

/// The second byte of a query. A `BatchRequest` follows, and the answer is a `Batch`.
const BATCH: u8 = 1;
/// An optional question of the user follows, and the answer is a [`Located`] one. It is
/// `None` until the feed has begun.
const LOCATED: u8 = 2;

/// The term and the position of a state, and its answer if there was a question. The list has at
/// most one element, because the format cannot tell `Some(())` from `None`.
pub(crate) type Located<A> = (u64, Position, Vec<A>);

pub(crate) fn encode_batch_request<M: Feed>(
    request: &BatchRequest<M::Filter>,
) -> Result<Bytes, String> {
    encode_question(&[FEED, BATCH], request)
}

pub(crate) fn encode_located_query<M: Placeable>(
    question: Option<M::Question>,
) -> Result<Bytes, String> {
    encode_question(&[FEED, LOCATED], &Vec::from_iter(question))
}

/// Answers an optional question together with the place of the state in its feed.
pub(crate) fn locate<M: Placeable>(
    machine: &M,
    progress: Progress,
    question: Option<M::Question>,
) -> Located<M::Answer> {
    let answer = question.map(|it| machine.answer(it));
    (
        progress.term,
        Position::of(progress),
        Vec::from_iter(answer),
    )
}

/// The `ReadFeed` for the type `M`.
pub(crate) fn read_feed<M: Feed + Placeable + 'static>(
    machine: &dyn Any,
    progress: Progress,
    query: &[u8],
) -> Result<Bytes, String> {
    let machine: &M = machine.downcast_ref().expect("the kind has opened it");
    match query {
        [BATCH, request @ ..] => {
            let batch = Batch::read(machine, progress, &reading::query(request)?);
            encode_answer(&batch.map_err(|it| it.to_string())?)
        }
        [LOCATED, question @ ..] => {
            let question = reading::query::<Vec<_>>(question)?.pop();
            encode_answer(&(machine.has_begun()).then(|| locate(machine, progress, question)))
        }
        _ => Err("the leader does not know this request of a feed. Upgrade it".to_owned()),
    }
}

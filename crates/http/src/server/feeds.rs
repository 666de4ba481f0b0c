//! The feeds of groups, without their types, and the text of their events.

use std::any::Any;
use std::io::Write as _;
use std::sync::Arc;

use almadia_host::{Cursor, Feed, Placeable, Placed, Served, Service, ServiceHandle, Subscription};
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};

use super::events::{Pending, write_data};
use super::format::{Encoded, Format};
use super::gate::Gate;
use crate::error::{Error, ErrorKind};

/// The size of a batch that is part of the memory of its connection.
pub(super) const SMALL_BATCH_BYTES: usize = 16 << 10;
/// A subscriber that is behind gets batches of up to this size, while the server has spare memory.
const MAX_BATCH_BYTES: usize = 1 << 20;
/// The text of a batch has at most about this many times its size.
pub(super) const TEXT_FACTOR: usize = 4;

pub(super) type Batches = BoxStream<'static, Result<Batch, Error>>;

/// Server-sent events. Each has its cursor as its id. A cursor that has moved without an event
/// becomes an id without data, which a browser only remembers.
pub(super) struct Batch {
    text: Bytes,
    /// The id of each of these messages, and its place in the text.
    messages: Vec<(Cursor, usize)>,
    pub(super) end: Cursor,
}

impl Batch {
    /// Returns the messages after a cursor, or the last one if there is none.
    pub(super) fn text_after(&self, cursor: Cursor) -> Bytes {
        let seen = self.messages.partition_point(|it| it.0 <= cursor);
        let first = self.messages.get(seen).or(self.messages.last());
        self.text.slice(first.map_or(0, |it| it.1)..)
    }

    pub(super) fn size_bytes(&self) -> usize {
        size_of::<Self>() + self.text.len() + size_of_val(&*self.messages)
    }
}

pub(super) trait GroupFeed: Send + Sync {
    fn ready(&self) -> Pending<'_, ()>;
    fn cursor(&self) -> Pending<'_, Cursor>;
    fn query<'a>(&'a self, question: &'a Encoded) -> Pending<'a, (Vec<u8>, Cursor)>;
    /// Returns the batches of events. The first one does not wait for an event.
    fn subscribe<'a>(
        &'a self,
        filter: &'a Encoded,
        after: Cursor,
        gate: &'a Arc<Gate>,
    ) -> Pending<'a, Batches>;
}

/// Returns the feed of a handle, if that has the right type.
pub(super) type FindFeed = fn(&dyn Any) -> Option<Box<dyn GroupFeed>>;

pub(super) fn find_feed<S>(handle: &dyn Any) -> Option<Box<dyn GroupFeed>>
where
    S: Service + Placeable<Question: Send, Answer: Send> + Feed,
{
    match handle.downcast_ref::<Placed<Served<S>>>() {
        Some(placed) => Some(Box::new(placed.clone())),
        None => Some(Box::new(handle.downcast_ref::<ServiceHandle<S>>()?.clone())),
    }
}

/// Names the filter in the error of its decoder.
fn of_filter(error: Error) -> Error {
    if error.kind() != ErrorKind::Invalid {
        return error;
    }
    Error::invalid(format!(
        "the filter is missing or invalid: {error}. In JSON, a string needs quotes"
    ))
}

/// Both handles have methods with these names.
macro_rules! group_feed {
    ($handle:ty) => {
        impl<S> GroupFeed for $handle
        where
            S: Service + Placeable<Question: Send, Answer: Send> + Feed,
        {
            fn ready(&self) -> Pending<'_, ()> {
                Box::pin(async { Ok(Self::ready(self).await?) })
            }

            fn cursor(&self) -> Pending<'_, Cursor> {
                Box::pin(async { Ok(Self::cursor(self).await?) })
            }

            fn query<'a>(&'a self, question: &'a Encoded) -> Pending<'a, (Vec<u8>, Cursor)> {
                Box::pin(async {
                    let (decoded, _memory) = question.decode().await?;
                    let (answer, cursor) = self.query_with_cursor(decoded).await?;
                    Ok((question.format.encode_equal(&answer)?, cursor))
                })
            }

            fn subscribe<'a>(
                &'a self,
                filter: &'a Encoded,
                after: Cursor,
                gate: &'a Arc<Gate>,
            ) -> Pending<'a, Batches> {
                Box::pin(async move {
                    let decoded = filter.decode().await.map_err(of_filter)?.0;
                    let reader = Reader {
                        subscription: Self::subscribe(self, decoded, after),
                        format: filter.format,
                        gate: Arc::clone(gate),
                        wanted_bytes: SMALL_BATCH_BYTES,
                    };
                    let next = |mut it: Reader<S>| async { Some((it.next().await, it)) };
                    Ok(stream::unfold(reader, next).boxed())
                })
            }
        }
    };
}

group_feed!(Placed<Served<S>>);
group_feed!(ServiceHandle<S>);

struct Reader<S: Service + Feed> {
    subscription: Subscription<Served<S>>,
    format: Format,
    gate: Arc<Gate>,
    wanted_bytes: usize,
}

impl<S: Service + Placeable + Feed> Reader<S> {
    async fn next(&mut self) -> Result<Batch, Error> {
        let memory = &self.gate.memory;
        let larger = (2 * self.wanted_bytes).min(MAX_BATCH_BYTES);
        let is_behind = self.subscription.is_behind();
        let spare = is_behind
            .then(|| memory.spare(TEXT_FACTOR * larger))
            .flatten();
        self.wanted_bytes = spare.as_ref().map_or(SMALL_BATCH_BYTES, |_| larger);
        let events = self.subscription.next_batch(self.wanted_bytes).await?;
        let (mut text, end) = (Vec::new(), self.subscription.cursor());
        let mut messages = Vec::with_capacity(events.len() + 1);
        for (cursor, event) in &events {
            messages.push((*cursor, text.len()));
            drop(writeln!(text, "id: {cursor}"));
            write_data(self.format, self.format.encode_equal(event)?, &mut text);
        }
        if events.last().is_none_or(|it| it.0 != end) {
            messages.push((end, text.len()));
            drop(writeln!(text, "id: {end}\n"));
        }
        let text = match spare {
            _ if text.len() > TEXT_FACTOR * self.wanted_bytes => memory.for_result(text)?,
            Some(spare) => spare.keep_for(text),
            None => text.into_boxed_slice().into(),
        };
        Ok(Batch {
            text,
            messages,
            end,
        })
    }
}

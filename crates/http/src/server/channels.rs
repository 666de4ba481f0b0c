//! Lets the subscribers of one feed and one filter share their batches of events.
//!
//! A channel has one subscription, which fetches a batch whenever a member waits at its end. It
//! keeps the text of the recent batches. Each subscriber begins with a channel of its own, and
//! moves to the leading one of its topic as soon as that has its cursor. If it falls behind, it
//! starts its own again.
//!
//! **Invariant:** a channel has each matching event between its start and its end. It keeps only
//! its last two batches, or as many bytes as its members may use for their connections.

use std::cmp::Ordering;
use std::collections::{HashMap, VecDeque};
use std::pin::pin;
use std::sync::{Arc, Weak};

use almadia_host::Cursor;
use bytes::Bytes;
use futures_util::future::{Either, select};
use futures_util::{FutureExt, StreamExt, stream};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::feeds::{Batch, Batches, GroupFeed, SMALL_BATCH_BYTES};
use super::format::{Encoded, Format};
use super::gate::Gate;
use super::refusal::Refusal;
use super::routes::caught;
use super::services::Messages;
use crate::error::Error;

/// The name of a group, and an encoded filter.
type TopicKey = (String, Format, Bytes);

/// The channel of a topic that has come furthest.
type Topic = Mutex<Weak<Channel>>;

#[derive(Default)]
pub(super) struct Topics(Mutex<HashMap<TopicKey, Weak<Topic>>>);

struct Channel {
    /// Each member has a clone. The task of the channel ends with the last one.
    recent: watch::Receiver<Recent>,
    demand: Arc<Notify>,
}

struct Recent {
    start: Cursor,
    batches: VecDeque<Batch>,
    bytes: usize,
    /// What follows the last batch.
    error: Option<Error>,
}

struct Subscriber {
    feed: Box<dyn GroupFeed>,
    filter: Arc<Encoded>,
    gate: Arc<Gate>,
    topic: Arc<Topic>,
    channel: Arc<Channel>,
    recent: watch::Receiver<Recent>,
    cursor: Cursor,
    /// Whether its own channel has checked the cursor against a current state.
    has_begun: bool,
}

impl Recent {
    fn end(&self) -> Cursor {
        self.batches.back().map_or(self.start, |it| it.end)
    }

    /// Returns whether a subscriber of another channel can continue here.
    fn takes(&self, cursor: Cursor) -> bool {
        let has_it = self.start <= cursor && cursor <= self.end();
        has_it && cursor.is_between_commands() && self.error.is_none()
    }

    /// Returns the text from a cursor to the end of its batch, and the cursor of that end.
    fn after(&self, cursor: Cursor) -> Option<(Bytes, Cursor)> {
        let later = self.batches.partition_point(|it| it.end <= cursor);
        let batch = self.batches.get(later)?;
        Some((batch.text_after(cursor), batch.end))
    }

    fn push(&mut self, batch: Batch, members: usize) {
        self.bytes += batch.size_bytes();
        self.batches.push_back(batch);
        while self.bytes > members * SMALL_BATCH_BYTES && self.batches.len() > members.min(2) {
            if let Some(oldest) = self.batches.pop_front() {
                (self.start, self.bytes) = (oldest.end, self.bytes - oldest.size_bytes());
            }
        }
    }
}

impl Channel {
    fn start(mut batches: Batches, start: Cursor) -> Arc<Self> {
        let (sender, recent) = watch::channel(Recent {
            start,
            batches: VecDeque::new(),
            bytes: 0,
            error: None,
        });
        let demand = Arc::new(Notify::new());
        let wanted = Arc::clone(&demand);
        tokio::spawn(async move {
            while sender.borrow().error.is_none() {
                let next = caught(async {
                    wanted.notified().await;
                    let next = batches.next().await;
                    next.unwrap_or_else(|| Err(Refusal::Stopping.error()))
                });
                let next = match select(pin!(next), pin!(sender.closed())).await {
                    Either::Left((next, _)) => next,
                    Either::Right(_) => return,
                };
                // This batch also answers the members that have asked meanwhile.
                wanted.notified().now_or_never();
                let members = sender.receiver_count().saturating_sub(1).max(1);
                sender.send_modify(|recent| match next {
                    Ok(batch) => recent.push(batch, members),
                    Err(error) => recent.error = Some(error),
                });
            }
        });
        Arc::new(Self { recent, demand })
    }
}

impl Topics {
    /// Returns a message for each batch of events. The first one does not wait for an event.
    pub(super) async fn subscribe(
        &self,
        (name, feed): (&str, Box<dyn GroupFeed>),
        filter: &Arc<Encoded>,
        cursor: Cursor,
        gate: &Arc<Gate>,
    ) -> Result<Messages, Error> {
        let channel = Channel::start(feed.subscribe(filter, cursor, gate).await?, cursor);
        let subscriber = Subscriber {
            feed,
            filter: Arc::clone(filter),
            gate: Arc::clone(gate),
            topic: self.find((name.to_owned(), filter.format, filter.bytes.clone())),
            recent: channel.recent.clone(),
            channel,
            cursor,
            has_begun: false,
        };
        let next = |mut it: Subscriber| async { Some((it.next().await, it)) };
        Ok(stream::unfold(subscriber, next).boxed())
    }

    fn find(&self, key: TopicKey) -> Arc<Topic> {
        let mut all = self.0.lock();
        if all.len() == all.capacity() {
            all.retain(|_, it| it.strong_count() > 0);
            let room = all.len();
            all.reserve(room);
        }
        let known = all.entry(key).or_default();
        let topic = known.upgrade().unwrap_or_default();
        *known = Arc::downgrade(&topic);
        topic
    }
}

impl Subscriber {
    async fn next(&mut self) -> Result<Bytes, Error> {
        loop {
            if self.has_begun {
                self.join_leader();
            }
            let is_left_behind = {
                let recent = self.recent.borrow_and_update();
                let is_left_behind = self.cursor < recent.start;
                if let Some((text, end)) = recent.after(self.cursor).filter(|_| !is_left_behind) {
                    (self.cursor, self.has_begun) = (end, true);
                    return Ok(text);
                } else if let Some(first) = recent.batches.back().filter(|_| !self.has_begun) {
                    self.has_begun = true;
                    return Ok(first.text_after(self.cursor));
                } else if let Some(error) = recent.error.as_ref().filter(|_| !is_left_behind) {
                    return Err(error.clone());
                }
                is_left_behind
            };
            if is_left_behind {
                let batches = self.feed.subscribe(&self.filter, self.cursor, &self.gate);
                self.enter(Channel::start(batches.await?, self.cursor));
                continue;
            }
            self.channel.demand.notify_one();
            let changed = self.recent.changed().await;
            changed.map_err(|_| Refusal::Stopping.error())?;
        }
    }

    fn enter(&mut self, channel: Arc<Channel>) {
        (self.recent, self.channel) = (channel.recent.clone(), channel);
    }

    /// Moves to the leading channel if that has the cursor. If it lags, the own one takes its place.
    fn join_leader(&mut self) {
        let mut topic = self.topic.lock();
        if topic.as_ptr() == Arc::as_ptr(&self.channel) {
            return;
        }
        let Some(leader) = topic.upgrade() else {
            *topic = Arc::downgrade(&self.channel);
            return;
        };
        let recent = leader.recent.borrow();
        let takes_it = recent.takes(self.cursor);
        // The cursors of different histories have no order.
        if recent.error.is_some()
            || recent
                .end()
                .partial_cmp(&self.cursor)
                .is_none_or(Ordering::is_lt)
        {
            *topic = Arc::downgrade(&self.channel);
        }
        drop((recent, topic));
        if takes_it {
            self.enter(leader);
        }
    }
}

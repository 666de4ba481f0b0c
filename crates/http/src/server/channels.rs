//! Lets the subscribers of one feed and one filter share their batches of events.
//!
//! A channel has one subscription, which fetches a batch whenever a member waits at its end. It
//! keeps the text of the recent batches. Each subscriber begins with a channel of its own, and
//! moves to the leading one of its topic as soon as that has its cursor. If it falls behind, it
//! starts its own again.
//!
//! **Invariant:** a channel has each matching event between its start and its end. It keeps
//! batches only for a moment, and beyond the last two only within a share of the memory of its
//! members.

use std::cmp::Ordering;
use std::collections::{HashMap, VecDeque};
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use almadia_host::Cursor;
use bytes::Bytes;
use futures_util::future::select;
use futures_util::{FutureExt, StreamExt, stream};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use super::events::{Messages, next_in};
use super::feeds::{Batch, Batches, GroupFeed, SMALL_BATCH_BYTES, TEXT_FACTOR};
use super::format::{Encoded, Format};
use super::gate::Gate;
use super::refusal::Refusal;
use super::routes::caught;
use crate::error::Error;

/// A channel without a new batch for this time drops the earlier ones.
const KEEP_TIME: Duration = Duration::from_secs(1);
/// A channel keeps at most this fraction of the memory for requests, because its large batches
/// count there.
const MEMORY_SHARE: usize = 64;

/// The name of a group, and an encoded filter.
type TopicKey = (String, Format, Bytes);

#[derive(Clone, Default)]
pub(super) struct Topics(Arc<Mutex<HashMap<TopicKey, Weak<Topic>>>>);

struct Topic {
    all: Topics,
    key: TopicKey,
    /// The channel that has come furthest.
    leader: Mutex<Weak<Channel>>,
}

impl Drop for Topic {
    fn drop(&mut self) {
        let mut all = self.all.0.lock();
        if all.get(&self.key).is_some_and(|it| it.strong_count() == 0) {
            all.remove(&self.key);
        }
    }
}

struct Channel {
    /// Each member has a clone. The task of the channel ends with the last one.
    recent: watch::Receiver<Recent>,
    demand: Arc<Notify>,
}

struct Recent {
    start: Cursor,
    batches: VecDeque<Batch>,
    bytes: usize,
    has_dropped: bool,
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

    /// Returns the first batch that ends after a cursor.
    fn after(&self, cursor: Cursor) -> Option<&Batch> {
        let later = self.batches.partition_point(|it| it.end <= cursor);
        self.batches.get(later)
    }

    /// Drops the batches beyond `max_bytes`, but keeps this number of them.
    fn trim(&mut self, max_bytes: usize, kept: usize) {
        while self.bytes > max_bytes && self.batches.len() > kept {
            if let Some(oldest) = self.batches.pop_front() {
                (self.start, self.bytes) = (oldest.end, self.bytes - oldest.size_bytes());
                self.has_dropped = true;
            }
        }
    }
}

/// Fetches a batch for each demand, until the first error.
async fn fetch(mut batches: Batches, sender: &watch::Sender<Recent>, demand: &Notify, max: usize) {
    // The channel itself has a receiver too.
    let members = || sender.receiver_count().saturating_sub(1).max(1);
    // A member notices this when it reads again, so it needs no wake-up.
    let trim = |max_bytes| {
        sender.send_if_modified(|recent| {
            recent.trim(max_bytes, 0);
            false
        })
    };
    loop {
        let mut next = pin!(caught(async {
            demand.notified().await;
            if members() == 1 {
                trim(SMALL_BATCH_BYTES * TEXT_FACTOR);
            }
            next_in(&mut batches).await
        }));
        let next = match timeout(KEEP_TIME, &mut next).await {
            Ok(next) => next,
            Err(_) => {
                trim(0);
                next.await
            }
        };
        let batch = match next {
            Ok(batch) => batch,
            Err(error) => return sender.send_modify(|it| it.error = Some(error)),
        };
        // This batch also answers the members that have asked meanwhile.
        demand.notified().now_or_never();
        let members = members();
        sender.send_modify(|recent| {
            recent.bytes += batch.size_bytes();
            recent.batches.push_back(batch);
            recent.trim(max.min(members * SMALL_BATCH_BYTES), members.min(2));
        });
    }
}

impl Channel {
    fn start(batches: Batches, start: Cursor, gate: &Gate) -> Arc<Self> {
        let (sender, recent) = watch::channel(Recent {
            start,
            batches: VecDeque::new(),
            bytes: 0,
            has_dropped: false,
            error: None,
        });
        let demand = Arc::new(Notify::new());
        let (wanted, max_bytes) = (Arc::clone(&demand), gate.limits.memory_bytes / MEMORY_SHARE);
        tokio::spawn(async move {
            let work = fetch(batches, &sender, &wanted, max_bytes);
            select(pin!(work), pin!(sender.closed())).await;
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
        let channel = Channel::start(feed.subscribe(filter, cursor, gate).await?, cursor, gate);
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
        if let Some(topic) = all.get(&key).and_then(Weak::upgrade) {
            return topic;
        }
        let topic = Arc::new(Topic {
            all: self.clone(),
            key: key.clone(),
            leader: Mutex::default(),
        });
        all.insert(key, Arc::downgrade(&topic));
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
                let lacks_first = !self.has_begun && recent.has_dropped;
                let is_left_behind = self.cursor < recent.start || lacks_first;
                if !is_left_behind {
                    // The first batch is sent even if it has not moved the cursor.
                    let first = recent.batches.front().filter(|_| !self.has_begun);
                    if let Some(batch) = first.or_else(|| recent.after(self.cursor)) {
                        let text = batch.text_after(self.cursor);
                        (self.cursor, self.has_begun) = (batch.end, true);
                        return Ok(text);
                    }
                    recent.error.clone().map_or(Ok(()), Err)?;
                }
                is_left_behind
            };
            if is_left_behind {
                let batches = self.feed.subscribe(&self.filter, self.cursor, &self.gate);
                self.enter(Channel::start(batches.await?, self.cursor, &self.gate));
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
        let mut topic = self.topic.leader.lock();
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

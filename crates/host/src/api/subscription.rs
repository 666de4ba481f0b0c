//! Subscriptions to feeds, and the calls that return cursors.

use std::collections::VecDeque;
use std::fmt;
use std::pin::pin;
use std::sync::atomic::Ordering::Relaxed;

use thiserror::Error;

use super::client::PlacementResult;
use super::placed::Placed;
use super::replicated::Replicated;
use super::timeout::within;
use super::watch::{WatchedGroup, watch_error};
use super::{Host, HostBuilder};
use crate::error::ReadError;
use crate::feed::{Batch, BatchEnd, BatchRequest, Cursor, Feed, Position};
use crate::log::GroupId;
use crate::machine::{Machine, guarded};
use crate::placement::feeds::{
    Located, encode_batch_request, encode_located_query, locate, read_feed,
};
use crate::placement::kinds::encode_answer;
use crate::placement::{Placeable, PlacementError, ReadRequest};
use crate::runtime::block_on;
use crate::service::{ClusterEra, History, digest_of, reading};

/// The size of the batches that [`Subscription::next`] fetches.
const BATCH_BYTES: usize = 1 << 20;
/// A batch of this size certainly fits into an answer.
const MAX_BATCH_BYTES: usize = 4 << 20;

/// Why a [`Subscription`] has returned no event.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum FeedError {
    /// The group has dropped events that follow the cursor.
    #[error(
        "the group has dropped events that follow this cursor. Read the state again, and continue with its cursor"
    )]
    TooOld,
    /// The cursor belongs to another [`History`].
    #[error(
        "this cursor belongs to another group, or to the time before a restore or a recovery. Read the state again, and continue with its cursor"
    )]
    OtherHistory,
    /// The group has split after the cursor. The subscriber first gets the events before the split,
    /// unless the leader has restarted or moved since, or the group has split again. Rarely, a
    /// split that was given up has this effect too.
    #[error(
        "a split of the group has ended the feed of this cursor. Read the states of both parts, and continue with their cursors"
    )]
    Split,
    /// The group cannot be read, or the timeout of the handle has passed. The subscription can
    /// continue, unless its host has stopped or its group is deleted. A later group with the same
    /// name needs another handle.
    #[error(transparent)]
    Group(#[from] PlacementError),
}

impl FeedError {
    /// Returns whether the feed cannot continue at its cursor. Then read the state again with
    /// `query_with_cursor`, and subscribe with the new cursor.
    #[must_use]
    pub const fn ends_feed(&self) -> bool {
        matches!(self, Self::TooOld | Self::OtherHistory | Self::Split)
    }
}

/// Delivers each event of a [`Feed`] once and in order. [`Placed::subscribe`] and
/// [`Replicated::subscribe`] return it.
///
/// It follows its group across moves and failovers. It fetches events only while you wait for them,
/// so a slow subscriber delays no write, and keeps at most one batch in memory.
///
/// It waits silently while its group has no leader. To distinguish that from an idle group, call
/// `cursor` on a handle of the group that has a timeout.
#[must_use = "no event is fetched before `next`"]
pub struct Subscription<M: Feed> {
    group: WatchedGroup<M>,
    history: History,
    /// The request for the batch after the fetched events.
    request: BatchRequest<M::Filter>,
    /// The last recovery of the group, after a batch has shown that the history is right.
    recovery: Option<u64>,
    is_behind: bool,
    fetched: VecDeque<(Cursor, M::Event)>,
    cursor: Cursor,
}

impl<M: Feed> fmt::Debug for Subscription<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Subscription")
            .field("group", &self.group)
            .field("cursor", &self.cursor)
            .finish_non_exhaustive()
    }
}

impl Host {
    /// Returns the history of a state of a group whose last entry has this term. Call this after
    /// you have read that state, because this host knows of a recovery before it reaches its result.
    fn history(&self, group: GroupId, term: u64) -> History {
        History::of(ClusterEra(self.published.era.load(Relaxed)), group, term)
    }

    fn cursor<A>(&self, group: GroupId, located: Located<A>) -> (Option<A>, Cursor) {
        let (term, position, mut answer) = located;
        let history = self.history(group, term);
        (answer.pop(), Cursor { history, position })
    }
}

impl HostBuilder {
    /// Lets callers [subscribe](Placed::subscribe) to the placed groups of all
    /// [kinds](Self::kind) with the state machine `M`. For a service, that is `Served<S>`.
    pub fn feed<M: Machine + Placeable + Feed>(mut self) -> Self {
        self.kinds.add_feed::<M>(read_feed::<M>);
        self
    }
}

impl<M: Machine + Placeable + Feed> Subscription<M> {
    fn new(group: WatchedGroup<M>, filter: M::Filter, cursor: Cursor) -> Self {
        Self {
            group,
            history: cursor.history,
            request: BatchRequest {
                after: cursor.position,
                max_bytes: BATCH_BYTES,
                filter,
            },
            recovery: None,
            is_behind: false,
            fetched: VecDeque::new(),
            cursor,
        }
    }

    /// Waits for the next event that matches the filter. Returns it with the cursor after it.
    ///
    /// You can drop the future without losing an event. The timeout of the handle applies to each
    /// call.
    ///
    /// # Errors
    ///
    /// If the feed cannot continue at the cursor, or with the errors of
    /// [`Watch::next`](crate::Watch::next).
    pub async fn next(&mut self) -> Result<(Cursor, M::Event), FeedError> {
        if let Some(event) = self.take_fetched() {
            return Ok(event);
        }
        let timeout = self.group.timeout();
        let next = async {
            loop {
                self.fetch(BATCH_BYTES).await?;
                if let Some(event) = self.take_fetched() {
                    return Ok(event);
                }
            }
        };
        within(timeout, pin!(next), PlacementError::TimedOut.into()).await
    }

    /// Like [`next`](Self::next), but blocks the thread. Use this in programs without `async`.
    ///
    /// # Errors
    ///
    /// The same errors as [`next`](Self::next).
    pub fn next_blocking(&mut self) -> Result<(Cursor, M::Event), FeedError> {
        block_on(self.next())
    }

    /// Like [`next`](Self::next), but returns all available events, as far as their encodings fit
    /// into `max_bytes` and into 4 MiB. A larger event comes alone.
    ///
    /// The list can be empty. The first call only checks the cursor if no event is available. A
    /// later one can have moved the [`cursor`](Self::cursor) past events that do not match.
    ///
    /// # Errors
    ///
    /// The same errors as [`next`](Self::next).
    pub async fn next_batch(
        &mut self,
        max_bytes: usize,
    ) -> Result<Vec<(Cursor, M::Event)>, FeedError> {
        if self.fetched.is_empty() {
            self.fetch(max_bytes.min(MAX_BATCH_BYTES)).await?;
        }
        self.cursor.position = self.request.after;
        Ok(std::mem::take(&mut self.fetched).into())
    }

    /// Returns the cursor from which another subscription would continue this one. It also passes
    /// the events that do not match, so it stays usable for longer than that of the last event.
    #[must_use]
    pub const fn cursor(&self) -> Cursor {
        self.cursor
    }

    /// Returns whether the group had further events that did not fit into the last batch.
    #[must_use]
    pub const fn is_behind(&self) -> bool {
        self.is_behind
    }

    fn take_fetched(&mut self) -> Option<(Cursor, M::Event)> {
        let event = self.fetched.pop_front();
        self.cursor.position = match &event {
            Some((cursor, _)) if !self.fetched.is_empty() => cursor.position,
            Some(_) | None => self.request.after,
        };
        event
    }

    /// Waits for the next batch, and keeps its events.
    async fn fetch(&mut self, max_bytes: usize) -> Result<(), FeedError> {
        self.request.max_bytes = max_bytes;
        let unchanged = self
            .recovery
            .map(|it| Batch::unchanged(it, self.request.after));
        let (batch, history) = match &self.group {
            WatchedGroup::Placed(group) => group.next_batch(&self.request, unchanged).await,
            WatchedGroup::Local(group) => group.next_batch(&self.request, unchanged).await,
        }?;
        let end = match batch.end {
            _ if history != self.history => return Err(FeedError::OtherHistory),
            // The first batch comes from a current state, so the group has not made this cursor.
            BatchEnd::Unreached => return Err(FeedError::OtherHistory),
            BatchEnd::TooOld => return Err(FeedError::TooOld),
            BatchEnd::Split => return Err(FeedError::Split),
            BatchEnd::Current(end) | BatchEnd::Full(end) => end,
        };
        self.is_behind = matches!(batch.end, BatchEnd::Full(_));
        (self.recovery, self.request.after) = (Some(batch.recovery), end);
        self.fetched.reserve_exact(batch.events.len());
        let mut events = batch.events.into_iter().peekable();
        while let Some((Position(index, seen), event)) = events.next() {
            // After its last event, a cursor no longer needs the command, which may be dropped.
            let position = match events.peek().map_or(end, |it| it.0) {
                Position(next, _) if next > index => Position(index + 1, 0),
                Position(..) => Position(index, seen + 1),
            };
            self.fetched
                .push_back((Cursor { history, position }, event));
        }
        Ok(())
    }
}

impl<M: Machine + Placeable + Feed> Placed<M> {
    /// Returns a subscription to the events that follow `cursor` and match `filter`. The leader
    /// applies the filter. All hosts need [`HostBuilder::feed`].
    pub fn subscribe(&self, filter: M::Filter, cursor: Cursor) -> Subscription<M> {
        Subscription::new(WatchedGroup::Placed(self.clone()), filter, cursor)
    }

    /// Like [`query`](Self::query), but also returns the cursor of the state that has answered. A
    /// subscription from there gets exactly the later events. During an upgrade, the call can
    /// [wait for the new version](Feed::FIRST_VERSION).
    ///
    /// # Errors
    ///
    /// The same errors as [`query`](Self::query). Also if the leader lacks [`HostBuilder::feed`].
    pub async fn query_with_cursor(
        &self,
        question: M::Question,
    ) -> Result<(M::Answer, Cursor), PlacementError> {
        let (answer, cursor) = self.locate(Some(question)).await?;
        let missing = || PlacementError::Machine("the leader has sent no answer".to_owned());
        Ok((answer.ok_or_else(missing)?, cursor))
    }

    /// Returns the cursor after the events of all writes that had returned before this call.
    ///
    /// # Errors
    ///
    /// The same errors as [`query_with_cursor`](Self::query_with_cursor).
    pub async fn cursor(&self) -> Result<Cursor, PlacementError> {
        Ok(self.locate(None).await?.1)
    }

    async fn locate(
        &self,
        question: Option<M::Question>,
    ) -> PlacementResult<(Option<M::Answer>, Cursor)> {
        let query = encode_located_query::<M>(question).map_err(PlacementError::Machine)?;
        let mut request = ReadRequest::Query(query.clone());
        loop {
            let answer = self.ask_as_user(request).await?;
            match reading::reply(&answer).map_err(PlacementError::Machine)? {
                Some(located) => return Ok(self.client.host.cursor(self.id, located)),
                None => request = ReadRequest::Watch(query.clone(), Some(digest_of(&answer))),
            }
        }
    }

    /// Watches a batch on the leader until it differs from `unchanged`.
    async fn next_batch(
        &self,
        request: &BatchRequest<M::Filter>,
        unchanged: Option<Batch<M::Event>>,
    ) -> PlacementResult<(Batch<M::Event>, History)> {
        let query = encode_batch_request::<M>(request).map_err(PlacementError::Machine)?;
        let seen = unchanged.and_then(|it| Some(digest_of(&encode_answer(&it).ok()?)));
        let answer = self.ask_as_user(ReadRequest::Watch(query, seen)).await?;
        let batch: Batch<_> = reading::reply(&answer).map_err(PlacementError::Machine)?;
        let history = self.client.host.history(self.id, batch.recovery);
        Ok((batch, history))
    }
}

impl<M: Machine + Placeable + Feed> Replicated<M> {
    /// Returns a subscription to the events that follow `cursor` and match `filter`. It reads the
    /// replica on this host, and so gets no events while this host is cut off.
    pub fn subscribe(&self, filter: M::Filter, cursor: Cursor) -> Subscription<M> {
        Subscription::new(WatchedGroup::Local(self.clone()), filter, cursor)
    }

    /// Like [`query`](Self::query), but also returns the cursor of the state that has answered. A
    /// subscription from there gets exactly the later events. During an upgrade, the call can
    /// [wait for the new version](Feed::FIRST_VERSION).
    ///
    /// # Errors
    ///
    /// The same errors as [`read`](Self::read).
    pub async fn query_with_cursor(
        &self,
        question: M::Question,
    ) -> Result<(M::Answer, Cursor), ReadError> {
        let (answer, cursor) = self.locate(Some(question)).await?;
        Ok((answer.ok_or(ReadError::STOPPED)?, cursor))
    }

    /// Returns the cursor after the events of all writes that had returned before this call.
    ///
    /// # Errors
    ///
    /// The same errors as [`read`](Self::read).
    pub async fn cursor(&self) -> Result<Cursor, ReadError> {
        Ok(self.locate(None).await?.1)
    }

    async fn locate(
        &self,
        mut question: Option<M::Question>,
    ) -> Result<(Option<M::Answer>, Cursor), ReadError> {
        let needs_read = true;
        let read = self.wait_for_replica(needs_read, |it| {
            let machine = it.machine();
            (machine.has_begun()).then(|| locate(machine, it.progress(), question.take()))
        });
        Ok(self.host.cursor(self.group_id(), read.await?))
    }

    /// Watches a batch on this host until it differs from `unchanged`. Only the first batch needs a
    /// current state, to check the history. A replica that lags just delivers later ones late.
    async fn next_batch(
        &self,
        request: &BatchRequest<M::Filter>,
        unchanged: Option<Batch<M::Event>>,
    ) -> PlacementResult<(Batch<M::Event>, History)> {
        let changed = self.wait_for_replica(unchanged.is_none(), |it| {
            let batch = guarded(|| Batch::read(it.machine(), it.progress(), request));
            let is_known = batch
                .as_ref()
                .is_ok_and(|it| Some(it) == unchanged.as_ref());
            (!is_known).then_some(batch)
        });
        let batch = changed.await.map_err(watch_error)?;
        let batch = batch.map_err(|it| PlacementError::Machine(it.to_string()))?;
        let history = self.host.history(self.group_id(), batch.recovery);
        Ok((batch, history))
    }
}

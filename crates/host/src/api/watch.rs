//! Queries and watches.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;

use super::client::PlacementResult;
use super::placed::Placed;
use super::replicated::Replicated;
use crate::error::ReadError;
use crate::machine::{Machine, guarded};
use crate::placement::kinds::answer_of;
use crate::placement::{Placeable, PlacementError, ReadRequest, decode_answer, encode_query};
use crate::runtime::block_on;
use crate::service::digest_of;

/// Delivers the answer to a query whenever it changes. [`Placed::watch`] and [`Replicated::watch`]
/// return it.
///
/// A watch costs nothing while its group is idle, and keeps no answers for a slow caller: each call
/// of [`next`](Self::next) returns the current one. So it can miss an answer that lasts only for a
/// moment. A [`Feed`](crate::Feed) delivers every change.
///
/// ```no_run
/// # async fn follow<M: almadia_host::Machine + almadia_host::Placeable<Question = (), Answer = i64>>(
/// #     account: almadia_host::Placed<M>,
/// # ) -> Result<(), almadia_host::PlacementError> {
/// let mut balance = account.watch(());
/// loop {
///     println!("{}", balance.next().await?);
/// }
/// # }
/// ```
#[must_use = "nothing is watched before `next`"]
#[doc(alias = "long_poll")]
pub struct Watch<M> {
    group: WatchedGroup<M>,
    query: Result<Bytes, String>,
    /// The digest of the last answer.
    seen: Option<u64>,
}

pub(super) enum WatchedGroup<M> {
    Placed(Placed<M>),
    Local(Replicated<M>),
}

impl<M> WatchedGroup<M> {
    pub(super) const fn timeout(&self) -> Option<Duration> {
        match self {
            Self::Placed(group) => group.client.timeout,
            Self::Local(group) => group.timeout,
        }
    }
}

impl<M> fmt::Debug for WatchedGroup<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Placed(group) => group.fmt(f),
            Self::Local(group) => group.fmt(f),
        }
    }
}

impl<M> fmt::Debug for Watch<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watch")
            .field("group", &self.group)
            .finish_non_exhaustive()
    }
}

/// Returns the error of a watch whose group is not placed.
pub(super) fn watch_error(error: ReadError) -> PlacementError {
    if error.is_timed_out() {
        PlacementError::TimedOut
    } else {
        PlacementError::Read(error)
    }
}

impl<M: Machine + Placeable> Watch<M> {
    /// Encodes the query once. If it is too large or cannot be encoded, each call of `next` returns
    /// that error.
    fn new(group: WatchedGroup<M>, question: &M::Question) -> Self {
        Self {
            group,
            query: encode_query::<M>(question),
            seen: None,
        }
    }

    /// Returns the answer as soon as its encoding differs from that of the last one. The first call
    /// does not wait for a change. The order of maps and of hash sets does not count.
    ///
    /// The state contains every command whose write had returned on any host before this call, and
    /// is never older than that of the last answer. Only a recovery can take it back. The watch
    /// follows its group across moves and failovers.
    ///
    /// You can drop the future, and can call again after an error. The timeout of the handle
    /// applies to each call.
    ///
    /// # Errors
    ///
    /// The same errors as [`Placed::query`], or [`PlacementError::Read`] for a group that is not
    /// placed. [`PlacementError::Stopped`] also means that this host cannot find the leader,
    /// because its catalog is outdated.
    pub async fn next(&mut self) -> Result<M::Answer, PlacementError> {
        let query = self.query.clone().map_err(PlacementError::Machine)?;
        let answer = match &self.group {
            WatchedGroup::Placed(group) => {
                group
                    .ask_as_user(ReadRequest::Watch(query, self.seen))
                    .await
            }
            WatchedGroup::Local(group) => group.next_answer(&query, self.seen).await,
        }?;
        self.seen = Some(digest_of(&answer));
        decode_answer::<M>(&answer).map_err(PlacementError::Machine)
    }

    /// Like [`next`](Self::next), but blocks the thread. Use this in programs without `async`.
    ///
    /// # Errors
    ///
    /// The same errors as [`next`](Self::next).
    pub fn next_blocking(&mut self) -> Result<M::Answer, PlacementError> {
        block_on(self.next())
    }
}

impl<M: Machine + Placeable> Placed<M> {
    /// Returns a watch for the [answer](Placeable::answer) to a query.
    pub fn watch(&self, question: M::Question) -> Watch<M> {
        Watch::new(WatchedGroup::Placed(self.clone()), &question)
    }
}

impl<M: Machine + Placeable> Replicated<M> {
    /// Returns the [answer](Placeable::answer) of the state machine. This is a [`read`](Self::read)
    /// with a typed query.
    ///
    /// # Errors
    ///
    /// The same errors as [`read`](Self::read).
    pub async fn query(&self, question: M::Question) -> Result<M::Answer, ReadError> {
        self.read(|it| it.answer(question)).await
    }

    /// Like [`query`](Self::query), but blocks the thread. Use this in programs without `async`.
    ///
    /// # Errors
    ///
    /// The same errors as [`read`](Self::read).
    pub fn query_blocking(&self, question: M::Question) -> Result<M::Answer, ReadError> {
        block_on(self.query(question))
    }

    /// Returns a watch for the [answer](Placeable::answer) to a query. It asks the replica on this
    /// host.
    pub fn watch(&self, question: M::Question) -> Watch<M> {
        Watch::new(WatchedGroup::Local(self.clone()), &question)
    }

    /// Waits until the answer to an encoded query has another digest than `seen`, and returns it.
    /// Without `seen`, returns the first answer.
    async fn next_answer(&self, query: &[u8], seen: Option<u64>) -> PlacementResult<Bytes> {
        let changed = self.wait_until(|machine| {
            // An error or a panic ends the wait, like a new answer.
            let answer = guarded(|| Ok(answer_of(machine, query)));
            let answer = answer.unwrap_or_else(|panic| Err(panic.to_string()));
            let is_known = answer.as_ref().is_ok_and(|it| Some(digest_of(it)) == seen);
            (!is_known).then_some(answer)
        });
        let answer = changed.await.map_err(watch_error)?;
        answer.map_err(PlacementError::Machine)
    }
}

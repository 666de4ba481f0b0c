//! A subscription that continues on another host by itself.

use std::fmt;

use almadia_host::{Cursor, Feed, Placeable};
use bytes::Bytes;
use hyper::Method;

use super::connection::{Request, read_all};
use super::events::{Events, Message};
use super::{RemoteGroup, decode, encode};
use crate::error::{Error, ErrorKind};
use crate::protocol::CURSOR;

/// Delivers each event of a feed once and in order. [`RemoteGroup::subscribe`] returns it.
///
/// After the failure of a host, it continues at its cursor on another one. It notices a host that
/// has vanished without a sign after 75 seconds.
#[must_use = "no event is fetched before `next`"]
pub struct RemoteSubscription<S> {
    group: RemoteGroup<S>,
    filter: Result<Bytes, Error>,
    events: Option<Events>,
    cursor: Cursor,
}

impl<S> fmt::Debug for RemoteSubscription<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RemoteSubscription")
            .field("group", &self.group)
            .field("cursor", &self.cursor)
            .finish_non_exhaustive()
    }
}

fn cursor_in(text: Option<&[u8]>) -> Result<Cursor, Error> {
    let cursor = text.and_then(|it| std::str::from_utf8(it).ok()?.parse().ok());
    cursor.ok_or_else(|| Error::new(ErrorKind::Failed, "the host has sent no cursor"))
}

impl<S: Feed> RemoteSubscription<S> {
    /// Waits for the next event that matches the filter. Returns it with the cursor after it.
    ///
    /// You can drop the future without losing an event, and can call again after an error.
    ///
    /// # Errors
    ///
    /// The same errors as [`RemoteGroup::query`]. The timeout applies only while the subscription
    /// has no host. After an error that [ends the feed](Error::ends_feed), read the state again
    /// with [`RemoteGroup::query_with_cursor`].
    pub async fn next(&mut self) -> Result<(Cursor, S::Event), Error> {
        loop {
            let (filter, cursor) = (self.filter.as_ref().map_err(Error::clone)?, self.cursor);
            let request = || self.group.request(&format!("feed?after={cursor}"), filter);
            let Message { id, data } =
                Events::follow(&mut self.events, &self.group, request).await?;
            let event = data.map(decode).transpose();
            match cursor_in(Some(id)).and_then(|it| Ok((it, event?))) {
                Ok((cursor, event)) => {
                    self.cursor = cursor;
                    if let Some(event) = event {
                        return Ok((cursor, event));
                    }
                }
                // The next call must not skip this event.
                Err(error) => {
                    self.events = None;
                    return Err(error);
                }
            }
        }
    }

    /// Returns the cursor from which another subscription would continue this one.
    #[must_use]
    pub const fn cursor(&self) -> Cursor {
        self.cursor
    }
}

impl<S: Placeable + Feed> RemoteGroup<S> {
    /// Returns a subscription to the events that follow `cursor` and match `filter`.
    pub fn subscribe(&self, filter: S::Filter, cursor: Cursor) -> RemoteSubscription<S> {
        RemoteSubscription {
            group: self.clone(),
            filter: encode(&filter),
            events: None,
            cursor,
        }
    }

    /// Like [`query`](Self::query), but also returns the cursor of the state that has answered. A
    /// subscription from there gets exactly the later events.
    ///
    /// # Errors
    ///
    /// The same errors as [`query`](Self::query). Also if the server offers no feed for the group.
    pub async fn query_with_cursor(
        &self,
        question: S::Question,
    ) -> Result<(S::Answer, Cursor), Error> {
        let body = encode(&question)?;
        let result = self.client.persist(&self.path, |at, _| {
            let request = self.request("query?with_cursor=true", &body);
            async move {
                let response = self.client.0.connector.send(at, request).await?;
                let cursor = cursor_in(response.headers().get(CURSOR).map(|it| it.as_bytes()))?;
                Ok((read_all(response).await?, cursor))
            }
        });
        let (answer, cursor) = result.await.map_err(Error::unapplied)?;
        Ok((decode(&answer)?, cursor))
    }

    /// Returns the cursor after the events of all calls that had returned before this one.
    ///
    /// # Errors
    ///
    /// The same errors as [`query_with_cursor`](Self::query_with_cursor).
    pub async fn cursor(&self) -> Result<Cursor, Error> {
        let text = self.client.persist(&self.path, |at, _| {
            let request = Request::new(Method::GET, format!("{}/cursor", self.path));
            async move { read_all(self.client.0.connector.send(at, request).await?).await }
        });
        cursor_in(Some(&text.await.map_err(Error::unapplied)?))
    }
}

//! A watch that changes to another host by itself.

use std::fmt;

use almadia_host::Placeable;
use bytes::Bytes;

use super::events::Events;
use super::{RemoteGroup, decode};
use crate::error::Error;

/// Delivers the answer to a query whenever it changes. [`RemoteGroup::watch`] returns it.
///
/// Like a [`Watch`](almadia_host::Watch), it never goes back in time, and can miss an answer that
/// lasts only for a moment. It notices a host that has vanished without a sign after 75 seconds.
#[must_use = "nothing is watched before `next`"]
pub struct RemoteWatch<S> {
    group: RemoteGroup<S>,
    question: Result<Bytes, Error>,
    events: Option<Events>,
    last: Option<Vec<u8>>,
}

impl<S> fmt::Debug for RemoteWatch<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("RemoteWatch").field(&self.group).finish()
    }
}

impl<S: Placeable> RemoteWatch<S> {
    pub(super) const fn new(group: RemoteGroup<S>, question: Result<Bytes, Error>) -> Self {
        Self {
            group,
            question,
            events: None,
            last: None,
        }
    }

    /// Returns the answer as soon as it differs from the last one. The first call does not wait for
    /// a change.
    ///
    /// You can drop the future, and can call again after an error.
    ///
    /// # Errors
    ///
    /// The same errors as [`RemoteGroup::query`]. The timeout applies only while the watch has no
    /// host.
    pub async fn next(&mut self) -> Result<S::Answer, Error> {
        loop {
            let question = self.question.as_ref().map_err(Error::clone)?;
            let request = || self.group.request("watch", question);
            let message = Events::follow(&mut self.events, &self.group, request).await?;
            if let Some(answer) = message.data.filter(|it| self.last.as_deref() != Some(it)) {
                return decode(self.last.insert(answer.to_vec()));
            }
        }
    }
}

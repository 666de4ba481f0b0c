//! The background clients that follow feeds. They check that no event is missing, repeated or out of
//! order, and that a feed ends only for the reason in its error.
//!
//! They store their cursors under the name of the group, outside of the hosts. So a cursor also
//! meets other hosts, restored clusters, and later groups with the same name.

use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::pin;
use std::task::Poll;

use almadia_host::{Cursor, Feed, FeedError, Machine, Placeable, PlacementError, Subscription};

use super::client_memory::Subscribers;
use super::cluster::{Console, Signal, either};
use super::code::{KEPT_COMMANDS, PANIC, UNRECORDED, changes_of};
use super::history::{Bookmark, Change, Facts, History, Point};
use super::operator::{Operator, find_placed};
use super::units::{BACKGROUND_CALL, name};

struct Subscriber {
    all: Subscribers,
    history: History,
    at: usize,
    group: u64,
    /// The name of the group, and the filter.
    key: (String, u64),
}

impl Subscribers {
    /// Returns a group whose subscriber lacks an event. `commands` returns the number of the
    /// commands of a group, unless it is gone.
    pub(crate) fn find_late(&self, commands: impl Fn(u64) -> Option<u64>) -> Option<u64> {
        let all = self.0.borrow();
        let late = all.iter().find(|&(&group, &(step, seen))| {
            commands(group).is_some_and(|count| seen.is_none_or(|it| it / step != count / step))
        });
        late.map(|it| *it.0)
    }

    /// Starts the subscriber of a group on a host, unless it runs.
    pub(crate) fn start(
        &self,
        operator: &Operator,
        console: &mut Console<'_, '_>,
        (at, group): (usize, u64),
    ) {
        let placed = find_placed(operator, console, at, group);
        let local = console.handle(at, group).cloned();
        if self.0.borrow().contains_key(&group) || placed.is_none() && local.is_none() {
            return;
        }
        let known = operator.placed.known.get(&group);
        let step = [1, 1, 7][at % 3];
        self.0.borrow_mut().insert(group, (step, None));
        let subscriber = Subscriber {
            all: self.clone(),
            history: console.history(),
            at,
            group,
            key: (known.map_or(group.to_string(), |it| it.name.clone()), step),
        };
        // Both sorts of handles have methods with these names.
        macro_rules! follow {
            ($handle:expr) => {
                if let Some(handle) = $handle {
                    either!(handle, it => {
                        let query = answer_of(it.query_with_cursor(None));
                        if let Some(bookmark) = subscriber.bookmark(query).await {
                            subscriber.follow(it.subscribe(step, bookmark.cursor), bookmark).await;
                        }
                    })
                }
            };
        }
        console.call(at, (BACKGROUND_CALL, group), async move {
            match placed {
                Some(found) => follow!(found.await.ok()),
                None => follow!(local),
            }
            subscriber.all.0.borrow_mut().remove(&group);
            Signal::Nothing
        });
    }
}

/// Returns the result of a query, unless it fails. A group that is not placed answers in the task
/// of its caller, so an injected panic arrives here.
async fn answer_of<T, E>(query: impl Future<Output = Result<T, E>>) -> Option<T> {
    let mut query = pin!(query);
    poll_fn(
        |context| match catch_unwind(AssertUnwindSafe(|| query.as_mut().poll(context))) {
            Ok(progress) => progress.map(Result::ok),
            Err(panic) if panic.downcast_ref() == Some(&PANIC) => Poll::Ready(None),
            Err(panic) => resume_unwind(panic),
        },
    )
    .await
}

impl Subscriber {
    /// Returns the bookmark that any host has stored last, or else a new one from `query`.
    async fn bookmark(
        &self,
        query: impl Future<Output = Option<(Point, Cursor)>>,
    ) -> Option<Bookmark> {
        if let Some(&stored) = self.history.lock().bookmarks.get(&self.key) {
            return Some(stored);
        }
        let (point, cursor) = query.await?;
        Some(Bookmark {
            group: self.group,
            cursor,
            last: (point, 0),
        })
    }

    /// Follows a feed until the first error. Some hosts fetch one event at a time.
    async fn follow<M>(&self, mut subscription: Subscription<M>, mut bookmark: Bookmark)
    where
        M: Machine + Placeable + Feed<Event = Change>,
    {
        let max_bytes = [0, 1 << 20][self.at / 2 % 2];
        let error = loop {
            let events = match subscription.next_batch(max_bytes).await {
                Ok(events) => events,
                Err(error) => break error,
            };
            let mut facts = self.history.lock();
            if bookmark.group != self.group {
                self.report(&mut facts, "accepts the cursor of another group", bookmark);
            }
            // The stored cursor is sometimes in the middle of a command.
            facts.bookmarks.insert(self.key.clone(), bookmark);
            for (cursor, event) in events {
                if !self.is_next(&mut facts, bookmark.last, event) {
                    self.report(&mut facts, &format!("delivers {event:?}"), bookmark);
                }
                if cursor.is_between_commands() != (event.1 == 0) {
                    self.report(&mut facts, "is wrong about the end of a command", bookmark);
                }
                facts.bookmarks.insert(self.key.clone(), bookmark);
                (bookmark.cursor, bookmark.last) = (cursor, event);
                facts.events += 1;
            }
            bookmark.cursor = subscription.cursor();
            let seen = (self.key.1, Some(bookmark.last.0.count));
            self.all.0.borrow_mut().insert(self.group, seen);
        };
        let mut facts = self.history.lock();
        if !self.is_explained(&mut facts, &error, bookmark) {
            self.report(&mut facts, &format!("ends with {error:?}"), bookmark);
        }
        if !matches!(error, FeedError::Group(_)) {
            facts.bookmarks.remove(&self.key);
            facts.ended_feeds += 1;
        }
    }

    /// Returns whether an event is the first matching one after `last`.
    fn is_next(&self, facts: &mut Facts, (last, remaining): Change, event: Change) -> bool {
        if remaining > 0 {
            return event == (last, remaining - 1);
        }
        let (step, order) = (self.key.1, facts.group(self.group));
        let steps = order.steps_until(event.0).unwrap_or_default();
        let later = steps
            .iter()
            .rev()
            .take_while(|it| it.after.count > last.count);
        let numbers = Vec::from_iter(later.map(|it| it.number));
        event.0.count == (last.count / step + 1) * step
            && changes_of(event.0).next() == Some(event)
            && order.follows(event.0, last)
            && !numbers.iter().any(|it| facts.splitting.contains(it))
    }

    fn is_explained(&self, facts: &mut Facts, error: &FeedError, bookmark: Bookmark) -> bool {
        let mut groups = facts.ids().into_iter();
        match error {
            FeedError::OtherHistory if bookmark.group != self.group => true,
            // The recovery of a cluster changes the history of all groups.
            FeedError::OtherHistory => groups.any(|it| facts.group(it).has_seen_recovery()),
            FeedError::TooOld => {
                let longest = facts.group(self.group).longest();
                longest > bookmark.last.0.count + KEPT_COMMANDS as u64 - 1
            }
            FeedError::Split => !facts.splitting.is_empty(),
            FeedError::Group(PlacementError::Machine(text)) => text.contains(UNRECORDED),
            FeedError::Group(_) | _ => true,
        }
    }

    fn report(&self, facts: &mut Facts, fault: &str, bookmark: Bookmark) {
        let (group, host) = (self.group, name(self.at));
        facts.violate(format!(
            "the feed of group {group} on {host} {fault}, after {bookmark:?} with the filter {}",
            self.key.1
        ));
    }
}

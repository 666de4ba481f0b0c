//! Change feeds: the traits that a user implements, and the reading of events.
//!
//! The events are part of the state, under the indexes of their commands. So snapshots, backups and
//! moves need to know nothing about them, and a host keeps nothing for a subscriber but its watch.
//!
//! The way of an event:
//!
//! 1. `apply` stores it, usually in an [`EventLog`].
//! 2. A [`Subscription`](crate::Subscription) watches the [`Batch`] after its position, on the
//!    replica of its own host or on the leader of a placed group.
//! 3. It compares the history of that batch with the one of its [`Cursor`].

mod batch;
mod cursor;
mod event_log;

use std::io;
use std::ops::ControlFlow;

use almadia::LogIndex;
use serde::Serialize;
use serde::de::DeserializeOwned;

pub(crate) use self::batch::{Batch, BatchEnd, BatchRequest};
pub(crate) use self::cursor::Position;
pub use self::cursor::{Cursor, ParseCursorError};
pub use self::event_log::EventLog;
use crate::machine::OnDisk;
use crate::service::{Served, Service};

/// A state machine with a change feed. A [`Subscription`](crate::Subscription) delivers each of its
/// events once and in order, on any host.
///
/// A [`Service`] keeps its events in an [`EventLog`]. Other state machines implement
/// [`EventStore`]. Placed groups also need [`HostBuilder::feed`](crate::HostBuilder::feed).
///
/// To add a feed to a running service, give the field `#[serde(default)]`, and set
/// [`FIRST_VERSION`](Self::FIRST_VERSION) to the new version. Push events only if `context.version`
/// has reached it.
///
/// ```
/// use std::collections::BTreeSet;
///
/// use almadia_host::{Context, EventLog, EventStore, Feed, Host, Placeable, Service};
/// use serde::{Deserialize, Serialize};
///
/// #[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
/// struct Names {
///     all: BTreeSet<String>,
///     added: EventLog<String>,
/// }
///
/// impl Service for Names {
///     type Command = String;
///     type Reply = ();
///
///     fn apply(&mut self, name: String, context: &Context) {
///         if self.all.insert(name.clone()) {
///             self.added.push(name, context);
///         }
///     }
/// }
///
/// impl Placeable for Names {
///     type Question = ();
///     type Answer = BTreeSet<String>;
///
///     fn answer(&self, (): ()) -> BTreeSet<String> {
///         self.all.clone()
///     }
/// }
///
/// impl Feed for Names {
///     type Event = String;
///     type Filter = ();
///
///     fn events(&self) -> &dyn EventStore<String> {
///         &self.added
///     }
///
///     fn matches((): &(), _: &String) -> bool {
///         true
///     }
/// }
///
/// # tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(async {
/// # let directory = tempfile::tempdir()?;
/// let names = Host::builder(directory.path()).serve(Names::default())?;
/// names.call("oak".to_owned()).await?;
/// let (mut cache, cursor) = names.query_with_cursor(()).await?;
/// names.call("elm".to_owned()).await?;
///
/// let (_, added) = names.subscribe((), cursor).next().await?;
/// cache.insert(added);
/// assert_eq!(cache, names.query(()).await?);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// # }).unwrap();
/// ```
#[doc(alias = "cdc", alias = "changefeed")]
pub trait Feed {
    /// One change. It has the [format and the limits](Service#types) of a command.
    type Event: Clone + Serialize + DeserializeOwned + PartialEq + Send + Sync + 'static;
    /// What a subscriber wants, such as a prefix of keys. Use `()` if each one gets all events.
    type Filter: Serialize + DeserializeOwned + PartialEq + Send + Sync + 'static;

    /// The [version](Service::VERSION) of a service from which its commands have events.
    ///
    /// A call that returns a cursor waits until the group has this version, because a subscriber
    /// would miss the changes before it. The default of 0 declares nothing. Such a call then waits
    /// during each upgrade, for the version of the program. So set it to 1 if the feed has always
    /// existed. Running subscriptions do not wait.
    const FIRST_VERSION: u32 = 0;

    /// Returns the recent events.
    fn events(&self) -> &dyn EventStore<Self::Event>;

    /// Returns whether a subscriber with this filter gets an event. This runs beside the replica,
    /// while its commands wait, so it should be fast.
    fn matches(filter: &Self::Filter, event: &Self::Event) -> bool;

    /// Returns whether all further commands have their events. This is not part of the API.
    #[doc(hidden)]
    fn has_begun(&self) -> bool {
        true
    }
}

/// The recent events of a state machine, under the [indexes](crate::Command::index) of their
/// commands.
///
/// They are part of the state. So store them in the transaction of their command, and include them
/// in snapshots. Drop the oldest ones as you like, but always all events of a command together.
///
/// A [derived](crate::Replicated::derived_group) or [founded](crate::HostBuilder::found) group has
/// other indexes than its source, so let it begin without events.
pub trait EventStore<E> {
    /// Returns the index of the last event that was dropped, or zero if there is none. A subscriber
    /// that lacks this event gets [`FeedError::TooOld`](crate::FeedError::TooOld).
    ///
    /// # Errors
    ///
    /// If the disk fails. The subscriber gets the error, and can try again.
    fn last_dropped(&self) -> io::Result<LogIndex>;

    /// Calls `visit` with each event whose index is at least `first`, until it breaks. The order
    /// must be that of the indexes, and the same on all replicas.
    ///
    /// # Errors
    ///
    /// If the disk fails.
    fn scan(
        &self,
        first: LogIndex,
        visit: &mut dyn FnMut(LogIndex, &E) -> ControlFlow<()>,
    ) -> io::Result<()>;

    /// Returns whether the events from this index on are far from being dropped. Default: false.
    ///
    /// A subscriber whose filter matches none of them can then keep its old cursor. That saves a
    /// message to it after most commands.
    fn is_recent(&self, _first: LogIndex) -> bool {
        false
    }
}

macro_rules! delegate {
    ($inner:ident) => {
        type Event = $inner::Event;
        type Filter = $inner::Filter;

        fn events(&self) -> &dyn EventStore<Self::Event> {
            $inner::events(self)
        }

        fn matches(filter: &Self::Filter, event: &Self::Event) -> bool {
            $inner::matches(filter, event)
        }
    };
}

impl<S: Service + Feed> Feed for Served<S> {
    delegate!(S);

    fn has_begun(&self) -> bool {
        match S::FIRST_VERSION {
            0 => Self::has_version(self, S::VERSION),
            first => Self::has_version(self, first),
        }
    }
}

impl<M: Feed> Feed for OnDisk<M> {
    delegate!(M);
}

#[cfg(test)]
#[test]
fn the_released_bytes_stay() {
    use crate::service::Revisions;
    use crate::testing::samples;
    samples::pin_msgpack::<EventLog<bool>>("event-log");
    samples::pin_msgpack::<Revisions>("revisions");
    samples::pin_msgpack::<BatchRequest<bool>>("feed-request");
    samples::pin_msgpack::<Batch<bool>>("feed-batch");
}

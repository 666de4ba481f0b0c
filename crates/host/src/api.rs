//! The handles: what users call.
//!
//! A handle makes no Raft decisions. It runs on the caller's task, and reaches the engine in two
//! ways. It sends requests to the mailbox of the engine, each with a channel for the result. And it
//! reads the status that the engine has published, which needs no round trip. All handles share one
//! [`Host`], which stops the engine when the last of them is dropped.
//!
//! A write:
//!
//! 1. `WritePath::write` (`writing.rs`) reserves memory for the command. This is the backpressure
//!    on callers.
//! 2. `Host::ask` queues the command. The engine proposes it, and retries it under each new leader.
//! 3. The caller gets the result when the command is applied. A timeout ends only the wait, so the
//!    command may still be applied.
//!
//! A linearizable read:
//!
//! 1. `Replicated::await_read_index` asks the engine, which answers when the local replica has
//!    applied all acknowledged writes.
//! 2. The closure then runs on the caller's thread, under the lock of the state machine.
//!
//! A placed group may have no replica here. So [`Placed`] sends its writes and queries through the
//! router to the leader, and only `local.rs` reads the replica on this host.
//!
//! The calls of [`Placement`] and [`Admin`] are procedures of several steps, which `client.rs`
//! provides: bring the local copy of the catalog up to date, submit a change, and wait until the
//! catalog shows its effect. Their progress is in the replicated state, so an interrupted call can
//! be retried on any host. They count time in ticks of the engine, so that the simulator can run
//! them.

mod admin;
mod backup;
mod backup_file;
mod builder;
mod checksums;
mod client;
mod cluster_backup;
mod cluster_restore;
mod config;
mod counters;
pub(crate) mod effects;
mod fenced;
mod founding;
mod group_recovery;
mod group_restore;
mod groups;
mod health;
mod host_checks;
mod inspection;
mod keyed;
mod local;
mod members;
mod placed;
mod placement;
mod readiness;
mod recovery;
mod replicated;
mod restore;
mod service;
mod shortcuts;
mod stopwatch;
mod subscription;
mod timeout;
mod transactions;
mod waiting;
mod watch;
mod writing;

use std::any::TypeId;
use std::fmt;
use std::sync::Arc;
use std::thread::JoinHandle;

use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::sync::oneshot::{self, Receiver, Sender};

pub use self::backup::NewBackup;
pub use self::backup_file::{BackupFile, check_backup};
pub use self::builder::{HostBuilder, ListenAddress};
pub use self::cluster_backup::ClusterBackup;
pub use self::cluster_restore::ClusterRestore;
pub use self::config::Config;
pub use self::counters::register_counters;
pub use self::effects::EffectRunner;
pub use self::fenced::Fence;
pub use self::founding::FirstMember;
pub use self::health::{Finding, Health};
pub use self::inspection::{DirectorySummary, StoredGroup, inspect_directory};
pub use self::placed::Placed;
pub use self::placement::{LocalReplica, Placement};
pub use self::replicated::Replicated;
pub use self::restore::{Restore, Restored};
pub use self::service::ServiceHandle;
pub use self::subscription::{FeedError, Subscription};
pub use self::watch::Watch;
use crate::error::WriteError;
use crate::host_engine::Engine;
use crate::host_engine::event::{Call, CallerRequest, Event};
use crate::membership::{CATALOG, Features};
use crate::placement::Kinds;
use crate::runtime::connector::Connector;
use crate::runtime::mailbox::{Address, Mailbox};
use crate::service::Bounds;
use crate::status::published::Published;

/// The number of calls of [`Placement::create`] that run at the same time on one host.
const MAX_CREATIONS: usize = 2048;

/// A running host. It keeps a replica of each group in its directory, and runs the Raft nodes of
/// these replicas.
pub struct Host {
    engine: Address,
    published: Arc<Published>,
    kinds: Kinds,
    /// Limits the concurrent calls that create placed groups.
    creations: Semaphore,
    bounds: Mutex<Bounds>,
    /// Whether the first group has a state machine of the user.
    has_first_state: bool,
    /// The stored formats that `compatible_with` allows.
    allowed_formats: Features,
    connector: Option<Connector>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

/// The handle for the work of an operator. [`Replicated::admin`] returns it, and it keeps the host
/// running like any other handle.
///
/// | subject | calls |
/// |---|---|
/// | condition | [`health`](Self::health), [`status`](Self::status), [`verify_all`](Self::verify_all), [`checksums`](Self::checksums) |
/// | probes | [`is_alive`](Self::is_alive), [`can_serve`](Self::can_serve), [`ready_all`](Self::ready_all) |
/// | members | [`add_member`](Self::add_member), [`remove_member`](Self::remove_member), [`replace_member`](Self::replace_member), [`keep_voters`](Self::keep_voters) |
/// | restarts and upgrades | [`can_stop`](Self::can_stop), [`shutdown`](Self::shutdown), [`hold_version`](Self::hold_version) |
/// | disasters | [`backup`](Self::backup), [`restore`](Self::restore), [`plan_recovery`](Self::plan_recovery) |
#[derive(Clone, Debug)]
pub struct Admin {
    client: client::Client,
}

impl Host {
    /// Creates the shared handle of an engine, and the mailbox through which the engine receives
    /// its calls. `first` is the type of the state machine of the first group.
    fn of_engine(engine: &Engine, first: TypeId) -> (Self, Mailbox) {
        let mailbox = Mailbox::new();
        let host = Self {
            engine: mailbox.address(),
            published: engine.published(),
            kinds: engine.kinds(),
            creations: Semaphore::new(MAX_CREATIONS),
            bounds: Mutex::default(),
            has_first_state: first != TypeId::of::<()>(),
            allowed_formats: Features::FORMATS,
            thread: Mutex::default(),
            connector: None,
        };
        (host, mailbox)
    }

    /// Stores the thread of the runtime, which `drop` joins.
    fn set_thread(&self, thread: JoinHandle<()>) {
        *self.thread.lock() = Some(thread);
    }

    /// Fails if the caller blocks the runtime that carries the streams. The other hosts would look
    /// unavailable for as long as it waits for them.
    fn check_blocking_call(&self) -> std::io::Result<()> {
        let has_peers = self.published.hosts.lock().members.wanted.len() > 1;
        match self.connector.as_ref().filter(|_| has_peers) {
            Some(connector) => connector.check_caller().map_err(std::io::Error::other),
            None => Ok(()),
        }
    }

    /// Queues a request in the mailbox of the engine, without waiting for it.
    fn send(&self, request: CallerRequest) {
        self.engine.send(Event::Call(Call(request)));
    }

    /// Sends a request that has a result. The receiver returns an error if the host or the group
    /// stops first.
    fn ask<T>(&self, request: impl FnOnce(Sender<T>) -> CallerRequest) -> Receiver<T> {
        let (caller, result) = oneshot::channel();
        self.send(request(caller));
        result
    }

    /// Sends a request to the engine at once, and returns the future of its answer.
    fn request<T>(
        &self,
        request: impl FnOnce(Sender<Result<T, WriteError>>) -> CallerRequest,
    ) -> impl Future<Output = Result<T, WriteError>> {
        let answer = self.ask(request);
        async { answer.await.unwrap_or(Err(WriteError::Stopped)) }
    }

    /// Returns whether the application has data only in placed groups. The first group then has no
    /// state machine of the user, and the published list of the other groups on all hosts contains
    /// at most the catalog.
    fn has_only_placed_groups(&self) -> bool {
        !self.has_first_state && self.published.groups.lock().iter().all(|&id| id == CATALOG)
    }
}

impl fmt::Debug for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let replica = self.published.hosts.lock().replica;
        f.debug_struct("Host")
            .field("replica", &replica)
            .finish_non_exhaustive()
    }
}

/// Stops the host when it is dropped. Waits until all threads of the host have ended, so that its
/// directory can be opened again.
impl Drop for Host {
    fn drop(&mut self) {
        let hands_over = false;
        self.send(CallerRequest::Stop(hands_over));
        // A state machine can own the last handle. A thread of the host must not wait for its own
        // end.
        if let Some(thread) = self.thread.get_mut().take() {
            if !crate::runtime::is_host_thread() {
                drop(thread.join());
            }
        }
    }
}

//! The handles: what users call.
//!
//! `builder` collects the settings, and starts the engine and its runtime. `founding` and `recovery` add the other ways to start.
//! `replicated`, `service`, `writing`, `waiting` and `groups` pass the calls of one group to the engine, and wait for their results.
//! `placement` and `placed` do the same for placed groups, with the steps in `client`.
//! `local` reads a placed replica on this host, and `fenced` has the calls of a program that evaluates its writes on the leader.
//! `watch` follows the answer to a question, and `effects` runs the handlers of a service.
//!
//! [`Admin`] has the work of an operator. `health`, `readiness`, `host_checks` and `checksums` judge a running host, and `inspection` a stopped one.
//! `members`, `recovery`, `cluster_backup`, `restore` and `cluster_restore` run the procedures, with the files in `backup` and `backup_file`.
//! `shortcuts` offers some of these calls on the handle of a group. `counters` registers the metrics.
//!
//! A *placed* group is a shard with replicas on a few hosts. Every other group, including the first one, has a replica on each host.
//! The *catalog* is the internal group that lists the placed groups. The *engine* runs the Raft nodes, and handles send requests to it.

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
pub use self::builder::HostBuilder;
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
pub use self::watch::Watch;
use crate::error::WriteError;
use crate::host_engine::Engine;
use crate::host_engine::event::{Call, CallerRequest, Event};
use crate::membership::CATALOG;
use crate::placement::Kinds;
use crate::runtime::mailbox::{Address, Mailbox};
use crate::service::Bounds;
use crate::status::published::Published;

/// The number of calls of [`Placement::create`] that run at the same time on one host.
const MAX_CREATIONS: usize = 2048;

/// A running host. It keeps a replica of each group in its directory, and runs the Raft nodes of these replicas.
pub struct Host {
    engine: Address,
    published: Arc<Published>,
    kinds: Kinds,
    /// The turns of the calls that create placed groups.
    creations: Semaphore,
    bounds: Mutex<Bounds>,
    /// Whether the first group has a state machine of the user.
    has_first_state: bool,
    thread: Mutex<Option<JoinHandle<()>>>,
}

/// The handle for the work of an operator. [`Replicated::admin`] returns it, and it keeps the host running like any other handle.
///
/// | subject | calls |
/// |---|---|
/// | condition | [`health`](Self::health), [`status`](Self::status), [`verify_all`](Self::verify_all), [`checksums`](Self::checksums) |
/// | probes | [`is_alive`](Self::is_alive), [`can_serve`](Self::can_serve), [`ready_all`](Self::ready_all) |
/// | members | [`add_member`](Self::add_member), [`remove_member`](Self::remove_member), [`replace_member`](Self::replace_member), [`keep_voters`](Self::keep_voters) |
/// | restarts and upgrades | [`can_stop`](Self::can_stop), [`shutdown`](Self::shutdown), [`hold_version`](Self::hold_version) |
/// | disasters | [`backup`](Self::backup), [`restore`](Self::restore), [`plan_recovery`](Self::plan_recovery) |
#[derive(Clone, Debug)]
pub struct Admin(client::Client);

impl Host {
    /// Creates the shared handle of an engine, and the mailbox through which the engine receives its calls.
    /// `first` is the type of the state machine of the first group.
    fn of_engine(engine: &Engine, first: TypeId) -> (Self, Mailbox) {
        let mailbox = Mailbox::new();
        let host = Self {
            engine: mailbox.address(),
            published: engine.published(),
            kinds: engine.kinds(),
            creations: Semaphore::new(MAX_CREATIONS),
            bounds: Mutex::default(),
            has_first_state: first != TypeId::of::<()>(),
            thread: Mutex::default(),
        };
        (host, mailbox)
    }

    /// Stores the thread of the runtime, which `drop` joins.
    fn runs_on(&self, thread: JoinHandle<()>) {
        *self.thread.lock() = Some(thread);
    }

    /// Queues a request in the mailbox of the engine, without waiting for it.
    fn send(&self, request: CallerRequest) {
        self.engine.send(Event::Call(Call(request)));
    }

    /// Sends a request that has a result. The receiver returns an error if the host or the group stops first.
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

    /// Returns whether the application has data only in placed groups. The first group then has no state machine of the user, and the
    /// published list of the other groups on all hosts contains at most the catalog.
    fn has_only_placed_groups(&self) -> bool {
        !self.has_first_state && self.published.groups.lock().iter().all(|&it| it == CATALOG)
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

/// Stops the host when it is dropped. Waits until all threads of the host have ended, so that its directory can be opened again.
impl Drop for Host {
    fn drop(&mut self) {
        // `false` stops the engine without a transfer of leadership.
        self.send(CallerRequest::Stop(false));
        // A state machine can own the last handle. A thread of the host must not wait for its own end.
        let other = self
            .thread
            .get_mut()
            .take()
            .filter(|_| !crate::runtime::is_host_thread());
        drop(other.map(JoinHandle::join));
    }
}

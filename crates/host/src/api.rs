//! The handles: what users call.
//!
//! `builder` collects the settings, and starts the engine and its runtime. `founding` and `recovery` add the other ways to start.
//! `replicated`, `service`, `writing`, `waiting`, `members` and `groups` pass calls to the engine, and wait for their results.
//! `placement` and `placed` do the same for placed groups, with the steps in `client`. They decide nothing.
//! `watch` follows the answer to a question, and `effects` runs the handlers of a service.
//! `checkup` answers the questions of operators about a whole host, and `inspection` those about a stopped one.
//! `recovery`, `cluster_backup` and `cluster_restore` run the procedures for the whole cluster.

mod backup;
mod builder;
mod checkup;
mod client;
mod cluster_backup;
mod cluster_restore;
mod config;
pub(crate) mod effects;
mod founding;
mod groups;
mod inspection;
mod members;
mod placed;
mod placement;
mod readiness;
mod recovery;
mod replicated;
mod service;
mod stopwatch;
mod timeout;
mod waiting;
mod watch;
mod writing;

use std::fmt;
use std::sync::Arc;
use std::thread::JoinHandle;

use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::sync::oneshot::{self, Receiver, Sender};

pub use self::builder::HostBuilder;
pub use self::cluster_backup::{BackupFile, ClusterBackup, check_backup};
pub use self::cluster_restore::ClusterRestore;
pub use self::config::Config;
pub use self::effects::EffectRunner;
pub use self::founding::FirstMember;
pub use self::inspection::{DirectorySummary, StoredGroup, inspect_directory};
pub use self::placed::Placed;
pub use self::placement::{LocalReplica, Placement};
pub use self::replicated::Replicated;
pub use self::service::ServiceHandle;
pub use self::watch::Watch;
use crate::node::event::{Call, Event, Request};
use crate::placement::Kinds;
use crate::runtime::mailbox::Address;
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
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl Host {
    fn runs_on(&self, thread: JoinHandle<()>) {
        *self.thread.lock() = Some(thread);
    }

    fn send(&self, request: Request) {
        self.engine.send(Event::Call(Call(request)));
    }

    /// Sends a request that has a result. The receiver returns an error if the host or the group stops first.
    fn ask<T>(&self, request: impl FnOnce(Sender<T>) -> Request) -> Receiver<T> {
        let (caller, result) = oneshot::channel();
        self.send(request(caller));
        result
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
        self.send(Request::Stop(false));
        // A state machine can own the last handle. A thread of the host must not wait for its own end.
        let other = self
            .thread
            .get_mut()
            .take()
            .filter(|_| !crate::runtime::is_host_thread());
        drop(other.map(JoinHandle::join));
    }
}

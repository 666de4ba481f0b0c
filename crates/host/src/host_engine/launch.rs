//! The creation of an engine, after `cluster` has prepared its directory.

use std::sync::Arc;
use std::time::Instant;

use super::Engine;
use super::event::{Action, Event, Process};
use crate::backup::archive::Archive;
use crate::backup::restore::prepare;
use crate::cluster::{Conversation, Network, has_changes, start};
use crate::error::OpenError;
use crate::error::backup::BackupError;
use crate::files::AnyFiles;
use crate::machine::{AnyReplica, Backup, Machine, SharedReplica};
use crate::membership::{FIRST_GROUP, HostId, Plan};
use crate::settings::Settings;
use crate::storage::HostDirectory;

/// An engine that has not run yet, and the replica of its first group.
pub type Started<M> = (Engine, Arc<SharedReplica<M>>);

/// Starts a host with the data in its directory. See
/// [`HostBuilder::open`](crate::HostBuilder::open).
///
/// # Errors
///
/// If the directory cannot be used.
pub fn open<M: Machine>(
    settings: Settings,
    files: AnyFiles,
    machine: M,
    now: Instant,
) -> Result<Started<M>, OpenError> {
    let directory = start::open(&settings, files)?;
    launch(settings, directory, machine, now)
}

/// Starts a new cluster with the data of a backup. See
/// [`HostBuilder::restore`](crate::HostBuilder::restore).
///
/// # Errors
///
/// If the directory is not new, if a listed host belongs to a cluster, or if the backup cannot be
/// read.
pub fn restore<M: Machine>(
    settings: Settings,
    files: AnyFiles,
    first: (Backup, M),
    environment: &mut impl Environment,
) -> Result<Started<M>, OpenError> {
    let (directory, machine) = start::restore(&settings, files, first, environment)?;
    launch(settings, directory, machine, environment.now())
}

/// Starts a new cluster with the groups on all hosts of a backup. See
/// [`HostBuilder::cluster_restore`](crate::HostBuilder::cluster_restore).
///
/// # Errors
///
/// The same errors as [`restore`].
pub fn restore_cluster<M: Machine>(
    settings: Settings,
    files: AnyFiles,
    first: (&Archive, M),
    environment: &mut impl Environment,
) -> Result<Started<M>, BackupError> {
    let (directory, machine) = prepare(&settings, files, first, environment)?;
    Ok(launch(settings, directory, machine, environment.now())?)
}

/// Starts a cluster whose hosts have the same state. See
/// [`HostBuilder::found`](crate::HostBuilder::found).
///
/// # Errors
///
/// If the directory cannot be used, or if the plan does not contain the replica `me`.
pub fn found<M: Machine>(
    settings: Settings,
    files: AnyFiles,
    first: (Plan, HostId, M),
    now: Instant,
) -> Result<Started<M>, OpenError> {
    let (directory, machine) = start::found(&settings, files, first)?;
    launch(settings, directory, machine, now)
}

/// Wraps the state machine as the replica of the first group, and creates the engine for a prepared
/// directory.
fn launch<M: Machine>(
    settings: Settings,
    directory: HostDirectory,
    machine: M,
    now: Instant,
) -> Result<Started<M>, OpenError> {
    let replica = Arc::new(SharedReplica::new(machine));
    Ok((engine(settings, directory, replica.clone(), now)?, replica))
}

/// Creates and starts the engine of a prepared directory. Fails with `OpenError::Alone` if the
/// directory has formed a cluster of one host, but the settings now list several hosts.
///
/// This function is not generic, so that each program need not compile the destructor of the engine
/// again.
pub(crate) fn engine(
    settings: Settings,
    directory: HostDirectory,
    first: Arc<dyn AnyReplica>,
    now: Instant,
) -> Result<Engine, OpenError> {
    // A host that has formed a cluster with only itself would never find the listed ones.
    let alone = (directory.metadata.is_alone && settings.cluster.len() > 1)
        .then(|| settings.directory.clone());
    let log = directory.log.group(FIRST_GROUP);
    let mut engine = Engine::new(settings, directory, first, now);
    engine.begin()?;
    // The start is refused only if that cluster has never had another member.
    match alone {
        Some(path) if engine.groups.wanted().members.known.len() < 2 && !has_changes(&log)? => {
            Err(OpenError::Alone(path))
        }
        Some(_) | None => Ok(engine),
    }
}

/// What the steps before the start of a host need from the runtime or from the simulator.
pub trait Environment {
    /// Returns the current time.
    fn now(&self) -> Instant;

    /// Drives a process until it is finished. It accepts no connections.
    ///
    /// # Errors
    ///
    /// If the system cannot provide what the process needs.
    fn run(&mut self, process: &mut dyn Process) -> Result<(), OpenError>;
}

impl<E: Environment> Network for E {
    fn time(&self) -> Instant {
        self.now()
    }

    fn converse(&mut self, mut conversation: &mut dyn Conversation) -> Result<(), OpenError> {
        self.run(&mut conversation)
    }
}

/// Lets the runtime drive an exchange with other hosts before the start. It uses only the network,
/// so other events are ignored.
impl Process for &mut dyn Conversation {
    fn handle(&mut self, _: Instant, event: Event) {
        if let Event::Net(event) = event {
            Conversation::handle(*self, event);
        }
    }

    fn poll(&mut self, now: Instant) -> Option<Action> {
        Conversation::poll(*self, now).map(Action::Net)
    }

    fn next_deadline(&self) -> Instant {
        Conversation::next_deadline(*self)
    }

    fn is_finished(&self) -> bool {
        Conversation::is_finished(*self)
    }
}

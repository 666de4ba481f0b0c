//! The ways in which a host begins: with its directory, with a backup, or with a state that another program has replicated.
//!
//! Each of them prepares the directory, and returns an [`Engine`] with the replica of its first group.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use almadia::{Entry, LogIndex, NodeId, Payload};

use super::directory::HostDirectory;
use super::host::Engine;
use super::inquiry::{Environment, ask};
use super::opening::Backup;
use super::settings::{FIRST_GROUP, Settings};
use super::shared::SharedReplica;
use crate::error::OpenError;
use crate::files::AnyFiles;
use crate::log::{Batch, GroupLog};
use crate::machine::Machine;
use crate::parts::Owner;
use crate::parts::formation::{ClusterId, Identity, Member, Plan, ReplicaId};
use crate::parts::recovery::{begin_with_state, entries_from, replace_log};
use crate::parts::replica::Replica;
use crate::parts::storage::{
    is_placed, read_diverged, write_diverged, write_first_voters, write_to_recover,
};

/// An engine that has not run yet, and the replica of its first group.
pub type Started<M> = (Engine, Arc<SharedReplica<M>>);

/// Starts a host with the data in its directory. See [`HostBuilder::open`](crate::HostBuilder::open).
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
    let mut directory = HostDirectory::open(files, &settings)?;
    if settings.cluster.is_empty()
        && !settings.only_joins
        && directory.about.identity.plan.is_none()
    {
        let plan = alone(&settings, &mut directory, settings.name.clone())?;
        directory.about.is_alone = true;
        join(&mut directory, plan, Batch::default())?;
    }
    start(settings, directory, machine, now)
}

/// Starts a new cluster with the data of a backup. See [`HostBuilder::restore`](crate::HostBuilder::restore).
///
/// # Errors
///
/// If the directory is not new, if a listed host belongs to a cluster, or if the backup cannot be read.
pub fn restore<M: Machine>(
    settings: Settings,
    files: AnyFiles,
    (backup, machine): (Backup, M),
    environment: &mut dyn Environment,
) -> Result<Started<M>, OpenError> {
    let mut directory = HostDirectory::open(files, &settings)?;
    if directory.about.identity.plan.is_some() {
        return Err(OpenError::NotEmpty(settings.directory));
    }
    let backup = backup()?;
    let greetings = ask(environment, settings.others().cloned(), Duration::ZERO)?;
    if let Some((address, _)) = greetings
        .into_iter()
        .find(|(_, it)| it.identity.has_started && !planted!(SecondCluster))
    {
        return Err(OpenError::OtherCluster(address));
    }
    let plan = alone(&settings, &mut directory, settings.name.clone())?;
    let mut replica = first_replica(machine, plan.cluster, &[]);
    replica.restore_backup(backup).map_err(OpenError::State)?;
    replica.forget_cluster();
    begin_cluster(&mut directory, &mut replica, plan)?;
    start(
        settings,
        directory,
        replica.into_machine(),
        environment.now(),
    )
}

/// Starts a cluster whose hosts have the same state. See [`HostBuilder::found`](crate::HostBuilder::found).
///
/// # Errors
///
/// If the directory cannot be used, or if the plan does not contain the replica `me`.
pub fn found<M: Machine>(
    settings: Settings,
    files: AnyFiles,
    (plan, me, machine): (Plan, ReplicaId, M),
    now: Instant,
) -> Result<Started<M>, OpenError> {
    let mut directory = HostDirectory::open(files, &settings)?;
    if directory.about.identity.plan.is_some() {
        return start(settings, directory, machine, now);
    }
    if NodeId::new(me.0).is_none() || !plan.members.contains_key(&me) {
        return Err(OpenError::Identity);
    }
    let mut replica = first_replica(machine, plan.cluster, &[]);
    replica.continue_in(&plan);
    let batch = begin_with_state(
        &mut replica,
        &directory.log.group(FIRST_GROUP),
        &directory.snapshots,
    );
    directory.about.identity.replica = me;
    join(&mut directory, plan, batch.map_err(OpenError::State)?)?;
    start(settings, directory, replica.into_machine(), now)
}

/// Returns the cluster of a listed host that was founded with one of the `known` members.
///
/// # Errors
///
/// If the environment fails.
pub fn find_cluster(
    listed: &[String],
    known: &BTreeMap<u64, String>,
    environment: &mut dyn Environment,
) -> Result<Option<u64>, OpenError> {
    let greetings = ask(environment, listed.iter().cloned(), Duration::ZERO)?;
    let identities = listed
        .iter()
        .filter_map(|it| Some(&greetings.get(it)?.identity));
    let mut plans = identities
        .filter(|it| it.has_started)
        .filter_map(|it| it.plan.as_ref());
    let is_known = |plan: &&Plan| {
        plan.members
            .iter()
            .any(|(id, member)| known.get(&id.0) == Some(&member.address))
    };
    Ok(plans.find(is_known).map(|plan| plan.cluster.0))
}

fn start<M: Machine>(
    settings: Settings,
    directory: HostDirectory,
    machine: M,
    now: Instant,
) -> Result<Started<M>, OpenError> {
    // A host that has formed a cluster with only itself would never find the listed ones.
    let alone = (directory.about.is_alone && settings.cluster.len() > 1)
        .then(|| settings.directory.clone());
    let log = directory.log.group(FIRST_GROUP);
    let replica = Arc::new(SharedReplica::new(machine));
    let mut engine = Engine::new(settings, directory, replica.clone(), now);
    engine.begin()?;
    match alone {
        Some(path) if !engine.has_known_others() && !has_changes(&log)? => {
            Err(OpenError::Alone(path))
        }
        Some(_) | None => Ok((engine, replica)),
    }
}

/// Returns whether this log contains a membership change.
fn has_changes(log: &GroupLog<AnyFiles>) -> Result<bool, OpenError> {
    for entries in entries_from(log, log.first_index()) {
        if entries?
            .iter()
            .any(|entry: &Entry| matches!(entry.payload, Payload::Change(_)))
        {
            return Ok(true);
        }
    }
    Ok(false)
}

pub(super) fn first_replica<M: Machine>(
    machine: M,
    cluster: ClusterId,
    former_clusters: &[u64],
) -> Replica<M> {
    let mut replica = Replica::new(machine);
    replica.set_owner(
        Owner {
            cluster: cluster.0,
            group: FIRST_GROUP.0,
        },
        former_clusters,
    );
    replica
}

/// Plans a new cluster with only this host.
pub(super) fn alone(
    settings: &Settings,
    directory: &mut HostDirectory,
    name: Option<String>,
) -> Result<Plan, OpenError> {
    let is_named = name.is_some() || settings.advertised.is_some();
    if !is_named
        && settings
            .listening
            .is_some_and(|it| it.ip().is_unspecified())
    {
        return Err(OpenError::NoName);
    }
    let address = settings
        .advertised
        .clone()
        .or(settings.listening.map(|it| it.to_string()))
        .unwrap_or_default();
    let name = name.unwrap_or_else(|| address.clone());
    Ok(Plan {
        cluster: ClusterId(directory.random.id()),
        members: BTreeMap::from([(directory.about.identity.replica, Member { name, address })]),
    })
}

/// Stores that the directory belongs to the cluster of this plan, in one write with `batch`.
fn join(directory: &mut HostDirectory, plan: Plan, batch: Batch) -> Result<(), OpenError> {
    directory.about.identity = Identity {
        plan: Some(plan),
        has_started: true,
        ..directory.about.identity
    };
    Ok(directory.store(batch)?)
}

/// Makes the directory belong to a new cluster that begins with the state of `replica`. Marks all other groups with data, so that
/// each of them is recovered when it is opened.
pub(super) fn begin_cluster<M: Machine>(
    directory: &mut HostDirectory,
    replica: &mut Replica<M>,
    plan: Plan,
) -> Result<(), OpenError> {
    replica.continue_in(&plan);
    let batch = replace_log(
        replica,
        &directory.log.group(FIRST_GROUP),
        &directory.snapshots,
    );
    let mut batch = batch.map_err(OpenError::State)?;
    for group in directory.log.groups() {
        // No majority is left from which this replica could differ.
        if read_diverged(&directory.log.group(group)).is_some() {
            write_diverged(&mut batch, group, None);
        }
    }
    for group in directory
        .log
        .groups()
        .into_iter()
        .filter(|&it| it > FIRST_GROUP && !is_placed(&directory.log.group(it)))
    {
        if directory.log.group(group).last_index() == LogIndex::ZERO {
            // The new cluster does not have this group, so this host must not list it.
            batch.remove(group);
            continue;
        }
        write_to_recover(&mut batch, group, true);
        // The new cluster has other first voters.
        write_first_voters(&mut batch, group, &[]);
    }
    directory.about.is_alone = false;
    join(directory, plan, batch)
}

//! The ways in which a host begins: with its directory, with a backup, or with a state that another
//! program has replicated.
//!
//! Each of them prepares the directory, before the engine runs.

use std::collections::BTreeMap;
use std::time::Duration;

use almadia::{Entry, NodeId, Payload};

use super::discovery::{Network, discover};
use crate::error::OpenError;
use crate::error::replica::ReplicaError;
use crate::files::AnyFiles;
use crate::log::{Batch, GroupLog};
use crate::machine::{
    Backup, FOREIGN_DATA, Machine, Owner, Replica, begin_with_state, is_stateless, is_write,
    replace_log, while_opening,
};
use crate::membership::{ClusterId, FIRST_GROUP, HostId, Identity, Member, Plan};
use crate::settings::Settings;
use crate::storage::{HostDirectory, RestoreStage, entries_from};

/// Opens the directory. A host without a list of other hosts forms a cluster with only itself.
pub(crate) fn open(settings: &Settings, files: AnyFiles) -> Result<HostDirectory, OpenError> {
    let mut directory = HostDirectory::open(files, settings)?;
    // An unfinished restore must be repeated, unless it is `Shared`: further hosts or groups exist
    // then, and can need this host.
    if directory.metadata.restoring.is_some()
        && directory.metadata.restore_stage < RestoreStage::Shared
    {
        return Err(OpenError::IncompleteRestore(settings.directory.clone()));
    }
    let is_alone = settings.cluster.is_empty() && !settings.only_joins;
    if is_alone && directory.metadata.identity.plan.is_none() {
        let plan = alone(settings, &mut directory, settings.name.clone())?;
        directory.metadata.is_alone = true;
        join(&mut directory, plan, Batch::default())?;
    }
    Ok(directory)
}

/// Begins a new cluster with the data of a backup.
pub(crate) fn restore<M: Machine>(
    settings: &Settings,
    files: AnyFiles,
    (backup, machine): (Backup, M),
    network: &mut dyn Network,
) -> Result<(HostDirectory, M), OpenError> {
    let mut directory = HostDirectory::open(files, settings)?;
    let plan = plan_new_cluster(settings, &mut directory, network)?;
    let mut replica = first_replica(machine, plan.cluster, &[]);
    while_opening(|| {
        replica
            .restore_backup(backup()?)
            .map_err(OpenError::State)?;
        // The members and the groups in the backup belong to the old cluster.
        replica.forget_cluster();
        begin_cluster(&mut directory, &mut replica, plan)
    })?;
    Ok((directory, replica.into_machine()))
}

/// Plans the cluster for a backup, unless this host or a listed one already belongs to a cluster.
pub(crate) fn plan_new_cluster(
    settings: &Settings,
    directory: &mut HostDirectory,
    network: &mut dyn Network,
) -> Result<Plan, OpenError> {
    if directory.metadata.identity.plan.is_some() {
        return Err(OpenError::NotEmpty(settings.directory.clone()));
    }
    let greetings = discover(network, settings.others().cloned(), Duration::ZERO)?;
    let started = greetings
        .into_iter()
        .find(|(_, greeting)| greeting.identity.has_started);
    planted!(SecondCluster => let started = None);
    if let Some((address, _)) = started {
        return Err(OpenError::OtherCluster(address));
    }
    alone(settings, directory, settings.name.clone())
}

/// Makes the directory belong to a new cluster that begins with the state of `replica`.
pub(crate) fn begin_cluster<M: Machine>(
    directory: &mut HostDirectory,
    replica: &mut Replica<M>,
    plan: Plan,
) -> Result<(), OpenError> {
    replica.continue_in(&plan);
    // The log begins with the new snapshot only when `join` stores this batch, together with the
    // identity.
    let batch = replace_log(
        replica,
        &directory.log.group(FIRST_GROUP),
        &directory.snapshots,
    );
    join(directory, plan, batch.map_err(OpenError::State)?)
}

/// Begins a cluster whose hosts have the same state, unless the directory already belongs to one.
pub(crate) fn found<M: Machine>(
    settings: &Settings,
    files: AnyFiles,
    (plan, me, machine): (Plan, HostId, M),
) -> Result<(HostDirectory, M), OpenError> {
    let mut directory = HostDirectory::open(files, settings)?;
    if directory.metadata.identity.plan.is_some() {
        return Ok((directory, machine));
    }
    if NodeId::new(me.0).is_none() || !plan.members.contains_key(&me) {
        return Err(OpenError::Identity);
    }
    let mut replica = first_replica(machine, plan.cluster, &[]);
    replica.continue_in(&plan);
    let log = directory.log.group(FIRST_GROUP);
    // The batch makes the empty log begin directly after the state that the machine already
    // contains.
    let batch = while_opening(|| {
        begin_with_state(&mut replica, &log, &directory.snapshots).map_err(OpenError::State)
    })?;
    directory.metadata.identity.replica = me;
    join(&mut directory, plan, batch)?;
    Ok((directory, replica.into_machine()))
}

/// Returns the cluster of a listed host that was founded with one of the `known` members.
///
/// # Errors
///
/// If the network cannot be used.
pub fn find_cluster(
    listed: &[String],
    known: &BTreeMap<u64, String>,
    network: &mut dyn Network,
) -> Result<Option<u64>, OpenError> {
    let greetings = discover(network, listed.iter().cloned(), Duration::ZERO)?;
    let identities = listed.iter().filter_map(|it| greetings.get(it));
    let started = identities
        .map(|it| &it.identity)
        .filter(|it| it.has_started);
    let mut plans = started.filter_map(|it| it.plan.as_ref());
    let is_known = |plan: &&Plan| {
        let mut members = plan.members.iter();
        members.any(|(id, member)| known.get(&id.0) == Some(&member.address))
    };
    Ok(plans.find(is_known).map(|plan| plan.cluster.0))
}

/// Wraps a state machine as the replica of the first group of `cluster`. It also accepts the data
/// of the `former_clusters`.
pub(crate) fn first_replica<M: Machine>(
    machine: M,
    cluster: ClusterId,
    former_clusters: &[u64],
) -> Replica<M> {
    let mut replica = Replica::new(machine);
    replica.set_owner(first_owner(cluster), former_clusters);
    replica
}

const fn first_owner(ClusterId(cluster): ClusterId) -> Owner {
    let group = FIRST_GROUP;
    Owner { cluster, group }
}

/// Plans a new cluster with only this host.
fn alone(
    settings: &Settings,
    directory: &mut HostDirectory,
    name: Option<String>,
) -> Result<Plan, OpenError> {
    let address = settings.address();
    if name.is_none() && address.is_none() && settings.listening.is_some() {
        return Err(OpenError::NoName);
    }
    let address = address.unwrap_or_default();
    let name = name.unwrap_or_else(|| address.clone());
    Ok(Plan {
        cluster: ClusterId(directory.random.id()),
        members: BTreeMap::from([(
            directory.metadata.identity.replica,
            Member { name, address },
        )]),
    })
}

/// Stores that the directory belongs to the cluster of this plan, in one write with `batch`.
fn join(directory: &mut HostDirectory, plan: Plan, batch: Batch) -> Result<(), OpenError> {
    directory.metadata.identity = Identity {
        plan: Some(plan),
        has_started: true,
        ..directory.metadata.identity
    };
    Ok(directory.store(batch)?)
}

/// Refuses `()` for a directory in which another state machine has written the log of the first
/// group. The entries do not show this, because `()` takes writes too. So each start records
/// whether it has a state machine. `()` itself refuses the snapshot of another one.
pub(crate) fn check_first_machine<M: Machine>(
    directory: &mut HostDirectory,
) -> Result<(), OpenError> {
    let is_command = |it: &Entry| matches!(&it.payload, Payload::Data(data) if is_write(data));
    let has_state = !is_stateless::<M>();
    if has_state == directory.metadata.has_first_state {
        return Ok(());
    }
    if !has_state && has_entry(&directory.log.group(FIRST_GROUP), is_command)? {
        let reason = format!("the log: {FOREIGN_DATA}");
        return Err(OpenError::State(ReplicaError::NeedsUpgrade(reason)));
    }
    directory.metadata.has_first_state = has_state;
    Ok(directory.store(Batch::default())?)
}

/// Returns whether this log contains a membership change.
pub(crate) fn has_changes(log: &GroupLog<AnyFiles>) -> Result<bool, OpenError> {
    has_entry(log, |entry| matches!(entry.payload, Payload::Change(_)))
}

fn has_entry(log: &GroupLog<AnyFiles>, is_wanted: fn(&Entry) -> bool) -> Result<bool, OpenError> {
    for entries in entries_from(log, log.first_index()) {
        if entries?.iter().any(is_wanted) {
            return Ok(true);
        }
    }
    Ok(false)
}

//! The steps with which one host recovers a cluster that has lost its majority.
//!
//! The host checks that the old cluster cannot continue, completes its logs from the other remaining hosts, and then begins a new
//! cluster. `storage/reach.rs` decides which log each group continues with.

use std::collections::{BTreeMap, BTreeSet};

use almadia::NodeId;

use super::inquiry::{FetchError, Network, ask, fetch};
use super::start::{alone, begin_cluster, first_owner, first_replica};
use crate::api::error::OpenError;
use crate::api::settings::Settings;
use crate::machine::{Machine, Replica, look_ahead, replay};
use crate::membership::{FIRST_GROUP, Members, ReplicaId};
use crate::node::tuning::ANSWER_TIME;
use crate::storage::files::AnyFiles;
use crate::storage::log::GroupLog;
use crate::storage::{GroupStorage, HostDirectory, Reach, reaches};

/// The replicas that have answered, and whether each of them knows a leader. `None` if the replica has just started.
type Answers = BTreeMap<ReplicaId, Option<bool>>;

/// The log position at which a group continues after [`HostBuilder::recover`](crate::HostBuilder::recover).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RecoveredGroup {
    /// The id of the group. The first group of a cluster has the id 1.
    pub id: u64,
    /// The index of the last entry that is known to have been committed.
    pub committed: u64,
    /// The index of the last entry in the latest log that any remaining host has. The group continues after this entry. If the
    /// old cluster had later entries, they are lost, because only the lost hosts had them. If this is 0, no remaining host has
    /// any data of the group. The new cluster does not have such a group until you open it again.
    pub last_entry: u64,
}

/// Turns a directory into that of a new cluster. See [`HostBuilder::recover`](crate::HostBuilder::recover).
///
/// # Errors
///
/// If the old cluster can continue, or if the data of a remaining host cannot be taken over.
pub fn recover<M: Machine>(
    mut settings: Settings,
    files: AnyFiles,
    (lost, machine): (BTreeSet<String>, M),
    network: &mut dyn Network,
) -> Result<Vec<RecoveredGroup>, OpenError> {
    let mut directory = HostDirectory::open(files, &settings)?;
    let (log, identity) = (directory.log.group(FIRST_GROUP), &directory.about.identity);
    let me = identity.replica;
    let old = identity.plan.clone().ok_or(OpenError::Identity)?;
    let mut replica = first_replica(machine, old.cluster, &directory.about.former_clusters);
    let mut storage = GroupStorage::new(log.clone(), old.conf_state());
    let opened = replica.open(&mut storage, &directory.snapshots, Members::new(&old));
    opened.map_err(OpenError::State)?;
    let (_, members) = look_ahead(&replica, &log)?;
    let addresses = members.known.values().map(|member| member.address.clone());
    settings.cluster.extend(addresses);
    let greetings = ask(network, settings.others().cloned(), ANSWER_TIME)?.into_values();
    let answers = Answers::from_iter(greetings.map(|it| (it.identity.replica, it.has_leader)));
    for (id, name) in check(&replica, &log, &lost, &answers, me)? {
        let from = NodeId::new(id.0).ok_or(OpenError::Identity)?;
        let fetched = fetch(network, (&settings, &mut directory), (from, &members));
        fetched.map_err(|error| match error {
            FetchError::Unreachable => OpenError::DoesNotAnswer(name),
            FetchError::Outdated => OpenError::Outdated(settings.directory.clone()),
            FetchError::Compacted => OpenError::LaterLog(name),
            FetchError::Other(error) => error,
        })?;
    }
    // The later log may contain other members.
    check(&replica, &log, &lost, &answers, me)?;
    let (_, members) = look_ahead(&replica, &log)?;
    let name = members.known.get(&me).map(|member| member.name.clone());
    let plan = alone(&settings, &mut directory, name)?;
    // This must come last: if the cluster can go on, nothing may be applied.
    replay(&mut replica, &log).map_err(OpenError::State)?;
    let groups = continued_groups(&mut replica, &log)?;
    directory.about.former_clusters.push(old.cluster.0);
    replica.set_owner(first_owner(plan.cluster), &[]);
    begin_cluster(&mut directory, &mut replica, plan)?;
    Ok(groups)
}

/// Returns where each group continues. Removes the groups without any data from the list of the cluster.
fn continued_groups<M: Machine>(
    replica: &mut Replica<M>,
    log: &GroupLog<AnyFiles>,
) -> Result<Vec<RecoveredGroup>, OpenError> {
    let mut reaches: BTreeMap<u64, Reach> =
        reaches(log)?.into_iter().map(|it| (it.group, it)).collect();
    reaches.retain(|id, _| !replica.deleted_groups().contains(id));
    for id in replica.groups() {
        reaches.entry(id).or_insert_with(|| Reach::nothing(id));
    }
    replica.retain_groups(|id| reaches.get(&id).is_some_and(|it| it.index > 0));
    let groups = reaches.values().map(|it| RecoveredGroup {
        id: it.group,
        committed: it.committed,
        last_entry: it.index,
    });
    Ok(groups.collect())
}

/// Checks that this host belongs to the cluster, and that the cluster can no longer elect a leader. Returns the other voters
/// that still answer.
fn check<M: Machine>(
    replica: &Replica<M>,
    log: &GroupLog<AnyFiles>,
    lost: &BTreeSet<String>,
    answers: &Answers,
    me: ReplicaId,
) -> Result<Vec<(ReplicaId, String)>, OpenError> {
    let (replicas, members) = look_ahead(replica, log)?;
    let voters = replicas.voters.iter().map(|id| ReplicaId(id.get()));
    let name = |id| Some((id, members.known.get(&id)?.name.clone()));
    let mut others: Vec<(ReplicaId, String)> = voters.filter_map(name).collect();
    let voters = others.len();
    others.retain(|(id, _)| *id != me);
    if others.len() == voters {
        return Err(OpenError::Identity);
    }
    let learners = replicas.learners.iter().map(|id| ReplicaId(id.get()));
    let learners = Vec::from_iter(learners.filter_map(name));
    let is_unknown = |name: &&String| others.iter().chain(&learners).all(|it| it.1 != **name);
    if let Some(name) = lost.iter().find(is_unknown) {
        return Err(OpenError::UnknownMember(name.clone()));
    }
    for (id, name) in &others {
        match answers.get(id) {
            None if lost.contains(name) => {}
            None => return Err(OpenError::DoesNotAnswer(name.clone())),
            Some(Some(false)) if !lost.contains(name) => {}
            // This host has a leader, has just started and does not know yet, or was wrongly called lost.
            Some(_) => return Err(OpenError::StillRuns(name.clone())),
        }
    }
    others.retain(|(id, _)| answers.contains_key(id));
    // A majority can elect a leader.
    if others.len() + 1 > voters / 2 && !planted!(RecoveryOfMajority) {
        let name = others.first().map(|(_, name)| name.clone());
        return Err(OpenError::StillRuns(name.unwrap_or_default()));
    }
    Ok(others)
}

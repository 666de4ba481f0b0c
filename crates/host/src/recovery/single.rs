//! The recovery of one placed group. The catalog must work. Only the old replicas of the group are
//! excluded, and not their hosts.

use std::collections::BTreeSet;

use super::decision::GroupDecision;
use super::participants::Participants;
use super::procedure::Recovery;
use super::protocol::{Failure, HostClient, StoredReplica};
use crate::error::recovery::RecoveryError;
use crate::log::GroupId;
use crate::membership::{HostId, ReplicaId};
use crate::placement::{Catalog, PlacementError};
use crate::small::SortedMap;

const STILL_ANSWERS: &str = "still answers. Remove it from the list of lost hosts";
const SILENT: &str = "does not answer for the group. Start it, or list it as lost";

/// Recovers the only group in `catalog` without the members in `lost`. Collects the inventories of
/// its hosts, checks the list against their answers, freezes the remaining replicas, and lets the
/// best one continue. Does nothing if an earlier recovery has ended and the group needs no further
/// one.
pub(crate) async fn recover_group(
    hosts: &mut impl HostClient,
    catalog: Catalog,
    lost: &BTreeSet<String>,
) -> Result<(), PlacementError> {
    let Some((id, record)) = catalog.groups().next().map(|(id, it)| (id, it.clone())) else {
        return Ok(());
    };
    let refuse = |reason| PlacementError::Group(record.description.name.clone(), reason);
    let members = catalog.members().clone();
    let is_listed = |host: &HostId| members.get(host).is_some_and(|it| lost.contains(it));
    let mut asked = Vec::from_iter(record.replicas.iter().copied().map(ReplicaId::host));
    asked.retain(|it| members.contains_key(it));
    let parent = match record.parent() {
        Some(parent) => Some(parent_data(hosts, parent, &asked, is_listed).await?),
        None => None,
    };
    // Only the log of the parent can end the split.
    if parent == Some(ParentData::MayExist) {
        return Err(refuse("is being split off. Recover its parent first"));
    }
    let mut participants = Participants::new(hosts, Some(id));
    participants.require(vec![participants.me()]).await?;
    // While the group has lacked voters since its last recovery, other hosts can keep older
    // replicas. They need not answer.
    let mut all = BTreeSet::from_iter(asked.iter().copied());
    if record.lacks_voters_since_recovery() {
        all.extend(members.keys());
    }
    let mut failures = participants.collect(all.into_iter()).await;
    failures.retain(|host, _| asked.contains(host));

    // A host whose replica has failed can be listed, to give this replica up. That can be the
    // survivor of an earlier recovery.
    participants.give_up(is_listed);
    let case = super::decision::cases(&participants.inventories, &catalog)
        .remove(&id)
        .unwrap_or_default();
    if record.recovery_term() > 0 && !case.is_affected(&participants.inventories) {
        return Ok(());
    }
    let unreadable = case.copies.iter().filter(|it| !it.is_readable());
    let no_copy = GroupDecision::NoCopy(unreadable.map(|it| it.host).collect());
    check_hosts(&participants, &failures, &members, is_listed)?;

    let mut recovery = Recovery::of_group(participants, catalog).await?;
    let decision = match recovery.decisions.get(&id) {
        // The empty replicas of the child are a majority, but wait in vain for their first state.
        Some(GroupDecision::Unaffected) if parent == Some(ParentData::Damaged) => Some(&no_copy),
        decision => decision,
    };
    match decision {
        Some(GroupDecision::Continues(_)) => {}
        Some(GroupDecision::NoCopy(damaged)) if damaged.iter().all(is_listed) => {
            return Err(PlacementError::NoData(record.description.name));
        }
        Some(GroupDecision::NoCopy(_)) => {
            return Err(refuse(
                "has only damaged copies. Keep the directories of their hosts, and restore a backup under another name",
            ));
        }
        Some(GroupDecision::Unaffected) | None => {
            return Err(refuse(
                "still has a majority, and needs no recovery. If it does not work, check the status of its hosts",
            ));
        }
    }
    recovery.prepare().await?;
    Ok(recovery.finish().await?)
}

/// What the hosts of a split's child have of its parent.
#[derive(Clone, Copy, PartialEq)]
enum ParentData {
    /// A host has readable data, or neither answers nor is listed as lost.
    MayExist,
    /// There is an unreadable copy, and all others are empty.
    Damaged,
    /// The copies are lost, or the group has not had an election yet.
    Absent,
}

/// Asks the hosts in `asked` whether they have data of `group`, the parent of an unfinished split.
/// `is_listed` returns whether the operator has declared a host lost. Any other host that sends no
/// inventory may have the data, so the result is then `MayExist`.
async fn parent_data(
    hosts: &mut impl HostClient,
    group: GroupId,
    asked: &[HostId],
    is_listed: impl Fn(&HostId) -> bool,
) -> Result<ParentData, RecoveryError> {
    let mut participants = Participants::new(hosts, Some(group));
    participants.require(vec![participants.me()]).await?;
    let failures = participants.collect(asked.iter().copied()).await;
    let copies = || {
        participants
            .inventories
            .values()
            .flat_map(|it| &it.replicas)
    };
    if !failures.keys().all(is_listed) || copies().any(StoredReplica::has_data) {
        return Ok(ParentData::MayExist);
    }
    Ok(if copies().all(StoredReplica::is_readable) {
        ParentData::Absent
    } else {
        ParentData::Damaged
    })
}

/// Compares the operator's list of lost hosts with their answers. Fails if a listed host still runs
/// its replica or refuses the request, or if a host that is not listed has sent no inventory.
fn check_hosts(
    participants: &Participants<'_, impl HostClient>,
    failures: &SortedMap<HostId, Failure>,
    members: &SortedMap<HostId, String>,
    is_listed: impl Fn(&HostId) -> bool,
) -> Result<(), PlacementError> {
    let name = |host: &HostId| members.get(host).cloned().unwrap_or_default();
    let mut running = participants
        .inventories
        .iter()
        .filter(|(_, inventory)| inventory.replicas.iter().any(|it| it.is_running));
    if let Some((host, _)) = running.find(|(host, _)| is_listed(host)) {
        return Err(PlacementError::Member(name(host), STILL_ANSWERS));
    }
    for (host, failure) in failures {
        match (failure, is_listed(host)) {
            (Failure::Silence | Failure::Error(_), true) => {}
            (Failure::OldRelease | Failure::Superseded, true) => {
                return Err(PlacementError::Member(name(host), STILL_ANSWERS));
            }
            (Failure::OldRelease, false) => return Err(PlacementError::NeedsUpgrade),
            (Failure::Error(error), false) => {
                return Err(RecoveryError::Host(name(host), error.clone()).into());
            }
            (Failure::Silence | Failure::Superseded, false) => {
                return Err(PlacementError::Member(name(host), SILENT));
            }
        }
    }
    Ok(())
}

impl From<RecoveryError> for PlacementError {
    fn from(error: RecoveryError) -> Self {
        match error {
            RecoveryError::Stopped => Self::Stopped,
            RecoveryError::TimedOut => Self::TimedOut,
            RecoveryError::NeedsUpgrade(_) => Self::NeedsUpgrade,
            RecoveryError::UnknownMember(_)
            | RecoveryError::StillAnswers(_)
            | RecoveryError::DoesNotAnswer(_)
            | RecoveryError::OutdatedPlan(_)
            | RecoveryError::Superseded
            | RecoveryError::Host(..) => Self::Recovery(error),
        }
    }
}

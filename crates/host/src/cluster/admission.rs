//! The requests of replicas to become members. Only the leader of each group on all hosts can decide them.

use std::collections::BTreeMap;

use almadia::NodeId;

use crate::group::{Groups, GroupsView, RunningGroup};
use crate::log::GroupId;
use crate::membership::{FIRST_GROUP, Features, Member, ReplicaId};
use crate::storage::{Storage, read_first_voters};
use crate::transport::{Frame, Transport};

/// Passes the request of a replica to the leader of each group that may lack it.
pub(crate) fn asked(
    replica: ReplicaId,
    member: &Member,
    groups: &mut Groups,
    storage: &Storage,
    transport: &mut Transport,
) {
    let Some(node) = NodeId::new(replica.0) else {
        return;
    };
    // This comes first, because the news of its removal ends the attempts of the replica to open groups.
    if groups.wanted().members.known.contains_key(&replica) && !groups.member_ids().contains(&node)
    {
        report_needed(node, groups, storage, transport);
    }
    let on_all_hosts = || groups.all().filter(|it| !it.is_placed());
    let (wanted, lacks) = (groups.wanted(), |it| !transport.all_have(&[node], it));
    if wanted.roles.is_some() && lacks(Features::PLACEMENT)
        || wanted.roles().voters.is_some() && lacks(Features::CHECKUP)
        || !storage.about.formats.is_empty() && lacks(storage.about.formats)
    {
        // An older release would ignore the learners and the placed groups, or could not follow the later entries. So it is
        // not admitted, but it can have missed its removal.
        for group in on_all_hosts().filter(|it| it.has_removed(replica, &member.name)) {
            transport.send(node, Frame::Removed(group.id()));
        }
        return;
    }
    // A voter only lacks a heartbeat. It asks for one in the group itself.
    let leader_of = |it: &RunningGroup| (it.id(), it.other_leader());
    let first = groups.get(FIRST_GROUP);
    let leaders: BTreeMap<_, _> = match first.filter(|it| it.takes_part(node)) {
        Some(first) => groups.irregular().chain([first]).map(leader_of).collect(),
        None => on_all_hosts().map(leader_of).collect(),
    };
    for (id, leader) in leaders {
        match leader {
            Some(leader) => transport.send(leader, Frame::Candidate(id, replica, member.clone())),
            None => candidate(id, replica, member.clone(), groups, transport),
        }
    }
}

/// Passes a request to one group. Informs the replica if the group has removed it for good.
pub(crate) fn candidate(
    id: GroupId,
    replica: ReplicaId,
    member: Member,
    groups: &mut Groups,
    transport: &mut Transport,
) {
    // Only the first group records names. Another group could never remove a replica whose name stays unknown.
    let known = groups.wanted().members.known.get(&replica).cloned();
    let member = known.or(Some(member).filter(|_| id == FIRST_GROUP));
    let group = groups.touch(id).filter(|it| !it.is_placed());
    let is_removed = group
        .zip(member)
        .is_some_and(|(it, member)| it.candidate(replica, member));
    if let Some(replica) = NodeId::new(replica.0).filter(|_| is_removed) {
        transport.send(replica, Frame::Removed(id));
    }
}

/// Names the groups that have no leader and still contain a removed replica. That replica no longer receives the log of the first
/// group, so it may not know that they exist.
fn report_needed(to: NodeId, groups: &GroupsView, storage: &Storage, transport: &mut Transport) {
    for group in groups.all().filter(|it| !it.is_placed()) {
        if group.leader().is_none() && group.members().contains(to) {
            if let Some(voters) = read_first_voters(&storage.log(group.id())) {
                transport.send(to, Frame::Needed(group.id(), voters));
            }
        }
    }
}

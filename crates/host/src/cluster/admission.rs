//! The requests of replicas to become members. Only the leader of each group on all hosts can
//! decide them.

use crate::group::{Groups, GroupsView, RunningGroup};
use crate::log::GroupId;
use crate::membership::{FIRST_GROUP, HostId, Member};
use crate::small::SortedMap;
use crate::storage::{Storage, read_first_voters};
use crate::transport::{Frame, Transport};

/// Handles the request of a host to join: passes it to the leader of each group on all hosts that
/// may lack its replica. Does not admit a host whose release lacks a format that the cluster uses.
pub(crate) fn asked(
    host: HostId,
    member: &Member,
    groups: &mut Groups,
    storage: &Storage,
    transport: &mut Transport,
) {
    let Some(node) = host.member_node() else {
        return;
    };
    // This comes first, because the news of its removal ends the attempts of the replica to open
    // groups.
    if groups.wanted().members.known.contains_key(&host) && !groups.member_ids().contains(&host) {
        report_needed(host, groups, storage, transport);
    }
    let on_all_hosts = || groups.all().filter(|it| !it.is_placed());
    if !transport.has_announced(host, storage.metadata.formats) {
        // It could not follow the log. So it is not admitted, but it can have missed its removal.
        for group in on_all_hosts().filter(|it| it.has_removed(host, &member.name)) {
            transport.send(host, Frame::Removed(group.id()));
        }
        return;
    }
    // A voter only lacks a heartbeat. It asks for one in the group itself.
    let leader_of = |it: &RunningGroup| (it.id(), it.other_leader());
    let first = groups.get(FIRST_GROUP);
    // Once the host takes part in the first group, only the groups with unsettled members can lack
    // it. `None` is this host, or no leader.
    let leaders: SortedMap<_, _> = match first.filter(|it| it.takes_part(node)) {
        Some(first) => groups
            .with_unsettled_members()
            .chain([first])
            .map(leader_of)
            .collect(),
        None => on_all_hosts().map(leader_of).collect(),
    };
    for (id, leader) in leaders {
        match leader {
            Some(leader) => {
                transport.send_to_replica(leader, Frame::Candidate(id, host, member.clone()))
            }
            None => candidate(id, host, member.clone(), groups, transport),
        }
    }
}

/// Passes the request of `host` to become a member to the group `id`. Sends `Frame::Removed` to
/// that host if the group has removed it permanently.
pub(crate) fn candidate(
    id: GroupId,
    host: HostId,
    member: Member,
    groups: &mut Groups,
    transport: &mut Transport,
) {
    // Only the first group records names. Another group could never remove a replica whose name
    // stays unknown.
    let known = groups.wanted().members.known.get(&host).cloned();
    let member = known.or((id == FIRST_GROUP).then_some(member));
    let group = groups.touch(id).filter(|it| !it.is_placed());
    let is_removed = group
        .zip(member)
        .is_some_and(|(it, member)| it.candidate(host, member));
    if is_removed && host != HostId::NONE {
        transport.send(host, Frame::Removed(id));
    }
}

/// Sends `Frame::Needed` to the removed host `to` for each group that has no leader and still has
/// that host as a member. Such a group may need its vote. The host no longer receives the log of
/// the first group, so it may not know that the group exists.
fn report_needed(to: HostId, groups: &GroupsView, storage: &Storage, transport: &mut Transport) {
    for group in groups.all().filter(|it| !it.is_placed()) {
        if group.leader().is_none()
            && to
                .member_node()
                .is_some_and(|it| group.members().contains(it))
        {
            if let Some(voters) = read_first_voters(&storage.log(group.id())) {
                transport.send(to, Frame::Needed(group.id(), voters));
            }
        }
    }
}

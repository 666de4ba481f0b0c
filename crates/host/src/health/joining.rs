//! The advice for a new host that no call has added. It has no log, so only the members know whom
//! it may have to replace.

use super::Message;
use crate::group::GroupsView;
use crate::membership::{HostId, Liveness, Member};
use crate::transport::Transport;

/// Returns the answer to the request of a new replica, if its name is not wanted and members are
/// silent. The answer names the silent members that the candidate may replace. If some of them had
/// its address, it names only those.
pub(crate) fn advice(
    candidate: &Member,
    groups: &GroupsView,
    hosts: &Liveness,
    transport: &Transport,
) -> Option<Message> {
    let wanted = groups.wanted();
    let name = &candidate.name;
    if wanted.members.wanted.contains(name) {
        return None;
    }
    let first = groups.first()?;
    let me = first.member_host();
    let is_silent = |&id: &HostId| id != me && !hosts.is_alive(id);
    let mut silent = Vec::from_iter(groups.member_ids().into_iter().filter(is_silent));
    // A host without a configured name is named after its first address. It can have changed this
    // address since.
    let was_there = |&id: &HostId| transport.address(id) == Some(&candidate.address);
    if silent.iter().any(was_there) {
        silent.retain(was_there);
    }
    let names = silent.into_iter().filter_map(|it| first.host_name(it));
    let names = Vec::from_iter(names.filter(|it| wanted.stays(it)));
    (!names.is_empty()).then(|| Message::Vacancies(name.clone(), names))
}

/// Returns what the status of the new host `name` says about these silent members.
pub(crate) fn explain(name: &str, silent: &[String]) -> String {
    let old = match silent {
        [only] => only,
        _ => "OLD",
    };
    format!(
        "No member is named {name:?}, and the members {silent:?} do not answer. If this host takes the place of one, replace that \
         member (`almadiactl member replace {old} {name}`). Otherwise add this host (`almadiactl member add {name}`)"
    )
}

//! The settings with which a cluster must not get further members.
//!
//! A host that lists no other host forms a cluster in an empty directory. After the loss of its
//! disk, it would so acknowledge writes beside the other members. It cannot wait for their calls
//! instead, because they may all be down.
//!
//! **Invariant:** no call adds a name while a running member is known to have such settings. They
//! never prevent a start, so a cluster that has them anyway reports a problem.
//!
//! A host that has begun alone on a wildcard address adds no member either, because the members
//! could not pass its address on.

use super::neighbors::Neighbors;
use crate::error::WriteError;
use crate::group::GroupsView;
use crate::membership::{HostId, is_unusable};
use crate::status::problem::Problem;
use crate::transport::Transport;

/// Returns the running members that would form a cluster alone. A silent one does not count,
/// because it could otherwise not be replaced.
fn lone_founders<'a>(
    hosts: impl IntoIterator<Item = HostId> + 'a,
    neighbors: &'a Neighbors,
    transport: &'a Transport,
) -> impl Iterator<Item = HostId> {
    let hosts = hosts.into_iter();
    hosts.filter(|&it| transport.may_form_alone(it) && neighbors.is_reachable(it))
}

/// Returns why the member `name` cannot be added now. The repetition of a call is no growth.
pub(crate) fn refusal(
    name: &String,
    groups: &GroupsView,
    neighbors: &Neighbors,
    transport: &Transport,
) -> Option<WriteError> {
    planted!(LoneHostGrows => return None);
    if name.is_empty() || groups.wanted().members.wanted.contains(name) {
        return None;
    }
    // A new host knows no members yet.
    let me = transport.greeting.identity.replica;
    let hosts = groups.member_ids().into_iter().chain([me]);
    if lone_founders(hosts, neighbors, transport).next().is_some() {
        return Some(WriteError::MayFormCluster);
    }
    let recorded = groups.wanted().members.known.get(&me);
    let has_no_address =
        transport.address(me).is_none() && recorded.is_some_and(|it| is_unusable(&it.address));
    has_no_address.then_some(WriteError::NoAddress)
}

/// Returns a problem for each member of a larger cluster that would form a cluster alone.
pub(crate) fn problems<'a>(
    groups: &'a GroupsView,
    neighbors: &'a Neighbors,
    transport: &'a Transport,
) -> impl Iterator<Item = Problem> {
    let members = Some(groups.member_ids()).filter(|it| it.len() > 1);
    lone_founders(members.unwrap_or_default(), neighbors, transport).filter_map(|host| {
        let name = groups.first()?.host_name(host)?;
        Some(Problem::MayFormCluster { name })
    })
}

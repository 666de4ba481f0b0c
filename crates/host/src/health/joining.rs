//! The advice for a new host that no call has added. It has no log, so only the members know whom
//! it may have to replace, or that its name is taken.

use super::Message;
use crate::clock::Tick;
use crate::group::GroupsView;
use crate::membership::{HostId, Liveness, Member};
use crate::small::SortedMap;
use crate::status::problem::Problem;
use crate::transport::Transport;
use crate::tuning::{ADVICE_TICKS, DUPLICATE_NAME_TICKS, MAX_CALLERS};

/// The new hosts that ask to join under the name of a running member. Such a host would replace
/// that member as soon as a restart outlasts `replace_after`.
#[derive(Default)]
pub(crate) struct DuplicateNames(SortedMap<HostId, NameClaim>);

/// A new host, and the ticks of its first and its last request.
struct NameClaim {
    candidate: Member,
    first: Tick,
    last: Tick,
}

impl NameClaim {
    fn has_lasted(&self) -> bool {
        self.last - self.first >= DUPLICATE_NAME_TICKS
    }
}

impl DuplicateNames {
    /// Records the request of a host to join. Returns the answer if a running member has its name.
    pub(crate) fn note_request(
        &mut self,
        host: HostId,
        candidate: &Member,
        groups: &GroupsView,
        hosts: &Liveness,
        transport: &Transport,
    ) -> Option<Message> {
        let first = groups.first()?;
        // Members greet too while they lack a leader, and former members can never return.
        let is_new = !groups.wanted().members.known.contains_key(&host);
        let is_owner = |&id: &HostId| {
            let is_running = id == first.member_host() || hosts.is_alive(id);
            is_running && first.host_name(id).as_ref() == Some(&candidate.name)
        };
        let owner = groups.member_ids().into_iter().find(is_owner);
        let Some(owner) = owner.filter(|_| is_new) else {
            self.0.remove(&host);
            return None;
        };
        if self.0.len() >= MAX_CALLERS && !self.0.contains_key(&host) {
            return None;
        }
        let now = groups.now();
        let claim = self.0.entry(host).or_insert(NameClaim {
            candidate: candidate.clone(),
            first: now,
            last: now,
        });
        claim.last = now;
        let address = transport.address(owner).cloned().unwrap_or_default();
        claim
            .has_lasted()
            .then(|| Message::NameTaken(candidate.name.clone(), address))
    }

    /// Forgets the hosts that no longer ask.
    pub(crate) fn expire(&mut self, now: Tick) {
        self.0.retain(|_, claim| now - claim.last < ADVICE_TICKS);
    }

    pub(crate) fn problems(&self) -> impl Iterator<Item = Problem> {
        let lasting = self.0.values().filter(|it| it.has_lasted());
        lasting.map(|claim| Problem::DuplicateName {
            name: claim.candidate.name.clone(),
            address: claim.candidate.address.clone(),
        })
    }
}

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

/// Returns what the status of the new host `name` says if the member at `address` has that name.
pub(crate) fn explain_taken(name: &str, address: &str) -> String {
    format!(
        "The running member at {address} already has the name {name:?}, and this host would replace it after a silence of \
         `replace_after`. Give this host another name. To replace that member, stop it"
    )
}

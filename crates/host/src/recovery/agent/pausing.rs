//! The positions of the groups for a backup, and the pause of all writes while it chooses its cut.

use std::collections::BTreeMap;
use std::time::Instant;

use almadia::{NodeId, Term};

use super::Surroundings;
use crate::group::RunningGroup;
use crate::log::GroupId;
use crate::recovery::protocol::{Lead, Pausing, Positions, ReplicaPosition};
use crate::tuning::MAX_WRITE_PAUSE;

/// The pauses by their tickets. Each has the time at which it ends by itself, and the terms of the groups that this host has led since.
#[derive(Default)]
pub(super) struct Pauses(BTreeMap<u64, (Instant, BTreeMap<GroupId, Term>)>);

fn position(group: &RunningGroup, led: Option<&BTreeMap<GroupId, Term>>) -> ReplicaPosition {
    let node = group.raft.node();
    let (term, commit, members) = (node.current_term(), node.commit_index(), node.membership());
    // Before its first commit, a leader may not know those of earlier terms.
    let is_informed = || node.term(commit).is_ok_and(|it| it == Some(term));
    ReplicaPosition {
        group: group.id().0,
        replica: node.id().get(),
        term: term.0,
        lead: (group.is_leader() && is_informed()).then(|| Lead {
            commit: (term.0, commit.0),
            voters: [members.incoming(), members.outgoing()]
                .map(|it| it.iter().copied().map(NodeId::get).collect()),
            is_steady: led.is_some_and(|it| it.get(&group.id()) == Some(&term)),
        }),
    }
}

impl Pauses {
    pub(super) fn answer(&mut self, pausing: Pausing, host: &mut Surroundings<'_>) -> Positions {
        let groups = &*host.groups;
        let positions = |led| groups.all().map(|it| position(it, led)).collect();
        let replicas = match pausing {
            Pausing::OnlyMembers => Vec::new(),
            Pausing::No => positions(None),
            Pausing::Begin(ticket) => {
                let led = groups.all().filter(|it| it.is_leader());
                let terms = led
                    .map(|it| (it.id(), it.raft.node().current_term()))
                    .collect();
                // Backups that follow each other must not add up their pauses.
                let until = self
                    .0
                    .values()
                    .map(|it| it.0)
                    .min()
                    .unwrap_or(groups.instant + MAX_WRITE_PAUSE);
                self.0.insert(ticket, (until, terms));
                Vec::new()
            }
            Pausing::End(ticket) => {
                let replicas = positions(self.0.get(&ticket).map(|it| &it.1));
                self.0.remove(&ticket);
                replicas
            }
        };
        let name = |id: NodeId| {
            (
                id.get(),
                groups
                    .first()
                    .and_then(|it| it.name(id))
                    .unwrap_or_default(),
            )
        };
        let members = groups
            .member_ids()
            .into_iter()
            .filter(|&it| !host.hosts.is_lost(it))
            .map(name)
            .collect();
        self.enforce(host);
        Positions {
            nonce: host.random.id(),
            cluster: host.storage.cluster(),
            members,
            replicas,
        }
    }

    fn enforce(&self, host: &mut Surroundings<'_>) {
        host.compaction
            .pause_writes(!self.0.is_empty() && !planted!(CutUnpaused));
    }

    pub(super) fn tick(&mut self, host: &mut Surroundings<'_>) {
        if !self.0.is_empty() {
            self.0.retain(|_, it| it.0 > host.groups.instant);
            self.enforce(host);
        }
    }
}

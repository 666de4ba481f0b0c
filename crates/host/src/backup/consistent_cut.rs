//! The consistent cut of a backup: the position of each group at one moment.
//!
//! First all hosts stop appending writes. Then each host reports its commit indexes, and continues.
//! A write in the cut was appended before all hosts had stopped. Each write that had returned by
//! then is committed, and so is in the cut too.
//!
//! This holds for a group if the same replica leads in both steps, and a majority of its voters
//! knows no later term in the second one.

use crate::log::GroupId;
use crate::membership::{HostId, ReplicaId};
use crate::recovery::{LeaderPosition, Positions};
use crate::small::SortedMap;
use crate::storage::EntryId;

/// The leader of a group, and its last committed entry.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct GroupLeader {
    pub(super) host: HostId,
    pub(super) commit: EntryId,
}

/// Returns the leader and the commit index of each group in which a majority of the voters reports
/// no later term than that leader. With `needs_pause`, the leader must also have led throughout the
/// write pause.
pub(super) fn confirmed_leaders(
    hosts: &SortedMap<HostId, Positions>,
    needs_pause: bool,
) -> SortedMap<GroupId, GroupLeader> {
    let all = || {
        hosts
            .iter()
            .flat_map(|(&host, it)| it.replicas.iter().map(move |it| (host, it)))
    };
    let terms: SortedMap<_, _> = all()
        .map(|(_, it)| ((it.group, it.replica), it.term))
        .collect();
    let valid = all().filter_map(|(host, replica)| {
        let LeaderPosition {
            commit,
            voters,
            led_throughout_pause,
        } = replica.lead.as_ref()?;
        let agrees = |&&voter: &&ReplicaId| {
            terms
                .get(&(replica.group, voter))
                .is_some_and(|&it| it <= replica.term)
        };
        let has_majority = |all: &Vec<ReplicaId>| {
            all.is_empty() || all.iter().filter(agrees).count() > all.len() / 2
        };
        planted!(BackupLeaderChanged => let needs_pause = false);
        let is_valid = voters.iter().all(has_majority) && (*led_throughout_pause || !needs_pause);
        is_valid.then_some((
            replica.group,
            GroupLeader {
                host,
                commit: *commit,
            },
        ))
    });
    // If several replicas qualify as the leader of a group, the latest committed entry wins.
    let mut leaders = SortedMap::new();
    for (group, leader) in valid {
        let known: &mut GroupLeader = leaders.entry(group).or_insert(leader);
        if leader.commit > known.commit {
            *known = leader;
        }
    }
    leaders
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::recovery::ReplicaPosition;

    fn host(replica: u64, term: u64, led_throughout_pause: Option<bool>) -> (HostId, Positions) {
        let lead = led_throughout_pause.map(|led_throughout_pause| LeaderPosition {
            commit: EntryId { term, index: 9 },
            voters: [[1, 2, 3].map(ReplicaId).to_vec(), Vec::new()],
            led_throughout_pause,
        });
        let replicas = vec![ReplicaPosition {
            group: GroupId(5),
            replica: ReplicaId(replica),
            term,
            lead,
        }];
        (
            HostId(replica),
            Positions {
                replicas,
                ..Positions::default()
            },
        )
    }

    #[test]
    fn a_cut_needs_a_steady_leader_with_a_majority() {
        let leader = |hosts: &[(HostId, Positions)], needs_pause| {
            confirmed_leaders(&hosts.iter().cloned().collect(), needs_pause)
                .get(&GroupId(5))
                .map(|it| it.host.0)
        };
        assert_eq!(
            leader(&[host(1, 4, Some(true)), host(2, 4, None)], true),
            Some(1)
        );
        assert_eq!(
            leader(&[host(1, 4, Some(true))], true),
            None,
            "it may be deposed"
        );
        assert_eq!(
            leader(&[host(1, 4, Some(true)), host(2, 5, None)], true),
            None
        );
        let new = [host(1, 4, Some(false)), host(2, 4, None)];
        assert_eq!((leader(&new, true), leader(&new, false)), (None, Some(1)));
    }
}

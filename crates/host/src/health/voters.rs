//! The number of the members that vote in the groups on all hosts.
//!
//! After `keep_voters`, the leader of the first group exchanges voters and learners. It changes
//! only the wanted roles, and each group follows them in safe steps. Without that call, each host
//! only reports that a learner should vote.

use super::{HealthOutbox, Message};
use crate::clock::Tick;
use crate::group::{Groups, GroupsView};
use crate::membership::{ClusterChange, Exchange, FIRST_GROUP, HostId, Liveness};
use crate::small::SortedMap;
use crate::status::problem::Problem;
use crate::tuning::{ELECTION_TICKS, VOTER_SWAP_DELAY_TICKS};

/// A member that has joined, and stays.
#[derive(Clone, Debug)]
struct MemberHealth {
    name: String,
    zone: String,
    is_voter: bool,
    works: bool,
    /// Whether it has not worked for the time after which replicas are repaired.
    is_lost: bool,
    is_me: bool,
}

#[derive(Default)]
pub(crate) struct VoterKeeper {
    zones: SortedMap<HostId, String>,
    /// The tick since which each member has not worked.
    failing_since: SortedMap<String, Tick>,
    /// The last ticks at which the members were changing, and at which this host did not lead the
    /// first group.
    changed_at: Tick,
    followed_at: Tick,
    pub(crate) problem: Option<Problem>,
}

/// Returns the next promotion or demotion that leads to `wanted` voters, spread over the zones.
/// Returns `None` if none is needed or possible.
///
/// `is_stable` means that the members have not changed for a while. Without that, this only
/// replaces or demotes lost voters, so that it does not undo a change by an operator.
fn next_exchange(members: &[MemberHealth], wanted: usize, is_stable: bool) -> Option<Exchange> {
    let voters = || members.iter().filter(|it| it.is_voter);
    let sound = || voters().filter(|it| !it.is_lost);
    let in_zone = |member: &MemberHealth| sound().filter(|it| it.zone == member.zone).count();
    let learners = members.iter().filter(|it| !it.is_voter && it.works);
    // Promote in the zone with the fewest voters, and demote in the one with the most. In a tie,
    // another host is demoted before this one.
    let best = learners.min_by_key(|it| in_zone(it));
    let worst = sound().max_by_key(|it| (in_zone(it), !it.is_me));
    let lost = voters().find(|it| it.is_lost);
    let count = voters().count();
    let (promoted, demoted) = match lost {
        Some(_) if count > wanted => (None, lost),
        Some(_) => (Some(best?), lost),
        None if !is_stable => return None,
        None if count < wanted => (Some(best?), None),
        None if voters().any(|it| !it.works) => return None,
        None if count > wanted => (None, worst),
        None if in_zone(best?) + 1 < in_zone(worst?) => (best, worst),
        None => return None,
    };
    let [promoted, demoted] = [promoted, demoted].map(|it| it.map(|it| it.name.clone()));
    Some(Exchange { promoted, demoted })
}

/// Returns a problem if fewer than `wanted` voters work. `wanted` is `None` if no number of voters
/// is configured. There is then a problem only if the cluster would tolerate more failures after
/// promoting working learners.
fn shortage(members: &[MemberHealth], wanted: Option<usize>) -> Option<Problem> {
    let voters = || members.iter().filter(|it| it.is_voter);
    let count = voters().count();
    let working = voters().filter(|it| !it.is_lost).count();
    let learners = members.iter().filter(|it| !it.is_voter && it.works);
    let learners = Vec::from_iter(learners.map(|it| it.name.clone()));
    // The goal is an odd number of at least 3. It helps if it tolerates more failures than the
    // `working - (count / 2 + 1)` of now.
    let possible = (count | 1).max(3).min(working + learners.len());
    let helps = possible > working && possible.div_ceil(2) + count / 2 > working;
    let wanted = wanted.or(helps.then_some(possible))?;
    (working < wanted).then_some(Problem::TooFewVoters {
        working,
        wanted,
        learners,
    })
}

impl VoterKeeper {
    /// Records the failure zone that another member has reported to this host, as the leader of the
    /// first group.
    pub(crate) fn note_zone(&mut self, host: HostId, zone: String) {
        self.zones.insert(host, zone);
    }

    /// Describes each member that has joined and stays, and updates since when each one has not
    /// worked. Returns `None` without the first group.
    fn describe_members(
        &mut self,
        groups: &GroupsView,
        hosts: &Liveness,
        is_host_healthy: bool,
    ) -> Option<Vec<MemberHealth>> {
        let first = groups.first()?;
        let wanted = groups.wanted();
        let now = groups.now();
        let me = first.member_host();
        let members = groups.member_ids();
        self.zones.retain(|it, _| members.contains(it));
        self.zones.insert(me, groups.settings.zone_key());
        self.failing_since.retain(|it, _| wanted.stays(it));
        let works = |&id: &HostId| {
            if id == me {
                return is_host_healthy;
            }
            hosts.is_alive(id) && hosts.unable_to_lead().all(|it| it != id)
        };
        let running = members.into_iter().filter(works);
        let running: SortedMap<_, _> = running
            .filter_map(|it| Some((first.host_name(it)?, it)))
            .collect();
        let has_joined = |name: &&String| wanted.members.known.values().any(|it| it.name == **name);
        let member = |name: &String| {
            let id = running.get(name);
            let since = match id {
                Some(_) => {
                    self.failing_since.remove(name);
                    None
                }
                None => Some(*self.failing_since.entry(name.clone()).or_insert(now)),
            };
            let zone = id.and_then(|it| self.zones.get(it));
            MemberHealth {
                name: name.clone(),
                zone: zone.cloned().unwrap_or_default(),
                is_voter: !wanted.roles().learners.contains(name),
                works: id.is_some(),
                is_lost: since.is_some_and(|it| now - it >= groups.settings.repair_ticks()),
                is_me: id == Some(&me),
            }
        };
        Some(wanted.staying().filter(has_joined).map(member).collect())
    }

    /// Updates the problem about too few voters, and sends the zone of this host to the leader of
    /// the first group. On that leader, returns the command that promotes or demotes a member, if
    /// one is due.
    pub(crate) fn tick(
        &mut self,
        groups: &Groups,
        hosts: &Liveness,
        is_host_healthy: bool,
        outbox: &mut HealthOutbox,
    ) -> Option<ClusterChange> {
        let roles = groups.wanted().roles();
        let now = groups.now();
        self.problem = None;
        let has_work = roles.voters.is_some() || !roles.learners.is_empty();
        // A current replica has applied an entry of its present leader.
        let Some(first) = groups
            .get(FIRST_GROUP)
            .filter(|first| has_work && first.is_current())
        else {
            self.failing_since.clear();
            self.changed_at = now;
            self.followed_at = now;
            return None;
        };
        // The members count as changing while the first group has a change left to do, or another
        // group may have other members.
        let is_complete = first.is_complete();
        if !is_complete || groups.with_unsettled_members().next().is_some() {
            self.changed_at = now;
        }
        let members = self.describe_members(groups, hosts, is_host_healthy)?;
        if is_complete {
            self.problem = shortage(&members, roles.voters);
        }
        let wanted = roles.voters?;
        if let Some(leader) = first.other_leader() {
            self.followed_at = now;
            outbox.push((
                HostId::of_member(leader),
                Message::Zone(groups.settings.zone_key()),
            ));
        }
        // A new leader first has to learn the zones.
        if now - self.followed_at <= 2 * ELECTION_TICKS {
            return None;
        }
        let is_stable = now - self.changed_at > VOTER_SWAP_DELAY_TICKS;
        next_exchange(&members, wanted, is_stable).map(ClusterChange::Exchange)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each word is a member whose zone is its first letter. A voter is in upper case. `?` marks a
    /// silent member, and `!` a lost one.
    fn describe_members(text: &str) -> Vec<MemberHealth> {
        let member = |word: &str| MemberHealth {
            name: word.to_owned(),
            zone: word[..1].to_lowercase(),
            is_voter: word.starts_with(char::is_uppercase),
            works: !word.ends_with(['?', '!']),
            is_lost: word.ends_with('!'),
            is_me: word.ends_with('*'),
        };
        text.split(' ').map(member).collect()
    }

    #[test]
    fn exchanges_lead_to_the_wanted_voters_in_different_zones() {
        for (members, is_stable, expected) in [
            ("A B C a b", true, None),
            ("A B C? a c", true, None),
            ("A B C! a c", false, Some(("c", "C!"))),
            ("A B C! a c?", false, Some(("a", "C!"))),
            ("A B C! c!", true, None),
            ("A B C D! d", false, Some(("", "D!"))),
            ("A B a c", true, Some(("c", ""))),
            ("A B a c", false, None),
            ("A A* B C", true, Some(("", "A"))),
            ("A A* B C?", true, None),
            ("A A* B b c", true, Some(("c", "A"))),
            ("A A* B b", true, None),
        ] {
            let found = next_exchange(&describe_members(members), 3, is_stable);
            let found = found.map(|it| [it.promoted, it.demoted].map(Option::unwrap_or_default));
            let expected = expected.map(|it| [it.0, it.1].map(str::to_owned));
            assert_eq!(found, expected, "{members}");
        }
    }

    #[test]
    fn too_few_voters_are_reported_if_a_learner_would_help() {
        for (members, wanted, is_reported) in [
            ("A B c", None, true),
            ("A B c?", None, false),
            ("A b", None, false),
            ("A b c", None, true),
            ("A b c", Some(1), false),
            ("A B C d e", None, false),
            ("A B C? d", None, false),
            ("A B C! d", None, true),
            ("A B C! d!", None, false),
            ("A B C D e", None, true),
            ("A B C", Some(5), true),
        ] {
            let found = shortage(&describe_members(members), wanted);
            assert_eq!(found.is_some(), is_reported, "{members}");
        }
    }
}

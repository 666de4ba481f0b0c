//! The requests whose evaluations take long, on this host or on another one.
//!
//! An evaluation may never return. If its leader is then replaced, the caller's host retries the
//! request, which would stop the next replica too. So the evaluating host tells the other replicas
//! about a slow request, and repeats this at each tick until the evaluation ends.
//!
//! **Invariant:** a leader does not evaluate a request while another host may still do so, if it has
//! heard of that. It waits for the end, and lets the request fail at the usual time limit.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use crate::clock::Tick;
use crate::group::GroupsView;
use crate::log::GroupId;
use crate::machine::RequestId;
use crate::membership::{Features, HostId, Liveness};
use crate::placement::relay::{Relay, RelayOutbox};
use crate::tuning::{ELECTION_TICKS, MAX_EVALUATION_TICKS, SILENCE_TICKS, SLOW_EVALUATION_TIME};

/// A request that this host evaluates. The evaluation can outlast the replica.
struct Own {
    request: RequestId,
    /// The hosts that were told about it.
    hosts: BTreeSet<HostId>,
}

/// A request that another host evaluates.
struct Foreign {
    request: RequestId,
    since: Tick,
    /// The ticks without a repetition of the news, in which that host was heard.
    quiet_ticks: u64,
}

/// What a leader has to do with a request that another host evaluates.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum SlowVerdict {
    Wait(RequestId),
    Fail(RequestId),
}

#[derive(Default)]
pub(super) struct SlowRequests {
    /// The beginnings of the jobs that are not slow yet.
    jobs: BTreeSet<(Instant, GroupId)>,
    own: BTreeMap<GroupId, Own>,
    foreign: BTreeMap<(GroupId, HostId), Foreign>,
}

impl Own {
    /// Tells the hosts of the other replicas, present and former, that the evaluation goes on.
    fn announce(&mut self, id: GroupId, groups: &GroupsView, out: &mut RelayOutbox) {
        let is_understood = groups.wanted().roles().formats.has(Features::SAFE_DEFAULTS);
        if let Some(group) = groups.get(id).filter(|_| is_understood) {
            let members = group.members().members().into_iter();
            let others = members.filter(|&it| it != group.replica());
            self.hosts.extend(others.map(HostId::of_node));
        }
        for &host in &self.hosts {
            let request = (self.request.origin.replica, self.request.into());
            out.push_back((host, id, Relay::Evaluating(Some(request))));
        }
    }
}

impl SlowRequests {
    pub(super) fn job_begins(&mut self, id: GroupId, now: Instant) {
        self.jobs.insert((now, id));
    }

    pub(super) fn job_ends(&mut self, id: GroupId, began: Instant, out: &mut RelayOutbox) {
        self.jobs.remove(&(began, id));
        for host in self.own.remove(&id).into_iter().flat_map(|it| it.hosts) {
            out.push_back((host, id, Relay::Evaluating(None)));
        }
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.jobs.first().map(|it| it.0 + SLOW_EVALUATION_TIME)
    }

    /// Returns the next group whose job has become slow.
    pub(super) fn take_due(&mut self, now: Instant) -> Option<GroupId> {
        self.deadline().filter(|&it| it <= now)?;
        self.jobs.pop_first().map(|it| it.1)
    }

    /// Announces the request that a slow job of this host evaluates, unless that was done before.
    pub(super) fn add_own(
        &mut self,
        (id, request): (GroupId, RequestId),
        groups: &GroupsView,
        out: &mut RelayOutbox,
    ) {
        match self.own.entry(id) {
            Entry::Occupied(own) => own.into_mut().request = request,
            Entry::Vacant(place) => {
                let hosts = BTreeSet::new();
                let own = place.insert(Own { request, hosts });
                own.announce(id, groups, out);
            }
        }
    }

    /// Takes the news of another host. `None` means that its evaluation has ended.
    pub(super) fn hear(&mut self, id: GroupId, host: HostId, news: Option<RequestId>, now: Tick) {
        let earlier = self.foreign.remove(&(id, host));
        if let Some(request) = news {
            let same = earlier.filter(|it| it.request == request);
            let foreign = Foreign {
                request,
                since: same.map_or(now, |it| it.since),
                quiet_ticks: 0,
            };
            self.foreign.insert((id, host), foreign);
        }
    }

    /// Repeats the news of this host. Forgets the requests of hosts that have restarted, or whose
    /// last message was lost.
    pub(super) fn tick(&mut self, hosts: &Liveness, groups: &GroupsView, out: &mut RelayOutbox) {
        for (&id, own) in &mut self.own {
            own.announce(id, groups, out);
        }
        self.foreign.retain(|&(id, host), it| {
            it.quiet_ticks += u64::from(hosts.was_host_heard(host, SILENCE_TICKS));
            it.quiet_ticks < ELECTION_TICKS && groups.contains(id)
        });
    }

    /// Returns a verdict for each request of a group that another host evaluates.
    pub(super) fn verdicts(&self, id: GroupId, now: Tick) -> Vec<SlowVerdict> {
        let all = (self.foreign).range((id, HostId::NONE)..=(id, HostId(u64::MAX)));
        all.map(|(_, it)| it.verdict(now)).collect()
    }
}

impl Foreign {
    fn verdict(&self, now: Tick) -> SlowVerdict {
        // A host that falls silent counts as heard for some further ticks. One that has been heard
        // for longer has probably ended the evaluation, and gets the time to show that.
        let has_probably_ended = self.quiet_ticks >= 2 * SILENCE_TICKS;
        let limit = MAX_EVALUATION_TICKS + u64::from(has_probably_ended) * ELECTION_TICKS;
        if now - self.since >= limit {
            SlowVerdict::Fail(self.request)
        } else {
            SlowVerdict::Wait(self.request)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::Origin;

    const ID: GroupId = GroupId(2);

    fn request(number: u64) -> RequestId {
        let (replica, start) = (1, 1);
        let origin = Origin { replica, start };
        RequestId { origin, number }
    }

    #[test]
    fn the_news_of_two_hosts_do_not_replace_each_other() {
        let mut slow = SlowRequests::default();
        for now in (0..=MAX_EVALUATION_TICKS).map(Tick::after_start) {
            (1..=2).for_each(|it| slow.hear(ID, HostId(it), Some(request(it)), now));
        }
        let now = Tick::after_start(MAX_EVALUATION_TICKS);
        assert_eq!(
            slow.verdicts(ID, now),
            [1, 2].map(|it| SlowVerdict::Fail(request(it)))
        );
        slow.hear(ID, HostId(2), None, now);
        assert_eq!(slow.verdicts(ID, now), [SlowVerdict::Fail(request(1))]);
        assert_eq!(slow.verdicts(GroupId(3), now), []);
    }

    #[test]
    fn no_request_waits_forever() {
        let (request, since) = (request(1), Tick::START);
        for quiet_ticks in 0..ELECTION_TICKS {
            let foreign = Foreign {
                request,
                since,
                quiet_ticks,
            };
            let verdict = |ticks| foreign.verdict(since + ticks);
            assert_eq!(
                verdict(MAX_EVALUATION_TICKS - 1),
                SlowVerdict::Wait(request)
            );
            assert_eq!(
                verdict(MAX_EVALUATION_TICKS + ELECTION_TICKS),
                SlowVerdict::Fail(request)
            );
        }
    }
}

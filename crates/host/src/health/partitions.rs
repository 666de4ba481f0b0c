//! The detection of partial partitions: two running hosts of which at least one does not hear the
//! other.
//!
//! Silence does not show whether a host has failed or is only cut off. So a host sends probes to
//! each silent member through a third host, and gets answers the same way. If probes keep arriving,
//! both ends know of the partition. They announce it to all members.

use serde::{Deserialize, Serialize};

use super::{HealthOutbox, Message};
use crate::clock::Tick;
use crate::membership::{HostId, Liveness, PartialPartitions};
use crate::small::SortedMap;
use crate::tuning::{ELECTION_TICKS, PARTITION_TICKS, PROBE_TICKS};

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Probe {
    from: HostId,
    to: HostId,
    is_answer: bool,
}

/// The ticks of the first and of the last probe from a host, and the host that has passed the last
/// one on.
struct RelayedProbes {
    first: Tick,
    last: Tick,
    via: HostId,
}

#[derive(Default)]
pub(crate) struct PartitionDetector {
    relayed: SortedMap<HostId, RelayedProbes>,
    /// What the other hosts have announced, and at which tick.
    announced: SortedMap<HostId, (Vec<HostId>, Tick)>,
}

impl PartitionDetector {
    /// Handles a probe from the host `via`, and returns the message to send, if any. A probe for
    /// another host is forwarded once. One for this host proves that its sender runs, and gets an
    /// answer on the same path, unless it is an answer itself.
    pub(crate) fn probed(
        &mut self,
        (via, probe): (HostId, Probe),
        me: HostId,
        hosts: &Liveness,
        now: Tick,
    ) -> Option<(HostId, Message)> {
        // The id 0 names no host, so such a probe is dropped.
        let (from, to) = (probe.from.non_zero()?, probe.to.non_zero()?);
        if probe.to != me {
            return (via == from && !hosts.is_lost(to)).then_some((to, Message::Probe(probe)));
        }
        let first = self.relayed.get(&from).map_or(now, |it| it.first);
        let last = now;
        self.relayed
            .insert(from, RelayedProbes { first, last, via });
        let answer = Probe {
            from: me,
            to: probe.from,
            is_answer: true,
        };
        (!probe.is_answer).then_some((via, Message::Probe(answer)))
    }

    /// Records that the host `from` cannot reach the running hosts `others`. `tick` forgets this
    /// after `PARTITION_TICKS` without a renewal.
    pub(crate) fn note_announcement(&mut self, from: HostId, others: Vec<HostId>, now: Tick) {
        self.announced.insert(from, (others, now));
    }

    /// Passes the known partial partitions to `hosts`. Returns the probes for the silent members,
    /// and the announcements of the partitions at this host. Call this every `PROBE_TICKS`.
    pub(crate) fn tick(
        &mut self,
        me: HostId,
        others: &[HostId],
        hosts: &mut Liveness,
        now: Tick,
    ) -> HealthOutbox {
        self.relayed
            .retain(|_, it| now - it.last <= PARTITION_TICKS);
        self.announced
            .retain(|_, (_, renewed)| now - *renewed <= PARTITION_TICKS);
        let running = Vec::from_iter(others.iter().copied().filter(|&it| !hosts.is_lost(it)));
        // Some of the running hosts may be cut off from the silent one too.
        let next = (now.since_start() / PROBE_TICKS).checked_rem(running.len() as u64);
        // A probe takes the path of a recent one from its target. Otherwise, the running hosts take
        // turns as the relay.
        let probe = |&to: &HostId| {
            let known = self.relayed.get(&to);
            let known = known.filter(|it| now - it.last <= PROBE_TICKS);
            let via = known.map(|it| it.via).or(Some(running[next? as usize]))?;
            let probe = Probe {
                from: me,
                to,
                is_answer: false,
            };
            Some((via, Message::Probe(probe)))
        };
        let silent = others.iter().filter(|&&it| hosts.is_lost(it));
        let mut outbox = Vec::from_iter(silent.filter_map(probe));

        // After a restart, a probe can arrive before the direct connection is there.
        let lasting = self.relayed.iter();
        let lasting = lasting.filter(|(_, probes)| probes.last - probes.first >= ELECTION_TICKS);
        let relays: SortedMap<HostId, HostId> = lasting.map(|(&to, it)| (to, it.via)).collect();
        let own = Vec::from_iter(relays.keys().copied());
        if !own.is_empty() {
            outbox.extend(
                running
                    .iter()
                    .map(|&it| (it, Message::PartialPartitions(own.clone()))),
            );
        }
        let all = self
            .announced
            .iter()
            .map(|(&host, (others, _))| (host, others));
        let pairs = all
            .chain([(me, &own)])
            .flat_map(|(host, others)| others.iter().map(move |&it| (host, it)));
        hosts.set_partitions(PartialPartitions::new(pairs), relays);
        outbox
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs the hosts 1 to 4, and returns for each whether it knows a partition between the first
    /// two.
    fn run(ticks: u64, arrives: impl Fn(u64, u64, u64) -> bool) -> Vec<bool> {
        let mut all = Vec::from_iter((1..=4).map(|_| <(PartitionDetector, Liveness)>::default()));
        for now in 1..=ticks {
            let tick = Tick::after_start(now);
            let mut queue = Vec::new();
            for (me, (detector, hosts)) in (1..).zip(&mut all) {
                let others = Vec::from_iter((1..=4).filter(|&it| it != me).map(HostId));
                hosts.tick();
                let heard = others.iter().filter(|it| arrives(it.0, me, now));
                heard.for_each(|&it| hosts.note_heard(it));
                if now % PROBE_TICKS == 0 {
                    let sent = detector.tick(HostId(me), &others, hosts, tick);
                    queue.extend(sent.into_iter().map(|it| (me, it)));
                }
            }
            while let Some((from, (to, message))) = queue.pop() {
                let (me, (detector, hosts)) = (to.0, &mut all[to.0 as usize - 1]);
                match message {
                    _ if !arrives(from, me, now) => {}
                    Message::Probe(it) => {
                        let next = detector.probed((HostId(from), it), to, hosts, tick);
                        queue.extend(next.map(|it| (me, it)));
                    }
                    Message::PartialPartitions(it) => {
                        detector.note_announcement(HostId(from), it, tick)
                    }
                    Message::Zone(_)
                    | Message::Vacancies(..)
                    | Message::Blocked(_)
                    | Message::Probation(_)
                    | Message::NameTaken(..)
                    | Message::CatalogAt(_)
                    | Message::CatalogAhead(_)
                    | Message::ListReplicas(_)
                    | Message::Replicas(..) => unreachable!(),
                }
            }
        }
        all.iter()
            .map(|it| it.1.partitions().misses(HostId(1), [HostId(2)]) > 0)
            .collect()
    }

    #[test]
    fn all_hosts_learn_of_a_cut_in_one_direction() {
        assert_eq!(run(100, |from, to, _| (from, to) != (1, 2)), [true; 4]);
    }

    #[test]
    fn probes_find_the_host_that_reaches_both_ends() {
        let is_partitioned = |first, second| first == 1 && second != 4;
        let arrives = |from, to, _| !is_partitioned(from, to) && !is_partitioned(to, from);
        assert_eq!(run(100, arrives), [true; 4]);
    }

    #[test]
    fn a_dead_host_and_a_former_cut_are_no_cuts() {
        assert_eq!(run(100, |from, to, _| from != 1 && to != 1), [false; 4]);
        let arrives = |from, to, now| (from, to) != (1, 2) || now > 100;
        assert_eq!(run(100 + 3 * PARTITION_TICKS, arrives), [false; 4]);
    }
}

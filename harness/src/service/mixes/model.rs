//! What the calls of a mix cost, and the shares that its resources allow.
//!
//! Where a correct host has a choice, the model assumes the one that promises a caller less. So a
//! failed check shows a fault of the host. Times are seconds, and rates are calls per second.
//!
//! | subject | assumption |
//! |---|---|
//! | quorum | The share is the lowest of those with all followers and with one follower behind. |
//! | commits | A batch has commands for twice the time of its commit, or for 50 ms, but at most for an eighth of the shortest timeout. |
//! | hot keys | A latch lasts for one replication and one apply. Beside other load, it also lasts for the queues that cold keys meet on the leader. |
//! | closed loops, watches | Queues may delay each call by a second. |
//! | first group | Its reads cost nothing. It has large commands only if there is no other group. |
//!
//! Disks and evaluations take no time. A simulated job does all its work at its start, so it cannot
//! see a caller that leaves meanwhile.

use std::collections::BTreeMap;
use std::fmt;

use super::{CallSort, Caller, HOSTS, Mix, Pace};
use crate::service::units::{MILLISECOND, SECOND, Time, name};

/// The headers of a command or of an answer, and the size of a request or of an acknowledgement.
const MESSAGE_BYTES: u64 = 150;
/// The time of the jobs and pauses on the way of a call.
const JOBS_TIME: Time = 2 * MILLISECOND;
/// A closed loop begins at most one call in this time.
pub(super) const LOOP_PERIOD: Time = 20 * MILLISECOND;
/// Longer than the time after which an idle group sleeps.
pub(super) const BURST_PERIOD: Time = 12 * SECOND;

/// Each group has a thread on each host, so the pool of threads limits nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Resource {
    Link {
        from: usize,
        to: usize,
    },
    /// The state machine of a leader. Its followers apply the same commands, but answer nothing.
    Machine {
        group: usize,
    },
    Key {
        group: usize,
        key: u64,
    },
}

impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&match *self {
            Self::Link { from, to } => format!("link {} to {}", name(from), name(to)),
            Self::Machine { group } => format!("state machine g{group}"),
            Self::Key { group, key } => format!("hot key {key} of g{group}"),
        })
    }
}

/// The time for which something occupies each resource.
pub(super) type Costs = BTreeMap<Resource, f64>;

pub(super) fn seconds(time: Time) -> f64 {
    time as f64 / SECOND as f64
}

pub(super) fn largest(values: impl IntoIterator<Item = f64>) -> f64 {
    values.into_iter().fold(0.0, f64::max)
}

pub(super) struct Model<'a> {
    mix: &'a Mix,
    /// The costs of one call of each caller.
    pub(super) costs: Vec<Costs>,
    /// The part of its time that a resource has for these costs, unless this is all of it.
    pub(super) capacities: Costs,
}

impl Mix {
    fn transfer_time(&self, bytes: u64) -> f64 {
        (bytes + MESSAGE_BYTES) as f64 / self.bandwidth as f64
    }

    /// Returns the idle latency on the leader. A command is replicated, and a query needs a round
    /// of heartbeats. A transaction keeps its latch for this time.
    pub(super) fn leader_latency(&self, caller: &Caller) -> f64 {
        let command = seconds(self.groups[caller.group].commit_time);
        let command = command + self.transfer_time(caller.bytes);
        let common = seconds(self.round_trip + JOBS_TIME + caller.duration);
        common + self.transfer_time(0) + f64::from(caller.sort.has_command()) * command
    }

    pub(super) fn idle_latency(&self, caller: &Caller) -> f64 {
        let is_remote = caller.host != self.groups[caller.group].leader;
        let forwarding =
            seconds(self.round_trip) + self.transfer_time(caller.bytes + caller.result_bytes);
        self.leader_latency(caller) + f64::from(is_remote) * forwarding
    }

    fn costs(&self, caller: &Caller) -> Costs {
        let (group, mut costs) = (caller.group, Costs::new());
        let leader = self.groups[group].leader;
        let mut exchange = |from: usize, to: usize, bytes: u64| {
            for (from, to, bytes) in [(from, to, bytes), (to, from, 0)] {
                if from != to {
                    let link = Resource::Link { from, to };
                    *costs.entry(link).or_default() += self.transfer_time(bytes);
                }
            }
        };
        match caller.sort.has_command() {
            true => exchange(caller.host, leader, caller.bytes),
            false => exchange(leader, caller.host, caller.bytes),
        }
        if caller.result_bytes > 0 {
            exchange(leader, caller.host, caller.result_bytes);
        }
        for follower in 0..HOSTS {
            let bytes = caller.bytes * u64::from(caller.sort.has_command());
            exchange(leader, follower, bytes);
            if caller.sort == CallSort::Order {
                exchange(leader, follower, 0);
            }
        }
        costs.insert(Resource::Machine { group }, seconds(caller.duration));
        if let CallSort::HotKey(key) = caller.sort {
            costs.insert(Resource::Key { group, key }, self.leader_latency(caller));
        }
        costs
    }

    /// Larger batches leave more time for commands, but take longer. A host has to find batches
    /// with twice as much work as their commit, or with 50 ms, if the timeouts leave room for them.
    fn machine_capacity(&self, group: usize) -> f64 {
        let commit = self.groups[group].commit_time;
        let callers = self.callers.iter().filter(|it| it.group == group);
        let work = (2 * commit).max(50 * MILLISECOND);
        let work = callers.map(|it| it.timeout / 8).fold(work, Time::min);
        work as f64 / (work + commit) as f64
    }
}

impl<'a> Model<'a> {
    pub(super) fn new(mix: &'a Mix) -> Self {
        let capacity = |group| (Resource::Machine { group }, mix.machine_capacity(group));
        Self {
            mix,
            costs: mix.callers.iter().map(|it| mix.costs(it)).collect(),
            capacities: (0..mix.groups.len()).map(capacity).collect(),
        }
    }

    pub(super) fn capacity(&self, resource: Resource) -> f64 {
        self.capacities.get(&resource).copied().unwrap_or(1.0)
    }

    /// Returns the part of the capacity of each resource that these rates need.
    pub(super) fn loads(&self, rates: &[f64]) -> Costs {
        let mut loads = Costs::new();
        for (costs, rate) in self.costs.iter().zip(rates) {
            for (&resource, cost) in costs {
                *loads.entry(resource).or_default() += rate * cost / self.capacity(resource);
            }
        }
        loads
    }

    /// Returns how long a call waits for the work of other callers that cannot be interrupted: the
    /// longest call on each link of its way, and at the state machine.
    pub(super) fn blocking_time(&self, at: usize) -> f64 {
        let longest = |resource| {
            let rivals = self.costs.iter().enumerate().filter(|it| it.0 != at);
            largest(rivals.filter_map(|it| it.1.get(&resource).copied()))
        };
        let round_trip = |one, other| {
            let link = |from, to| longest(Resource::Link { from, to });
            link(one, other) + link(other, one)
        };
        let caller = &self.mix.callers[at];
        let (group, leader) = (caller.group, self.mix.groups[caller.group].leader);
        let followers = (0..HOSTS).filter(|&it| it != leader);
        let to_quorum = followers
            .map(|it| round_trip(leader, it))
            .fold(f64::MAX, f64::min);
        let in_machine = self.commit_time(at) + longest(Resource::Machine { group });
        // A read waits for the earlier writes, and then for its turn. So does an evaluation.
        let (replications, turns) = match caller.sort {
            CallSort::Write | CallSort::Order => (1.0, 1.0),
            CallSort::Query | CallSort::Watch => (0.0, 2.0),
            CallSort::ColdKey | CallSort::HotKey(_) => (1.0, 3.0),
        };
        let for_latch = match caller.sort {
            CallSort::HotKey(key) => longest(Resource::Key { group, key }),
            CallSort::Write
            | CallSort::Order
            | CallSort::Query
            | CallSort::Watch
            | CallSort::ColdKey => 0.0,
        };
        round_trip(caller.host, leader) + replications * to_quorum + turns * in_machine + for_latch
    }

    /// Returns how long a call waits if all callers and all their loops begin a call at once.
    pub(super) fn burst_time(&self, caller: usize) -> f64 {
        let widths = self.mix.callers.iter().map(|it| it.pace.width() as f64);
        let calls = self.loads(&Vec::from_iter(widths));
        let waits = self.costs[caller].keys().map(|it| (it, calls[it]));
        self.commit_time(caller) + Self::time_on_the_way(waits)
    }

    fn commit_time(&self, caller: usize) -> f64 {
        seconds(self.mix.groups[self.mix.callers[caller].group].commit_time)
    }

    /// Adds up waits. The links work in parallel, so only the longest wait for one counts.
    fn time_on_the_way<'r>(waits: impl Iterator<Item = (&'r Resource, f64)>) -> f64 {
        let (links, others): (Vec<_>, Vec<_>) =
            waits.partition(|it| matches!(it.0, Resource::Link { .. }));
        largest(links.iter().map(|it| it.1)) + others.iter().map(|it| it.1).sum::<f64>()
    }

    /// Returns the rates at which the callers would call if nothing had to wait.
    pub(super) fn idle_demands(&self) -> Vec<f64> {
        let demand = |it: &Caller| match it.pace {
            Pace::Open(rate) => rate,
            Pace::Bursts(count) => count as f64 / seconds(BURST_PERIOD),
            Pace::Closed(count) if it.sort == CallSort::Watch => count as f64,
            Pace::Closed(count) => {
                count as f64 / self.mix.idle_latency(it).max(seconds(LOOP_PERIOD))
            }
        };
        self.mix.callers.iter().map(demand).collect()
    }

    /// Returns a window in which the smallest fair share has 30 calls.
    pub(super) fn window(&self) -> Time {
        let shares = self.fair_shares(&self.idle_demands());
        let length = largest(shares.iter().map(|it| 30.0 / it));
        (length as Time).clamp(24, 240) * SECOND
    }

    /// Returns the rate that each caller can insist on.
    ///
    /// Over time, each follower needs each command. But a quorum sets the pace, so a host may also
    /// let a follower with a full link fall behind. Its writers then take more of the other link.
    pub(super) fn fair_shares(&self, demands: &[f64]) -> Vec<f64> {
        let mut shares = self.fill(&self.costs, demands);
        for behind in 0..HOSTS {
            let mut costs = self.costs.clone();
            for (costs, caller) in costs.iter_mut().zip(&self.mix.callers) {
                if caller.sort.has_command() {
                    let from = self.mix.groups[caller.group].leader;
                    costs.remove(&Resource::Link { from, to: behind });
                }
            }
            for (share, other) in shares.iter_mut().zip(self.fill(&costs, demands)) {
                *share = share.min(other);
            }
        }
        shares
    }

    /// Returns the max-min fair rates. All callers get more of their dominant resource at the same
    /// speed. Each one stops when it has its demand, or when a resource that it needs is full.
    fn fill(&self, costs: &[Costs], demands: &[f64]) -> Vec<f64> {
        const ROUNDING: f64 = 1e-9;
        let parts = Vec::from_iter(costs.iter().map(|costs| {
            let parts = costs
                .iter()
                .map(|(&it, cost)| (it, cost / self.capacity(it)));
            Costs::from_iter(parts.filter(|it| it.1 > 0.0))
        }));
        let speed = |at: usize| 1.0 / largest(parts[at].values().copied());
        let (mut rates, mut used) = (vec![0.0; costs.len()], Costs::new());
        let mut growing = Vec::from_iter(0..costs.len());
        while !growing.is_empty() {
            let mut growth = Costs::new();
            for &at in &growing {
                for (&resource, part) in &parts[at] {
                    *growth.entry(resource).or_default() += part * speed(at);
                }
            }
            let until_full = growth
                .iter()
                .map(|(it, growth)| (1.0 - used.get(it).unwrap_or(&0.0)) / growth);
            let until_satisfied = growing
                .iter()
                .map(|&at| (demands[at] - rates[at]) / speed(at));
            let step = until_full.chain(until_satisfied).fold(f64::MAX, f64::min);
            for (resource, growth) in growth {
                *used.entry(resource).or_default() += step * growth;
            }
            growing.retain(|&at| {
                rates[at] += step * speed(at);
                rates[at] < demands[at] - ROUNDING
                    && parts[at].keys().all(|it| used[it] < 1.0 - ROUNDING)
            });
        }
        rates
    }
}

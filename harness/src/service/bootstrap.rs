//! Tests how hosts with empty directories form a cluster, while messages are lost, processes
//! restart, and directories are deleted.
//!
//! Owns the events of a run, and the check that there is only one cluster.

use std::collections::{BTreeMap, BTreeSet};

use almadia_host::host_engine::formation::{
    ClusterId, Formation, Greeting, Identity, Next, Plan, ReplicaId,
};

use crate::Dice;

/// Makes a random run for each size of a cluster, from one to five hosts.
///
/// # Panics
///
/// Panics if the hosts form two clusters, or no cluster.
pub(super) fn check(seed: u64) {
    for count in 1..=5 {
        form(seed.wrapping_mul(5).wrapping_add(count as u64), count);
    }
}

fn form(seed: u64, count: usize) {
    let (mut run, mut may_swap) = (Run::new(seed, count), true);
    for _ in 0..run.dice.below(300) {
        let (from, to) = (run.dice.position(count), run.dice.position(count));
        match run.dice.below(100) {
            0 => run.restart(from),
            1 => run.wipe(from),
            2 if may_swap && run.disks.iter().all(|it| it.plan.is_none()) => {
                // After a second swap, a host that has moved could not be distinguished from one
                // with two addresses.
                may_swap = false;
                run.swap(from, to);
            }
            _ => run.exchange(from, to),
        }
        let crashes = run.dice.chance(50);
        run.decide(from, crashes);
    }
    for _ in 0..20 {
        for from in 0..count {
            (0..count).for_each(|to| run.exchange(from, to));
            run.decide(from, false);
        }
    }
    let cluster = run.formed.first().copied();
    assert!(
        cluster.is_some(),
        "the hosts have not formed a cluster: {:?}",
        run.disks
    );
    for disk in &run.disks {
        let plan = disk.plan.as_ref().filter(|_| disk.has_started);
        let plan = plan.expect("every host belongs to a cluster");
        assert_eq!(plan.members.len(), count, "the plan lacks a listed host");
        assert_eq!(
            Some(plan.cluster),
            cluster,
            "all hosts must belong to the same cluster"
        );
    }
}

fn empty(replica: u64) -> Identity {
    Identity::new(ReplicaId(replica))
}

fn addresses(hosts: usize) -> impl Iterator<Item = String> {
    (0..hosts).map(|at| format!("host-{at}"))
}

fn greeting(identity: Identity, hosts: usize) -> Greeting {
    Greeting::new(identity, addresses(hosts))
}

struct Run {
    dice: Dice,
    hosts: Vec<Formation>,
    /// The identity that each directory stores.
    disks: Vec<Identity>,
    /// All clusters that were started by a majority of their members at some time. There must never
    /// be more than one.
    formed: BTreeSet<ClusterId>,
    used: u64,
    wiped: usize,
}

impl Run {
    fn new(seed: u64, hosts: usize) -> Self {
        let mut run = Self {
            dice: Dice::new(seed),
            hosts: Vec::new(),
            disks: Vec::new(),
            formed: BTreeSet::new(),
            used: 0,
            wiped: 0,
        };
        for _ in 0..hosts {
            let identity = empty(run.random());
            run.disks.push(identity.clone());
            let random = ClusterId(run.random());
            let formation = Formation::new(greeting(identity, hosts), random);
            run.hosts.push(formation);
        }
        run
    }

    fn random(&mut self) -> u64 {
        self.used += 1;
        self.dice.below(1 << 40) << 10 | self.used
    }

    fn restart(&mut self, at: usize) {
        let random = ClusterId(self.random());
        let identity = self.disks[at].clone();
        self.hosts[at] = Formation::new(greeting(identity, self.hosts.len()), random);
    }

    /// Deletes a directory, and restarts its host with an empty directory. In each run, only a
    /// minority of the directories can be deleted. When this limit is reached, the function does
    /// nothing.
    fn wipe(&mut self, at: usize) {
        if self.wiped + 1 > (self.hosts.len() - 1) / 2 {
            return;
        }
        self.wiped += 1;
        self.disks[at] = empty(self.random());
        self.restart(at);
    }

    /// Restarts two hosts, each at the address of the other one.
    fn swap(&mut self, first: usize, second: usize) {
        self.disks.swap(first, second);
        [first, second].into_iter().for_each(|at| self.restart(at));
    }

    fn decide(&mut self, at: usize, crashes: bool) {
        match self.hosts[at].decide() {
            Next::Store if crashes => self.restart(at),
            Next::Store => self.disks[at] = self.hosts[at].identity().clone(),
            Next::Wait(_) | Next::Start => {}
        }
        self.check();
    }

    /// Simulates that host `from` connects to host `to`. Host `from` then receives a greeting from
    /// host `to`. The greeting contains the identity that host `to` has stored, and the addresses
    /// of all hosts.
    fn exchange(&mut self, from: usize, to: usize) {
        let greeting = greeting(self.disks[to].clone(), self.hosts.len());
        self.hosts[from].greeted(&format!("host-{to}"), greeting);
    }

    fn check(&mut self) {
        let mut started: BTreeMap<&Plan, usize> = BTreeMap::new();
        for disk in self.disks.iter().filter(|disk| disk.has_started) {
            let plan = disk.plan.as_ref().expect("a started host has a plan");
            // Ignore other hosts: they join later, and cannot vote before they become members.
            let is_member = plan.members.contains_key(&disk.replica);
            *started.entry(plan).or_default() += usize::from(is_member);
        }
        for (plan, count) in started {
            if count > plan.members.len() / 2 {
                self.formed.insert(plan.cluster);
            }
        }
        assert!(
            self.formed.len() <= 1,
            "the hosts have formed several clusters: {:?}",
            self.formed
        );
    }
}

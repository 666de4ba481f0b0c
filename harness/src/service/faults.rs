//! The faults of a run. They may see and change everything in the cluster.
//!
//! Most faults end by themselves, and destroy no durable data. Some of them can also be permanent.
//! `losses` contains those that destroy data. The world decides when a fault begins, because a run
//! can bear a loss only while it is whole.

mod losses;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::atomic::Ordering::Relaxed;

pub(crate) use self::losses::{any_file, flip_bit, put_back};
use super::cluster::{Cluster, ClusterConfig};
use super::code::{Defect, FailureMode, Hook, Sort};
use super::units::{FOREVER, SECOND, Time, name};
use crate::Dice;
use crate::storage::{Place, SimDisk};

/// A lookup or a dead connection can outlast its fault by this time.
pub(crate) const RECONNECTION_TIME: Time = 5 * SECOND;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fault {
    Crash,
    /// A crash at a random operation on the disk.
    CrashInJob,
    Outage,
    JointShutdown,
    NewAddress,
    Pause,
    Partition,
    PartialPartition,
    Stall,
    Reset,
    DeadConnection,
    SlowLink,
    Dns,
    ExpiredCertificate,
    WrongClock,
    ClockJump,
    FullDisk,
    NearlyFullDisk,
    HangingDisk,
    FailingDisk,
    UnreadableDisk,
    SlowCode,
    Code(Hook, FailureMode),
    LostDirectory,
    DamagedLog,
    MissingFile,
    DamagedSnapshot,
    OldCopy,
    /// A placed group loses the directories of most of its replicas.
    LostReplicas,
    LostMajority,
    LostCluster,
    Divergence,
    StuckTimer,
    /// The connections of a machine pass only small frames.
    WrongMtu,
    /// A machine can connect to the others, but accepts no connection.
    BlockedPort,
}

/// The faults that a fault phase draws, with their weights. Those of the user's code follow in
/// [`Fault::passing`].
const PASSING: [(Fault, u64); 19] = [
    (Fault::Crash, 18),
    (Fault::Outage, 9),
    (Fault::JointShutdown, 9),
    (Fault::NewAddress, 9),
    (Fault::Pause, 18),
    (Fault::Partition, 14),
    (Fault::PartialPartition, 7),
    (Fault::Stall, 7),
    (Fault::Reset, 7),
    (Fault::DeadConnection, 14),
    (Fault::SlowLink, 7),
    (Fault::Dns, 7),
    (Fault::ExpiredCertificate, 4),
    (Fault::FullDisk, 10),
    (Fault::NearlyFullDisk, 12),
    (Fault::HangingDisk, 9),
    (Fault::FailingDisk, 9),
    (Fault::UnreadableDisk, 9),
    (Fault::SlowCode, 9),
];

/// The faults that begin at times of their own.
const OTHERS: [Fault; 13] = [
    Fault::CrashInJob,
    Fault::WrongClock,
    Fault::ClockJump,
    Fault::LostDirectory,
    Fault::DamagedLog,
    Fault::MissingFile,
    Fault::DamagedSnapshot,
    Fault::OldCopy,
    Fault::LostReplicas,
    Fault::LostMajority,
    Fault::LostCluster,
    Fault::Divergence,
    Fault::StuckTimer,
];

impl Fault {
    fn passing() -> impl Iterator<Item = (Self, u64)> {
        let hooks = [
            (Hook::Open, 4),
            (Hook::Apply, 4),
            (Hook::Answer, 2),
            (Hook::Snapshot, 5),
            (Hook::Restore, 2),
            (Hook::Flush, 3),
            (Hook::Remove, 3),
        ];
        let code = hooks.into_iter().flat_map(|(hook, weight)| {
            [FailureMode::Fails, FailureMode::Panics, FailureMode::Hangs]
                .map(|it| (Self::Code(hook, it), weight))
        });
        // An answer cannot be an error.
        let code = code.filter(|it| it.0 != Self::Code(Hook::Answer, FailureMode::Fails));
        PASSING.into_iter().chain(code)
    }

    /// Returns the faults that a plan draws together. [`Self::WrongMtu`] and [`Self::BlockedPort`]
    /// have a stage of their own.
    pub(crate) fn all() -> impl Iterator<Item = Self> {
        Self::passing().map(|it| it.0).chain(OTHERS)
    }

    /// Returns whether the fault can concern groups with one of these sorts.
    pub(crate) fn is_possible(self, sorts: &[Sort], is_placed: bool) -> bool {
        let needs_placement = matches!(
            self,
            Self::NearlyFullDisk
                | Self::LostReplicas
                | Self::Code(Hook::Open | Hook::Answer | Hook::Remove, _)
        );
        let needs_disk = matches!(
            self,
            Self::Code(Hook::Flush, _) | Self::Code(Hook::Apply, FailureMode::Fails)
        );
        let needs_service = matches!(self, Self::WrongClock | Self::ClockJump | Self::StuckTimer);
        let has_disk = sorts.contains(&Sort::Disk);
        // The disk of a state machine cannot be copied.
        (is_placed || !needs_placement)
            && if has_disk {
                self != Self::OldCopy
            } else {
                !needs_disk
            }
            && (sorts.contains(&Sort::Service) || !needs_service)
    }

    pub(crate) const fn needs_names(self) -> bool {
        matches!(self, Self::Dns | Self::NewAddress)
    }

    /// Returns false if the hosts lack the names or the certificates that the fault concerns.
    fn has_effect(self, config: &ClusterConfig) -> bool {
        (config.has_names || !self.needs_names())
            && (config.has_low_limits || self != Self::ExpiredCertificate)
    }

    /// Returns whether a host with this fault still answers, but cannot do its work.
    const fn is_gray_failure(self) -> bool {
        matches!(
            self,
            Self::FullDisk
                | Self::HangingDisk
                | Self::FailingDisk
                | Self::UnreadableDisk
                | Self::Code(..)
        )
    }

    /// Returns whether the data of a host may be lost or useless afterwards.
    pub(crate) const fn is_loss(self) -> bool {
        matches!(
            self,
            Self::LostDirectory
                | Self::DamagedLog
                | Self::MissingFile
                | Self::DamagedSnapshot
                | Self::OldCopy
                | Self::LostReplicas
                | Self::LostMajority
                | Self::LostCluster
                | Self::Divergence
        )
    }

    /// Returns whether a fault phase can draw this fault at any time.
    pub(crate) const fn is_frequent(self) -> bool {
        !self.is_loss() && !matches!(self, Self::WrongClock | Self::StuckTimer)
    }

    pub(crate) const fn can_last(self) -> bool {
        self.is_gray_failure()
            || matches!(
                self,
                Self::Outage | Self::Pause | Self::Partition | Self::PartialPartition
            )
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let words = if let Self::Code(hook, failure_mode) = self {
            format!("{hook:?}{failure_mode:?}")
        } else {
            format!("{self:?}")
        };
        for (at, letter) in words.char_indices() {
            let space = if at > 0 && letter.is_uppercase() {
                " "
            } else {
                ""
            };
            write!(f, "{space}{}", letter.to_ascii_lowercase())?;
        }
        Ok(())
    }
}

/// A fault, and the place that it hits.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Hit {
    pub(crate) fault: Fault,
    pub(crate) at: usize,
    /// A second machine, for the faults that need one.
    pub(crate) other: usize,
    /// For a fault of the user's code: the only group that has it.
    pub(crate) group: Option<u64>,
}

pub(crate) struct Faults {
    dice: Dice,
    enabled: BTreeSet<Fault>,
    /// The faults that have begun, with their ends.
    active: Vec<(Fault, Time)>,
    permanent: Vec<Hit>,
    /// The machines whose network has had a fault, each with the time from which its connections
    /// work again.
    reachable_from: BTreeMap<usize, Time>,
    /// The machines with a permanent fault of the network. The end of the other faults limits their
    /// time in `reachable_from` too.
    partitioned_for_good: Vec<usize>,
    /// Whether a fault other than the loss of the cluster has begun since the cluster has last
    /// healed.
    pub(crate) has_struck: bool,
    /// A machine, an earlier copy of its disk, and the number of the run before which the copy was
    /// taken.
    old_copy: Option<(usize, SimDisk, u64)>,
}

impl Faults {
    pub(crate) const fn new(dice: Dice, enabled: BTreeSet<Fault>) -> Self {
        Self {
            dice,
            enabled,
            active: Vec::new(),
            permanent: Vec::new(),
            reachable_from: BTreeMap::new(),
            partitioned_for_good: Vec::new(),
            has_struck: false,
            old_copy: None,
        }
    }

    pub(crate) fn is_enabled(&self, fault: Fault) -> bool {
        self.enabled.contains(&fault)
    }

    pub(crate) fn permanent(&self) -> &[Hit] {
        &self.permanent
    }

    /// Returns the time from which all hosts can reach each other again.
    pub(crate) fn connected_from(&self) -> Time {
        self.reachable_from.values().copied().fold(0, Time::max)
    }

    /// Returns whether the network of a machine has had a fault since the cluster has healed, or
    /// still recovers from an earlier one.
    pub(crate) fn was_unreachable(&self, cluster: &Cluster<'_>, at: usize) -> bool {
        self.reachable_from(at) > cluster.now.min(cluster.healed_at + RECONNECTION_TIME)
    }

    /// Returns the time from which the connections of a machine work again.
    pub(crate) fn reachable_from(&self, at: usize) -> Time {
        self.reachable_from.get(&at).copied().unwrap_or(0)
    }

    /// Records the machines that a fault of the network concerns.
    fn mark_hit(&mut self, hit: Hit, machines: usize, until: Time) {
        let is_pair = matches!(hit.fault, Fault::Partition | Fault::PartialPartition);
        let is_hit =
            |&it: &usize| it == hit.at || is_pair && it == hit.other || hit.fault == Fault::Dns;
        self.mark_unreachable((0..machines).filter(is_hit), until);
    }

    pub(crate) fn mark_unreachable(&mut self, machines: impl Iterator<Item = usize>, until: Time) {
        for at in machines {
            let from = self.reachable_from.entry(at).or_default();
            *from = (until + RECONNECTION_TIME).max(*from);
            self.partitioned_for_good
                .extend((until >= FOREVER).then_some(at));
        }
    }

    pub(crate) fn active(&self, now: Time) -> impl Iterator<Item = Fault> {
        self.active
            .iter()
            .filter(move |it| now <= it.1)
            .map(|it| it.0)
    }

    /// Records that a fault lasts until this time.
    pub(crate) fn record_active(&mut self, fault: Fault, until: Time) {
        self.has_struck |= fault != Fault::LostCluster;
        self.active.push((fault, until));
    }

    /// Chooses the place of a fault. `groups` are those that exist.
    pub(crate) fn aim(
        &mut self,
        cluster: &Cluster<'_>,
        fault: Fault,
        groups: &[u64],
    ) -> Option<Hit> {
        let machines = &cluster.machines;
        let used: Vec<usize> = (0..machines.len())
            .filter(|&at| machines[at].starts_at.is_some())
            .collect();
        let [at, other] = [(); 2].map(|()| used.get(self.dice.position(used.len())).copied());
        let leader = self.dice.chance(300).then(|| cluster.leader()).flatten();
        let group = groups.get(self.dice.position(groups.len())).copied();
        let group = group.filter(|_| matches!(fault, Fault::Code(..)) && self.dice.chance(400));
        Some(Hit {
            fault,
            at: leader.or(at)?,
            other: other?,
            group,
        })
    }

    /// Begins a random fault that ends by itself.
    pub(crate) fn break_something(&mut self, cluster: &mut Cluster<'_>, groups: &[u64]) {
        let enabled: Vec<_> = Fault::passing()
            .filter(|it| self.is_enabled(it.0))
            .collect();
        let mut rest = self.dice.below(enabled.iter().map(|it| it.1).sum());
        let chosen = enabled
            .into_iter()
            .find(|it| rest.checked_sub(it.1).map(|it| rest = it).is_none());
        self.break_briefly(cluster, chosen.map(|it| it.0), groups);
    }

    /// Begins a fault at a random place, for a random time. Returns false if there is no place or
    /// no fault.
    pub(crate) fn break_briefly(
        &mut self,
        cluster: &mut Cluster<'_>,
        fault: Option<Fault>,
        groups: &[u64],
    ) -> bool {
        let longest = if self.dice.chance(250) {
            8 * SECOND
        } else {
            3 * SECOND
        };
        let until = cluster.now + self.dice.below(longest);
        let Some(hit) = fault.and_then(|it| self.aim(cluster, it, groups)) else {
            return false;
        };
        self.inflict(cluster, hit, until);
        // Hosts have the same program, and their disks fill at the same speed.
        if matches!(hit.fault, Fault::FullDisk | Fault::Code(..)) && self.dice.chance(300) {
            for at in (0..cluster.machines.len()).filter(|&it| it != hit.at) {
                if self.dice.chance(700) {
                    self.inflict(cluster, Hit { at, ..hit }, until);
                }
            }
        }
        true
    }

    /// Begins a fault that only [`end_all`](Self::end_all) ends.
    pub(crate) fn break_for_good(&mut self, cluster: &mut Cluster<'_>, hit: Hit) {
        cluster.totals.with_permanent = 1;
        self.permanent.push(hit);
        self.inflict(cluster, hit, FOREVER);
    }

    pub(crate) fn inflict(&mut self, cluster: &mut Cluster<'_>, hit: Hit, until: Time) {
        let Hit {
            fault,
            at,
            other,
            group,
        } = hit;
        let place = match group {
            Some(group) => format!("{} in group {group}", name(at)),
            None if matches!(fault, Fault::PartialPartition | Fault::JointShutdown) => {
                format!("{} and {}", name(at), name(other))
            }
            None => name(at),
        };
        cluster.note(match until {
            FOREVER => format!("{place}: {fault}, for good"),
            _ => format!(
                "{place}: {fault}, until {:.3} s",
                until as f64 / SECOND as f64
            ),
        });
        if fault.has_effect(&cluster.config) {
            self.record_active(fault, until);
        }
        self.break_process(cluster, hit, until);
        self.break_network(cluster, hit, until);
        self.break_machine(cluster, hit, until);
    }

    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the next two functions have the other faults"
    )]
    fn break_process(
        &mut self,
        cluster: &mut Cluster<'_>,
        Hit {
            fault, at, other, ..
        }: Hit,
        until: Time,
    ) {
        match fault {
            Fault::Crash => cluster.crash(at),
            // These calls are made only after a start.
            Fault::Code(Hook::Open | Hook::Restore, _) if self.dice.chance(600) => {
                cluster.crash(at)
            }
            Fault::Outage => {
                cluster.crash(at);
                let starts_at = &mut cluster.machines[at].starts_at;
                *starts_at = starts_at.map(|it| it.max(FOREVER.min(until + 3 * SECOND)));
                cluster.totals.outages += 1;
            }
            Fault::JointShutdown => {
                let count = [at, other]
                    .into_iter()
                    .filter(|&it| cluster.shut_down(it, until))
                    .count();
                cluster.totals.departures += u64::from(count > 1);
            }
            Fault::NewAddress => {
                cluster.crash(at);
                if cluster.config.has_names {
                    self.change_address(cluster, at, other);
                }
            }
            _ => {}
        }
    }

    fn change_address(&mut self, cluster: &mut Cluster<'_>, at: usize, other: usize) {
        if other != at && !cluster.machines[other].is_old_copy && self.dice.chance(500) {
            cluster.crash(other);
            let machines = &mut cluster.machines;
            (machines[at].socket, machines[other].socket) =
                (machines[other].socket, machines[at].socket);
            cluster.totals.swaps += 1;
        } else {
            let socket = &mut cluster.machines[at].socket;
            socket.set_port(socket.port() + 1);
            cluster.totals.moves += 1;
        }
    }

    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "two other functions have the other faults"
    )]
    fn break_network(&mut self, cluster: &mut Cluster<'_>, hit: Hit, until: Time) {
        let (fault, at, other) = (hit.fault, hit.at, hit.other);
        let mut directions = cluster.network.directions_to(at);
        if self.dice.chance(500) {
            directions.retain(|_| self.dice.chance(300));
        }
        let (network, totals) = (&mut cluster.network, &mut cluster.totals);
        let (count, is_both) = (directions.len() as u64, self.dice.chance(500));
        let mut partition = |from: usize, to: usize| {
            network.partitioned_until[from][to] = until.max(network.partitioned_until[from][to])
        };
        match fault {
            Fault::Partition => {
                let is_inside = |it| it == at || it == other && is_both && until != FOREVER;
                let all = 0..cluster.machines.len();
                for from in all.clone() {
                    all.clone()
                        .filter(|&to| is_inside(from) != is_inside(to))
                        .for_each(|to| partition(from, to));
                }
                totals.partitions += 1;
            }
            Fault::PartialPartition => {
                partition(at, other);
                is_both.then(|| partition(other, at));
                totals.partial_partitions += 1;
            }
            Fault::Stall => {
                directions
                    .into_iter()
                    .for_each(|it| network.stall(it, until));
                totals.stalls += count;
            }
            Fault::Reset | Fault::ExpiredCertificate => {
                directions.into_iter().for_each(|it| network.reset(it.0));
                totals.resets += count;
            }
            Fault::DeadConnection => {
                for (stream, side) in directions {
                    network.stall((stream, side), Time::MAX);
                    network.stall((stream, 1 - side), if is_both { Time::MAX } else { 0 });
                }
                totals.dead_connections += count;
            }
            Fault::SlowLink => {
                network.slow_until[at] = (8 << 10 << self.dice.below(4), until);
                totals.slow_links += 1;
            }
            Fault::WrongMtu => {
                network.narrow_until[at] =
                    [[until; 2], [until, 0], [0, until]][self.dice.position(3)];
                totals.wrong_mtus += 1;
            }
            Fault::BlockedPort => {
                network.port_blocked_until[at] = until;
                totals.stalls += 1;
            }
            Fault::Dns => {
                cluster.dns_fault = (until, is_both);
                totals.dns_faults += u64::from(cluster.config.has_names);
            }
            _ => return,
        }
        self.mark_hit(hit, cluster.machines.len(), until);
    }

    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the last two functions have the other faults"
    )]
    fn break_machine(
        &mut self,
        cluster: &mut Cluster<'_>,
        Hit {
            fault, at, group, ..
        }: Hit,
        until: Time,
    ) {
        let (machine, totals) = (&mut cluster.machines[at], &mut cluster.totals);
        let extend = |end: &mut Time| *end = until.max(*end);
        let count = match fault {
            Fault::Pause => {
                extend(&mut machine.paused_until);
                &mut totals.pauses
            }
            Fault::ExpiredCertificate if cluster.config.has_low_limits => {
                extend(&mut machine.expired_until);
                &mut totals.expired_certificates
            }
            Fault::FullDisk => {
                machine.fill_disk(until);
                &mut totals.filled
            }
            Fault::NearlyFullDisk => {
                machine.fill_nearly(until);
                &mut totals.nearly_full
            }
            Fault::HangingDisk => {
                extend(&mut machine.hangs_until);
                &mut totals.hanging_disks
            }
            Fault::FailingDisk => {
                extend(&mut machine.fails_until);
                machine
                    .disk
                    .faults()
                    .inspect(|it| it.fail_writes_after(self.dice.below(10)));
                &mut totals.failing_disks
            }
            Fault::UnreadableDisk => {
                machine.fail_reads(until);
                &mut totals.unreadable_disks
            }
            Fault::SlowCode => {
                extend(&mut machine.slow_until);
                &mut totals.slow_machines
            }
            Fault::Code(hook, failure_mode) => {
                let is_single = failure_mode == FailureMode::Panics
                    && until != FOREVER
                    && self.dice.chance(500);
                machine.add_defect(Defect {
                    hook,
                    failure_mode,
                    group,
                    until,
                    is_single,
                });
                match failure_mode {
                    FailureMode::Fails => &mut totals.failing_machines,
                    FailureMode::Panics => &mut totals.panics,
                    FailureMode::Hangs => &mut totals.hanging_machines,
                }
            }
            _ => return,
        };
        *count += 1;
    }

    /// Lets all clocks jump, or one clock go wrong. `is_outvoted` is true if each majority contains
    /// several members.
    pub(crate) fn disturb_clocks(&mut self, cluster: &mut Cluster<'_>, is_outvoted: bool) {
        match self.dice.below(40) {
            0 if self.is_enabled(Fault::ClockJump) => {
                let longest = [SECOND, 30 * SECOND, 600 * SECOND][self.dice.position(3)];
                cluster.jump(self.dice.below(longest));
                self.record_active(Fault::ClockJump, cluster.now + SECOND / 2);
            }
            // Only one machine ever has a wrong clock, so every majority of several members
            // contains a correct one.
            1 | 2
                if is_outvoted
                    && self.is_enabled(Fault::WrongClock)
                    && !has_single_voter(cluster) =>
            {
                let error = [-86_400_000, -3000, 0, 3000, 3_600_000][self.dice.position(5)];
                cluster.note(format_args!("the clock of a is wrong by {error} ms"));
                cluster.machines[0].clock_error.store(error, Relaxed);
                cluster.totals.wrong_clocks += 1;
                self.record_active(Fault::WrongClock, cluster.now + SECOND);
            }
            _ => {}
        }
    }

    /// Ends all faults except for the permanent ones. Dead connections stay dead, because the hosts
    /// have to notice them.
    pub(crate) fn end_passing(&mut self, cluster: &mut Cluster<'_>) {
        self.end(cluster, FOREVER - 1);
    }

    pub(crate) fn end_all(&mut self, cluster: &mut Cluster<'_>) {
        self.permanent.clear();
        let partition = std::mem::take(&mut self.partitioned_for_good);
        self.mark_unreachable(partition.into_iter(), cluster.now);
        self.end(cluster, Time::MAX);
    }

    /// Ends the faults that would last at most until `limit`.
    fn end(&mut self, cluster: &mut Cluster<'_>, limit: Time) {
        cluster.note(if self.permanent.is_empty() {
            "all faults end"
        } else {
            "the other faults end"
        });
        let now = cluster.now;
        (cluster.is_in_fault_phase, cluster.crashes_in_jobs) = (false, false);
        for at in 0..cluster.machines.len() {
            let paused_until = cluster.machines[at].paused_until;
            cluster.machines[at].end_faults(now, limit);
            // Its next tick is planned for the end of the pause, and no peer may be there to wake it.
            if cluster.machines[at].paused_until < paused_until {
                cluster.wake_now(at);
            }
        }
        let partitions = cluster.network.partitioned_until.iter_mut().flatten();
        let partitions = partitions.chain(cluster.network.narrow_until.iter_mut().flatten());
        let partitions = partitions.chain(&mut cluster.network.port_blocked_until);
        partitions.filter(|it| **it <= limit).for_each(|it| *it = 0);
        cluster.network.end_slowness(now);
        cluster.dns_fault.0 = 0;
        cluster.correct_clocks();
        self.active.retain(|it| it.1 > limit);
        let ends = self.reachable_from.values_mut();
        ends.for_each(|it| *it = (now + RECONNECTION_TIME).min(*it));
    }
}

/// A placed group has only one voter for some time after its recovery.
fn has_single_voter(cluster: &Cluster<'_>) -> bool {
    let mut replicas = cluster
        .running()
        .flat_map(|it| it.1.engine.placed_replicas(None));
    replicas.any(|it| it.members.voters.len() == 1)
}

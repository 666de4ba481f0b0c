//! A machine with its faults, and the properties that all machines of a run share.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

use almadia_host::HostBuilder;
use almadia_host::host_engine::Limits;
use almadia_host::log::Files;

use super::process::Running;
use crate::Dice;
use crate::service::code::{Defect, FailureMode, FaultInjector, Hook, Sort, Upgrade};
use crate::service::units::{MILLISECOND, SECOND, Time};
use crate::storage::{Place, SimDisk};

/// The limit of the logs in most runs, in bytes. The minimum of the builder would make runs much
/// slower.
pub(crate) const SMALL_LOG_BYTES: u64 = 32 << 10;

/// The rate at which the hosts check their files, in bytes per second.
pub(crate) const SCRUB_RATE: u64 = 128 << 10;

/// The settings, the software and the speed of the machines.
#[derive(Clone, Debug)]
pub(crate) struct ClusterConfig {
    /// The number of machines in the list of the cluster.
    pub(crate) listed: usize,
    /// The sort of the first group.
    pub(crate) first: Sort,
    /// Whether the operator has seen the cluster. A host that loses its directory then only joins.
    pub(crate) has_formed: bool,
    pub(crate) has_names: bool,
    pub(crate) has_leases: bool,
    pub(crate) may_poll: bool,
    /// The limit of the logs, or `None` for the minimum of the builder.
    pub(crate) max_log_bytes: Option<u64>,
    pub(crate) may_log_grow: bool,
    /// Whether the members watch groups, and the service of the simulator has effects.
    pub(crate) has_background_clients: bool,
    /// Whether the members run [transactions](crate::service::transactions). States on a disk then
    /// also link their splits, and stream their snapshots.
    pub(crate) is_database: bool,
    pub(crate) snapshot_padding: u64,
    /// The longest usual time of a job.
    pub(crate) job_time: Time,
    pub(super) latency: Time,
    pub(crate) limits: Limits,
    pub(crate) has_low_limits: bool,
    /// Whether the run measures goodput. Its hosts then have the default limits, and many groups.
    pub(crate) is_loaded: bool,
    /// Whether the state machine of each group has a thread and a processor of its own.
    pub(crate) has_apply_threads: bool,
    /// Whether a diverged replica has to stop.
    pub(crate) is_compared: bool,
    /// Whether keys have little time and memory. A repeated key then comes with a new command,
    /// which may be applied.
    pub(crate) forgets_keys: bool,
    pub(crate) has_kinds: bool,
    pub(crate) zones: usize,
    pub(crate) repair_after: Time,
    pub(crate) max_moves: usize,
    /// Whether the new software balances by size and by load, and whether the state machines claim
    /// large sizes.
    pub(crate) has_weights: bool,
    pub(crate) has_sizes: bool,
    /// Whether the old software has the release 0.1.4 of the library.
    pub(crate) has_old_release: bool,
    /// What else the old software lacks: the new program of the services, and the kinds on one
    /// machine.
    pub(crate) upgrade: Upgrade,
    pub(crate) without_kinds: Option<usize>,
}

impl ClusterConfig {
    pub(crate) fn draw(dice: &mut Dice, listed: usize, first: Sort) -> Self {
        Self {
            listed,
            first,
            has_formed: false,
            has_names: dice.chance(500),
            has_leases: dice.chance(250),
            max_log_bytes: (!dice.chance(10)).then_some(SMALL_LOG_BYTES),
            may_log_grow: false,
            may_poll: false,
            has_background_clients: false,
            is_database: false,
            snapshot_padding: [0, 3 << 10, 40 << 10][dice.position(3)],
            job_time: [MILLISECOND, 5 * MILLISECOND, 30 * MILLISECOND][dice.position(3)],
            latency: [100, 2 * MILLISECOND, 20 * MILLISECOND][dice.position(3)],
            limits: Limits {
                scrub_bytes: 16 << 10,
                // Five election timeouts. Each run has many failures, and has to heal in time.
                probation_ticks: 100,
                // Even the longest suspicion ends within the time for healing.
                suspicion_ticks: 60,
                ..Limits::default()
            },
            has_low_limits: false,
            is_loaded: false,
            has_apply_threads: false,
            is_compared: first == Sort::Service,
            forgets_keys: false,
            has_kinds: false,
            zones: 3,
            repair_after: 3 * SECOND,
            max_moves: 16,
            has_weights: false,
            has_sizes: false,
            has_old_release: false,
            upgrade: Upgrade::None,
            without_kinds: None,
        }
    }

    pub(crate) fn lower_limits(&mut self, dice: &mut Dice, machines: usize) {
        self.has_low_limits = true;
        self.limits = Limits {
            turns: 1,
            groups_for_period: 2,
            openings: 1,
            listed_groups: 0,
            allocation_bytes: 512,
            kept_bytes: 1,
            gain_bytes: 1,
            scrub_bytes: 2 << 10,
            step_bytes: 2 << 10 << dice.below(4),
            queued_bytes: 4 << 10 << dice.below(4),
            window_bytes: 1 << 10,
            // Each other host needs two lanes.
            accepted: 3 * machines,
            receiving: 1,
            unreleased_bytes: 0,
            request_bytes: 4 << 10,
            ..self.limits
        };
        if self.limits.step_bytes <= 4 << 10 {
            self.limits.large_state_bytes = 16;
        }
    }

    /// Returns whether the hosts begin with software that differs from the new one.
    pub(crate) fn has_old_software(&self) -> bool {
        self.has_old_release || self.upgrade != Upgrade::None || self.without_kinds.is_some()
    }

    pub(crate) fn zone(&self, at: usize) -> String {
        (at % self.zones).to_string()
    }
}

/// A machine, which runs at most one host.
pub(crate) struct Machine {
    pub(crate) disk: SimDisk,
    /// The number of the directory on the disk. It changes when the directory is deleted.
    pub(crate) directory: u64,
    /// The number of the volume with the data of placed groups.
    pub(crate) volume: u64,
    pub(crate) running: Option<Running>,
    /// The time from which the host is to run. `None` if the machine is not used.
    pub(crate) starts_at: Option<Time>,
    /// The time at which its last process has ended.
    pub(crate) ended: Time,
    /// Whether the host may form the cluster with an empty directory. Otherwise it only joins.
    pub(crate) may_form: bool,
    /// Whether the next start uses the new software.
    pub(crate) is_new: bool,
    /// Whether the host has to keep the versions from rising. Without the kinds, its old software
    /// is not enough for this.
    pub(super) is_holding: bool,
    /// Whether the host has to keep the way back to the last release.
    pub(super) is_compatible: bool,
    /// Whether the last process has had no kinds.
    pub(super) has_lacked_kinds: bool,
    /// Changes the usual settings of the host.
    pub(crate) adjust: fn(HostBuilder) -> HostBuilder,
    pub(crate) socket: SocketAddr,
    /// The speed of the monotonic clock, in thousandths of the true speed.
    pub(super) clock_speed: u64,
    /// The milliseconds by which the other clock is wrong.
    pub(crate) clock_error: Arc<AtomicI64>,
    /// The times until which the process is paused, and the disk hangs, is full, is nearly full,
    /// fails writes or fails reads.
    pub(crate) paused_until: Time,
    pub(crate) hangs_until: Time,
    pub(crate) full_until: Time,
    pub(crate) nearly_full_until: Time,
    pub(crate) fails_until: Time,
    pub(crate) unreadable_until: Time,
    /// The times until which state machines are slow or have defects, and the certificates are
    /// invalid.
    pub(crate) slow_until: Time,
    pub(crate) broken_until: Time,
    pub(crate) expired_until: Time,
    /// The time until which snapshots or flushes of state machines fail.
    pub(crate) unsaved_until: Time,
    /// The planned end of the defects of each group. `None` stands for all groups.
    defects_until: BTreeMap<Option<u64>, Time>,
    pub(crate) injector: Arc<FaultInjector>,
    /// The numbers of the background jobs that do not end.
    pub(crate) hanging_jobs: Range<u64>,
    pub(crate) has_hanging_copies: bool,
    /// Whether reads of entries do not end, although the log can be written.
    pub(crate) has_hanging_reads: bool,
    /// Whether another thread takes the processor whenever the engine polls.
    pub(crate) has_rival: bool,
    /// Whether a fault has damaged the directory, so that the host may refuse it.
    pub(crate) is_damaged: bool,
    /// Whether a file of the directory was changed, so that the host may report it.
    pub(crate) has_damaged_file: bool,
    /// Whether `HostBuilder::recover` has run on the directory.
    pub(crate) has_recovered: bool,
    /// Whether the directory is an old copy.
    pub(crate) is_old_copy: bool,
    /// The machine whose directory and name this one has copied.
    pub(crate) copy_of: Option<usize>,
}

impl Machine {
    pub(super) fn new(at: usize, config: &ClusterConfig, clock_speed: u64) -> Self {
        let is_member = at < config.listed;
        Self {
            disk: SimDisk::default(),
            directory: at as u64,
            volume: at as u64,
            running: None,
            starts_at: is_member.then_some(0),
            ended: 0,
            may_form: is_member,
            is_new: !config.has_old_software(),
            is_holding: false,
            is_compatible: false,
            has_lacked_kinds: false,
            adjust: std::convert::identity,
            socket: SocketAddr::from(([127, 0, 0, at as u8 + 1], 7000)),
            clock_speed,
            clock_error: Arc::default(),
            paused_until: 0,
            hangs_until: 0,
            full_until: 0,
            nearly_full_until: 0,
            fails_until: 0,
            unreadable_until: 0,
            slow_until: 0,
            broken_until: 0,
            expired_until: 0,
            unsaved_until: 0,
            defects_until: BTreeMap::new(),
            injector: Arc::new(FaultInjector::new(at)),
            hanging_jobs: 0..0,
            has_hanging_copies: false,
            has_hanging_reads: false,
            has_rival: false,
            is_damaged: false,
            has_damaged_file: false,
            has_recovered: false,
            is_old_copy: false,
            copy_of: None,
        }
    }

    /// Returns the first time at which neither the disk nor a state machine returns errors.
    pub(crate) fn works_from(&self) -> Time {
        self.disk_works_from().max(self.broken_until)
    }

    /// Like [`works_from`](Self::works_from), but ignores the defects of other groups.
    pub(crate) fn group_works_from(&self, group: u64) -> Time {
        let defects = [None, Some(group)].map(|it| self.defects_until.get(&it));
        let until = defects.into_iter().flatten().copied().fold(0, Time::max);
        self.disk_works_from().max(until.min(self.broken_until))
    }

    fn disk_works_from(&self) -> Time {
        self.full_until
            .max(self.fails_until)
            .max(self.unreadable_until)
    }

    /// Returns the first time at which the machine also hangs nowhere.
    pub(crate) fn is_well_from(&self) -> Time {
        self.works_from()
            .max(self.hangs_until)
            .max(self.paused_until)
    }

    pub(crate) fn fill_disk(&mut self, until: Time) {
        self.full_until = self.full_until.max(until);
        self.disk.set_capacity(Some(self.disk.used_bytes()));
    }

    pub(crate) fn fill_nearly(&mut self, until: Time) {
        self.nearly_full_until = self.nearly_full_until.max(until);
        self.injector.is_nearly_full.store(true, Relaxed);
    }

    pub(crate) fn fail_reads(&mut self, until: Time) {
        self.unreadable_until = self.unreadable_until.max(until);
        self.injector.reads.store(true, Relaxed);
    }

    pub(crate) fn add_defect(&mut self, defect: Defect) {
        self.broken_until = self.broken_until.max(defect.until);
        if matches!(defect.hook, Hook::Snapshot | Hook::Flush)
            && defect.failure_mode != FailureMode::Hangs
        {
            self.unsaved_until = self.unsaved_until.max(defect.until);
        }
        let until = self.defects_until.entry(defect.group).or_default();
        *until = defect.until.max(*until);
        self.injector.defects().push(defect);
    }

    /// Ends the faults whose time is over.
    pub(super) fn repair(&self, now: Time) {
        if now >= self.full_until {
            self.disk.set_capacity(None);
        }
        if now >= self.fails_until {
            self.disk.faults().map(|it| it.end());
        }
        let injector = &self.injector;
        injector.reads.store(now < self.unreadable_until, Relaxed);
        injector
            .is_nearly_full
            .store(now < self.nearly_full_until, Relaxed);
        injector
            .defects()
            .retain(|it| now < it.until.min(self.broken_until));
    }

    /// Ends the faults that would last at most until `limit`.
    pub(crate) fn end_faults(&mut self, now: Time, limit: Time) {
        (self.hanging_jobs, self.has_hanging_reads) = (0..0, false);
        self.injector.speed.end_limits();
        self.injector.defects().retain(|it| it.until > limit);
        let ends = [
            &mut self.paused_until,
            &mut self.hangs_until,
            &mut self.full_until,
            &mut self.nearly_full_until,
            &mut self.fails_until,
            &mut self.unreadable_until,
            &mut self.slow_until,
            &mut self.broken_until,
            &mut self.expired_until,
            &mut self.unsaved_until,
        ];
        for end in ends
            .into_iter()
            .chain(&mut self.starts_at)
            .chain(self.defects_until.values_mut())
            .filter(|it| **it <= limit)
        {
            *end = now.min(*end);
        }
        self.repair(now);
    }

    pub(crate) fn file_names(&self) -> Vec<String> {
        Files::names(&self.disk).expect("reads do not fail")
    }

    /// Returns the content of the first backup that was set aside under this label.
    pub(crate) fn set_aside(&self, label: &str) -> Option<Vec<u8>> {
        let name = self
            .file_names()
            .into_iter()
            .find(|it| it.starts_with(label))?;
        let file = self.disk.open(name).expect("it is listed");
        let mut bytes = vec![0; file.size_bytes().expect("reads do not fail") as usize];
        file.read_at(0, &mut bytes).expect("reads do not fail");
        let checksum = bytes.split_off(bytes.len() - 4);
        assert_eq!(checksum, crc32fast::hash(&bytes).to_le_bytes());
        Some(bytes)
    }

    /// Returns the size of the files of the shared log.
    pub(crate) fn log_bytes(&self) -> u64 {
        let logs = self
            .file_names()
            .into_iter()
            .filter(|it| it.ends_with(".log"));
        let size = |name| self.disk.open(name).and_then(|it| it.size_bytes());
        logs.map(|it| size(it).expect("reads do not fail")).sum()
    }

    pub(crate) fn has_kept_files(&self) -> bool {
        self.file_names().iter().any(|it| it.ends_with(".kept"))
    }

    /// Returns a copy of the disk, as it is when the process ends.
    pub(crate) fn copy_of_disk(&self) -> SimDisk {
        self.disk.begin();
        self.disk
            .crash(0, &[])
            .expect("the first crash always exists")
            .place
    }
}

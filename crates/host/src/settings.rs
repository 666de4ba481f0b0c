//! The settings of a host, as the engine needs them.

use core::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use crate::clock::{Tick, WallClock};
use crate::error::OpenError;
use crate::event_log::HostEventLog;
use crate::log::Options;
use crate::membership::{Features, is_unusable};
use crate::snapshots::{LARGE_BYTES, SYNC_BYTES};
use crate::status::published::KeySettings;
use crate::tuning::{
    ELECTION_TICKS, FIRST_SUSPICION_TICKS, KEPT_RESULT_BYTES, MAX_DEFAULT_FREE_BYTES,
    MAX_PROBATION_TICKS, MAX_REQUEST_BYTES, MAX_TIMEOUT_FACTOR,
};

/// The limits that only large hosts reach. The simulator lowers them, so that its small hosts reach
/// them too.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The number of sleeping groups that wake at the same time for the same kind of reason.
    pub turns: usize,
    /// Regular work for all groups becomes rarer with each of these numbers of groups, so that its
    /// cost stays the same.
    pub groups_for_period: usize,
    /// The number of groups without any state that are opened at the same time.
    pub openings: usize,
    /// The number of groups that a position lists. A longer list has its own file.
    pub listed_groups: usize,
    /// The log grows in steps of this size. All writers wait while the zeros of a step are written.
    pub allocation_bytes: u64,
    /// One cleaning begins no further kept file after it has kept this number of bytes.
    pub kept_bytes: u64,
    /// The size of the steps in which a snapshot is made durable.
    pub step_bytes: u64,
    /// A state with a larger snapshot counts as large: a service writes it as a stream, and its
    /// replicas save it one after another.
    pub large_state_bytes: u64,
    /// The number of bytes that one job of the check of the stored files reads.
    pub scrub_bytes: u64,
    /// A paced replica gains at least this number of bytes on its leader in a tick.
    pub gain_bytes: u64,
    /// The size of all frames that wait in one channel. Further frames with users' data are
    /// dropped.
    pub queued_bytes: u64,
    /// The smallest window of a link. The other windows of flow control are multiples of it.
    pub window_bytes: u64,
    /// The number of incoming connections.
    pub accepted: usize,
    /// The number of snapshots that arrive at the same time, and of the interrupted ones that are
    /// kept.
    pub receiving: usize,
    /// The number of timers with the same time that fire without a pause.
    pub equal_timers: u64,
    /// Whether the host reports sizes, loads and its room to the catalog. Without them, the planner
    /// balances only numbers.
    pub has_weights: bool,
    /// The period in which a leader measures sizes and loads, in ticks.
    pub meter_ticks: u64,
    /// The longest probation of a host that keeps failing, in ticks.
    pub probation_ticks: u64,
    /// The first time for which a replica whose evaluations fail declines to lead, in ticks.
    pub suspicion_ticks: u64,
    /// A host releases single results of a placed group when they have more than this size.
    pub unreleased_bytes: usize,
    /// The size of the requests of transactions that a leader queues for one group.
    pub request_bytes: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            turns: 256,
            groups_for_period: 2000,
            openings: 256,
            listed_groups: 32,
            allocation_bytes: 256 << 10,
            kept_bytes: 32 << 20,
            step_bytes: SYNC_BYTES,
            large_state_bytes: LARGE_BYTES,
            scrub_bytes: 1 << 20,
            gain_bytes: 1 << 20,
            queued_bytes: 64 << 20,
            window_bytes: 64 << 10,
            accepted: 1024,
            receiving: 16,
            equal_timers: 100_000,
            has_weights: true,
            meter_ticks: 2 * ELECTION_TICKS,
            probation_ticks: MAX_PROBATION_TICKS,
            suspicion_ticks: FIRST_SUSPICION_TICKS,
            unreleased_bytes: KEPT_RESULT_BYTES,
            request_bytes: MAX_REQUEST_BYTES,
        }
    }
}

impl Limits {
    /// Returns whether periodic work over `groups` groups is due at this tick. The interval is
    /// `period` ticks, and grows by another `period` for each `groups_for_period` groups.
    pub(crate) fn is_time_for(&self, groups: usize, period: u64, tick: Tick) -> bool {
        tick % (period * (1 + groups / self.groups_for_period) as u64) == 0
    }
}

/// What a host does about replicas whose results differ. See
/// [`HostBuilder::on_divergence`](crate::HostBuilder::on_divergence).
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Divergence {
    /// The host compares nothing.
    #[serde(alias = "Ignore", alias = "IGNORE")]
    Ignore,
    /// The host reports differences in its [status](crate::Status::problems), and continues. Callers
    /// can then get wrong results.
    #[serde(alias = "Report", alias = "REPORT")]
    Report,
    /// The host also pauses its replica if that differs from a majority. Without a majority that
    /// agrees, a replica serves no caller while it differs from its leader.
    #[serde(alias = "Stop", alias = "STOP")]
    Stop,
}

/// The settings that [`HostBuilder`](crate::HostBuilder) collects.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Each engine sets its own, which its parts find here.
    pub(crate) event_log: HostEventLog,
    /// The path of the directory, only for messages.
    pub(crate) directory: PathBuf,
    /// The address at which the host listens.
    pub listening: Option<SocketAddr>,
    /// The DNS name from which the user has got that address.
    pub(crate) listening_name: Option<String>,
    pub(crate) cluster: Vec<String>,
    pub(crate) name: Option<String>,
    pub(crate) advertised: Option<String>,
    pub(crate) only_joins: bool,
    pub(crate) election_timeout: Duration,
    pub(crate) replace_after: Duration,
    /// The limit of the log in bytes. The sizes of log files, messages and chunks of snapshots
    /// follow it.
    pub max_log_bytes: u64,
    /// Whether the limit grows with the snapshots, because the user has set none.
    pub may_log_grow: bool,
    pub(crate) snapshot_bytes_per_second: u64,
    pub(crate) scrub_bytes_per_second: u64,
    pub(crate) has_leases: bool,
    pub(crate) may_poll: bool,
    /// `None` lets the runtime choose by the number of processors.
    pub(crate) apply_threads: Option<usize>,
    pub(crate) zone: String,
    pub(crate) repair_after: Duration,
    pub(crate) max_moves: usize,
    pub(crate) min_free_bytes: Option<u64>,
    /// Whether the connections use TLS, whose files can change.
    pub has_tls: bool,
    pub(crate) divergence: Option<Divergence>,
    pub(crate) max_clock_offset: Duration,
    pub(crate) key_limits: KeySettings,
    /// No version of a service rises above this one.
    pub(crate) held_version: u32,
    /// The release that has to be able to read all stored data.
    pub(crate) compatible_with: Option<String>,
    /// Returns a number that differs between builds of the program, even with the same version. It
    /// can block.
    pub(crate) build: fn() -> u64,
    /// The clock for the timestamps of services.
    pub clock: WallClock,
    /// The features that the host announces and uses.
    pub features: Features,
    /// The limits that users cannot change.
    pub limits: Limits,
    /// The seed of all random numbers of the engine.
    pub seed: u64,
}

/// Returns the name of a zone in lower case and without outer spaces, for comparisons. Otherwise
/// two spellings would count as two zones, and a majority could end up in one real zone.
pub(crate) fn zone_key(zone: &str) -> impl Iterator<Item = char> {
    zone.trim().chars().flat_map(char::to_lowercase)
}

impl Settings {
    /// The default of `keep_keys`.
    pub const KEY_TIME: Duration = Duration::from_secs(600);
    /// The default of `max_key_bytes`.
    pub(crate) const KEY_BYTES: u64 = 128 << 20;

    pub(crate) fn new(directory: PathBuf) -> Self {
        Self {
            event_log: HostEventLog::default(),
            directory,
            listening: None,
            listening_name: None,
            cluster: Vec::new(),
            name: None,
            advertised: None,
            only_joins: false,
            election_timeout: Duration::from_secs(1),
            replace_after: Duration::from_secs(30),
            max_log_bytes: Options::default().max_bytes,
            may_log_grow: true,
            snapshot_bytes_per_second: 128 << 20,
            scrub_bytes_per_second: 1 << 20,
            has_leases: false,
            may_poll: false,
            apply_threads: None,
            zone: String::new(),
            repair_after: Duration::from_secs(300),
            max_moves: 16,
            min_free_bytes: None,
            has_tls: false,
            divergence: None,
            max_clock_offset: Duration::from_secs(1),
            key_limits: KeySettings {
                lifetime: Self::KEY_TIME,
                max_bytes: Self::KEY_BYTES,
            },
            held_version: u32::MAX,
            compatible_with: None,
            build: || 0,
            clock: WallClock(Arc::new(|_| 0)),
            features: Features::ALL,
            limits: Limits::default(),
            seed: 0,
        }
    }

    /// Returns the newer stored formats that this host lets its cluster start to write. These are
    /// the ones that the release in `compatible_with` reads, or all without this setting, as far as
    /// this host supports them.
    pub(crate) fn allowed_formats(&self) -> Features {
        let release = self
            .compatible_with
            .as_deref()
            .and_then(Features::formats_of);
        release
            .unwrap_or(Features::FORMATS)
            .shared_with(self.features)
    }

    /// Returns for how many milliseconds this host votes for no other one after it has heard a
    /// leader. Returns `None` if leases are disabled.
    pub(crate) fn lease_millis(&self) -> Option<u64> {
        self.has_leases
            .then_some(self.election_timeout.as_millis() as u64)
    }

    /// Returns the duration of one tick.
    pub(crate) fn tick(&self) -> Duration {
        self.election_timeout / ELECTION_TICKS as u32
    }

    /// Returns the factor for the timeouts that are no numbers of ticks. A longer election timeout
    /// is a sign of distant hosts.
    pub(crate) fn timeout_factor(&self) -> f64 {
        self.election_timeout
            .as_secs_f64()
            .clamp(1.0, MAX_TIMEOUT_FACTOR)
    }

    /// Returns the number of ticks after which a silent member can be replaced.
    pub(crate) fn replace_ticks(&self) -> u64 {
        self.replace_after.div_duration_f64(self.tick()) as u64
    }

    /// Returns `repair_after` in ticks, but at least one election timeout.
    pub(crate) fn repair_ticks(&self) -> u64 {
        ELECTION_TICKS.max(self.repair_after.div_duration_f64(self.tick()) as u64)
    }

    /// Returns the free space below which a disk of this size is nearly full.
    pub(crate) fn min_free_bytes(&self, size_bytes: u64) -> u64 {
        (self.min_free_bytes).unwrap_or_else(|| MAX_DEFAULT_FREE_BYTES.min(size_bytes / 10))
    }

    pub(crate) fn zone_key(&self) -> String {
        zone_key(&self.zone).collect()
    }

    /// Fails if the name is empty, or if other hosts would get a wildcard as an address.
    pub(crate) fn check_names(&self) -> Result<(), OpenError> {
        if self.name.as_ref().is_some_and(|it| it.trim().is_empty()) {
            return Err(OpenError::EmptyName);
        }
        let mut addresses = self.advertised.iter().chain(&self.cluster);
        addresses
            .find(|it| is_unusable(it))
            .map_or(Ok(()), |it| Err(OpenError::UnusableAddress(it.clone())))
    }

    /// Returns the address at which this host listens as the user has written it, unless it is a
    /// wildcard.
    fn written_address(&self) -> Option<String> {
        let socket = self.listening.filter(|it| !it.ip().is_unspecified())?;
        let name = self.listening_name.as_ref();
        Some(name.map_or_else(
            || socket.to_string(),
            |it| format!("{it}:{}", socket.port()),
        ))
    }

    /// Returns the address at which other hosts can reach this one, if the settings show it.
    pub(crate) fn address(&self) -> Option<String> {
        self.advertised.clone().or_else(|| self.written_address())
    }

    /// Returns the addresses at which other hosts may reach this one. A listed name can also belong
    /// to another host with the same port.
    pub(crate) fn possible_addresses(&self) -> Vec<String> {
        let is_possible = |listed: &&String| {
            self.listening.is_some_and(|own| {
                let is_name = listed.parse::<SocketAddr>().is_err();
                (is_name || own.ip().is_unspecified())
                    && listed.ends_with(&format!(":{}", own.port()))
            })
        };
        let listed = self.cluster.iter().filter(is_possible).cloned();
        self.address().into_iter().chain(listed).collect()
    }

    /// Returns the listed addresses that are not known to be those of this host.
    pub(crate) fn others(&self) -> impl Iterator<Item = &String> {
        let listening = self.listening.map(|it| it.to_string());
        let own = [self.advertised.clone(), listening, self.written_address()];
        let is_other = move |&listed: &&String| !own.iter().flatten().any(|own| own == listed);
        self.cluster.iter().filter(is_other)
    }

    /// Returns whether these settings would form a cluster of only this host in an empty directory.
    /// `aliases` are further addresses at which the host is known to reach itself.
    pub(crate) fn may_form_alone(&self, aliases: &[Option<&String>]) -> bool {
        !self.only_joins && self.others().all(|it| aliases.contains(&Some(it)))
    }

    /// Returns the options of the WAL. A file has at most a quarter of the size limit, because
    /// space is freed by removing whole files. `salt` is the random number by which the log tells
    /// its own frames from the data of entries.
    pub(crate) fn log_options(&self, salt: u64) -> Options {
        let mut options = Options::default();
        options.segment_bytes = options.segment_bytes.min(self.max_log_bytes / 4);
        options.max_bytes = self.max_log_bytes;
        options.allocation_bytes = self.limits.allocation_bytes.min(options.segment_bytes / 4);
        options.salt = salt;
        options
    }

    /// Returns the size of the entries in one message, in bytes. A follower accepts whole messages,
    /// so they must be small compared to its log.
    pub(crate) fn max_message_bytes(&self) -> u64 {
        (self.max_log_bytes / 8).min(1 << 20)
    }

    /// Returns how many bytes of entries a replica whose catch-up is rate-limited gains on its
    /// leader in a tick. This is a quarter of the rate of snapshots, because a byte of an entry
    /// costs several times as much. `limits.gain_bytes` is the minimum.
    pub(crate) fn gain_bytes(&self) -> u64 {
        let of_snapshots = self.snapshot_bytes_per_second as f64 * self.tick().as_secs_f64();
        (of_snapshots as u64 / 4).max(self.limits.gain_bytes)
    }
}

//! The settings of a host, and the calls that start it.

mod address;
mod streams;

use std::any::TypeId;
use std::io;
use std::net::TcpListener;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

pub use self::address::ListenAddress;
use super::Host;
use super::replicated::Replicated;
use crate::clock::WallClock;
use crate::cluster::start;
use crate::error::OpenError;
use crate::files::AnyFiles;
use crate::files::directory::{Directory, Lock};
use crate::host_engine::launch;
use crate::machine::{AnyReplica, Machine, SharedReplica};
use crate::membership::Features;
use crate::placement::transactional::{Transactional, evaluate};
use crate::placement::{GroupInfo, Kinds, Placeable};
use crate::runtime::connector::{Backlog, Connector};
use crate::runtime::tls::{self, Tls};
use crate::runtime::{self, Blocking};
use crate::settings::{Divergence, Settings};
use crate::storage::HostDirectory;

/// The shortest and the longest election timeout that a host accepts.
const MIN_TIMEOUT: Duration = Duration::from_millis(20);
const MAX_TIMEOUT: Duration = Duration::from_secs(3600);

/// The settings of a host that is not running yet.
#[derive(Debug)]
#[must_use = "a host runs only after `open`"]
pub struct HostBuilder {
    settings: Settings,
    listener: Option<io::Result<TcpListener>>,
    /// `connect_with` sets both, but no connector outside of a Tokio runtime.
    connector: Option<Connector>,
    backlog: Option<Backlog>,
    tls: Option<tls::TlsFiles>,
    is_insecure: bool,
    has_incomplete_tls: bool,
    /// Whether a `Config` lists addresses that are all empty.
    has_only_empty_addresses: bool,
    pub(super) kinds: Kinds,
}

impl Host {
    /// Returns the default settings of a host that keeps its data in `directory`.
    /// [`HostBuilder::open`] starts the host.
    pub fn builder(directory: impl Into<PathBuf>) -> HostBuilder {
        HostBuilder {
            settings: Settings::new(directory.into()),
            listener: None,
            connector: None,
            backlog: None,
            tls: None,
            is_insecure: false,
            kinds: Kinds::default(),
            has_incomplete_tls: false,
            has_only_empty_addresses: false,
        }
    }
}

impl HostBuilder {
    /// Sets the address at which this host accepts connections from the other hosts. Default: none,
    /// which is enough for a single host.
    ///
    /// The host binds the address immediately, but reports an error only in [`open`](Self::open).
    /// It announces this address as you have written it, so a name stays a name.
    pub fn listen(mut self, address: impl ListenAddress) -> Self {
        self.settings.listening_name = address::name_in(&address);
        let listener = Some(TcpListener::bind(address));
        Self { listener, ..self }
    }

    /// Accepts connections from the other hosts on a socket that is already bound. Replaces
    /// [`listen`](Self::listen).
    pub fn listener(mut self, listener: TcpListener) -> Self {
        self.settings.listening_name = None;
        let listener = Some(Ok(listener));
        Self { listener, ..self }
    }

    /// Lists the addresses of the hosts that form the cluster, including this host. Each of these
    /// hosts needs the same list and an empty directory. They form the cluster once, as soon as all
    /// of them run. After that, a host uses the list only to find the other hosts.
    ///
    /// Without a list, this host forms a cluster with only itself, unless [`join`](Self::join) is
    /// set. To add members later, restart it with `join`, so that the loss of its directory cannot
    /// form a second cluster.
    pub fn cluster<A: Into<String>>(mut self, addresses: impl IntoIterator<Item = A>) -> Self {
        self.settings.cluster = addresses.into_iter().map(Into::into).collect();
        self.has_only_empty_addresses = false;
        self
    }

    /// Makes a host with an empty directory wait for an existing cluster that it can join. It never
    /// forms a new cluster. The [list of addresses](Self::cluster) then needs only one host of that
    /// cluster. The list can even be empty if a host of the cluster [calls](Replicated::call_host)
    /// this one. Default: disabled.
    pub fn join(mut self) -> Self {
        self.settings.only_joins = true;
        self
    }

    /// Sets the name by which the cluster identifies this host. The name stays the same when the
    /// address of the host changes or its directory is lost. Each host of a cluster needs a
    /// different name, which must not be empty.
    ///
    /// By default, the name is the address of this host in the [list of the
    /// cluster](Self::cluster). If the list does not contain this host, the name is the address
    /// that it [advertises](Self::advertise). If it advertises none, the name is the address at
    /// which it listens.
    ///
    /// A host can get a new name while it is the only member, or if it has had no name. Otherwise a
    /// start under another name fails with [`OpenError::OtherName`]. A directory that has not
    /// stored its name yet stops with [`State::Failed`](crate::State::Failed) instead.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.settings.name = Some(name.into());
        self
    }

    /// Sets the address at which the other hosts can reach this one. This is needed only if two
    /// conditions are true. First, the host listens on all addresses of its machine, for example on
    /// `0.0.0.0`. Second, the [list of the cluster](Self::cluster) does not contain the address of
    /// this host. A host with [`connect_with`](Self::connect_with) always needs it. The host
    /// announces exactly this address, and refuses a wildcard such as `0.0.0.0`.
    ///
    /// Default: the address at which the host listens.
    pub fn advertise(mut self, address: impl Into<String>) -> Self {
        self.settings.advertised = Some(address.into());
        self
    }

    /// Sets how long a member must be silent before a new host with the same name replaces it. A
    /// host that has lost its directory counts as a new host. Default: 30 seconds.
    ///
    /// Use the same value on all hosts, and a longer one than a restart takes. It must be at least
    /// as long as the election timeout.
    pub fn replace_after(mut self, replace_after: Duration) -> Self {
        self.settings.replace_after = replace_after;
        self
    }

    /// Sets how long the hosts wait for a message from the leader before they elect a new one. Each
    /// host waits for a random time between this value and twice this value. Default: 1 second.
    /// Range: 20 ms to 1 hour.
    ///
    /// Use the same value on all hosts, and a much longer one than a write to the disk or a round
    /// trip takes. The host reports other values as
    /// [`Notice::ElectionTimeoutsDiffer`](crate::Notice::ElectionTimeoutsDiffer).
    pub fn election_timeout(mut self, election_timeout: Duration) -> Self {
        self.settings.election_timeout = election_timeout;
        self
    }

    /// Limits the size of the log on the disk, in bytes. Minimum: 1 MiB. Default: 256 MiB, or five
    /// times the size of the snapshots of the busy groups in memory while the disk has room for
    /// this.
    ///
    /// When the log exceeds the limit, the host writes snapshots, and removes the entries that they
    /// contain. If writes are faster than this, they are slowed down. So writes keep the log below
    /// twice the limit, plus one command.
    pub fn max_log_bytes(mut self, max_log_bytes: u64) -> Self {
        self.settings.max_log_bytes = max_log_bytes.max(1 << 20);
        self.settings.may_log_grow = false;
        self
    }

    /// Limits the speed at which this host sends snapshots to all other hosts together, in bytes
    /// per second. A new host catches up only if this is clearly faster than the writes. Default:
    /// 128 MiB. Minimum: 1 KiB.
    ///
    /// The entries after a snapshot are paced too, while the group has writers and does not need
    /// the receiver. In each group, it then gains on the leader at about a quarter of this speed,
    /// but at least by 20 MiB in an election timeout. Its reads wait meanwhile.
    pub fn snapshot_bytes_per_second(mut self, bytes: u64) -> Self {
        self.settings.snapshot_bytes_per_second = bytes.max(1 << 10);
        self
    }

    /// Limits the speed at which this host reads its stored files to find damage, in bytes per
    /// second. 0 turns this check off. Default: 1 MiB.
    ///
    /// The host replaces a damaged file by itself if it can, and reports
    /// [`Problem::DamagedFile`](crate::Problem::DamagedFile) until then. Each file counts as at
    /// least 64 KiB, and one pass over all files as at least 64 MiB. With the default, a pass over
    /// 10 GiB takes about three hours.
    pub fn scrub_bytes_per_second(mut self, bytes: u64) -> Self {
        self.settings.scrub_bytes_per_second = bytes;
        self
    }

    /// Enables lease reads: the leader answers reads immediately, without asking the other hosts. A
    /// host uses no lease while another one lacks this setting or has a shorter election timeout,
    /// and reports [`Notice::NoLeases`](crate::Notice::NoLeases). Default: disabled.
    ///
    /// Lease reads are safe only under two conditions. The clocks of all hosts must run at the same
    /// speed, to within 5 percent. And a running host must never be suspended, or moved to another
    /// machine. Otherwise, a read can miss recent writes for a moment when the leader changes.
    ///
    /// With lease reads, elections after a start, and in groups that sleep, take one more election
    /// timeout. A group sleeps only after three election timeouts without reads. For one election
    /// timeout after its sleep, reads ask the other hosts.
    pub fn lease_reads(mut self) -> Self {
        self.settings.has_leases = true;
        self
    }

    /// Sets whether a busy host may poll: it then looks for its next event for up to half a
    /// millisecond, before its thread sleeps. Default: false. A process with only one processor
    /// never polls.
    ///
    /// With a fast disk and network, polling lowers the latency by about a tenth, and can double
    /// the processor time. From about 2,000 events a second, it can keep one processor busy. It
    /// gives way to other threads.
    ///
    /// A host with several busy groups polls only for the next writes of callers that it has just
    /// answered.
    pub const fn polling(mut self, is_allowed: bool) -> Self {
        self.settings.may_poll = is_allowed;
        self
    }

    /// Sets what this host does if the results of its replicas differ from those of other hosts.
    /// Use the same value on all hosts. Default: [`Divergence::Stop`].
    ///
    /// The hosts also compare the states of a [`Service`](crate::Service) in the background, and
    /// the [data to compare](crate::DiskStateMachine::data_to_compare). Other states are compared only
    /// by `verify`, as the bytes of their snapshots. Equal states need not have equal snapshots, so
    /// such a difference stops a replica only if you call this method with `Stop`.
    ///
    /// The replies of a service are compared as decoded values. The results of other state machines
    /// must have equal bytes. Each group keeps up to 32 MiB of replies or hashes for up to 30
    /// election timeouts, until all members have compared them.
    pub const fn on_divergence(mut self, divergence: Divergence) -> Self {
        self.settings.divergence = Some(divergence);
        self
    }

    /// Sets how far the [time](crate::Context::time) that a leader stamps may be from the clocks of
    /// a majority. So one wrong clock neither fires all timers nor stops them. Default: 1 second.
    ///
    /// The time never goes backwards. If the clocks of a majority were ahead, it stands still until
    /// they have reached it again. Use the same value on all hosts.
    pub const fn max_clock_offset(mut self, offset: Duration) -> Self {
        self.settings.max_clock_offset = offset;
        self
    }

    /// Sets how long a group keeps the idempotency key of a [`call_once`](Replicated::call_once) of
    /// this host. Use the same value on all hosts. Default: 10 minutes.
    ///
    /// The monotonic clock of the leader measures this time, so a wrong wall clock has no effect. A
    /// change of the leader can prolong it.
    ///
    /// Choose far more time than a call takes, because a slower call can end with
    /// [`KeyForgotten`](crate::CallError::KeyForgotten). The time is rounded down to milliseconds.
    /// With zero, `call_once` never has this error, but a retry can be applied again at once.
    /// That includes an overlapping retry through a host with another setting.
    #[doc(alias = "idempotency_key_ttl")]
    pub const fn keep_keys(mut self, time: Duration) -> Self {
        self.settings.key_limits.lifetime = time;
        self
    }

    /// Limits the memory of each group for the keys of [`call_once`](Replicated::call_once), in
    /// bytes. Default: 128 MiB. Minimum: 4 KiB.
    ///
    /// Each key counts as 120 bytes, so the default holds 1.1 million. Replies can use what is
    /// left, up to half of the memory. A key whose reply was dropped still prevents a second
    /// application. A group that is full of keys refuses new ones with
    /// [`TooManyKeys`](crate::CallError::TooManyKeys), until others expire or are
    /// [released](Replicated::call_releasable). Use the same value on all hosts.
    pub fn max_key_bytes(mut self, bytes: u64) -> Self {
        self.settings.key_limits.max_bytes = bytes.max(4 << 10);
        self
    }

    /// Keeps the stored data of the cluster readable for an earlier release of this crate, so that
    /// you can upgrade all hosts and still downgrade. The names are `0.1.4`, `0.1.3` and
    /// `0.1.2`, or their commits `09dc7a3e`, `220a3bf7` and `c0cd8d3b`. A downgrade to a release
    /// before 0.1.4 needs a stop of all hosts. Set it on every host: it counts only while such a
    /// host is a member. To end the upgrade, restart the hosts without it.
    ///
    /// Without the setting, the upgrade ends as soon as all members run this release. The cluster
    /// then admits no earlier one, and the setting causes
    /// [`Problem::UpgradeEnded`](crate::Problem::UpgradeEnded). With `0.1.3`, only the call of
    /// [`delete`](crate::Placement::delete) waits for a deleted group, and other users of its name
    /// do not. With `0.1.2`, replicas also cannot refuse a [call](Replicated::call_once) that has
    /// waited for longer than its key is kept.
    #[doc(alias = "downgrade")]
    pub fn compatible_with(mut self, release: impl AsRef<str>) -> Self {
        self.settings.compatible_with = Some(release.as_ref().trim().to_lowercase());
        self
    }

    /// Keeps the [versions](crate::Service::VERSION) of all services from rising above this one, so
    /// that you can try a new program on all hosts and still roll back. The setting of one host is
    /// enough, if that host has the group or the kind. To let the versions rise, start this host
    /// without it. [`Replicated::hold_version`] does the same without a restart.
    ///
    /// Meanwhile, the hosts keep the entries that the old program would need. See
    /// [`Notice::KeepsEntries`](crate::Notice::KeepsEntries).
    #[doc(alias = "pin_version")]
    pub const fn hold_version(mut self, version: u32) -> Self {
        self.settings.held_version = version;
        self
    }

    /// Registers a kind of [placed](Replicated::placement) groups whose state is in memory. `new`
    /// returns the first state, which must be the same on all hosts. For a
    /// [`Service`](crate::Service), return [`Served::new`](crate::Served::new). Its groups store
    /// their first state.
    ///
    /// The host calls `new` whenever it opens a replica, also after a restart. It receives only
    /// replicas of the kinds that it knows.
    pub fn kind<M: Machine + Placeable>(
        self,
        name: impl Into<String>,
        new: impl Fn(&GroupInfo) -> M + Send + Sync + 'static,
    ) -> Self {
        const {
            assert!(
                !M::HAS_DISK,
                "the host must be able to remove the data: use `kind_on_disk`"
            )
        };
        self.kind_on_disk(name, move |group| Ok(new(group)), |_| Ok(()))
    }

    /// Like [`kind`](Self::kind), for a state machine that is [`OnDisk`](crate::OnDisk). Each group
    /// needs its own data, for example a file that is named after its [id](GroupInfo::id).
    ///
    /// `open` opens or creates this data. `remove` removes it durably, after the host has dropped
    /// the state machine. It must also succeed if the data does not exist. Both can block, and the
    /// host calls them again after an error.
    ///
    /// Only the directory of the host records which data exists. If you delete that directory,
    /// delete this data too.
    pub fn kind_on_disk<M: Machine + Placeable>(
        mut self,
        name: impl Into<String>,
        open: impl Fn(&GroupInfo) -> io::Result<M> + Send + Sync + 'static,
        remove: impl Fn(&GroupInfo) -> io::Result<()> + Send + Sync + 'static,
    ) -> Self {
        self.kinds.add(name.into(), open, Arc::new(remove), None);
        self
    }

    /// Like [`kind_on_disk`](Self::kind_on_disk), for groups that also
    /// [execute](crate::Placed::execute) transactions. For a state machine in memory, pass
    /// `|_| Ok(())` as `remove`. An existing kind can change to this call.
    pub fn transactional_kind<M: Machine + Transactional>(
        mut self,
        name: impl Into<String>,
        open: impl Fn(&GroupInfo) -> io::Result<M> + Send + Sync + 'static,
        remove: impl Fn(&GroupInfo) -> io::Result<()> + Send + Sync + 'static,
    ) -> Self {
        self.kinds
            .add(name.into(), open, Arc::new(remove), Some(evaluate::<M>));
        self
    }

    /// Returns the kinds for the engine. This is not part of the API.
    #[doc(hidden)]
    #[must_use]
    pub fn kinds(&self) -> Kinds {
        self.kinds.clone()
    }

    /// Names the zone of this host: the hosts that can fail together, such as a rack or a data
    /// center. The replicas of a placed group spread over the zones. All hosts without this setting
    /// are in one zone. Letter case and surrounding spaces make no difference.
    pub fn zone(mut self, zone: impl Into<String>) -> Self {
        self.settings.zone = zone.into();
        self
    }

    /// Sets how long a host must be silent, or a replica must fail, before other hosts take over
    /// its placed replicas. Use the same value on all hosts, and a longer one than a restart takes.
    /// Default: 5 minutes. Minimum: the election timeout.
    pub const fn repair_after(mut self, time: Duration) -> Self {
        self.settings.repair_after = time;
        self
    }

    /// Sets the number of threads that apply commands and answer queries, from 1 to 256. A group
    /// uses one of them at a time. Raise it if many groups wait for the disk in `apply`. Default:
    /// one for each processor, but at most 4.
    pub fn apply_threads(mut self, threads: usize) -> Self {
        self.settings.apply_threads = Some(threads.clamp(1, 256));
        self
    }

    /// Limits the number of replicas that the planner moves to or from one host at the same time.
    /// Use the same value on all hosts. Default: 16. Minimum: 1.
    /// [`snapshot_bytes_per_second`](Self::snapshot_bytes_per_second) limits their speed.
    pub fn max_moves(mut self, moves: usize) -> Self {
        self.settings.max_moves = moves.max(1);
        self
    }

    /// Sets the free space below which this host gives placed replicas away and receives none, in
    /// bytes. This ends with a quarter more. Balancing leaves twice this space free. Default: a
    /// tenth of the disk of the directory, but at most 10 GiB.
    pub const fn min_free_bytes(mut self, bytes: u64) -> Self {
        self.settings.min_free_bytes = Some(bytes);
        self
    }

    /// Encrypts the connections between the hosts with TLS. `certificate` must be valid for the
    /// address at which the other hosts reach this host, and for both server and client use. `key`
    /// is the private key of this certificate. The hosts accept only certificates that `authority`
    /// has signed, and that name the address of their host. All files have the PEM format.
    /// Default: no TLS. Set it on all hosts or on none.
    ///
    /// The host reads the files again every two seconds, so renewed certificates need no restart.
    /// It keeps a working certificate while other hosts would refuse the new one.
    /// [`Problem::Certificates`](crate::Problem::Certificates) reports this, a current certificate
    /// that they would refuse, and one with less than 14 days and less than a sixth of its lifetime
    /// left. This includes the intermediate certificates and the CA on which it depends.
    ///
    /// The files can be in UTF-8, or in UTF-16 with a byte-order mark. The key must have no
    /// password, and must keep its line breaks. No error quotes these files, or a key that you have
    /// given in place of a path.
    #[doc(alias = "ca", alias = "mtls")]
    pub fn tls(
        self,
        certificate: impl Into<PathBuf>,
        key: impl Into<PathBuf>,
        authority: impl Into<PathBuf>,
    ) -> Self {
        let files = tls::TlsFiles {
            certificate: certificate.into(),
            key: key.into(),
            authority: authority.into(),
        };
        let tls = Some(files);
        Self {
            tls,
            has_incomplete_tls: false,
            ..self
        }
    }

    /// Notes that a `Config` lists only empty addresses. `settings` then refuses a host that
    /// listens, unless it only joins.
    pub(super) fn with_only_empty_addresses(mut self) -> Self {
        self.has_only_empty_addresses = true;
        self
    }

    /// Notes that a `Config` lacks one of the three TLS files, which `settings` reports as an
    /// error.
    pub(super) fn with_incomplete_tls(mut self) -> Self {
        self.has_incomplete_tls = true;
        self
    }

    /// Allows the host to listen on an address that other machines can reach, even without
    /// [`tls`](Self::tls). Then every machine that can connect can read and change the data. Use
    /// this only in a network that you trust. The same applies to the streams of
    /// [`connect_with`](Self::connect_with). Default: disabled.
    pub fn insecure(mut self) -> Self {
        self.is_insecure = true;
        self
    }

    /// Starts the host with this state machine. Pass an empty state machine, because the host
    /// restores the state from its directory. A state machine that is [`OnDisk`](crate::OnDisk)
    /// keeps its own data.
    ///
    /// Returns without waiting for the other hosts. Writes and reads wait until the cluster has a
    /// leader. [`Replicated::status`] tells which hosts are missing.
    ///
    /// # Errors
    ///
    /// If the directory, the address or a setting cannot be used.
    pub fn open<M: Machine>(self, machine: M) -> Result<Replicated<M>, OpenError> {
        self.start(|settings, files, _| Ok((start::open(settings, files)?, machine)))
    }

    /// Checks the address and the times, and returns the settings for the engine. This is not part
    /// of the API.
    ///
    /// # Errors
    ///
    /// If a setting cannot be used.
    #[doc(hidden)]
    pub fn settings(&self) -> Result<Settings, OpenError> {
        if self.has_incomplete_tls {
            return Err(OpenError::IncompleteTls);
        }
        self.check_connector()?;
        self.settings.check_names()?;
        let listening = match &self.listener {
            Some(Ok(listener)) => Some(listener.local_addr().map_err(OpenError::Listen)?),
            Some(Err(error)) => {
                let copy = io::Error::new(error.kind(), error.to_string());
                return Err(OpenError::Listen(copy));
            }
            None => None,
        };
        let is_reachable = listening.is_some() || self.connector.is_some();
        if self.has_only_empty_addresses && is_reachable && !self.settings.only_joins {
            return Err(OpenError::BlankAddresses);
        }
        let is_safe = self.is_insecure || self.tls.is_some();
        if let Some(address) = listening {
            if !address.ip().is_loopback() && !is_safe {
                return Err(OpenError::Insecure(address));
            }
        }
        if let Some(release) = &self.settings.compatible_with {
            if Features::formats_of(release).is_none() {
                return Err(OpenError::UnknownRelease(release.clone()));
            }
        }
        let timeout = self.settings.election_timeout;
        let is_in_range = (MIN_TIMEOUT..=MAX_TIMEOUT).contains(&timeout);
        if !is_in_range || self.settings.replace_after < timeout {
            return Err(OpenError::Times);
        }
        Ok(Settings {
            listening,
            has_tls: self.tls.is_some(),
            clock: WallClock(Arc::new(|_| {
                let elapsed = SystemTime::UNIX_EPOCH.elapsed();
                elapsed.map_or(0, |it| it.as_millis() as u64)
            })),
            seed: rand::random(),
            ..self.settings.clone()
        })
    }

    /// Returns the listed addresses of the cluster.
    pub(super) fn listed(&self) -> &[String] {
        &self.settings.cluster
    }

    /// Loads the TLS files, if any. Returns the blocking network access that a host uses before its
    /// runtime starts.
    pub(super) fn environment(&self) -> Result<Blocking, OpenError> {
        // `find_cluster` does not check the other settings, and must not fall back to TCP.
        self.check_connector()?;
        let socket = self.listener.as_ref().and_then(|it| it.as_ref().ok());
        let settings = Settings {
            listening: socket.and_then(|it| it.local_addr().ok()),
            ..self.settings.clone()
        };
        let open = |files| Tls::open(files, &settings.possible_addresses());
        Ok(Blocking {
            tls: self.tls.as_ref().map(open).transpose()?,
            connector: self.connector.clone(),
        })
    }

    /// Checks all settings, and only then creates and locks the directory.
    pub(super) fn prepare(&self) -> Result<(Settings, AnyFiles, Blocking, Lock), OpenError> {
        let mut settings = self.settings()?;
        let environment = self.environment()?;
        // Polling is a busy wait for the next event, so it needs a second processor.
        settings.may_poll &= std::thread::available_parallelism().is_ok_and(|it| it.get() > 1);
        settings.build = runtime::build::identity();
        let path = &settings.directory;
        let failed = |error| OpenError::Directory {
            path: path.clone(),
            error,
        };
        let directory = Directory::open(path).map_err(failed)?;
        let lock = directory.lock().map_err(failed)?;
        let lock = lock.ok_or_else(|| OpenError::InUse(path.clone()))?;
        Ok((settings, AnyFiles::new(directory), environment, lock))
    }

    /// Starts a host, and returns the handle of its first group. `begin` is the step in which the
    /// ways to start differ: it opens, founds or restores the locked directory. It returns this
    /// directory and the state machine of the first group.
    pub(super) fn start<M: Machine, E: From<OpenError>>(
        self,
        begin: impl FnOnce(&Settings, AnyFiles, &mut Blocking) -> Result<(HostDirectory, M), E>,
    ) -> Result<Replicated<M>, E> {
        // The metrics are registered first, because Prometheus misses the first event of an
        // unregistered counter.
        super::register_counters();
        let (settings, files, mut environment, lock) = self.prepare()?;
        let (mut directory, machine) = begin(&settings, files, &mut environment)?;
        start::check_first_machine::<M>(&mut directory)?;
        let replica = Arc::new(SharedReplica::new(machine));
        let host = self.run(
            (settings, environment, lock),
            directory,
            (replica.clone(), TypeId::of::<M>()),
        )?;
        Ok(Replicated::of_host(host, replica))
    }

    /// Builds the engine with the replica of the first group, and starts the runtime, which takes
    /// over the lock of the directory.
    fn run(
        self,
        (settings, environment, lock): (Settings, Blocking, Lock),
        directory: HostDirectory,
        (first, first_type): (Arc<dyn AnyReplica>, TypeId),
    ) -> Result<Host, OpenError> {
        let allowed_formats = settings.allowed_formats();
        let mut engine = launch::engine(settings, directory, first, Instant::now())?;
        engine.set_kinds(self.kinds);
        let (mut host, mailbox) = Host::of_engine(&engine, first_type);
        host.connector = self.connector;
        host.allowed_formats = allowed_formats;
        let listener = self.listener.transpose().map_err(OpenError::Listen)?;
        let thread = runtime::start((engine, mailbox), listener, self.backlog, environment, lock);
        host.set_thread(thread.map_err(OpenError::Threads)?);
        Ok(host)
    }
}

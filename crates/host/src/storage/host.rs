//! The directory of a host, and the data that the host stores about itself in the log.

use std::io;

use rand::rngs::Xoshiro256PlusPlus;
use rand::{Rng, SeedableRng};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::clock::Tick;
use crate::error::OpenError;
use crate::files::{AnyFiles, Files};
use crate::log::{Batch, GroupId, GroupLog, Log, LogError, has_log};
use crate::membership::{Features, HostFence, HostId, Identity, Start, StartAttempt, Starts};
use crate::settings::Settings;
use crate::small::SortedMap;
use crate::snapshots::{Snapshots, foreign_name};

/// The group id under which the log contains the data that the host stores about itself. No Raft
/// group has this id.
const HOST: GroupId = GroupId(0);
/// The key of [`HostMetadata`].
const METADATA: u8 = 1;
/// The key of [`Starts`]: data about the last start of each other host. They show which directories
/// are old copies.
const STARTS: u8 = 2;
/// The key of a flag. It means that the directory is an old copy, and that the other hosts refuse
/// it.
const OUTDATED: u8 = 3;
/// The key of the features that the other hosts have announced.
const FEATURES: u8 = 4;
/// The key of the highest index of the catalog on which this host has acted. Only a host with
/// placement has it.
const ACTED_INDEX: u8 = 5;

/// The key of the fence of the last recovery.
const FENCE: u8 = 6;

/// The upper limit of all random ids. JSON clients can represent every integer below this limit
/// exactly.
const MAX_ID: u64 = 1 << 53;

/// The random numbers of a host.
pub(crate) struct Random(Xoshiro256PlusPlus);

impl Random {
    /// Creates a random id. The range is so large that two hosts never get the same id in practice.
    pub(crate) fn id(&mut self) -> u64 {
        1 + self.0.next_u64() % (MAX_ID - 1)
    }
}

/// How far a host has come with the backup from which it has begun its cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum RestoreStage {
    #[default]
    Begun,
    /// The catalog has reserved the names.
    Reserved,
    /// The cluster has further hosts or groups. They can need this host, so it may start without
    /// the backup.
    Shared,
}

impl RestoreStage {
    fn is_first(&self) -> bool {
        *self == Self::Begun
    }
}

/// The data that a host stores about itself. Later releases can add fields.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct HostMetadata {
    pub(crate) identity: Identity,
    /// How often a host was started with this directory, or has opened a group again. Writes and
    /// reads contain this number, but only after it is durable.
    pub(super) starts: u32,
    /// Whether the host has formed a cluster with only itself, because it had no list of hosts.
    #[serde(default)]
    pub(crate) is_alone: bool,
    /// The clusters to which this directory belonged before a recovery. Data of a group names one
    /// of them until the group is recovered too.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) former_clusters: Vec<u64>,
    /// The id of the backup from which this host has begun the cluster, until all its placed groups
    /// are restored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) restoring: Option<u64>,
    #[serde(default, skip_serializing_if = "RestoreStage::is_first")]
    pub(crate) restore_stage: RestoreStage,
    /// The version above which an operator lets no service rise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) held_version: Option<u32>,
    /// The stored formats that the cluster has begun. After a start, the first group may report
    /// them only when it has a leader.
    #[serde(default, skip_serializing_if = "Features::is_empty")]
    pub(crate) formats: Features,
    /// The longest time for which a leader can still rely on this host not to vote, in
    /// milliseconds. `None` without leases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) lease_millis: Option<u64>,
    /// See [`Start::first_attempt`]. `None` once a peer has admitted the last start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) first_attempt: Option<StartAttempt>,
    /// The name of this host, while it cannot change because the cluster has other members.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) fixed_name: Option<String>,
    /// Whether the last start had another state machine than `()` for the first group.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_first_state: bool,
}

/// Returns the data that a host has stored about itself, or `None` if the log has none. The flag is
/// true if the directory is marked as an old copy, with which the host must not start.
pub(crate) fn read_host_metadata(log: &Log<AnyFiles>) -> io::Result<Option<(HostMetadata, bool)>> {
    let own = log.group(HOST);
    let metadata = own.value(METADATA).map(|it| serde_json::from_slice(&it));
    Ok(metadata
        .transpose()?
        .map(|it| (it, own.value(OUTDATED).is_some())))
}

impl HostMetadata {
    pub(crate) fn write(&self, batch: &mut Batch) {
        put(batch, METADATA, self);
    }
}

/// The open directory of a host whose engine does not run yet.
pub(crate) struct HostDirectory {
    pub(crate) log: Log<AnyFiles>,
    pub(crate) snapshots: Snapshots<AnyFiles>,
    pub(crate) metadata: HostMetadata,
    /// Describes this start. From it, other hosts notice if this directory is an old copy.
    pub(crate) start: Start,
    pub(crate) random: Random,
}

impl HostDirectory {
    /// Opens the log and the snapshots. Also stores that the host was started one more time.
    /// Creates an id for a new host. Fails if the directory is marked as an old copy, belongs to
    /// another name, has snapshots but no data about its host, or has a file of another program that
    /// the host would replace.
    pub(crate) fn open(files: AnyFiles, settings: &Settings) -> Result<Self, OpenError> {
        let failed = |error| OpenError::Directory {
            path: settings.directory.clone(),
            error,
        };
        let names = files.names().map_err(failed)?;
        if !has_log(&names) {
            if let Some(file) = foreign_name(&files, names) {
                return Err(LogError::Foreign { file }.into());
            }
        }
        let mut random = Random(Xoshiro256PlusPlus::seed_from_u64(settings.seed));
        // Also removes incomplete snapshot files. The random number becomes a part of the names of
        // new incomplete files.
        let mut snapshots =
            Snapshots::open_with(files.clone(), random.id(), settings.limits.step_bytes)
                .map_err(failed)?;
        snapshots.large_bytes = settings.limits.large_state_bytes;
        let log = Log::open(files, settings.log_options(random.0.next_u64()))?;
        let mut metadata = match read_host_metadata(&log).map_err(failed)? {
            Some((_, true)) => return Err(OpenError::Outdated(settings.directory.clone())),
            Some((metadata, false)) => metadata,
            None => match snapshots.any_name().map_err(failed)? {
                Some(snapshot) => return Err(OpenError::NoLog(snapshot)),
                None => HostMetadata {
                    identity: Identity::new(HostId(random.id())),
                    starts: 0,
                    is_alone: false,
                    former_clusters: Vec::new(),
                    restoring: None,
                    restore_stage: RestoreStage::Begun,
                    held_version: None,
                    formats: Features::NONE,
                    lease_millis: None,
                    first_attempt: None,
                    fixed_name: None,
                    has_first_state: false,
                },
            },
        };
        check_values(&log).map_err(failed)?;
        // This is probably a copy. If the original is down now, a handshake would displace it.
        if let (Some(known), Some(configured)) = (&metadata.fixed_name, &settings.name) {
            if known != configured {
                return Err(OpenError::OtherName {
                    known: known.clone(),
                    configured: configured.clone(),
                });
            }
        }
        planted!(StartUncounted => metadata.starts = 0);
        metadata.starts += 1;
        // A leader may still rely on the promise of the last run not to vote, even if the new
        // settings promise less.
        metadata.lease_millis = metadata.lease_millis.max(settings.lease_millis());
        // This is read before anything is written.
        let (count, last_write) = (metadata.starts, log.group(HOST).last_write());
        let attempt = StartAttempt {
            count,
            random: random.id(),
            last_write,
        };
        let start = Start {
            count,
            random: attempt.random,
            last_write,
            first_attempt: Some(*metadata.first_attempt.get_or_insert(attempt)),
        };
        let mut directory = Self {
            log,
            snapshots,
            metadata,
            start,
            random,
        };
        directory.store(Batch::default())?;
        Ok(directory)
    }

    /// Writes `batch` and [`metadata`](Self::metadata) to the log, in one write.
    pub(crate) fn store(&mut self, mut batch: Batch) -> Result<(), LogError> {
        self.metadata.write(&mut batch);
        self.log.write(&batch)
    }

    /// Returns the stored data about the last start of each other host.
    pub(crate) fn starts(&self) -> Starts {
        self.get(STARTS)
    }

    /// Returns the features that each other host has announced last.
    pub(crate) fn features(&self) -> SortedMap<HostId, Features> {
        self.get(FEATURES)
    }

    /// Returns the stored fence of the last recovery, with which this host rejects the lost hosts.
    pub(crate) fn fence(&self) -> Option<HostFence> {
        self.get(FENCE)
    }

    fn get<T: DeserializeOwned + Default>(&self, key: u8) -> T {
        decode(&self.log, key).expect("`open` has checked the value")
    }
}

/// Decodes a JSON value of this host. Returns the default if it is missing.
fn decode<T: DeserializeOwned + Default>(log: &Log<AnyFiles>, key: u8) -> io::Result<T> {
    let Some(json) = log.group(HOST).value(key) else {
        return Ok(T::default());
    };
    serde_json::from_slice(&json).map_err(|error| {
        let remedy = "Start the release that has last used this directory, or replace the host";
        let text = format!("value {key} of this host cannot be decoded: {error}. {remedy}");
        io::Error::new(io::ErrorKind::InvalidData, text)
    })
}

/// Fails if a value cannot be decoded. With a default in its place, the host could admit lost hosts
/// or old copies of directories.
fn check_values(log: &Log<AnyFiles>) -> io::Result<()> {
    if crate::log::is_of_wal(log) {
        let text = "it contains the log of a `Wal`. Give the host a directory of its own";
        return Err(io::Error::other(text));
    }
    decode::<Starts>(log, STARTS)?;
    decode::<SortedMap<HostId, Features>>(log, FEATURES)?;
    decode::<u64>(log, ACTED_INDEX)?;
    decode::<Option<HostFence>>(log, FENCE).map(drop)
}

fn encode(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("all keys are text")
}

fn put(batch: &mut Batch, key: u8, value: &impl Serialize) {
    batch.put(HOST, key, &encode(value));
}

/// Stores the starts and the features of the other hosts. No limit holds these writes back, and
/// many hosts can start at once.
#[derive(Default)]
pub(super) struct PeerRecordWriter {
    written: [Vec<u8>; 2],
    next_tick: Tick,
    /// Whether a change waits for a later tick.
    pub(super) is_due: bool,
}

impl PeerRecordWriter {
    /// Adds the starts and the features of the other hosts to `batch`, each only if it has changed
    /// since the last write. Writes at most once in a tick. A further call in the same tick only
    /// sets `is_due`, and the caller has to repeat it later.
    pub(super) fn write(
        &mut self,
        (batch, now): (&mut Batch, Tick),
        starts: &Starts,
        features: &SortedMap<HostId, Features>,
    ) {
        self.is_due = now < self.next_tick;
        if self.is_due {
            return;
        }
        self.next_tick = now + 1;
        let values = [(STARTS, encode(starts)), (FEATURES, encode(features))];
        for ((key, value), last) in values.into_iter().zip(&mut self.written) {
            if value != *last {
                batch.put(HOST, key, &value);
                *last = value;
            }
        }
    }
}

/// Adds a change to `batch` that marks this directory as an old copy. A host does not start with a
/// marked directory.
pub(crate) fn write_outdated(batch: &mut Batch) {
    batch.put(HOST, OUTDATED, &[1]);
}

pub(super) fn write_starts(batch: &mut Batch, starts: &Starts) {
    put(batch, STARTS, starts);
}

/// Adds the fence to `batch`: the decision of the last unsafe recovery about which hosts remain in
/// the cluster.
pub(crate) fn write_fence(batch: &mut Batch, fence: Option<&HostFence>) {
    put(batch, FENCE, &fence);
}

/// Stores the highest index of the catalog on which this host has acted.
pub(crate) fn write_acted_index(batch: &mut Batch, index: u64) {
    put(batch, ACTED_INDEX, &index);
}

/// Returns the index from `write_acted_index`, or `None` on a host without placement. `log` can
/// belong to any group.
pub(crate) fn read_acted_index(log: &GroupLog<AnyFiles>) -> Option<u64> {
    serde_json::from_slice(&log.other(HOST).value(ACTED_INDEX)?).ok()
}

#[cfg(test)]
#[test]
fn the_released_bytes_stay() {
    use crate::testing::samples;
    samples::pin_json::<HostMetadata>("about");
    samples::pin_json::<Starts>("starts");
    samples::pin_json::<SortedMap<HostId, Features>>("features");
    samples::pin_json::<HostFence>("fence");
    samples::pin_bytes(
        "host-keys",
        &[[METADATA, STARTS, OUTDATED, FEATURES, ACTED_INDEX, FENCE]],
    );
}

#[cfg(test)]
#[test]
fn an_undecodable_value_prevents_the_start() {
    for key in [STARTS, FEATURES, ACTED_INDEX, FENCE] {
        let folder = tempfile::tempdir().unwrap();
        let (settings, mut directory) = crate::testing::directory(&folder, 1);
        let mut batch = Batch::default();
        put(&mut batch, key, &"another format");
        directory.store(batch).unwrap();
        drop(directory);
        let files = crate::log::Directory::open(folder.path()).unwrap();
        let error = HostDirectory::open(AnyFiles::new(files), &settings).err();
        assert!(error.unwrap().to_string().contains("cannot be decoded"));
    }
}

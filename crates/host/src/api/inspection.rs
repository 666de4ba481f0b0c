//! The inspection of the directory of a stopped host.

use std::path::{Path, PathBuf};
use std::{fmt, fs, io};

use serde::Serialize;

use crate::error::OpenError;
use crate::escape::Escaped;
use crate::files::{AnyFiles, File, Files};
use crate::log::{GroupLog, Log, Options};
use crate::membership::CATALOG;
use crate::placement::read_replica_metadata;
use crate::snapshots::Snapshots;
use crate::storage::{read_diverged, read_host_metadata, read_version, snapshot_id};

/// What the directory of a host contains. [`inspect_directory`] returns it, and `Display` writes it
/// for people.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct DirectorySummary {
    /// The id of the [replica](crate::Status::replica).
    pub replica: u64,
    /// The id of the cluster. `None` if the host has not found one.
    pub cluster: Option<u64>,
    /// Whether the directory is an old copy, or a recovery has excluded it.
    pub is_outdated: bool,
    /// The groups, by their ids.
    pub groups: Vec<StoredGroup>,
}

/// One group in a [`DirectorySummary`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct StoredGroup {
    /// The id of the group. The first group has the id 1.
    pub id: u64,
    /// The name of a placed group.
    pub name: Option<String>,
    /// The kind of a placed group.
    pub kind: Option<String>,
    /// The last term that the replica has stored.
    pub term: u64,
    /// The index of the last entry that is known to be committed.
    pub committed: u64,
    /// The index of the last entry.
    pub last_entry: u64,
    /// The index of the last entry in the snapshot, if the log refers to one.
    pub snapshot: Option<u64>,
    /// The [version](crate::Service::VERSION) of a service, if it is above 1.
    pub version: Option<u32>,
    /// Why the replica cannot be used.
    pub fault: Option<String>,
}

/// Reads the log and all snapshots in the directory of a stopped host. This changes nothing, and
/// needs no state machine.
///
/// # Errors
///
/// If the directory cannot be read or belongs to no host, or if its log is damaged. The files of a
/// running host can look damaged.
pub fn inspect_directory(path: impl AsRef<Path>) -> Result<DirectorySummary, OpenError> {
    let path = path.as_ref();
    let failed = |error| OpenError::Directory {
        path: path.to_owned(),
        error,
    };
    let files = AnyFiles::new(ReadOnly(path.to_owned()));
    let snapshots = Snapshots::open(files.clone()).map_err(failed)?;
    let log = Log::open(files, Options::default())?;
    let empty = || io::Error::other("it contains no log. Pass the `directory` of a host");
    let metadata = read_host_metadata(&log).map_err(failed)?;
    let (metadata, is_outdated) = metadata.ok_or_else(|| failed(empty()))?;
    // The log keeps the metadata of the host under the id 0, which is not a Raft group.
    let groups = log.groups().into_iter().filter(|id| id.0 > 0);
    Ok(DirectorySummary {
        replica: metadata.identity.replica.0,
        cluster: metadata.identity.plan.map(|it| it.cluster.0),
        is_outdated,
        groups: groups
            .map(|it| describe(&log.group(it), &snapshots))
            .collect(),
    })
}

/// Summarizes the stored replica of one group. Reads its snapshot to detect damage.
fn describe(log: &GroupLog<AnyFiles>, snapshots: &Snapshots<AnyFiles>) -> StoredGroup {
    // Only a placed replica has metadata.
    let metadata = read_replica_metadata(log);
    let snapshot = snapshot_id(log);
    let damage = snapshot.and_then(|it| snapshots.check(log.id(), it).and_then(|it| it).err());
    let damage = damage.map(|error| format!("its snapshot cannot be read: {error}"));
    let diverged = read_diverged(log).map(|it| format!("it has diverged at entry {}", it.0));
    StoredGroup {
        id: log.id().0,
        name: metadata.as_ref().map(|it| it.name.clone()),
        kind: metadata.map(|it| it.kind),
        term: log.hard_state().current_term.0,
        committed: log.hard_state().commit_index.0,
        last_entry: log.last_index().0,
        snapshot: snapshot.map(|it| it.index.0),
        version: read_version(log),
        fault: damage.or(diverged),
    }
}

impl fmt::Display for DirectorySummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.cluster {
            Some(cluster) => write!(f, "replica {} of cluster {cluster}", self.replica),
            None => write!(f, "replica {} without a cluster", self.replica),
        }?;
        if self.is_outdated {
            f.write_str(", which refuses this directory")?;
        }
        for it in &self.groups {
            match &it.name {
                Some(name) => write!(f, "\ngroup {name:?}"),
                None if it.id == CATALOG.0 => f.write_str("\nthe catalog"),
                None => write!(f, "\ngroup {}", it.id),
            }?;
            let term = it.term;
            let last = it.last_entry;
            let committed = it.committed;
            write!(
                f,
                ": term {term}, {last} entries, {committed} known to be committed"
            )?;
            it.fault
                .iter()
                .try_for_each(|it| write!(f, ". FAULT: {}", Escaped(it)))?;
        }
        Ok(())
    }
}

/// A directory that drops all changes. Opening a log repairs its end, and removes incomplete files.
#[derive(Clone)]
struct ReadOnly(PathBuf);

/// `None` for a new file.
struct ReadOnlyFile(Option<fs::File>);

impl Files for ReadOnly {
    type File = ReadOnlyFile;

    fn names(&self) -> io::Result<Vec<String>> {
        let name = |it: io::Result<fs::DirEntry>| Ok(it?.file_name().to_string_lossy().into());
        fs::read_dir(&self.0)?.map(name).collect()
    }

    fn open(&self, name: &str) -> io::Result<ReadOnlyFile> {
        Ok(ReadOnlyFile(Some(fs::File::open(self.0.join(name))?)))
    }

    fn create(&self, _: &str) -> io::Result<ReadOnlyFile> {
        Ok(ReadOnlyFile(None))
    }

    fn rename(&self, _: &str, _: &str) -> io::Result<()> {
        Ok(())
    }

    fn remove(&self, _: &str) -> io::Result<()> {
        Ok(())
    }

    fn sync_names(&self) -> io::Result<()> {
        Ok(())
    }
}

impl File for ReadOnlyFile {
    fn size_bytes(&self) -> io::Result<u64> {
        self.0.as_ref().map_or(Ok(0), File::size_bytes)
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let file = self.0.as_ref().ok_or(io::ErrorKind::UnexpectedEof)?;
        File::read_at(file, buffer, offset)
    }

    fn write_at(&self, _: &[u8], _: u64) -> io::Result<()> {
        Ok(())
    }

    fn allocate(&self, _: u64) -> io::Result<()> {
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }
}

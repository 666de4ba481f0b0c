//! The calls that write the backup of a whole cluster, and read single groups from it.

use std::fmt;
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::time::SystemTime;

use super::backup;
use super::client::Client;
use super::replicated::Replicated;
use super::timeout::within;
use super::waiting::race;
use crate::backup::archive::{Archive, Source};
use crate::backup::format::BackupSummary;
use crate::backup::saving::{BackupProgress, Lister, Listing, save};
use crate::error::OpenError;
use crate::error::backup::BackupError;
use crate::machine::{Backup, Machine, Replica, guarded, while_opening};
use crate::membership::{CATALOG, FIRST_GROUP};
use crate::recovery::Hosts;
use crate::runtime::block_on;
use crate::service::{Served, Service};
use crate::status::notice::LostValue;
use crate::tuning::ELECTION_TICKS;

pub(super) type OnProgress<'a> = Box<dyn FnMut(BackupProgress) + Send + 'a>;

/// A backup of the whole cluster that has not begun yet. See [`Replicated::cluster_backup`].
#[must_use = "nothing is saved before `save` or `write_to`"]
pub struct ClusterBackup<'a> {
    client: Client,
    is_partial: bool,
    progress: OnProgress<'a>,
}

impl fmt::Debug for ClusterBackup<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterBackup")
            .field("is_partial", &self.is_partial)
            .finish_non_exhaustive()
    }
}

impl<M: Machine> Replicated<M> {
    /// Prepares a backup of all groups of the cluster, including the placed ones with their names, kinds and policies.
    ///
    /// The backup shows one moment: if it contains a write, it contains every write to any group that had returned before this one began.
    /// The cluster continues to work. Writes wait while the moment is chosen, usually for two round trips and at most for half a second.
    ///
    /// ```
    /// # fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let directory = tempfile::tempdir()?;
    /// # let host = almadia_host::Host::builder(directory.path().join("host")).open(())?;
    /// # let file = directory.path().join("backup");
    /// let summary = host.cluster_backup().save(&file)?;
    /// assert_eq!(almadia_host::BackupFile::open(&file)?.summary(), &summary);
    /// # Ok(())
    /// # }
    /// ```
    pub fn cluster_backup<'a>(&self) -> ClusterBackup<'a> {
        ClusterBackup {
            client: self.client(),
            is_partial: false,
            progress: Box::new(drop),
        }
    }
}

impl<'a> ClusterBackup<'a> {
    /// Leaves out the groups that are unavailable for five election timeouts. The [summary](BackupSummary::missing) names them.
    /// A backup without any group still fails.
    pub fn allow_partial(self) -> Self {
        Self {
            is_partial: true,
            ..self
        }
    }

    /// Calls `report` after each few MiB.
    pub fn on_progress(self, report: impl FnMut(BackupProgress) + Send + 'a) -> Self {
        Self {
            progress: Box::new(report),
            ..self
        }
    }

    /// Writes the backup into a file on this host. Blocks the thread. After an error, an existing file with this name is unchanged.
    /// If `path` is a symbolic link, its target gets the backup.
    ///
    /// # Errors
    ///
    /// If `path` is no regular file, such as a device or a pipe. Also the errors of [`write_to`](Self::write_to).
    pub fn save(self, path: impl AsRef<Path>) -> Result<BackupSummary, BackupError> {
        backup::replace(path.as_ref(), |file| self.write_to(BufWriter::new(file)))
    }

    /// Writes the backup as a stream, for example to a compressor or a socket. Blocks the thread.
    ///
    /// # Errors
    ///
    /// If a group is unavailable, if a host runs an older release, or if `out` fails. The stream is then incomplete.
    pub fn write_to(self, out: impl Write) -> Result<BackupSummary, BackupError> {
        block_on(self.write_async(out))
    }

    /// Like [`write_to`](Self::write_to), for the simulator. This is not part of the API.
    ///
    /// # Errors
    ///
    /// The same errors as [`write_to`](Self::write_to).
    #[doc(hidden)]
    pub async fn write_async(mut self, out: impl Write) -> Result<BackupSummary, BackupError> {
        let timeout = self.client.timeout;
        let saved =
            async { Ok(save(&mut self.client, out, self.is_partial, &mut self.progress).await) };
        within(timeout, pin!(saved), ())
            .await
            .unwrap_or(Err(BackupError::TimedOut))
    }
}

impl Lister for Client {
    async fn list(&mut self) -> Option<Listing> {
        let mut timer = self.clone();
        let late = async {
            timer.pause(ELECTION_TICKS).await;
            false
        };
        let mut is_current = race(async { self.read_first_group().await.is_ok() }, late).await;
        let has_placement = self.is_enabled().await.ok()?;
        is_current &= !has_placement || self.try_read().await.ok()?;
        let listed = self.host.published.groups.lock().clone();
        let mut listing = self
            .watch(|it| Some(it.view.catalog.listing()))
            .await
            .map(|(groups, splitting)| Listing {
                groups,
                splitting,
                is_current,
                has_placement,
                unix_millis: SystemTime::UNIX_EPOCH
                    .elapsed()
                    .map_or(0, |it| it.as_millis() as u64),
            })
            .ok()?;
        for id in listed
            .into_iter()
            .filter(|&it| !has_placement || it != CATALOG.0)
            .chain([FIRST_GROUP.0])
        {
            listing.groups.entry(id).or_default();
        }
        Some(listing)
    }
}

/// The file of a [backup of a cluster](Replicated::cluster_backup), which is complete and undamaged.
pub struct BackupFile(pub(super) Archive, PathBuf);

impl fmt::Debug for BackupFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "BackupFile({})", self.0.summary)
    }
}

impl BackupFile {
    /// Reads and checks the whole file. This needs no cluster.
    ///
    /// # Errors
    ///
    /// If the file cannot be read, is cut, or is damaged.
    pub fn open(path: impl AsRef<Path>) -> Result<Self, BackupError> {
        let (path, own) = (path.as_ref().to_owned(), path.as_ref().to_owned());
        let open = move || {
            File::open(&path)
                .map(|it| Box::new(it) as Box<dyn Source>)
                .map_err(|it| backup::named(&path, &it))
        };
        Archive::new(open).map(|it| Self(it, own))
    }

    /// Returns what the backup contains.
    #[must_use]
    pub const fn summary(&self) -> &BackupSummary {
        &self.0.summary
    }

    /// Writes the group with this [id](crate::GroupBackup::id) into a file of its own. [`Placement::restore`](crate::Placement::restore)
    /// creates a group from that file, under any name and in any cluster.
    ///
    /// # Errors
    ///
    /// If the backup has no such group, if a file cannot be read or written, or if `path` is the backup itself.
    pub fn extract(&self, id: u64, path: impl AsRef<Path>) -> Result<(), BackupError> {
        let (path, own) = (path.as_ref(), self.1.canonicalize().ok());
        if path.canonicalize().is_ok_and(|it| Some(it) == own) {
            let error = io::Error::new(
                io::ErrorKind::InvalidInput,
                "it is the backup itself. Choose another file",
            );
            return Err(backup::named(path, &error).into());
        }
        Ok(backup::write(&mut self.0.content(id)?, path)?)
    }

    /// Gives an empty state machine the saved state of the group with this [id](crate::GroupBackup::id), and returns it. This needs no
    /// cluster. Use it to look into a backup, or to check that your program can read it.
    ///
    /// # Errors
    ///
    /// If the backup has no such group, if the file cannot be read, or if the state machine refuses the data.
    pub fn load<M: Machine>(&self, id: u64, machine: M) -> Result<M, BackupError> {
        let (content, mut replica) = (self.0.content(id)?, Replica::new(machine));
        while_opening(|| replica.restore_backup(content).map_err(OpenError::State))?;
        Ok(replica.into_machine())
    }

    /// Opens the group with this [id](crate::GroupBackup::id) with a new program, and lists the values that it would lose or change. Pass
    /// the first state of the service. Run this before an upgrade: a renamed field whose alias was forgotten looks like a removed one.
    ///
    /// # Errors
    ///
    /// The same errors as [`load`](Self::load). Also if the program cannot save the state again.
    pub fn check<S: Service>(
        &self,
        id: u64,
        first_state: S,
    ) -> Result<Vec<LostValue>, BackupError> {
        check(self.0.backup(id)?, first_state)
    }
}

/// Like [`BackupFile::check`], for the backup of [one group](Replicated::backup), or for a file that a host has set aside.
///
/// # Errors
///
/// If the file cannot be read, if the program refuses its data, or if it cannot save the state again.
pub fn check_backup<S: Service>(
    path: impl AsRef<Path>,
    first_state: S,
) -> Result<Vec<LostValue>, BackupError> {
    check(backup::reader(path.as_ref()), first_state)
}

fn check<S: Service>(backup: Backup, first_state: S) -> Result<Vec<LostValue>, BackupError> {
    let mut replica = Replica::new(Served::new(first_state));
    while_opening(|| replica.restore_backup(backup()?).map_err(OpenError::State))?;
    Ok(guarded(|| replica.machine().lost_values())?)
}

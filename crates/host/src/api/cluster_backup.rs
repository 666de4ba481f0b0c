//! The call that writes the backup of a whole cluster.

use std::fmt;
use std::io::{BufWriter, Write};
use std::path::Path;
use std::pin::pin;

use super::Admin;
use super::backup::NewBackup;
use super::client::Client;
use super::timeout::{race, within};
use crate::backup::format::BackupSummary;
use crate::backup::saving::{BackupProgress, Lister, Listing, save};
use crate::error::backup::BackupError;
use crate::membership::{CATALOG, FIRST_GROUP};
use crate::recovery::HostClient;
use crate::runtime::block_on;
use crate::tuning::ELECTION_TICKS;

pub(super) type OnProgress<'a> = Box<dyn FnMut(BackupProgress) + Send + 'a>;

/// A backup of the whole cluster that has not begun yet. See [`Admin::backup`].
#[must_use = "nothing is saved before `save` or `write_to`"]
pub struct ClusterBackup<'a> {
    client: Client,
    is_partial: bool,
    overwrites: bool,
    progress: OnProgress<'a>,
}

impl fmt::Debug for ClusterBackup<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterBackup")
            .field("is_partial", &self.is_partial)
            .finish_non_exhaustive()
    }
}

impl Admin {
    /// Prepares a backup of all groups of the cluster, including the placed ones with their names,
    /// kinds and policies.
    ///
    /// The backup shows one moment: if it contains a write, it contains every write to any group
    /// that had returned before this one began. The cluster continues to work. Writes wait while
    /// the moment is chosen, usually for two round trips. The limit is half a second, and grows to
    /// one second with a longer election timeout.
    ///
    /// The backup waits for an unavailable group for five election timeouts, or for 60 once it has
    /// copied data. Even a partial one waits up to 600 election timeouts for running splits. New
    /// splits wait for the backup at most as long, or for ten election timeouts if its host stops.
    ///
    /// ```
    /// # fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let directory = tempfile::tempdir()?;
    /// # let host = almadia_host::Host::builder(directory.path().join("host")).open(())?;
    /// # let file = directory.path().join("backup");
    /// let summary = host.admin().backup().save(&file)?;
    /// assert_eq!(almadia_host::BackupFile::open(&file)?.summary(), &summary);
    /// # Ok(())
    /// # }
    /// ```
    #[doc(alias = "consistent_cut")]
    pub fn backup<'a>(&self) -> ClusterBackup<'a> {
        ClusterBackup {
            client: self.client.clone(),
            overwrites: false,
            is_partial: false,
            progress: Box::new(drop),
        }
    }
}

impl<'a> ClusterBackup<'a> {
    /// Leaves out the groups that stay [unavailable](Admin::backup). The
    /// [summary](BackupSummary::missing) names them. A backup without any group still fails.
    pub fn allow_partial(self) -> Self {
        Self {
            is_partial: true,
            ..self
        }
    }

    /// Lets [`save`](Self::save) replace a file that is [protected](BackupSummary::may_replace),
    /// such as the backup of another cluster, or one with groups that the new backup lacks.
    pub fn overwrite(self) -> Self {
        Self {
            overwrites: true,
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

    /// Writes the backup into a file on this host. Blocks the thread. After an error, an existing
    /// file with this name is unchanged. If `path` is a symbolic link, its target gets the backup.
    ///
    /// # Errors
    ///
    /// If `path` is no regular file, such as a device or a pipe, or if it is
    /// [protected](BackupSummary::may_replace). Also the errors of [`write_to`](Self::write_to).
    pub fn save(self, path: impl AsRef<Path>) -> Result<BackupSummary, BackupError> {
        let mut file = NewBackup::create(&path)?;
        let overwrites = self.overwrites;
        let summary = self.write_to(BufWriter::new(file.file()))?;
        if !overwrites {
            summary.may_replace(path)?;
        }
        file.complete()?;
        Ok(summary)
    }

    /// Writes the backup as a stream, for example to a compressor or a socket. Blocks the thread.
    ///
    /// # Errors
    ///
    /// If a group is unavailable or being restored, or if `out` fails. The stream is then
    /// incomplete. Also if the call blocks the runtime of
    /// [`connect_with`](crate::HostBuilder::connect_with).
    pub fn write_to(self, out: impl Write) -> Result<BackupSummary, BackupError> {
        self.client.host.check_blocking_call()?;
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

impl Client {
    /// Returns false only if the first group is certain to be the only one.
    pub(super) async fn may_have_further_groups(mut self) -> bool {
        self.list().await.is_none_or(|it| {
            it.groups.len() > 1 || !it.restoring.is_empty() || it.has_placement && !it.is_current
        })
    }
}

impl Lister for Client {
    /// Lists all groups for a backup: the placed ones from the catalog, and those on all hosts.
    /// Returns `None` if the host has stopped. First tries to read the first group and the catalog.
    /// If one does not answer soon, the list is marked as not current.
    async fn list(&mut self) -> Option<Listing> {
        let mut timer = self.clone();
        let late = async {
            timer.pause(ELECTION_TICKS).await;
            false
        };
        let mut is_current = race(async { self.sync_first_group().await.is_ok() }, late).await;
        let has_placement = self.is_enabled().await.ok()?;
        is_current &= !has_placement || self.try_sync_catalog().await.ok()?;
        let listed = self.host.published.groups.lock().clone();
        let from_catalog = self.inspect(|context| {
            let catalog = &context.view.catalog;
            (catalog.listing(), catalog.unrestored())
        });
        let ((groups, splitting), restoring) = from_catalog.await.ok()?;
        let mut listing = Listing {
            restoring,
            groups,
            splitting,
            is_current,
            has_placement,
            unix_millis: self.host.published.unix_millis(),
        };
        // The groups on all hosts have no description. The catalog is not saved, because the
        // summary describes the placed groups.
        for id in listed
            .into_iter()
            .filter(|&id| !has_placement || id != CATALOG)
            .chain([FIRST_GROUP])
        {
            listing.groups.entry(id).or_default();
        }
        Some(listing)
    }
}

//! The calls that create a placed group from the backup of one group, and that activate a copy.

use std::path::Path;

use super::backup;
use super::client::PlacementResult;
use super::placed::Placed;
use super::placement::Placement;
use crate::machine::{Backup, BackupHead, Machine};
use crate::membership::FIRST_GROUP;
use crate::placement::{GroupOrder, Order, Placeable, PlacementError, Policy, RestoreOrigin};

impl Placement {
    /// Creates a group from a backup of a [placed](Placed::backup) or [another](crate::Replicated::backup)
    /// group. This host gets the first replica. The call needs a majority of the hosts for its
    /// replicas, and returns when those have the data. Until then, other callers get
    /// [`PlacementError::Restoring`], and the group runs no timers and no effects.
    ///
    /// A group that gets another name than it had stays inert until you [`activate`](Self::activate)
    /// it. So does the copy of an inert group, that of a group which still exists, and that of a
    /// file which does not show its origin.
    ///
    /// # Errors
    ///
    /// The same errors as [`create`](Self::create). Also if this host cannot take a replica, or the
    /// backup cannot be read. During the upgrade of a service, a host with the new program refuses
    /// the call until the version has risen. A backup with the formats of 0.2 is refused until the
    /// upgrade of the cluster is finalized.
    pub async fn restore<M: Machine + Placeable>(
        &self,
        kind: &str,
        name: &str,
        policy: Policy,
        backup: impl AsRef<Path>,
    ) -> Result<Placed<M>, PlacementError> {
        let path = backup.as_ref().to_owned();
        let restored = self.restore_from(kind, name, policy, || backup::reader(&path));
        match restored.await {
            Err(PlacementError::Backup(it)) => {
                Err(PlacementError::Backup(format!("{}: {it}", path.display())))
            }
            restored => restored,
        }
    }

    /// Like [`restore`](Self::restore), but without a file. This is not part of the API.
    ///
    /// # Errors
    ///
    /// The same errors as [`restore`](Self::restore).
    #[doc(hidden)]
    pub async fn restore_from<M: Machine + Placeable>(
        &self,
        kind: &str,
        name: &str,
        policy: Policy,
        backup: impl Fn() -> Backup,
    ) -> Result<Placed<M>, PlacementError> {
        let mut description = self.describe::<M>(kind, name, policy)?;
        let restore = async {
            if self.must_be_inert(backup(), name).await? {
                description.origin = Some(RestoreOrigin::INERT);
            }
            self.client.check_policy(name, &description.policy).await?;
            self.client.wait_for_version(&description).await?;
            self.client.check_formats(name, backup()).await?;
            self.client.restore(description, backup).await
        };
        let id = self.client.within_timeout(restore).await?;
        Ok(Placed::new(&self.client, id, name))
    }

    /// Returns whether a group with this name and this backup could repeat the timers and the
    /// effects of another one.
    async fn must_be_inert(&self, backup: Backup, name: &str) -> PlacementResult<bool> {
        // The restore of a damaged backup reports the cause.
        let read = || BackupHead::read(&mut backup().ok()?).ok();
        let BackupHead { owner, label } = self.client.run_job(read).await?.unwrap_or_default();
        let is_unknown = owner.is_none() && label.name.is_none();
        if is_unknown || label.is_inert || label.name.is_some_and(|it| it != name) {
            return Ok(true);
        }
        // The backup need not have a name.
        let published = &self.client.host.published;
        let cluster = published.hosts.lock().cluster;
        let Some(id) = owner
            .filter(|it| Some(it.cluster) == cluster)
            .map(|it| it.group)
        else {
            return Ok(false);
        };
        self.client.sync_catalog().await?;
        let is_on_all_hosts = id == FIRST_GROUP || published.groups.lock().contains(&id);
        let is_placed = self
            .client
            .inspect(move |context| context.view.catalog.get(id).is_some());
        Ok(is_on_all_hosts || is_placed.await?)
    }

    /// Lets an [inert](crate::Restore::inert) group run its timers and its effects from now on.
    /// **This includes those that the original has run since the backup.** Does nothing for another
    /// group.
    ///
    /// # Errors
    ///
    /// If there is no such group, or if the upgrade of the cluster is not finalized.
    pub async fn activate(&self, name: &str) -> Result<(), PlacementError> {
        let activate = async {
            self.client.sync_formats().await?;
            let order = Order::Group(name.to_owned(), None, GroupOrder::Activate);
            self.client.submit(order).await.map(drop)
        };
        self.client.within_timeout(activate).await
    }
}

//! How to start a new cluster with old data: with a backup, or with the directory of a remaining host.

use std::path::Path;

use super::backup;
use super::builder::HostBuilder;
use super::error::OpenError;
use super::replicated::Replicated;
use crate::cluster::{RecoveredGroup, recovery};
use crate::machine::Machine;
use crate::node::launch;

impl HostBuilder {
    /// Starts a new cluster that has only this host and the data of a [backup](Replicated::backup). The directory must be new.
    /// Add other hosts with [`Replicated::add_member`]. Call this only once, and only on one host. At later starts, call
    /// [`open`](Self::open).
    ///
    /// # Errors
    ///
    /// If the directory is not empty, if a host in the [list](Self::cluster) already belongs to a cluster, or if the backup cannot be
    /// read.
    pub fn restore<M: Machine>(
        self,
        backup: impl AsRef<Path>,
        machine: M,
    ) -> Result<Replicated<M>, OpenError> {
        let first = (backup::reader(backup.as_ref()), machine);
        self.start(|settings, files, environment| {
            launch::restore(settings, files, first, environment)
        })
    }

    /// Turns this host into a new cluster, if a majority of the hosts of its old cluster is lost forever. `lost` contains the
    /// names of all hosts that are off and will stay off.
    ///
    /// Let the other remaining hosts run until this function returns, because it reads their logs. Afterwards,
    /// [`open`](Self::open) this host. Then start the other hosts with empty directories, so that they join this host.
    ///
    /// Each group continues with the latest log that any remaining host has. Writes that only the lost hosts have stored are
    /// missing in the new cluster.
    ///
    /// # Errors
    ///
    /// If the cluster can continue without a recovery, if a host neither answers nor is in `lost`, or if another host has data
    /// that this host cannot take over.
    pub fn recover<M: Machine>(
        self,
        lost: impl IntoIterator<Item = impl Into<String>>,
        machine: M,
    ) -> Result<Vec<RecoveredGroup>, OpenError> {
        let (settings, files, mut environment, _lock) = self.prepare()?;
        let lost = lost.into_iter().map(Into::into).collect();
        recovery::recover(settings, files, (lost, machine), &mut environment)
    }
}

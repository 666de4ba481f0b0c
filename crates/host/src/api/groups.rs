//! The calls that open, list, close and delete further groups.

use std::path::Path;
use std::sync::Arc;

use tokio::sync::oneshot::Receiver;

use super::replicated::Replicated;
use super::{Host, backup};
use crate::error::{OpenError, WriteError};
use crate::group::{OpenRequest, Opened};
use crate::host_engine::event::CallerRequest;
use crate::log::GroupId;
use crate::machine::{Backup, Machine, SharedReplica, StateSource};
use crate::membership::CATALOG;
use crate::runtime::block_on;

/// Waits for a group that is being opened. If the caller gives up after the group has opened,
/// closes the group again.
struct CloseOnDrop<'a> {
    host: &'a Host,
    result: Receiver<Result<Opened, OpenError>>,
}

impl Drop for CloseOnDrop<'_> {
    fn drop(&mut self) {
        // After this, no answer can arrive unnoticed. `Abandon` closes only this run of the group,
        // and its result is not awaited.
        self.result.close();
        if let Ok(Ok((key, ..))) = self.result.try_recv() {
            self.host.ask(|caller| CallerRequest::Abandon(key, caller));
        }
    }
}

impl<M: Machine> Replicated<M> {
    /// Opens another Raft group: a state machine with its own leader and its own order of commands.
    /// The group runs on the same hosts. All groups of a host share its log, its connections and
    /// its threads. Idle groups cost very little.
    ///
    /// Every host of the cluster has to open the group, with the same id. The id must be at
    /// least 2. Pass an empty state machine, because the host restores the state from its
    /// directory. When a host opens a group for the first time, the call waits until the cluster
    /// has a leader.
    ///
    /// Every group has the same members as the cluster. The group stays open until
    /// [`close_group`](Self::close_group), even without handles. If you drop the future, the host
    /// soon drops the state machine.
    ///
    /// # Errors
    ///
    /// If the group is open already, if it was deleted, if it is closed while this call waits for a
    /// leader, if its state cannot be restored, or if this host stops.
    pub async fn group<N: Machine>(&self, id: u64, machine: N) -> Result<Replicated<N>, OpenError> {
        self.open(id, machine, StateSource::Empty).await
    }

    /// Opens a group that begins with a part of the state of another group, for example after a
    /// split.
    ///
    /// A command in the other group creates the first state of the new group. If this host has
    /// applied that command, `machine` already contains the first state. In this case, pass `true`
    /// as `has_state`. Otherwise, pass `false`, and this host receives the first state from the
    /// other hosts.
    ///
    /// At first, only the hosts that have applied the command have the first state. If all these
    /// hosts fail, the remaining hosts have to apply the command themselves. But a host that
    /// receives a snapshot of the other group does not apply it.
    ///
    /// So let the snapshots of the other group also contain the first state of the new group, until
    /// the new group has applied a command. A host that restores such a snapshot then passes `true`
    /// as `has_state` too.
    ///
    /// # Errors
    ///
    /// The same errors as [`group`](Self::group).
    pub async fn derived_group<N: Machine>(
        &self,
        id: u64,
        machine: N,
        has_state: bool,
    ) -> Result<Replicated<N>, OpenError> {
        self.open(id, machine, StateSource::Derived(has_state))
            .await
    }

    /// Returns the ids of all groups except the first one, whether they are open or not. Contains
    /// all groups in the directory of this host, and those that it knows from other hosts. It does
    /// not contain [placed](Self::placement) groups.
    #[must_use]
    pub fn groups(&self) -> Vec<u64> {
        let published = &self.host.published;
        // With placement, the list also contains the catalog, which is internal.
        let is_catalog = |id| id == CATALOG && published.has_placement();
        let groups = published.groups.lock();
        let listed = groups.iter().filter(|&&id| !is_catalog(id));
        Vec::from_iter(listed.map(|id| id.0))
    }

    /// Opens a new group with the data of a [backup](Self::backup). This is possible only while
    /// this host is the only member of the cluster. The group runs its timers and effects.
    ///
    /// # Errors
    ///
    /// If the group has data already, if the cluster has other members, or if the backup cannot be
    /// read. Also for the backup of an [inert](OpenError::InertBackup) group, and for one that is
    /// [too new](OpenError::NewerBackup).
    pub async fn restore_group<N: Machine>(
        &self,
        id: u64,
        backup: impl AsRef<Path>,
        machine: N,
    ) -> Result<Replicated<N>, OpenError> {
        let backup = backup::cluster_wide_reader(backup.as_ref(), self.host.allowed_formats);
        self.restore_group_from(id, backup, machine).await
    }

    /// Like [`restore_group`](Self::restore_group), but without a file. This is not part of the
    /// API.
    ///
    /// # Errors
    ///
    /// The same errors as [`restore_group`](Self::restore_group).
    #[doc(hidden)]
    pub async fn restore_group_from<N: Machine>(
        &self,
        id: u64,
        backup: Backup,
        machine: N,
    ) -> Result<Replicated<N>, OpenError> {
        self.open(id, machine, StateSource::Backup(backup)).await
    }

    /// Opens a further group on all hosts with `machine`, and returns its handle. `beginning` is
    /// the source of its first state.
    async fn open<N: Machine>(
        &self,
        id: u64,
        machine: N,
        beginning: StateSource,
    ) -> Result<Replicated<N>, OpenError> {
        let group = GroupId(id);
        let replica = Arc::new(SharedReplica::new(machine));
        let open = |caller| {
            CallerRequest::Open(Box::new(OpenRequest {
                group,
                replica: replica.clone(),
                beginning,
                caller,
            }))
        };
        let mut guard = CloseOnDrop {
            host: &self.host,
            result: self.host.ask(open),
        };
        // `key` identifies this run of the group. `room` is the semaphore that limits the memory of
        // its unfinished writes.
        let (key, status, room) = (&mut guard.result)
            .await
            .unwrap_or(Err(OpenError::Stopped))?;
        let host = Arc::clone(&self.host);
        Ok(Replicated::new(host, Some(key), status, room, replica))
    }

    /// Closes a group on this host. Its data stays in the directory, and [`group`](Self::group)
    /// opens it again. The other hosts continue, if they are a majority. Does nothing if the group
    /// is not open, but ends a call that waits for a leader to open it.
    ///
    /// If this host leads the group, it first hands over, for at most two election timeouts. Then
    /// all calls of the group's handles end with an error. When this call returns, the host has
    /// dropped the state machine.
    ///
    /// # Errors
    ///
    /// If the id is that of the first group, or if this host stops.
    pub async fn close_group(&self, id: u64) -> Result<(), WriteError> {
        self.host
            .request(|caller| CallerRequest::Close(GroupId(id), caller))
            .await
    }

    /// Deletes a group in the whole cluster, whether it is open or not. Its id cannot be used
    /// again.
    ///
    /// Each host closes the group, removes it from its log, and removes its snapshots. A host that
    /// is not running does this when it comes back. The call returns when this host is done. If the
    /// state machine is [`OnDisk`](crate::OnDisk), remove its data yourself on each host, as soon
    /// as [`groups`](Self::groups) no longer lists the group.
    ///
    /// # Errors
    ///
    /// If there never was such a group, or if this host stops.
    pub async fn delete_group(&self, id: u64) -> Result<(), WriteError> {
        self.host
            .request(|caller| CallerRequest::Delete(GroupId(id), caller))
            .await
    }

    /// Like [`group`](Self::group), but blocks the thread. Use this in programs without `async`.
    ///
    /// # Errors
    ///
    /// The same errors as [`group`](Self::group).
    pub fn group_blocking<N: Machine>(
        &self,
        id: u64,
        machine: N,
    ) -> Result<Replicated<N>, OpenError> {
        block_on(self.group(id, machine))
    }
}

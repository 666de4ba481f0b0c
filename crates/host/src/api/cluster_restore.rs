//! The call that starts a new cluster with the backup of a whole one.
//!
//! The first group and the other groups on all hosts are written into the directory before the host
//! starts. The placed groups follow when the members have joined. The catalog reserves their names
//! until they are complete.
//!
//! The directory records the stage: `Begun`, `Reserved` once the catalog has the names, and
//! `Shared` once other hosts can need this one. Before `Shared`, the host refuses an ordinary start
//! with an unfinished restore.

use std::collections::BTreeSet;
use std::fmt;
use std::future::pending;

use futures_util::future::try_join_all;
use parking_lot::Mutex;

use super::Admin;
use super::backup_file::BackupFile;
use super::builder::HostBuilder;
use super::cluster_backup::OnProgress;
use super::replicated::Replicated;
use super::restore::{RestoreJob, failed};
use super::timeout::race;
use crate::backup::restore::prepare;
use crate::backup::saving::BackupProgress;
use crate::error::WriteError;
use crate::error::backup::BackupError;
use crate::escape::Escaped;
use crate::host_engine::event::CallerRequest;
use crate::machine::Machine;
use crate::placement::ReservationPurpose;
use crate::runtime::block_on;
use crate::storage::RestoreStage;
use crate::tuning::{ELECTION_TICKS, RESTORE_TIMEOUT_TICKS};

/// The start of a new cluster from a backup, before it has begun. See
/// [`HostBuilder::cluster_restore`].
#[must_use = "nothing is restored before `open`"]
pub struct ClusterRestore<'a> {
    builder: HostBuilder,
    backup: &'a BackupFile,
    /// The names of the other members, and whether each of them is a learner.
    members: Vec<(String, bool)>,
    accepts_missing: bool,
    progress: OnProgress<'a>,
}

impl fmt::Debug for ClusterRestore<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterRestore")
            .field("backup", self.backup)
            .field("members", &self.members)
            .finish_non_exhaustive()
    }
}

impl HostBuilder {
    /// Prepares a new cluster of any size with all groups of a
    /// [backup](Replicated::cluster_backup). Call this on one host, with a new directory and all
    /// kinds. Start the other hosts with new directories, [`join`](Self::join) and
    /// [`open`](Self::open).
    ///
    /// ```no_run
    /// # fn restore(builder: almadia_host::HostBuilder, machine: impl almadia_host::Machine) -> Result<(), almadia_host::BackupError> {
    /// let backup = almadia_host::BackupFile::open("monday.backup")?;
    /// let host = builder.name("a").join().cluster_restore(&backup).members(["b", "c"]).open(machine)?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn cluster_restore(self, backup: &BackupFile) -> ClusterRestore<'_> {
        ClusterRestore {
            builder: self,
            backup,
            members: Vec::new(),
            accepts_missing: false,
            progress: Box::new(drop),
        }
    }
}

impl<'a> ClusterRestore<'a> {
    /// Adds the hosts with these names as voters. The restore begins when all have joined, or ten
    /// election timeouts after a majority has. The log and the status name the missing ones, which
    /// can join later. After a wrong name, call [`Admin::remove_member`] on a host that has joined.
    /// If there is none, first repeat the restore with the correct names. This host needs
    /// [`join`](HostBuilder::join), or another host in its [list](HostBuilder::cluster).
    pub fn members(mut self, names: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.members
            .extend(names.into_iter().map(|it| (it.into(), false)));
        self
    }

    /// Like [`members`](Self::members), for [learners](Replicated::add_learner).
    pub fn learners(mut self, names: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.members
            .extend(names.into_iter().map(|it| (it.into(), true)));
        self
    }

    /// Allows a [partial](crate::BackupSummary::missing) backup. **The data of the missing groups is
    /// lost.** The first group and the other groups on all hosts begin empty if they are missing,
    /// and the names of missing placed groups are free.
    pub const fn accept_missing_groups(mut self) -> Self {
        self.accepts_missing = true;
        self
    }

    /// Calls `report` after each placed group.
    pub fn on_progress(self, report: impl FnMut(BackupProgress) + Send + 'a) -> Self {
        Self {
            progress: Box::new(report),
            ..self
        }
    }

    /// Starts this host, and returns when all groups are restored. Blocks the thread. At later
    /// starts, call [`HostBuilder::open`]. Pass an empty state machine of the type that the first
    /// group had. Meanwhile, no host [can serve](Admin::can_serve).
    ///
    /// The placed groups keep their names and their policies, but get new ids. They spread over all
    /// members, and only a few of them are on this host at a time. With too few hosts, a group gets
    /// fewer replicas until you add further ones. Open the groups on all hosts as usual.
    ///
    /// # Errors
    ///
    /// If the backup is [partial](Self::accept_missing_groups), if this host lacks a kind, if its
    /// directory is not new, or if a listed host belongs to a cluster. Nothing has changed then.
    /// The state machine `()` also refuses the data of another one.
    ///
    /// After any other error, and after a crash, call this again with the same directory. The hosts
    /// that have joined can also [continue the restore](Admin::restore).
    pub fn open<M: Machine>(self, machine: M) -> Result<Replicated<M>, BackupError> {
        let missing = &self.backup.summary().missing;
        if !missing.is_empty() && !self.accepts_missing {
            return Err(BackupError::Partial(missing.clone()));
        }
        RestoreJob::new(self.backup)
            .check_kinds(&self.builder.kinds())
            .map_err(failed)?;
        let archive = &self.backup.archive;
        let host = self.builder.start(|settings, files, environment| {
            if !self.members.is_empty() && settings.may_form_alone(&[]) {
                return Err(BackupError::Refused(WriteError::MayFormCluster.to_string()));
            }
            if !self.members.is_empty() && settings.address().is_none() {
                return Err(BackupError::Refused(WriteError::NoAddress.to_string()));
            }
            prepare(settings, files, (archive, machine), environment)
        })?;
        block_on(
            host.admin()
                .complete_restore(self.backup, &self.members, self.progress),
        )?;
        Ok(host)
    }
}

fn count_voters(members: &[(String, bool)]) -> usize {
    members.iter().filter(|(_, is_learner)| !is_learner).count()
}

impl Admin {
    /// Adds the members, and restores the placed groups. This is not part of the API.
    ///
    /// # Errors
    ///
    /// If a member or a group cannot be added.
    #[doc(hidden)]
    pub async fn complete_restore(
        &self,
        backup: &BackupFile,
        members: &[(String, bool)],
        mut progress: OnProgress<'_>,
    ) -> Result<(), BackupError> {
        let client = &self.client;
        let job = RestoreJob::new(backup);
        let summary = backup.summary();
        if summary.has_placement {
            client.enable().await.map_err(failed)?;
            client.sync_catalog().await.map_err(failed)?;
            // No host may join before the catalog has the names. A retry must not bring back a
            // restore that was given up.
            let stage = client.host.ask(CallerRequest::RestoreStage).await;
            if stage.map_err(|_| BackupError::Stopped)? == RestoreStage::Begun {
                job.reserve(client, ReservationPurpose::Cluster).await?;
                self.persist_stage(RestoreStage::Reserved).await?;
            }
        }
        let members = Mutex::new(members.to_vec());
        race(
            self.add_all(&members),
            self.wait_for_members(&members, summary.has_placement),
        )
        .await?;
        // The job has only the placed groups. The others are restored already, so the progress
        // counts them as done.
        let on_all_hosts = summary.groups.len() - job.groups().len();
        let report = |it: BackupProgress| {
            progress(BackupProgress {
                groups_done: it.groups_done + on_all_hosts,
                groups: summary.groups.len(),
                ..it
            })
        };
        let filled = self.fill_cluster(&job, Box::new(report)).await;
        if let Err(BackupError::Restore(reason)) = &filled {
            return Err(BackupError::Restore(format!(
                "{reason} (this host can also start as usual, with the groups that are complete)"
            )));
        }
        filled?;
        if !summary.missing.is_empty() {
            tracing::warn!(
                "the backup is partial, so the cluster is MISSING these groups: {}",
                Escaped(summary.missing.join(", "))
            );
        }
        // The directory names the backup until its restore is complete.
        self.update_metadata(|it| it.restoring = None)
            .await
            .ok_or(BackupError::Stopped)
    }

    /// Stores that the restore has at least this stage.
    async fn persist_stage(&self, stage: RestoreStage) -> Result<(), BackupError> {
        let stored = self.update_metadata(move |it| it.restore_stage = it.restore_stage.max(stage));
        stored.await.ok_or(BackupError::Stopped)
    }

    /// Restores all placed groups. Then waits, without a timeout, until none of them lacks a
    /// majority.
    async fn fill_cluster(
        &self,
        job: &RestoreJob<'_>,
        mut progress: OnProgress<'_>,
    ) -> Result<(), BackupError> {
        // The empty sets mean that no group is skipped. `lost_groups` waits before it reports a
        // group, so the loop does not spin.
        job.fill(&self.client, &BTreeSet::new(), &mut progress)
            .await?;
        // An error would stop this host, which the other groups may need.
        while let [first, ..] = &job.lost_groups(&self.client, BTreeSet::new()).await?[..] {
            tracing::warn!(
                "the restore waits for the group {first:?}, which has lost its majority. Start its hosts, or recover it"
            );
        }
        Ok(())
    }

    /// Adds all `members` to the cluster; the flag marks a learner. Returns only on an error, so
    /// the caller races it against `wait_for_members`. The additions also wait for the groups on
    /// all hosts, which the user can open only after the restore.
    async fn add_all(&self, members: &Mutex<Vec<(String, bool)>>) -> Result<(), BackupError> {
        let add = async |(name, is_learner): &(String, bool)| {
            let added = if *is_learner {
                self.add_learner(name).await
            } else {
                self.add_member(name).await
            };
            // An operator has removed a wrong name.
            if added == Err(WriteError::Cancelled) {
                members.lock().retain(|(other, _)| other != name);
                return Ok(());
            }
            added.map_err(|error| BackupError::Restore(format!("{name} cannot be added: {error}")))
        };
        let all = members.lock().clone();
        try_join_all(all.iter().map(add)).await?;
        pending().await
    }

    /// Waits until all `members` have joined; the flag marks a learner. Once a majority has joined,
    /// waits only `RESTORE_TIMEOUT_TICKS` for the others. With placement, also persists the stage
    /// `Shared` when the cluster has a second host, or expects none.
    async fn wait_for_members(
        &self,
        members: &Mutex<Vec<(String, bool)>>,
        has_placement: bool,
    ) -> Result<(), BackupError> {
        let mut remaining_ticks = RESTORE_TIMEOUT_TICKS;
        let mut is_only_host = has_placement;
        for waited in 1_u64.. {
            let status = self.status();
            let all = members.lock().clone();
            if is_only_host && (status.replicas.len() > 1 || all.is_empty()) {
                is_only_host = false;
                self.persist_stage(RestoreStage::Shared).await?;
            }
            let count = all.len();
            let voters = count_voters(&all);
            // The closure runs in the engine, and answers at the next tick, so each iteration takes
            // a tick. With placement, a member must also work, and must have reported its kinds of
            // state machines.
            let absent = self.client.wait_until(move |context| {
                let is_absent = |(name, is_learner): &&(String, bool)| {
                    let mut replicas = status.replicas.values();
                    !replicas.any(|it| it.name == *name && (it.is_voter || *is_learner))
                        || has_placement && !context.view.has_joined(name)
                };
                (context.waited > 0).then(|| Vec::from_iter(all.iter().filter(is_absent).cloned()))
            });
            let absent = absent.await.map_err(failed)?;
            // This host is not in `count` and `voters`, so half of the others are enough.
            let has_majority = 2 * absent.len() <= count && 2 * count_voters(&absent) <= voters;
            if has_majority {
                remaining_ticks -= 1;
            }
            let names = Vec::from_iter(absent.iter().map(|(name, _)| name));
            if names.is_empty() {
                break;
            } else if remaining_ticks == 0 {
                tracing::warn!(
                    "the restore continues without the hosts {names:?}. Start them with `join`, or remove these members"
                );
                break;
            } else if waited % (5 * ELECTION_TICKS) == 0 {
                tracing::warn!(
                    "the restore waits for the hosts {names:?}. Check these names, and start the hosts with `join`"
                );
            }
        }
        Ok(())
    }
}

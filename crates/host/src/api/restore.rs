//! The procedure that restores placed groups from the backup of a cluster.
//!
//! It first reserves all names in the catalog, and then creates the groups.
//! `placement/restoring.rs` chooses each step. The call keeps no state of its own, so a retry on
//! any host continues it.

use std::collections::BTreeSet;
use std::fmt;
use std::pin::pin;
use std::sync::{Arc, OnceLock};

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use serde::Serialize;
use tokio::sync::oneshot;

use super::Admin;
use super::backup_file::BackupFile;
use super::client::{Client, PlacementResult};
use super::cluster_backup::OnProgress;
use super::timeout::within;
use crate::backup::format::GroupBackup;
use crate::backup::saving::BackupProgress;
use crate::error::backup::BackupError;
use crate::escape::Escaped;
use crate::log::GroupId;
use crate::placement::{
    CatalogChange, Description, Kinds, NONE_UNFINISHED, NameUse, Order, PlacementError,
    PlacementRequest, Policy, Reservation, ReservationPurpose, RestoreOrigin, RestoreStep,
};
use crate::recovery::HostClient;
use crate::status::problem::Problem;
use crate::tuning::{
    ELECTION_TICKS, RESERVED_BYTES, RESTORE_TIMEOUT_TICKS, RESTORED_BYTES, RESTORED_GROUPS,
};

/// A restore into a running cluster, before it has begun. See [`Admin::restore`].
#[must_use = "nothing is restored before `run`"]
pub struct Restore<'a> {
    client: Client,
    job: RestoreJob<'a>,
    progress: OnProgress<'a>,
}

/// The groups that a restore has to create.
#[derive(Debug)]
pub(super) struct RestoreJob<'a> {
    backup: &'a BackupFile,
    only: Option<SingleGroup>,
    replicas: Option<usize>,
    skips: bool,
    is_inert: bool,
    only_continues: bool,
    /// The descriptions of the groups. The options above no longer change when these are needed.
    groups: OnceLock<Arc<[Description]>>,
}

/// The only group that a restore creates.
#[derive(Debug)]
struct SingleGroup {
    saved_name: String,
    new_name: String,
}

/// The result of a [`Restore`]. `Display` writes it for people.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Restored {
    /// The groups that came from this backup. Each one is durable on a majority of its replicas.
    pub restored: Vec<String>,
    /// The groups that existed, and were [left alone](Restore::skip_existing).
    pub skipped: Vec<String>,
    /// What a [partial](crate::BackupSummary::missing) backup lacks. Empty for the restore of one
    /// group.
    pub missing: Vec<String>,
}

impl fmt::Display for Restored {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.skipped
            .iter()
            .try_for_each(|it| writeln!(f, "{it:?} exists, and was left alone"))?;
        write!(
            f,
            "{} groups restored, {} skipped",
            self.restored.len(),
            self.skipped.len()
        )?;
        self.missing
            .iter()
            .try_for_each(|it| write!(f, "\nMISSING in this partial backup: {}", Escaped(it)))
    }
}

impl fmt::Debug for Restore<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Restore").field(&self.job).finish()
    }
}

impl Admin {
    /// Prepares the restore of the placed groups of a [backup](Self::backup) into this cluster. For
    /// the groups on all hosts too, see
    /// [`HostBuilder::cluster_restore`](crate::HostBuilder::cluster_restore).
    ///
    /// Until a group is complete, its name is reserved, and its callers get
    /// [`PlacementError::Restoring`]. All hosts report
    /// [`Problem::RestoreUnfinished`](crate::Problem::RestoreUnfinished), and refuse a complete
    /// backup. After an interruption, repeat the call on any host, or call
    /// [`abandon_restore`](Self::abandon_restore).
    ///
    /// ```no_run
    /// # async fn restore(admin: almadia_host::Admin) -> Result<(), almadia_host::BackupError> {
    /// let backup = almadia_host::BackupFile::open("monday.backup")?;
    /// admin.restore(&backup).group_as("acme", "acme-monday").run().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn restore<'a>(&self, backup: &'a BackupFile) -> Restore<'a> {
        Restore {
            client: self.client.clone(),
            job: RestoreJob::new(backup),
            progress: Box::new(drop),
        }
    }

    /// Gives up all unfinished restores, and returns the number of the groups that they have not
    /// completed. This removes only those groups, and frees their names.
    ///
    /// # Errors
    ///
    /// If this host stops, or the timeout passes.
    pub async fn abandon_restore(&self) -> Result<usize, PlacementError> {
        let abandon = async {
            match self.client.sync_catalog().await {
                Err(PlacementError::NotEnabled) => return Ok(0),
                read => read?,
            }
            if self
                .client
                .inspect(|context| context.view.catalog.reserved.is_empty())
                .await?
            {
                return Ok(0);
            }
            self.client
                .submit_for_result(Order::Decided(CatalogChange::Abandon))
                .await
        };
        self.client
            .within_timeout(abandon)
            .await
            .map(|it| it as usize)
    }
}

impl<'a> Restore<'a> {
    /// Restores only the group with this name.
    pub fn group(self, name: &str) -> Self {
        self.group_as(name, name)
    }

    /// Restores only the group with this name, under another one. The copy is
    /// [inert](Self::inert), because it would repeat the timers and the effects of the original.
    pub fn group_as(mut self, name: &str, new_name: &str) -> Self {
        self.job.only = Some(SingleGroup {
            saved_name: name.to_owned(),
            new_name: new_name.to_owned(),
        });
        self
    }

    /// Gives the groups this number of replicas, in place of the saved one. Groups that are
    /// complete keep theirs.
    pub const fn replicas(mut self, count: usize) -> Self {
        self.job.replicas = Some(count);
        self
    }

    /// Skips the groups that exist and are complete. Otherwise they are an error, unless
    /// this call continues their restore.
    pub const fn skip_existing(mut self) -> Self {
        self.job.skips = true;
        self
    }

    /// Lets the groups run no timers and no effects until you
    /// [activate](crate::Placement::activate) them. They still serve calls. Use this for a copy of a
    /// whole cluster. A group that gets another name is always inert.
    #[doc(alias = "disable_timers", alias = "disable_effects")]
    pub const fn inert(mut self) -> Self {
        self.job.is_inert = true;
        self
    }

    /// Refuses the call, unless the cluster has an unfinished restore of this backup with the same
    /// options. The [id](crate::BackupSummary::id) identifies the backup.
    ///
    /// Use this if your groups depend on each other, as ranges of keys do. Otherwise a wrong backup
    /// with other names would be added to them.
    pub const fn only_continue(mut self) -> Self {
        self.job.only_continues = true;
        self
    }

    /// Calls `report` after each group.
    pub fn on_progress(mut self, report: impl FnMut(BackupProgress) + Send + 'a) -> Self {
        self.progress = Box::new(report);
        self
    }

    /// Enables placement, and restores the groups. Returns when each of them is durable on a
    /// majority of its replicas, or of all members if these are fewer. It waits for members that are
    /// still joining, if it needs them for this. The planner adds the other replicas later.
    ///
    /// # Errors
    ///
    /// [`BackupError::Refused`] if a name is in use, if this host lacks a kind, during an upgrade,
    /// or if there is [nothing to continue](Self::only_continue). No group has changed then. After
    /// any other error, the restore can be unfinished.
    pub async fn run(mut self) -> Result<Restored, BackupError> {
        let timeout = self.client.timeout.take();
        let restore = async { Ok(self.job.run(&self.client, &mut self.progress).await) };
        within(timeout, pin!(restore), ())
            .await
            .unwrap_or(Err(BackupError::TimedOut))
    }
}

/// Converts an error that occurs after a restore may have changed the cluster.
pub(super) fn failed(error: PlacementError) -> BackupError {
    if error == PlacementError::Stopped {
        BackupError::Stopped
    } else {
        BackupError::Restore(error.to_string())
    }
}

/// Waits up to one election timeout until the status of this host no longer shows an unfinished
/// restore, because a script checks the health next.
async fn wait_for_status(client: &Client) -> PlacementResult<()> {
    let admin = Admin {
        client: client.clone(),
    };
    for _ in 0..ELECTION_TICKS {
        if !admin
            .status()
            .problems
            .iter()
            .any(|it| matches!(it, Problem::RestoreUnfinished { .. }))
        {
            break;
        }
        client
            .wait_until(|context| (context.waited > 0).then_some(()))
            .await?;
    }
    Ok(())
}

/// Converts an error that occurs before a restore has reserved any name, so that nothing was
/// restored.
fn refused(error: PlacementError) -> BackupError {
    if let PlacementError::Exists(name) = &error {
        return BackupError::Refused(format!(
            "the group {name:?} exists. Delete it, or use `skip_existing` or `group_as`"
        ));
    }
    if error == PlacementError::Stopped {
        BackupError::Stopped
    } else {
        BackupError::Refused(error.to_string())
    }
}

impl<'a> RestoreJob<'a> {
    pub(super) const fn new(backup: &'a BackupFile) -> Self {
        Self {
            backup,
            only: None,
            replicas: None,
            skips: false,
            is_inert: false,
            only_continues: false,
            groups: OnceLock::new(),
        }
    }

    /// Returns the new name of a group. Returns `None` if this job leaves it out.
    fn name_of<'b>(&'b self, saved: &'b GroupBackup) -> Option<&'b String> {
        match (&self.only, saved.name.as_ref()?) {
            (Some(only), name) => (only.saved_name == *name).then_some(&only.new_name),
            (None, name) => Some(name),
        }
    }

    /// Builds the catalog's description of a saved group, with the options of this job.
    /// Returns `None` if the group is not placed or is left out.
    fn describe(&self, saved: &GroupBackup) -> Option<Description> {
        let name = self.name_of(saved)?;
        let mut policy = saved.policy.clone().unwrap_or(Policy::replicas(1));
        if let Some(replicas) = self.replicas {
            (policy.replicas, policy.max_replicas) = (replicas, None);
        }
        let is_copy = saved.name.as_ref() != Some(name);
        planted!(CopyActive => let is_copy = false);
        // By the origin, a repeated restore recognizes its own groups.
        let origin = RestoreOrigin {
            backup: self.backup.summary().id,
            group: GroupId(saved.id),
            is_inert: self.is_inert || saved.is_inert || is_copy,
        };
        Some(Description {
            name: name.clone(),
            kind: saved.kind.clone()?,
            policy,
            origin: Some(origin),
        })
    }

    /// Returns the descriptions of the groups to restore, which the first call computes.
    pub(super) fn groups(&self) -> Arc<[Description]> {
        let saved = self.backup.summary().groups.iter();
        let describe = || saved.filter_map(|it| self.describe(it)).collect();
        Arc::clone(self.groups.get_or_init(describe))
    }

    /// Runs the whole restore: checks the cluster, reserves the names, creates the groups, and
    /// checks that they still have their majorities.
    async fn run(
        &self,
        client: &Client,
        progress: &mut OnProgress<'_>,
    ) -> Result<Restored, BackupError> {
        let groups = self.groups();
        if groups.is_empty() {
            let name = self
                .only
                .as_ref()
                .map(|only| format!(" {:?}", only.saved_name))
                .unwrap_or_default();
            return Err(BackupError::Refused(format!(
                "the backup has no placed group{name}"
            )));
        }
        if self.only_continues {
            // The next steps would enable placement.
            client.sync_catalog().await.map_err(|error| {
                if error == PlacementError::NotEnabled {
                    BackupError::Refused(NONE_UNFINISHED.to_owned())
                } else {
                    refused(error)
                }
            })?;
        }
        let purpose = self.prepare(client, &groups).await.map_err(refused)?;
        for Description { name, policy, .. } in groups.iter() {
            client.check_policy(name, policy).await.map_err(refused)?;
        }
        self.check_formats(client).await?;
        let skipped = self.reserve(client, purpose).await?;
        self.fill(client, &skipped, progress).await?;
        let lost = self.lost_groups(client, skipped.clone()).await?;
        if let Some(first) = lost.first() {
            return Err(BackupError::Restore(format!(
                "{} groups were complete, but have no working majority now, beginning with {first:?}. Start their hosts, or recover them. Delete those without a copy",
                lost.len()
            )));
        }
        wait_for_status(client).await.map_err(failed)?;
        let names = groups.iter().map(|it| it.name.clone());
        let (skipped, restored) = names.partition(|it| skipped.contains(it));
        let missing = if self.only.is_none() {
            self.backup.summary().missing.clone()
        } else {
            Vec::new()
        };
        Ok(Restored {
            restored,
            skipped,
            missing,
        })
    }

    /// Refuses the restore if one of its groups has formats that this cluster does not use yet.
    async fn check_formats(&self, client: &Client) -> Result<(), BackupError> {
        for saved in &self.backup.summary().groups {
            let Some(name) = self.name_of(saved) else {
                continue;
            };
            if client.is_finalized().await.map_err(refused)? {
                break;
            }
            let backup = self.backup.archive.backup(saved.id)?;
            client.check_formats(name, backup).await.map_err(refused)?;
        }
        Ok(())
    }

    /// Returns the completed groups that stay without a majority for some time. Hosts can be lost
    /// during a restore. Checks once in each election timeout, and returns as soon as all have a
    /// majority, or after `RESTORE_TIMEOUT_TICKS`. Fails if a group is unfinished again, or if it
    /// is gone and is not in `skipped`.
    pub(super) async fn lost_groups(
        &self,
        client: &Client,
        skipped: BTreeSet<String>,
    ) -> Result<Vec<String>, BackupError> {
        let groups = self.groups();
        let lost = client.wait_until(move |context| {
            if context.waited % ELECTION_TICKS != 0 && context.waited <= RESTORE_TIMEOUT_TICKS {
                return None;
            }
            let lost = context.view.lost_since(&groups, &skipped);
            let may_return = lost.as_ref().is_ok_and(|it| !it.is_empty());
            (!may_return || context.waited >= RESTORE_TIMEOUT_TICKS).then_some(lost)
        });
        lost.await.and_then(|it| it).map_err(failed)
    }

    /// Fails if a group to restore has a kind of state machine that this host has not registered.
    pub(super) fn check_kinds(&self, kinds: &Kinds) -> PlacementResult<()> {
        let saved = self.backup.summary().groups.iter();
        let mut needed = saved.filter_map(|it| self.name_of(it).and(it.kind.as_ref()));
        match needed.find(|&it| !kinds.0.contains_key(it)) {
            Some(kind) => Err(PlacementError::UnknownKind(kind.clone())),
            None => Ok(()),
        }
    }

    /// Enables placement, and checks that the cluster has the kinds, the versions and the hosts
    /// that the groups need. Returns whether the restore makes a renamed copy, adds groups, or
    /// fills a new cluster.
    async fn prepare(
        &self,
        client: &Client,
        groups: &[Description],
    ) -> PlacementResult<ReservationPurpose> {
        self.check_kinds(&client.host.kinds)?;
        client.enable().await?;
        // The first group names the members that are still joining.
        client.try_sync_first_group().await;
        client.sync_catalog().await?;
        // This waits until all healthy members have reported their zones and kinds. An unused
        // catalog has never had a group. A rebuilding one belongs to a new cluster that still lacks
        // groups of its backup.
        let found = client.wait_until(|context| {
            context.view.has_profiles().then(|| {
                (
                    context.view.catalog.is_unused(),
                    context.view.catalog.is_rebuilding(),
                )
            })
        });
        let (is_unused, is_rebuilding) = found.await?;
        // Each kind is checked once. `members_with` counts the members that could have a replica of
        // it, even if they are down.
        let mut kinds = BTreeSet::new();
        for description in groups {
            if !kinds.insert(&description.kind) {
                continue;
            }
            // A new cluster has no old program to which it could go back.
            if !is_rebuilding {
                client.wait_for_version(description).await?;
            }
            let kind = description.kind.clone();
            let usable = client
                .inspect(move |context| context.view.members_with(&kind))
                .await?;
            if let Some(wanted) = self.replicas.filter(|&it| it > usable) {
                return Err(PlacementError::Replicas { wanted, usable });
            }
        }
        Ok(match &self.only {
            Some(only) if only.saved_name != only.new_name => ReservationPurpose::Copy,
            None if is_rebuilding || is_unused && client.host.has_only_placed_groups() => {
                ReservationPurpose::Cluster
            }
            Some(_) | None => ReservationPurpose::Groups,
        })
    }

    /// Reserves the free names in the catalog, in batches of at most `RESERVED_BYTES`. Returns the
    /// names of the existing groups that it skips. After the first batch, an error no longer counts
    /// as a refusal, because the catalog has changed.
    pub(super) async fn reserve(
        &self,
        client: &Client,
        purpose: ReservationPurpose,
    ) -> Result<BTreeSet<String>, BackupError> {
        let groups = self.groups();
        let skips = self.skips;
        let time = self.backup.summary().unix_millis;
        let mut explain: fn(PlacementError) -> BackupError = refused;
        let mut only_continues = self.only_continues;
        loop {
            client.sync_catalog().await.map_err(explain)?;
            let wanted = Arc::clone(&groups);
            // With `only_continues`, the cluster must have an unfinished restore of these groups. A
            // name is free, belongs to this restore, or is skipped. Any other use of it is an
            // error.
            let found = client
                .wait_until(move |context| {
                    context.view.has_profiles().then(|| {
                        let refusal =
                            only_continues.then(|| context.view.why_not_unfinished(&wanted));
                        (refusal.flatten(), context.view.name_uses(&wanted, skips))
                    })
                })
                .await;
            let found = match found.map_err(explain)? {
                (Some(reason), _) => return Err(BackupError::Refused(reason)),
                (None, found) => found.map_err(explain)?,
            };
            let with = |wanted: NameUse| {
                let uses = groups.iter().zip(&found);
                uses.filter(move |(_, name_use)| **name_use == wanted)
                    .map(|(group, _)| group)
            };
            let reservation = |it: &Description| {
                Some((it.name.clone(), Reservation::new(it.origin?, time, purpose)))
            };
            let mut bytes = 0;
            let fits = |(name, _): &(String, Reservation)| {
                bytes += name.len() + size_of::<Reservation>();
                bytes <= RESERVED_BYTES
            };
            let free = Vec::from_iter(
                with(NameUse::Nothing)
                    .filter_map(reservation)
                    .take_while(fits),
            );
            let count = free.len();
            let reserve = |caller| {
                PlacementRequest::Order(Order::Decided(CatalogChange::Reserve(free)), caller)
            };
            if count == 0 || client.try_submit(reserve).await.map_err(failed)?.is_some() {
                // The limit was not exceeded, so this batch had all remaining names.
                if bytes <= RESERVED_BYTES {
                    return Ok(with(NameUse::Skipped).map(|it| it.name.clone()).collect());
                }
                explain = failed;
                only_continues = false;
            }
        }
    }

    /// Creates the groups whose names are reserved. The error of one group does not stop the
    /// others. Limits the number and the size of the groups that run at once, and returns the first
    /// error.
    pub(super) async fn fill(
        &self,
        client: &Client,
        skipped: &BTreeSet<String>,
        progress: &mut OnProgress<'_>,
    ) -> Result<(), BackupError> {
        let saved = self.backup.summary().groups.iter().rev();
        let mut waiting = Vec::from_iter(saved.filter_map(|it| Some((it, self.describe(it)?))));
        waiting.retain(|(_, description)| !skipped.contains(&description.name));
        let mut state = BackupProgress {
            groups: waiting.len(),
            ..BackupProgress::default()
        };
        let mut running = FuturesUnordered::new();
        let mut running_bytes = 0;
        let mut result = Ok(());
        progress(state);
        loop {
            while running.len() < RESTORED_GROUPS && running_bytes < RESTORED_BYTES {
                let Some((saved, description)) = waiting.pop() else {
                    break;
                };
                running_bytes += saved.size_bytes;
                running.push(async move {
                    (
                        saved.size_bytes,
                        self.restore_group(client, GroupId(saved.id), description)
                            .await,
                    )
                });
            }
            let Some((bytes, restored)) = running.next().await else {
                return result;
            };
            running_bytes -= bytes;
            if restored.is_ok() {
                state.groups_done += 1;
                state.bytes += bytes;
                progress(state);
            }
            result = result.and(restored);
        }
    }

    /// Takes the steps that the catalog demands for one group until it is complete: discards a
    /// failed attempt, or creates the group from the backup. Fails if the previous creation has
    /// reported an error.
    async fn restore_group(
        &self,
        client: &Client,
        saved: GroupId,
        description: Description,
    ) -> Result<(), BackupError> {
        let me = client.me();
        // The engine sends the reason of a failed creation here. This first receiver is a
        // placeholder that stays empty.
        let (_, mut reason) = oneshot::channel();
        loop {
            let own = description.clone();
            let description = description.clone();
            let step = client
                .wait_until(move |context| context.view.restore_step(&own, me).transpose())
                .await;
            let attempt = match step.and_then(|it| it).map_err(failed)? {
                RestoreStep::Done => return Ok(()),
                RestoreStep::Discard(change) => {
                    client
                        .try_submit(|caller| {
                            PlacementRequest::Order(Order::Decided(change), caller)
                        })
                        .await
                }
                RestoreStep::Create => {
                    if let Ok(reason) = reason.try_recv() {
                        return Err(BackupError::Restore(format!(
                            "group {:?}: {reason}",
                            description.name
                        )));
                    }
                    let backup = self.backup.archive.backup(saved.0)?;
                    let (failure, next_reason) = oneshot::channel();
                    reason = next_reason;
                    // The engine passes the id of this host, and the token under which it keeps the
                    // backup.
                    let order =
                        Box::new(|host, token| Order::RestoreSaved(description, host, token));
                    client
                        .try_submit(|caller| {
                            PlacementRequest::Restore(order, backup, failure, caller)
                        })
                        .await
                }
            };
            attempt.map_err(failed)?;
        }
    }
}

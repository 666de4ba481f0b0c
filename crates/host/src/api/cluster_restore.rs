//! The call that starts a new cluster with the backup of a whole one.

use std::collections::VecDeque;
use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;

use super::builder::HostBuilder;
use super::cluster_backup::{BackupFile, OnProgress};
use super::replicated::Replicated;
use super::waiting::race;
use crate::backup::archive::Archive;
use crate::backup::saving::BackupProgress;
use crate::error::backup::BackupError;
use crate::machine::Machine;
use crate::node::event::Request;
use crate::node::launch;
use crate::placement::{Description, Order, PlacementError, Policy, Record};
use crate::runtime::block_on;
use crate::status::Status;
use crate::tuning::{RESTORED_BYTES, RESTORED_GROUPS};

/// The start of a new cluster from a backup, before it has begun. See [`HostBuilder::cluster_restore`].
#[must_use = "nothing is restored before `open`"]
pub struct ClusterRestore<'a> {
    builder: HostBuilder,
    backup: &'a BackupFile,
    /// The names of the other members, and whether each of them is a learner.
    members: Vec<(String, bool)>,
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
    /// Prepares a new cluster of any size with all groups of a [backup](Replicated::cluster_backup). Call this on one host, with a new
    /// directory and all kinds. Start the other hosts with new directories, [`join`](Self::join) and [`open`](Self::open).
    ///
    /// ```no_run
    /// # fn restore(builder: almadia_host::HostBuilder, machine: impl almadia_host::Machine) -> Result<(), almadia_host::BackupError> {
    /// let backup = almadia_host::BackupFile::open("monday.backup")?;
    /// let host = builder.name("a").cluster_restore(&backup).members(["b", "c"]).open(machine)?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn cluster_restore(self, backup: &BackupFile) -> ClusterRestore<'_> {
        ClusterRestore {
            builder: self,
            backup,
            members: Vec::new(),
            progress: Box::new(drop),
        }
    }
}

impl<'a> ClusterRestore<'a> {
    /// Adds the hosts with these names as voters. The call waits for them before it restores the placed groups. Meanwhile, the status of each
    /// host that has joined names the missing ones. After a wrong name, repeat the restore, and pass this name to
    /// [`remove_member`](Replicated::remove_member).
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

    /// Calls `report` after each placed group.
    pub fn on_progress(self, report: impl FnMut(BackupProgress) + Send + 'a) -> Self {
        Self {
            progress: Box::new(report),
            ..self
        }
    }

    /// Starts this host, and returns when all groups are restored. Blocks the thread. At later starts, call [`HostBuilder::open`].
    /// Pass an empty state machine of the type that the first group had. Admit clients only after this call, also on the other hosts.
    ///
    /// The placed groups keep their names and their policies, but get new ids. They spread over all members, and only a few of them are on
    /// this host at a time. With too few hosts, a group gets fewer replicas until you add further ones. Open the groups on all hosts as usual.
    ///
    /// # Errors
    ///
    /// If this host lacks a kind, if its directory is not new, or if a listed host belongs to a cluster. Nothing has changed then. After
    /// any other error, and after a crash, call this again with the same directory.
    pub fn open<M: Machine>(mut self, machine: M) -> Result<Replicated<M>, BackupError> {
        let (archive, kinds) = (&self.backup.0, self.builder.kinds());
        let mut needed = archive
            .summary
            .groups
            .iter()
            .filter_map(|it| it.kind.as_ref());
        if let Some(kind) = needed.find(|it| !kinds.0.contains_key(*it)) {
            return Err(failed(PlacementError::UnknownKind(kind.clone())));
        }
        let host = self.builder.start(|settings, files, environment| {
            launch::restore_cluster(settings, files, (archive, machine), environment)
        })?;
        block_on(host.complete_restore(archive, &self.members, &mut self.progress))?;
        Ok(host)
    }
}

fn failed(error: impl ToString) -> BackupError {
    BackupError::Restore(error.to_string())
}

/// Runs calls at the same time, until one of them fails. Each has a weight. Passes the weights of the finished ones to `done`.
async fn run_all<F: Future<Output = Result<(), BackupError>>>(
    mut waiting: VecDeque<(u64, F)>,
    mut done: impl FnMut(u64),
) -> Result<(), BackupError> {
    let mut running: Vec<(u64, Pin<Box<F>>)> = Vec::new();
    poll_fn(|context| {
        let mut at = 0;
        loop {
            let has_room = running.len() < RESTORED_GROUPS
                && running.iter().map(|it| it.0).sum::<u64>() < RESTORED_BYTES;
            running.extend(
                has_room
                    .then(|| waiting.pop_front())
                    .flatten()
                    .map(|it| (it.0, Box::pin(it.1))),
            );
            match running.get_mut(at).map(|it| it.1.as_mut().poll(context)) {
                Some(Poll::Ready(Ok(()))) => done(running.remove(at).0),
                Some(Poll::Ready(error)) => return Poll::Ready(error),
                Some(Poll::Pending) => at += 1,
                None if running.is_empty() => return Poll::Ready(Ok(())),
                None => return Poll::Pending,
            }
        }
    })
    .await
}

impl<M: Machine> Replicated<M> {
    /// Adds the members, and restores the placed groups. This is not part of the API.
    ///
    /// # Errors
    ///
    /// If a member or a group cannot be added.
    #[doc(hidden)]
    pub async fn complete_restore(
        &self,
        archive: &Archive,
        members: &[(String, bool)],
        progress: &mut dyn FnMut(BackupProgress),
    ) -> Result<(), BackupError> {
        let summary = &archive.summary;
        if summary.has_placement {
            self.placement().enable().await.map_err(failed)?;
        }
        self.gain_members(members, summary.has_placement).await?;
        let placed = summary.groups.iter().filter_map(|it| {
            let (name, kind) = (it.name.clone()?, it.kind.clone()?);
            let about = Description {
                name,
                kind,
                policy: it.policy.clone().unwrap_or(Policy::replicas(1)),
            };
            Some((it.size_bytes, self.restore_placed(archive, it.id, about)))
        });
        let (calls, groups) = (VecDeque::from_iter(placed), summary.groups.len());
        let mut state = BackupProgress {
            groups_done: groups - calls.len(),
            groups,
            bytes: 0,
        };
        progress(state);
        run_all(calls, |bytes| {
            (state.groups_done, state.bytes) = (state.groups_done + 1, state.bytes + bytes);
            progress(state);
        })
        .await?;
        self.host
            .ask(|caller| Request::Store(Box::new(|it| it.restoring = None), caller))
            .await
            .map_err(|_| BackupError::Stopped)
    }

    async fn gain_members(
        &self,
        members: &[(String, bool)],
        has_placement: bool,
    ) -> Result<(), BackupError> {
        let add = async |(name, is_learner): &(String, bool)| {
            tracing::info!(name, "the restore waits until this host has joined");
            let added = if *is_learner {
                self.add_learner(name).await
            } else {
                self.add_member(name).await
            };
            added.map_err(|error| failed(format_args!("{name} cannot be added: {error}")))
        };
        // The calls would also wait for the groups on all hosts, which the user can open only afterwards.
        let has_all = |status: &Status| {
            let has = |(name, is_learner): &(String, bool)| {
                status
                    .replicas
                    .values()
                    .any(|it| it.name == *name && (it.is_voter || *is_learner))
            };
            members.iter().all(has)
        };
        let joined = async {
            self.wait_for_status(has_all)
                .await
                .map(drop)
                .map_err(failed)
        };
        race(
            joined,
            run_all(members.iter().map(|it| (0, add(it))).collect(), drop),
        )
        .await?;
        let (names, client) = (
            Vec::from_iter(members.iter().map(|it| it.0.clone())),
            self.client(),
        );
        let are_usable = client.watch(move |it| {
            let is_known = |name| it.view.catalog.members().values().any(|it| it == name);
            (!has_placement || it.view.has_profiles() && names.iter().all(is_known)).then_some(())
        });
        are_usable.await.map_err(failed)
    }

    async fn restore_placed(
        &self,
        archive: &Archive,
        id: u64,
        about: Description,
    ) -> Result<(), BackupError> {
        let (client, name) = (self.client(), about.name.clone());
        let fail = |error: PlacementError| failed(format_args!("group {name:?}: {error}"));
        let backup = || archive.backup(id).expect("the summary lists the group");
        loop {
            match client
                .restore(Order::RestoreSaved, about.clone(), backup)
                .await
            {
                Err(PlacementError::Exists(_)) => {}
                result => return result.map(drop).map_err(fail),
            }
            // An earlier attempt has created the group. If it has not begun, it is deleted.
            let name = name.clone();
            let found = client
                .watch(move |it| Some(it.view.find(&name).ok().map(|it| it.0)))
                .await
                .map_err(fail)?;
            if let Some(existing) = found {
                if client
                    .wait_for(existing, Record::is_restored)
                    .await
                    .map_err(fail)?
                {
                    return Ok(());
                }
            }
        }
    }
}

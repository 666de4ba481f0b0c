//! The calls for a disaster: the recovery of a cluster, and its start from a backup.

use std::collections::BTreeSet;
use std::path::Path;
use std::pin::pin;

use super::builder::HostBuilder;
use super::client::Client;
use super::replicated::Replicated;
use super::timeout::{race, within};
use super::{Admin, backup};
use crate::cluster::start;
use crate::error::OpenError;
use crate::error::recovery::RecoveryError;
use crate::host_engine::event::CallerRequest;
use crate::machine::Machine;
use crate::membership::HostId;
use crate::placement::{Amendment, Continuation, Order, PlacementError};
use crate::recovery::offline::{self, RecoveredGroup};
use crate::recovery::plan::RecoveryPlan;
use crate::recovery::{self, AddressedRequest, Failure, HostClient, Outcome, RecoveryCall};
use crate::tuning::ELECTION_TICKS;

impl HostBuilder {
    /// Starts a new cluster that has only this host and the data of a [backup](Replicated::backup).
    /// The directory must be new. Set [`join`](Self::join), and add other hosts with
    /// [`Replicated::add_member`]. Call this only once, and only on one host.
    /// At later starts, call [`open`](Self::open).
    ///
    /// # Errors
    ///
    /// If the directory is not empty, if a host in the [list](Self::cluster) already belongs to a
    /// cluster, or if the backup cannot be read. Also for the backup of an
    /// [inert](OpenError::InertBackup) group, and for one that is [too new](OpenError::NewerBackup).
    pub fn restore<M: Machine>(
        self,
        backup: impl AsRef<Path>,
        machine: M,
    ) -> Result<Replicated<M>, OpenError> {
        self.start(|settings, files, environment| {
            let backup = backup::cluster_wide_reader(backup.as_ref(), settings.allowed_formats());
            start::restore(settings, files, (backup, machine), environment)
        })
    }

    /// Recovers the cluster on this stopped host, after the loss of at least half of the voters.
    /// `lost` contains the names of all hosts that are off and will stay off. If a remaining host
    /// runs, prefer [`Replicated::plan_recovery`]: it shows its effect first, and needs no restart.
    ///
    /// Let the other remaining hosts run until this function returns. It copies the best copy of
    /// every group to this host, and then excludes all other hosts. Afterwards,
    /// [`open`](Self::open) this host. Then start the others with new directories, so that they
    /// join it. Writes that only the lost hosts have stored are missing.
    ///
    /// # Errors
    ///
    /// If the cluster can continue without a recovery, if a host neither answers nor is in `lost`,
    /// or if another host has data that this host cannot take over or has no space for. Nothing has
    /// changed then. After any other error, call this again.
    #[doc(alias = "unsafe_recovery", alias = "force_new_cluster")]
    pub fn recover<M: Machine>(
        self,
        lost: impl IntoIterator<Item = impl Into<String>>,
        machine: M,
    ) -> Result<Vec<RecoveredGroup>, OpenError> {
        let (settings, files, mut environment, _lock) = self.prepare()?;
        let lost = lost.into_iter().map(Into::into).collect();
        offline::recover(settings, files, (lost, machine), &mut environment)
    }
}

impl Admin {
    /// Returns what a recovery would do with each group, if the hosts with the names in `lost` are
    /// gone forever. This changes nothing.
    ///
    /// The call works on any running host, also on a learner, and needs no leader. It asks all
    /// other hosts what they have stored. A new host that still waits to join cannot make a plan.
    /// Each lost host that drops packets delays the call by a few seconds.
    ///
    /// ```no_run
    /// # async fn recover(admin: almadia_host::Admin) -> Result<(), almadia_host::RecoveryError> {
    /// let plan = admin.plan_recovery(["b", "c"]).await?;
    /// println!("{plan}");
    /// admin.apply_recovery(plan).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// If a name is unknown, if a listed host answers, or if another member does not answer.
    #[doc(alias = "unsafe_recovery", alias = "quorum_loss")]
    pub async fn plan_recovery(
        &self,
        lost: impl IntoIterator<Item = impl Into<String>>,
    ) -> Result<RecoveryPlan, RecoveryError> {
        let lost: BTreeSet<String> = lost.into_iter().map(Into::into).collect();
        let mut client = self.client.clone();
        within(
            self.client.timeout,
            pin!(recovery::plan(&mut client, &lost)),
            RecoveryError::TimedOut,
        )
        .await
    }

    /// Carries out a [plan](Self::plan_recovery), and returns what it has done. No host restarts,
    /// and all handles stay valid.
    ///
    /// Each affected group continues with its best copy. **Writes that only the lost hosts have
    /// stored are missing.** The lost hosts stop when they reach a remaining one. They stay members
    /// until you replace or remove them.
    ///
    /// If the first group continues on a learner, that host becomes a voter. If it continues on a
    /// host that you were removing or replacing, remove that host again. A directory with a damaged
    /// copy of a placed `DiskStateMachine` never gets that group again.
    ///
    /// Any remaining host can repeat the call, also after an error or a crash. If no group needs a
    /// recovery, it changes nothing.
    ///
    /// # Errors
    ///
    /// The errors of [`plan_recovery`](Self::plan_recovery). Also if the members have changed, if a
    /// group would lose more than the plan says, or if another recovery runs.
    pub async fn apply_recovery(&self, plan: RecoveryPlan) -> Result<RecoveryPlan, RecoveryError> {
        let mut client = self.client.clone();
        within(
            self.client.timeout,
            pin!(recovery::apply(&mut client, &plan)),
            RecoveryError::TimedOut,
        )
        .await
    }

    /// Like [`Placement::recover`](crate::Placement::recover), but does not wait for a cluster that
    /// has lost its own majority.
    ///
    /// # Errors
    ///
    /// The errors of that call. [`PlacementError::NoMajority`] if the first group does not answer
    /// within three election timeouts.
    pub async fn recover_group(
        &self,
        name: &str,
        lost: impl IntoIterator<Item = impl Into<String>>,
    ) -> Result<(), PlacementError> {
        let late = async {
            self.sleep_ticks(3 * ELECTION_TICKS).await;
            Err(PlacementError::NoMajority)
        };
        race(self.client.sync_first_group(), late).await?;
        self.placement().recover(name, lost).await
    }
}

impl Client {
    /// Waits until the host of the chosen replica knows the retirement of a recovered group, if it
    /// has one. That replica will lead, and would otherwise serve calls too early.
    async fn inform_survivor(&self, group: &Continuation) -> Result<(), PlacementError> {
        let (Some(survivor), Some(_)) = (group.target.first(), group.kept) else {
            return Ok(());
        };
        if !self
            .inspect(|context| context.view.records_retirements)
            .await?
        {
            return Ok(());
        }
        self.wait_until_unserved(group.id, vec![survivor.host()])
            .await
    }
}

impl HostClient for Client {
    fn me(&self) -> HostId {
        self.host.published.hosts.lock().replica
    }

    /// Sends the requests of a recovery or a backup through the engine, and returns their outcomes
    /// in the same order. If this host stops, all receivers count as silent.
    async fn ask(&mut self, requests: Vec<AddressedRequest>) -> Vec<Outcome> {
        let silence = (0..requests.len()).map(|_| Err(Failure::Silence));
        let request =
            |caller| CallerRequest::Recover(Box::new(RecoveryCall::Ask(requests, caller)));
        let outcomes = self.host.ask(request).await;
        outcomes.unwrap_or_else(|_| silence.collect())
    }

    /// Sleeps for this number of ticks of the engine, or until the host stops. It pauses only the
    /// caller.
    async fn pause(&mut self, ticks: u64) {
        drop(
            self.host
                .ask(|caller| CallerRequest::Recover(Box::new(RecoveryCall::Pause(ticks, caller))))
                .await,
        );
    }

    /// Commits the new replicas of recovered groups to the catalog.
    /// Fails with `Superseded` if a concurrent recovery has come first for one of them.
    async fn amend(&mut self, amendment: Amendment) -> Result<(), RecoveryError> {
        let groups = amendment.groups.clone();
        // Only the recovery of one group names the entry that it has kept.
        let order = if groups.iter().any(|it| it.kept.is_some()) {
            Order::AmendUnfenced(amendment)
        } else {
            Order::Amend(amendment)
        };
        self.submit(order)
            .await
            .map_err(|_| RecoveryError::Stopped)?;
        for group in &groups {
            let informed = self.inform_survivor(group).await;
            informed.map_err(|_| RecoveryError::Stopped)?;
        }
        // Each record must have the term and the voter that this recovery has chosen. A deleted
        // group does not count.
        let has_won = self.inspect(move |context| {
            let catalog = &context.view.catalog;

            groups
                .iter()
                .all(|own| catalog.get(own.id).is_none_or(|it| it.follows(own)))
        });
        let has_won = has_won.await.map_err(|_| RecoveryError::Stopped)?;
        planted!(RivalsSucceed => let has_won = true);
        if !has_won {
            return Err(RecoveryError::Superseded);
        }
        Ok(())
    }
}

//! The calls of an operator that the handle of a group also has. New calls belong only to `Admin`.

use super::cluster_backup::ClusterBackup;
use super::replicated::Replicated;
use crate::error::WriteError;
use crate::error::recovery::RecoveryError;
use crate::health::local::{HostVerification, NotReady};
use crate::health::stopping::StopCheck;
use crate::host_engine::event::CallerRequest;
use crate::machine::Machine;
use crate::recovery::plan::RecoveryPlan;
use crate::runtime::block_on;

/// Shortcuts for the calls of [`admin`](Self::admin).
#[expect(
    clippy::missing_errors_doc,
    reason = "each call names the one that lists them"
)]
impl<M: Machine> Replicated<M> {
    /// Calls [`Admin::add_member`](crate::Admin::add_member).
    pub async fn add_member(&self, name: impl Into<String>) -> Result<(), WriteError> {
        self.admin().add_member(name).await
    }

    /// Calls [`Admin::add_learner`](crate::Admin::add_learner).
    pub async fn add_learner(&self, name: impl Into<String>) -> Result<(), WriteError> {
        self.admin().add_learner(name).await
    }

    /// Calls [`Admin::promote_member`](crate::Admin::promote_member).
    pub async fn promote_member(&self, name: impl Into<String>) -> Result<(), WriteError> {
        self.admin().promote_member(name).await
    }

    /// Calls [`Admin::demote_member`](crate::Admin::demote_member).
    pub async fn demote_member(&self, name: impl Into<String>) -> Result<(), WriteError> {
        self.admin().demote_member(name).await
    }

    /// Calls [`Admin::remove_member`](crate::Admin::remove_member).
    pub async fn remove_member(&self, name: impl Into<String>) -> Result<(), WriteError> {
        self.admin().remove_member(name).await
    }

    /// Calls [`Admin::replace_member`](crate::Admin::replace_member).
    pub async fn replace_member(
        &self,
        old: impl Into<String>,
        new: impl Into<String>,
    ) -> Result<(), WriteError> {
        self.admin().replace_member(old, new).await
    }

    /// Calls [`Admin::keep_voters`](crate::Admin::keep_voters).
    pub async fn keep_voters(&self, count: impl Into<Option<usize>>) -> Result<(), WriteError> {
        self.admin().keep_voters(count).await
    }

    /// Calls [`Admin::hold_version`](crate::Admin::hold_version).
    pub async fn hold_version(&self, version: impl Into<Option<u32>>) -> Result<(), WriteError> {
        self.admin().hold_version(version).await
    }

    /// Calls [`Admin::can_stop`](crate::Admin::can_stop).
    pub async fn can_stop(
        &self,
        members: impl IntoIterator<Item = impl Into<String>>,
    ) -> Result<StopCheck, WriteError> {
        self.admin().can_stop(members).await
    }

    /// Calls [`Admin::ready_all`](crate::Admin::ready_all).
    pub async fn ready_all(&self) -> Result<(), NotReady> {
        self.admin().ready_all().await
    }

    /// Calls [`Admin::verify_all`](crate::Admin::verify_all).
    pub async fn verify_all(&self) -> Result<HostVerification, WriteError> {
        self.admin().verify_all().await
    }

    /// Calls [`Admin::plan_recovery`](crate::Admin::plan_recovery).
    pub async fn plan_recovery(
        &self,
        lost: impl IntoIterator<Item = impl Into<String>>,
    ) -> Result<RecoveryPlan, RecoveryError> {
        self.admin().plan_recovery(lost).await
    }

    /// Calls [`Admin::apply_recovery`](crate::Admin::apply_recovery).
    pub async fn apply_recovery(&self, plan: RecoveryPlan) -> Result<RecoveryPlan, RecoveryError> {
        self.admin().apply_recovery(plan).await
    }

    /// Calls [`Admin::hand_over`](crate::Admin::hand_over).
    pub async fn hand_over(&self) {
        self.admin().hand_over().await;
    }

    /// Calls [`Admin::shutdown`](crate::Admin::shutdown).
    pub async fn shutdown(&self) {
        self.admin().shutdown().await;
    }

    /// Like [`shutdown`](Self::shutdown), but blocks the thread. Use this in programs without
    /// `async`.
    pub fn shutdown_blocking(&self) {
        block_on(self.shutdown());
    }

    /// Calls [`Admin::backup`](crate::Admin::backup).
    pub fn cluster_backup<'a>(&self) -> ClusterBackup<'a> {
        self.admin().backup()
    }

    /// Connects to a new host once. [`Admin::calling`](crate::Admin::calling) repeats this during a
    /// change of the members.
    pub fn call_host(&self, address: impl Into<String>) {
        self.host.send(CallerRequest::CallHost(address.into()));
    }
}

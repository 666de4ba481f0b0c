//! The call that recovers one placed group while the catalog works.

use std::collections::BTreeSet;

use super::client::PlacementResult;
use super::placement::Placement;
use crate::log::GroupId;
use crate::placement::PlacementError;
use crate::recovery::recover_group;
use crate::tuning::RETIREMENT_TICKS;

impl Placement {
    /// Lets one group continue that has lost the majority of its replicas. `lost` names the members
    /// whose replicas are gone. Their hosts stay members. The catalog must work. For many groups,
    /// or without the catalog, use [`Admin::plan_recovery`](crate::Admin::plan_recovery).
    ///
    /// The group continues with the latest log that a remaining replica has, even if that replica
    /// is closed or has failed. The planner then adds new replicas. **Writes that only the lost
    /// hosts have stored are missing.** The handles stay valid. The call can be repeated. Until the
    /// group is complete again, a host that comes back keeps its old replica for a further
    /// recovery, unless it gets a new one.
    ///
    /// **Lost hosts that reach each other can acknowledge writes until they learn of the
    /// recovery.** The group lacks these writes too. Each host [sets such a replica
    /// aside](crate::Notice::WritesSetAside). The group serves calls, and this call returns, only
    /// when the running members have confirmed the recovery, or after about two election timeouts.
    /// A member that lags can still forward calls to the lost hosts. If the catalog loses its
    /// leader meanwhile, the group waits three election timeouts, and this call then asks the
    /// members itself.
    ///
    /// # Errors
    ///
    /// If the group can continue without a recovery, if no replica is left, or if one of its hosts
    /// neither answers nor is in `lost`. After [`Stopped`](PlacementError::Stopped) or
    /// [`TimedOut`](PlacementError::TimedOut), the recovery can be complete. Repeat the call.
    #[doc(alias = "unsafe_recovery")]
    pub async fn recover(
        &self,
        name: &str,
        lost: impl IntoIterator<Item = impl Into<String>>,
    ) -> Result<(), PlacementError> {
        let lost: BTreeSet<String> = lost.into_iter().map(Into::into).collect();
        let mut ignores_timeout = false;
        let recover = async {
            let has_retirement = self.client.records_retirements().await?;
            self.client.sync_catalog().await?;
            let own = name.to_owned();
            // The recovery gets a copy of the catalog with only this group. For an unknown name,
            // `find` supplies the error.
            let found = self.client.inspect(move |context| {
                context
                    .view
                    .catalog
                    .named(&own)
                    .map_or_else(|| context.view.find(&own), Ok)
                    .map(|(id, _)| (id, context.view.catalog.with_only(id)))
            });
            let (id, catalog) = found.await??;
            let recovered = recover_group(&mut self.client.clone(), catalog, &lost).await;
            if matches!(recovered, Err(PlacementError::Recovery(_))) {
                // A deletion takes the replicas away, which looks like the work of a rival.
                self.client.try_sync_catalog().await?;
                let is_deleted = (self.client).inspect(move |it| it.view.catalog.get(id).is_none());
                if is_deleted.await? {
                    return Err(PlacementError::NoSuchGroup(name.to_owned()));
                }
            }
            recovered?;
            planted!(RecoveryUnawaited => return Ok(()));
            // Without a retirement in the catalog, each retry would begin the wait again, and a
            // short timeout could never succeed.
            ignores_timeout = !has_retirement;
            // A rival can have done the recovery, which this copy of the catalog may still lack.
            self.client.try_sync_catalog().await?;
            if has_retirement && self.await_retirement(name).await? {
                return Ok(());
            }
            self.retire_on_all_members(id).await
        };
        match self.client.within_timeout(recover).await {
            Err(PlacementError::TimedOut) if ignores_timeout => Ok(()),
            result => result,
        }
    }

    /// Waits until the catalog has ended the retirement of a recovered group. Returns false if that
    /// takes too long, as without a leader.
    async fn await_retirement(&self, name: &str) -> PlacementResult<bool> {
        let name = name.to_owned();
        let has_ended = self.client.wait_until(move |context| {
            let has_ended = !context.view.catalog.retirements.contains_key(&name);
            (has_ended || context.waited > RETIREMENT_TICKS).then_some(has_ended)
        });
        has_ended.await
    }

    /// Waits until no running member uses the dropped replicas of a group.
    async fn retire_on_all_members(&self, id: GroupId) -> PlacementResult<()> {
        let members = self
            .client
            .inspect(|context| context.view.catalog.members().keys().copied().collect());
        let members = members.await?;
        self.client.wait_until_unserved(id, members).await
    }
}

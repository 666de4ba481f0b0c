//! The calls that change the members, that pin the version during an upgrade, and that stop a host.

use super::Admin;
use super::timeout::race;
use crate::error::WriteError;
use crate::host_engine::event::CallerRequest;
use crate::membership::{NamesChange, RoleChange};
use crate::tuning::ELECTION_TICKS;

impl Admin {
    /// Adds a member to the cluster. Start a host with this name and with the addresses of the
    /// cluster before this call, or while the call waits. The call returns when the new host has
    /// received all data and has become a voter in all [groups](crate::Replicated::groups). All
    /// groups must be open for this. [`Status::pending_changes`](crate::Status::pending_changes)
    /// shows what the call waits for.
    ///
    /// The change continues even if you drop the future or if hosts stop. Later membership changes
    /// wait until the new host takes part. To cancel the change, call
    /// [`remove_member`](Self::remove_member) with the name of the new host.
    ///
    /// # Errors
    ///
    /// If the name is empty, if a later call cancels the change, or if this host stops.
    /// [`WriteError::MayFormCluster`] until a host that has begun alone is restarted with
    /// [`join`](crate::HostBuilder::join).
    pub async fn add_member(&self, name: impl Into<String>) -> Result<(), WriteError> {
        let add = Some(name.into());
        self.change_names(NamesChange { add, remove: None }).await
    }

    /// Adds a member that follows the groups on all hosts without voting. Start its host as for
    /// [`add_member`](Self::add_member).
    ///
    /// A learner serves all calls, but no write waits for it. So a large cluster needs only three
    /// or five voters. In [placed](Self::placement) groups, it votes like any other host. The call
    /// can return before the learner is [ready](crate::Replicated::ready).
    ///
    /// # Errors
    ///
    /// The same errors as [`add_member`](Self::add_member). Also if the member already votes.
    pub async fn add_learner(&self, name: impl Into<String>) -> Result<(), WriteError> {
        self.change_role(RoleChange {
            name: name.into(),
            is_learner: true,
            is_new: true,
        })
        .await
    }

    /// Gives a [learner](Self::add_learner) a vote. Returns when it votes in all
    /// [groups](crate::Replicated::groups).
    ///
    /// # Errors
    ///
    /// If there is no such member, if a later call reverses the change, or if this host stops.
    pub async fn promote_member(&self, name: impl Into<String>) -> Result<(), WriteError> {
        self.change_role(RoleChange {
            name: name.into(),
            is_learner: false,
            is_new: false,
        })
        .await
    }

    /// Makes a member a [learner](Self::add_learner). Returns when no
    /// [group](crate::Replicated::groups) needs its vote.
    ///
    /// # Errors
    ///
    /// The same errors as [`promote_member`](Self::promote_member). Also if it is the last voter.
    pub async fn demote_member(&self, name: impl Into<String>) -> Result<(), WriteError> {
        self.change_role(RoleChange {
            name: name.into(),
            is_learner: true,
            is_new: false,
        })
        .await
    }

    /// Lets the cluster keep this number of voters by itself, spread over its
    /// [zones](crate::HostBuilder::zone). All other members become [learners](Self::add_learner).
    /// `None` ends this, and leaves the roles as they are. The setting outlasts restarts.
    ///
    /// A learner takes the place of a voter that is removed, or that has not worked for
    /// [`repair_after`](crate::HostBuilder::repair_after). This needs a majority of the current
    /// voters. The cluster can also reverse your own promotions and demotions.
    ///
    /// The call returns when the setting is stored. [`Status::learners`](crate::Status::learners)
    /// shows its effect a few seconds later.
    ///
    /// # Errors
    ///
    /// If the number is 0, or if this host stops.
    pub async fn keep_voters(&self, count: impl Into<Option<usize>>) -> Result<(), WriteError> {
        let count = count.into();
        self.client
            .host
            .request(|caller| CallerRequest::KeepVoters(count, caller))
            .await
    }

    /// Like [`HostBuilder::hold_version`](crate::HostBuilder::hold_version), but this host stores
    /// the version in its directory. So call this before an upgrade. `None` lets the versions rise,
    /// unless the settings or another host pin them.
    ///
    /// # Errors
    ///
    /// If this host stops.
    #[doc(alias = "pin_version")]
    pub async fn hold_version(&self, version: impl Into<Option<u32>>) -> Result<(), WriteError> {
        let version = version.into();
        self.update_metadata(move |it| it.held_version = version)
            .await
            .ok_or(WriteError::Stopped)
    }

    /// Makes a member a learner or a voter. With `change.is_new`, also adds the member to the
    /// cluster.
    async fn change_role(&self, change: RoleChange) -> Result<(), WriteError> {
        self.client
            .host
            .request(|caller| CallerRequest::ChangeRole(change, caller))
            .await
    }

    /// Runs a change of the members, and meanwhile connects to a new host again and again. Use this
    /// if the new host was started with [`join`](crate::HostBuilder::join), but without an address
    /// of the cluster. It learns one from this connection.
    pub async fn calling<T>(&self, address: Option<&str>, change: impl Future<Output = T>) -> T {
        let Some(address) = address else {
            return change.await;
        };
        let call = async {
            loop {
                self.client
                    .host
                    .send(CallerRequest::CallHost(address.to_owned()));
                self.sleep_ticks(ELECTION_TICKS).await;
            }
        };
        race(change, call).await
    }

    /// Removes a member from the cluster. The call returns when no
    /// [group](crate::Replicated::groups) needs the member any more. All groups must be open for
    /// this. Afterwards, stop the host of the member. The directory of that host stays unchanged.
    ///
    /// With [placement](Self::placement), its replicas first move to other hosts. The call fails if
    /// too few hosts would remain.
    ///
    /// The change continues even if you drop the future or if hosts stop. To wait for the end of
    /// the change, repeat the call.
    ///
    /// # Errors
    ///
    /// If there was never such a member, if it is the last one, if a later call adds it again, or
    /// if this host stops or is removed.
    pub async fn remove_member(&self, name: impl Into<String>) -> Result<(), WriteError> {
        let remove = Some(name.into());
        self.change_names(NamesChange { add: None, remove }).await
    }

    /// Replaces the member `old` by the member `new`. Start the new host as for
    /// [`add_member`](Self::add_member). Unlike separate calls of `add_member` and
    /// [`remove_member`](Self::remove_member), this call does not change the number of members in
    /// between. To wait for the end of an interrupted call, repeat it.
    ///
    /// To cancel the change, call `replace_member(new, old)`. After `remove_member(new)`, the
    /// member `old` would still leave.
    ///
    /// # Errors
    ///
    /// If there is no member `old`, if `new` is already a member, if a later call reverses the
    /// change, or if this host stops or is removed. A placed group that lacks a replica can need
    /// both hosts. Both then stay members, and the call returns
    /// [`Cancelled`](WriteError::Cancelled).
    pub async fn replace_member(
        &self,
        old: impl Into<String>,
        new: impl Into<String>,
    ) -> Result<(), WriteError> {
        let add = Some(new.into());
        let remove = Some(old.into());
        self.change_names(NamesChange { add, remove }).await
    }

    /// Adds a member, removes one, or does both, and waits for the result.
    async fn change_names(&self, change: NamesChange) -> Result<(), WriteError> {
        self.client
            .host
            .request(|caller| CallerRequest::ChangeMembers(change, caller))
            .await
    }

    /// Transfers leadership of all groups from this host to other hosts. Call this before you drop
    /// the last handle, so that callers need not wait for an election when this host stops. Returns
    /// when other hosts lead all groups, or after two election timeouts. The other hosts no longer
    /// choose this host as a leader, until it starts again.
    #[doc(alias = "drain", alias = "step_down")]
    pub async fn hand_over(&self) {
        // A host that has stopped leads no groups.
        drop(self.client.host.ask(CallerRequest::HandOver).await);
    }

    /// Stops this host, even if other handles exist. First [hands over](Self::hand_over) the
    /// leadership of all groups.
    ///
    /// All waiting and all later calls end with an error. When this call returns, the host has
    /// dropped all state machines and has released its address and its directory. The host also
    /// stops if you drop the future after its first poll.
    pub async fn shutdown(&self) {
        let hands_over = true;
        self.client.host.send(CallerRequest::Stop(hands_over));
        self.client.host.engine.ended().await;
    }
}

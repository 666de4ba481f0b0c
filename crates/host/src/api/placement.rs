//! The calls that create, find and manage placed groups. Each change is an order that the catalog
//! commits, and that the hosts then carry out by themselves.

use std::collections::BTreeSet;
use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::client::{Client, PlacementResult};
use super::placed::Placed;
use super::replicated::Replicated;
use super::timeout::within;
use crate::log::GroupId;
use crate::machine::{AnyReplica, Machine};
use crate::membership::{CATALOG, HostId, ReplicaId};
use crate::placement::{
    CatalogChange, Description, GroupInfo, GroupOrder, Order, Placeable, PlacementError,
    PlacementReport, PlacementRequest, Policy, Record, WatchContext,
};
use crate::status::Status;
use crate::status::published::{GroupStatus, Published};

/// The handle for placed groups: groups that live on a few hosts each. The cluster opens, moves,
/// repairs and balances them by itself.
///
/// All calls work on every host. Changes wait while the catalog, which lists the groups, has no
/// leader. Existing groups work without one.
///
/// ```
/// use almadia_host::{Context, Host, Placeable, Placed, Policy, Served, Service};
///
/// #[derive(Clone, Default, PartialEq, serde::Serialize, serde::Deserialize)]
/// struct Account(i64);
///
/// impl Service for Account {
///     type Command = i64;
///     type Reply = ();
///
///     fn apply(&mut self, amount: i64, _: &Context) {
///         self.0 = self.0.saturating_add(amount);
///     }
/// }
///
/// impl Placeable for Account {
///     type Question = ();
///     type Answer = i64;
///
///     fn answer(&self, (): ()) -> i64 {
///         self.0
///     }
/// }
///
/// # pollster::block_on(async {
/// # let directory = tempfile::tempdir()?;
/// let host = Host::builder(directory.path())
/// #   .min_free_bytes(0)
///     .kind("account", |_| Served::new(Account::default()))
///     .open(())?;
/// let placement = host.placement();
/// placement.enable().await?;
///
/// let account: Placed<Served<Account>> = placement.create("account", "4711", Policy::up_to(3)).await?;
/// account.call(30).await?;
/// assert_eq!(account.query(()).await?, 30);
/// placement.delete("4711").await?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// # }).unwrap();
/// ```
#[derive(Clone, Debug)]
#[doc(alias = "sharding", alias = "multi-raft")]
pub struct Placement {
    pub(super) client: Client,
}

/// A group whose deletion the catalog has committed.
struct DeletedGroup {
    id: GroupId,
    /// The hosts that can still serve it, until they learn of the deletion.
    hosts: Vec<HostId>,
}

/// A replica of a placed group on this host. See [`Placement::local_replicas`].
pub struct LocalReplica {
    /// The group.
    pub group: GroupInfo,
    /// Whether the replica was the leader at the time of the call.
    pub is_leader: bool,
    replica: Option<Arc<dyn AnyReplica>>,
    status: Arc<Mutex<GroupStatus>>,
    published: Arc<Published>,
}

impl fmt::Debug for LocalReplica {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LocalReplica")
            .field("group", &self.group)
            .finish_non_exhaustive()
    }
}

impl LocalReplica {
    /// Returns the current status of this host and of this replica. It names each replica by the id
    /// of its host.
    #[must_use]
    pub fn status(&self) -> Status {
        let group = self.status.lock().clone().with_host_ids();
        self.published.complete(group)
    }

    /// Like [`Replicated::read_stale`]. Returns `None` if the replica has ended, or if its state
    /// machine has another type.
    pub fn read_stale<M: Machine, R>(&self, read: impl FnOnce(&M) -> R) -> Option<R> {
        let mut read = Some(read);
        let mut result = None;
        self.replica.as_ref()?.inspect(&mut |machine| {
            let machine = machine.downcast_ref();
            result = machine.and_then(|it| Some(read.take()?(it)));
        });
        result
    }
}

impl<M: Machine> Replicated<M> {
    /// Returns the handle for groups that live on a few hosts each. It has the
    /// [timeout](Self::with_timeout) of this handle.
    #[must_use]
    pub fn placement(&self) -> Placement {
        Placement {
            client: self.client(),
        }
    }
}

impl Placement {
    /// Returns a handle whose calls end with an error after this time. The handles of its groups
    /// get the same limit.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self {
            client: self.client.with_timeout(timeout),
        }
    }

    /// Enables placement for the whole cluster. Returns at once if it is enabled already, so each
    /// host can call this at its start.
    ///
    /// Groups on all hosts continue as before.
    ///
    /// # Errors
    ///
    /// If a group has an id that placement needs.
    pub async fn enable(&self) -> Result<(), PlacementError> {
        self.client.within_timeout(self.client.enable()).await
    }

    /// Builds the catalog's description of a new group. Fails unless `kind` is registered with the
    /// state machine `M`.
    pub(super) fn describe<M: Machine>(
        &self,
        kind: &str,
        name: &str,
        policy: Policy,
    ) -> PlacementResult<Description> {
        self.client.host.kinds.check::<M>(kind)?;
        Ok(Description {
            name: name.to_owned(),
            kind: kind.to_owned(),
            policy,
            origin: None,
        })
    }

    /// Creates a group of a [kind](crate::HostBuilder::kind), on the hosts with the fewest
    /// replicas. The name has 1 to 255 bytes.
    ///
    /// If too few hosts run, a minority of the replicas goes to members that are down. The group
    /// lacks them until these return.
    ///
    /// # Errors
    ///
    /// If the name exists, if this host has no such kind with the type `M`, or if the cluster
    /// cannot meet the policy.
    pub async fn create<M: Machine + Placeable>(
        &self,
        kind: &str,
        name: &str,
        policy: Policy,
    ) -> Result<Placed<M>, PlacementError> {
        // A program can create very many groups at once, so a call needs little memory until its
        // turn.
        let create = pin!(async move {
            let _permit = self.client.host.creations.acquire().await;
            if let Err(error) = self.client.check_policy(name, &policy).await {
                // Many programs call this at each start, also during an upgrade.
                let found = Box::pin(self.look_up(name)).await;
                return Err(found.map_or(error, |_| PlacementError::Exists(name.to_owned())));
            }
            let order = self
                .describe::<M>(kind, name, policy)
                .map(|it| Box::pin(self.client.submit(Order::Create(it))))?;
            order.await
        });
        let id = within(self.client.timeout, create, PlacementError::TimedOut).await?;
        Ok(Placed::new(&self.client, id, name))
    }

    /// Returns the handle of a group. This asks the leader of the catalog if there is one, so keep
    /// the handle for further calls.
    ///
    /// # Errors
    ///
    /// If there is no such group, or if this host has not registered its kind with the type `M`.
    pub async fn group<M: Machine + Placeable>(
        &self,
        name: &str,
    ) -> Result<Placed<M>, PlacementError> {
        let (id, kind) = Box::pin(self.look_up(name)).await?;
        // A command for another type would pause or damage the group.
        self.client.host.kinds.check::<M>(&kind)?;
        Ok(Placed::new(&self.client, id, name))
    }

    /// Like [`group`](Self::group), but finds only a group of this kind. Use it if the name comes
    /// from a client.
    ///
    /// # Errors
    ///
    /// The same errors as [`group`](Self::group).
    pub async fn group_of_kind<M: Machine + Placeable>(
        &self,
        kind: &str,
        name: &str,
    ) -> Result<Placed<M>, PlacementError> {
        self.client.host.kinds.check::<M>(kind)?;
        let (id, own) = Box::pin(self.look_up(name)).await?;
        let group = (own == kind).then(|| Placed::new(&self.client, id, name));
        group.ok_or_else(|| PlacementError::NoSuchGroup(name.to_owned()))
    }

    /// Returns the range that has a key, if the name of each range is `prefix` and then its first
    /// key. So this is the last group with this prefix whose name is not after `prefix` and `key`,
    /// in the order of bytes. The names of other groups must not begin with the prefix.
    ///
    /// The lookup takes logarithmic time, and sends no message if it finds a group. It uses this
    /// host's copy of the catalog, which can be stale. So let each range refuse the keys outside of
    /// its bounds. After such a refusal, call [`refresh`](Self::refresh) and retry.
    ///
    /// # Errors
    ///
    /// The same errors as [`group`](Self::group).
    #[doc(alias = "locate", alias = "route")]
    pub async fn range_of<M: Machine + Placeable>(
        &self,
        prefix: &str,
        key: &str,
    ) -> Result<Placed<M>, PlacementError> {
        let find = async {
            if let Ok(found) = self.find_range(prefix, key).await {
                return Ok(found);
            }
            self.client.sync_catalog().await?;
            self.find_range(prefix, key).await
        };
        let (id, record) = Box::pin(self.client.within_timeout(find)).await?;
        self.client
            .host
            .kinds
            .check::<M>(&record.description.kind)?;
        Ok(Placed::new(&self.client, id, &record.description.name))
    }

    /// Finds the range that contains `key` in the local copy of the catalog: the group with the
    /// greatest name up to `prefix` plus `key`.
    async fn find_range(&self, prefix: &str, key: &str) -> PlacementResult<(GroupId, Arc<Record>)> {
        let key = [prefix, key].concat();
        let prefix_bytes = prefix.len();
        let found = self.client.inspect(move |context| {
            // The first range has the prefix as its name. An error must not show the key.
            let prefix = &key[..prefix_bytes];
            let name = context.view.name_up_to(prefix, &key).unwrap_or(prefix);

            context
                .view
                .find_serving(name)
                .map(|(id, _)| (id, Arc::clone(&context.view.catalog.records[&id])))
        });
        found.await?
    }

    /// Waits until this host's copy of the catalog has each change that had returned on any host
    /// before this call, such as a split.
    ///
    /// # Errors
    ///
    /// If placement is not enabled, or this host stops. The call waits while the catalog has no
    /// leader.
    pub async fn refresh(&self) -> Result<(), PlacementError> {
        self.client.within_timeout(self.client.sync_catalog()).await
    }

    /// Returns the id and the kind of a group. If the catalog does not answer soon, uses the local
    /// copy, unless that lacks the group. Callers box this future, because it would make each of
    /// their tasks larger.
    async fn look_up(&self, name: &str) -> PlacementResult<(GroupId, String)> {
        let find = async {
            if !self.client.try_sync_catalog().await? && self.find(name).await.is_err() {
                self.client.sync_catalog().await?;
            }
            self.find(name).await
        };
        self.client.within_timeout(find).await
    }

    /// Waits while the group with this name is deleted, but may still serve calls. No call may
    /// report the group as gone before this wait has ended.
    async fn await_deletion(&self, name: &str) -> PlacementResult<()> {
        let name = name.to_owned();
        let is_over = move |context: &WatchContext<'_>| {
            (!context.view.catalog.is_stopping(&name)).then_some(())
        };
        self.client.wait_until(is_over).await
    }

    /// Returns the id and the kind of a group from the local copy of the catalog, which can be
    /// stale. Waits for a deletion to end.
    async fn find(&self, name: &str) -> PlacementResult<(GroupId, String)> {
        let name = name.to_owned();
        let found = self.client.wait_until(move |context| {
            if context.view.catalog.is_stopping(&name) {
                return None;
            }
            let found = context.view.find_serving(&name);
            Some(found.map(|(id, record)| (id, record.description.kind.clone())))
        });
        found.await?
    }

    /// Returns the names of all placed groups in alphabetical order, including those that are being
    /// restored. While the catalog has no leader, the list can lack recent changes. A host that is
    /// joining waits instead.
    ///
    /// # Errors
    ///
    /// If placement is not enabled, or this host stops.
    pub async fn names(&self) -> Result<Vec<String>, PlacementError> {
        let me = self.client.host.published.hosts.lock().replica;
        let read = async {
            // Until its catalog lists a new host, that copy can lack groups of any age.
            let has_joined = self
                .client
                .inspect(move |context| context.view.catalog.members().contains_key(&me));
            if !self.client.try_sync_catalog().await? && !has_joined.await? {
                self.client.sync_catalog().await?;
            }
            Ok(())
        };
        self.client.within_timeout(read).await?;
        self.client
            .inspect(|context| {
                let catalog = &context.view.catalog;
                let names =
                    BTreeSet::from_iter(catalog.names.keys().chain(catalog.reserved.keys()));
                names.into_iter().cloned().collect()
            })
            .await
    }

    /// Submits a change to the catalog, within the timeout of this handle.
    async fn submit(&self, order: Order) -> PlacementResult<()> {
        self.client
            .within_timeout(self.client.submit(order))
            .await
            .map(drop)
    }

    /// Submits a change of the group that has this name when the change is applied.
    async fn change(&self, name: &str, order: GroupOrder) -> PlacementResult<()> {
        self.submit(Order::Group(name.to_owned(), None, order))
            .await
    }

    /// Deletes a group. Each host ends the calls and removes the data as soon as it learns of this.
    ///
    /// The call waits for up to two election timeouts, until the hosts of the group no longer serve
    /// it. The name stays taken until then, even if this call times out: on all hosts, the calls
    /// wait that create or delete a group with this name, and so does [`group`](Self::group).
    ///
    /// Hosts that are cut off can still serve the old group, if they have a majority of its
    /// replicas. The call succeeds anyway, but a new group with this name gets
    /// [`PlacementError::MayStillServe`] until they have stopped it, or have left the cluster.
    ///
    /// # Errors
    ///
    /// If there is no such group, or if it takes part in a split.
    pub async fn delete(&self, name: &str) -> Result<(), PlacementError> {
        let delete = async {
            match self.delete_in_catalog(name).await {
                Ok(deleted) => {
                    self.client
                        .wait_until_unserved(deleted.id, deleted.hosts)
                        .await
                }
                // An earlier attempt or another caller has deleted it.
                Err(error @ PlacementError::NoSuchGroup(_)) => {
                    self.await_deletion(name).await?;
                    Err(error)
                }
                Err(error) => Err(error),
            }
        };
        self.client.within_timeout(delete).await
    }

    /// Frees the name of a deleted group that hosts [may still
    /// serve](PlacementError::MayStillServe). Does nothing for any other name.
    ///
    /// **If these hosts run, they acknowledge writes that a new group with this name lacks.** Switch
    /// them off first. When they return, keep their clients away until they are ready.
    ///
    /// # Errors
    ///
    /// If placement is not enabled, or this host stops.
    pub async fn force_unsafe_reuse(&self, name: &str) -> Result<(), PlacementError> {
        let free = async {
            self.client.sync_catalog().await?;
            self.await_deletion(name).await?;
            let own = name.to_owned();
            let end = self.client.inspect(move |context| {
                let retirement = context.view.catalog.retirement_of_deleted(&own);
                let after = retirement.filter(|it| it.is_overdue)?.began_after;
                Some(Order::Decided(CatalogChange::Retired(own.clone(), after)))
            });
            if let Some(order) = end.await? {
                // The catalog refuses the command only if the retirement has ended meanwhile.
                let request = |caller| PlacementRequest::Order(order, caller);
                self.client.try_submit(request).await?;
            }
            Ok(())
        };
        self.client.within_timeout(free).await
    }

    /// Commits the deletion of the group that has this name now. Returns its id, and the hosts that
    /// still have to stop their replicas.
    async fn delete_in_catalog(&self, name: &str) -> PlacementResult<DeletedGroup> {
        self.client.records_retirements().await?;
        let mut chosen = None;
        loop {
            self.client.sync_catalog().await?;
            let own = name.to_owned();
            let found = self.client.inspect(move |context| {
                let catalog = &context.view.catalog;
                // For an unknown name, `find` supplies the error.
                let found = catalog
                    .named(&own)
                    .map_or_else(|| context.view.find(&own), Ok);
                found.map(|(id, record)| (id, record.epoch, catalog.hosts_to_retire(record)))
            });
            let (id, epoch, hosts) = found.await??;
            // A retry must spare a group that another caller has created with this name meanwhile.
            let chosen = *chosen.get_or_insert(id);
            // The epoch ties the order to this version of the record, from which `hosts` was read.
            let order = Order::Group(name.to_owned(), Some(chosen), GroupOrder::Delete(epoch));
            let attempt = self
                .client
                .try_submit(|caller| PlacementRequest::Order(order, caller));
            if attempt.await?.is_some() {
                return Ok(DeletedGroup { id, hosts });
            }
        }
    }

    /// Changes the policy of a group. The planner then adds, removes or moves replicas.
    ///
    /// # Errors
    ///
    /// If there is no such group, or if the cluster cannot meet the policy.
    pub async fn set_policy(&self, name: &str, policy: Policy) -> Result<(), PlacementError> {
        let check = self.client.check_policy(name, &policy);
        self.client.within_timeout(check).await?;
        self.change(name, GroupOrder::Policy(policy)).await
    }

    /// Moves the replica of a group from one member to another one, and returns when the move is
    /// complete. The planner may move it again, unless [balancing](Self::set_balancing) is off.
    ///
    /// # Errors
    ///
    /// If `from` has no replica, if `to` cannot take one, or if the move is
    /// [superseded](PlacementError::Superseded).
    pub async fn move_replica(
        &self,
        name: &str,
        from: &str,
        to: &str,
    ) -> Result<(), PlacementError> {
        let from = from.to_owned();
        let to = to.to_owned();
        let order = GroupOrder::Move(from.clone(), to.clone());
        let order = Order::Group(name.to_owned(), None, order);
        let call = async {
            let id = self.client.submit(order).await?;
            let is_moved = self.client.wait_until(move |context| {
                let is_on =
                    |replica: ReplicaId, name: &String| context.view.name(replica.host()) == *name;
                let has = |replicas: &[ReplicaId], name| replicas.iter().any(|&it| is_on(it, name));
                let is_moved = |replicas: &[ReplicaId]| !has(replicas, &from) && has(replicas, &to);
                // The call waits while the running move leads to the wanted hosts. Otherwise, the
                // current voters decide the result.
                match context.view.catalog.get(id) {
                    Some(record) if record.moving.is_some() && is_moved(record.target()) => None,
                    record => Some(record.is_some_and(|it| is_moved(&it.voters))),
                }
            });
            is_moved.await
        };
        let is_moved = self.client.within_timeout(call).await?;
        if !is_moved {
            return Err(PlacementError::Superseded);
        }
        Ok(())
    }

    /// Asks the replica on the member `to` to lead its group. Returns when the catalog has this
    /// request, so the transfer follows later. The planner may choose another leader again, unless
    /// [balancing](Self::set_balancing) is off. The call waits for a current move or split.
    ///
    /// # Errors
    ///
    /// If there is no such group, or if `to` has no working replica of it. The catalog learns of a
    /// failed one only after `repair_after`.
    pub async fn request_leader(&self, name: &str, to: &str) -> Result<(), PlacementError> {
        self.change(name, GroupOrder::Lead(to.to_owned())).await
    }

    /// Pauses the planner of the cluster, for example during maintenance. Current moves end, even
    /// if one of their hosts fails. But nothing is repaired, drained or balanced until
    /// [`resume`](Self::resume). The pause outlasts restarts.
    ///
    /// # Errors
    ///
    /// If placement is not enabled, or this host stops.
    pub async fn pause(&self) -> Result<(), PlacementError> {
        self.submit(Order::Pause(true)).await
    }

    /// Ends a [`pause`](Self::pause).
    ///
    /// # Errors
    ///
    /// If placement is not enabled, or this host stops.
    pub async fn resume(&self) -> Result<(), PlacementError> {
        self.submit(Order::Pause(false)).await
    }

    /// Turns the balancing of replicas and leaders on or off for the whole cluster. It is on at
    /// first, and the choice outlasts restarts.
    ///
    /// Turn it off to place groups by your own rules. Unlike a [paused](Self::pause) planner, this
    /// one still repairs and drains, follows policies and zones, and relieves nearly full hosts.
    /// Current moves end.
    ///
    /// # Errors
    ///
    /// If placement is not enabled, or if this host stops.
    pub async fn set_balancing(&self, is_on: bool) -> Result<(), PlacementError> {
        self.submit(Order::Balance(is_on)).await
    }

    /// Turns a [group on all hosts](Replicated::group) into a placed group with the same id and the
    /// same data.
    ///
    /// Each host closes the group, and opens it again through `kind`. So a kind on a disk must find
    /// the existing data under this id. The old handles end with an error, and
    /// [`group`](Replicated::group) refuses the id on each host that has learned of this. The call
    /// waits for a leader of the group, so it must be open on a majority. It returns when the group
    /// has only the replicas of its policy.
    ///
    /// # Errors
    ///
    /// The same errors as [`create`](Self::create). Also for the first group, for a closed one, and
    /// if a voter lacks the kind.
    pub async fn adopt<M: Machine + Placeable>(
        &self,
        kind: &str,
        name: &str,
        policy: Policy,
        group: &Replicated<M>,
    ) -> Result<Placed<M>, PlacementError> {
        let description = self.describe::<M>(kind, name, policy)?;
        let error = |text| PlacementError::Group(name.to_owned(), text);
        let key = group.target.ok_or_else(|| {
            error("is the first group, which stays on all hosts. Restore a backup of it instead")
        })?;
        if !Arc::ptr_eq(&group.host, &self.client.host) {
            return Err(error("needs a handle of this host"));
        }
        let adopt = async {
            self.client.check_policy(name, &description.policy).await?;
            loop {
                // Afterwards, a majority has the first state of a derived group.
                let needs_majority = true;
                let confirmed = group.await_read_index(needs_majority).await;
                confirmed.map_err(|_| error("is closed, or is placed already"))?;
                let request =
                    |caller| PlacementRequest::Adopt(description.clone(), key.group, caller);
                if let Some(id) = self.client.try_submit(request).await? {
                    return if self
                        .client
                        .wait_for_record(GroupId(id), |it| !it.is_adopting)
                        .await?
                    {
                        Ok(Placed::new(&self.client, GroupId(id), name))
                    } else {
                        Err(PlacementError::NoSuchGroup(name.to_owned()))
                    };
                }
            }
        };
        self.client.within_timeout(adopt).await
    }

    /// Returns where each group lives, which groups lack replicas, and each move with its reason
    /// and its progress.
    ///
    /// The call asks all hosts, but wakes no group. It waits for at most three election timeouts
    /// for those that do not answer.
    ///
    /// # Errors
    ///
    /// If placement is not enabled, or this host stops.
    pub async fn report(&self) -> Result<PlacementReport, PlacementError> {
        let report = async {
            let is_current = self.client.try_sync_catalog().await?;
            // The id of the catalog selects all groups. The reserved names are those of the groups
            // that are being restored.
            let report = self.client.report(CATALOG, is_current).await?;
            let restoring = self
                .client
                .inspect(|context| Vec::from_iter(context.view.catalog.reserved.keys().cloned()))
                .await?;
            Ok(PlacementReport {
                restoring,
                ..report
            })
        };
        self.client.within_timeout(report).await
    }

    /// Returns the replicas that run on this host. Use them for work that needs no other host, such
    /// as finding large groups to split.
    ///
    /// The list also has those that have stopped or cannot be opened. Their
    /// [status](LocalReplica::status) shows the reason.
    pub async fn local_replicas(&self) -> Vec<LocalReplica> {
        let all = self.client.ask(PlacementRequest::Locals).await;
        all.unwrap_or_default()
            .into_iter()
            .map(|(group, is_leader, replica, status)| LocalReplica {
                status,
                published: Arc::clone(&self.client.host.published),
                group,
                is_leader,
                replica,
            })
            .collect()
    }
}

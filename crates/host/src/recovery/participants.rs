//! Finds the remaining hosts, and checks the list of lost ones.
//!
//! The list must be exact. A host that is listed but still runs could continue with its own
//! history, and one that is missing could have the latest writes.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::decision::{Inventories, case_of};
use super::protocol::{AddressedRequest, Failure, HostClient, Outcome, RecoveryRequest, Reply};
use crate::error::recovery::RecoveryError;
use crate::log::GroupId;
use crate::membership::{FIRST_GROUP, HostId, Member, ReplicaId};
use crate::settings::Settings;
use crate::small::SortedMap;
use crate::tuning::ELECTION_TICKS;

pub(super) type RecoveryResult<T> = std::result::Result<T, RecoveryError>;

/// The hosts that the operator has declared lost.
#[derive(Clone, Copy)]
pub(super) enum LostHosts<'a> {
    Named(&'a BTreeSet<String>),
    /// A plan contains ids, because the names can belong to new hosts by now.
    Known(&'a BTreeSet<HostId>),
}

/// The hosts of a recovery, and what they have stored.
pub(super) struct Participants<'h, H> {
    pub(super) client: &'h mut H,
    pub(super) inventories: Inventories,
    pub(super) names: BTreeMap<HostId, Member>,
    /// The hosts that were asked, and do not take part.
    pub(super) lost: BTreeSet<HostId>,
    /// Those of them that the operator has listed.
    pub(super) listed: BTreeSet<HostId>,
    /// The hosts that wait to join with empty directories, in the places of lost members.
    pub(super) emptied: BTreeSet<HostId>,
    /// The hosts that answer, but whose replicas the operator has given up. The recovery reads
    /// their logs, and changes nothing there.
    given_up: BTreeSet<HostId>,
    /// The only group of this recovery, if it concerns just one.
    only: Option<GroupId>,
}

/// The content of a [`Reply::Data`].
pub(super) struct DataReply {
    /// The position of a state, or empty.
    pub(super) header: Bytes,
    pub(super) data: Bytes,
}

/// Returns the name and the address of this host. Without a configured name, the address is the
/// name.
pub(super) fn own_member(settings: &Settings) -> Member {
    let address = settings.address().unwrap_or_default();
    let name = settings.name.clone().unwrap_or_else(|| address.clone());
    Member { name, address }
}

impl<'h, H: HostClient> Participants<'h, H> {
    pub(super) const fn new(client: &'h mut H, only: Option<GroupId>) -> Self {
        Self {
            client,
            inventories: Inventories::new(),
            names: BTreeMap::new(),
            lost: BTreeSet::new(),
            listed: BTreeSet::new(),
            emptied: BTreeSet::new(),
            given_up: BTreeSet::new(),
            only,
        }
    }

    pub(super) fn me(&self) -> HostId {
        self.client.me()
    }

    pub(super) fn name(&self, host: HostId) -> String {
        self.names
            .get(&host)
            .map_or_else(|| format!("with the id {host}"), |it| it.name.clone())
    }

    /// Converts a failed request to `host` into the error for the operator. If this host itself
    /// does not answer, it has stopped.
    fn error(&self, host: HostId, failure: Failure) -> RecoveryError {
        match failure {
            Failure::Silence if host == self.me() => RecoveryError::Stopped,
            Failure::Silence => RecoveryError::DoesNotAnswer(self.name(host)),
            Failure::OldRelease => RecoveryError::NeedsUpgrade(self.name(host)),
            Failure::Superseded => RecoveryError::Superseded,
            Failure::Error(error) => RecoveryError::Host(self.name(host), error),
        }
    }

    /// Sends requests at the same time, and returns each outcome with its host.
    async fn send(&mut self, requests: Vec<(HostId, RecoveryRequest)>) -> Vec<(HostId, Outcome)> {
        let asked = Vec::from_iter(requests.iter().map(|&(host, _)| host));
        let addressed = |(to, request)| AddressedRequest {
            to,
            member: self.names.get(&to).cloned(),
            request,
        };
        let requests = requests.into_iter().map(addressed).collect();
        asked
            .into_iter()
            .zip(self.client.ask(requests).await)
            .collect()
    }

    /// Sends requests at the same time. Returns the first failure, after all of them have ended.
    pub(super) async fn ask_all(
        &mut self,
        requests: Vec<(HostId, RecoveryRequest)>,
    ) -> RecoveryResult<Vec<Reply>> {
        let outcomes = self.send(requests).await.into_iter();
        outcomes
            .map(|(host, outcome)| outcome.map_err(|it| self.error(host, it)))
            .collect()
    }

    /// Sends a request whose reply is `Reply::Data`.
    /// Any other reply counts as that of an old release.
    pub(super) async fn read(
        &mut self,
        host: HostId,
        request: RecoveryRequest,
    ) -> RecoveryResult<DataReply> {
        match self.ask_all(vec![(host, request)]).await?.pop() {
            Some(Reply::Data(header, data)) => Ok(DataReply { header, data }),
            Some(_) | None => Err(self.error(host, Failure::OldRelease)),
        }
    }

    /// Asks hosts for their inventories. Returns the failures. Stores the inventories that arrive,
    /// and the names of the hosts that they mention. Any other reply counts as that of an old
    /// release.
    pub(super) async fn collect(
        &mut self,
        hosts: impl Iterator<Item = HostId>,
    ) -> SortedMap<HostId, Failure> {
        let requests = hosts
            .map(|it| (it, RecoveryRequest::Inventory(self.only)))
            .collect();
        let mut failures = SortedMap::new();
        for (host, outcome) in self.send(requests).await {
            match outcome {
                Ok(Reply::Inventory(inventory)) => {
                    for (&id, member) in &inventory.names {
                        self.names.entry(id).or_insert_with(|| member.clone());
                    }
                    self.inventories.insert(host, *inventory);
                }
                Ok(_) => drop(failures.insert(host, Failure::OldRelease)),
                Err(failure) => drop(failures.insert(host, failure)),
            }
        }
        failures
    }

    /// Asks these hosts, which all have to answer.
    pub(super) async fn require(&mut self, hosts: Vec<HostId>) -> RecoveryResult<()> {
        let first = self.collect(hosts.into_iter()).await.pop_first();
        first.map_or(Ok(()), |(host, failure)| Err(self.error(host, failure)))
    }

    /// Fetches the inventories of the participating hosts again. Fails if one of them does not
    /// answer.
    pub(super) async fn refresh(&mut self) -> RecoveryResult<()> {
        let hosts = self.inventories.keys().copied();
        self.require(hosts.filter(|it| self.takes_part(*it)).collect())
            .await
    }

    /// Excludes the hosts for which `is_given_up` is true and which run no replica of their
    /// inventory. Their logs can still supply entries, but their states count as missing, so none
    /// of them becomes the new voter.
    pub(super) fn give_up(&mut self, is_given_up: impl Fn(&HostId) -> bool) {
        for (&host, inventory) in self
            .inventories
            .iter_mut()
            .filter(|(host, _)| is_given_up(host))
        {
            if inventory.replicas.iter().all(|it| !it.is_running) {
                inventory
                    .replicas
                    .iter_mut()
                    .for_each(|it| it.has_state = false);
                self.given_up.insert(host);
            }
        }
    }

    /// Returns whether the recovery may change the replicas of this host, which it may not after
    /// `give_up`.
    pub(super) fn takes_part(&self, host: HostId) -> bool {
        !self.given_up.contains(&host)
    }

    /// Returns the hosts that an earlier recovery has declared lost.
    pub(super) fn fenced(&self) -> BTreeSet<HostId> {
        let fences = self.inventories.values().filter_map(|it| it.fence.as_ref());
        fences.flat_map(|it| &it.lost).copied().collect()
    }

    /// Discovers the cluster: begins with this host, and asks each host that an inventory mentions,
    /// until no new one appears. Skips the hosts that an earlier recovery has fenced. Returns the
    /// failure of each host that has sent no inventory.
    async fn discover(&mut self) -> RecoveryResult<SortedMap<HostId, Failure>> {
        self.inventories.clear();
        self.require(vec![self.me()]).await?;
        let mut failures = SortedMap::new();
        loop {
            let mut new = BTreeSet::new();
            for inventory in self.inventories.values() {
                let memberships = inventory.replicas.iter().flat_map(|it| &it.memberships);
                let replicas = memberships.flat_map(|it| it.members());
                // In a group on all hosts, the id of a replica is that of its host. In a placed
                // group, only its lower bits are.
                new.extend(replicas.map(|it| {
                    if self.names.contains_key(&it.member_host()) {
                        it.member_host()
                    } else {
                        it.host()
                    }
                }));
                new.extend(inventory.catalog_members.iter().chain(&inventory.heard));
            }
            let fenced = self.fenced();
            new.retain(|it| {
                !self.inventories.contains_key(it)
                    && !failures.contains_key(it)
                    && !fenced.contains(it)
            });
            if new.is_empty() {
                return Ok(failures);
            }
            failures.extend(self.collect(new.into_iter()).await);
        }
    }

    /// Collects the inventories of the whole cluster, and checks the list of lost hosts against the
    /// answers.
    pub(super) async fn of_cluster(client: &'h mut H, lost: LostHosts<'_>) -> RecoveryResult<Self> {
        let mut participants = Self::new(client, None);
        let mut failures = participants.discover().await?;
        if participants.heard_by_others(&failures).is_some() {
            // A silent host was just heard by another one. It may have failed a moment ago, so the
            // search begins again after a pause.
            participants.client.pause(2 * ELECTION_TICKS).await;
            failures = participants.discover().await?;
        }
        participants.check(lost, failures)?;
        Ok(participants)
    }

    /// Returns a host that does not answer this one, but has just sent something to a remaining
    /// one.
    pub(super) fn heard_by_others(&self, failures: &SortedMap<HostId, Failure>) -> Option<HostId> {
        let mut silent = failures
            .iter()
            .filter(|(_, failure)| **failure == Failure::Silence)
            .map(|(&host, _)| host);
        silent.find(|host| self.inventories.values().any(|it| it.heard.contains(host)))
    }

    /// Fails unless each name belongs to a known host other than this one.
    fn check_names(&self, names: &BTreeSet<String>) -> RecoveryResult<()> {
        let is_unknown = |name: &&String| {
            let mut known = self.names.iter();
            known.all(|(&id, member)| member.name != **name || id == self.me())
        };
        match names.iter().find(is_unknown) {
            Some(name) => Err(RecoveryError::UnknownMember(name.clone())),
            None => Ok(()),
        }
    }

    /// Validates the operator's list of lost hosts against the answers, and then fills `lost`,
    /// `listed` and `emptied`. Fails if a listed host is unknown or still answers, or if a member
    /// is missing but not listed. Also fails if this host is fenced itself, or if only hosts that
    /// wait to join have answered.
    fn check(
        &mut self,
        lost: LostHosts<'_>,
        mut failures: SortedMap<HostId, Failure>,
    ) -> RecoveryResult<()> {
        let me = self.me();
        let fenced = self.fenced();
        self.inventories.retain(|host, _| !fenced.contains(host));
        failures.retain(|host, _| !fenced.contains(host));
        let memberships = case_of(FIRST_GROUP, &self.inventories).memberships();
        let members = BTreeSet::from_iter(
            memberships
                .iter()
                .flat_map(|it| it.members())
                .map(ReplicaId::member_host),
        );
        // A host that waits to join knows only the founders. Other members can have all the data.
        let waits_to_join = |host: &HostId| {
            let mut replicas = self.inventories[host].replicas.iter();
            !members.contains(host) && replicas.all(|it| it.has_log && it.extent.index == 0)
        };
        if fenced.contains(&me) || self.inventories.keys().all(waits_to_join) {
            return Err(RecoveryError::Stopped);
        }
        if let LostHosts::Named(names) = lost {
            self.check_names(names)?;
        }
        let is_listed = |host: &HostId| match lost {
            LostHosts::Named(names) => names.contains(&self.name(*host)),
            LostHosts::Known(ids) => ids.contains(host),
        };
        let running = failures
            .iter()
            .filter(|(_, failure)| **failure != Failure::Silence)
            .map(|(&host, _)| host);
        let mut answering = self
            .inventories
            .keys()
            .copied()
            .filter(|it| !waits_to_join(it))
            .chain(running)
            .chain(self.heard_by_others(&failures));
        if let Some(host) = answering.find(is_listed) {
            return Err(RecoveryError::StillAnswers(self.name(host)));
        }
        // The old directory of a member that has a new one cannot come back.
        let has_successor = |host: HostId| {
            self.inventories
                .keys()
                .any(|&it| self.name(it) == self.name(host))
        };
        for (&host, failure) in &failures {
            let is_needed = members.contains(&host) && !is_listed(&host) && !has_successor(host);
            if is_needed || members.contains(&host) && *failure != Failure::Silence {
                return Err(self.error(host, failure.clone()));
            }
        }
        let all: BTreeSet<HostId> = failures.into_keys().chain(fenced).collect();
        let was_lost = |host: &HostId| all.iter().any(|&it| self.name(it) == self.name(*host));
        let emptied = self
            .inventories
            .keys()
            .copied()
            .filter(waits_to_join)
            .filter(was_lost)
            .collect();
        self.listed = all.iter().copied().filter(is_listed).collect();
        self.lost = all;
        self.emptied = emptied;
        Ok(())
    }
}

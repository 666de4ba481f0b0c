//! What this host knows about the other hosts, and what it sends them regularly: keepalives and
//! greetings.

use std::collections::BTreeSet;
use std::mem;
use std::sync::Arc;

use crate::clock::Tick;
use crate::group::{Groups, GroupsView};
use crate::membership::{ALIVE_TICKS, FIRST_GROUP, HostId, Identity, Liveness};
use crate::settings::Settings;
use crate::small::SortedMap;
use crate::status::problem::Problem;
use crate::status::published::Contact;
use crate::storage::Storage;
use crate::transport::{Frame, Keepalive, Transport};
use crate::tuning::{
    ELECTION_TICKS, GREET_TICKS, PLACEMENT_KEEPALIVE_TICKS, REACHABLE_TICKS,
    SINGLE_GROUP_KEEPALIVE_TICKS, STARTS_TICKS, UNKNOWN_ADDRESS_TICKS,
};

pub(crate) struct Neighbors {
    settings: Arc<Settings>,
    me: HostId,
    pub(crate) hosts: Liveness,
    /// Whether this host cannot follow the catalog, and so opens no placed replica.
    pub(crate) lacks_catalog: bool,
    /// The last epoch of each other host.
    epochs: SortedMap<HostId, u64>,
    /// The tick since which each member is heard, but has sent no keepalive.
    without_keepalive: SortedMap<HostId, Tick>,
    /// The other members that were lost at the last tick.
    lost: BTreeSet<HostId>,
    /// The listed addresses at which a host of another cluster has answered, with that cluster and
    /// the tick.
    foreign_hosts: SortedMap<String, (u64, Tick)>,
}

impl Neighbors {
    pub(crate) fn new(settings: Arc<Settings>, me: HostId) -> Self {
        Self {
            settings,
            me,
            hosts: Liveness::default(),
            lacks_catalog: false,
            epochs: SortedMap::new(),
            without_keepalive: SortedMap::new(),
            lost: BTreeSet::new(),
            foreign_hosts: SortedMap::new(),
        }
    }

    /// Returns whether a host is this one, or has sent a frame within `REACHABLE_TICKS`.
    pub(crate) fn is_reachable(&self, id: HostId) -> bool {
        id == self.me || self.hosts.was_host_heard(id, REACHABLE_TICKS)
    }

    /// Records a keepalive. Returns whether its sender can lead groups again.
    pub(crate) fn note_keepalive(&mut self, from: HostId, keepalive: Keepalive) -> bool {
        let was_unable = self.hosts.unable_to_lead().any(|it| it == from);
        self.without_keepalive.remove(&from);
        self.hosts.set_host_full(from, keepalive.is_disk_full);
        self.hosts.set_ineligible(from, keepalive.is_ineligible);
        // A host is behind while many of its replicas still have to catch up, as after a restart.
        let has_caught_up = self.hosts.set_behind(from, keepalive.is_behind);
        (was_unable || has_caught_up) && !keepalive.is_disk_full && !keepalive.is_ineligible
    }

    /// Records the epoch of a peer, a number that changes when it restarts or loses frames for this
    /// host. Returns whether the epoch is new.
    pub(crate) fn note_epoch(&mut self, host: HostId, epoch: u64) -> bool {
        self.epochs.insert(host, epoch) != Some(epoch)
    }

    /// Returns those of these hosts that have fallen silent or have come back since the last call.
    pub(crate) fn changes(&mut self, watched: &[HostId]) -> Vec<HostId> {
        let is_lost = |&it: &HostId| it != self.me && self.hosts.is_lost(it);
        let lost = watched.iter().copied().filter(is_lost).collect();
        let earlier = mem::replace(&mut self.lost, lost);
        self.lost.symmetric_difference(&earlier).copied().collect()
    }

    /// Notices a host of another cluster at a listed address, for example after a backup was
    /// restored on several hosts.
    pub(crate) fn greeted(
        &mut self,
        address: String,
        identity: Identity,
        now: Tick,
        transport: &Transport,
    ) {
        let cluster = identity.plan.map(|plan| plan.cluster);
        let other = cluster.filter(|&cluster| transport.cluster.is_some_and(|own| own != cluster));
        match other {
            Some(cluster)
                if identity.has_started && transport.greeting.listed.contains(&address) =>
            {
                self.foreign_hosts.insert(address, (cluster.0, now))
            }
            Some(_) | None => self.foreign_hosts.remove(&address),
        };
    }

    /// Sends the greetings and the keepalives that are due, and persists what this host knows about
    /// the starts of its peers. `is_new` means that this host belongs to no cluster yet.
    pub(crate) fn tick(
        &mut self,
        (is_new, has_placement): (bool, bool),
        groups: &Groups,
        storage: &mut Storage,
        transport: &mut Transport,
    ) {
        let now = groups.now();
        let asks = || groups.awake().any(|group| group.asks_for_admission());
        if now % GREET_TICKS == 0 && (is_new || asks()) {
            transport.greet();
        }
        if let Some(first) = groups.first() {
            transport.greeting.has_leader = Some(first.leader().is_some());
            // An idle group notices the failure of its leader only from these messages.
            let period = match groups.len() {
                _ if has_placement => PLACEMENT_KEEPALIVE_TICKS,
                1 => SINGLE_GROUP_KEEPALIVE_TICKS,
                _ => ALIVE_TICKS.into(),
            };
            if now % period == 0 {
                self.send_keepalives(groups, storage, transport);
                if has_placement && first.is_member() && !first.is_removed() {
                    self.expect_keepalives(groups);
                }
            }
            if now % UNKNOWN_ADDRESS_TICKS == ELECTION_TICKS {
                self.greet_unknown_addresses(groups, transport);
            }
        }
        // The number of a peer's last log write later reveals if it runs with an old copy of its
        // directory. Storing that number is a write too. So it takes a difference of two, or the
        // hosts would never stop storing the numbers of each other.
        let starts = &mut transport.starts;
        let mut is_due =
            || starts.is_to_store() || now % STARTS_TICKS == 0 && starts.is_behind_by(2);
        // On a full disk, the remaining space is reserved for votes.
        if storage.has_unstored_peer_records() || !storage.is_disk_full() && is_due() {
            storage.store_peer_records(&transport.starts, &transport.features);
        }
    }

    /// Sends each other member the health of this host, its epoch and its clock, and the speed of
    /// its disk if that is to be announced.
    pub(crate) fn send_keepalives(
        &self,
        groups: &Groups,
        storage: &Storage,
        transport: &mut Transport,
    ) {
        let keepalive = Keepalive {
            last_write: storage.log(FIRST_GROUP).last_write(),
            is_disk_full: storage.is_disk_full(),
            is_ineligible: groups.is_leaving() || storage.is_failing() || self.lacks_catalog,
            is_behind: groups.is_behind() || self.hosts.probations.has_own(),
        };
        let members = groups.member_ids().into_iter();
        for other in members.filter(|&it| it != self.me) {
            if let Some(time) = storage.pace.announcement() {
                transport.send(other, Frame::SyncTime(time.as_micros() as u64));
            }
            transport.send(other, Frame::Alive(keepalive));
            transport.send(other, Frame::Epoch(transport.epoch(other)));
            transport.send(other, Frame::Clock(groups.moment().clock));
        }
    }

    /// Marks a member as ineligible to lead if its frames arrive for a long time without a
    /// keepalive. A host that has made no progress since this one has joined behaves so: it answers
    /// its groups, but reports nothing about its own health.
    fn expect_keepalives(&mut self, groups: &GroupsView) {
        let earlier = mem::take(&mut self.without_keepalive);
        let now = groups.now();
        for other in groups.member_ids() {
            if other != self.me && self.hosts.was_host_heard(other, ELECTION_TICKS) {
                let since = earlier.get(&other).copied().unwrap_or(now);
                self.without_keepalive.insert(other, since);
                if now - since > REACHABLE_TICKS {
                    self.hosts.set_ineligible(other, true);
                }
            }
        }
    }

    /// Greets the configured addresses that belong to no member, to find out whether a host of
    /// another cluster runs there.
    fn greet_unknown_addresses(&mut self, groups: &GroupsView, transport: &mut Transport) {
        self.foreign_hosts
            .retain(|_, (_, since)| groups.now() - *since <= UNKNOWN_ADDRESS_TICKS);
        let members = groups.member_ids();
        for listed in self.settings.others() {
            let is_there = |&id: &HostId| transport.address(id) == Some(listed);
            if !members.iter().any(is_there) {
                transport.call(listed.clone());
            }
        }
    }

    /// Updates what the statuses of all groups show about the other hosts.
    pub(crate) fn describe(
        &self,
        contacts: &mut SortedMap<HostId, Contact>,
        transport: &Transport,
    ) {
        let others = transport.addresses().map(|(id, _)| id);
        for id in others.chain(self.me.non_zero()) {
            let contact = contacts.entry(id).or_default();
            let address = transport.address(id);
            address.inspect(|&it| contact.address.clone_from(it));
            contact.is_reachable = self.is_reachable(id);
            contact.is_sick =
                contact.is_reachable && self.hosts.unable_to_lead().any(|it| it == id);
            let problem = address.and_then(|it| transport.problem(it));
            contact.problem = problem.map(Problem::to_string);
        }
    }

    /// Returns the problems with other hosts: hosts of another cluster, the isolation of this host
    /// from a quorum, and unreachable members.
    pub(crate) fn problems(
        &self,
        groups: &GroupsView,
        transport: &Transport,
    ) -> impl Iterator<Item = Problem> {
        // A host of another cluster has either answered at a listed address, or has called this
        // host.
        let listed = self
            .foreign_hosts
            .iter()
            .map(|(address, &(cluster, _))| (address.clone(), cluster));
        let mut foreign_hosts = SortedMap::from_iter(listed);
        if transport.cluster.is_some() {
            for (address, cluster) in transport.foreign_hosts() {
                foreign_hosts.insert(address.clone(), cluster.0);
            }
        }
        let other = |(address, cluster)| Problem::OtherCluster { address, cluster };
        let foreign_hosts = foreign_hosts.into_iter().map(other);
        // A replica that was opened only recently has had no time to hear the others.
        let first = groups
            .first()
            .filter(|it| it.is_member() && it.age() >= REACHABLE_TICKS);
        let members = groups.member_ids().into_iter();
        let silent = members.filter(|&id| !self.is_reachable(id));
        // A host is also alive if it is heard only through another one.
        let is_heard = |id| self.is_reachable(id) || self.hosts.is_alive(id);
        let lacks_quorum = first.is_some_and(|first| {
            !first
                .members()
                .has_quorum(|id| is_heard(HostId::of_member(id)))
        });
        let is_isolated = lacks_quorum && groups.wanted().roles().has_placement;
        let others = foreign_hosts.chain(is_isolated.then_some(Problem::Isolated));
        others.chain(silent.filter_map(move |id| {
            let address = transport.address(id).cloned().unwrap_or_default();
            // A host with a wrong certificate does not have to be started.
            if transport.problem(&address).is_some() {
                return None;
            }
            let name = first?.host_name(id)?;
            let last_attempt = transport.last_attempt(&address);
            Some(Problem::Unreachable {
                name,
                address,
                last_attempt,
            })
        }))
    }
}

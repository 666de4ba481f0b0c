//! This host in its cluster: the formation, the other hosts, and the end of the host.

use std::collections::BTreeMap;
use std::sync::Arc;

use almadia::NodeId;
use tokio::sync::oneshot::Sender;

use super::Engine;
use super::event::{OpenRequest, Request};
use super::tuning::ELECTION_TICKS;
use crate::api::error::OpenError;
use crate::api::problem::Problem;
use crate::api::status::State;
use crate::cluster::bootstrap::agreement::{Formation, Next, Waiting};
use crate::group::running::RunningGroup;
use crate::jobs::reply;
use crate::machine::shared::Summary;
use crate::membership::features::Features;
use crate::membership::identity::{ClusterId, Greeting, Member, ReplicaId};
use crate::membership::key::FIRST_GROUP;
use crate::membership::liveness::{ALIVE_TICKS, Liveness};
use crate::membership::members::Members;
use crate::membership::roles::{NO_ROLES, Roles};
use crate::storage::Written;
use crate::storage::host::write_outdated;
use crate::storage::log::GroupId;
use crate::transport::wire::{Frame, Life};

/// While a host belongs to no cluster, or one of its groups has no leader, it greets the other hosts after this number of ticks.
const GREET_TICKS: u64 = 4;
/// The number of ticks between two keepalive messages of a host with only the first group, which never becomes idle.
pub(super) const LIFE_TICKS: u64 = 10;
/// The same with placement, whose clusters have more hosts.
const PLACEMENT_LIFE_TICKS: u64 = 5;
/// The number of ticks between two greetings to the listed addresses at which no member is known.
const STRANGER_TICKS: u64 = 5 * ELECTION_TICKS;
/// A host waits for this number of ticks until other hosts lead its groups.
pub(super) const HAND_OVER_TICKS: u64 = 2 * ELECTION_TICKS;

#[derive(Default)]
pub(super) struct Cluster {
    /// `None` as soon as this host belongs to a cluster.
    formation: Option<Formation>,
    is_storing_identity: bool,
    /// The calls that wait until the first group runs. `None` afterwards.
    backlog: Option<Vec<Request>>,
    /// The wanted members of the cluster, and the names of its replicas.
    pub(super) members: Arc<Members>,
    pub(super) roles: Option<Arc<Roles>>,
    /// How often `members` has changed.
    pub(super) changes: u64,
    pub(super) hosts: Liveness,
    /// The last epoch of each other host. See `sleep`.
    pub(super) epochs: BTreeMap<NodeId, u64>,
    /// The listed addresses at which a host of another cluster has answered, with that cluster and the tick.
    strangers: BTreeMap<String, (u64, u64)>,
    pub(super) is_leaving: bool,
    /// The callers that wait for the hand-over, and the tick at which each began to wait. `None` stops the host afterwards.
    leavers: Vec<(Option<Sender<()>>, u64)>,
    /// The problems that were last written to the log of the program.
    pub(super) logged: Vec<Problem>,
}

impl Cluster {
    pub(super) fn roles(&self) -> &Roles {
        self.roles.as_deref().unwrap_or(&NO_ROLES)
    }

    /// Returns whether a member is wanted, and is not only waiting to be drained.
    pub(super) fn stays(&self, name: &str) -> bool {
        self.members.wanted.contains(name) && !self.roles().draining.contains_key(name)
    }

    pub(super) fn strangers(&self) -> impl Iterator<Item = Problem> {
        self.strangers
            .iter()
            .map(|(address, &(cluster, _))| Problem::OtherCluster {
                address: address.clone(),
                cluster,
            })
    }
}

impl Cluster {
    /// Removes the requests to open a group from the calls that wait for the first group, if `is_taken` returns true.
    pub(super) fn take_openings(
        &mut self,
        is_taken: impl Fn(&OpenRequest) -> bool,
    ) -> Vec<OpenRequest> {
        let mut taken = Vec::new();
        if let Some(backlog) = &mut self.backlog {
            for request in std::mem::take(backlog) {
                if !matches!(&request, Request::Open(it) if is_taken(it)) {
                    backlog.push(request);
                } else if let Request::Open(request) = request {
                    taken.push(*request);
                }
            }
        }
        taken
    }
}

impl Engine {
    /// Opens the first group if this host already belongs to a cluster. Otherwise begins to look for one.
    pub(crate) fn begin(&mut self) -> Result<(), OpenError> {
        if self.about.identity.has_started {
            self.resume_placement();
            return self.open_first_now();
        }
        let formation =
            Formation::new(self.transport.greeting.clone(), ClusterId(self.random.id()));
        self.cluster.formation = Some(match self.settings.only_joins {
            true => formation.only_joining(),
            false => formation,
        });
        self.cluster.backlog = Some(Vec::new());
        self.transport.greet();
        Ok(())
    }

    /// Returns whether the restored state contains other replicas than this one.
    pub(crate) fn has_known_others(&self) -> bool {
        self.cluster.members.known.len() > 1
    }

    /// Keeps a call that needs the first group until this group runs. Returns all other calls.
    pub(super) fn defer_until_formed(&mut self, request: Request) -> Option<Request> {
        let is_independent = matches!(
            request,
            Request::CallHost(_) | Request::Close(..) | Request::HandOver(_) | Request::Stop(_)
        );
        match self.cluster.backlog.as_mut().filter(|_| !is_independent) {
            Some(backlog) => backlog.push(request),
            None => return Some(request),
        }
        None
    }

    /// Processes the calls that have waited for the first group. They end with an error if it could not be opened.
    pub(super) fn take_backlog(&mut self) {
        for request in self.cluster.backlog.take().into_iter().flatten() {
            self.call(request);
        }
    }

    pub(super) fn greeted(&mut self, address: String, greeting: Greeting) {
        if let Some(formation) = &mut self.cluster.formation {
            let earlier = formation.doubtful().clone();
            formation.greeted(&address, greeting);
            for address in formation.doubtful().difference(&earlier) {
                self.transport.distrust(address);
            }
            return self.form();
        }
        let plan = greeting
            .identity
            .plan
            .filter(|_| greeting.identity.has_started);
        let other = plan
            .map(|it| it.cluster)
            .filter(|&it| self.transport.cluster.is_some_and(|own| own != it));
        match other.filter(|_| self.transport.greeting.listed.contains(&address)) {
            Some(cluster) => self
                .cluster
                .strangers
                .insert(address, (cluster.0, self.ticks)),
            None => self.cluster.strangers.remove(&address),
        };
    }

    fn form(&mut self) {
        let Some(formation) = self
            .cluster
            .formation
            .as_mut()
            .filter(|_| !self.cluster.is_storing_identity)
        else {
            return;
        };
        match formation.decide() {
            Next::Store => {
                self.about.identity = formation.identity().clone();
                self.about.write(&mut self.storage.batch);
                self.storage.report(Written::Identity);
                self.cluster.is_storing_identity = true;
            }
            Next::Start => {
                self.cluster.formation = None;
                self.open_first();
            }
            Next::Wait(waiting) => self.publish_waiting(self.explain(&waiting)),
        }
    }

    /// Other hosts learn of a new identity only now, when it is durable.
    pub(super) fn identity_stored(&mut self) {
        self.transport.greeting.identity = self.about.identity.clone();
        self.cluster.is_storing_identity = false;
        self.form();
    }

    /// Describes why the cluster does not form. Does not advise to start a host if the connection to it is the problem.
    fn explain(&self, waiting: &Waiting) -> String {
        let problem = self.transport.problems().next();
        match (waiting, problem) {
            (Waiting::Unreachable(addresses), Some(problem)) => {
                format!(
                    "no host answers at {}, and {problem}. {}",
                    addresses.join(", "),
                    problem.remedy()
                )
            }
            (Waiting::ForCluster, Some(problem)) => format!(
                "no host of a cluster answers, and {problem}. {}",
                problem.remedy()
            ),
            (waiting, _) => waiting.to_string(),
        }
    }

    /// Passes the members and the groups in the state of the first group to the other parts.
    pub(super) fn learn(&mut self, summary: Summary) {
        if !Arc::ptr_eq(&self.cluster.members, &summary.members) {
            self.transport.learn(&summary.members);
            for hosted in self.groups.values_mut() {
                hosted.catch_up(self.ticks);
                hosted.group.set_members(&summary.members);
                hosted.group.set_roles(summary.roles.as_ref());
            }
            self.cluster.members = summary.members;
            self.cluster.roles = summary.roles;
            if self.cluster.roles().has_placement {
                self.enable_placement();
            }
            self.cluster.changes += 1;
            self.publish_hosts();
        }
        self.learn_groups(summary.groups.map(|it| *it).unwrap_or_default());
    }

    /// Processes the request of a replica to become a member. Passes it to the leader of each group, because only the leader can
    /// decide.
    pub(super) fn asked(&mut self, replica: ReplicaId, member: &Member) {
        if self.cluster.roles.is_some()
            && !self
                .transport
                .all_have(NodeId::new(replica.0).as_slice(), Features::PLACEMENT)
        {
            // An older release would ignore the learners and the placed groups.
            return;
        }
        // This comes first, because the news of its removal ends the attempts of the replica to open groups.
        self.report_needed(replica);
        // A voter only lacks a heartbeat. It asks for one in the group itself.
        let (hosted, leader_of) = (self.groups.get(&FIRST_GROUP), |it: &RunningGroup| {
            (it.key().group, it.other_leader())
        });
        let is_voter =
            |it: &RunningGroup| NodeId::new(replica.0).is_some_and(|id| it.group.takes_part(id));
        let leaders: BTreeMap<_, _> = match hosted.filter(|it| is_voter(it)) {
            Some(first) => self
                .irregular_groups()
                .chain([&**first])
                .map(leader_of)
                .collect(),
            None => self
                .groups
                .values()
                .filter(|it| !it.group.is_placed())
                .map(|it| leader_of(it))
                .collect(),
        };
        for (id, leader) in leaders {
            match leader {
                Some(leader) => self
                    .transport
                    .send(leader, Frame::Candidate(id, replica, member.clone())),
                None => self.candidate(id, replica, member.clone()),
            }
        }
    }

    /// Informs a replica if the group has removed it for good.
    pub(super) fn candidate(&mut self, id: GroupId, replica: ReplicaId, member: Member) {
        // Only the first group records names. Another group could never remove a replica whose name stays unknown.
        let known = self.cluster.members.known.get(&replica).cloned();
        let member = known.or(Some(member).filter(|_| id == FIRST_GROUP));
        let is_removed = self
            .touch(id)
            .filter(|it| !it.group.is_placed())
            .zip(member)
            .is_some_and(|(it, member)| it.group.candidate(replica, member));
        if let Some(replica) = NodeId::new(replica.0).filter(|_| is_removed) {
            self.transport.send(replica, Frame::Removed(id));
        }
    }

    /// Returns the replicas of the first group, including this one.
    pub(super) fn member_ids(&self) -> Vec<NodeId> {
        let first = self.groups.get(&FIRST_GROUP);
        first
            .map(|it| it.group.node().membership().members())
            .unwrap_or_default()
    }

    /// Returns whether all members have announced a feature. Until then, this host does not use it.
    pub(super) fn all_members_have(&self, feature: Features) -> bool {
        let members = self.member_ids();
        !members.is_empty() && self.transport.all_have(&members, feature)
    }

    pub(super) fn tick_cluster(&mut self) {
        let asks = || self.awake_groups().any(|it| it.group.asks_for_admission());
        if self.ticks % GREET_TICKS == 0 && (self.cluster.formation.is_some() || asks()) {
            self.transport.greet();
        }
        if let Some(formation) = &mut self.cluster.formation {
            formation.tick();
            self.form();
        }
        if let Some(backlog) = &mut self.cluster.backlog {
            backlog.retain(|it| !matches!(it, Request::Read(_, _, reader) if reader.is_closed()));
        }
        if let Some(first) = self.groups.get(&FIRST_GROUP) {
            self.transport.greeting.has_leader = Some(first.group.node().leader().is_some());
            // An idle group notices the failure of its leader only from these messages.
            let period = match self.groups.len() {
                _ if self.placement.is_enabled => PLACEMENT_LIFE_TICKS,
                1 => LIFE_TICKS,
                _ => ALIVE_TICKS.into(),
            };
            if self.ticks % period == 0 {
                self.send_keepalives();
            }
            if self.ticks % STRANGER_TICKS == ELECTION_TICKS {
                self.greet_strangers();
            }
        }
        // On a full disk, the remaining space is reserved for votes.
        if !self.storage.state.is_disk_full && self.transport.starts.is_to_store() {
            self.store_others();
        }
        self.finish_hand_over();
    }

    fn send_keepalives(&mut self) {
        let life = Life {
            last_write: self.log.last_write(),
            is_disk_full: self.storage.state.is_disk_full,
            is_unfit: self.cluster.is_leaving || self.storage.is_failing(),
        };
        let me = self.about.identity.replica.0;
        for other in self.member_ids().into_iter().filter(|id| id.get() != me) {
            self.transport.send(other, Frame::Alive(life));
            let epoch = Frame::Epoch(self.transport.epoch(other));
            self.transport.send(other, epoch);
        }
    }

    /// Looks for hosts of other clusters at the listed addresses, for example after a backup was restored on several hosts.
    fn greet_strangers(&mut self) {
        self.cluster
            .strangers
            .retain(|_, (_, since)| self.ticks - *since <= STRANGER_TICKS);
        let members = self.member_ids();
        let is_stranger = |&listed: &&String| {
            members
                .iter()
                .all(|&id| self.transport.address(id) != Some(listed))
        };
        for address in self
            .settings
            .others()
            .filter(is_stranger)
            .cloned()
            .collect::<Vec<_>>()
        {
            self.transport.call(address);
        }
    }

    /// Passes the leadership of all groups to other hosts. Without a caller, the host stops afterwards.
    pub(super) fn hand_over(&mut self, caller: Option<Sender<()>>) {
        self.cluster.is_leaving = true;
        for hosted in self.groups.values_mut() {
            hosted.catch_up(self.ticks);
            hosted.group.leave();
        }
        self.wake_groups();
        self.cluster.leavers.push((caller, self.ticks));
        self.send_keepalives();
    }

    fn finish_hand_over(&mut self) {
        if self.cluster.leavers.is_empty() {
            return;
        }
        let are_led = self
            .groups
            .values()
            .all(|it| it.group.is_led_elsewhere() && it.shows_leader());
        for (caller, since) in std::mem::take(&mut self.cluster.leavers) {
            match caller {
                _ if !are_led && self.ticks - since <= HAND_OVER_TICKS => {
                    self.cluster.leavers.push((caller, since))
                }
                Some(caller) => reply(caller, ()),
                None => return self.stop(),
            }
        }
    }

    /// Stops all groups, because another host has reported that this directory is an old copy.
    pub(super) fn stop_outdated(&mut self) {
        // Several connections can report the same problem.
        if self.life_cycle.failure != Some(State::Outdated) {
            if !planted!(OutdatedForgotten) {
                write_outdated(&mut self.storage.batch);
            }
            self.storage.report(Written::Nothing);
            self.fail_all(&State::Outdated);
        }
    }
}

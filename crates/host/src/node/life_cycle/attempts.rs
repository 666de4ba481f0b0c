//! The attempts to open groups.
//!
//! An attempt asks the first group for the first voters, unless the log has them, and then restores the state in a job.

use std::collections::btree_map::Entry;
use std::sync::Arc;

use almadia::{ConfState, LogIndex};
use bytes::Bytes;
use tokio::sync::oneshot::{self, Sender};

use super::Attempt;
use crate::api::error::OpenError;
use crate::api::settings::Divergence;
use crate::api::status::State;
use crate::group::opener::Opener;
use crate::group::running::{Line, RunningGroup};
use crate::jobs::{Queue, reply};
use crate::machine::opening::{Beginning, Opening};
use crate::machine::replica::first_voters;
use crate::machine::results::Origin;
use crate::machine::shared::{AnyReplica, Summary};
use crate::machine::state::Owner;
use crate::membership::key::{FIRST_GROUP, ReplicaKey};
use crate::membership::members::Members;
use crate::membership::placed::CATALOG;
use crate::node::event::{OpenRequest, Opened, Outcome};
use crate::node::members::OwnRequest;
use crate::node::{Engine, job};
use crate::storage::Written;
use crate::storage::group::{has_state, read_first_voters, write_first_voters};
use crate::storage::log::GroupId;

/// The weight of an opening that reads or writes a state. All others have the weight 1, and share jobs.
const HEAVY: usize = 64;

/// An opening that ends with an error.
struct Refusal {
    group: GroupId,
    replica: Arc<dyn AnyReplica>,
    caller: Sender<Result<Opened, OpenError>>,
    error: OpenError,
}

impl Refusal {
    fn of(request: OpenRequest, error: OpenError) -> Self {
        Self {
            group: request.group,
            replica: request.replica,
            caller: request.caller,
            error,
        }
    }
}

impl Attempt {
    /// Takes the caller away, unless a job has the attempt. The attempt itself stays until its requests are answered.
    fn cancel(&mut self, group: GroupId) -> Option<Refusal> {
        self.beginning.take()?;
        Some(Refusal {
            group,
            replica: Arc::clone(&self.replica),
            caller: std::mem::replace(&mut self.caller, oneshot::channel().0),
            error: OpenError::GroupClosed(group.0),
        })
    }
}

impl Engine {
    fn opening(
        &mut self,
        key: ReplicaKey,
        replica: Arc<dyn AnyReplica>,
        beginning: Beginning,
        voters: ConfState,
        members: Arc<Members>,
    ) -> Opener {
        let opening = Opening {
            beginning,
            voters,
            members,
            owner: Owner {
                cluster: self.transport.cluster.map_or(0, |it| it.0),
                group: key.group.0,
            },
            former_clusters: self.about.former_clusters.clone(),
            origin: self.origin(key),
            log: self.log.other(key.group),
            snapshots: self.snapshots.clone(),
            writer: Arc::clone(&self.storage.writer),
            group_file: Arc::clone(&self.group_file),
            is_disk_full: self.storage.state.is_disk_full,
            divergence: self.divergence(key.group),
        };
        Opener {
            key,
            replica,
            opening,
            seed: self.random.id(),
        }
    }

    /// The comparison of replicas grows with the square of their number, and the catalog has one on each host.
    fn divergence(&self, id: GroupId) -> Option<Divergence> {
        match id == CATALOG && self.placement.is_enabled {
            true => Some(Divergence::Ignore),
            false => self.settings.divergence,
        }
    }

    const fn origin(&self, key: ReplicaKey) -> Origin {
        Origin {
            replica: self.about.identity.replica.0,
            start: key.start,
        }
    }

    fn first_opening(&mut self) -> Result<Opener, OpenError> {
        let plan = self
            .about
            .identity
            .plan
            .clone()
            .ok_or(OpenError::Identity)?;
        self.transport.cluster = Some(plan.cluster);
        self.published.hosts.lock().cluster = Some(plan.cluster.0);
        let key = ReplicaKey {
            group: FIRST_GROUP,
            start: self.about.starts,
        };
        Ok(self.opening(
            key,
            Arc::clone(&self.first_replica),
            Beginning::Empty,
            plan.conf_state(),
            Arc::new(Members::new(&plan)),
        ))
    }

    pub(crate) fn open_first_now(&mut self) -> Result<(), OpenError> {
        let opener = self.first_opening()?;
        let (key, status) = (
            opener.key,
            self.published.first.lock().of_new_group(self.now),
        );
        let opened = opener.open(&self.settings, status)?;
        self.opened(key, Ok(opened));
        Ok(())
    }

    pub(crate) fn open_first(&mut self) {
        if let Ok(opener) = self.first_opening() {
            self.run_openings(vec![opener]);
        }
    }

    fn run_openings(&mut self, openings: Vec<Opener>) {
        let (settings, status) = (
            self.settings.clone(),
            self.published.first.lock().of_new_group(self.now),
        );
        self.jobs.push(job(Queue::Background, move |context| {
            for opener in openings {
                context.send(
                    Outcome::Opened(opener.key, Box::new(opener.open(&settings, status.clone())))
                        .into(),
                );
            }
        }));
    }

    pub(crate) fn open(&mut self, request: OpenRequest) {
        let (id, life) = (request.group, &mut self.life_cycle);
        let is_cancelled = life
            .attempts
            .get(&id)
            .is_some_and(|it| it.caller.is_closed());
        let error = if id < FIRST_GROUP {
            OpenError::GroupId
        } else if life.failure.is_some() {
            OpenError::Stopped
        } else if life.deleted.contains(&id.0) {
            OpenError::GroupDeleted(id.0)
        } else if self.placement.owns(id)
            && !matches!(request.beginning, Beginning::Catalog | Beginning::Placed(_))
        {
            OpenError::GroupPlaced(id.0)
        } else if is_cancelled || life.closing.contains_key(&id) {
            return life.deferred.push(request);
        } else if id == FIRST_GROUP
            || self.groups.contains_key(&id)
            || life.attempts.contains_key(&id)
            || life.ended.contains_key(&id)
        {
            OpenError::GroupInUse(id.0)
        } else if matches!(request.beginning, Beginning::Backup(_))
            && self.log.other(id).last_index() > LogIndex(0)
        {
            OpenError::GroupExists(id.0)
        } else {
            return self.begin_attempt(request);
        };
        self.refuse(vec![Refusal::of(request, error)]);
    }

    /// Drops state machines, and then answers. A caller may open its data again as soon as it has the error.
    fn refuse(&mut self, refusals: Vec<Refusal>) {
        if refusals.is_empty() {
            return;
        }
        for refusal in &refusals {
            self.life_cycle.refusing.entry(refusal.group).or_default().0 += 1;
        }
        self.run(Queue::Background, move || {
            let groups = refusals.into_iter().map(|it| {
                it.replica.release();
                reply(it.caller, Err(it.error));
                it.group
            });
            Some(Outcome::Refused(groups.collect()))
        });
    }

    pub(crate) fn refused(&mut self, groups: &[GroupId]) {
        for &id in groups {
            if let Entry::Occupied(mut refusing) = self.life_cycle.refusing.entry(id) {
                refusing.get_mut().0 -= 1;
                if refusing.get().0 == 0 {
                    let (_, closers) = refusing.remove();
                    closers.into_iter().for_each(|it| reply(it, Ok(())));
                }
            }
        }
    }

    /// Removes requests that have no attempt yet.
    fn cancel_requests(&mut self, is_taken: impl Fn(&OpenRequest) -> bool) -> Vec<Refusal> {
        let mut requests = self.life_cycle.take_deferred(&is_taken);
        requests.extend(self.cluster.take_openings(is_taken));
        let refusal = |request: OpenRequest| {
            let error = OpenError::GroupClosed(request.group.0);
            Refusal::of(request, error)
        };
        requests.into_iter().map(refusal).collect()
    }

    /// Drops the state machines whose callers have given up. Without a leader, their requests could wait for a long time.
    pub(super) fn drop_cancelled(&mut self) {
        let mut refusals = self.cancel_requests(|it| it.caller.is_closed());
        let attempts = self.life_cycle.attempts.iter_mut();
        let given_up = attempts.filter(|(_, it)| it.caller.is_closed());
        refusals.extend(given_up.filter_map(|(&id, it)| it.cancel(id)));
        self.refuse(refusals);
    }

    /// Refuses the calls that wait to open a group, which can take until the cluster has a leader.
    pub(super) fn cancel_openings(&mut self, id: GroupId) {
        let mut refusals = self.cancel_requests(|it| it.group == id);
        let attempt = self.life_cycle.attempts.get_mut(&id);
        refusals.extend(attempt.and_then(|it| it.cancel(id)));
        self.refuse(refusals);
    }

    fn begin_attempt(
        &mut self,
        OpenRequest {
            group,
            replica,
            beginning,
            caller,
        }: OpenRequest,
    ) {
        let attempt = Attempt {
            replica,
            beginning: Some(beginning),
            caller,
            start: 0,
            weight: 0,
            voters: Bytes::new(),
        };
        self.life_cycle.attempts.insert(group, attempt);
        if !self.life_cycle.used.contains(&group) || planted!(NumbersReused) {
            return self.find_voters(group, self.transport.start_count());
        }
        // The new run counts its writes and reads from zero. Without a new start, they would get the results of the old ones.
        // This write also ends only after all writes of the old run.
        self.about.starts += 1;
        self.about.write(&mut self.storage.batch);
        self.storage
            .report(Written::Start(group, self.about.starts));
    }

    pub(crate) fn find_voters(&mut self, id: GroupId, start: u32) {
        let Some(attempt) = self.life_cycle.attempts.get_mut(&id) else {
            return;
        };
        attempt.start = start;
        if matches!(attempt.beginning, Some(Beginning::Placed(_))) {
            return self.life_cycle.ready.push_back(id);
        }
        // A backup may be restored only if the current members allow it, and the request makes sure that they are current.
        let is_backup = matches!(attempt.beginning, Some(Beginning::Backup(_)));
        match read_first_voters(&self.log.other(id)).filter(|_| !is_backup) {
            Some(voters) => self.created(id, Some(voters)),
            None => self.request(OwnRequest::Create(id)),
        }
    }

    /// Continues to open a group with its first voters. `None` if the first group has stopped.
    pub(crate) fn created(&mut self, id: GroupId, voters: Option<Bytes>) {
        let me = self.about.identity.replica.0;
        let is_alone = |ids: &[almadia::NodeId]| ids.iter().all(|id| id.get() == me);
        let members = self.member_ids();
        let Some(attempt) = self.life_cycle.attempts.get_mut(&id) else {
            return;
        };
        let is_backup = matches!(attempt.beginning, Some(Beginning::Backup(_)));
        let error = match voters {
            None => OpenError::Stopped,
            Some(_) if attempt.caller.is_closed() => OpenError::Stopped,
            Some(voters) if voters.is_empty() && self.placement.owns(id) => {
                OpenError::GroupPlaced(id.0)
            }
            Some(voters) if voters.is_empty() => OpenError::GroupDeleted(id.0),
            Some(voters)
                if is_backup
                    && !(is_alone(&members) && is_alone(&first_voters(&voters).voters)) =>
            {
                OpenError::NotAlone
            }
            Some(voters) => {
                attempt.voters = voters;
                return self.life_cycle.ready.push_back(id);
            }
        };
        self.end_attempt(id, error);
    }

    fn end_attempt(&mut self, id: GroupId, error: OpenError) {
        if let Some(Attempt {
            replica, caller, ..
        }) = self.life_cycle.attempts.remove(&id)
        {
            self.refuse(vec![Refusal {
                group: id,
                replica,
                caller,
                error,
            }]);
        }
        self.settle(id);
    }

    pub(crate) fn start_openings(&mut self) {
        let mut light = Vec::new();
        while self.life_cycle.weight + light.len() < self.settings.limits.openings {
            let Some(group) = self.life_cycle.ready.pop_front() else {
                break;
            };
            let Some(attempt) = self.life_cycle.attempts.get_mut(&group) else {
                continue;
            };
            let (key, replica) = (
                ReplicaKey {
                    group,
                    start: attempt.start,
                },
                Arc::clone(&attempt.replica),
            );
            let (voters, Some(beginning)) =
                (first_voters(&attempt.voters), attempt.beginning.take())
            else {
                self.end_attempt(group, OpenError::Stopped);
                continue;
            };
            let is_light =
                beginning.is_empty() && !replica.has_disk() && !has_state(&self.log.other(group));
            attempt.weight = if is_light { 1 } else { HEAVY };
            let members = Members::of_group(&voters);
            if *self.life_cycle.first_members != members {
                self.life_cycle.first_members = Arc::new(members);
            }
            let members = Arc::clone(&self.life_cycle.first_members);
            let opening = self.opening(key, replica, beginning, voters, members);
            if is_light {
                light.push(opening);
            } else {
                self.life_cycle.weight += HEAVY;
                self.run_openings(vec![opening]);
            }
        }
        if !light.is_empty() {
            self.life_cycle.weight += light.len();
            self.run_openings(light);
        }
    }

    pub(crate) fn opened(
        &mut self,
        key: ReplicaKey,
        opened: Result<(Box<RunningGroup>, Summary), OpenError>,
    ) {
        let id = key.group;
        if id == FIRST_GROUP {
            match opened {
                Ok((mut hosted, mut summary)) => {
                    hosted.status = Arc::clone(&self.published.first);
                    self.start(hosted, &mut summary);
                    self.learn(summary);
                    self.allow_kept_files();
                }
                Err(error) => self.fail_all(&State::Failed(error.to_string())),
            }
            return self.take_backlog();
        }
        let life = &mut self.life_cycle;
        life.weight -= life.attempts.get(&id).map_or(0, |it| it.weight);
        let (hosted, mut summary) = match opened {
            _ if self.life_cycle.deleted.contains(&id.0) => {
                return self.end_attempt(id, OpenError::GroupDeleted(id.0));
            }
            _ if self.life_cycle.failure.is_some() => {
                return self.end_attempt(id, OpenError::Stopped);
            }
            Ok(opened) => opened,
            Err(error) => return self.end_attempt(id, error),
        };
        let Some(Attempt { caller, voters, .. }) = self.life_cycle.attempts.remove(&id) else {
            return;
        };
        if read_first_voters(&self.log.other(id)).is_none() && !hosted.group.is_placed() {
            write_first_voters(&mut self.storage.batch, id, &voters);
            self.storage.report(Written::Nothing);
        }
        if !hosted.group.is_placed() {
            self.published.groups.lock().insert(id.0);
        }
        let status = Arc::clone(&hosted.status);
        let room = Arc::clone(&hosted.applier.callers.room);
        self.start(hosted, &mut summary);
        if caller.send(Ok((key, status, room))).is_err() {
            // No handle exists, and the next call must be able to open the group.
            self.life_cycle
                .closing
                .entry(id)
                .or_insert((self.ticks, Vec::new()));
            self.end(id, State::Closed);
        }
        self.settle(id);
    }

    fn start(&mut self, mut hosted: Box<RunningGroup>, summary: &mut Summary) {
        let (key, last) = (hosted.key(), summary.last_applied.index.0);
        hosted.begin_at(self.ticks);
        let group = &mut hosted.group;
        group.set_members(&self.cluster.members);
        group.set_roles(self.cluster.roles.as_ref());
        if let Some(directed) = summary.directed.take() {
            group.set_directed(directed);
        }
        if self.cluster.is_leaving || self.life_cycle.closing.contains_key(&key.group) {
            group.leave();
        }

        self.timetable.check_members(key.group, &hosted);
        match key.group {
            FIRST_GROUP => self.timetable.wake(key.group, &mut hosted),
            id => self.timetable.line_up(id, &mut hosted, Line::Host),
        }
        hosted.set_disk_full(self.storage.state.is_disk_full);
        self.groups.insert(key.group, hosted);
        self.life_cycle.used.insert(key.group);
        if let Some(findings) = summary.findings.take() {
            self.take_findings(key, *findings, last);
        }
        match key.group {
            FIRST_GROUP => self.touched.insert(FIRST_GROUP),
            // Its output waits for its turn.
            id => self.touched.remove(&id),
        };
    }
}

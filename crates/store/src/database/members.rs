//! The requests of operators: to change members, leaders and regions, and to check whether the node works.

use std::convert::Infallible;
use std::io;
use std::time::Duration;

use almadia_host::{Problem, State, Status, WriteError};
use almadia_store_front::keys::ServiceError;
use serde::Serialize;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::requests::{PATIENCE, no_leader};
use super::{Database, explain, group_in};
use crate::Failure;
use crate::kv::{CLOSED, REPAIR};
use crate::region::RegionId;

/// The maximum time for which a request to add a node waits until this node has all data. After this time, the request fails with
/// an error, but the node is still being added.
const CATCH_UP: Duration = Duration::from_secs(120);
/// The time between two attempts to connect to a new node that does not know the other nodes.
const CALL: Duration = Duration::from_secs(1);
/// If `almadia-host` has not updated its status for longer than this, this node reports that its disk does not finish a write.
/// Normally, the status is updated several times within this period.
const MAX_AGE: Duration = Duration::from_secs(2);

/// The health of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Health {
    /// Whether this node answers reads and writes.
    pub(crate) ready: bool,
    /// Whether all regions have a leader. A region can have a leader only while a majority of its nodes can reach each other.
    pub(crate) has_quorum: bool,
    /// Whether the disk of this node accepts writes.
    pub(crate) disk_works: bool,
    /// The free space on the disk of this node, in bytes.
    pub(crate) disk_free_bytes: u64,
    /// The problems that an operator has to solve.
    pub(crate) problems: Vec<String>,
}

impl Database {
    /// Adds the node `add`, removes the node `remove`, or replaces `remove` by `add` if both are given. Returns the number of
    /// changed regions. `peer` is the address at which the new node listens for other nodes. It is needed only if the new node
    /// was started without the address of any other node.
    /// Fails if the change is impossible, or if it takes longer than two minutes. In the second case, the change continues.
    pub(crate) async fn change_members(
        &self,
        add: Option<u64>,
        remove: Option<u64>,
        peer: Option<&str>,
    ) -> Result<usize, ServiceError> {
        // The change could not include a region that is not open yet. Its data would be lost with the removed node.
        let deadline = Instant::now() + PATIENCE;
        while !self.has_all_regions()? {
            let reason = "this node has not opened all regions yet".to_owned();
            self.pause(deadline, reason).await?;
        }
        let [new, old] = [add, remove].map(|id| id.map(|id| id.to_string()));
        let change = async {
            match (new, old.clone()) {
                (Some(new), Some(old)) => self.first.replace_member(old, new).await,
                (Some(new), None) => self.first.add_member(new).await,
                (None, Some(old)) => self.first.remove_member(old).await,
                (None, None) => Ok(()),
            }
        };
        let changed = tokio::select! {
            changed = timeout(CATCH_UP, change) => changed,
            never = self.call(peer) => match never {},
        };
        let regions = self.routes().len();
        let status = self.first.status();
        match changed {
            Ok(Ok(())) => Ok(regions),
            // This node has removed itself.
            Ok(Err(WriteError::Stopped))
                if status.state == State::Removed && remove == Some(self.node) =>
            {
                Ok(regions)
            }
            Ok(Err(WriteError::NoSuchMember)) if add.is_none() && old.is_none_or(|old| !status.members.contains_key(&old)) => {
                Ok(regions)
            }
            Ok(Err(error)) => Err(self.write_failed(error)),
            Err(_) => Err(ServiceError::OutcomeUnknown(
                "the change is still in progress; check that the new node is running, and see the members in `cluster.status`".to_owned(),
            )),
        }
    }

    /// Returns whether all regions of the cluster are open on this node.
    pub(super) fn has_all_regions(&self) -> io::Result<bool> {
        if self.state.is_vacated()? {
            return Ok(true);
        }
        let (regions, open) = (self.state.regions()?, self.groups.lock());
        let known = self.first.groups().into_iter().map(RegionId);
        Ok(regions
            .into_keys()
            .chain(known)
            .all(|id| open.contains_key(&id)))
    }

    /// Tries to connect to the new node at this address, until the future is dropped.
    async fn call(&self, peer: Option<&str>) -> Infallible {
        loop {
            if let Some(peer) = peer {
                self.first.call_host(peer);
            }
            sleep(CALL).await;
        }
    }

    /// Transfers leadership to the node with the id `to`. If `region` is `None`, transfers it for all regions. Returns the number
    /// of these regions.
    /// Fails if that node has not become the leader after a few seconds.
    pub(crate) async fn transfer(
        &self,
        region: Option<RegionId>,
        to: u64,
    ) -> Result<usize, ServiceError> {
        let routes = self.routes();
        let wanted = routes
            .values()
            .filter(|it| region.is_none_or(|id| it.id == id));
        let mut count = 0;
        if routes
            .values()
            .any(|it| it.placed().is_some() && region.is_none_or(|id| it.id == id))
        {
            let late = |_| format!("node {to} is not the leader of all these regions yet").into();
            let transferred = timeout(2 * PATIENCE, self.transfer_placed(region, &to.to_string()))
                .await
                .map_err(late)
                .flatten();
            count = transferred.map_err(|it| ServiceError::Unavailable(explain(&it)))?;
            if count == 0 {
                return Err(ServiceError::Invalid(format!(
                    "node {to} is not a member of any such region"
                )));
            }
        }
        for (route, group) in wanted.filter_map(|it| Some((it, it.shared()?))) {
            let transferred = timeout(PATIENCE, group.transfer_leader(to.to_string())).await;
            match transferred {
                Ok(Ok(())) => count += 1,
                Ok(Err(WriteError::NoSuchMember)) => {
                    let reason = format!("node {to} is not a member of region {}", route.id);
                    return Err(ServiceError::Invalid(reason));
                }
                Ok(Err(error)) => return Err(ServiceError::Unavailable(error.to_string())),
                Err(_) => {
                    let reason = format!("node {to} is not the leader of region {} yet", route.id);
                    return Err(ServiceError::Unavailable(reason));
                }
            }
        }
        match count {
            0 => Err(ServiceError::Unavailable(
                "this region is not on this node".to_owned(),
            )),
            count => Ok(count),
        }
    }

    /// Transfers the leadership of those placed regions that have a replica on the node `to`, and returns their number.
    async fn transfer_placed(&self, region: Option<RegionId>, to: &str) -> Result<usize, Failure> {
        let report = self.placing.new_report().await?;
        let groups = report.groups.iter().filter(|it| {
            it.replicas.iter().any(|it| it == to)
                && region.is_none_or(|id| it.name == id.to_string())
        });
        let mut names: Vec<&String> = groups.map(|it| &it.name).collect();
        let count = names.len();
        while !names.is_empty() {
            let requests = names
                .iter()
                .map(|&name| (self.placing.host.clone(), name.clone(), to.to_owned()));
            let mut requests: JoinSet<_> = requests
                .map(|(host, name, to)| async move { host.request_leader(&name, &to).await })
                .collect();
            // The planner soon balances the leaders again, unless it is paused.
            let again = Instant::now() + CALL;
            while !names.is_empty() && (Instant::now() < again || !requests.is_empty()) {
                sleep(CALL / 50).await;
                while let Some(result) = requests.try_join_next() {
                    result??;
                }
                let report = self.placing.new_report().await?;
                names.retain(|name| {
                    group_in(&report, name).is_some_and(|it| it.leader.as_deref() != Some(to))
                });
            }
        }
        Ok(count)
    }

    /// Returns the problems of the placed replicas on this node. Requests still work, because they go to the other replicas.
    fn problems_of_files(&self, status: &Status) -> Vec<String> {
        let damaged = self
            .placing
            .files
            .all()
            .into_iter()
            .filter_map(|it| it.1.kv.damage())
            .map(|it| it.to_string());
        let failed = status.problems.iter().filter_map(|it| {
            if let Problem::ReplicaFailed { error, group, .. } = it {
                Some(format!("regions/{group}.redb: {error}"))
            } else {
                None
            }
        });
        let advice = "the cluster replaces this replica after `--repair-after`, if a majority works; otherwise use `cli recover`";
        damaged
            .chain(failed)
            .map(|it| format!("{it}; {advice}"))
            .collect()
    }

    /// Returns why groups cannot work on any node.
    fn lacking_leaders(&self, status: &Status) -> Vec<String> {
        let routes = self.routes();
        let is_leaderless =
            |status: Status| status.leader.is_none() && !matches!(status.state, State::Failed(_));
        let shared = routes
            .values()
            .filter(|it| it.shared().is_some_and(|it| is_leaderless(it.status())))
            .map(|it| no_leader(it));
        let placed = self.placing.leaderless().into_iter().map(|id| {
            format!(
                "region {id} has no leader; start its nodes, or use `cli recover` if they or their files are lost"
            )
        });
        let cluster = status
            .no_leader
            .as_ref()
            .filter(|_| self.has_placement())
            .map(|it| format!("the cluster has no leader: {it}"));
        shared.chain(placed).chain(cluster).collect()
    }

    /// Returns whether this node works, and lists the problems that an operator has to solve.
    pub(crate) fn health(&self) -> Health {
        let status = self.first.status();
        let mut problems = Vec::new();
        if status.state != State::Running {
            problems.push(format!(
                "this node is not working as a member: {}",
                status.state
            ));
        }
        let routes = self.routes();
        // Groups without writes do not notice a hanging disk.
        let mut statuses = routes.values().filter_map(|route| self.status_of(route));
        let is_hanging = status.updated.elapsed() > MAX_AGE
            || status.is_disk_hanging
            || statuses.any(|it| it.is_disk_hanging);
        if is_hanging {
            problems.push("the disk of this node does not finish a write".to_owned());
        }
        problems.extend(self.state.is_closed().then(|| CLOSED.to_owned()));
        let damage = self.state.kv.damage();
        problems.extend(damage.iter().map(|it| format!("{it}; {REPAIR}")));
        let is_closed = self.state.is_closed() || damage.is_some();
        let full = self.disk.why_full();
        problems.extend(full.clone());
        let has_gap = self.has_gap();
        problems.extend(has_gap.then(|| "this node has not received all regions yet".to_owned()));
        let unopened = self.unopened.lock();
        let mut is_complete = unopened.is_empty() && !has_gap;
        for (id, error) in &*unopened {
            problems.push(format!("this node cannot open region {id}: {error}"));
        }
        let leader = status
            .leader
            .and_then(|leader| status.replicas.get(&leader));
        let cut_off = leader.and_then(|leader| Some((&leader.name, leader.problem.as_ref()?)));
        problems.extend(cut_off.map(|(name, problem)| {
            format!("this node cannot connect to node {name}, which is the leader: {problem}")
        }));
        let leaderless = self.lacking_leaders(&status);
        let has_quorum = !routes.is_empty() && leaderless.is_empty();
        problems.extend([leaderless, self.problems_of_files(&status)].concat());
        for (route, status) in routes
            .values()
            .filter_map(|it| Some((it, it.shared()?.status())))
        {
            if let State::Failed(reason) = &status.state {
                is_complete = false;
                problems.push(format!(
                    "region {} has stopped on this node: {reason}; restart the node",
                    route.id
                ));
            }
        }
        Health {
            ready: status.state == State::Running
                && has_quorum
                && cut_off.is_none()
                && is_complete
                && !is_hanging
                && !is_closed,
            has_quorum,
            disk_works: !is_hanging && !is_closed && full.is_none(),
            disk_free_bytes: self.disk.free_bytes(),
            problems,
        }
    }
}

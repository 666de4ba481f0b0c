//! The requests of operators: to change members and leaders.

use std::io;
use std::time::Duration;

use almadia_host::{State, StopCheck, WriteError};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::requests::REQUEST_TIMEOUT;
use super::{Database, explain, group_in};
use crate::Failure;
use crate::keys::ServiceError;
use crate::region::RegionId;

/// The maximum time for which a request to add a node waits until this node has all data. After
/// this time, the request fails with an error, but the node is still being added.
const CATCH_UP: Duration = Duration::from_secs(120);
/// The time between two requests for the leader of a placed region.
const CALL: Duration = Duration::from_secs(1);

impl Database {
    /// Adds the node `add`, removes the node `remove`, or replaces `remove` by `add` if both are
    /// given. Returns the number of changed regions. `peer` is the address at which the new node
    /// listens for other nodes. It is needed only if the new node was started without the address
    /// of any other node. Fails if the change is impossible, or if it takes longer than two
    /// minutes. In the second case, the change continues.
    pub(crate) async fn change_members(
        &self,
        add: Option<u64>,
        remove: Option<u64>,
        peer: Option<&str>,
    ) -> Result<usize, ServiceError> {
        // The change could not include a region that is not open yet. Its data would be lost with
        // the removed node.
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        while !self.has_all_regions()? {
            let reason = "this node has not opened all regions yet".to_owned();
            self.pause(deadline, reason).await?;
        }
        let [new, old] = [add, remove].map(|id| id.map(|id| id.to_string()));
        let change = async {
            match (new, old.clone()) {
                (Some(new), Some(old)) => self.admin.replace_member(old, new).await,
                (Some(new), None) => self.admin.add_member(new).await,
                (None, Some(old)) => self.admin.remove_member(old).await,
                (None, None) => Ok(()),
            }
        };
        let changed = timeout(CATCH_UP, self.admin.calling(peer, change)).await;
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

    /// Returns which groups would lose their working majority if these nodes stopped now.
    pub(crate) async fn can_stop(&self, nodes: &[u64]) -> Result<StopCheck, ServiceError> {
        let host = self.admin.with_timeout(REQUEST_TIMEOUT);
        let check = host.can_stop(nodes.iter().map(u64::to_string)).await;
        check.map_err(|error| match error == WriteError::NoSuchMember {
            true => ServiceError::Invalid("a node is no member; see `cli member list`".to_owned()),
            false => ServiceError::Unavailable(error.to_string()),
        })
    }

    /// Returns whether all regions of the cluster are open on this node.
    pub(crate) fn has_all_regions(&self) -> io::Result<bool> {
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

    /// Transfers leadership to the node with the id `to`. If `region` is `None`, transfers it for
    /// all regions. Returns the number of these regions. Fails if that node has not become the
    /// leader after a few seconds.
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
            let transferred = timeout(
                2 * REQUEST_TIMEOUT,
                self.transfer_placed(region, &to.to_string()),
            )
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
            let transferred = timeout(REQUEST_TIMEOUT, group.transfer_leader(to.to_string())).await;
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

    /// Transfers the leadership of those placed regions that have a replica on the node `to`, and
    /// returns their number.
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
}

//! The end of a cluster of format 1, when all its nodes can go on in another way.
//!
//! Owns when that is so, and when a node may stop to help the others. The first region gets an entry with a plan. When that is
//! applied, all other regions get it too. Nothing changes a region behind this entry, so all nodes have the same data then.
//!
//! A node stops only when a majority has everything durably. One that comes back later finds the new cluster. If it has the
//! plan in all regions, it continues with its data, and otherwise it begins with none.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use almadia::NodeId;
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};

use crate::command::Command;
use crate::region::{Region, RegionId};
use crate::service::{HAS_ENDED, IS_PREPARED, Service};
use crate::transport::{PeerRequest, PeerResponse};

/// The time between two looks.
const LOOK: Duration = Duration::from_millis(200);
/// All programs must be new for so long: an operator can go back to the old one when a node does not start.
const TRIAL: Duration = Duration::from_secs(3);
/// A node that does not answer for so long is not waited for.
const SILENCE: Duration = Duration::from_secs(10);
/// A node that answers, but has not received everything after this time, is not waited for either. Until then, clients cannot
/// write.
const LATE: Duration = Duration::from_secs(30);
/// The time for an answer.
const ANSWER: Duration = Duration::from_secs(1);

/// How the nodes go on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// The id of the new cluster.
    pub cluster: u64,
    /// The addresses of its nodes for each other.
    pub members: BTreeMap<u64, String>,
}

/// Why a node does not serve any more.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ended {
    /// It was asked to stop.
    Stopped,
    /// All its regions have ended, and it goes on with its data.
    Together(Plan),
    /// The others have gone on without it, so it begins with an empty directory.
    Alone,
}

/// Asks the other nodes whether they belong to the cluster that continues this one, and returns its id. The argument contains the
/// stored addresses of all nodes, by their ids. It may block.
pub type FindCluster = Arc<dyn Fn(BTreeMap<u64, String>) -> Option<u64> + Send + Sync>;

/// Returns the plan, if all regions have ended and none is missing.
fn plan_of(regions: &[Region]) -> Option<Plan> {
    let mut ranges: Vec<_> = regions.iter().map(|region| &region.range).collect();
    ranges.sort_by_key(|range| &range.start);
    let mut end = Some(Vec::new());
    for range in ranges {
        if end.as_ref() != Some(&range.start) {
            return None;
        }
        end.clone_from(&range.end);
    }
    let have_ended = end.is_none() && regions.iter().all(|region| region.plan().is_some());
    let first = regions.iter().find(|region| region.id == RegionId::FIRST)?;
    first.plan().filter(|_| have_ended)
}

/// Waits until this node need not serve the old cluster any more.
pub(crate) async fn wait(service: &Service, find: FindCluster) -> Ended {
    let mut ready_since = None;
    let mut silent_since = None;
    loop {
        sleep(LOOK).await;
        let Ok(regions) = service.state.regions() else {
            continue;
        };
        if let Some(plan) = plan_of(&regions) {
            if make_durable(service).await
                && may_stop(service, &plan, &find, &mut silent_since).await
            {
                return Ended::Together(plan);
            }
            continue;
        }
        propose(service, &regions, &mut ready_since).await;
        let first = service.routes.region(RegionId::FIRST);
        if first.is_some_and(|first| first.leader.is_some()) {
            silent_since = None;
            continue;
        }
        let since = *silent_since.get_or_insert_with(Instant::now);
        if since.elapsed() > SILENCE {
            silent_since = None;
            if look_for_cluster(service, &find).await.is_some() {
                return Ended::Alone;
            }
        }
    }
}

async fn look_for_cluster(service: &Service, find: &FindCluster) -> Option<u64> {
    let addresses = service.addresses().into_iter();
    let addresses = addresses.map(|(id, address)| (id, address.peer)).collect();
    let find = Arc::clone(find);
    spawn_blocking(move || find(addresses)).await.ok().flatten()
}

async fn make_durable(service: &Service) -> bool {
    if !service.has_ended.load(Ordering::Relaxed) {
        let state = Arc::clone(&service.state);
        let written = spawn_blocking(move || state.checkpoint()).await;
        let is_written = matches!(written, Ok(Ok(())));
        service.has_ended.store(is_written, Ordering::Relaxed);
    }
    service.has_ended.load(Ordering::Relaxed)
}

/// Asks another node how far it has come: see [`HAS_ENDED`] and [`IS_PREPARED`]. `None` if it does not answer.
async fn ask(service: &Service, id: u64) -> Option<u64> {
    let answer = service
        .transport
        .request(NodeId::new(id)?, PeerRequest::HasEnded);
    match timeout(ANSWER, answer).await {
        Ok(Ok(PeerResponse::Have(state))) => Some(state),
        Ok(Ok(_)) => Some(0),
        Ok(Err(_)) | Err(_) => None,
    }
}

/// Whether the others can do without this node: all have everything, or a majority has, and the rest takes too long.
async fn may_stop(
    service: &Service,
    plan: &Plan,
    find: &FindCluster,
    silent_since: &mut Option<Instant>,
) -> bool {
    let (mut ready, mut silent) = (1, 0);
    let others = plan.members.keys().filter(|id| **id != service.me.get());
    for id in others {
        match ask(service, *id).await {
            Some(HAS_ENDED) => ready += 1,
            Some(_) => {}
            None => silent += 1,
        }
    }
    if ready == plan.members.len() {
        return true;
    }
    // Those that do not answer can have gone on already.
    if silent > 0 && look_for_cluster(service, find).await == Some(plan.cluster) {
        return true;
    }
    let since = *silent_since.get_or_insert_with(Instant::now);
    let are_all = ready + silent == plan.members.len();
    ready > plan.members.len() / 2 && since.elapsed() > if are_all { SILENCE } else { LATE }
}

/// Whether the regions can end now. If the other nodes have the program of this release, they refuse to go back to the old one
/// from now on.
async fn are_prepared(service: &Service, members: &BTreeMap<u64, String>) -> bool {
    if !service.prepare_end().await {
        return false;
    }
    for id in members.keys().filter(|id| **id != service.me.get()) {
        if !matches!(ask(service, *id).await, Some(HAS_ENDED | IS_PREPARED)) {
            return false;
        }
    }
    true
}

/// Ends the regions, if this node leads the first one and all programs are new.
async fn propose(service: &Service, regions: &[Region], ready_since: &mut Option<Instant>) {
    let leader = service
        .routes
        .region(RegionId::FIRST)
        .and_then(|first| first.leader);
    let first = regions.iter().find(|region| region.id == RegionId::FIRST);
    let Some(first) = first.filter(|_| leader == Some(service.me)) else {
        *ready_since = None;
        return;
    };
    let plan = match first.plan() {
        Some(plan) => plan,
        None => {
            let members = members(first);
            let are_same = regions
                .iter()
                .all(|region| self::members(region) == members);
            let can_end =
                |id: &u64| NodeId::new(*id).is_some_and(|id| service.transport.can_end(id));
            let Some(members) = members.filter(|it| are_same && it.keys().all(can_end)) else {
                *ready_since = None;
                return;
            };
            let since = ready_since.get_or_insert_with(Instant::now);
            if since.elapsed() < TRIAL || !are_prepared(service, &members).await {
                return;
            }
            // JSON clients keep all digits of such a number.
            let cluster = (rand::random::<u64>() >> 11).max(1);
            Plan { cluster, members }
        }
    };
    let unended: Vec<RegionId> = match first.plan() {
        None => vec![RegionId::FIRST],
        Some(_) => {
            let unended = regions.iter().filter(|region| region.plan().is_none());
            unended.map(|region| region.id).collect()
        }
    };
    for id in unended {
        let command = Command::End(plan.clone()).encode();
        if let Err(error) = service.command(id, command.into()).await {
            tracing::debug!(region = %id, %error, "a region has not ended yet");
        }
    }
}

/// The nodes of a region, with their addresses, unless they are being changed.
fn members(region: &Region) -> Option<BTreeMap<u64, String>> {
    let membership = region.membership().ok()?;
    if !membership.learners.is_empty() || !membership.voters_outgoing.is_empty() {
        return None;
    }
    let voters: BTreeSet<u64> = membership.voters.iter().map(|id| id.get()).collect();
    let address = |id| Some((id, region.addresses.get(&id)?.peer.clone()));
    voters.into_iter().map(address).collect()
}

/// Whether a region with these members can end with this plan.
pub(crate) fn fits(region: &Region, plan: &Plan) -> bool {
    members(region).is_some_and(|members| members.keys().eq(plan.members.keys()))
}

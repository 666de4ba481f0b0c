//! How regions continue after they have lost a majority of their replicas.
//!
//! The host recovers the groups. This module tells it which replicas are damaged, and `ranges`
//! makes the regions fit together again.

use std::sync::Arc;
use std::time::Duration;

use almadia_host::{GroupReport, PlacementError, RecoveryError, RecoveryOutcome, RecoveryPlan};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde::Serialize;
use tokio::time::{Instant, sleep, timeout};

use super::Database;
use super::placed::explain;
use super::ranges::{begin_empty, end_overlaps, placed_ranges};
use super::requests::REQUEST_TIMEOUT;
use crate::Failure;
use crate::command::Message;
use crate::keys::{ServiceError, invalid};
use crate::region::gaps_between;

#[derive(Default, Serialize)]
pub(crate) struct Recovered {
    /// The numbers of regions that continue with a remaining replica, and of those that have none.
    recovered: usize,
    without_replica: usize,
    /// The keys that no replica has. Each range consists of its first key and its end.
    lost: Vec<(String, Option<String>)>,
    /// The same ranges, exact also for keys that are no texts.
    lost_base64: Vec<(String, Option<String>)>,
}

/// The time in which the nodes name their damaged replicas.
const ANSWERS: Duration = Duration::from_secs(1);

/// Describes an error for an operator, who knows hosts as nodes. `interrupted` makes the error if
/// this node has stopped waiting.
#[expect(clippy::wildcard_enum_match_arm, reason = "the other texts fit")]
fn refusal(error: RecoveryError, interrupted: fn(String) -> ServiceError) -> ServiceError {
    let text = match &error {
        RecoveryError::UnknownMember(node) => {
            format!("node {node} is no other member; correct `--lost`")
        }
        RecoveryError::StillAnswers(node) => {
            format!("node {node} still answers; remove it from `--lost`, or switch it off")
        }
        RecoveryError::DoesNotAnswer(node) => {
            format!("node {node} does not answer; start it, or add it to `--lost` if it is lost")
        }
        RecoveryError::Stopped | RecoveryError::TimedOut => {
            return interrupted(error.to_string());
        }
        _ => error.to_string(),
    };
    invalid(&text)
}

impl Database {
    /// Returns what a recovery of the whole cluster would do. Returns `None` if single regions are
    /// recovered instead, because no node is lost, or because a further node is down while the
    /// cluster still has its majority.
    pub(crate) async fn plan_recovery(
        &self,
        lost: &[u64],
    ) -> Result<Option<RecoveryPlan>, ServiceError> {
        let is_placed = self.has_placement();
        if lost.is_empty() {
            return is_placed
                .then_some(None)
                .ok_or_else(|| invalid("name the lost nodes with `--lost`"));
        }
        let lacks_region = |plan: &RecoveryPlan| {
            plan.groups
                .iter()
                .any(|it| it.name.is_none() && it.outcome == RecoveryOutcome::NoCopy)
        };
        match self
            .admin
            .plan_recovery(lost.iter().map(u64::to_string))
            .await
        {
            Ok(plan) if plan.is_needed() && lacks_region(&plan) => Err(invalid(
                "no remaining node has received all regions; stop one of them, and run `almadia-store recover` there",
            )),
            Ok(plan) => Ok(Some(plan)),
            Err(RecoveryError::DoesNotAnswer(_))
                if is_placed && self.first.status().leader.is_some() =>
            {
                Ok(None)
            }
            Err(error) => Err(refusal(error, ServiceError::Unavailable)),
        }
    }

    /// Lets all regions continue without the nodes in `lost`, and without damaged replicas. The
    /// call can be repeated after an error.
    pub(crate) async fn recover(
        &self,
        lost: &[u64],
        shown: Option<RecoveryPlan>,
        may_empty: bool,
    ) -> Result<Recovered, ServiceError> {
        let plan = self.plan_recovery(lost).await?;
        let is_placed = self.has_placement();
        let (mut recovered, mut done) = (0, String::new());
        if let Some(plan) = shown.or(plan) {
            let regions = plan
                .groups
                .iter()
                .filter(|it| it.name.is_some() || !is_placed);
            recovered = regions
                .filter(|it| matches!(it.outcome, RecoveryOutcome::Continues { .. }))
                .count();
            if plan.is_needed() {
                let nodes = Vec::from_iter(lost.iter().map(u64::to_string));
                done = format!("nodes {} are excluded, but ", nodes.join(", "));
            }
            let applied = self.admin.apply_recovery(plan).await;
            applied.map_err(|error| {
                refusal(error, |reason| {
                    ServiceError::Incomplete(format!(
                        "nodes may be excluded, but the recovery has not ended: {reason}"
                    ))
                })
            })?;
        }
        let mut result = Recovered::default();
        if is_placed {
            // The regions that were just recovered need a moment to report their leaders.
            let deadline = Instant::now()
                + if recovered > 0 {
                    2 * REQUEST_TIMEOUT
                } else {
                    Duration::ZERO
                };
            result = loop {
                let attempt = async {
                    self.stop_damaged().await?;
                    self.recover_regions(lost, may_empty).await
                };
                match attempt.await.map_err(|it| explain(&it)) {
                    Ok(result) => break result,
                    Err(_) if Instant::now() < deadline => {}
                    // Each attempt can stop replicas, and recover some regions.
                    Err(reason) => {
                        let text = format!("{done}the recovery has not ended: {reason}");
                        return Err(ServiceError::Incomplete(text));
                    }
                }
                sleep(ANSWERS).await;
            };
        }
        result.recovered += recovered;
        Ok(result)
    }

    /// Gives up an unfinished restore, and returns the number of its missing regions. Their keys
    /// then count as lost.
    pub(crate) async fn abandon_restore(&self) -> Result<usize, ServiceError> {
        let abandoned = self
            .admin
            .with_timeout(REQUEST_TIMEOUT)
            .abandon_restore()
            .await;
        abandoned.map_err(|it| ServiceError::Incomplete(explain(&it.into())))
    }

    /// Stops all damaged replicas. They still vote, so a region with too many of them could be
    /// neither repaired nor recovered.
    async fn stop_damaged(&self) -> Result<(), Failure> {
        self.placing.stopped.lock().clear();
        self.tell(Message::StopDamaged).await;
        let deadline = Instant::now() + 2 * REQUEST_TIMEOUT;
        loop {
            sleep(ANSWERS).await;
            let loses_leader = |it: &&GroupReport| {
                let mut voters = self.stopped_in(it);
                voters.retain(|node| it.replicas.contains(node));
                it.leader.is_some() && 2 * voters.len() >= it.replicas.len()
            };
            let report = self.placing.new_report().await?;
            let led = Vec::from_iter(report.groups.iter().filter(loses_leader));
            match led.first() {
                None => return Ok(()),
                Some(it) if Instant::now() > deadline => {
                    return Err(format!("region {} has not stopped yet", it.name).into());
                }
                Some(_) => {}
            }
            // One probe may not be enough, because the damaged replicas can still commit it.
            for probe in led.iter().filter_map(|it| self.probe(&it.name)) {
                tokio::spawn(timeout(ANSWERS, probe));
            }
        }
    }

    pub(super) async fn stop_own_damaged(self: Arc<Self>) {
        let (node, regions) = (self.node, self.placing.files.stop_damaged());
        if !regions.is_empty() {
            self.tell(Message::Stopped { node, regions }).await;
        }
    }

    /// Returns the nodes that have stopped their replica of a region. This includes replicas that
    /// have lost their vote in an earlier recovery, because the next one would otherwise continue
    /// with them.
    fn stopped_in(&self, group: &GroupReport) -> Vec<String> {
        let stopped = self.placing.stopped.lock();
        let nodes = stopped
            .iter()
            .filter(|it| it.1.iter().any(|id| id.to_string() == group.name));
        nodes.map(|it| it.0.to_string()).collect()
    }

    /// A damaged replica still answers until its next command, which needs a leader. So it takes
    /// part, and can become that leader.
    async fn recover_region(
        &self,
        group: &GroupReport,
        listed: &[String],
    ) -> Result<(), PlacementError> {
        let mut lost = [listed, &self.stopped_in(group)].concat();
        loop {
            match self.placing.host.recover(&group.name, lost.clone()).await {
                Err(PlacementError::Member(node, _))
                    if lost.contains(&node) && !listed.contains(&node) =>
                {
                    lost.retain(|it| *it != node)
                }
                result => return result,
            }
        }
    }

    /// Recovers each placed region that has no leader, and compares the ranges of all regions.
    ///
    /// Keys without a replica stay unavailable. With `may_empty`, they begin again without data.
    pub(super) async fn recover_regions(
        &self,
        lost: &[u64],
        may_empty: bool,
    ) -> Result<Recovered, Failure> {
        let (host, mut result) = (&self.placing.host, Recovered::default());
        let mut dead = Vec::new();
        for group in host
            .report()
            .await?
            .groups
            .into_iter()
            .filter(|it| it.leader.is_none())
        {
            let listed: Vec<String> = lost.iter().map(u64::to_string).collect();
            match self.recover_region(&group, &listed).await {
                Ok(()) => result.recovered += 1,
                Err(PlacementError::NoData(name)) => dead.push(name),
                // The region can elect a leader, or waits for its parent.
                Err(PlacementError::Group(..)) => {}
                Err(error) => return Err(error.into()),
            }
        }
        result.without_replica = dead.len();
        for name in dead.iter().filter(|_| may_empty) {
            drop(host.delete(name).await);
            self.change_routes(|it| drop(it.placed.remove(name)));
        }
        let mut regions = placed_ranges(host, if may_empty { &[] } else { &dead }).await?;
        end_overlaps(&mut regions).await?;
        // Otherwise the regions on all nodes still have these keys.
        if self.state.is_vacated()? {
            for range in gaps_between(regions.iter().map(|it| &it.0)) {
                let show = |key: &Vec<u8>| String::from_utf8_lossy(key).into_owned();
                let (start, end) = (show(&range.start), range.end.as_ref().map(show));
                tracing::error!(
                    start,
                    end,
                    is_emptied = may_empty,
                    "no replica has these keys; see `cli recover --help`"
                );
                result.lost.push((start, end));
                result.lost_base64.push((
                    BASE64.encode(&range.start),
                    range.end.as_ref().map(|it| BASE64.encode(it)),
                ));
                if may_empty {
                    begin_empty(host, self.policy()?, range).await?;
                }
            }
        }
        Ok(result)
    }
}

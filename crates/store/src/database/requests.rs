//! The requests of clients: reads and writes of keys.
//!
//! Owns the timeout of requests, and decides which error a client receives. `almadia-host` sends
//! each request to the leader of the region.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use almadia_host::{Bytes, DiskStateMachine as _, OnDisk, PlacementError, WriteError};
use tokio::runtime::Handle;
use tokio::time::{Instant, timeout, timeout_at};

use super::routes::{Group, PlacedGroup, SharedGroup};
use super::{Database, Route};
use crate::command::{Command, Outcome, Session, Write};
use crate::keys::{Consistency, Pair, ServiceError, check_writes, invalid};
use crate::kv::CLOSED;
use crate::metrics::Region;
use crate::region::{KeyRange, RegionId};
use crate::state::{Answer, Question, RegionMachine};

/// The timeout for a request. After this time, the client receives an error.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum time before a failed request is tried again. A signal that regions have changed
/// causes an earlier attempt.
const PAUSE: Duration = Duration::from_millis(50);
/// A scan ends as soon as its pairs have at least this total size, in bytes.
const MAX_SCAN: usize = 4 << 20;

/// The error for a batch whose keys belong to several regions.
const SPREAD: &str =
    "all keys of a batch must be in one region; `cluster.status` shows the keys of each region";

/// The result of one read. An error is the reason to try again.
type Attempt = Result<Option<Answer>, String>;

impl Database {
    /// Changes keys of one region. Carries out either all writes or none of them.
    pub(crate) async fn write(
        &self,
        session: Option<Session>,
        writes: Vec<Write>,
    ) -> Result<Outcome, ServiceError> {
        check_writes(&writes)?;
        let keys: Vec<Vec<u8>> = writes.iter().map(|write| write.key().to_vec()).collect();
        let first = keys.first().cloned().unwrap_or_default();
        let are_in = |range: &KeyRange| keys.iter().all(|key| range.contains(key));
        // A numbered write may have been applied before a split, so the region has to look for it.
        if let Some(route) = self.route_of(&first)
            && session.is_none()
            && !are_in(&route.range)
        {
            return Err(invalid(SPREAD));
        }
        // Deleting keys is the way out of a full disk.
        if !writes.iter().all(is_deletion) {
            self.check_space()?;
        }
        let is_swap = |write: &&Write| matches!(write, Write::Cas { .. });
        let swaps: Vec<Write> = writes.iter().filter(is_swap).cloned().collect();
        let command = Command::Write { session, writes }.encode();
        let outcome = self.send(&first, are_in, command.into()).await?;
        let Outcome::UnequalLarge { key } = outcome else {
            return Ok(outcome);
        };
        let current = self.get(&key, Consistency::Linearizable).await?;
        let is_expected = |write: &Write| matches!(write, Write::Cas { key: of, expected, .. } if *of == key && *expected == current);
        Ok(match swaps.iter().any(is_expected) {
            // This value would not explain why the writes were not done.
            true => Outcome::UnequalLarge { key },
            false => Outcome::Unequal { key, current },
        })
    }

    pub(crate) async fn get(
        &self,
        key: &[u8],
        consistency: Consistency,
    ) -> Result<Option<Vec<u8>>, ServiceError> {
        let answer = self
            .read(key, consistency, &Question::Get(key.to_vec().into()))
            .await?;
        Ok(answer.value.map(serde_bytes::ByteBuf::into_vec))
    }

    /// Returns at most `limit` pairs of a range in order, and the key at which the next scan has to
    /// continue.
    pub(crate) async fn scan(
        self: &Arc<Self>,
        start: Vec<u8>,
        end: Option<Vec<u8>>,
        limit: usize,
        consistency: Consistency,
    ) -> Result<(Vec<Pair>, Option<Vec<u8>>), ServiceError> {
        let range = KeyRange { start, end };
        let (database, runtime) = (Arc::clone(self), Handle::current());
        // A scan can take longer than the other requests of this thread may wait.
        let scan = move || runtime.block_on(database.scan_here(range, limit, consistency));
        tokio::task::spawn_blocking(scan)
            .await
            .map_err(io::Error::other)?
    }

    /// Returns the regions on this node.
    pub(crate) fn region_metrics(&self) -> Vec<Region> {
        let routes = self.routes();
        let regions = routes.values().filter_map(|route| {
            self.status_of(route).map(|status| Region {
                id: route.id.0,
                committed: status.committed,
                applied: status.last_applied,
                is_leader: status.is_leader,
                is_idle: status.is_idle,
            })
        });
        regions.collect()
    }

    /// Sends a command to the region that contains `key`, and returns the outcome. If a split has
    /// changed the region, tries again with the new one. `fits` returns whether a region with this
    /// range can carry out the command.
    pub(super) async fn send(
        &self,
        key: &[u8],
        fits: impl Fn(&KeyRange) -> bool,
        command: Bytes,
    ) -> Result<Outcome, ServiceError> {
        self.check_membership()?;
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        loop {
            let reason = match self.route_of(key) {
                None => "this node has not received the region of this key yet".to_owned(),
                Some(route) if route.shared().is_some_and(|it| !it.has_leader()) => {
                    no_leader(&route)
                }
                Some(route) => {
                    tracing::Span::current().record("region", route.id.0);
                    let left = deadline.saturating_duration_since(Instant::now());
                    match timeout_at(deadline, route.write_within(left, command.clone())).await {
                        Ok(Ok(Outcome::OutsideOfRegion)) if !fits(&route.range) => {
                            return Err(invalid(SPREAD));
                        }
                        Ok(Ok(Outcome::OutsideOfRegion)) => "the region was split".to_owned(),
                        Ok(Ok(Outcome::Held)) => {
                            "a backup is starting, or the region is being placed".to_owned()
                        }
                        Ok(Ok(outcome)) => return Ok(outcome),
                        Ok(Err(error)) if error != WriteError::TimedOut => {
                            return Err(self.write_failed(error));
                        }
                        Ok(Err(_)) | Err(_) => {
                            let reason = match self.state.is_closed() {
                                true => CLOSED.to_owned(),
                                false => "the other nodes have not answered".to_owned(),
                            };
                            return Err(ServiceError::OutcomeUnknown(reason));
                        }
                    }
                }
            };
            self.pause(deadline, reason).await?;
        }
    }

    pub(super) fn check_space(&self) -> Result<(), ServiceError> {
        match self.disk.why_full() {
            Some(reason) => Err(ServiceError::Full(format!("{reason}, or delete keys"))),
            None => Ok(()),
        }
    }

    fn check_membership(&self) -> Result<(), ServiceError> {
        match self.placing.is_removed.load(Ordering::Relaxed) {
            true => Err(ServiceError::Unavailable(
                "this node was removed; ask another one".to_owned(),
            )),
            false => Ok(()),
        }
    }

    pub(super) fn write_failed(&self, error: WriteError) -> ServiceError {
        if matches!(error, WriteError::DiskFull) {
            ServiceError::Full(self.disk.describe())
        } else if matches!(error, WriteError::NoSuchMember | WriteError::AlreadyMember) {
            invalid(&error.to_string())
        } else if error == WriteError::MayFormCluster {
            invalid(
                "a node would form a second cluster if it lost its directory, because its `--peers` name no other node; restart it with `--join` first",
            )
        } else if error == WriteError::TooFewHosts {
            invalid(
                "fewer nodes than replicas would remain; add a node first, or restart one with fewer `--replicas`",
            )
        } else if error.may_be_applied() {
            ServiceError::OutcomeUnknown(error.to_string())
        } else {
            ServiceError::Unavailable(error.to_string())
        }
    }

    async fn scan_here(
        &self,
        mut range: KeyRange,
        limit: usize,
        consistency: Consistency,
    ) -> Result<(Vec<Pair>, Option<Vec<u8>>), ServiceError> {
        let (mut found, mut bytes): (Vec<Pair>, usize) = (Vec::new(), 0);
        loop {
            let question = Question::Scan {
                range: range.clone(),
                limit: limit - found.len(),
                max_bytes: MAX_SCAN - bytes,
            };
            let Answer {
                pairs: part, next, ..
            } = self.read(&range.start, consistency, &question).await?;
            let sizes = part.iter().map(|(key, value)| key.len() + value.len());
            bytes += sizes.sum::<usize>();
            found.extend(
                part.into_iter()
                    .map(|(key, value)| (key.into_vec(), value.into_vec())),
            );
            match next {
                Some(next) if found.len() < limit && bytes < MAX_SCAN => range.start = next,
                next => return Ok((found, next)),
            }
        }
    }

    /// Asks the region that contains this key. Tries again until the region can be read, or until
    /// the timeout.
    async fn read(
        &self,
        key: &[u8],
        consistency: Consistency,
        question: &Question,
    ) -> Result<Answer, ServiceError> {
        self.check_membership()?;
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        loop {
            let reason = match self.route_of(key) {
                None => "this node has not received the region of this key yet".to_owned(),
                Some(route) => {
                    tracing::Span::current().record("region", route.id.0);
                    let read = match &route.group {
                        Group::Shared(group) => {
                            timeout_at(
                                deadline,
                                self.read_shared(route.id, group, consistency, question),
                            )
                            .await
                        }
                        Group::Placed(group) => {
                            timeout_at(
                                deadline,
                                self.read_placed(route.id, group, consistency, question),
                            )
                            .await
                        }
                    };
                    match read.ok().transpose()? {
                        Some(Ok(Some(answer))) => return Ok(answer),
                        Some(Ok(None)) => {
                            "the region was split, or this node has not received it yet".to_owned()
                        }
                        Some(Err(reason)) => reason,
                        None if self.state.is_closed() => CLOSED.to_owned(),
                        None => no_leader(&route),
                    }
                }
            };
            self.pause(deadline, reason).await?;
        }
    }

    async fn read_shared(
        &self,
        id: RegionId,
        group: &SharedGroup,
        consistency: Consistency,
        question: &Question,
    ) -> Result<Attempt, ServiceError> {
        let read = |machine: &OnDisk<RegionMachine>| {
            // A new node begins with an empty first region, which is not the data of its cluster.
            let is_new = consistency == Consistency::Stale
                && id == RegionId::FIRST
                && machine.0.position()?.is_none();
            if is_new {
                Ok(None)
            } else {
                self.state.answer(id, question)
            }
        };
        let result = match consistency {
            Consistency::Linearizable => group.read_confirmed(read).await,
            Consistency::Lease => group.read(read).await,
            Consistency::Stale => group.read_stale(read),
        };
        match result.map_err(|error| ServiceError::Unavailable(error.to_string()))? {
            Ok(answer) => Ok(Ok(answer)),
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy => Ok(Err(error.to_string())),
            // After damage, another node can answer.
            Err(error) => Err(self.state.kv.damage().map_or_else(
                || error.into(),
                |it| ServiceError::Unavailable(it.to_string()),
            )),
        }
    }

    async fn read_placed(
        &self,
        id: RegionId,
        group: &PlacedGroup,
        consistency: Consistency,
        question: &Question,
    ) -> Result<Attempt, ServiceError> {
        if consistency == Consistency::Stale
            && let Some(file) = self.placing.files.get(group.id())
            && file.kv.damage().is_none()
            && let Ok(Some(answer)) = file.answer(id, question)
        {
            return Ok(Ok(Some(answer)));
        }
        let answer = match consistency {
            Consistency::Linearizable => group.query_confirmed(question.clone()).await,
            Consistency::Lease | Consistency::Stale => group.query(question.clone()).await,
        };
        match answer {
            Err(error @ PlacementError::Stopped) => {
                Err(ServiceError::Unavailable(error.to_string()))
            }
            Err(_) => Ok(Err(silent(id))),
            Ok(answer) => Ok(answer),
        }
    }

    /// Waits before the next attempt. If there is no time for another attempt before `deadline`,
    /// returns an error that contains `reason`.
    pub(super) async fn pause(
        &self,
        deadline: Instant,
        reason: String,
    ) -> Result<(), ServiceError> {
        if Instant::now() + PAUSE >= deadline {
            return Err(ServiceError::Unavailable(reason));
        }
        let mut changed = self.changed.subscribe();
        self.placing.missed.notify_one();
        drop(timeout(PAUSE, changed.changed()).await);
        Ok(())
    }
}

const fn is_deletion(write: &Write) -> bool {
    matches!(write, Write::Delete { .. } | Write::Cas { value: None, .. })
}

fn silent(id: RegionId) -> String {
    format!("region {id} does not answer; `cluster.status` shows its nodes")
}

/// Returns the reason why a region does not answer.
pub(super) fn no_leader(route: &Route) -> String {
    let Some(status) = route.shared().map(SharedGroup::status) else {
        return silent(route.id);
    };
    match (status.leader, status.no_leader) {
        (Some(_), _) => format!("the leader of region {} does not answer", route.id),
        (None, reason) => {
            let reason = reason.unwrap_or_else(|| "the reason is unknown".to_owned());
            format!("region {} has no leader: {reason}", route.id)
        }
    }
}

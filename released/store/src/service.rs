//! What clients want, brought to whom it concerns.
//!
//! Owns the way of a request: which region, who leads it, whether it may be tried again. Knows neither
//! HTTP nor a Raft node.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::Sender;
use std::time::Duration;

use almadia::{MembershipChange, NodeId};
use almadia_proto::Encode;
use almadia_store_front::disk::Disk;
use almadia_store_front::keys::{Consistency, Pair, ServiceError, check_writes, invalid};
use bytes::Bytes;
use parking_lot::RwLockReadGuard;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout, timeout_at};

use crate::command::{Command, Outcome, Session, Write};
use crate::data_dir::DataDir;
use crate::kv::Layers;
use crate::raft::{Input, Refusal, Reply, Request};
use crate::region::{KeyRange, RegionId};
use crate::routes::{Route, Routes};
use crate::state::{State, StateError, View};
use crate::transport::{Lost, PeerRequest, PeerResponse, Transport};

mod operating;

/// The regions end only while each node lacks at most this number of entries. Otherwise clients could not write until the last
/// node has caught up.
const MAX_BEHIND: u64 = 10_000;

/// The answer to [`PeerRequest::HasEnded`] if all regions of the node have ended, durably.
pub(crate) const HAS_ENDED: u64 = 1;
/// The answer to [`PeerRequest::HasEnded`] if the regions of the node have not ended yet, but the program of the first release
/// already refuses its directory.
pub(crate) const IS_PREPARED: u64 = 2;

/// For so long a request is tried.
const PATIENCE: Duration = Duration::from_secs(5);
/// For so long one attempt is waited for, where another one does no harm.
const ATTEMPT: Duration = Duration::from_millis(1_500);
/// After so long it is looked again whether anybody leads.
const PAUSE: Duration = Duration::from_millis(50);
/// The most bytes that a scan answers with, but for the last value.
const MAX_SCAN: usize = 4 << 20;

impl From<StateError> for ServiceError {
    fn from(error: StateError) -> Self {
        Self::State(io::Error::other(error))
    }
}

/// Brings requests to whom they concern.
pub struct Service {
    /// This node.
    pub me: NodeId,
    /// The regions here.
    pub routes: Arc<Routes>,
    /// The other nodes.
    pub transport: Arc<Transport>,
    /// The Raft thread.
    pub inputs: Sender<Input>,
    /// What is applied.
    pub state: Arc<State>,
    /// How much room is left.
    pub disk: Arc<Disk>,
    /// The directory of this node.
    pub directory: Arc<DataDir>,
    /// Whether all regions have ended here, durably.
    pub has_ended: AtomicBool,
}

/// What is wanted of whoever leads a region.
enum Wanted {
    Command(Bytes),
    Change(MembershipChange),
    Transfer(NodeId),
}

impl Wanted {
    fn here(&self) -> Request {
        match self {
            Self::Command(command) => Request::Propose(command.clone()),
            Self::Change(change) => Request::Change(change.clone()),
            Self::Transfer(to) => Request::Transfer(*to),
        }
    }

    fn elsewhere(&self, region: RegionId) -> PeerRequest {
        match self {
            Self::Command(command) => PeerRequest::Propose(region, command.to_vec()),
            Self::Change(change) => PeerRequest::Change(region, change.encode().to_vec()),
            Self::Transfer(to) => PeerRequest::Transfer(region, to.get()),
        }
    }
}

impl Service {
    /// Makes the program of the first release refuse the directory of this node. Returns whether that is durable, and whether the
    /// regions can end soon after they have begun to.
    pub(crate) async fn prepare_end(&self) -> bool {
        let routes = self.routes.all();
        let mut led = routes.values().filter(|it| it.leader == Some(self.me));
        let is_behind = |route: &Route| {
            let mut others = route.matched.iter().filter(|(id, _)| *id != self.me);
            others.any(|(_, at)| at.unwrap_or(0) + MAX_BEHIND < route.last)
        };
        if led.any(is_behind) || self.disk.why_full().is_some() {
            return false;
        }
        let directory = Arc::clone(&self.directory);
        let prepared = spawn_blocking(move || directory.prepare_end()).await;
        matches!(prepared, Ok(Ok(())))
    }

    /// Changes the data.
    ///
    /// # Errors
    ///
    /// If it was not done, or that is not known.
    pub async fn write(
        &self,
        session: Option<Session>,
        writes: Vec<Write>,
    ) -> Result<Outcome, ServiceError> {
        check_writes(&writes)?;
        let key = writes.first().map(|write| write.key().to_vec());
        let key = key.unwrap_or_default();
        if let Some(route) = self.routes.of(&key)
            && !writes.iter().all(|write| route.range.contains(write.key()))
        {
            return Err(invalid(
                "the keys of a batch belong to one region; `cluster.status` shows where regions end",
            ));
        }
        let may_repeat = session.is_some();
        let command = Command::Write { session, writes }.encode();
        let find = || self.routes.of(&key);
        self.have_done(find, &Wanted::Command(command.into()), may_repeat)
            .await
    }

    /// Reads a key.
    ///
    /// # Errors
    ///
    /// If nobody could be found who may answer.
    pub async fn get(
        &self,
        key: &[u8],
        consistency: Consistency,
    ) -> Result<Option<Vec<u8>>, ServiceError> {
        self.read(key, consistency, |view, _| view.get(key)).await
    }

    /// Reads the keys of a range, `limit` at most, and tells where to go on; each region as of one
    /// moment.
    ///
    /// # Errors
    ///
    /// If nobody could be found who may answer.
    pub async fn scan(
        &self,
        mut range: KeyRange,
        limit: usize,
        consistency: Consistency,
    ) -> Result<(Vec<Pair>, Option<Vec<u8>>), ServiceError> {
        let mut found: Vec<Pair> = Vec::new();
        let mut bytes = 0;
        loop {
            let left = limit - found.len();
            let start = range.start.clone();
            let (part, next) = self
                .read(&start, consistency, |view, here| {
                    let end = match (&range.end, &here.end) {
                        (Some(one), Some(other)) => Some(one.min(other).clone()),
                        (one, other) => one.as_ref().or(other.as_ref()).cloned(),
                    };
                    let part = KeyRange {
                        start: start.clone(),
                        end,
                    };
                    let scan = || view.scan(&part, left, MAX_SCAN - bytes);
                    let (pairs, is_more) = tokio::task::block_in_place(scan)?;
                    let next = if is_more {
                        pairs.last().map(|(key, _)| [key.as_slice(), &[0]].concat())
                    } else {
                        part.end.filter(|end| Some(end) != range.end.as_ref())
                    };
                    Ok((pairs, next))
                })
                .await?;
            bytes += part
                .iter()
                .map(|(key, value)| key.len() + value.len())
                .sum::<usize>();
            found.extend(part);
            match next {
                Some(next) if found.len() < limit && bytes < MAX_SCAN => range.start = next,
                next => return Ok((found, next)),
            }
        }
    }

    async fn read<T>(
        &self,
        key: &[u8],
        consistency: Consistency,
        look: impl Fn(&View<RwLockReadGuard<'_, Layers>>, &KeyRange) -> Result<T, StateError>,
    ) -> Result<T, ServiceError> {
        let deadline = Instant::now() + PATIENCE;
        loop {
            let why = match self.routes.of(key) {
                Some(route) => match self.barrier(route.region, consistency, deadline).await {
                    Ok(()) => {
                        let view = self.state.view();
                        let region = view.region(route.region)?;
                        match region.filter(|region| region.range.contains(key)) {
                            Some(region) => return Ok(look(&view, &region.range)?),
                            None => "the region has been divided".to_owned(),
                        }
                    }
                    Err(refusal) => refusal.to_string(),
                },
                None => "this node holds no region with the key (yet)".to_owned(),
            };
            self.pause(deadline, why).await?;
        }
    }

    /// Waits until what is applied here shows everything that was done before.
    async fn barrier(
        &self,
        region: RegionId,
        consistency: Consistency,
        deadline: Instant,
    ) -> Result<(), Refusal> {
        tracing::Span::current().record("region", region.0);
        let by_lease = match consistency {
            Consistency::Stale => return Ok(()),
            Consistency::Lease => true,
            Consistency::Linearizable => false,
        };
        let deadline = deadline.min(Instant::now() + ATTEMPT);
        let asked = self.ask_here(region, Request::Read { by_lease });
        match timeout_at(deadline, asked).await {
            Ok(result) => result.map(drop),
            Err(_) => Err(Refusal::NotNow("no leader has answered".to_owned())),
        }
    }

    async fn ask_here(&self, region: RegionId, request: Request) -> Result<Outcome, Refusal> {
        if let (Request::Propose(_), Some(why)) = (&request, self.disk.why_full()) {
            return Err(Refusal::Full(why));
        }
        let (reply, ended) = Reply::new();
        drop(self.inputs.send(Input::Request(region, request, reply)));
        ended.await.unwrap_or(Err(Refusal::Unknown))
    }

    /// Waits until it may be worth another attempt.
    async fn pause(&self, deadline: Instant, why: String) -> Result<(), ServiceError> {
        // Who holds no region gets none by waiting for a moment.
        if Instant::now() + PAUSE >= deadline || self.routes.all().is_empty() {
            return Err(ServiceError::Unavailable(why));
        }
        // Whether something has changed or not, it is looked again.
        drop(timeout(PAUSE, self.routes.changed()).await);
        Ok(())
    }

    /// Has whoever leads the region do something.
    async fn have_done(
        &self,
        find: impl Fn() -> Option<Route>,
        wanted: &Wanted,
        may_repeat: bool,
    ) -> Result<Outcome, ServiceError> {
        let deadline = Instant::now() + PATIENCE;
        let mut hint = None;
        let mut may_be_done = false;
        loop {
            let route = find();
            let leader = hint
                .take()
                .or_else(|| route.as_ref().and_then(|route| route.leader));
            let result = match (&route, leader) {
                (Some(route), Some(leader)) => {
                    let end = if may_repeat {
                        deadline.min(Instant::now() + ATTEMPT)
                    } else {
                        deadline
                    };
                    let asked = self.ask(route.region, leader, wanted);
                    timeout_at(end, asked)
                        .await
                        .unwrap_or(Err(Refusal::Unknown))
                }
                (Some(_), None) => Err(Refusal::NotLeader(None)),
                (None, _) => Err(Refusal::NoRegion),
            };
            let why = match result {
                Ok(Outcome::OutsideOfRegion) => "the region has been divided".to_owned(),
                // It is not known any more whether the attempt before was done.
                Ok(Outcome::UnknownClient) if may_be_done => {
                    return Err(ServiceError::OutcomeUnknown("it was long ago".to_owned()));
                }
                Ok(outcome) => return Ok(outcome),
                Err(Refusal::NotLeader(leader)) => {
                    hint = leader.and_then(NodeId::new);
                    "nobody is known to lead the region".to_owned()
                }
                Err(Refusal::Full(why)) if !may_be_done => return Err(ServiceError::Full(why)),
                Err(Refusal::Impossible(why)) => return Err(ServiceError::Invalid(why)),
                Err(Refusal::Unknown) => {
                    if !may_repeat {
                        return Err(ServiceError::OutcomeUnknown(
                            "its leader is gone".to_owned(),
                        ));
                    }
                    may_be_done = true;
                    Refusal::Unknown.to_string()
                }
                Err(refusal @ (Refusal::NotNow(_) | Refusal::NoRegion | Refusal::Full(_))) => {
                    refusal.to_string()
                }
            };
            let paused = self.pause(deadline, why.clone()).await;
            if may_be_done && paused.is_err() {
                return Err(ServiceError::OutcomeUnknown(why));
            }
            paused?;
        }
    }

    /// Has a region carry out a command.
    ///
    /// # Errors
    ///
    /// If it was not done, or that is not known.
    pub(crate) async fn command(
        &self,
        region: RegionId,
        command: Bytes,
    ) -> Result<Outcome, ServiceError> {
        let find = || self.routes.region(region);
        self.have_done(find, &Wanted::Command(command), false).await
    }

    async fn ask(
        &self,
        region: RegionId,
        leader: NodeId,
        wanted: &Wanted,
    ) -> Result<Outcome, Refusal> {
        tracing::Span::current().record("region", region.0);
        if leader == self.me {
            return self.ask_here(region, wanted.here()).await;
        }
        match self
            .transport
            .request(leader, wanted.elsewhere(region))
            .await
        {
            Ok(PeerResponse::Ended(result)) => result,
            Err(error @ Lost::BeforeItWasAsked) => Err(Refusal::NotNow(error.to_string())),
            Ok(PeerResponse::Have(_) | PeerResponse::Refused(_)) | Err(Lost::BeforeItAnswered) => {
                Err(Refusal::Unknown)
            }
        }
    }

    /// Does what a peer wants of this node.
    pub async fn serve(&self, request: PeerRequest) -> PeerResponse {
        let (region, request) = match request {
            PeerRequest::Propose(region, command) => (region, Request::Propose(command.into())),
            PeerRequest::Change(region, change) => {
                match almadia_proto::decode_conf_change_v2(&change.into()) {
                    Ok(change) => (region, Request::Change(change)),
                    Err(error) => return PeerResponse::Refused(error.to_string()),
                }
            }
            PeerRequest::Transfer(region, to) => match NodeId::new(to) {
                Some(to) => (region, Request::Transfer(to)),
                None => return PeerResponse::Refused("there is no node 0".to_owned()),
            },
            PeerRequest::HasEnded => {
                return PeerResponse::Have(match self.has_ended.load(Ordering::Relaxed) {
                    true => HAS_ENDED,
                    false if self.prepare_end().await => IS_PREPARED,
                    false => 0,
                });
            }
            PeerRequest::Offer(_) | PeerRequest::Chunk(..) | PeerRequest::Deliver(..) => {
                return PeerResponse::Refused("that is no request of a client".to_owned());
            }
        };
        PeerResponse::Ended(self.ask_here(region, request).await)
    }
}

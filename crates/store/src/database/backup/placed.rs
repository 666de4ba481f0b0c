//! Backups of placed regions, which no node has completely.
//!
//! When all regions refuse writes, the backup *pins* each of them. A pinned region accepts writes again, but keeps the values that they
//! replace. These are replicated, so the backup continues when regions move or split, or get other leaders.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, Cursor, Read};
use std::sync::Arc;
use std::time::Duration;

use almadia_store_front::keys::ServiceError;
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::{Backups, IDLE, write_to_all};
use crate::command::{Command, Message, PlacedCommand};
use crate::database::placed::describe;
use crate::database::requests::PATIENCE;
use crate::database::routes::PlacedGroup;
use crate::database::{Database, LOOK, MAX_HOLD, Routes};
use crate::region::{Region, RegionId, gaps};
use crate::state::{Answer, Bounds, Question, content_bounds, head_of, write_pair};

/// The time limit for the next records of a region, which may have to elect a leader first.
const FETCH: Duration = Duration::from_secs(20);

/// The content of a backup. Reading it blocks the thread, and dropping it releases the regions.
pub(super) struct Pinned {
    id: u64,
    routes: Routes,
    left: VecDeque<(PlacedGroup, Bounds)>,
    piece: Cursor<Vec<u8>>,
    runtime: Handle,
}

async fn fetch(group: &PlacedGroup, question: Question) -> io::Result<Answer> {
    let deadline = Instant::now() + FETCH;
    loop {
        match group
            .query(question.clone())
            .await
            .map_err(|it| it.to_string())
            .flatten()
        {
            Ok(answer) => {
                return answer.ok_or_else(|| {
                    io::Error::other("the cluster has dropped this backup; start a new one")
                });
            }
            Err(error) if Instant::now() > deadline => {
                return Err(io::Error::other(format!(
                    "region {}: {error}",
                    group.name()
                )));
            }
            Err(_) => sleep(LOOK).await,
        }
    }
}

impl Read for Pinned {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.piece.position() == self.piece.get_ref().len() as u64
            && let Some((group, bounds)) = self.left.front_mut()
        {
            let answer = self
                .runtime
                .block_on(fetch(group, Question::Pinned(self.id, bounds.clone())))?;
            self.piece = Cursor::default();
            answer
                .pairs
                .iter()
                .for_each(|(key, value)| write_pair(self.piece.get_mut(), key, value));
            match answer.next {
                Some(next) => bounds.0 = next,
                None => drop(self.left.pop_front()),
            }
        }
        self.piece.read(buffer)
    }
}

impl Drop for Pinned {
    fn drop(&mut self) {
        let (routes, command) = (
            std::mem::take(&mut self.routes),
            Command::Placed(PlacedCommand::Unpin(self.id)),
        );
        // If this fails, `end_abandoned_backups` does it.
        self.runtime
            .spawn(async move { write_to_all(&routes, &command).await });
    }
}

impl Backups {
    pub(in crate::database) fn hear_of(&self, ids: Vec<u64>) {
        self.heard
            .lock()
            .extend(ids.into_iter().map(|id| (id, Instant::now())));
    }

    fn silence_of(&self, id: u64) -> Duration {
        self.heard
            .lock()
            .entry(id)
            .or_insert_with(Instant::now)
            .elapsed()
    }
}

async fn describe_all(routes: &Routes) -> Result<BTreeMap<RegionId, Region>, ServiceError> {
    let groups = routes
        .values()
        .filter_map(|it| Some((it.id, it.placed()?.clone())));
    let calls: JoinSet<_> = groups
        .map(|(id, group)| async move {
            let region = describe(&group).await.ok().flatten();
            region
                .map(|it| (id, it))
                .ok_or_else(|| ServiceError::Unavailable(format!("region {id} does not answer")))
        })
        .collect();
    calls.join_all().await.into_iter().collect()
}

impl Database {
    /// Waits until all regions are placed. Returns false if none of them gets placed.
    pub(super) async fn is_any_placed(&self) -> Result<bool, ServiceError> {
        let deadline = Instant::now() + PATIENCE;
        while self.routes().values().any(|it| it.shared().is_some()) {
            if let Err(error) = self
                .pause(
                    deadline,
                    "the cluster is still turning placement on".to_owned(),
                )
                .await
            {
                return if self.state.regions()?.values().any(Region::is_sealed) {
                    Err(error)
                } else {
                    Ok(false)
                };
            }
        }
        Ok(true)
    }

    pub(super) async fn pin_all(&self, id: u64) -> Result<Pinned, ServiceError> {
        // The other regions must not refuse writes for a backup that cannot succeed.
        describe_all(&self.routes()).await?;
        let mut backup = Pinned {
            id,
            routes: Routes::new(),
            left: VecDeque::new(),
            piece: Cursor::default(),
            runtime: Handle::current(),
        };
        let (end, mut regions) = (Instant::now() + MAX_HOLD, BTreeMap::new());
        // A held region cannot split, so each round finds fewer new ones.
        loop {
            let mut new = Routes::clone(&self.routes());
            new.retain(|_, it| !regions.contains_key(&it.id));
            backup.routes.extend(new.clone());
            if write_to_all(&new, &Command::Hold(id)).await? {
                regions.extend(describe_all(&new).await?);
            } else {
                write_to_all(&backup.routes, &Command::Release(id)).await?;
                regions.clear();
                sleep(Duration::from_millis(rand::random_range(0..100))).await;
            }
            if gaps(&regions).is_empty() {
                break;
            }
            self.pause(
                end,
                "another backup is starting, or a region does not answer".to_owned(),
            )
            .await?;
        }
        if !write_to_all(&backup.routes, &Command::Placed(PlacedCommand::Pin(id))).await? {
            return Err(ServiceError::Unavailable(
                "the node could not pause all regions at the same time".to_owned(),
            ));
        }
        for (id, group, region) in backup
            .routes
            .values()
            .filter_map(|it| Some((it.id, it.placed()?, regions.get(&it.id)?)))
        {
            backup.piece.get_mut().extend(head_of(id, region));
            backup
                .left
                .extend(content_bounds(id, &region.range).map(|it| (group.clone(), it)));
        }
        Ok(backup)
    }

    /// Keeps the backups of this node alive, and releases the regions from those of failed nodes.
    pub(in crate::database) async fn end_abandoned_backups(self: &Arc<Self>) {
        let mut told = Instant::now();
        loop {
            sleep(2 * LOOK).await;
            let own: Vec<u64> = self.backups.own.lock().keys().copied().collect();
            if !own.is_empty() && told.elapsed() > IDLE / 8 {
                told = Instant::now();
                self.tell(Message::Backups(own)).await;
            }
            let mut abandoned: BTreeMap<u64, Routes> = BTreeMap::new();
            for (start, route) in self.routes().iter() {
                let Some(file) = route
                    .placed()
                    .and_then(|it| self.placing.files.get(it.id()))
                else {
                    continue;
                };
                let holder = file
                    .region(route.id)
                    .ok()
                    .flatten()
                    .and_then(|it| it.held_by);
                let pins = file
                    .ledger(route.id)
                    .ok()
                    .flatten()
                    .into_iter()
                    .flat_map(|it| it.pins);
                let limits = holder
                    .map(|id| (id, MAX_HOLD))
                    .into_iter()
                    .chain(pins.map(|it| (it.0, IDLE)));
                for (id, _) in limits.filter(|&(id, limit)| self.backups.silence_of(id) > limit) {
                    abandoned
                        .entry(id)
                        .or_default()
                        .insert(start.clone(), Arc::clone(route));
                }
            }
            for (id, routes) in abandoned {
                // This replica may be behind, and still show the hold of a backup that is being read.
                let command = if self.backups.silence_of(id) > IDLE {
                    Command::Placed(PlacedCommand::Unpin(id))
                } else {
                    Command::Release(id)
                };
                drop(write_to_all(&routes, &command).await);
            }
            self.backups
                .heard
                .lock()
                .retain(|_, it| it.elapsed() < 2 * IDLE);
        }
    }
}

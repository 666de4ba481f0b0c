//! Ends the holds of abandoned backups.
//!
//! A node of an earlier release makes all regions refuse writes while it begins a backup, and lets
//! placed ones keep their old values. If it fails, the other nodes have to undo this.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::backup::IDLE;
use super::requests::REQUEST_TIMEOUT;
use super::{Database, LOOK};
use crate::command::{Command, PlacedCommand};
use crate::region::{Region, RegionId};

/// The maximum time for which a backup may make a region refuse writes.
const MAX_HOLD: Duration = Duration::from_secs(5);

/// The last sign of life of each backup of placed regions.
#[derive(Default)]
pub(super) struct Holders(Mutex<HashMap<u64, Instant>>);

impl Holders {
    pub(super) fn hear_of(&self, ids: Vec<u64>) {
        let now = Instant::now();
        self.0.lock().extend(ids.into_iter().map(|id| (id, now)));
    }

    fn silence_of(&self, id: u64) -> Duration {
        let mut heard = self.0.lock();
        heard.entry(id).or_insert_with(Instant::now).elapsed()
    }
}

impl Database {
    /// Lets regions accept writes again if a backup has made them refuse writes for longer than
    /// [`MAX_HOLD`]. `held` contains the id of each backup that makes regions refuse writes, and
    /// the time at which this node first noticed the backup.
    pub(super) async fn release_old_holds(
        &self,
        regions: &BTreeMap<RegionId, Region>,
        held: &mut BTreeMap<u64, Instant>,
    ) {
        let holders: Vec<(RegionId, u64)> = regions
            .iter()
            .filter(|it| !it.1.is_sealed())
            .filter_map(|(id, region)| Some((*id, region.held_by?)))
            .collect();
        held.retain(|backup, _| holders.iter().any(|(_, holder)| holder == backup));
        for (id, backup) in holders {
            let since = *held.entry(backup).or_insert_with(Instant::now);
            let group = self.groups.lock().get(&id).cloned();
            if let Some(group) = group.filter(|_| since.elapsed() > MAX_HOLD) {
                let released = group.write(Command::Release(backup).encode());
                drop(timeout(REQUEST_TIMEOUT, released).await);
            }
        }
    }

    /// Returns the backups that hold a placed region or read its old values, each with the silence
    /// after which it is abandoned.
    fn backups_of(&self, group: u64, region: RegionId) -> Option<Vec<(u64, Duration)>> {
        let file = self.placing.files.get(group)?;
        let holder = file.region(region).ok()??.held_by.map(|id| (id, MAX_HOLD));
        let pins = file.ledger(region).ok()??.pins.into_iter();
        Some(pins.map(|it| (it.0, IDLE)).chain(holder).collect())
    }

    /// Releases the placed regions from the backups of failed nodes.
    pub(super) async fn end_abandoned_backups(&self) {
        loop {
            sleep(2 * LOOK).await;
            let mut writes = JoinSet::new();
            for route in self.routes().values() {
                let backups = route
                    .placed()
                    .and_then(|it| self.backups_of(it.id(), route.id));
                for (id, limit) in backups.unwrap_or_default() {
                    // This replica may be behind, and still show the hold of a backup that is being
                    // read.
                    let command = match self.holders.silence_of(id) {
                        silence if silence > IDLE => PlacedCommand::Unpin(id).encode(),
                        silence if silence > limit => Command::Release(id).encode(),
                        _ => continue,
                    };
                    let route = route.clone();
                    writes.spawn(async move {
                        drop(timeout(REQUEST_TIMEOUT, route.write(command)).await)
                    });
                }
            }
            writes.join_all().await;
            let mut heard = self.holders.0.lock();
            heard.retain(|_, it| it.elapsed() < 2 * IDLE);
        }
    }
}

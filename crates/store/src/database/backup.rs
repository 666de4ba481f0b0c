//! Backups of all regions, while the cluster works.
//!
//! Owns the backups. A backup contains all regions as they were at the same moment. For that, all regions refuse writes until
//! this node has a view of them, which takes a few milliseconds. The data are read from this view afterwards.

mod placed;

use std::collections::{BTreeMap, HashMap};
use std::io::Read;
use std::sync::Arc;
use std::time::Duration;

use almadia_store_front::keys::{ServiceError, invalid};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::requests::PATIENCE;
use super::{Database, MAX_HOLD, Routes};
use crate::command::{Command, Outcome};
use crate::region::{Region, RegionId, gaps};
use crate::state::Export;

/// The size of the parts in which a backup is read, in bytes.
const PART_BYTES: u64 = 1 << 20;
/// If no part of a backup is read for this time, the backup is dropped.
const IDLE: Duration = Duration::from_secs(120);
/// The maximum number of backups that can exist on a node at the same time.
const MAX_BACKUPS: usize = 4;

/// The backups that are being read.
#[derive(Default)]
pub(super) struct Backups {
    own: Mutex<HashMap<u64, Arc<Mutex<Backup>>>>,
    /// The last sign of life of each backup of placed regions, on any node.
    heard: Mutex<HashMap<u64, Instant>>,
}

struct Backup {
    content: Box<dyn Read + Send>,
    /// The number and the data of the last part that was read. This part can be requested again.
    last: (u64, Vec<u8>),
    /// The CRC-32 of all parts up to the last one.
    checksum: crc32fast::Hasher,
    used: Instant,
}

impl Backups {
    /// Returns the number of backups. Before that, drops each backup from which no part was read for the time [`IDLE`].
    pub(super) fn count(&self) -> usize {
        let mut backups = self.own.lock();
        // A backup that is locked is being read.
        let is_used = |it: &Mutex<Backup>| it.try_lock().is_none_or(|it| it.used.elapsed() < IDLE);
        backups.retain(|_, it| is_used(it));
        backups.len()
    }

    /// Drops all backups, so that the database can be opened again after an error. This would be impossible while a backup still
    /// has a view of the database.
    pub(super) fn clear(&self) {
        self.own.lock().clear();
    }
}

/// Writes a command to all regions at the same time. Returns false if another backup holds one of them.
async fn write_to_all(routes: &Routes, command: &Command) -> Result<bool, ServiceError> {
    let mut writes = JoinSet::new();
    for route in routes.values() {
        let (route, command) = (Arc::clone(route), command.encode());
        writes.spawn(async move {
            let reason = match timeout(PATIENCE, route.write(command)).await {
                Ok(Ok(outcome @ (Outcome::Done | Outcome::Held))) => {
                    return Ok(outcome == Outcome::Done);
                }
                Ok(Ok(_)) => {
                    let reason = "a node has an older version; update all nodes first";
                    return Err(invalid(reason));
                }
                Ok(Err(error)) => error.to_string(),
                Err(_) => format!("region {} does not answer", route.id),
            };
            Err(ServiceError::Unavailable(reason))
        });
    }
    let written: Result<Vec<bool>, _> = writes.join_all().await.into_iter().collect();
    Ok(written?.into_iter().all(|is_done| is_done))
}

impl Database {
    /// Begins a backup of all regions, and returns its id.
    /// Fails if a region has no leader, or if there are already too many backups.
    pub(crate) async fn begin_backup(&self) -> Result<u64, ServiceError> {
        if self.backups.count() >= MAX_BACKUPS {
            let reason = format!(
                "other backups are running; abandoned ones end after {} seconds",
                IDLE.as_secs()
            );
            return Err(ServiceError::Unavailable(reason));
        }
        let id = rand::random::<u64>() >> 11;
        let content: Box<dyn Read + Send> =
            match self.has_placement() && self.is_any_placed().await? {
                true => Box::new(self.pin_all(id).await?),
                false => Box::new(self.view_all(id).await?),
            };
        let backup = Backup {
            content,
            last: (0, Vec::new()),
            checksum: crc32fast::Hasher::new(),
            used: Instant::now(),
        };
        self.backups
            .own
            .lock()
            .insert(id, Arc::new(Mutex::new(backup)));
        Ok(id)
    }

    async fn view_all(&self, id: u64) -> Result<Export, ServiceError> {
        let start = Instant::now();
        let content = self.copy_all(id).await;
        let elapsed = start.elapsed();
        // This also happens after an error, to release the regions that were held. If it fails, `release_old_holds` does it.
        drop(write_to_all(&self.routes(), &Command::Release(id)).await);
        let content = content.map_err(|error| self.name_damage(error))?;
        if elapsed > MAX_HOLD {
            let reason = "the node could not pause all regions at the same time".to_owned();
            return Err(ServiceError::Unavailable(reason));
        }
        Ok(content)
    }

    /// Makes all regions refuse writes, and then returns a view of their data. The view contains every write that was
    /// acknowledged before the regions refused writes.
    async fn copy_all(&self, id: u64) -> Result<Export, ServiceError> {
        let end = Instant::now() + MAX_HOLD;
        loop {
            let routes = self.routes();
            let regions = self.state.regions()?;
            let is_other = |region: &Region| region.held_by.is_some_and(|holder| holder != id);
            let reason = if regions.values().any(is_other) {
                "another backup is starting"
            } else if regions.len() != routes.len() || !gaps(&regions).is_empty() {
                "this node has not received all regions yet"
            } else {
                let held = write_to_all(&routes, &Command::Hold(id)).await;
                let regions = self.state.regions()?;
                let is_held = |region: &Region| region.held_by == Some(id);
                if held? && regions.values().all(is_held) && gaps(&regions).is_empty() {
                    return Ok(self.state.export()?);
                }
                // If another backup holds the other regions, one of the two has to go first.
                drop(write_to_all(&routes, &Command::Release(id)).await);
                sleep(Duration::from_millis(rand::random_range(0..100))).await;
                "another backup is starting, or a region was split"
            };
            self.pause(end, reason.to_owned()).await?;
        }
    }

    /// Returns the part of a backup with this number. The first part has the number 1, and the parts must be read in order. After
    /// the last part, this returns empty parts. Also returns the CRC-32 of all parts up to this one.
    /// Fails if there is no such backup, or if this part is neither the next one nor the one that was read last.
    pub(crate) async fn backup_part(
        &self,
        id: u64,
        part: u64,
    ) -> Result<(Vec<u8>, u32), ServiceError> {
        let backup = self.backups.own.lock().get(&id).cloned();
        let gone = || {
            invalid(
                "this backup does not exist any more, because it was abandoned or the node was restarted; start a new backup",
            )
        };
        let backup = backup.ok_or_else(gone)?;
        let read = move || {
            let mut backup = backup.lock();
            let Backup {
                content,
                last: (number, data),
                checksum,
                used,
            } = &mut *backup;
            *used = Instant::now();
            if part == *number + 1 {
                data.clear();
                content.take(PART_BYTES).read_to_end(data)?;
                checksum.update(data);
                *number = part;
            }
            match part == *number && part > 0 {
                true => Ok((data.clone(), checksum.clone().finalize())),
                false => Err(invalid("read the parts of a backup in order")),
            }
        };
        let read = tokio::task::spawn_blocking(read).await;
        let read = read
            .map_err(|error| std::io::Error::other(error).into())
            .and_then(|it| it);
        if matches!(read, Err(ServiceError::State(_))) {
            // Another attempt would continue in the middle of the part.
            self.end_backup(id);
        }
        read.map_err(|error| self.name_damage(error))
    }

    /// After damage, the database only reports that an earlier read has failed.
    fn name_damage(&self, error: ServiceError) -> ServiceError {
        let damage = self
            .state
            .kv
            .damage()
            .filter(|_| matches!(error, ServiceError::State(_)));
        damage.map_or(error, |it| std::io::Error::other(it).into())
    }

    /// Drops a backup, because it is complete or no longer needed.
    pub(crate) fn end_backup(&self, id: u64) {
        self.backups.own.lock().remove(&id);
    }

    /// Lets regions accept writes again if a backup has made them refuse writes for longer than [`MAX_HOLD`]. `held` contains the
    /// id of each backup that makes regions refuse writes, and the time at which this node first noticed the backup.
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
                drop(timeout(PATIENCE, released).await);
            }
        }
    }
}

//! Ends the holds in stored data.
//!
//! The formats 3 and 4 can contain a region that refuses writes for a backup, or a placed one that
//! keeps its old values for it. No node makes such backups, so all of them are abandoned.

use std::collections::BTreeMap;

use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::requests::REQUEST_TIMEOUT;
use super::{Database, LOOK};
use crate::command::{Command, PlacedCommand};
use crate::region::{Region, RegionId};

impl Database {
    /// Lets the regions on all nodes accept writes again.
    pub(super) async fn release_holds(&self, regions: &BTreeMap<RegionId, Region>) {
        for (id, region) in regions.iter().filter(|it| !it.1.is_sealed()) {
            let group = self.groups.lock().get(id).cloned();
            if let Some((group, backup)) = group.zip(region.held_by) {
                let released = group.write(Command::Release(backup).encode());
                drop(timeout(REQUEST_TIMEOUT, released).await);
            }
        }
    }

    /// Returns the commands that end the hold of a placed region, and drop its old values.
    fn releases(&self, group: u64, region: RegionId) -> Option<Vec<Command>> {
        let file = self.placing.files.get(group)?;
        let holder = file.region(region).ok()??.held_by;
        let pins = file.ledger(region).ok()??.pins.into_iter();
        let unpins = pins.map(|it| Command::Placed(PlacedCommand::Unpin(it.0)));
        Some(unpins.chain(holder.map(Command::Release)).collect())
    }

    /// Releases the placed regions.
    pub(super) async fn end_abandoned_backups(&self) {
        loop {
            sleep(2 * LOOK).await;
            let mut writes = JoinSet::new();
            for route in self.routes().values() {
                let releases = route
                    .placed()
                    .and_then(|it| self.releases(it.id(), route.id));
                for command in releases.unwrap_or_default() {
                    let (route, command) = (route.clone(), command.encode());
                    writes.spawn(async move {
                        drop(timeout(REQUEST_TIMEOUT, route.write(command)).await)
                    });
                }
            }
            writes.join_all().await;
        }
    }
}

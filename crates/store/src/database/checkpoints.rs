//! When a node writes the changes from its memory into its files.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::Database;
use super::upkeep::{Chore, on_each};
use crate::kv::Kv;
use crate::state::State;

/// After this time, changes that are only in memory and in the log are written into the database
/// file.
const CHECKPOINT: Duration = Duration::from_secs(10);
/// If the changes in memory take more than this number of bytes, they are written before
/// [`CHECKPOINT`] has passed.
const MAX_UNWRITTEN_BYTES: usize = 32 << 20;
/// If the next checkpoint could need more than 1 / `DISK_PART` of the free disk space, it begins
/// early, before [`CHECKPOINT`] has passed. A checkpoint writes the changes from memory into the
/// database file. If more changes collected first, the disk could have too little space for that.
/// After a checkpoint that failed for lack of space, this rule does not apply to the next one.
const DISK_PART: u64 = 4;

impl Database {
    /// Writes the changes in memory into the database file regularly, so that a restarted node has
    /// to read little from the log.
    pub(crate) async fn write_checkpoints(self: Arc<Self>) {
        let (mut last, mut is_full) = (Instant::now(), false);
        loop {
            sleep(CHECKPOINT / 8).await;
            let states = self.states();
            let bytes = states
                .iter()
                .map(|it| it.kv.unwritten_bytes())
                .fold(0, usize::saturating_add);
            let space_needed = || {
                states
                    .iter()
                    .map(|it| it.kv.space_needed())
                    .max()
                    .unwrap_or(0)
            };

            // Later, a small disk could have no room for a checkpoint, which also makes the log
            // smaller.
            let is_tight = space_needed() > self.disk.free_bytes() / DISK_PART;
            let is_early = bytes > MAX_UNWRITTEN_BYTES || is_tight && !is_full;
            if bytes > 0 && last.elapsed() < CHECKPOINT && !is_early {
                continue;
            }
            // Other work can also write the changes after a failure, or the node can lose their
            // region.
            let written = if bytes > 0 {
                self.checkpoint().await
            } else {
                Ok(())
            };
            self.file_errors.set(Chore::Write, written.as_ref().err());
            is_full = written.is_err_and(|error| error.kind() == io::ErrorKind::StorageFull);
            self.disk
                .set_needed(if is_full { space_needed().max(1) } else { 0 });
            if bytes > 0 {
                last = Instant::now();
            }
        }
    }

    /// Returns the shared file, and those of the placed regions. A damaged one of these only waits
    /// for its removal.
    pub(super) fn states(&self) -> Vec<Arc<State>> {
        let placed = self
            .placing
            .files
            .all()
            .into_iter()
            .map(|it| it.1)
            .filter(|it| it.kv.damage().is_none());
        [Arc::clone(&self.state)]
            .into_iter()
            .chain(placed)
            .collect()
    }

    async fn checkpoint(&self) -> io::Result<()> {
        let write = |kv: &Kv| match kv.unwritten_bytes() {
            0 => Ok(()),
            _ => kv.checkpoint(),
        };
        on_each(self.states(), write).await
    }

    /// Transfers leadership to other nodes, and makes all data durable. Call this before the node
    /// stops.
    pub(crate) async fn stop(&self) {
        self.admin.hand_over().await;
        if let Err(error) = self.checkpoint().await {
            tracing::warn!(%error, "cannot write the state; the node reads the changes from the log at its next start");
        }
    }
}

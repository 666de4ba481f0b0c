//! The snapshots that a simulated machine makes, and the compaction of its log.
//!
//! Owns how far a log is compacted, and the start from its snapshot. Must not decide when these
//! happen.

use almadia::LogIndex;

use super::Cluster;
use crate::embedder::{Embedder, Store};
use crate::trace::What;

impl<E: Embedder> Cluster<E> {
    /// Saves a snapshot of the applied state, but does not compact the log.
    pub(super) fn save_snapshot_at(&mut self, at: usize) {
        let host = &mut self.hosts[at];
        let writes = &host.disk.pending;
        let is_installing = writes.iter().any(|write| write.snapshot.is_some());
        let Some(node) = host.node.as_mut().filter(|_| !is_installing) else {
            return;
        };
        // The disk syncs before it saves a snapshot.
        self.translator
            .iter_mut()
            .for_each(|it| it.of(host.id).sync());
        if host.disk.save_snapshot(&host.machine).is_some() {
            let snapshot = host.machine.snapshot();
            let result = node.store_mut().save_snapshot(snapshot);
            self.expect(at, "save", result.map_err(|error| error.to_string()));
        }
    }

    pub(crate) fn compact_at(&mut self, at: usize) -> Option<LogIndex> {
        let host = Some(&mut self.hosts[at]).filter(|it| !it.lacks_state())?;
        // If a snapshot is still being written, it is ahead of the state machine.
        let is_installing = host
            .disk
            .pending
            .iter()
            .any(|write| write.snapshot.is_some());
        let node = host.node.as_mut().filter(|_| !is_installing)?;
        self.translator
            .iter_mut()
            .for_each(|it| it.of(host.id).sync());
        let through = host.disk.save_snapshot(&host.machine)?;
        let through = through.min(node.compacts_to());
        let storage = node.store_mut();
        let mut result = storage.save_snapshot(host.machine.snapshot());
        let is_compacted = host.disk.compact(through);
        if is_compacted {
            result = result.and_then(|()| storage.compact(through));
        }
        self.expect(at, "compact", result.map_err(|error| error.to_string()));
        if !is_compacted {
            return None;
        }
        self.note_compaction(at, through);
        Some(through)
    }

    /// Compacts as far as the node allows. If that is too far, the machine cannot start after a
    /// crash.
    pub(super) fn compact_unneeded(&mut self, at: usize) {
        let host = &mut self.hosts[at];
        let is_idle = !host.lacks_state()
            && host.jobs.is_empty()
            && host.disk.pending.iter().all(|it| it.snapshot.is_none());
        let Some(node) = host.node.as_mut().filter(|_| is_idle) else {
            return;
        };
        let through = node
            .as_almadia()
            .map_or(LogIndex::ZERO, |it| it.needed_log_start().previous());
        if host
            .disk
            .durable
            .save_snapshot(host.machine.snapshot())
            .is_err()
        {
            return;
        }
        host.disk.keep_machine(&host.machine);
        let storage = node.store_mut();
        let mut result = storage.save_snapshot(host.machine.snapshot());
        if host.disk.compact(through) {
            result = result.and_then(|()| storage.compact(through));
            self.note_compaction(at, through);
        }
        self.expect(at, "compact", result.map_err(|error| error.to_string()));
    }

    fn note_compaction(&mut self, at: usize, through: LogIndex) {
        self.stats.compactions += 1;
        self.translate(at, |it, _| it.compact(through));
        self.tell(at, || What::Compacted { through });
        self.trace(&(at, "compact", through));
    }

    /// Starts a node whose program has stored neither its state machine nor its membership.
    pub(super) fn start_empty(&mut self, at: usize) {
        let host = &mut self.hosts[at];
        if host.node.is_some() {
            return;
        }
        let is_compacted = host.disk.compacted() > LogIndex::ZERO;
        if !is_compacted || !host.can_drive() || host.is_witness {
            return self.start(at);
        }
        let empty = host.disk.empty_machine();
        let stored = std::mem::replace(&mut host.disk.machine, empty);
        self.start(at);
        self.hosts[at].disk.machine = stored;
        self.pump(at);
    }
}

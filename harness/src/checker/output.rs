//! The checks of a node's output: the log entries to write, and the results of reads and transfers.
//!
//! Owns the comparison of the logs of different nodes. Must not know how a run loop receives the
//! output.

use almadia::{Entries, Entry, LogIndex, Payload, RoleKind, Snapshot, Term};

use super::{Checked, Checker, Known, rules, state, witnesses};
use crate::digest::Digest;
use crate::embedder::Embedder;
use crate::host::Host;
use crate::output::Batch;
use crate::violation::ViolationKind;

impl Checker {
    /// Checks a `Ready` that a node has returned.
    pub(crate) fn on_ready<E: Embedder>(
        &mut self,
        host: &Host<E>,
        at: usize,
        batch: &Batch,
    ) -> Checked {
        self.on_log(host, at, batch.snapshot.as_ref(), &batch.entries)?;
        state::check_work(host, batch)?;
        self.on_results(host, at, batch)
    }

    /// Checks the entries and the snapshot that a node wants to write to its log.
    pub(crate) fn on_log<E: Embedder>(
        &mut self,
        host: &Host<E>,
        at: usize,
        snapshot: Option<&Snapshot>,
        entries: &[Entries],
    ) -> Checked {
        if let Some(snapshot) = snapshot {
            self.check_append_only(host, at, snapshot.last_included.index)?;
            self.logs[at].restart_at(snapshot.last_included);
        }
        for entry in entries.iter().flatten() {
            self.on_entry(host, at, entry)?;
        }
        Ok(())
    }

    /// Checks the results of reads and transfers that a node has reported.
    pub(crate) fn on_results<E: Embedder>(
        &mut self,
        host: &Host<E>,
        at: usize,
        batch: &Batch,
    ) -> Checked {
        self.reads[at].on_ready(host.id, batch, &mut self.read_counts)?;
        self.clients.on_ready(at, batch);
        self.clients.serve(at, &host.machine)?;
        let leaders = &self.leaders;
        let led_after = |node, term: Term| {
            let mut later = leaders.range(term.next()..);
            later.any(|(_, &(leader, _))| leader == node)
        };
        self.transfers[at].on_ready(host.id, batch, led_after, &mut self.transfer_counts)?;
        self.check_committed(host, at)
    }

    /// Prepares the checks for a `Ready` that a node has just returned. If the `Ready` contains a
    /// snapshot, the applied index of the node may decrease. Otherwise, it must never decrease.
    ///
    /// A snapshot can be older than the state machine, if the state machine was ahead of the log.
    /// For example, a node has applied entry 9, but its log ends at entry 5 after a crash. Then the
    /// node can restore a snapshot that ends at entry 7.
    pub(crate) fn before_ready(&mut self, at: usize, snapshot: Option<&Snapshot>) {
        if let Some(snapshot) = snapshot {
            let seen = &mut self.seen[at];
            let restored = snapshot.last_included.index;
            seen.applied = seen.applied.min(restored.previous());
        }
    }

    fn check_append_only<E: Embedder>(&self, host: &Host<E>, at: usize, from: LogIndex) -> Checked {
        let Some(node) = &host.node else {
            return Ok(());
        };
        if node.role() == RoleKind::Leader && from <= self.logs[at].last().index {
            return Err(ViolationKind::LeaderOverwrites {
                leader: host.id,
                term: node.current_term(),
                from,
            });
        }
        Ok(())
    }

    fn on_entry<E: Embedder>(&mut self, host: &Host<E>, at: usize, entry: &Entry) -> Checked {
        self.check_append_only(host, at, entry.index())?;
        let Some(previous) = self.logs[at].append(entry.id) else {
            return Err(ViolationKind::HoleInLog {
                node: host.id,
                entry: entry.id,
                last: self.logs[at].last(),
            });
        };
        witnesses::check_payload(host, entry)?;
        rules::check_first_entry(host, entry)?;
        let digest = Digest::of(entry);
        if let Some(known) = self.known(entry.id) {
            if known.digest != digest && !entry.is_payload_removed() {
                return Err(ViolationKind::TwoEntriesAtOnePlace {
                    id: entry.id,
                    node: host.id,
                });
            }
            if known.previous != previous.term {
                return Err(ViolationKind::LogsDoNotMatch {
                    id: entry.id,
                    previous: previous.term,
                    node: host.id,
                });
            }
            return Ok(());
        }
        let position = usize::try_from(entry.index().0).unwrap_or(usize::MAX);
        while self.entries.len() <= position {
            self.entries.push(Vec::new());
        }
        self.entries[position].push(Known {
            term: entry.id.term,
            digest,
            is_change: matches!(entry.payload, Payload::Change(_)),
            previous: previous.term,
        });
        Ok(())
    }
}

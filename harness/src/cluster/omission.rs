//! Faulty run loops that omit one of their duties, for example to persist entries.
//!
//! Owns how each [`Duty`] is omitted. Must not detect the omission, because the node, its storage
//! and the checkers do that.

use almadia::{Entry, MembershipChange};

use super::Cluster;
use crate::disk::{EmbedderFault, Write};
use crate::duty::Duty;
use crate::embedder::Embedder;
use crate::node::Node;
use crate::output::Batch;
use crate::trace::What;
use crate::violation::ViolationKind;

impl<E: Embedder> Cluster<E> {
    /// Makes the given machine omit a duty from now on.
    pub(super) fn omit_at(&mut self, at: usize, duty: Duty) {
        self.hosts[at].omits = Some(duty);
        self.hosts[at].is_driven = false;
        let text = format!("from now on, its run loop omits the duty {duty:?}");
        self.tell(at, || What::Note { text });
    }

    pub(super) fn omits(&self, at: usize, duty: Duty) -> bool {
        self.hosts[at].omits == Some(duty)
    }

    /// Returns whether the run loop ignores this batch completely. Only a run loop that omits
    /// [`Duty::ProcessReady`] or [`Duty::ProcessCommitted`] does this.
    pub(super) fn drops(&self, at: usize, batch: &Batch) -> bool {
        let has_write = !batch.entries.is_empty() || batch.hard_state.is_some();
        let has_entries = !batch.committed_entries.is_empty();
        let has_work = match self.hosts[at].omits {
            Some(Duty::ProcessReady) => has_write && !has_entries,
            Some(Duty::ProcessCommitted) => has_entries,
            Some(_) | None => false,
        };
        has_work && batch.number % 4 == 0
    }

    /// Changes a write if the run loop omits a duty. If the duty is to store some data, removes
    /// this data from the write. If the duty is to wait for the write, sends the messages or
    /// acknowledges the write immediately.
    pub(super) fn omit_from(&mut self, at: usize, write: &mut Write) {
        match self.hosts[at].omits {
            Some(Duty::AppendEntries) => write.entries.clear(),
            Some(Duty::StoreHardState) => write.hard_state = None,
            Some(Duty::InstallSnapshot) => write.snapshot = None,
            Some(Duty::SendAfterWrite) => {
                for message in std::mem::take(&mut write.messages_after_persist) {
                    self.send(at, message);
                }
            }
            Some(Duty::AcknowledgeAfterWrite) => {
                let node = self.hosts[at].node.as_mut();
                let result = node.map_or(Ok(()), |node| node.persisted(write.number));
                self.observe(at);
                self.expect(at, "persisted", result);
            }
            Some(
                Duty::ApplyChange
                | Duty::ApplyChangeFirst
                | Duty::ProcessReady
                | Duty::ProcessCommitted,
            )
            | None => {}
        }
    }

    /// Keeps a membership change from the node. A run loop that omits [`Duty::ApplyChangeFirst`]
    /// reports its entry as applied, and passes the change on later.
    pub(super) fn delay_change(&mut self, at: usize, entry: &Entry, change: &MembershipChange) {
        if self.omits(at, Duty::ApplyChangeFirst) {
            let host = &mut self.hosts[at];
            host.late_changes.push_back(change.clone());
            let node = host.node.as_mut();
            let result = node.map_or(Ok(()), |node| node.applied(entry.index()));
            self.observe(at);
            self.expect(at, "applied", result);
        }
    }

    /// Calls `apply_conf_change` for delayed membership changes. Such changes exist only if the run
    /// loop omits [`Duty::ApplyChangeFirst`]. It then reports the entry of a change as applied
    /// before it calls `apply_conf_change`.
    pub(super) fn apply_late_changes(&mut self, at: usize) {
        while let Some(change) = self.hosts[at].late_changes.pop_front() {
            let result = match self.hosts[at].node.as_mut().and_then(Node::as_almadia_mut) {
                Some(node) => node.apply_conf_change(&change).map(drop),
                None => Ok(()),
            };
            self.translate(at, |it, _| it.apply_change(&change));
            self.observe(at);
            let result = result.map_err(|error| error.to_string());
            self.expect(at, "apply_conf_change", result);
        }
    }

    /// Fails the run if the node has reported a fault of its run loop. There is one exception: if
    /// the run injects an [`EmbedderFault`], it continues. Such a run tests whether the checkers
    /// detect the consequences of the fault.
    pub(super) fn check_reports(&mut self, at: usize) {
        let Some(report) = self.hosts[at].tap.take_report() else {
            return;
        };
        let mut hosts = self.hosts.iter();
        if hosts.all(|host| host.disk.fault == EmbedderFault::None) {
            let node = self.hosts[at].id;
            self.check(Err(ViolationKind::FaultReported { node, report }));
        }
    }
}

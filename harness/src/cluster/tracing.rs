//! The recording of a cluster's run as a [`Trace`].
//!
//! Owns the choice of recorded events. Must not change the run. If there is no recorder, each call
//! costs one comparison.

use almadia::{Bytes, Message, NodeId};

use super::Cluster;
use crate::disk::Write;
use crate::embedder::Embedder;
use crate::trace::{Trace, TraceRecorder, What};
use crate::unreliable::Answers;
use crate::violation::ViolationKind;

impl<E: Embedder> Cluster<E> {
    /// Records the run from now on, under this name. Keeps about `max_events` events, and removes
    /// older events if there are more. [`Trace::DEFAULT_MAX_EVENTS`] is suitable for most runs.
    /// Recording does not change the run.
    ///
    /// ```
    /// use almadia_harness::{Cluster, Trace};
    ///
    /// let mut cluster = Cluster::new(3, 42);
    /// cluster.record("an election", Trace::DEFAULT_MAX_EVENTS);
    /// cluster.campaign(1);
    /// cluster.deliver_all();
    /// let trace = cluster.take_trace().expect("the run is recorded");
    /// let page = almadia_harness::timeline(&trace);
    /// assert!(page.starts_with("<!doctype html>"));
    /// ```
    pub fn record(&mut self, name: impl Into<String>, max_events: usize) {
        let recorder = TraceRecorder::new(name, "ticks", max_events);
        recorder.set_seed(self.seed);
        self.recorder = Some(recorder);
        for at in 0..self.hosts.len() {
            self.hosts[at].tap.open();
            self.tell_start(at);
        }
    }

    /// Begins to record a machine that has joined during the recording.
    pub(super) fn record_node(&self, at: usize) {
        if self.recorder.is_some() {
            self.hosts[at].tap.open();
        }
    }

    /// Ends the recording and returns it. Returns `None` if [`record`](Self::record) was not
    /// called. You can also call this after a panic.
    pub fn take_trace(&mut self) -> Option<Trace> {
        // After a panic, the tap may still contain events of an incomplete call.
        for at in 0..self.hosts.len() {
            self.tell_changes(at);
            self.hosts[at].tap.close();
        }
        self.recorder.take().map(|recorder| recorder.finish())
    }

    /// Returns the recorder, and sets its step and time to the current values. Returns `None` if
    /// the run is not recorded.
    fn recorder(&self) -> Option<&TraceRecorder> {
        let recorder = self.recorder.as_ref()?;
        recorder.set_step(self.stats.steps);
        recorder.set_time(self.now);
        Some(recorder)
    }

    /// Records an event of a node.
    pub(super) fn tell(&self, at: usize, what: impl FnOnce() -> What) {
        if let Some(recorder) = self.recorder() {
            recorder.record(Some(self.hosts[at].id), what());
        }
    }

    /// Records the events that a node has reported during a call, and the changes of its visible
    /// state.
    pub(super) fn tell_changes(&self, at: usize) {
        let Some(recorder) = self.recorder() else {
            return;
        };
        let host = &self.hosts[at];
        for what in host.tap.take() {
            recorder.record(Some(host.id), what);
        }
        if let Some(node) = &host.node {
            recorder.looked(&node.look());
        }
    }

    pub(super) fn tell_start(&self, at: usize) {
        let host = &self.hosts[at];
        if let (Some(recorder), Some(node)) = (self.recorder(), &host.node) {
            host.tap.forget();
            recorder.started_at(&node.look(), node.membership());
        }
    }

    /// Records that a node is about to crash.
    pub(super) fn tell_crash(&self, at: usize, kept: usize) {
        self.tell(at, || {
            let pending = self.hosts[at].disk.pending.len();
            let kept = kept.min(pending);
            let text = match (pending, kept) {
                (0, _) => "no write was pending".into(),
                (pending, 0) => format!("{pending} pending writes are lost"),
                (pending, kept) => format!("{kept} of {pending} pending writes became durable"),
            };
            What::Crashed { text }
        });
    }

    pub(super) fn tell_sent(&self, message: &Message) {
        if let Some(recorder) = self.recorder() {
            recorder.sent(message);
        }
    }

    pub(super) fn tell_delivered(&self, message: &Message) {
        if let Some(recorder) = self.recorder() {
            recorder.delivered(message);
        }
    }

    pub(super) fn tell_lost(&self, message: &Message) {
        let Some(recorder) = self.recorder() else {
            return;
        };
        let receiver = self.hosts.iter().find(|host| host.id == message.to);
        let why = if receiver.is_none_or(|host| host.node.is_none()) {
            "the receiver is down"
        } else if self.network.is_cut(message.from, message.to) {
            "the link is cut"
        } else {
            "lost on the way"
        };
        recorder.lost(message, why);
    }

    pub(super) fn tell_persisted(&self, at: usize, write: &Write) {
        let Some(recorder) = self.recorder() else {
            return;
        };
        let snapshot = write.snapshot.as_ref();
        let what = What::persisted(write.number, snapshot, &write.entries, write.hard_state);
        if let Some(what) = what {
            recorder.record(Some(self.hosts[at].id), what);
        }
    }

    /// Records a note about a message that the given node has sent.
    pub(super) fn tell_note(&self, node: NodeId, text: impl FnOnce() -> String) {
        if let Some(at) = self.hosts.iter().position(|host| host.id == node) {
            self.tell(at, || What::Note { text: text() });
        }
    }

    /// Records that the storage of a node now answers reads differently.
    pub(super) fn tell_answers(&self, at: usize, before: Answers, now: Answers) {
        let text = match now {
            Answers::Sound => "its storage works normally again",
            Answers::Later => "its storage must fetch data before it can return it",
            Answers::Failing => "its storage cannot be read",
        };
        if before != now {
            self.tell(at, || What::Note { text: text.into() });
        }
    }

    pub(super) fn tell_read(&self, at: usize, context: &Bytes, by_lease: bool) {
        self.tell(at, || What::read_asked(context, by_lease));
    }

    /// Records that all links are about to be repaired.
    pub(super) fn tell_healed(&self) {
        if let Some(recorder) = self.recorder().filter(|_| !self.network.is_whole()) {
            recorder.record(None, What::Healed { to: None });
        }
    }

    pub(super) fn tell_violation(&self, kind: &ViolationKind) {
        if let Some(recorder) = self.recorder() {
            recorder.violated(kind.node(), kind.to_string());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Cluster;
    use crate::settings::Settings;
    use crate::trace::{Trace, What};

    /// Returns the number of notes in the record of a run.
    fn notes(voters: u64, others: u64, run: impl Fn(&mut Cluster)) -> usize {
        let mut cluster = Cluster::with_settings(voters, others, 3, Settings::default());
        cluster.record("notes", Trace::DEFAULT_MAX_EVENTS);
        run(&mut cluster);
        let trace = cluster.take_trace().unwrap_or_else(|| unreachable!());
        let events = trace.events().iter();
        let notes = events.filter(|event| matches!(event.what, What::Note { .. }));
        notes.count()
    }

    /// Tests that the recording contains each event of `tick_many` only once. The simulator first
    /// tries this call on a clone of the node, and must discard the events of the clone.
    #[test]
    fn what_a_clone_tells_of_ticks_is_not_recorded() {
        // Node 2 is not a voter. It reports this fact whenever an election is due.
        let one_by_one = notes(1, 1, |cluster| (0..100).for_each(|_| cluster.tick_at(1)));
        let at_once = notes(1, 1, |cluster| cluster.tick_many_at(1, 100));
        assert!(one_by_one > 0);
        assert_eq!(at_once, one_by_one);
    }

    /// Before a leadership transfer, the simulator counts the earlier transfers whose results the
    /// node has not reported yet. To count them, it calls `ready` on a clone of the node. The
    /// events of the clone must not be recorded.
    #[test]
    fn what_a_clone_tells_of_transfers_is_not_recorded() {
        let told = notes(3, 0, |cluster| {
            cluster.campaign(1);
            cluster.deliver_all();
            cluster.propose(1, "what nobody has yet");
            cluster.is_instant = false;
            let [_, second, third] = [0, 1, 2].map(|at| cluster.hosts[at].id);
            // Each request replaces the previous one. The node still has to report the result of
            // the replaced request.
            for transferee in [second, third, second] {
                cluster.transfer_at(0, transferee);
            }
            cluster.pump(0);
        });
        assert_eq!(told, 3 + 2, "three are asked for, two have ended");
    }
}

//! The Ready loop of a group: it proposes the waiting requests, and collects the output of the Raft
//! node.

use almadia::{ChangeError, Halted, Payload, Progress, ProgressState, Ready, ReadyPool, RoleKind};

use super::Group;
use crate::group::pipeline::Work;
use crate::log::{Batch, Files};
use crate::machine::{Task, is_write, reset_in};
use crate::small::append;
use crate::storage::group::write as add_to_batch;

impl<F: Files> Group<F> {
    /// Returns the work that is due now, and adds the changes of the log to `batch`.
    ///
    /// If each call gets a new batch, write these batches to the disk in the order of the calls.
    ///
    /// # Errors
    ///
    /// If the storage cannot be read.
    #[cfg(test)]
    pub(crate) fn work(&mut self, batch: &mut Batch) -> Result<Work, Halted> {
        let mut work = Work::default();
        self.ready_loop(batch, &mut { u64::MAX }, &mut work)?;
        Ok(work)
    }

    /// Calls `act` while the Raft node has the buffers for its output from a pool. The node keeps
    /// them only if they then contain output.
    pub(in crate::group) fn with_buffers<R>(
        &mut self,
        pool: &mut ReadyPool,
        act: impl FnOnce(&mut Self) -> R,
    ) -> R {
        self.node.borrow_buffers(pool);
        let result = act(self);
        self.node.return_buffers(pool);
        result
    }

    /// Proposes the waiting writes and reads, and adds each `Ready` of the Raft node to `work`
    /// until it has no further one.
    ///
    /// Appends or forwards users' writes only while `room` is above
    /// zero. Subtracts their bytes from `room`.
    pub(in crate::group) fn ready_loop(
        &mut self,
        batch: &mut Batch,
        room: &mut u64,
        work: &mut Work,
    ) -> Result<(), Halted> {
        if let Some(mut earlier) = self.work.take() {
            work.append(&mut earlier);
        }
        loop {
            self.send_writes(work, room);
            self.request_read_index();
            let Some(ready) = self.node.ready()? else {
                break;
            };
            self.process(ready, batch, work)?;
        }
        work.reads = self.reads.take_ready(self.applied);
        Ok(())
    }

    /// Passes the parts of a `Ready` to the reads, the members, the batch and `work`.
    fn process(
        &mut self,
        mut ready: Box<Ready>,
        batch: &mut Batch,
        work: &mut Work,
    ) -> Result<(), Halted> {
        for read in &ready.read_states {
            self.reads.answered(read);
        }
        self.note_unapplied(&ready);
        let number = ready.number;
        if self.apply_changes(&ready)? {
            // The Raft node sees only a command in a reset. Without this commit index, it would ask
            // the lost members for votes after a restart.
            ready.must_sync = true;
            ready.hard_state = Some(self.node.hard_state_for_compaction());
            self.roster.unstored_reset = Some(number);
        }
        ready.must_sync |= self.stores_commits && ready.hard_state.is_some();
        planted!(EarlyMessage => ready.messages.append(&mut ready.messages_after_persist));
        let write = self
            .node
            .take_write(&mut ready)
            .expect("it is the latest of this node");
        work.messages.append(&mut ready.messages);
        work.wants_snapshot |= ready.snapshot_wanted.is_some();
        if !ready.committed_entries.is_empty() {
            let mut runs = Vec::new();
            append(&mut runs, &mut ready.committed_entries);
            work.tasks.push(Task::Apply(runs));
        }
        if let Some(it) = write {
            let group = self.node.storage().id();
            let has_data = add_to_batch(batch, group, it.snapshot(), &it.entries, it.hard_state);
            let has_to_wait = has_data || !self.pipeline.is_empty();
            // The node uses this memory again.
            ready.entries = it.entries;
            self.pipeline.begin(number, it.ticket, self.now);
            match has_to_wait {
                true => work.written = Some(number),
                false => self.finish_write(number, work)?,
            }
        }
        self.node.recycle(ready);
        Ok(())
    }

    /// Returns false only if a Ready loop would do nothing. That is common after an
    /// acknowledgement, a write or an applied entry.
    pub(in crate::group) fn may_have_output(&self) -> bool {
        self.node.has_ready()
            || self.work.is_some()
            || self.has_waiting_commands()
            || !self.reads.is_empty()
            || !self.is_in_contact()
            || self.node.role() == RoleKind::Leader && !self.has_sent_all_entries()
    }

    /// Returns whether this leader has sent its whole log to all replicas. Otherwise their budgets
    /// decide whether it has output, and only a Ready loop renews these.
    fn has_sent_all_entries(&self) -> bool {
        let last = self.node.last_log().index;
        let has_all = |progress: &Progress| {
            matches!(progress.state(), ProgressState::Replicate { .. })
                && progress.next_index() > last
        };
        let members = self.node.membership();
        let replicas = members.incoming().iter().chain(members.learners());
        let mut others = replicas.filter(|&&id| id != self.node.id());
        !members.is_joint() && others.all(|&id| self.node.progress(id).is_some_and(has_all))
    }

    /// Passes one request for all new reads to the Raft node.
    fn request_read_index(&mut self) {
        let may_use_lease = self.now >= self.leases_from;
        planted!(SleepLease => let may_use_lease = true);
        let node = &mut self.node;
        self.reads.request(|context, needs_majority| {
            if may_use_lease && !needs_majority {
                node.lease_read(context)
            } else {
                node.read_index(context)
            }
        });
    }

    /// Records that changes of the log are durable. `number` is the value of [`Work::written`] that
    /// was returned together with these changes.
    ///
    /// The next call of [`work`](Self::work) returns the work that had to wait for them.
    ///
    /// # Errors
    ///
    /// If the storage cannot be read.
    #[cfg(test)]
    pub(crate) fn written(&mut self, number: u64) -> Result<(), Halted> {
        let mut work = Work::default();
        let finished = self.finish_write(number, &mut work);
        self.postpone(&mut work);
        finished
    }

    /// Reports the `Ready`s up to `number` as persisted, and adds the output that has waited for
    /// them to `work`.
    pub(in crate::group) fn finish_write(
        &mut self,
        number: u64,
        work: &mut Work,
    ) -> Result<(), Halted> {
        while let Some(ticket) = self.pipeline.take_written(number) {
            // This can only fail because the node has halted, since its tickets return in order.
            let snapshot = self.node.written(ticket, &mut work.messages);
            work.tasks
                .extend(snapshot.ok().flatten().map(Task::Restore));
        }
        self.roster.unstored_reset.take_if(|it| *it <= number);
        self.halted()
    }

    /// Keeps the messages and the tasks in `work` for the next Ready loop.
    pub(in crate::group) fn postpone(&mut self, work: &mut Work) {
        if work.has_messages_or_tasks() {
            self.work.get_or_insert_default().append(work);
        }
    }

    /// Returns whether output waits for the next Ready loop, which no later output may overtake.
    pub(in crate::group) const fn has_postponed_work(&self) -> bool {
        self.work.is_some()
    }

    /// Applies the membership changes among the committed entries. Returns whether one was the
    /// reset of a recovery, which replaces all voters.
    fn apply_changes(&mut self, ready: &Ready) -> Result<bool, Halted> {
        let mut has_reset = false;
        if let Some(snapshot) = &ready.snapshot {
            self.roster.members_term = snapshot.last_included.term;
        }
        for entry in ready.committed_entries.iter().flatten() {
            if let Payload::Data(data) = &entry.payload {
                self.has_urgent_entry |= self.is_for_engine(is_write(data));
                if let Some(reset) = reset_in(data) {
                    has_reset = true;
                    self.apply_reset(&reset, entry.id)?;
                }
            } else if let Payload::Change(change) = &entry.payload {
                // Any other error means that the change is impossible on every node, so it has no
                // effect.
                if let Err(ChangeError::Halted(halted)) = self.node.apply_conf_change(change) {
                    return Err(halted);
                }
                // If this leader fails before the others know the change, they may need members
                // that are gone.
                self.broadcast_commits();
                if self.node.role() == RoleKind::Leader {
                    self.peers.list(self.node.membership(), self.now);
                }
                (self.roster.has_news, self.has_urgent_entry) = (true, true);
            }
        }
        Ok(has_reset)
    }
}

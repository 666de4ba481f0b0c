//! A round: it collects the output of all parts, and orders the actions by their urgency.

use std::mem;
use std::sync::atomic::Ordering::Relaxed;

use super::Engine;
use super::event::{Action, Job, JobOutcome};
use crate::group::RunningGroup;
use crate::jobs::Jobs;
use crate::log::GroupId;
use crate::service::ClusterEra;

impl Engine {
    /// Lets every group with pending work produce its output, and queues the resulting messages and
    /// jobs as actions. All groups share one write of the WAL.
    pub(super) fn round(&mut self) {
        self.linger.round_begins();
        self.note_era();
        // These callers can prepare their next writes during the round.
        let answered = self.groups.answer_callers();
        self.linger.answered(answered, self.groups.instant);
        // Receipts let the peers send further data. They are held back while the queue of the disk
        // is full.
        self.transport
            .send_receipts(self.storage.window_room() == 0);
        if self.placement.catalog.is_enabled() {
            self.placement_round();
        }
        self.members.send(&mut self.groups, &mut self.life_cycle);
        self.life_cycle
            .start_openings(self.groups.instant, &self.storage, &mut self.random);
        // Only a limited number of sleeping groups wake at a time.
        self.groups.wake_queued();
        // The writes of these groups have waited for room in the log.
        while let Some(id) = self
            .compaction
            .next_with_room(&mut self.groups, &self.storage)
        {
            self.process_group(id);
        }
        // A sender that has waited for a full link can give further groups pending output.
        loop {
            while let Some(id) = self.groups.next_touched() {
                self.process_group(id);
            }
            if !self.resume_waiting_sender() {
                break;
            }
        }
        self.follow_up();
        self.groups.start_postponed_tasks();
        self.compaction.start_saves(&mut self.groups);
        self.needs_round |= self.groups.can_wake_queued() || self.placement.has_work();
        self.collect_actions();
        self.flush_event_log();
    }

    /// Tells the groups and the handles of a new cluster or a recovery, which changes all histories.
    fn note_era(&mut self) {
        let recovery = self.transport.fence().map(|it| it.id);
        let era = ClusterEra::new(self.storage.cluster(), recovery);
        if mem::replace(&mut self.groups.era, era) != era {
            self.reporter.published.era.store(era.0, Relaxed);
        }
    }

    /// Processes the pending Raft output of one group: entries to persist, messages to send and
    /// entries to apply. Then informs the parts that wait for its reads or for a change of its
    /// role.
    pub(super) fn process_group(&mut self, id: GroupId) {
        let (groups, storage) = (&mut self.groups, &mut self.storage);
        let (transport, compaction) = (&mut self.transport, &mut self.compaction);
        let placement = &mut self.placement;
        let room = compaction.room_to_append(id, groups, storage);
        let appended_bytes = storage.appended_bytes();
        if let Some(output) =
            groups.run_ready_loop(id, room, &self.neighbors.hosts, storage, transport)
        {
            compaction.charge(id, storage.appended_bytes() - appended_bytes);
            if output.has_reads || output.has_new_role {
                let server = &mut placement.server;
                // The server answers the reads that other hosts have routed here, or lets them
                // retry after a change of the leader.
                server.handle_output(id, output.has_reads, groups, &mut placement.outbox);
            }
            if output.has_new_role {
                // A snapshot that streams from the live state must not continue with the old term.
                transport.cancel_streams(id);
                placement.transactions.advance(id, groups);
                placement.leaderships.review(id, &placement.catalog, groups);
            }
            // Peers may need snapshots, and a leader may lack room in the log.
            compaction.review(id, output, groups, transport);
        }
    }

    /// Returns whether the thread of the engine may write the WAL itself, because it would have
    /// nothing else to do meanwhile. Only one group may be busy, and no job may write a snapshot.
    /// That group must be a follower without waiting callers, or have all expected writes in this
    /// one batch.
    fn can_wait_for_disk(&self) -> bool {
        let has_all = self.linger.has_all();
        let has_time =
            |it: &RunningGroup| it.is_passive_follower() || has_all && it.has_single_batch();
        // With several busy groups, the others would have to wait for the disk.
        self.groups.only_busy().is_some_and(has_time) && !self.storage.snapshots.is_writing()
    }

    /// Queues the network actions, and then the jobs of all parts. At most one job may run inline
    /// on the thread of the engine, and it comes last.
    fn collect_actions(&mut self) {
        let is_inline = self.can_wait_for_disk() && self.storage.has_inline_write();
        // The entries of groups whose snapshots are stuck move from the WAL to separate files. That
        // can wait while no other group needs the room.
        let can_wait = self.groups.len() == 1 || self.storage.has_spare_room(0);
        let stuck = || self.compaction.stuck(self.groups.now(), can_wait);
        let log_jobs = self.storage.jobs(stuck).into_iter();
        let mut jobs: Vec<Job> = log_jobs.map(|it| Job::of(it, JobOutcome::Log)).collect();
        // The way to the disks of the other hosts is the longest.
        self.actions
            .extend(self.transport.actions().map(Action::Net));
        let inline = (is_inline && jobs.len() == 1).then(|| jobs.remove(0));
        self.take_jobs(&mut jobs);
        // An inline job delays everything after it.
        let is_alone = jobs.len() == 1 && inline.is_none();
        for mut job in jobs {
            job.is_inline &= is_alone;
            self.actions.push_back(Action::Run(job));
        }
        if let Some(mut job) = inline {
            job.is_inline = true;
            self.actions.push_back(Action::Run(job));
        }
    }

    /// Takes the jobs of all parts, except those of the log. Those that drop a state machine follow
    /// those that use it.
    pub(super) fn take_jobs(&mut self, jobs: &mut Vec<Job>) {
        fn take<R: 'static>(
            from: &mut Jobs<R>,
            wrap: fn(Box<R>) -> JobOutcome,
            jobs: &mut Vec<Job>,
        ) {
            if !from.is_empty() {
                jobs.extend(from.drain(..).map(|it| Job::of(it, wrap)));
            }
        }
        let placement = &mut self.placement;
        take(&mut placement.server.jobs, JobOutcome::Answer, jobs);
        take(
            &mut placement.transactions.jobs,
            JobOutcome::Evaluation,
            jobs,
        );
        // Queries and evaluations go before the next commands of their group.
        take(&mut self.groups.jobs, JobOutcome::Group, jobs);
        take(&mut placement.collector.jobs, JobOutcome::Collector, jobs);
        take(&mut placement.meter.jobs, JobOutcome::Meter, jobs);
        take(
            &mut placement.coordinator.jobs,
            JobOutcome::Coordinator,
            jobs,
        );
        take(&mut self.compaction.jobs, JobOutcome::Compaction, jobs);
        take(&mut self.scrubber.jobs, JobOutcome::Scrubber, jobs);
        take(&mut self.agent.jobs, JobOutcome::Agent, jobs);
        take(&mut self.life_cycle.jobs, JobOutcome::LifeCycle, jobs);
        let transfers = self.transport.jobs();
        jobs.extend(transfers.map(|it| Job::of(it, JobOutcome::Transport)));
    }
}

//! The messages that a group receives, and the reports of the transport about its own ones.

use almadia::{AppendEntriesResponse, Body, Message, SnapshotStatus};
use metrics::counter;

use super::Groups;
use crate::event_log::LogLine;
use crate::group::running::Activity;
use crate::log::GroupId;
use crate::membership::{HostId, Liveness};
use crate::storage::Storage;
use crate::transport::{SendError, Transferred};

const OTHER_HISTORY: &str = "the leader contradicts an entry that this replica has committed, so the two have different histories. \
                             Keep a copy of the directories of both hosts, and then replace this replica";

impl Groups {
    /// Passes a message to a group. Returns whether to call
    /// [`run_ready_loop`](Self::run_ready_loop) at once: a group with few writes has little to
    /// batch, and is in the cache of the processor now.
    pub(crate) fn step(&mut self, id: GroupId, message: Message, hosts: &Liveness) -> bool {
        let Some(group) = self.view.running.get_mut(&id) else {
            return false;
        };
        // A placed group can have had another replica on this host. A sleeping leader also ignores
        // late answers, which would wake it.
        let is_for_other_incarnation = group.raft.is_placed() && message.to != group.replica();
        if is_for_other_incarnation || group.raft.ignores(&message) {
            return false;
        }
        group.catch_up(self.view.now);
        if self.scheduler.may_sleep(id) {
            // Otherwise this replica would ignore a request for its vote.
            group.raft.replace_lost_leader(hosts);
        }
        self.budgets.note_rejection(group, &message);
        let is_acknowledgement = matches!(
            message.body,
            Body::AppendEntriesResponse(AppendEntriesResponse::Accepted { .. })
        );
        let wakes_follower =
            group.raft.is_asleep() && matches!(message.body, Body::AppendEntries(_));
        let pool = &mut self.buffers.pool;
        let stepped = group.raft.with_buffers(pool, |raft| raft.step(message));
        if group.raft.has_other_history {
            self.fail(id, &OTHER_HISTORY);
            return false;
        }
        if is_acknowledgement {
            return self.check(id, stepped).is_some() && self.review_output(id, hosts);
        }
        let is_idle = group.ticks.activity == Activity::Idle && group.raft.is_idle();
        let is_due = is_idle || wakes_follower || group.coalesces_ticks() && !group.is_leader();
        if !is_due {
            self.touched.insert(id);
        }
        self.check(id, stepped).is_some() && is_due
    }

    /// Reports to the Raft nodes of all groups that the transport cannot reach a host.
    pub(crate) fn unreachable(&mut self, host: HostId) {
        for group in self.view.running.values_mut() {
            group.raft.unreachable(group.raft.replica_on(host));
        }
    }

    /// Sends the writes for the groups that a host leads again, because some of them were lost on
    /// the way.
    pub(crate) fn reachable(&mut self, host: HostId) {
        for (&id, group) in self.view.running.iter_mut() {
            if group.raft.has_writes() && group.other_leader() == Some(group.raft.replica_on(host))
            {
                group.raft.send_again();
                self.touched.insert(id);
            }
        }
    }

    /// Records that this host could not store an incoming snapshot. The replica then counts as
    /// making no progress, as with a full log.
    pub(crate) fn snapshot_refused(&mut self, id: GroupId, storage: &mut Storage) {
        // On a nearly full disk, this requests a new measurement of the free space.
        storage.review_space();
        if let Some(group) = self.touch(id) {
            group.note_refusal();
        }
    }

    /// Reports the end of a snapshot transfer to the Raft node. A lost file is marked for
    /// replacement, and a failed stream falls back to a file.
    pub(crate) fn snapshot_sent(&mut self, Transferred { key, to, result }: Transferred) {
        let event_log = &self.settings.event_log;
        let with_ids = |line: LogLine| line.group(key.group).peer(to);
        match &result {
            Ok(()) => event_log.record(with_ids(LogLine::info("a snapshot was sent"))),
            Err(error) => {
                event_log.record_with(with_ids(LogLine::info("a snapshot was not sent")), error)
            }
        }
        let Some(group) = self.touch_run(key) else {
            return;
        };
        group.saving.has_bad_snapshot |= matches!(result, Err(SendError::Lost(_)));
        if let Err(SendError::Disk(error)) = &result {
            group.read_failed(error.to_string());
        }
        if let Ok(()) | Err(SendError::NoStream(_)) = result {
            // The job that writes a file also reports a state machine that fails or hangs, and lets
            // its leader hand over.
            group.raft.set_needs_file(result.is_err());
        }
        let (status, outcome) = match result {
            Ok(()) => (SnapshotStatus::Delivered, "ok"),
            Err(_) => (SnapshotStatus::Failed, "failed"),
        };
        counter!("almadia_snapshots_sent", "outcome" => outcome).increment(1);
        group.raft.snapshot_sent(to, status);
    }
}

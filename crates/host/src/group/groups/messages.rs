//! The messages that a group receives, and the Ready loop that produces its output.

use std::mem;

use almadia::{Body, Message, NodeId, SnapshotStatus};
use bytes::Bytes;
use metrics::counter;

use super::budgets;
use super::{Groups, current};
use crate::event_log::LogLine;
use crate::flow::Sender;
use crate::group::pipeline::Work;
use crate::group::running::{Activity, RoleInTerm, RunningGroup};
use crate::log::GroupId;
use crate::membership::{CATALOG, FIRST_GROUP, HostId, Liveness, ReplicaKey};
use crate::settings::Settings;
use crate::storage::{Storage, Written};
use crate::transport::{Frame, SendError, SleepSignal, Transferred, Transport, in_parts};

const OTHER_HISTORY: &str = "the leader contradicts an entry that this replica has committed, so the two have different histories. \
                             Keep a copy of the directories of both hosts, and then replace this replica";

/// The part of the output of a group that concerns other parts.
pub(crate) struct GroupOutput {
    pub(crate) has_reads: bool,
    /// Whether the replica may have begun or ceased to lead.
    pub(crate) has_new_role: bool,
    pub(crate) wants_snapshot: bool,
    /// Whether the writes have used up their room.
    pub(crate) is_out_of_room: bool,
    /// The `InstallSnapshot` messages, which were not sent yet.
    pub(crate) snapshots: Vec<Message>,
}

/// Sends the messages of a group, except for the `InstallSnapshot` messages, which it returns.
fn send(
    id: GroupId,
    group: &mut RunningGroup,
    messages: Vec<Message>,
    transport: &mut Transport,
) -> Vec<Message> {
    let mut snapshots = Vec::new();
    for message in messages {
        // A sleeping follower withholds answers that its leader would ignore. A leader that
        // coalesces its ticks omits heartbeats that carry no news.
        if group.raft.withholds(&message) || group.omits(&message) {
            continue;
        }
        if let Body::AppendEntries(append) = &message.body {
            if !append.entries.is_empty() {
                transport
                    .replica_budget(message.to)
                    .spend(append.entries.size_bytes());
            }
        }
        // A snapshot is refused if its file is damaged, or if the replica is sealed: it has
        // diverged, so its state must not spread.
        if !matches!(message.body, Body::InstallSnapshot(_)) {
            transport.send_to_replica(message.to, Frame::Message(id, message));
        } else if group.has_bad_snapshot || group.is_sealed() {
            // The Raft node asks again, until the file is replaced.
            group.raft.snapshot_sent(message.to, SnapshotStatus::Failed);
        } else {
            snapshots.push(message);
        }
    }
    snapshots
}

/// Sends commands to their leaders.
fn forward(
    id: GroupId,
    all: Vec<(NodeId, Vec<Bytes>)>,
    settings: &Settings,
    transport: &mut Transport,
) {
    for (leader, commands) in all {
        for part in in_parts(commands, settings.max_message_bytes(), Bytes::len) {
            transport
                .replica_budget(leader)
                .spend(part.iter().map(|it| it.len() as u64).sum());
            transport.send_to_replica(leader, Frame::Commands(id, part));
        }
    }
}

/// Returns the leader for which a follower has commands.
fn receiver_of_writes(group: &RunningGroup) -> Option<NodeId> {
    let leader = group.other_leader()?;
    group.raft.has_unsent_writes().then_some(leader)
}

/// Runs before the output of a group is collected. Announces that this replica is awake, and
/// reports a new apply lag to the leader. Also ends the lease if the settings of a peer make leases
/// unsafe.
fn send_replica_news(group: &mut RunningGroup, hosts: &Liveness, transport: &mut Transport) {
    let id = group.id();
    if id != FIRST_GROUP {
        // `Awake` asks for a heartbeat. It goes to the leader, or to the possible leaders if none
        // is known.
        for to in group.raft.take_awake_recipients(hosts) {
            transport.send_to_replica(to, Frame::SleepSignal(id, SleepSignal::Awake));
        }
    }
    // The acknowledgement of the last entries could otherwise bring the leadership before the next
    // tick.
    if let Some(leader) = group.other_leader() {
        if group.raft.apply_lag_ticks.is_none() && group.has_long_apply_lag() {
            group.raft.set_apply_lag(true);
            transport.send_to_replica(leader, Frame::ApplyLag(id));
        }
    }
    planted!(OtherTimeout => return);
    if transport.hosts_with_shorter_lease().next().is_some() {
        group.raft.end_lease();
    }
}

impl Groups {
    /// Passes a message to a group. Returns whether to call
    /// [`run_ready_loop`](Self::run_ready_loop) at once: an idle group and a follower that
    /// coalesces its ticks have little to batch, and are in the cache of the processor now.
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
        let stepped = group.raft.step(message);
        if group.raft.has_other_history {
            self.fail(id, &OTHER_HISTORY);
            return false;
        }
        let is_idle = group.activity == Activity::Idle && group.raft.is_idle();
        let is_due = is_idle || group.coalesces_ticks() && !group.is_leader();
        if !is_due {
            self.touched.insert(id);
        }
        self.check(id, stepped).is_some() && is_due
    }

    /// Records that a `Ready` is durable.
    pub(crate) fn written(&mut self, key: ReplicaKey, number: u64) {
        if let Some(written) = self.touch_run(key).map(|it| it.raft.written(number)) {
            self.check(key.group, written);
        }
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
        group.has_bad_snapshot |= matches!(result, Err(SendError::Lost(_)));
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

    /// Runs the Ready loop of a group, and acts on its output: adds its log writes to the batch,
    /// sends its messages, and passes committed entries to the state machine. A leader appends
    /// about `room` bytes of users' writes. Returns `None` if the group does not run or has failed.
    pub(crate) fn run_ready_loop(
        &mut self,
        id: GroupId,
        mut room: u64,
        hosts: &Liveness,
        storage: &mut Storage,
        transport: &mut Transport,
    ) -> Option<GroupOutput> {
        let mut group = current(&mut self.view.running, id, self.view.now)?;
        if self.scheduler.may_sleep(id) {
            group.raft.replace_lost_leader(hosts);
        }
        send_replica_news(group, hosts, transport);
        // A follower forwards its writes, so the budget of the link to its leader replaces the room
        // of the log.
        let leader = receiver_of_writes(group);
        if let Some(leader) = leader {
            room = transport.allowance(transport.host_of(leader), Sender::Replica(id));
        }
        self.budgets.grant(group, hosts, transport);
        group.prepare_service_writes(&self.view.settings, &self.clocks, self.view.instant);
        // A leader that a single request has woken may sleep again at once.
        let is_briefly_awake = group.raft.has_woken_briefly();
        let sleep_point = if is_briefly_awake {
            self.scheduler.try_sleep(group, hosts)
        } else {
            None
        };
        // On a full disk, the catalog writes only within its reserve.
        if id == CATALOG && group.is_leader() {
            room = room.min(self.catalog_room.unwrap_or(room));
        }

        let batch_bytes = storage.batch.size_bytes();
        let work = match group.raft.ready_loop(&mut storage.batch, &mut room) {
            Ok(work) => work,
            Err(error) => return self.check(id, Err(error)),
        };

        if !group.shows_leader() {
            // A caller may look at the status as soon as the new leader has served it.
            self.publish(id);
            group = self.view.running.get_mut(&id)?;
        }
        let role = RoleInTerm {
            term: group.term(),
            is_leader: group.is_leader(),
        };
        let mut output = GroupOutput {
            has_reads: !work.reads.is_empty(),
            has_new_role: mem::replace(&mut group.collected_as, role) != role,
            wants_snapshot: work.wants_snapshot,
            is_out_of_room: room == 0,
            snapshots: Vec::new(),
        };
        let is_busy = work.written.is_some() || output.has_reads || !work.forwarded.is_empty();
        let full_link = if room == 0 { leader } else { None };
        output.snapshots = self.dispatch_work(id, work, full_link, hosts, storage, transport)?;
        if let Some(sleep_point) = sleep_point {
            self.announce_sleep(id, sleep_point, transport);
        }
        if is_busy {
            self.note_busy(id);
        }
        if is_briefly_awake && output.has_reads {
            // The next pass can let the group sleep again.
            self.touched.insert(id);
        }
        self.invalidate_leader_metrics(id);
        self.charge_catalog_reserve(id, (storage.batch.size_bytes() - batch_bytes) as u64);
        Some(output)
    }

    /// Passes the output of a Ready loop to the readers, the state machine, the log and the
    /// peers. Returns the `InstallSnapshot` messages, which compaction sends. `full_link` is
    /// the leader of a follower whose writes have used up the budget of that link.
    fn dispatch_work(
        &mut self,
        id: GroupId,
        work: Work,
        full_link: Option<NodeId>,
        hosts: &Liveness,
        storage: &mut Storage,
        transport: &mut Transport,
    ) -> Option<Vec<Message>> {
        let group = self.view.running.get_mut(&id)?;
        group.answer_reads(&work.reads);
        self.usage
            .note(group, &work, self.view.now, self.view.instant);
        self.postponed
            .queue_tasks(group, work.tasks, &mut self.jobs);
        self.fetching
            .collect(group, storage, transport, &mut self.jobs);
        self.budgets.queue_on_full_links(group, transport);
        if let Some(leader) = full_link {
            if group.raft.has_unsent_writes() {
                budgets::wait(group, leader, transport);
            }
        }
        if let Some(number) = work.written {
            storage.report(Written::Ready(group.key(), number));
        }
        self.scheduler
            .update_after_work(group, hosts, self.view.settings.limits.turns);
        let snapshots = send(id, group, work.messages, transport);
        forward(id, work.forwarded, &self.view.settings, transport);
        if group.is_done() {
            self.pause_ticks_at_once(id, hosts);
        }
        Some(snapshots)
    }
}

//! The output of a group: when its Ready loop runs, and where the results go.
//!
//! A write reaches each replica several times: as a command or an entry, when it is durable, with
//! each acknowledgement, and when it is applied. Only the first of these and the commit have much
//! output. So [`Groups::review_output`] omits the Ready loop after the others.

use std::mem;

use almadia::{Body, Message, NodeId, ReadyPool, SnapshotStatus};
use bytes::Bytes;

use super::{Groups, current};
use crate::flow::Sender;
use crate::group::pipeline::Work;
use crate::group::running::RunningGroup;
use crate::log::GroupId;
use crate::membership::{CATALOG, FIRST_GROUP, Liveness, ReplicaKey};
use crate::settings::Settings;
use crate::storage::{Storage, Written};
use crate::transport::{Frame, SleepPoint, SleepSignal, Transport, in_parts};

/// The memory for the output of one group at a time. All groups share it, so it needs no
/// allocations, and stays in the cache of the processor.
#[derive(Default)]
pub(super) struct OutputBuffers {
    pub(super) pool: ReadyPool,
    /// Empty between two Ready loops.
    work: Work,
}

/// What was decided before a Ready loop.
struct LoopPlan {
    /// The bytes of users' writes that the group may still append or forward.
    room: u64,
    /// The leader for which a follower has writes.
    receiver: Option<NodeId>,
    /// Whether a single request has woken this leader, and the position at which it sleeps again.
    is_briefly_awake: bool,
    sleep_point: Option<SleepPoint>,
}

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
    messages: &mut Vec<Message>,
    transport: &mut Transport,
) -> Vec<Message> {
    let mut snapshots = Vec::new();
    for message in messages.drain(..) {
        // A sleeping follower withholds answers that its leader would ignore. A leader that
        // coalesces its ticks omits heartbeats that no follower waits for.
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
        } else if group.saving.has_bad_snapshot || group.is_sealed() {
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
    all: &mut Vec<(NodeId, Vec<Bytes>)>,
    settings: &Settings,
    transport: &mut Transport,
) {
    for (leader, commands) in all.drain(..) {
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
        if group.raft.eligibility.apply_lag_ticks.is_none() && group.has_long_apply_lag() {
            group.raft.set_apply_lag(true);
            transport.send_to_replica(leader, Frame::ApplyLag(id));
        }
    }
    planted!(OtherTimeout => return);
    let has_leases = group.raft.node().config().lease_reads();
    if has_leases && transport.hosts_with_shorter_lease().next().is_some() {
        group.raft.end_lease();
    }
}

impl Groups {
    /// Decides when to collect the output of a group, after an acknowledgement, a write or applied
    /// entries. Returns true if the caller has to [run its Ready loop](Self::run_ready_loop) now: a
    /// group with few writes has little to batch, and is in the cache of the processor.
    ///
    /// **Invariant:** the group is left out only if a Ready loop would have no output, and would
    /// not wake it or let its Raft node sleep.
    pub(crate) fn review_output(&mut self, id: GroupId, hosts: &Liveness) -> bool {
        self.invalidate_leader_metrics(id);
        let Some(group) = self.view.running.get_mut(&id) else {
            return false;
        };
        let slots = self.view.settings.limits.turns;
        if !group.may_have_output() {
            if group.is_done() {
                self.scheduler.update_after_work(group, hosts, slots);
                self.pause_ticks_at_once(id, hosts);
                return false;
            }
            if !self.scheduler.awaits_end_of_work(group, slots) {
                return false;
            }
        }
        let has_few_writes =
            group.coalesces_ticks() || group.raft.has_woken_briefly() || group.raft.is_asleep();
        // A touched group has further work, which should share its messages and its write.
        if has_few_writes && !self.touched.contains(&id) && !self.failed.contains_key(&id) {
            return true;
        }
        self.touched.insert(id);
        false
    }

    /// Records that a `Ready` is durable. A follower sends its acknowledgements at once. Returns
    /// the result of [`review_output`](Self::review_output).
    pub(crate) fn written(
        &mut self,
        key: ReplicaKey,
        number: u64,
        hosts: &Liveness,
        transport: &mut Transport,
    ) -> bool {
        let group = current(&mut self.view.running, key.group, self.view.now);
        let Some(group) = group.filter(|it| it.key() == key) else {
            return false;
        };
        let work = &mut self.buffers.work;
        let written = group.raft.finish_write(number, work);
        let is_acknowledgement = |it: &Message| matches!(it.body, Body::AppendEntriesResponse(_));
        if written.is_ok()
            && work.tasks.is_empty()
            && !group.raft.has_postponed_work()
            && work.messages.iter().all(is_acknowledgement)
        {
            for message in work.messages.drain(..) {
                transport.send_to_replica(message.to, Frame::Message(key.group, message));
            }
        } else {
            group.raft.postpone(work);
        }
        self.check(key.group, written).is_some() && self.review_output(key.group, hosts)
    }

    /// Runs the Ready loop of a group, and acts on its output: adds its log writes to the batch,
    /// sends its messages, and passes committed entries to the state machine. A leader appends
    /// about `room` bytes of users' writes. Returns `None` if the group does not run or has failed.
    pub(crate) fn run_ready_loop(
        &mut self,
        id: GroupId,
        room: u64,
        hosts: &Liveness,
        storage: &mut Storage,
        transport: &mut Transport,
    ) -> Option<GroupOutput> {
        let mut plan = self.prepare_loop(id, room, hosts, transport)?;
        let group = self.view.running.get_mut(&id)?;
        let batch_bytes = storage.batch.size_bytes();
        let OutputBuffers { pool, work } = &mut self.buffers;
        let ready_loop = group.raft.with_buffers(pool, |raft| {
            raft.hasten_member_change(hosts);
            raft.ready_loop(&mut storage.batch, &mut plan.room, work)
        });
        if let Err(error) = ready_loop {
            *work = Work::default();
            return self.check(id, Err(error));
        }
        if !group.shows_leader() {
            // A caller may look at the status as soon as the new leader has served it.
            self.publish(id);
        }
        let output = self.dispatch_work(id, &plan, hosts, storage, transport)?;
        if let Some(sleep_point) = plan.sleep_point {
            self.announce_sleep(id, sleep_point, transport);
        }
        if plan.is_briefly_awake && output.has_reads {
            // The next pass can let the group sleep again.
            self.touched.insert(id);
        }
        self.invalidate_leader_metrics(id);
        self.charge_catalog_reserve(id, (storage.batch.size_bytes() - batch_bytes) as u64);
        Some(output)
    }

    /// Gives a group what its Ready loop needs: news of other hosts, budgets, and a timestamp.
    fn prepare_loop(
        &mut self,
        id: GroupId,
        mut room: u64,
        hosts: &Liveness,
        transport: &mut Transport,
    ) -> Option<LoopPlan> {
        let group = current(&mut self.view.running, id, self.view.now)?;
        if self.scheduler.may_sleep(id) {
            group.raft.replace_lost_leader(hosts);
        }
        send_replica_news(group, hosts, transport);
        // A follower forwards its writes, so the budget of the link to its leader replaces the room
        // of the log.
        let receiver = receiver_of_writes(group);
        if let Some(leader) = receiver {
            room = transport.allowance(transport.host_of(leader), Sender::Replica(id));
        }
        // On a full disk, the catalog writes only within its reserve.
        if id == CATALOG && group.is_leader() {
            room = room.min(self.catalog_room.unwrap_or(room));
        }
        self.budgets.grant(group, hosts, transport);
        let clocks = (&self.clocks, self.era);
        group.prepare_service_writes(&self.view.settings, clocks, self.view.instant);
        let is_briefly_awake = group.raft.has_woken_briefly();
        let sleep_point = if is_briefly_awake {
            self.scheduler.try_sleep(group, hosts)
        } else {
            None
        };
        Some(LoopPlan {
            room,
            receiver,
            is_briefly_awake,
            sleep_point,
        })
    }

    /// Passes the output of a Ready loop to the readers, the state machine, the log and the peers.
    /// Returns the part that concerns other parts of the engine.
    fn dispatch_work(
        &mut self,
        id: GroupId,
        plan: &LoopPlan,
        hosts: &Liveness,
        storage: &mut Storage,
        transport: &mut Transport,
    ) -> Option<GroupOutput> {
        let is_shared = self.has_several_busy();
        let group = self.view.running.get_mut(&id)?;
        let work = &mut self.buffers.work;
        let is_busy =
            work.written.is_some() || !work.reads.is_empty() || !work.forwarded.is_empty();
        self.usage
            .note(group, work, self.view.now, self.view.instant);
        let reads = mem::take(&mut work.reads);
        group.answer_reads(&reads);
        self.applying
            .queue_tasks(group, &mut work.tasks, is_shared, &mut self.jobs);
        self.fetching
            .collect(group, storage, transport, &mut self.jobs);
        self.budgets.queue_on_full_links(group, transport);
        if let Some(leader) = plan.receiver {
            if plan.room == 0 && group.raft.has_unsent_writes() {
                self.budgets.wait(group, leader, transport);
            }
        }
        if let Some(number) = work.written.take() {
            storage.report(Written::Ready(group.key(), number));
        }
        self.scheduler
            .update_after_work(group, hosts, self.view.settings.limits.turns);
        let role = group.role_in_term();
        let output = GroupOutput {
            has_reads: !reads.is_empty(),
            has_new_role: mem::replace(&mut group.collected_as, role) != role,
            wants_snapshot: mem::take(&mut work.wants_snapshot),
            is_out_of_room: plan.room == 0,
            snapshots: send(id, group, &mut work.messages, transport),
        };
        forward(id, &mut work.forwarded, &self.view.settings, transport);
        if group.is_done() {
            self.pause_ticks_at_once(id, hosts);
        }
        if is_busy {
            self.note_busy(id);
        }
        Some(output)
    }
}

//! One Raft group on one host: its Raft node, and the unfinished writes and reads of callers.
//!
//! This file passes ticks and messages to the Raft node, and `output` runs its Ready loop. The
//! other submodules decide about requests, members, leadership, compaction and sleep. The state
//! machine is not part of this code, because a job applies the entries: see `machine/replica.rs`.
//!
//! An idle node gets only some of the ticks, and a sleeping node gets none.

mod compaction;
mod fetching;
mod flow;
mod leadership;
mod membership;
mod output;
mod partitions;
mod placed;
mod recovery;
mod requests;
mod sleep;
mod stalls;

use std::sync::Arc;

use almadia::{
    AcknowledgeError, Body, Config, Entry, Halted, LogId, LogIndex, Message, NodeId, Payload,
    RawNode, RoleKind, SnapshotStatus, StartError, StepError, Storage, Term,
};
use bytes::Bytes;

use self::compaction::CompactionLimits;
use self::flow::DiskState;
use self::leadership::Eligibility;
use self::membership::Roster;
use self::placed::PlacedState;
use self::requests::WriteState;
use self::sleep::SleepState;
use super::observer::GroupEventLog;
use super::peers::Peers;
use super::pipeline::{Pipeline, Work};
use super::reads::Reads;
use crate::clock::Tick;
use crate::event_log::LogLine;
use crate::log::{Directory, Files};
use crate::machine::{Applied, Origin, is_write};
use crate::membership::{CATALOG, Liveness, Members};
use crate::storage::GroupStorage;
use crate::tuning::{AWAKE_TICKS, REQUESTED_TICKS};

/// A Raft group on one host. Each submodule has the state of its own subject.
#[derive(Debug)]
// Each tick and each write read the fields up to `node`, of thousands of groups. So they are next
// to each other.
#[repr(C)]
pub(crate) struct Group<F: Files = Directory> {
    /// The number of ticks since this group was opened.
    now: Tick,
    applied: LogIndex,
    /// The tick from which leases are valid. The Raft node has missed ticks, so it would
    /// overestimate an earlier lease.
    leases_from: Tick,
    pub(super) disks: DiskState,
    /// Whether the followers with full disks get no entries now, and can sleep without them.
    pub(super) spares_full_disks: bool,
    /// Whether the group began with data that no log entry contains, for example a part of the
    /// state of another group.
    has_first_state: bool,
    /// Whether each new commit index is made durable.
    pub(super) stores_commits: bool,
    /// Whether a leader has sent an entry that contradicts a committed one.
    pub(super) has_other_history: bool,
    /// Whether one of the latest committed entries [is for the engine](Self::is_for_engine).
    pub(super) has_urgent_entry: bool,
    /// `None` for a group on all hosts.
    placed: Option<Box<PlacedState>>,
    /// The output that the next Ready loop returns.
    work: Option<Box<Work>>,
    sleep: SleepState,
    pub(super) eligibility: Eligibility,
    pipeline: Pipeline,
    reads: Reads,
    pub(super) writing: WriteState,
    node: RawNode<GroupStorage<F>>,
    peers: Peers,
    roster: Roster,
    compaction: CompactionLimits,
    /// `None` outside of an engine.
    event_log: Option<Arc<GroupEventLog>>,
}

impl<F: Files> Group<F> {
    /// Starts the Raft node of a group.
    ///
    /// `members` are the members in the replicated state of the group. `origin` identifies this
    /// start of the host, so each start needs a different one. A member can be replaced after it
    /// has sent nothing for `replace_after` ticks. `event_log` receives the events of the node.
    ///
    /// # Errors
    ///
    /// If the storage cannot be read, or if its data is inconsistent.
    pub(crate) fn open(
        config: Config,
        storage: GroupStorage<F>,
        origin: Origin,
        members: Arc<Members>,
        replace_after: u64,
        event_log: Option<Arc<GroupEventLog>>,
    ) -> Result<Self, StartError> {
        let id = storage.id();
        let saved = storage.last_snapshot().ok().flatten();
        let members_term = config.applied().map_or(Term::ZERO, |it| it.id().term);
        let mut node = match event_log.clone() {
            Some(observer) => RawNode::with_observer(config, storage, observer)?,
            None => RawNode::new(config, storage)?,
        };
        node.set_skip_commit_broadcast(true);
        let applied = node.last_applied();
        Ok(Self {
            now: Tick::START,
            applied,
            leases_from: Tick::START,
            disks: DiskState::default(),
            spares_full_disks: false,
            has_first_state: false,
            stores_commits: false,
            has_other_history: false,
            has_urgent_entry: false,
            placed: None,
            work: None,
            sleep: SleepState::new(id),
            eligibility: Eligibility::default(),
            pipeline: Pipeline::default(),
            reads: Reads::default(),
            writing: WriteState::new(origin),
            node,
            peers: Peers::default(),
            roster: Roster::new(members, members_term, replace_after),
            compaction: CompactionLimits {
                saved: saved.map_or(LogId::ZERO, |it| it.last_included),
                retained_after: None,
            },
            event_log,
        })
    }

    /// Reduces the number of ticks that the Raft node gets while the group is idle.
    ///
    /// All hosts of the group must have the same setting. Otherwise the rare heartbeats of an idle
    /// leader come too late for the followers.
    #[must_use]
    pub(crate) const fn resting_when_idle(mut self) -> Self {
        self.sleep.slows_when_idle = true;
        self
    }

    /// Records that the group began with an existing state, which no log entries can reproduce.
    ///
    /// A host with an empty log lacks this state, so it must not become the leader. This host
    /// therefore ignores vote requests from such a host.
    #[must_use]
    pub(crate) const fn with_first_state(mut self) -> Self {
        self.has_first_state = true;
        self
    }

    /// Returns the Raft node, so that the caller can read its status.
    pub(crate) const fn node(&self) -> &RawNode<GroupStorage<F>> {
        &self.node
    }

    /// Returns the number of ticks since this group was opened.
    #[must_use]
    pub(crate) const fn now(&self) -> u64 {
        self.now.since_start()
    }

    pub(crate) const fn current_tick(&self) -> Tick {
        self.now
    }

    /// Returns whether the group is idle: for some time, it has had no requests and no messages
    /// except heartbeats.
    #[must_use]
    pub(crate) const fn is_idle(&self) -> bool {
        self.sleep.idle_clock.is_idle(self.now)
    }

    /// Marks the group as busy for some time. The Raft node of a busy group gets every tick, but
    /// the node of an idle group skips most ticks. This also ends a sleep, and keeps a leader from
    /// sleeping again for `AWAKE_TICKS`.
    pub(crate) fn wake(&mut self) {
        self.end_sleep();
        self.sleep.is_briefly_awake = false;
        self.sleep.awake_until = self.sleep.awake_until.max(self.now + AWAKE_TICKS);
        self.sleep.idle_clock.wake(self.now);
    }

    /// Returns whether the engines of other hosts act on a command, so that a procedure can wait
    /// until they have applied it. Only the writes of users are not like that.
    pub(super) fn is_for_engine(&self, is_write: bool) -> bool {
        !is_write || self.node.storage().id() == CATALOG
    }

    /// Records that a caller on another host waits for a new commit index. For some time, the
    /// leader sends each new commit index immediately.
    pub(super) fn broadcast_commits(&mut self) {
        if self.now >= self.writing.broadcasts_commits_until {
            self.node.set_skip_commit_broadcast(false);
        }
        self.writing.broadcasts_commits_until = self.now + REQUESTED_TICKS;
    }

    /// Records whether the disk of this host is full.
    ///
    /// While it is full, this host accepts no new commands, but its Raft node still votes and
    /// answers reads.
    pub(crate) const fn set_disk_full(&mut self, is_disk_full: bool) {
        self.disks.is_full = is_disk_full;
    }

    /// Returns whether the disk of this host is full.
    #[must_use]
    pub(crate) const fn is_disk_full(&self) -> bool {
        self.disks.is_full
    }

    /// Returns the index of the last entry that was removed from the log, or 0 if no entry was
    /// removed.
    #[must_use]
    pub(crate) fn log_start(&self) -> u64 {
        let first = self.node.storage().first_index();
        first.map_or(0, |first| first.previous().0)
    }

    /// Advances the clock by `ticks`. Returns whether the group may have work to do. `hosts` shows
    /// which other hosts are running, and which of their disks are full.
    ///
    /// Normally, pass 1, even if the process was paused and has missed several ticks. With all
    /// missed ticks at once, this replica could start an election although unread messages from the
    /// leader have already arrived. With [leases](almadia::ConfigBuilder::lease_reads), pass the
    /// number of all ticks since the last call instead. A lease can expire while the process is
    /// paused, so the missed ticks count too.
    ///
    /// # Errors
    ///
    /// If the storage cannot be read.
    pub(crate) fn tick(&mut self, ticks: u32, hosts: &Liveness) -> Result<bool, Halted> {
        self.now += u64::from(ticks);
        self.disks.is_leader_full = self.node.leader().is_some_and(|it| hosts.is_full(it));
        if self.awaits_disk() || !self.is_due(hosts) {
            return Ok(false);
        }
        if self.now >= self.writing.broadcasts_commits_until
            && !self.node.config().skip_commit_broadcast()
        {
            self.node.set_skip_commit_broadcast(true);
        }
        // While this node leads, the entries in its own log are not lost.
        match self.node.role() {
            RoleKind::Leader => {
                self.note_ineligible_hosts(hosts);
                self.avoid_partial_partitions(hosts);
                self.change_members();
                self.yield_leadership(hosts);
                self.leave_slow_disk(hosts);
                self.leave_host_on_probation(hosts);
            }
            RoleKind::Follower | RoleKind::PreCandidate | RoleKind::Candidate => {
                if self.node.leader().is_some() {
                    self.writing.writes.tick(
                        self.now,
                        self.writing.has_reliable_leader && !self.disks.is_leader_full,
                    );
                }
                self.peers.forget();
                self.lead_after_recovery();
            }
        }
        self.step_down_if_stalled(hosts);
        if self.abstains() {
            self.tick_without_campaign()?
        } else {
            self.tick_with_campaign(ticks)?
        }
        self.note_silence();
        Ok(true)
    }

    /// Returns whether the Raft node gets the current tick. An idle group skips most ticks. A
    /// sleeping one skips all, which also ends its lease, because a lease is counted in ticks.
    ///
    /// This wakes the group if it needs every tick again. That applies to a sleeping leader that
    /// has to hand over, an idle group with work, and an idle leader with a pending membership
    /// change.
    fn is_due(&mut self, hosts: &Liveness) -> bool {
        if self.is_asleep() {
            if self.node.role() != RoleKind::Leader || !self.has_to_yield() {
                self.end_lease();
                return false;
            }
            self.wake();
        }
        if !self.sleep.slows_when_idle {
            return true;
        }
        let is_busy = self.is_busy();
        let is_due = self.sleep.idle_clock.is_due(self.now);
        // The clock of the leader limits how fast the members change.
        if is_busy || is_due && self.node.role() == RoleKind::Leader && !self.is_complete() {
            self.wake();
        }
        // A silent leader does not wake the group. It may only have paused, and its next heartbeat
        // can be far away.
        is_busy || is_due || self.has_lost_leader(hosts)
    }

    /// Returns whether the group lacks a leader, or has unfinished work.
    fn is_busy(&self) -> bool {
        self.node.leader().is_none()
            || self.has_writes()
            || !(self.reads.is_empty() && self.pipeline.is_empty())
    }

    /// Returns whether the leader is on another host whose keepalives have stopped. That host may
    /// have failed.
    fn has_lost_leader(&self, hosts: &Liveness) -> bool {
        let leader = self.node.leader();
        leader.is_some_and(|it| it != self.node.id() && hosts.is_silent(it))
    }

    /// Returns the number of ticks until the Raft node of an idle group gets its next tick, if
    /// nothing else happens. Returns `None` if the group needs every tick.
    pub(crate) fn tick_pause(&self, hosts: &Liveness) -> Option<u64> {
        let is_idle = self.sleep.slows_when_idle
            && self.is_idle()
            && !self.is_busy()
            && !self.has_lost_leader(hosts);
        is_idle.then(|| self.sleep.idle_clock.until_due(self.now))
    }

    /// Returns whether the Raft node can miss a few ticks. It cannot if it uses leases, knows no
    /// leader, has to hand over, or is a new leader that still observes its peers.
    pub(super) fn can_skip_ticks(&self) -> bool {
        let is_established = if self.node.role() == RoleKind::Leader {
            self.peers.are_known()
        } else {
            self.node.leader().is_some()
        };
        is_established && !self.has_to_yield() && !self.node.config().lease_reads()
    }

    /// Advances the clock by ticks that the Raft node does not get, for example while it is
    /// [idle](Self::tick_pause).
    pub(crate) fn skip(&mut self, ticks: u64) {
        self.now += ticks;
        self.end_lease();
    }

    /// Stops the use of the lease for one election timeout, so that a majority has to confirm each
    /// read. After this time, the Raft node can base a lease only on answers that have arrived
    /// since this call.
    pub(super) fn end_lease(&mut self) {
        self.leases_from = self.now + u64::from(self.node.config().election_timeout_ticks());
    }

    /// Processes a message from another node.
    ///
    /// # Errors
    ///
    /// If the storage cannot be read. A rejected message changes nothing, and is not an error.
    pub(crate) fn step(&mut self, message: Message) -> Result<(), Halted> {
        if self.is_from_before_recovery(&message) || self.awaits_disk() {
            return Ok(());
        }
        self.note_contact(&message);
        self.peers.heard(message.from, self.now);
        if self.has_first_state && is_empty_candidate(&message) {
            return Ok(());
        }
        if self.disks.is_full && !self.disks.is_leader_full && has_new_writes(&message) {
            // The leader sends these entries again.
            return Ok(());
        }
        let body = &message.body;
        // A leader that has woken for a single request expects these answers. They must not keep it
        // awake afterwards.
        let is_expected =
            self.sleep.is_briefly_awake && matches!(body, Body::AppendEntriesResponse(_));
        if !is_expected && !matches!(body, Body::Heartbeat(_) | Body::HeartbeatResponse(_)) {
            self.wake();
        }
        if matches!(message.body, Body::TransferLeader { transferee } if !self.can_pass_leadership(transferee))
        {
            // The sender asks again. An idle leader receives too few messages to know whether the
            // other node runs. It has woken up now.
            return Ok(());
        }
        if let Body::TransferLeader { transferee } = message.body {
            self.log_hand_over(transferee, "a caller has requested it");
        }
        if matches!(message.body, Body::TimeoutNow) {
            self.eligibility.transfer_term = Term(message.term.0.saturating_add(1));
        }
        // This replica was chosen to replace a lost leader. It repeats its own campaign instead of
        // granting the pre-vote of a rival.
        if self.outranks(&message) {
            self.campaign();
            return self.halted();
        }
        if matches!(message.body, Body::ReadIndex(_)) {
            self.broadcast_commits();
        }
        let leader = self.node.leader();
        let refused = self.node.step(message).err();
        if self.node.leader() != leader {
            self.sleep.led_since = self.now;
        }
        self.has_other_history |= matches!(refused, Some(StepError::ConflictsWithCommitted { .. }));
        let reply = refused.and_then(StepError::into_reply);
        if let Some(reply) = reply {
            self.work.get_or_insert_default().messages.push(reply);
        }
        self.roster.is_removed &= self.node.leader().is_none();
        self.halted()
    }

    /// Records whether the node `to` has received a snapshot. The leader sends no entries to that
    /// node until this call, or until the node itself acknowledges the snapshot.
    pub(crate) fn snapshot_sent(&mut self, to: NodeId, status: SnapshotStatus) {
        self.node.report_snapshot(to, status);
    }

    fn log(&self, line: LogLine) {
        self.event_log.iter().for_each(|it| it.record(line));
    }

    /// Returns the error that has stopped the Raft node for good, if there is one.
    fn halted(&self) -> Result<(), Halted> {
        self.node.halted().cloned().map_or(Ok(()), Err)
    }

    /// Records that messages to this node cannot be delivered now.
    pub(crate) fn unreachable(&mut self, node: NodeId) {
        self.node.report_unreachable(node);
    }

    /// Records that the state machine has applied all entries up to `index`. Returns the numbers
    /// and results of the writes for which callers on this host wait.
    ///
    /// `writes` contains the outcomes of all writes that were applied since the last call.
    /// `members` contains all replicas that have ever been members of the group.
    ///
    /// # Errors
    ///
    /// If the Raft node has not returned the entry at `index` yet, or if the storage cannot be
    /// read.
    pub(crate) fn applied(
        &mut self,
        index: LogIndex,
        writes: Vec<Applied>,
        members: &Arc<Members>,
    ) -> Result<Vec<(u64, Option<Bytes>)>, AcknowledgeError> {
        self.node.applied(index.max(self.node.last_applied()))?;
        self.applied = self.applied.max(index);
        if !Arc::ptr_eq(&self.roster.past, members) {
            self.roster.past = Arc::clone(members);
        }
        if self.writing.writes.is_empty() {
            return Ok(Vec::new());
        }
        let is_awaited = |write: &Applied| self.writing.writes.finish(write.id, self.now).is_some();
        let finished = writes.into_iter().filter(is_awaited);
        Ok(finished.map(|it| (it.id.number, it.result)).collect())
    }
}

/// Returns whether a message requests a vote or a pre-vote for a node with an empty log.
fn is_empty_candidate(message: &Message) -> bool {
    let (Body::PreVote(vote) | Body::RequestVote(vote)) = &message.body else {
        return false;
    };
    vote.last_log == LogId::ZERO
}

/// Returns whether a message has users' writes from the term of its leader. Writes from earlier
/// terms do not count, because a new leader must commit them before it can answer a read.
fn has_new_writes(message: &Message) -> bool {
    matches!(&message.body, Body::AppendEntries(append) if append.entries.iter().any(|it| it.id.term == message.term && write_size(it) > 0))
}

/// Returns the size of the users' writes in a message, in bytes.
///
/// A node with a full disk or a full log rejects only messages with such writes. Elections and
/// membership changes also need log entries, but small ones, for which there is reserved space.
pub(crate) fn write_bytes(message: &Message) -> u64 {
    let Body::AppendEntries(append) = &message.body else {
        return 0;
    };
    append.entries.iter().map(write_size).sum()
}

/// Returns the size of the user's write in an entry in bytes, or 0 for another entry.
pub(super) fn write_size(entry: &Entry) -> u64 {
    match &entry.payload {
        Payload::Data(data) if is_write(data) => data.len() as u64,
        Payload::Data(_) | Payload::Change(_) => 0,
    }
}

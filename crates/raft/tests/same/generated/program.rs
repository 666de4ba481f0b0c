//! A generated program: how it starts a node, and its run loop.

#[path = "program/decisions.rs"]
mod decisions;
#[path = "program/getters.rs"]
mod getters;
#[path = "program/restarts.rs"]
mod restarts;

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;

#[allow(
    unused_imports,
    reason = "prost needs it for nothing that is used here"
)]
use super::Codec as _;
use super::node::apply_change;
use super::raft::prelude::*;
use super::raft::{CAMPAIGN_ELECTION, CAMPAIGN_PRE_ELECTION, CAMPAIGN_TRANSFER, Error, StateRole};
use super::storage::{Disk, Log};
use crate::generated::choices::{Choices, First, Reading, Sending};
use crate::generated::shown::{Shown, Trace};
use crate::generated::world::{Crash, Election, Members, Process, Steering, View};
use crate::{Change, Mail, Style};

/// What a leader adds to the context of a read.
const MARK: u8 = b'!';

struct Program {
    choices: Choices,
    node: RawNode<Disk>,
    /// The members with which the program starts if it has stored none, and those that it then
    /// applies itself.
    first: ConfState,
    to_apply: Vec<u64>,
    /// The highest index that any run has applied. Until it is reached again, the members can be
    /// wrong.
    reached: u64,
    applied: Vec<(u64, u64)>,
    reads: Vec<(u8, u64)>,
    /// The reads that this node has started as a follower.
    forwarded: BTreeSet<u8>,
    /// Entries for the thread that applies them.
    unapplied: Vec<Entry>,
    /// The last `Ready` that the thread of the disk has, the messages that wait for it, and the log
    /// that a crash would leave.
    unpersisted: Option<(u64, Vec<Message>, Log)>,
    crash: Option<Crash>,
    /// The term and the sender of each granted vote.
    votes: BTreeSet<(u64, u64)>,
    has_outdated_quorum: bool,
    /// The context of each proposal of this leader, by the index and the term that it has shown.
    callbacks: BTreeMap<(u64, u64), Vec<u8>>,
    /// Whether the thread that applies entries stands still.
    is_stalled: bool,
    /// The index of a restored snapshot that this thread has not reported.
    restored: Option<u64>,
    /// The commit index at the last fsync.
    synced_commit: u64,
    /// The stored commit index at the last start, if the log ended before it.
    missing_commit: u64,
    /// The last membership change that any run has applied.
    reached_change: u64,
    trace: Trace,
}

fn is_change(entry: &Entry) -> bool {
    entry.get_entry_type() != EntryType::EntryNormal
}

fn single(kind: ConfChangeType, id: u64) -> ConfChange {
    let mut change = ConfChange::default();
    change.set_change_type(kind);
    change.set_node_id(id);
    change
}

/// Starts a node with these voters. Only a founder uses [`Choices::first`].
pub(crate) fn start(
    id: u64,
    choices: Choices,
    voters: &[u64],
    is_founder: bool,
) -> Box<dyn Process> {
    let mut disk = Disk::new(choices);
    let (mut first, mut to_apply) = (ConfState::from((voters.to_vec(), vec![])), Vec::new());
    disk.machine.members = first.clone();
    match choices.first {
        _ if !is_founder => {}
        First::Stored => {}
        First::Snapshot => {
            disk.machine.applied = 1;
            disk.restore(&disk.machine.snapshot(1));
        }
        First::Applied => {
            (to_apply, disk.machine.members) = (take(&mut first.voters), ConfState::default())
        }
        First::Proposed => first = ConfState::default(),
        First::Written => {
            for index in take(&mut first.voters) {
                let mut entry = Entry {
                    term: 1,
                    index,
                    ..Default::default()
                };
                entry.set_entry_type(EntryType::EntryConfChange);
                entry.set_data(
                    single(ConfChangeType::AddNode, index)
                        .write_to_bytes()
                        .unwrap()
                        .into(),
                );
                disk.append(&[entry]);
                (disk.log.hard_state.term, disk.log.hard_state.commit) = (1, index);
            }
            disk.machine.members = ConfState::default();
        }
    }
    let (applied, synced_commit) = (disk.machine.applied, disk.log.hard_state.commit);
    let node = open(id, choices, disk, applied).unwrap();
    let mut program = Program {
        choices,
        node,
        first,
        to_apply,
        reached: 0,
        applied: Vec::new(),
        reads: Vec::new(),
        forwarded: BTreeSet::new(),
        unapplied: Vec::new(),
        unpersisted: None,
        crash: None,
        votes: BTreeSet::new(),
        has_outdated_quorum: false,
        callbacks: BTreeMap::new(),
        is_stalled: false,
        restored: None,
        synced_commit,
        missing_commit: 0,
        reached_change: 0,
        trace: Trace::default(),
    };
    program.apply_first_members();
    Box::new(program)
}

fn config(id: u64, choices: Choices) -> Config {
    let (settings, parity) = (choices.settings, id as usize % 2);
    let min = settings.election_tick + settings.delay_ticks * parity;
    let has_limits = settings.timeouts > 0;
    Config {
        id,
        applied: 0,
        election_tick: settings.election_tick,
        heartbeat_tick: settings.heartbeat_tick,
        min_election_tick: if has_limits { min } else { 0 },
        max_election_tick: if has_limits {
            min + settings.timeouts
        } else {
            0
        },
        pre_vote: settings.pre_vote,
        check_quorum: settings.check_quorum,
        read_only_option: match settings.has_leases {
            true => ReadOnlyOption::LeaseBased,
            false => ReadOnlyOption::Safe,
        },
        skip_bcast_commit: settings.skip_bcast_commit,
        batch_append: settings.batch_append,
        priority: settings.priorities[parity],
        max_size_per_msg: settings.max_size_per_msg,
        max_inflight_msgs: settings.max_inflight_msgs,
        max_uncommitted_size: settings.max_uncommitted_size,
        max_committed_size_per_ready: settings.max_committed_size_per_ready,
    }
}

fn open(id: u64, choices: Choices, disk: Disk, applied: u64) -> Result<RawNode<Disk>, Error> {
    let mut config = config(id, choices);
    if choices.stores_applied && disk.log.hard_state.term != 0 {
        config.applied = applied;
    }
    RawNode::new(
        &config,
        disk,
        &slog::Logger::root(slog::Discard, slog::o!()),
    )
}

impl Program {
    fn apply_first_members(&mut self) {
        if self.node.store().machine.members.voters.is_empty() {
            for id in self.to_apply.clone() {
                let members = self.apply_single(&single(ConfChangeType::AddNode, id));
                self.node.mut_store().machine.members = members.unwrap();
            }
        }
    }

    fn apply_single(&mut self, change: &ConfChange) -> Option<ConfState> {
        self.call("apply_conf_change", |it| it.apply_conf_change(change).ok())
    }

    fn apply_change(&mut self, entry: &Entry) {
        if !is_change(entry) || decisions::is_rejected(entry) {
            return;
        }
        if let Some(members) = self.call("apply_conf_change", |it| apply_change(it, entry)) {
            decisions::check_effect(entry, &members);
            self.reached_change = self.reached_change.max(entry.index);
            self.node.mut_store().machine.members = members;
        }
    }

    fn apply(&mut self, entries: Vec<Entry>) {
        for entry in entries {
            let machine = &mut self.node.mut_store().machine;
            // The snapshot contains this entry.
            if entry.index <= machine.applied {
                continue;
            }
            assert_eq!(entry.index, machine.applied + 1, "an entry is missing");
            machine.applied = entry.index;
            if entry.get_entry_type() == EntryType::EntryNormal {
                machine.commands.extend(entry.data.first());
            }
            self.applied.push((entry.index, entry.term));
            self.reached = self.reached.max(entry.index);
            self.check_proposal(&entry);
            self.apply_change(&entry);
        }
    }

    /// The other threads finish their work.
    fn hear_from_threads(&mut self, messages: &mut Vec<Message>) {
        if let Some((number, waiting, _)) = self.unpersisted.take() {
            self.call("on_persist_ready", |it| it.on_persist_ready(number));
            messages.extend(waiting);
        }
        if self.choices.applies_nothing && self.node.snap().is_none() {
            self.apply_single(&ConfChange::default());
        }
        if self.is_stalled {
            return;
        }
        if let Some(index) = self.restored.take() {
            self.call("advance_apply", |it| it.advance_apply_to(index));
        }
        if let Some(last) = self.unapplied.last().map(|it| it.index) {
            let entries = take(&mut self.unapplied);
            self.apply(entries);
            self.call("advance_apply", |it| it.advance_apply_to(last));
        }
    }

    fn write(&mut self, ready: &Ready, messages: &mut Vec<Message>) {
        if !ready.snapshot().is_empty() {
            let entries = take(&mut self.unapplied);
            match self.choices.drops_unapplied && self.choices.applies_in_background() {
                true => self.restored = Some(ready.snapshot().get_metadata().index),
                false => self.apply(entries),
            }
            self.node.mut_store().restore(ready.snapshot());
        } else if self.choices.style == Style::PersistLater && self.unpersisted.is_none() {
            self.unpersisted = Some((0, Vec::new(), self.node.store().log.clone()));
        }
        if self.choices.sending != Sending::AsLeader || self.node.raft.state == StateRole::Leader {
            messages.extend_from_slice(ready.messages());
        }
        for read in ready.read_states() {
            let number = read.request_ctx[0];
            let is_marked =
                self.choices.reading != Reading::Unchanged && self.forwarded.contains(&number);
            assert_eq!(
                read.request_ctx,
                [number, MARK][..1 + usize::from(is_marked)]
            );
            self.reads.push((number, read.index));
        }
        let disk = self.node.mut_store();
        disk.append(ready.entries());
        if let Some(hard_state) = ready.hs() {
            disk.log.hard_state = hard_state.clone();
        }
        if ready.must_sync() {
            self.synced_commit = disk.log.hard_state.commit;
        }
    }

    /// Lets a leader look at the request for a read. Returns whether it has answered the request
    /// itself.
    fn intercepts(&mut self, request: &mut Message) -> bool {
        let raft = &mut self.node.raft;
        if request.get_msg_type() != MessageType::MsgReadIndex || raft.state != StateRole::Leader {
            return false;
        }
        let [number] = request.entries[0].data[..] else {
            panic!("the request lacks the context");
        };
        if self.choices.reading != Reading::Unchanged {
            request.entries[0].data = vec![number, MARK].into();
        }
        let has_lease = self.choices.reading == Reading::Leased && raft.commit_to_current_term();
        if has_lease {
            let mut answer = Message::default();
            answer.set_msg_type(MessageType::MsgReadIndexResp);
            (answer.to, answer.term, answer.index) =
                (request.from, raft.term, raft.raft_log.committed);
            answer.entries = request.entries.clone();
            raft.msgs.push(answer);
        }
        has_lease
    }

    /// Makes the queries that large programs make for each message. They must not read the disk.
    fn ask_cheaply(&self) {
        let (raft, fetches) = (&self.node.raft, self.node.store().fetches.get());
        assert!(raft.snap().is_none_or(|it| !it.is_empty()));
        assert_eq!(raft.ready_read_count(), raft.read_states.len());
        assert_eq!(raft.pending_request_snapshot, 0);
        assert!(raft.state == StateRole::Leader || raft.pending_read_count() == 0);
        assert_eq!(self.node.store().fetches.get(), fetches);
    }

    /// Returns whether this new leader has two changes beyond its commit index, but no majority in
    /// the members between them. The members after the second change can then have a leader of
    /// their own.
    fn lacks_votes(&self) -> bool {
        let (raft, disk) = (&self.node.raft, self.node.store());
        let settled = raft.raft_log.committed.max(disk.machine.applied);
        let mut changes = disk
            .log
            .entries
            .iter()
            .filter(|it| it.index > settled && is_change(it));
        let (Some(first), Some(_)) = (changes.next(), changes.next()) else {
            return false;
        };
        let Members {
            mut voters,
            outgoing,
            ..
        } = self.members();
        if first.get_entry_type() != EntryType::EntryConfChange
            || !outgoing.is_empty()
            || decisions::is_rejected(first)
        {
            return false;
        }
        let mut change = ConfChange::default();
        change.merge_from_bytes(&first.data).unwrap();
        match change.get_change_type() {
            _ if change.node_id == 0 => false,
            ConfChangeType::AddNode => voters.insert(change.node_id),
            ConfChangeType::AddLearnerNode | ConfChangeType::RemoveNode => {
                voters.remove(&change.node_id)
            }
        };
        let has_voted = |id: &&u64| **id == raft.id || self.votes.contains(&(raft.term, **id));
        voters.iter().filter(has_voted).count() <= voters.len() / 2
    }

    fn take_ready(&mut self) -> Ready {
        let raft = &self.node.raft;
        if self.choices.sending != Sending::Counted {
            return self.call("ready", RawNode::ready);
        }
        let counts = (
            raft.msgs.len(),
            raft.read_states.len(),
            raft.snap().is_some(),
        );
        let ready = self.call("ready", RawNode::ready);
        let messages = ready.messages().iter().chain(ready.persisted_messages());
        // Only raft 0.7 shows a message with a snapshot in advance.
        if messages
            .clone()
            .all(|it| it.get_msg_type() != MessageType::MsgSnapshot)
        {
            assert_eq!(
                counts,
                (
                    messages.count(),
                    ready.read_states().len(),
                    !ready.snapshot().is_empty()
                )
            );
        }
        ready
    }

    fn process(&mut self, messages: &mut Vec<Message>) {
        let mut ready = self.take_ready();
        if self.crashes_in(&ready) {
            return;
        }
        self.write(&ready, messages);
        let (mut committed, persisted) = (
            ready.take_committed_entries(),
            ready.take_persisted_messages(),
        );
        let mut light = match self.choices.style {
            Style::Plain => {
                self.apply(take(&mut committed));
                self.call("advance", |it| it.advance(ready))
            }
            Style::AdvanceFirst => self.call("advance", |it| it.advance(ready)),
            Style::ApplyLater => {
                self.unapplied.append(&mut committed);
                self.call("advance", |it| it.advance_append(ready))
            }
            Style::PersistLater => {
                return self.persist_later(ready, committed, persisted, messages);
            }
        };
        let shown = self.node.raft.raft_log.committed;
        self.apply(committed);
        let is_request = |it: &Message| it.get_msg_type() == MessageType::MsgReadIndex;
        assert!(!light.messages().iter().any(is_request));
        messages.extend(persisted.into_iter().chain(light.take_messages()));
        if let Some(commit) = light
            .commit_index()
            .filter(|_| self.choices.stores_light_commit)
        {
            self.node.mut_store().log.hard_state.commit = commit;
        }
        if self.choices.style == Style::ApplyLater {
            return self.unapplied.extend(light.take_committed_entries());
        }
        self.apply(light.take_committed_entries());
        self.check_commit_index(shown);
        if self.choices.reports_applied {
            self.call("advance_apply", RawNode::advance_apply);
        }
    }

    fn persist_later(
        &mut self,
        ready: Ready,
        committed: Vec<Entry>,
        persisted: Vec<Message>,
        messages: &mut Vec<Message>,
    ) {
        let (number, has_snapshot) = (ready.number(), !ready.snapshot().is_empty());
        self.call("advance_append_async", |it| it.advance_append_async(ready));
        self.unapplied.extend(committed);
        let waiting = self.unpersisted.get_or_insert_default();
        waiting.0 = number;
        waiting.1.extend(persisted);
        if has_snapshot {
            self.hear_from_threads(messages);
        }
    }
}

impl Process for Program {
    fn tick(&mut self) {
        // The crates choose the timeout at random, but a run has to be repeatable.
        let raft = &mut self.node.raft;
        let config = config(raft.id, self.choices);
        let range = config.min_election_tick()..config.max_election_tick();
        if raft.state != StateRole::Leader && range.len() > 1 {
            assert!(range.contains(&raft.randomized_election_timeout()));
            raft.set_randomized_election_timeout(
                range.start + (raft.id * 5 + raft.term * 3) as usize % range.len(),
            );
        }
        self.call("tick", RawNode::tick);
    }

    fn lead(&mut self, may_force: bool) {
        if may_force && self.choices.forces_leader && self.node.raft.promotable() {
            self.call("become_candidate", |it| it.raft.become_candidate());
            self.call("become_leader", |it| it.raft.become_leader());
        } else {
            self.call("campaign", RawNode::campaign).unwrap();
        }
    }

    fn propose(&mut self, command: u8) -> bool {
        let mut data = vec![0; [self.choices.command_bytes, 1][usize::from(command % 2)]];
        data[0] = command;
        self.propose_with(false, |node, context| node.propose(context, data))
    }

    fn propose_change(&mut self, change: &Change, is_rejected: bool) {
        let kinds = [
            (ConfChangeType::AddNode, &change.voters),
            (ConfChangeType::AddLearnerNode, &change.learners),
            (ConfChangeType::RemoveNode, &change.removed),
        ];
        let singles: Vec<_> = kinds
            .iter()
            .flat_map(|(kind, ids)| ids.iter().map(|&id| single(*kind, id)))
            .collect();
        if let [only] = &singles[..] {
            self.propose_with(is_rejected, |node, context| {
                node.propose_conf_change(context, only.clone())
            });
            return;
        }
        let mut joint = ConfChangeV2::default();
        for it in singles {
            let mut part = ConfChangeSingle::default();
            part.set_change_type(it.get_change_type());
            part.set_node_id(it.node_id);
            joint.mut_changes().push(part);
        }
        self.propose_with(is_rejected, |node, context| {
            node.propose_conf_change(context, joint)
        });
    }

    fn transfer(&mut self, to: u64) {
        self.call("transfer_leader", |it| it.transfer_leader(to));
    }

    fn steer(&mut self, steering: Steering) {
        let raft = &mut self.node.raft;
        match steering {
            Steering::Campaign(election) => {
                // Otherwise raft 0.7 panics, or may campaign with outdated members.
                let log = &raft.raft_log;
                let is_current =
                    self.unapplied.is_empty() && log.committed <= raft.store().machine.applied;
                if is_current && raft.promotable() && raft.state != StateRole::Leader {
                    raft.campaign(match election {
                        Election::PreVote => CAMPAIGN_PRE_ELECTION,
                        Election::Vote => CAMPAIGN_ELECTION,
                        Election::Forced => CAMPAIGN_TRANSFER,
                    });
                }
            }
            Steering::AbortTransfer => raft.abort_leader_transfer(),
            Steering::ClearTransferee => raft.lead_transferee = None,
            Steering::ExpireLease => raft.election_elapsed = raft.election_timeout(),
            Steering::ForgetAnswers => raft
                .mut_prs()
                .iter_mut()
                .for_each(|it| it.1.recent_active = false),
            Steering::Probe(id) => {
                raft.mut_prs()
                    .get_mut(id)
                    .into_iter()
                    .for_each(Progress::become_probe);
                // This crate creates the probe in the next call, so `msgs` does not show it
                // earlier.
                if self.choices.sending == Sending::Counted {
                    raft.ping();
                }
            }
            Steering::DropPriority => raft.set_priority(0),
            Steering::Read(number) => {
                if raft.state != StateRole::Leader {
                    self.forwarded.insert(number);
                }
                self.node.read_index(vec![number]);
            }
            Steering::Commit if raft.state == StateRole::Leader => {
                let index = raft.raft_log.committed.max(raft.raft_log.persisted);
                raft.raft_log.committed = index;
                raft.ping();
                assert_eq!(raft.raft_log.committed, index);
            }
            Steering::Commit => {}
            Steering::Stall(is_stalled) => self.is_stalled = is_stalled,
        }
        self.call(steering.name(), |_| ());
    }

    fn inactive(&self) -> Vec<u64> {
        let raft = &self.node.raft;
        let silent = raft
            .prs()
            .iter()
            .filter(|it| !it.1.recent_active && *it.0 != raft.id);
        let mut ids: Vec<u64> = silent.map(|it| *it.0).collect();
        ids.sort_unstable();
        ids
    }

    fn take_reads(&mut self) -> Vec<(u8, u64)> {
        take(&mut self.reads)
    }

    fn step(&mut self, bytes: &[u8]) {
        let mut message = Message::default();
        message.merge_from_bytes(bytes).unwrap();
        if message.get_msg_type() == MessageType::MsgRequestVoteResponse && !message.reject {
            self.votes.insert((message.term, message.from));
        }
        if self.intercepts(&mut message) {
            return;
        }
        let was_candidate = self.node.raft.state == StateRole::Candidate;
        let name = getters::name_of(&message, &self.node.raft);
        let had_snapshot = self.node.snap().is_some();
        let result = self.call(name, |it| it.step(message));
        if !had_snapshot {
            self.check_members_of_snapshot();
        }
        self.ask_cheaply();
        self.has_outdated_quorum |=
            was_candidate && self.node.raft.state == StateRole::Leader && self.lacks_votes();
        assert!(
            matches!(
                result,
                Ok(()) | Err(Error::StepPeerNotFound | Error::ProposalDropped)
            ),
            "{result:?}"
        );
    }

    fn report_snapshot(&mut self, to: u64, has_arrived: bool) {
        let status = if has_arrived {
            SnapshotStatus::Finish
        } else {
            SnapshotStatus::Failure
        };
        self.call("report_snapshot", |it| it.report_snapshot(to, status));
    }

    fn compact(&mut self) {
        let disk = self.node.mut_store();
        if disk.machine.applied >= self.reached || !self.choices.stores_members {
            disk.compact();
            self.synced_commit = disk.log.hard_state.commit;
            if let Some((.., durable)) = &mut self.unpersisted {
                *durable = disk.log.clone();
            }
        }
        self.call("compact", |_| ());
    }

    fn plan_crash(&mut self, crash: Option<Crash>) {
        self.crash = crash;
    }

    fn restart(&mut self) {
        self.start_again(None);
    }

    fn work(&mut self) -> Vec<Mail> {
        let mut messages = Vec::new();
        self.hear_from_threads(&mut messages);
        let raft = &mut self.node.raft;
        // A single voter of raft 0.7 leads before its vote is stored, so it must not crash between
        // the two.
        if self.choices.sending == Sending::Drained
            && raft.state == StateRole::Leader
            && raft.store().log.hard_state.term == raft.term
        {
            messages.append(&mut raft.msgs);
        }
        let passes = self.trace.passes;
        for _ in 0..passes.unwrap_or(if self.choices.loops { 1000 } else { 1 }) {
            if passes.is_none() && !self.node.has_ready() {
                break;
            }
            self.process(&mut messages);
        }
        assert!(
            self.node.raft.raft_log.applied <= self.node.store().machine.applied,
            "a checkpoint at raft_log.applied would lose commands"
        );
        let mail = |message: Message| Mail {
            from: self.node.raft.id,
            to: message.to,
            has_snapshot: message.get_msg_type() == MessageType::MsgSnapshot,
            bytes: message.write_to_bytes().unwrap(),
        };
        messages.into_iter().map(mail).collect()
    }

    fn take_applied(&mut self) -> Vec<(u64, u64)> {
        take(&mut self.applied)
    }

    fn view(&self) -> View<'_> {
        let (raft, machine) = (&self.node.raft, &self.node.store().machine);
        let is_busy =
            self.node.has_ready() || self.unpersisted.is_some() || !self.unapplied.is_empty();
        View {
            leads: (raft.state == StateRole::Leader).then_some(raft.term),
            term: raft.term,
            leader: raft.leader_id,
            last_index: raft.raft_log.last_index(),
            applied: machine.applied,
            commands: &machine.commands,
            is_busy,
            has_lost_change: machine.applied < self.reached_change,
            will_crash: self.crash.is_some(),
            has_outdated_quorum: self.has_outdated_quorum,
        }
    }

    fn members(&self) -> Members {
        let members = &self.node.store().machine.members;
        Members {
            voters: members.voters.iter().copied().collect(),
            learners: members.learners.iter().copied().collect(),
            outgoing: members.voters_outgoing.iter().copied().collect(),
        }
    }

    fn trace(&mut self) -> &mut Trace {
        &mut self.trace
    }

    fn show(&mut self) -> Shown {
        getters::show(&mut self.node)
    }

    fn disk(&self) -> [u64; 4] {
        let (log, state) = (&self.node.store().log, &self.node.store().log.hard_state);
        [
            state.term,
            state.vote,
            state.commit,
            log.snapshot.get_metadata().index,
        ]
    }
}

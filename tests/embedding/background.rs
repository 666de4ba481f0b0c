//! Tickets and replies in a cluster with slow disks, lost messages, snapshots and crashes.
//!
//! Each run has two copies of the cluster, and compares them after each step. One uses tickets. The
//! other keeps its own queue of `Ready`s, and calls `persisted`.

use std::collections::{BTreeMap, VecDeque};
use std::mem::take;

use almadia::{
    AcknowledgeError, Applied, Body, ConfState, Config, LogId, LogIndex, MemStorage, Message,
    Outcome, Payload, PendingWrite, Ready, Replies, Snapshot, SnapshotStatus, Storage, Ticket,
};

use super::loops::{act, numbers};
use super::tickets::store;
use crate::common::nodes::{self, Node, disk, id, open};

/// What a machine has done in one step.
#[derive(Debug, Default, PartialEq)]
struct Effects {
    sent: Vec<Message>,
    applied: Vec<LogId>,
    restored: Vec<LogId>,
    ended: Vec<(LogId, Outcome)>,
}

struct Machine {
    node: Node,
    config: almadia::ConfigBuilder,
    starts: u32,
    /// The position of the state machine, which is on a disk.
    applied: Applied,
    replies: Replies<LogId>,
    uses_tickets: bool,
    writes: VecDeque<PendingWrite>,
    readies: VecDeque<Box<Ready>>,
    /// The commit index for the next write, in the loop with `persisted`.
    deferred: Option<almadia::HardState>,
    effects: Effects,
}

impl Machine {
    fn new(number: u64, seed: u64, uses_tickets: bool) -> Self {
        let config = Config::builder(id(number)).seed(seed);
        let mut node = open(config.clone().incarnation(0), disk(3, &[]));
        node.expect_persisted();
        Self {
            node,
            config,
            starts: 0,
            applied: Applied::empty(ConfState::of_voters([1, 2, 3].map(id))),
            replies: Replies::new(),
            uses_tickets,
            writes: VecDeque::new(),
            readies: VecDeque::new(),
            deferred: None,
            effects: Effects::default(),
        }
    }

    fn work(&mut self) {
        while let Some(mut ready) = self.node.ready().unwrap() {
            if self.uses_tickets {
                self.writes
                    .extend(self.node.take_write(&mut ready).unwrap());
            } else if ready.must_sync {
                ready.hard_state = ready.hard_state.or(self.deferred.take());
            } else {
                self.deferred = ready.hard_state.take().or(self.deferred);
            }
            self.effects.sent.append(&mut ready.messages);
            for entry in take(&mut ready.committed_entries).iter().flatten() {
                self.applied.advance(entry).unwrap();
                if let Payload::Change(change) = &entry.payload {
                    self.node.apply_conf_change(change).unwrap();
                }
                self.node.applied(entry.index()).unwrap();
                self.effects.applied.push(entry.id);
                self.effects.ended.extend(self.replies.applied(entry.id));
            }
            if ready.snapshot_wanted.is_some() {
                self.compact();
            }
            if !self.uses_tickets && (ready.must_sync || !self.readies.is_empty()) {
                self.readies.push_back(ready);
            } else {
                assert_eq!(ready.messages_after_persist, []);
                self.node.recycle(ready);
            }
        }
    }

    /// Ends the oldest write.
    fn sync(&mut self) {
        let mut restore = None;
        if let Some(write) = self.writes.pop_front() {
            let ticket = store(&mut self.node, write);
            restore = self.node.written(ticket, &mut self.effects.sent).unwrap();
        }
        if let Some(mut ready) = self.readies.pop_front() {
            nodes::persist(&mut self.node, &ready);
            restore = ready.snapshot.take();
            self.effects.sent.append(&mut ready.messages_after_persist);
            while self.readies.front().is_some_and(|it| !it.must_sync) {
                let mut next = self.readies.pop_front().unwrap();
                self.effects.sent.append(&mut next.messages_after_persist);
            }
        }
        if let Some(snapshot) = restore {
            self.restore(&snapshot);
            self.node.applied(self.applied.index()).unwrap();
        }
    }

    fn restore(&mut self, snapshot: &Snapshot) {
        self.applied = snapshot.applied();
        let last = self.applied.id();
        self.effects.restored.push(last);
        self.effects.ended.extend(self.replies.restored(last));
    }

    fn compact(&mut self) {
        let log = self.node.storage_mut();
        let through = self.applied.index().min(log.hard_state().commit_index);
        let saved = log.saved_snapshot().map(|it| it.last_included.index);
        if self.applied.index() > saved.unwrap_or_default() {
            log.save_snapshot(self.applied.snapshot("state")).unwrap();
        }
        if through >= log.first_index().unwrap() {
            log.compact(through).unwrap();
        }
    }

    /// Restarts. The oldest write may have reached the disk, and all others are lost.
    fn crash(&mut self, keeps_a_write: bool) {
        let mut late: Vec<Ticket> = Vec::new();
        if keeps_a_write {
            late.extend(self.writes.pop_front().map(|it| store(&mut self.node, it)));
            if let Some(ready) = self.readies.front() {
                nodes::write(&mut self.node, ready);
            }
        }
        late.extend(self.writes.drain(..).map(|it| it.ticket));
        (self.readies, self.deferred) = (VecDeque::new(), None);
        let unknown = self.replies.close().0.map(|it| (it, Outcome::Unknown));
        self.effects.ended.extend(unknown);
        let log: MemStorage = self.node.storage().clone();
        let saved = log.saved_snapshot();
        if let Some(snapshot) = saved.filter(|it| it.last_included.index > self.applied.index()) {
            self.restore(snapshot);
        }
        self.starts += 1;
        let config = self.config.clone().incarnation(self.starts);
        self.node = open(config.applied(self.applied.clone()), log);
        self.node.expect_persisted();
        for ticket in late {
            let result = self.node.written(ticket, &mut self.effects.sent);
            assert_eq!(result, Err(AcknowledgeError::ForeignTicket));
        }
    }

    /// Returns the id of the proposal, if the node has accepted one.
    fn act(&mut self, message: Option<Message>, action: u64, at: (u64, u64)) -> Option<LogId> {
        let mut proposed = None;
        match (&message, action) {
            (None, 0..12) => act(&mut self.node, None, action, at),
            (Some(_), _) => act(&mut self.node, message, action, at),
            (None, 12..16) => proposed = self.node.propose("", "x").ok(),
            (None, 16) => self.compact(),
            (None, 17) if at.0 % 8 == 0 => self.crash(at.1 % 2 == 0),
            (None, _) => self.sync(),
        }
        if let Some(id) = proposed {
            self.replies.add_proposal(id, id);
        }
        self.work();
        for sent in &self.effects.sent {
            if matches!(sent.body, Body::InstallSnapshot(_)) {
                self.node
                    .report_snapshot(sent.to, SnapshotStatus::Delivered);
            }
        }
        proposed
    }
}

#[test]
fn tickets_do_the_same_as_a_queue_and_each_reply_is_true() {
    let (mut restores, mut outcomes) = (0, Vec::new());
    for seed in 1..=60 {
        let mut draw = numbers(seed);
        let mut clusters = [true, false].map(|it| [1, 2, 3].map(|n| Machine::new(n, seed, it)));
        let (mut mail, mut history) = (VecDeque::<Message>::new(), BTreeMap::new());
        let (mut open, mut ended, mut cut_off) = (Vec::new(), Vec::new(), 0);
        for step in 0..4000 {
            if step % 400 == 0 {
                cut_off = draw(6);
            }
            let message = match mail.len() as u64 {
                0 => None,
                _ if draw(3) == 0 => None,
                waiting => mail.remove(draw(waiting.min(3)) as usize),
            };
            let at = message.as_ref().map_or(draw(3), |it| it.to.get() - 1) as usize;
            let (action, number) = (draw(28), draw(5) + 1);
            let [one, other] = clusters.each_mut().map(|machines| {
                let machine = &mut machines[at];
                let proposed = machine.act(message.clone(), action, (step, number));
                let (node, effects) = (&machine.node, take(&mut machine.effects));
                (effects, proposed, node.basic_status(), node.storage())
            });
            assert_eq!(one, other, "seed {seed}, step {step}");
            let (effects, proposed, ..) = one;
            for entry in effects.applied {
                assert_eq!(*history.entry(entry.index).or_insert(entry), entry);
            }
            open.extend(proposed);
            for (proposal, outcome) in effects.ended {
                open.remove(open.iter().position(|it| *it == proposal).unwrap());
                ended.push((proposal, outcome));
            }
            restores += effects.restored.len();
            let arrives = |it: &Message| ![it.from.get(), it.to.get()].contains(&cut_off);
            mail.extend(
                effects
                    .sent
                    .into_iter()
                    .filter(|it| it.to <= id(3) && arrives(it)),
            );
        }
        let waiting = clusters[0].iter_mut().flat_map(|it| it.replies.close().0);
        assert_eq!(waiting.count(), open.len(), "seed {seed}");
        outcomes.extend(ended.into_iter().map(|it| checked(it, &history)));
    }
    let counts = [Outcome::Applied, Outcome::Dropped, Outcome::Unknown]
        .map(|outcome| outcomes.iter().filter(|it| **it == outcome).count());
    assert!(counts.iter().all(|&it| it > 20), "{counts:?}");
    assert!(restores > 20, "{restores} restores");
}

fn checked((proposal, outcome): (LogId, Outcome), history: &BTreeMap<LogIndex, LogId>) -> Outcome {
    if outcome != Outcome::Unknown {
        let is_applied = history.get(&proposal.index) == Some(&proposal);
        assert_eq!(is_applied, outcome == Outcome::Applied, "{proposal:?}");
    }
    outcome
}

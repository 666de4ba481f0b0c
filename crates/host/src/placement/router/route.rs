//! The unfinished calls of one host to one placed group.
//!
//! They wait outside of any replica, so they outlast moves. Each write keeps its number until its result arrives, and the group applies a
//! number only once. When the leader is in doubt, the route asks all replicas, and then sends everything again to the one that leads.

use std::collections::{BTreeMap, VecDeque};

use bytes::{Bytes, BytesMut};

use crate::api::error::WriteError;
use crate::jobs::reply;
use crate::machine::{LogCommand, MAX_UNFINISHED, Origin, RequestId};
use crate::node::tuning::{ELECTION_TICKS, MAX_SEARCH_PAUSE, ROUTE_PATIENCE, ROUTE_WINDOW};
use crate::placement::relay::{Question, Relay};
use crate::placement::request::{Asker, Writer};

pub(crate) struct Route {
    origin: Origin,
    /// The replica that receives the calls. `None` during a search.
    pub(crate) leader: Option<u64>,
    next_search: u64,
    pause: u64,
    /// The writes from the number `oldest` on. Those before `unsent` are on their way.
    writes: VecDeque<Option<(Bytes, Writer)>>,
    oldest: u64,
    unsent: u64,
    sent_bytes: u64,
    questions: BTreeMap<u64, (Question, Asker)>,
    unasked: u64,
    /// The numbers of the oldest write and of the oldest question, and the ticks since which they have been the oldest.
    fronts: [(Option<u64>, u64); 2],
    sent_at: u64,
    patience: u64,
    /// The last tick with calls.
    pub(crate) used: u64,
}

impl Route {
    /// `first` must be higher than the numbers of all earlier writes with this origin.
    pub(crate) const fn new(origin: Origin, first: u64, leader: Option<u64>, now: u64) -> Self {
        Self {
            origin,
            leader,
            next_search: now,
            pause: 0,
            writes: VecDeque::new(),
            oldest: first,
            unsent: first,
            sent_bytes: 0,
            questions: BTreeMap::new(),
            unasked: 0,
            fronts: [(None, now); 2],
            sent_at: now,
            patience: ROUTE_PATIENCE.0,
            used: now,
        }
    }

    pub(crate) fn write(&mut self, command: Bytes, caller: Writer) {
        self.writes.push_back(Some((command, caller)));
    }

    pub(crate) fn ask(&mut self, number: u64, question: Question, caller: Asker) {
        self.questions.insert(number, (question, caller));
    }

    pub(super) fn next_number(&self) -> u64 {
        self.oldest + self.writes.len() as u64
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.writes.is_empty() && self.questions.is_empty()
    }

    /// Returns the number of ticks for which the oldest call has waited.
    pub(crate) fn waited(&self, now: u64) -> u64 {
        now - self.fronts[0].1.min(self.fronts[1].1)
    }

    pub(crate) fn follow(&mut self, leader: u64, now: u64) {
        if self.leader.replace(leader) != Some(leader) {
            (self.unsent, self.sent_bytes, self.unasked, self.sent_at) = (self.oldest, 0, 0, now);
        }
    }

    pub(crate) fn finish(&mut self, number: u64, result: Result<Option<Bytes>, WriteError>) {
        let write = number
            .checked_sub(self.oldest)
            .and_then(|at| self.writes.get_mut(at as usize)?.take());
        let Some((command, caller)) = write else {
            return;
        };
        self.sent_bytes -= if number < self.unsent {
            command.len() as u64
        } else {
            0
        };
        if result.is_ok() {
            (self.pause, self.patience) = (0, ROUTE_PATIENCE.0);
        }
        reply(caller, result);
        while let Some(None) = self.writes.front() {
            self.writes.pop_front();
            self.oldest += 1;
        }
        self.unsent = self.unsent.max(self.oldest);
    }

    pub(crate) fn answer(&mut self, number: u64, answer: Result<Bytes, String>) {
        if let Some((_, caller)) = self.questions.remove(&number) {
            self.pause = 0;
            reply(caller, Some(answer));
        }
    }

    pub(super) fn fail_writes(&mut self, error: WriteError) {
        while !self.writes.is_empty() {
            self.finish(self.oldest, Err(error));
        }
    }

    pub(crate) fn deleted(mut self) {
        self.fail_writes(WriteError::GroupDeleted);
        self.questions
            .into_values()
            .for_each(|it| reply(it.1, None));
    }

    /// Drops the calls whose callers have given up, and doubts a leader that does not answer.
    pub(crate) fn tick(&mut self, now: u64) {
        if now % ELECTION_TICKS == 0 {
            self.questions.retain(|_, it| !it.1.is_closed());
            let closed = (self.oldest..)
                .zip(&self.writes)
                .filter(|(_, it)| it.as_ref().is_some_and(|it| it.1.is_closed()));
            for number in closed.map(|it| it.0).collect::<Vec<_>>() {
                self.finish(number, Err(WriteError::TimedOut));
            }
        }
        let fronts = [
            self.writes.front().map(|_| self.oldest),
            self.questions.keys().next().copied(),
        ];
        for (known, front) in self.fronts.iter_mut().zip(fronts) {
            if front.is_none() || known.0 != front {
                *known = (front, now);
            }
        }
        if self.leader.is_some() && self.waited(now).min(now - self.sent_at) >= self.patience {
            (self.leader, self.patience) = (None, ROUTE_PATIENCE.1.min(2 * self.patience));
        }
    }

    /// Returns the messages that are due, each with the replica that receives it.
    pub(crate) fn messages(
        &mut self,
        replicas: &[u64],
        message_bytes: u64,
        now: u64,
    ) -> Vec<(u64, Relay)> {
        let mut messages = Vec::new();
        if self.is_empty() {
            return messages;
        }
        self.used = now;
        self.leader.take_if(|it| !replicas.contains(it));
        if let Some(leader) = self.leader {
            while let Some(calls) = self.next_calls(leader, message_bytes) {
                messages.push((leader, calls));
            }
        } else if now >= self.next_search {
            self.pause = (2 * self.pause).clamp(1, MAX_SEARCH_PAUSE);
            self.next_search = now + self.pause;
            messages.extend(
                replicas
                    .iter()
                    .map(|&it| (it, Relay::Calls(it, Vec::new(), Vec::new()))),
            );
        }
        messages
    }

    fn next_calls(&mut self, leader: u64, message_bytes: u64) -> Option<Relay> {
        let (mut commands, mut questions, mut bytes, mut chunk) =
            (Vec::new(), Vec::new(), 0, BytesMut::new());
        for write in self.writes.range((self.unsent - self.oldest) as usize..) {
            if bytes >= message_bytes
                || self.sent_bytes >= ROUTE_WINDOW * message_bytes
                || self.unsent - self.oldest >= MAX_UNFINISHED
            {
                break;
            }
            if let Some((command, _)) = write {
                let id = RequestId {
                    origin: self.origin,
                    number: self.unsent,
                };
                commands.push(LogCommand::write(&mut chunk, id, self.oldest, command));
                bytes += command.len() as u64;
                self.sent_bytes += command.len() as u64;
            }
            self.unsent += 1;
        }
        for (&number, (question, _)) in self.questions.range(self.unasked..) {
            if bytes >= message_bytes {
                break;
            }
            bytes += 32
                + if let Question::Query(it) | Question::Confirmed(it) = question {
                    it.len() as u64
                } else {
                    0
                };
            questions.push(((self.origin.start, number), question.clone()));
            self.unasked = number + 1;
        }
        (commands.len() + questions.len() > 0).then_some(Relay::Calls(leader, commands, questions))
    }
}

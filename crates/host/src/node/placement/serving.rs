//! The calls that reach a placed replica from any host, including its own.
//!
//! Only the leader serves them. It keeps nothing that matters: whenever it drops calls, it informs their hosts, which send them again.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::sync::Arc;

use almadia::Term;
use bytes::Bytes;
use litemap::LiteMap;
use parking_lot::Mutex;
use tokio::sync::oneshot::error::TryRecvError;
use tokio::sync::oneshot::{self, Receiver};

use crate::api::error::{MAX_WRITE_BYTES, ReadError};
use crate::jobs::Queue;
use crate::machine::replica::Applied;
use crate::machine::shared::AnyReplica;
use crate::membership::placed::{host_of, is_route};
use crate::node::event::Outcome;
use crate::node::tuning::ELECTION_TICKS;
use crate::node::{Engine, job};
use crate::placement::relay::{Question, Relay, Ticket};
use crate::placement::request::PlacementOutcome;
use crate::storage::log::GroupId;

/// A replica forgets a calling host or a copy after this number of ticks without a call. This is longer than the patience of a route.
const GUEST_TICKS: u64 = 30 * ELECTION_TICKS;
/// A larger result does not fit into a frame, and counts as lost.
const MAX_RESULT_BYTES: usize = 3 * MAX_WRITE_BYTES;

/// Questions of a host that wait for a read.
struct Waiting {
    read: Receiver<Result<(), ReadError>>,
    from: u64,
    questions: Vec<(Ticket, Question)>,
}

/// A copy of the state that a backup fetches piece by piece.
#[derive(Default)]
struct Fetch {
    reader: Option<Box<dyn Read + Send>>,
    /// The last piece and its number, because the question can be repeated.
    last: Option<(u64, Bytes)>,
}

#[derive(Default)]
pub(super) struct Guests {
    replica: u64,
    /// The term in which the hosts take this replica for the leader.
    term: Option<Term>,
    /// The hosts that have called, and the copies, each with the tick of its last use.
    hosts: LiteMap<u64, u64>,
    copies: BTreeMap<u64, (Arc<Mutex<Fetch>>, u64)>,
    waiting: Vec<Waiting>,
}

impl Fetch {
    fn piece(&mut self, replica: &dyn AnyReplica, number: u64, size: u64) -> io::Result<Bytes> {
        match &self.last {
            Some((last, piece)) if *last == number => return Ok(piece.clone()),
            Some((last, _)) if last + 1 == number => {}
            None if number == 0 => self.reader = Some(replica.copy()?.1),
            Some(_) | None => return Ok(Bytes::new()),
        }
        let (Some(mut reader), mut piece) = (self.reader.take(), Vec::new()) else {
            return Ok(Bytes::new());
        };
        let is_last = (reader.by_ref().take(size).read_to_end(&mut piece)? as u64) < size;
        piece.push(is_last.into());
        self.reader = (!is_last).then_some(reader);
        Ok(self.last.insert((number, piece.into())).1.clone())
    }
}

impl Engine {
    pub(super) fn serve(
        &mut self,
        from: u64,
        (id, replica): (GroupId, u64),
        commands: Vec<Bytes>,
        questions: Vec<(Ticket, Question)>,
    ) {
        let is_search = commands.is_empty() && questions.is_empty();
        let is_here = self
            .placement
            .stays
            .all
            .get(&id)
            .is_some_and(|it| it.mark.replica == replica);
        if is_here {
            let term = self.leading_term(id);
            let guests = self.placement.guests.entry(id).or_insert_with(|| Guests {
                term,
                ..Guests::default()
            });
            guests.replica = replica;
            guests.hosts.insert(from, self.ticks);
        }
        let Some(key) = self
            .groups
            .get(&id)
            .filter(|it| is_here && it.is_leader())
            .map(|it| it.key())
        else {
            if !is_search {
                self.relay(from, id, Relay::Dropped(replica));
            }
            return;
        };
        if is_search {
            return self.relay(from, id, Relay::Leads(replica));
        }
        let Some(hosted) = self.touch_target(Some(key)) else {
            return;
        };
        if !commands.is_empty() {
            hosted.group.forward(commands);
        }
        if !questions.is_empty() {
            let (reader, read) = oneshot::channel();
            hosted.read(
                questions
                    .iter()
                    .any(|it| matches!(it.1, Question::Confirmed(_))),
                reader,
            );
            self.placement
                .guests
                .entry(id)
                .or_default()
                .waiting
                .push(Waiting {
                    read,
                    from,
                    questions,
                });
        }
    }

    fn leading_term(&self, id: GroupId) -> Option<Term> {
        Some(
            self.groups
                .get(&id)
                .filter(|it| it.is_leader())?
                .group
                .node()
                .current_term(),
        )
    }

    /// Reacts to the output of a group.
    pub(crate) fn attend_guests(&mut self, id: GroupId, has_reads: bool) {
        match self.placement.guests.get(&id) {
            Some(guests) if guests.term != self.leading_term(id) => self.dismiss_guests(id),
            Some(_) if has_reads => self.answer_guests(id),
            Some(_) | None => {}
        }
    }

    /// Makes the calling hosts send their calls again, because the leader or a split has changed, or the replica has ended.
    pub(crate) fn dismiss_guests(&mut self, id: GroupId) {
        let term = self.leading_term(id);
        let Some(guests) = self.placement.guests.get_mut(&id) else {
            return;
        };
        let (replica, hosts) = (guests.replica, Vec::from_iter(guests.hosts.keys().copied()));
        let leads = term.is_some();
        guests.term = term;
        guests.waiting.clear();
        guests.copies.retain(|_, _| leads);
        for host in hosts {
            self.relay(host, id, Relay::Dropped(replica));
            if leads {
                self.relay(host, id, Relay::Leads(replica));
            }
        }
    }

    pub(crate) fn send_results(&mut self, id: GroupId, writes: &[Applied]) {
        if !self.groups.get(&id).is_some_and(|it| it.is_leader()) {
            return;
        }
        for run in writes
            .chunk_by(|first, second| first.id.origin == second.id.origin)
            .filter(|it| is_route(it[0].id.origin.replica))
        {
            let (mut results, mut bytes) = (Vec::new(), 0);
            for (count, Applied { id: write, result }) in (1..).zip(run) {
                let result = result.clone().filter(|it| it.len() <= MAX_RESULT_BYTES);
                bytes += result.as_ref().map_or(0, Bytes::len) as u64;
                results.push(((write.origin.start, write.number), result));
                if count == run.len() || bytes >= self.settings.max_message_bytes() {
                    bytes = 0;
                    self.relay(
                        host_of(write.origin.replica),
                        id,
                        Relay::Results(std::mem::take(&mut results)),
                    );
                }
            }
        }
    }

    /// Answers the questions whose reads were granted.
    fn answer_guests(&mut self, id: GroupId) {
        // The parent may still abort the split, and the copy would then be outdated.
        let is_unborn = self
            .groups
            .get(&id)
            .and_then(|it| it.group.frozen())
            .is_some_and(|it| it.child == id.0);
        let Some(guests) = self.placement.guests.get_mut(&id) else {
            return;
        };
        let mut granted = Vec::new();
        guests.waiting.retain_mut(|it| {
            let read = it.read.try_recv();
            if read == Ok(Ok(())) && !is_unborn {
                granted.push((it.from, std::mem::take(&mut it.questions)));
            }
            read == Err(TryRecvError::Empty)
        });
        for (from, questions) in granted {
            self.answer_questions(id, from, questions);
        }
    }

    fn answer_questions(
        &mut self,
        id: GroupId,
        from: u64,
        questions: Vec<(Ticket, Question)>,
    ) -> Option<()> {
        let kind = Arc::clone(
            self.placement
                .kinds
                .0
                .get(&self.placement.stays.all.get(&id)?.mark.kind)?,
        );
        let (replica, size) = (
            Arc::clone(&self.groups.get(&id)?.applier.replica),
            self.settings.max_message_bytes(),
        );
        let guests = self.placement.guests.get_mut(&id)?;
        for (_, question) in &questions {
            if let Question::Piece(copy, _) = question {
                guests.copies.entry(*copy).or_default().1 = self.ticks;
            }
        }
        let (copies, own) = (guests.copies.clone(), guests.replica);
        // The state machine is dropped in the same queue, and so only afterwards.
        self.jobs.push(job(Queue::Apply(id.0), move |context| {
            for (ticket, question) in questions {
                let answer = match question {
                    Question::Query(question) | Question::Confirmed(question) => {
                        kind.answer(&*replica, &question)
                    }
                    Question::Piece(copy, number) => Some(
                        copies[&copy]
                            .0
                            .lock()
                            .piece(&*replica, number, size)
                            .map_err(|it| it.to_string()),
                    ),
                };
                let relay = answer.map_or(Relay::Dropped(own), |it| Relay::Answer(ticket, it));
                context.send(Outcome::from(PlacementOutcome::Send(from, id, relay)).into());
            }
        }));
        Some(())
    }

    pub(super) fn tick_guests(&mut self) {
        if self.ticks % ELECTION_TICKS == 0 {
            self.placement.guests.retain(|_, guests| {
                guests
                    .hosts
                    .retain(|_, used| self.ticks - *used < GUEST_TICKS);
                guests
                    .copies
                    .retain(|_, (_, used)| self.ticks - *used < GUEST_TICKS);
                !guests.hosts.is_empty()
            });
        }
    }
}

//! The actions behind the reads of a node.
//!
//! The result of a read names only its context. So the contexts must be unique in a translated run.

use std::collections::BTreeMap;

use almadia::{Body, Bytes, HardState, LogIndex, Message, NodeId, ReadState, Term, Token};

use super::{NodeTrace, Role, Translator};

/// The reads of a node since its start.
#[derive(Debug, Default)]
pub(super) struct Reads {
    /// The token of the last read: the incarnation, and a counter in the lower half.
    last_token: u64,
    /// The tokens of the reads without a result, by their contexts. An answer from a lease has
    /// none.
    open: BTreeMap<Bytes, Option<u64>>,
    /// The senders and the terms of the received answers, by their tokens and indexes.
    answers: BTreeMap<(u64, LogIndex), (NodeId, Term)>,
    /// The last term in which the node has accepted a read as the leader.
    accepted_in: Term,
}

impl Reads {
    pub(super) fn new(incarnation: Option<u32>) -> Self {
        Self {
            last_token: u64::from(incarnation.unwrap_or(0)) << u32::BITS,
            ..Self::default()
        }
    }
}

/// Returns 0, which no read and no round has, for another kind of token.
const fn number(token: &Token) -> u64 {
    if let Token::Number(number) = token {
        *number
    } else {
        0
    }
}

impl Translator {
    pub(crate) fn new_context(&mut self) -> Bytes {
        self.contexts += 1;
        self.contexts.to_string().into()
    }
}

impl NodeTrace<'_> {
    /// Notes a read that the node has accepted.
    pub(crate) fn begin_read(&mut self, context: Bytes, is_from_lease: bool) {
        let reads = &mut self.known.reads;
        let token =
            (!is_from_lease || self.known.role != Role::Leader).then_some(reads.last_token + 1);
        reads.open.insert(context, token);
        if let Some(token) = token {
            reads.last_token = token;
            self.act(&format!("beginRead {token}"));
            self.accept_read(self.id, token);
        }
    }

    /// A new leader takes over the reads that it has forwarded before.
    pub(super) fn accept_own_reads(&mut self) {
        for token in Vec::from_iter(self.known.reads.open.values().flatten().copied()) {
            self.accept_read(self.id, token);
        }
    }

    fn accept_read(&mut self, from: NodeId, token: u64) {
        if self.known.role == Role::Leader {
            self.known.reads.accepted_in = self.known.hard_state.current_term;
            self.act(&format!("acceptRead {from} {token}"));
            self.confirm_reads();
        }
    }

    /// Follows each action that can complete a quorum for a read.
    pub(super) fn confirm_reads(&mut self) {
        let known = &self.known;
        if known.role == Role::Leader && known.reads.accepted_in == known.hard_state.current_term {
            self.act("confirmReads");
        }
    }

    pub(super) fn receive_about_reads(&mut self, message: &Message, real: HardState) {
        let (from, is_current) = (message.from, message.term == real.current_term);
        match (&message.body, self.known.role) {
            (Body::ReadIndex(token), _) => self.accept_read(from, number(token)),
            (Body::HeartbeatResponse(answer), Role::Leader)
                if is_current && answer.token != Token::None =>
            {
                self.act(&format!("countAnswer {from} {}", number(&answer.token)));
                self.confirm_reads();
            }
            (Body::ReadIndexResponse(answer), _) => {
                let (token, index) = (number(&answer.token), answer.read_index);
                self.known
                    .reads
                    .answers
                    .insert((token, index), (from, message.term));
                if real.commit_index > self.known.hard_state.commit_index {
                    self.known.hard_state.commit_index = real.commit_index;
                    self.act(&format!("learnReadIndex {from} {token} {index}"));
                }
            }
            (_, _) => {}
        }
    }

    pub(super) fn send_about_reads(&mut self, message: &Message) {
        let to = message.to;
        match (&message.body, message.term) {
            (Body::ReadIndex(token), _) => {
                self.insert(None, &format!("forwards {}", number(token)))
            }
            (Body::Heartbeat(it), term) if it.token != Token::None => {
                self.insert_in(
                    term,
                    Role::Leader,
                    &format!("sendRound {term} {}", number(&it.token)),
                );
            }
            (Body::HeartbeatResponse(it), term) if it.token != Token::None => {
                self.insert_in(
                    term,
                    Role::Follower,
                    &format!("answerRound {term} {to} {}", number(&it.token)),
                );
            }
            (Body::ReadIndexResponse(it), term) => {
                self.answer_read(term, (to, number(&it.token)), it.read_index)
            }
            (_, _) => {}
        }
    }

    fn answer_read(&mut self, term: Term, (node, token): (NodeId, u64), index: LogIndex) {
        self.insert_in(
            term,
            Role::Leader,
            &format!("answerRead {term} {node} {token} {index}"),
        );
    }

    /// Explains a result. If no leader has sent it, the node has to have answered the read itself.
    pub(crate) fn end_read(&mut self, read: &ReadState) {
        let token = self.known.reads.open.remove(&read.context);
        let Ok(index) = read.outcome else {
            return;
        };
        let Some(token) = token.unwrap_or(Some(0)) else {
            return self.lines.push("leaseRead\n".to_owned());
        };
        let received = self.known.reads.answers.get(&(token, index)).copied();
        let (leader, term) = received.unwrap_or_else(|| {
            let led = self.known.led.iter().rfind(|it| it.0 <= index);
            let term = led.map_or(self.known.hard_state.current_term, |it| it.1);
            self.answer_read(term, (self.id, token), index);
            (self.id, term)
        });
        self.act(&format!("finishRead {leader} {term} {token} {index}"));
    }
}

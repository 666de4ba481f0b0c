//! The actions behind the messages of a node. `reads.rs` adds those for reads.
//!
//! A message can wait in its node while the node changes. So the action that sends it is inserted
//! at the last point where the node had the term and the commit index of the message.

use std::fmt::Write as _;

use almadia::{
    AppendEntriesResponse, Body, HardState, LogId, LogIndex, Message, Term, VoteResponse,
};

use super::lines::{self, position};
use super::{NodeTrace, Role};

impl NodeTrace<'_> {
    pub(super) fn receive(&mut self, message: &Message, real: HardState, last_index: LogIndex) {
        let from = message.from;
        let has_learned = real.commit_index > self.known.hard_state.commit_index;
        if let Some((term, last)) = commit_in(message).filter(|_| has_learned) {
            self.known.hard_state.commit_index = real.commit_index;
            self.act(&format!("learnCommit {from} {term} {}", position(last)));
        }
        self.receive_about_reads(message, real);
        if message.term != real.current_term {
            return;
        }
        let action = match (&message.body, self.known.role) {
            (Body::RequestVote(request), _)
                if real.voted_for == Some(from)
                    && self.known.hard_state.voted_for != Some(from) =>
            {
                self.known.hard_state.voted_for = Some(from);
                format!("grantVote {from} {}", position(request.last_log))
            }
            (Body::RequestVoteResponse(VoteResponse::Granted), Role::Candidate) => {
                format!("countVote {from}")
            }
            (
                Body::AppendEntriesResponse(AppendEntriesResponse::Accepted {
                    match_index, ..
                }),
                Role::Leader,
            ) => {
                format!("countAcknowledgement {from} {match_index}")
            }
            (Body::AppendEntries(append), _) => {
                (self.known.role, self.known.hard_state) = (Role::Follower, real);
                self.known.last_index = last_index;
                let taken = last_index.0.saturating_sub(append.prev_log.index.0);
                format!("receiveAppend {from} {} {taken}", lines::append(append))
            }
            (Body::InstallSnapshot(snapshot), _) => {
                (self.known.role, self.known.hard_state) = (Role::Follower, real);
                self.known.last_index = last_index;
                let has_data = u8::from(!snapshot.is_data_removed());
                format!(
                    "receiveSnapshot {from} {} {has_data}",
                    position(snapshot.last_included)
                )
            }
            (Body::Heartbeat(heartbeat), _) => {
                (self.known.role, self.known.hard_state) = (Role::Follower, real);
                format!("receiveHeartbeat {from} {}", heartbeat.leader_commit)
            }
            (_, _) => return,
        };
        self.act(&action);
    }

    /// Adds the part of a message that depends on the disk, at the moment when the message leaves.
    pub(crate) fn send_promise(&mut self, message: &Message) {
        if let Some(promise) = lines::promise(message) {
            self.lines.push(format!(
                "{} sendPromise {} {promise}\n",
                self.id, message.term
            ));
        }
    }

    /// Adds the other parts of a message, where the node has created it.
    pub(crate) fn send_rest(&mut self, message: &Message) {
        let (marks, term, to) = (&self.known.marks, message.term, message.to);
        if let Body::AppendEntries(append) = &message.body {
            let mark = marks.get(&(term, true, append.leader_commit));
            self.insert(
                mark.copied(),
                &format!("sendAppend {term} {}", lines::append(append)),
            );
        } else if let Body::Heartbeat(heartbeat) = &message.body {
            self.insert_in(
                term,
                Role::Leader,
                &format!("sendHeartbeat {term} {to} {}", heartbeat.leader_commit),
            );
        } else if let Body::InstallSnapshot(snapshot) = &message.body {
            self.insert_in(
                term,
                Role::Leader,
                &format!("sendSnapshot {term} {}", lines::snapshot(snapshot)),
            );
        } else if let Some((term, last)) = commit_in(message) {
            let [follows, leads] = [false, true].map(|leads| marks.get(&(term, leads, last.index)));
            self.insert(
                follows.max(leads).copied(),
                &format!("sendCommit {term} {}", position(last)),
            );
        }
        self.send_about_reads(message);
    }

    /// Adds an action at the last point where the node had this term, as a leader or in another
    /// role.
    pub(super) fn insert_in(&mut self, term: Term, role: Role, action: &str) {
        let [first, last] =
            [LogIndex::ZERO, LogIndex::MAX].map(|it| (term, role == Role::Leader, it));
        let mark = self.known.marks.range(first..=last).next_back();
        self.insert(mark.map(|it| *it.1), action);
    }

    /// Adds an action after this line, or at the end.
    pub(super) fn insert(&mut self, mark: Option<usize>, action: &str) {
        let at = mark.unwrap_or(self.lines.len() - 1);
        let _ = writeln!(self.lines[at], "{} {action}", self.id);
    }
}

/// Returns the term of the sender and its last committed entry, if this is a message about votes
/// that names it.
fn commit_in(message: &Message) -> Option<(Term, LogId)> {
    match (&message.body, message.term) {
        (Body::PreVote(request), term) => Some((Term(term.0 - 1), request.commit)),
        (Body::RequestVote(request), term) => Some((term, request.commit)),
        (
            Body::RequestVoteResponse(VoteResponse::Refused { commit })
            | Body::PreVoteResponse(VoteResponse::Refused { commit }),
            term,
        ) => Some((term, *commit)),
        (_, _) => None,
    }
}

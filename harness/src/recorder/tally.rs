//! The digest of the callbacks in one call of `RawNode::drive`.

use std::hash::{Hash, Hasher};
use std::mem::take;

use almadia::{
    Body, Committed, ConfState, HardState, LogIndex, LogWrite, Message, ReadState, Snapshot,
    TransferOutcome,
};

use super::outcome::{hash_entries, hash_messages, hash_snapshot};
use crate::digest::Digest;

/// A summary of all callbacks during one call of `drive`: counts and a hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Tally {
    /// The number of callbacks.
    pub(super) duties: u64,
    /// The number of sent messages.
    pub(super) messages: usize,
    /// The number of written entries.
    pub(super) entries: usize,
    /// The number of applied entries.
    pub(super) committed_entries: usize,
    /// A hash of the data that the callbacks received.
    pub(super) digest: u64,
}

/// One callback with its arguments.
#[derive(Debug)]
pub(super) enum Duty<'a> {
    Send(&'a [Message]),
    Persist(&'a LogWrite<'a>),
    Restore(&'a Snapshot),
    Apply(&'a Committed<'a>, Option<&'a ConfState>),
    AnswerRead(&'a ReadState),
    CreateSnapshot(&'a Snapshot),
    EndTransfer(&'a TransferOutcome),
    KeepLogFrom(LogIndex),
}

impl Hash for Duty<'_> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        std::mem::discriminant(self).hash(state);
        match self {
            Self::Send(messages) => hash_messages(messages, state),
            Self::Persist(write) => {
                let LogWrite {
                    snapshot,
                    entries,
                    hard_state,
                    must_sync,
                } = write;
                if let Some(snapshot) = snapshot {
                    hash_snapshot(snapshot, state);
                }
                hash_entries(entries, state);
                (hard_state, must_sync).hash(state);
            }
            Self::Restore(snapshot) | Self::CreateSnapshot(snapshot) => {
                hash_snapshot(snapshot, state);
            }
            Self::Apply(committed, membership) => {
                committed.entries().for_each(|entry| entry.id.hash(state));
                membership.hash(state);
            }
            Self::AnswerRead(read) => read.hash(state),
            Self::EndTransfer(outcome) => outcome.hash(state),
            Self::KeepLogFrom(index) => index.hash(state),
        }
    }
}

impl Tally {
    pub(super) const EMPTY: Self = Self {
        duties: 0,
        messages: 0,
        entries: 0,
        committed_entries: 0,
        digest: Digest::EMPTY,
    };

    pub(super) fn add(&mut self, duty: &Duty<'_>) {
        self.duties += 1;
        self.digest = Digest::fold(self.digest, duty);
        match duty {
            Duty::Send(messages) => self.messages += messages.len(),
            Duty::Persist(write) => self.entries += write.entries.iter().flatten().count(),
            Duty::Apply(committed, _) => self.committed_entries += committed.entries().count(),
            Duty::Restore(_)
            | Duty::AnswerRead(_)
            | Duty::CreateSnapshot(_)
            | Duty::EndTransfer(_)
            | Duty::KeepLogFrom(_) => {}
        }
    }
}

/// The summary that the callbacks of one call of `drive` would have had under the earlier rules.
pub(super) struct EarlierTally {
    tally: Tally,
    /// The last messages. They are not counted yet, because vote requests may join them.
    messages: Vec<Message>,
    /// An fsync of only a hard state, which follows `messages`.
    vote: Option<HardState>,
    last_written: Option<HardState>,
}

impl EarlierTally {
    pub(super) const EMPTY: Self = Self {
        tally: Tally::EMPTY,
        messages: Vec::new(),
        vote: None,
        last_written: None,
    };

    pub(super) fn add(&mut self, duty: &Duty<'_>) {
        if let Duty::Send(messages) = duty {
            let mut messages = messages.to_vec();
            if self.vote.is_some() {
                move_vote_requests(&mut messages, &mut self.messages);
            }
            self.flush();
            self.messages = messages;
            return;
        }
        if let Duty::Persist(write) = duty {
            let is_repeated = self.last_written == write.hard_state;
            self.last_written = write.hard_state;
            let syncs_hard_state =
                write.must_sync && write.snapshot.is_none() && write.entries.is_empty();
            if syncs_hard_state && self.vote.is_none() {
                // Only Deviation D12 repeats a hard state.
                self.vote = write.hard_state.filter(|_| !is_repeated);
                return;
            }
        }
        self.flush();
        self.tally.add(duty);
    }

    fn flush(&mut self) {
        if !self.messages.is_empty() {
            self.tally.add(&Duty::Send(&take(&mut self.messages)));
        }
        if self.vote.is_some() {
            self.tally.add(&Duty::Persist(&LogWrite {
                snapshot: None,
                entries: &mut [],
                hard_state: self.vote.take(),
                must_sync: true,
            }));
        }
    }

    pub(super) fn end(mut self) -> Tally {
        self.flush();
        self.tally
    }
}

pub(super) fn move_vote_requests(from: &mut Vec<Message>, to: &mut Vec<Message>) {
    for message in take(from) {
        if matches!(message.body, Body::RequestVote(_)) {
            to.push(message);
        } else {
            from.push(message);
        }
    }
}

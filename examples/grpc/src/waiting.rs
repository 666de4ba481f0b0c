//! The callers that wait for a proposal or for a read.

use std::collections::BTreeMap;

use almadia::{Bytes, LogId, ReadState};
use tokio::sync::oneshot;

use crate::rpc::{Outcome, Reply};
use crate::state::State;

pub type Caller = oneshot::Sender<Reply>;

/// Sends the reply, unless the caller has left.
pub fn answer(caller: Caller, reply: Reply) {
    drop(caller.send(reply));
}

#[derive(Default)]
pub struct Waiting {
    /// Two proposals can have the same index, but never the same `LogId`.
    proposals: BTreeMap<LogId, Caller>,
    /// The key and the caller of each read, by its context.
    reads: BTreeMap<Bytes, (String, Caller)>,
    last_read: u64,
}

impl Waiting {
    pub fn add_proposal(&mut self, id: LogId, caller: Caller) {
        self.proposals.insert(id, caller);
    }

    /// Answers the proposals that this applied entry decides. `LogId`s compare by term and then by
    /// index, so those of committed entries only grow. A lower one can never be committed now.
    pub fn entry_applied(&mut self, entry: LogId, reply: &Reply) {
        while let Some(first) = self.proposals.first_entry().filter(|it| *it.key() <= entry) {
            let reply = match *first.key() == entry {
                true => reply.clone(),
                false => Reply::failed(Outcome::Retry, "another leader has replaced the entry"),
            };
            answer(first.remove(), reply);
        }
    }

    /// Answers the proposals that a snapshot may contain. It does not show which ones it does.
    pub fn snapshot_restored(&mut self, last: LogId) {
        while let Some(first) = self.proposals.first_entry().filter(|it| *it.key() <= last) {
            let reply = Reply::failed(Outcome::Unknown, "a snapshot has replaced the entry");
            answer(first.remove(), reply);
        }
    }

    /// Returns a context that no other read of this process has.
    pub fn next_context(&mut self) -> Bytes {
        self.last_read += 1;
        Bytes::copy_from_slice(&self.last_read.to_be_bytes())
    }

    pub fn add_read(&mut self, context: Bytes, key: String, caller: Caller) {
        self.reads.insert(context, (key, caller));
    }

    pub fn answer_read(&mut self, read: &ReadState, state: &State) {
        if let Some((key, caller)) = self.reads.remove(&read.context) {
            let reply = match read.outcome {
                Ok(_) => Reply::done(state.values.get(&key).cloned()),
                Err(dropped) => Reply::failed(Outcome::Retry, dropped),
            };
            answer(caller, reply);
        }
    }

    /// Forgets the callers that have left. A node that is cut off would keep them forever.
    pub fn forget_abandoned(&mut self) {
        self.proposals.retain(|_, caller| !caller.is_closed());
        self.reads.retain(|_, (_, caller)| !caller.is_closed());
    }
}

//! The answers and the large results that wait for the [budget](crate::flow::Budget) of the link to
//! their caller. Without a budget, they would fill the connection, and delay the entries of all
//! groups.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;

use super::relay::{Relay, RpcId};
use crate::flow::{Priority, Sender};
use crate::log::GroupId;
use crate::membership::HostId;
use crate::transport::Transport;

/// Results up to this mean size need no budget. Their entries have already had a larger one.
const SMALL_RESULT_BYTES: usize = 256;
/// The size of a message without its answer or its results.
const HEADER_BYTES: usize = 48;

#[derive(Default)]
pub(crate) struct Replies {
    waiting: BTreeMap<(HostId, Sender), VecDeque<(GroupId, Relay)>>,
    /// The requests whose answers wait.
    answered: BTreeSet<(HostId, RpcId)>,
}

fn payload_bytes(relay: &Relay) -> usize {
    let replies = relay.replies().filter_map(|(_, reply)| reply);
    replies.map(Bytes::len).sum()
}

/// Returns the sender whose budget a message about the group `id` uses, if it needs one.
pub(crate) fn sender_of(id: GroupId, relay: &Relay) -> Option<Sender> {
    if let Relay::Results(results) = relay {
        let is_large = payload_bytes(relay) > SMALL_RESULT_BYTES * results.len();
        return is_large.then_some(Sender::Results(id));
    }
    // An empty answer only confirms the leader, for example to a readiness probe.
    let needs_budget = matches!(relay, Relay::Answer(..)) && payload_bytes(relay) > 0;
    needs_budget.then_some(Sender::Answers(id))
}

/// Sends a message, and returns the bytes that it has taken from the budget.
fn transmit(to: HostId, id: GroupId, relay: &Relay, transport: &mut Transport) -> u64 {
    let bytes = (HEADER_BYTES + payload_bytes(relay)) as u64;
    transport.budget(to).spend(bytes);
    transport.send(to, relay.to_frame(id));
    bytes
}

impl Replies {
    /// Sends a message if its link has room, and otherwise lets it wait for a turn.
    pub(crate) fn send(
        &mut self,
        (to, sender): (HostId, Sender),
        id: GroupId,
        relay: Relay,
        transport: &mut Transport,
    ) {
        if !self.waiting.contains_key(&(to, sender)) && transport.budget(to).allowance(sender) > 0 {
            transmit(to, id, &relay, transport);
            return;
        }
        if let Relay::Answer(rpc_id, _) = relay {
            if !self.answered.insert((to, rpc_id)) {
                return;
            }
        }
        let queue = self.waiting.entry((to, sender)).or_default();
        queue.push_back((id, relay));
        transport.budget(to).wait(sender, Priority::Quorum);
    }

    /// Sends the messages for which the turn of a sender has room.
    pub(crate) fn take_turn(&mut self, to: HostId, sender: Sender, transport: &mut Transport) {
        let Some(mut queue) = self.waiting.remove(&(to, sender)) else {
            return;
        };
        let mut room = transport.budget(to).allowance(sender).max(1);
        while room > 0 {
            let Some((id, relay)) = queue.pop_front() else {
                return;
            };
            if let Relay::Answer(rpc_id, _) = relay {
                self.answered.remove(&(to, rpc_id));
            }
            room = room.saturating_sub(transmit(to, id, &relay, transport));
        }
        if !queue.is_empty() {
            self.waiting.insert((to, sender), queue);
            transport.budget(to).wait(sender, Priority::Quorum);
        }
    }

    /// Returns whether the answer to a request waits, so that a retry needs no further one.
    pub(crate) fn has_answer(&self, host: HostId, rpc_id: RpcId) -> bool {
        self.answered.contains(&(host, rpc_id))
    }

    /// Empties the waiting answers to requests whose callers have given up. The messages stay,
    /// because they free the shares of these requests on the calling host.
    pub(crate) fn cancel(&mut self, host: HostId, id: GroupId, rpc_ids: &[RpcId]) {
        let cancelled = BTreeSet::from_iter(rpc_ids);
        for sender in [Sender::Answers(id), Sender::Watches(id)] {
            for (_, relay) in self.waiting.get_mut(&(host, sender)).into_iter().flatten() {
                if let Relay::Answer(rpc_id, answer) = relay {
                    if cancelled.contains(rpc_id) {
                        *answer = Err(String::new());
                    }
                }
            }
        }
    }
}

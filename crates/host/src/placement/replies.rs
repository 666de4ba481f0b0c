//! The answers and the large results that wait for the [budget](crate::flow::Budget) of the link to
//! their caller. Without a budget, they would fill the connection, and delay the entries of all
//! groups.
//!
//! A host retries its calls when their replies are late, which they are on a full link. If each
//! retry got a reply, the link would soon carry nothing but duplicates.
//!
//! **Invariant:** while a large reply waits or is on the link, its call gets no second one.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem;

use bytes::Bytes;

use super::relay::{Relay, RpcId};
use crate::flow::{Budget, Priority, Sender};
use crate::log::GroupId;
use crate::membership::HostId;
use crate::transport::Transport;

/// Results up to this mean size need no budget. Their entries have already had a larger one.
const SMALL_RESULT_BYTES: usize = 256;
/// The size of a message without its answer or its results.
const HEADER_BYTES: usize = 48;

/// Identifies a call among those of one host. Writes and reads have separate numbers.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum CallId {
    Write(GroupId, RpcId),
    Read(RpcId),
}

/// The calls of one host whose replies are under way.
#[derive(Default)]
struct Underway {
    calls: BTreeSet<CallId>,
    /// Those on the link, each with the position of its budget after the reply.
    sent: VecDeque<(u64, CallId)>,
    /// The epoch of the link, which changes when it loses a frame.
    epoch: u64,
}

#[derive(Default)]
pub(crate) struct Replies {
    waiting: BTreeMap<(HostId, Sender), VecDeque<(GroupId, Relay)>>,
    underway: BTreeMap<HostId, Underway>,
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

/// Returns the calls to the group `id` that a message replies to.
fn calls_of(id: GroupId, relay: &Relay) -> impl Iterator<Item = CallId> {
    let is_write = matches!(relay, Relay::Results(_));
    relay.replies().map(move |(rpc_id, _)| match is_write {
        true => CallId::Write(id, rpc_id),
        false => CallId::Read(rpc_id),
    })
}

impl Underway {
    /// Forgets the replies that have arrived, or may be lost.
    fn update(&mut self, epoch: u64, budget: &Budget) {
        let is_intact = mem::replace(&mut self.epoch, epoch) == epoch;
        while let Some(&(_, call)) = self
            .sent
            .front()
            .filter(|it| !is_intact || !budget.is_on_link(it.0))
        {
            self.calls.remove(&call);
            self.sent.pop_front();
        }
    }

    /// Notes the replies of a message, and removes the duplicates from it. Returns whether anything
    /// is left to send.
    fn add(&mut self, id: GroupId, relay: &mut Relay) -> bool {
        if let Relay::Results(results) = relay {
            results.retain(|&(rpc_id, _)| self.calls.insert(CallId::Write(id, rpc_id)));
            return !results.is_empty();
        }
        calls_of(id, relay).all(|it| self.calls.insert(it))
    }

    /// Sends a message, and returns the bytes that it has taken from the budget.
    fn transmit(
        &mut self,
        to: HostId,
        id: GroupId,
        relay: &Relay,
        transport: &mut Transport,
    ) -> u64 {
        let bytes = (HEADER_BYTES + payload_bytes(relay)) as u64;
        let budget = transport.budget(to);
        budget.spend(bytes);
        let position = budget.position();
        (self.sent).extend(calls_of(id, relay).map(|it| (position, it)));
        transport.send(to, relay.to_frame(id));
        bytes
    }
}

impl Replies {
    /// Sends a message if its link has room, and otherwise lets it wait for a turn.
    pub(crate) fn send(
        &mut self,
        (to, sender): (HostId, Sender),
        id: GroupId,
        mut relay: Relay,
        transport: &mut Transport,
    ) {
        let underway = self.underway.entry(to).or_default();
        underway.update(transport.epoch(to), transport.budget(to));
        if !underway.add(id, &mut relay) {
            return;
        }
        if !self.waiting.contains_key(&(to, sender)) && transport.budget(to).allowance(sender) > 0 {
            underway.transmit(to, id, &relay, transport);
            return;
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
        let underway = self.underway.entry(to).or_default();
        let mut room = transport.budget(to).allowance(sender).max(1);
        while room > 0 {
            let Some((id, relay)) = queue.pop_front() else {
                return;
            };
            room = room.saturating_sub(underway.transmit(to, id, &relay, transport));
        }
        if !queue.is_empty() {
            self.waiting.insert((to, sender), queue);
            transport.budget(to).wait(sender, Priority::Quorum);
        }
    }

    /// Returns the calls of a host whose replies wait or are on the link, so that their retries need
    /// no further ones. Returns `None` if it has no such calls.
    pub(crate) fn underway(
        &mut self,
        host: HostId,
        transport: &mut Transport,
    ) -> Option<&BTreeSet<CallId>> {
        let underway = self.underway.get_mut(&host)?;
        underway.update(transport.epoch(host), transport.budget(host));
        Some(&underway.calls).filter(|it| !it.is_empty())
    }

    /// Frees the memory for the hosts to which no reply is under way.
    pub(crate) fn tick(&mut self, transport: &mut Transport) {
        self.underway.retain(|&host, it| {
            it.update(transport.epoch(host), transport.budget(host));
            !it.calls.is_empty()
        });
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

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    fn results(numbers: &[u64]) -> Relay {
        let result = |&number| (RpcId { start: 1, number }, Some(Bytes::new()));
        Relay::Results(numbers.iter().map(result).collect())
    }

    #[test]
    fn a_call_gets_a_second_reply_only_after_the_first_has_left_the_link() {
        let (mut underway, mut budget) = (Underway::default(), Budget::new(1024));
        let [id, other] = [1, 2].map(GroupId);
        assert!(underway.add(id, &mut results(&[1])));
        assert!(underway.add(other, &mut results(&[1])));
        let mut retry = results(&[1, 2]);
        assert!(underway.add(id, &mut retry));
        assert!(calls_of(id, &retry).eq(calls_of(id, &results(&[2]))));

        budget.spend(4096);
        let position = budget.position();
        (underway.sent).extend(calls_of(id, &retry).map(|it| (position, it)));
        assert!(budget.takes_ack_request(Instant::now()));
        underway.update(0, &budget);
        assert!(!underway.add(id, &mut results(&[1, 2])));

        budget.receive(false, Instant::now());
        underway.update(0, &budget);
        assert!(!underway.add(id, &mut results(&[1])));
        assert!(underway.add(id, &mut results(&[2])));

        budget.spend(4096);
        let position = budget.position();
        (underway.sent).extend(calls_of(id, &retry).map(|it| (position, it)));
        underway.update(1, &budget);
        assert!(budget.is_on_link(position) && underway.add(id, &mut results(&[2])));
    }
}

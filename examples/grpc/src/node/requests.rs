//! Checks the requests of clients, and passes them to the Raft node.

use almadia::{LogId, MemberChange, MembershipChange, NodeId, ProposeError, ReadState, RoleKind};
use prost::Message;

use super::{Caller, Node};
use crate::rpc::Outcome::{Invalid, Retry};
use crate::rpc::{MAX_REQUEST_BYTES, Operation, Put, Reply, Request, endpoint};
use crate::state::pair_bytes;

/// Limits the queue of a leader whose disk is slower than those of its followers.
const MAX_UNAPPLIED_ENTRIES: u64 = 1024;
/// A learner can become a voter if it lacks fewer than this number of committed entries.
const MAX_LAG_ENTRIES: u64 = 100;

impl Node {
    pub(super) fn request(&mut self, operation: Operation, caller: Caller) {
        if let Some(reason) = self.refusal() {
            return answer(caller, Reply::failed(Retry, reason));
        }
        let proposed = match operation {
            Operation::Get(key) => return self.read(key, caller),
            Operation::Put(put) => self.propose(put),
            Operation::AddLearner(it) => self.change(MemberChange::AddLearner, it.id, it.address),
            Operation::Promote(id) => self.change(MemberChange::AddVoter, id, String::new()),
            Operation::Remove(id) => self.change(MemberChange::Remove, id, String::new()),
        };
        match proposed {
            Ok(id) => self.replies.add_proposal(id, caller),
            Err(reply) => {
                let leader = self.raft.leader().and_then(|it| self.address(it)).cloned();
                answer(caller, Reply { leader, ..reply });
            }
        }
    }

    fn read(&mut self, key: String, caller: Caller) {
        let request = |context| self.raft.read_index(context);
        if let Err(((_, caller), error)) = self.replies.add_read((key, caller), request) {
            answer(caller, Reply::failed(Retry, error));
        }
    }

    pub(super) fn answer_read(&mut self, read: &ReadState) {
        if let Some((key, caller)) = self.replies.take_read(&read.context) {
            answer(
                caller,
                Reply::of_read(read.outcome, self.state.values.get(&key)),
            );
        }
    }

    fn propose(&mut self, put: Put) -> Result<LogId, Reply> {
        let unapplied = self.raft.last_log().index.since(self.applied.index());
        if unapplied >= MAX_UNAPPLIED_ENTRIES {
            return Err(Reply::failed(Retry, "the node is overloaded"));
        }
        if self.raft.role() == RoleKind::Leader {
            self.check_room(&put, unapplied)?;
        }
        // With its operation, a request is never empty, unlike the first entry of a leader.
        let command = Request::from(Operation::Put(put)).encode_to_vec();
        self.raft.propose("", command).map_err(rejected)
    }

    /// Keeps the state small enough for a snapshot. Each unapplied entry can be the largest put.
    fn check_room(&self, put: &Put, unapplied: u64) -> Result<(), Reply> {
        let Some(value) = &put.value else {
            return Ok(());
        };
        let most = unapplied * (MAX_REQUEST_BYTES as u64 + pair_bytes("", ""));
        if self.state_bytes + most + pair_bytes(&put.key, value) <= self.limits.max_state_bytes {
            return Ok(());
        }
        let outcome = if unapplied == 0 { Invalid } else { Retry };
        Err(Reply::failed(outcome, "the store is full"))
    }

    fn change(
        &mut self,
        kind: fn(NodeId) -> MemberChange,
        id: u64,
        address: String,
    ) -> Result<LogId, Reply> {
        let id = NodeId::new(id).ok_or_else(|| Reply::failed(Invalid, "node ids start at 1"))?;
        self.check_change(kind(id), &address)?;
        let change = MembershipChange {
            context: address.into(),
            ..MembershipChange::of([kind(id)])
        };
        self.raft.propose_conf_change("", change).map_err(rejected)
    }

    fn check_change(&self, change: MemberChange, address: &str) -> Result<(), Reply> {
        use MemberChange::{AddLearner, AddVoter, Nothing, Remove};
        // Only such a leader has applied all changes before this one, so its checks are exact.
        if self.raft.role() != RoleKind::Leader || self.raft.has_pending_conf_change() {
            return Err(Reply::failed(
                Retry,
                "this node cannot change the members now",
            ));
        }
        let members = self.raft.membership();
        let was_removed = |id: NodeId| self.state.removed.contains(&id.get());
        let stored = |id: NodeId| self.state.addresses.get(&id.get());
        let is_behind = |id| {
            let active = self.raft.progress(id).filter(|it| it.recently_active());
            let matched = active.map(|it| it.match_index()).unwrap_or_default();
            matched.0 == 0 || self.raft.commit_index().since(matched) >= MAX_LAG_ENTRIES
        };
        let (outcome, reason) = match change {
            AddLearner(id) if was_removed(id) || members.is_voter(id) => {
                (Invalid, "the id is used")
            }
            AddLearner(id) if stored(id).is_some_and(|it| it != address) => {
                (Invalid, "the id is used")
            }
            AddLearner(_) if endpoint(address).is_err() => (Invalid, "the address is invalid"),
            AddVoter(id) if !members.contains(id) => (Invalid, "add the node as a learner first"),
            AddVoter(id) if !members.is_voter(id) && is_behind(id) => (Retry, "the node is behind"),
            Remove(id) if !members.contains(id) && !was_removed(id) => {
                (Invalid, "the id is unknown")
            }
            AddLearner(_) | AddVoter(_) | Remove(_) | Nothing => return Ok(()),
        };
        Err(Reply::failed(outcome, reason))
    }
}

/// Sends the reply, unless the caller has left.
pub(super) fn answer(caller: Caller, reply: Reply) {
    drop(caller.send(reply));
}

/// A rejected proposal is not in the log.
fn rejected(error: ProposeError) -> Reply {
    let is_invalid = matches!(error, ProposeError::Membership(_));
    Reply::failed(if is_invalid { Invalid } else { Retry }, error)
}

//! A node that starts without members, and builds them from the changes in the log.
//!
//! If no entry adds the first members, the node can seem to be the only voter. A leader proves
//! the opposite, if no change has ever named it. The node then does not campaign alone.
//!
//! Further known voters may be a true majority, so their elections continue as in raft 0.7.

use almadia::{MembershipChange, NodeId};

use super::Raft;
use crate::basics::INVALID_ID;
use crate::storage::Storage;

/// Exists from a start without members until the first snapshot, which has all members.
#[derive(Default)]
pub(super) struct Joining {
    /// The nodes that the application has added or removed.
    named: Vec<u64>,
    /// The leaders that have sent an append.
    leaders: Vec<u64>,
    has_warned: bool,
}

impl Joining {
    /// Returns a leader that no change has named.
    fn unnamed_leader(&self) -> Option<u64> {
        let mut leaders = self.leaders.iter().copied();
        leaders.find(|it| !self.named.contains(it))
    }
}

impl<T: Storage> Raft<T> {
    /// Notes the leader after an append.
    #[inline]
    pub(crate) fn note_leader(&mut self) {
        let leader = self.leader_id;
        let is_new = |it: &&mut Box<Joining>| !it.leaders.contains(&leader) && leader != INVALID_ID;
        if let Some(joining) = self.joining.as_mut().filter(is_new) {
            joining.leaders.push(leader);
            self.check_leader();
        }
    }

    /// Notes the nodes in a call of `apply_conf_change`.
    pub(super) fn note_named(&mut self, change: &MembershipChange) {
        if let Some(joining) = &mut self.joining {
            let nodes = change.changes.iter().filter_map(|it| it.node());
            joining.named.extend(nodes.map(NodeId::get));
            joining.named.sort_unstable();
            joining.named.dedup();
            self.check_leader();
        }
    }

    /// Notes that a snapshot has supplied the members.
    pub(super) fn end_joining(&mut self) {
        self.joining = None;
        self.check_leader();
    }

    /// Logs once why the election that is due does not begin.
    pub(super) fn explain_missing_members(&mut self) {
        let is_alone = self.joining.is_some() && self.is_only_voter();
        let is_due =
            |it: &&mut Box<Joining>| is_alone && it.unnamed_leader().is_some() && !it.has_warned;
        if let Some(joining) = self.joining.as_mut().filter(is_due) {
            joining.has_warned = true;
            slog::warn!(
                self.logger, "the node does not campaign as the only voter, because no membership change has added its leader: \
                              call `request_snapshot`, and store the first members on each new node";
                "id" => self.id, "leader" => joining.unnamed_leader(),
            );
        }
    }

    #[cold]
    fn check_leader(&mut self) {
        let lacks_voter = self
            .joining
            .as_ref()
            .and_then(|it| it.unnamed_leader())
            .is_some();
        self.peek(|node| node.set_lacks_voter(lacks_voter));
    }
}

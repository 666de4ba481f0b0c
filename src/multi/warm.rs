//! Fetches replicas into the cache of the processor before their turn.
//!
//! With thousands of groups, most of the time of a message is spent waiting for memory. Short loops
//! that only read let the processor wait for many replicas at once. This changes no behaviour.

use core::hint::black_box;

use super::engine::Engine;
use super::ids::GroupId;
use super::log::SharedLog;
use super::{Groups, ReplicaOf};

/// The number of replicas that are fetched together.
const AT_ONCE: usize = 16;
/// Fewer replicas than this stay in the cache anyway.
const MIN_REPLICAS: usize = 256;

impl<E: Engine, L: SharedLog> Groups<E, L> {
    /// Call this in each step of a loop over groups. `rest` has those that the loop has yet to visit.
    #[inline]
    pub(super) fn warm(&self, rest: impl ExactSizeIterator<Item = GroupId>) {
        if rest.len() % AT_ONCE == 0 && self.running.len() >= MIN_REPLICAS {
            self.fetch(rest);
        }
    }

    #[inline(never)]
    fn fetch(&self, groups: impl Iterator<Item = GroupId>) {
        let mut replicas: [Option<&ReplicaOf<E, L>>; AT_ONCE] = [None; AT_ONCE];
        for (replica, group) in replicas.iter_mut().zip(groups) {
            *replica = self.running.get(&group).map(|it| &**it);
        }
        for replica in replicas.iter().flatten() {
            let (node, config) = (&replica.node, replica.node.config());
            black_box((replica.group, replica.applied.index(), replica.is_touched));
            black_box((replica.replies.added_reads(), replica.sleep.is_asleep()));
            black_box((config.id, config.max_tail_bytes, config.pre_vote));
            black_box((node.current_term(), node.commit_index(), node.last_log()));
            black_box((node.last_applied(), node.persisted_index()));
            black_box((node.role(), node.halted().is_some()));
            black_box(node.storage().snapshot.is_some());
        }
        // These are behind pointers.
        for replica in replicas.iter().flatten() {
            let node = &replica.node;
            black_box(node.entries_in_memory().next().map(|it| it.id));
            black_box(node.starved_peers().count());
        }
    }
}

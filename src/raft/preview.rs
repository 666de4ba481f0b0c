//! The next [`Ready`], computed on a copy of the node.
//!
//! Owns this copy. It has no observer, and the node itself does not change.

use alloc::boxed::Box;

use super::Raft;
use super::core::Core;
use crate::error::Halted;
use crate::event::ObserverHandle;
use crate::ready::{Origin, Ready};
use crate::storage::Storage;

impl<S: Storage> Raft<S> {
    pub(crate) fn preview(&self, storage: impl Storage) -> Result<Option<Box<Ready>>, Halted> {
        let core = &self.core;
        let mut copy = Raft {
            role: self.role.clone(),
            core: Core {
                config: core.config.clone(),
                log: core.log.for_preview(storage),
                membership: core.membership.clone(),
                past_members: core.past_members.clone(),
                pending_changes: core.pending_changes.clone(),
                change_search: core.change_search.clone(),
                retry: core.retry,
                attributes: core.attributes.clone(),
                unapplied: core.unapplied.clone(),
                current_term: core.current_term,
                voted_for: core.voted_for,
                durability: core.durability.clone(),
                samples: core.samples,
                handed_out: core.handed_out,
                next_ready: core.next_ready.clone(),
                origin: core.origin,
                election_elapsed: core.election_elapsed,
                randomized_election_timeout: core.randomized_election_timeout,
                failed_rounds: core.failed_rounds,
                adaptive_timeout: core.adaptive_timeout.clone(),
                priorities_count_until: core.priorities_count_until,
                reads: core.reads.clone(),
                transfers: core.transfers.clone(),
                snapshot_request: core.snapshot_request,
                lost_through: core.lost_through.clone(),
                lacks_voter: core.lacks_voter,
                halted: core.halted.clone(),
                is_driving: core.is_driving,
                observer: ObserverHandle::default(),
            },
        };
        let mut ready = copy.ready()?;
        if let Some(ready) = &mut ready {
            // The node has not handed out this work, so it must not accept an acknowledgement.
            ready.origin = Origin::new();
        }
        Ok(ready)
    }
}

//! The links with hosts that a recovery has excluded.
//!
//! The fence of a recovery excludes all hosts that it does not list as remaining. A directory that
//! has never admitted another host has no old data, so a fence excludes it only if it names that
//! host as lost.

use super::wire::{Hello, HelloAnswer};
use super::{Role, Transport, TransportEvent};
use crate::membership::{FenceStatus, HostFence};

impl Transport {
    /// Returns the decision of the last unsafe recovery about which hosts remain in the cluster, if
    /// there was one.
    pub(crate) const fn fence(&self) -> Option<&HostFence> {
        self.fence.as_ref()
    }

    /// Returns the facts from which the fence of another host decides whether it excludes this one.
    pub(super) fn fence_status(&self) -> FenceStatus<'_> {
        FenceStatus {
            host: self.identity().replica,
            fence: self.fence(),
            has_no_history: self.starts.is_empty(),
        }
    }

    /// Returns whether this host and a caller both wait to join their cluster, and have heard
    /// nothing from it.
    ///
    /// Such a caller has nothing to send. If it were admitted, this directory would count as having
    /// a history, and would still lack the fence. The members would then exclude it.
    pub(super) fn are_both_new(&self, hello: &Hello) -> bool {
        let identity = self.identity();
        let own = self.fence_status();
        let is_founder = |id| identity.plan.iter().any(|it| it.members.contains_key(&id));
        let is_new = own.has_no_history && own.fence.is_none() && !is_founder(identity.replica);
        is_new && hello.has_no_history && hello.fence.is_none() && !is_founder(hello.from)
    }

    /// Refuses the hosts that a fence excludes from now on. The caller has to store it. Also closes
    /// the incoming links for frames from hosts that do not remain, and all incoming snapshots.
    pub(crate) fn set_fence(&mut self, fence: HostFence) {
        for (&link, role) in &self.roles {
            let stays = match role {
                Role::Inbound(inbound) => fence.remaining.contains(&inbound.from),
                // Their senders try again.
                Role::Receiving => false,
                Role::Greeting(_)
                | Role::Probing(_)
                | Role::Channel(..)
                | Role::Sending(_)
                | Role::Asking(..)
                | Role::Asked(_) => true,
            };
            if !stays {
                self.connections.close(link);
            }
        }
        self.fence = Some(fence);
    }

    /// Compares the fences of this host and of a caller from the same cluster. Returns the answer
    /// if one of them is excluded. If only this host is excluded, also reports that to the engine.
    /// If neither is, adopts the fence of the caller if it is a later one.
    pub(super) fn check_fences(&mut self, hello: &Hello) -> Option<HelloAnswer> {
        let caller = FenceStatus {
            host: hello.from,
            fence: hello.fence.as_ref(),
            has_no_history: hello.has_no_history,
        };
        let own = self.fence_status();
        let is_caller_excluded = own.excludes(caller);
        planted!(Unfenced => let is_caller_excluded = false);
        let is_self_excluded = caller.excludes(own);
        match (is_caller_excluded, is_self_excluded) {
            (true, true) => Some(HelloAnswer::Refused(
                "two recoveries have declared each other's hosts lost, so there are two clusters. Stop the hosts of one of them, and keep \
                 their directories"
                    .to_owned(),
            )),
            (true, false) => Some(HelloAnswer::Outdated),
            (false, true) => {
                self.events.push_back(TransportEvent::Outdated);
                Some(HelloAnswer::Other)
            }
            (false, false) => {
                if let Some(later) = caller.fence.filter(|it| it.follows(own.fence)) {
                    self.set_fence(later.clone());
                    self.events.push_back(TransportEvent::Fenced);
                }
                None
            }
        }
    }
}

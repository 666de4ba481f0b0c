//! The calls that change the members of a group.
//!
//! Owns only the calls. The rules are in `raft/reconfigure.rs` and `membership.rs`.

use alloc::sync::Arc;

use bytes::Bytes;

use super::RawNode;
use crate::applied::Applied;
use crate::entry::Payload;
use crate::error::{ChangeError, ProposeError};
use crate::membership::{ConfState, MembershipChange};
use crate::storage::Storage;
use crate::types::LogId;

impl<S: Storage> RawNode<S> {
    /// Appends a membership change to the log if this node is the leader, and returns its log id.
    ///
    /// The change takes effect when it is applied: see
    /// [`apply_conf_change`](Self::apply_conf_change).
    ///
    /// # Errors
    ///
    /// Returns the reason if the change was rejected, for example because another change is in
    /// progress.
    pub fn propose_conf_change(
        &mut self,
        context: impl Into<Bytes>,
        change: MembershipChange,
    ) -> Result<LogId, ProposeError> {
        let mut payload = Payload::Change(Arc::new(change));
        self.active().propose(&mut payload, &mut context.into())
    }

    /// Applies the next committed membership change. Returns the position of its entry with the new
    /// membership.
    ///
    /// [`drive`](Self::drive) does this itself. If you use [`ready`](Self::ready), call this method
    /// for every [`Payload::Change`] among the committed entries, in order.
    ///
    /// Until you call this method, the entry counts as not applied, even if you have reported it as
    /// applied. During this time, the node proposes no further change and does not campaign. If you
    /// restore a later snapshot first, you can omit the call. It then has no effect, and returns the
    /// position and the membership of that snapshot.
    ///
    /// To reject a change, pass a change that contains only
    /// [`MemberChange::Nothing`](crate::MemberChange::Nothing) in its place. Pass its entry to
    /// [`Applied::advance_rejected`], and not to `advance`. All nodes must reject the same changes, also when they apply
    /// them again after a restart.
    ///
    /// # Errors
    ///
    /// Returns an error if the change is not the next one that `ready` has returned, or cannot be
    /// applied to the current membership. The membership then remains unchanged.
    pub fn apply_conf_change(&mut self, change: &MembershipChange) -> Result<Applied, ChangeError> {
        self.active().apply_change(change)
    }

    /// Changes the members of this node without a committed entry, and returns the new membership.
    /// This is an unsafe recovery: the group can lose committed entries, or get two leaders.
    ///
    /// Use it only if a majority of the voters is lost for good, and can never start again. Force
    /// the same changes on all remaining nodes, after they have applied the same entries. Store the
    /// result with the state machine, through [`Applied::from_parts_unchecked`].
    ///
    /// The log and the older snapshots lack the change. So when the group has applied a further
    /// entry, create a snapshot and compact the log, before another node joins or catches up.
    ///
    /// # Errors
    ///
    /// Returns an error if the change cannot be applied to the current membership. The membership
    /// then remains unchanged.
    pub fn force_unsafe_conf_change(
        &mut self,
        change: &MembershipChange,
    ) -> Result<ConfState, ChangeError> {
        self.active().force_change(change)?;
        Ok(self.membership().to_conf_state())
    }
}

//! The check of a [`ConfState`], which turns it into a [`Membership`].
//!
//! Owns the rules for a consistent membership.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::{ConfState, Leaving, Membership, MembershipError, has, insert};
use crate::types::NodeId;

impl TryFrom<&ConfState> for Membership {
    type Error = MembershipError;

    fn try_from(state: &ConfState) -> Result<Self, MembershipError> {
        Self::checked(state.clone())
    }
}

impl Membership {
    /// Checks `state`, and keeps the memory of its lists.
    #[inline]
    pub(crate) fn checked(state: ConfState) -> Result<Self, MembershipError> {
        let others = state.learners.len() | state.voters_outgoing.len() | state.learners_next.len();
        if others > 0 || state.auto_leave {
            return Self::checked_with_others(state);
        }
        Ok(Self {
            incoming: distinct(state.voters)?,
            ..Self::default()
        })
    }

    /// Checks a state that has more than voters.
    fn checked_with_others(state: ConfState) -> Result<Self, MembershipError> {
        let leaving = Leaving {
            outgoing: distinct(state.voters_outgoing)?,
            learners_next: distinct(state.learners_next)?,
            auto_leave: state.auto_leave,
        };
        let incoming = distinct(state.voters)?;
        let learners = distinct(state.learners)?;
        let has_others = !learners.is_empty() || !leaving.outgoing.is_empty();
        if incoming.is_empty() && has_others {
            return Err(MembershipError::NoVoters);
        }
        for &id in &leaving.learners_next {
            if has(&incoming, id) {
                return Err(MembershipError::Conflict(id));
            }
            if !has(&leaving.outgoing, id) {
                return Err(MembershipError::NotOutgoing(id));
            }
        }
        let is_joint = !leaving.outgoing.is_empty();
        if leaving.auto_leave && !is_joint {
            return Err(MembershipError::NothingToLeave);
        }
        let membership = Self {
            incoming,
            learners,
            leaving: is_joint.then(|| Box::new(leaving)),
        };
        let mut learners = membership.learners.iter();
        match learners.find(|&&id| membership.is_voter(id)) {
            Some(&both) => Err(MembershipError::Conflict(both)),
            None => Ok(membership),
        }
    }
}

/// Sorts a list that has no duplicates. A node returns its lists sorted, so most need no work.
#[inline]
fn distinct(ids: Vec<NodeId>) -> Result<Vec<NodeId>, MembershipError> {
    match ids.len() == ids.capacity() && ids.is_sorted_by(|a, b| a < b) {
        true => Ok(ids),
        false => sorted_copy(&ids),
    }
}

#[cold]
fn sorted_copy(ids: &[NodeId]) -> Result<Vec<NodeId>, MembershipError> {
    let mut distinct = Vec::with_capacity(ids.len());
    for &id in ids {
        if has(&distinct, id) {
            return Err(MembershipError::Conflict(id));
        }
        insert(&mut distinct, id);
    }
    Ok(distinct)
}

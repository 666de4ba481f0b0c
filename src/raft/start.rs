//! The position and the membership with which a node starts.
//!
//! Owns the rule that a used log needs [`Config::applied`](crate::Config::applied), and the choice
//! between the membership of that value and the one of the storage. `log.rs` compares the position
//! with the log.

use crate::applied::Applied;
use crate::config::Config;
use crate::error::StartError;
use crate::membership::{ConfState, Membership};
use crate::types::{HardState, LogId, LogIndex, Term};

/// Returns the membership of a starting node. `stored` is the one that the storage has returned.
/// The node can return the entries after `begins_after`, up to `last_index`.
#[inline]
pub(super) fn first_membership(
    config: &Config,
    applied: Option<Applied>,
    stored: ConfState,
    hard_state: &HardState,
    (begins_after, last_index): (LogIndex, LogIndex),
) -> Result<Membership, StartError> {
    let Some(applied) = applied else {
        // A snapshot without later entries replaces any state, unless that is ahead of the log.
        let may_be_ahead =
            config.max_apply_unpersisted_entries > 0 && hard_state.current_term > Term::ZERO;
        if last_index > begins_after || may_be_ahead {
            return Err(StartError::AppliedMissing);
        }
        return Ok(Membership::checked(stored)?);
    };
    let id = applied.id();
    let own = applied.into_conf_state();
    let is_behind_log = id.index < begins_after;
    let needs_stored = is_behind_log || id == LogId::ZERO;
    if needs_stored && stored != own && stored != ConfState::default() {
        return stored_membership(&stored, &own, is_behind_log);
    }
    Ok(Membership::checked(own)?)
}

/// Returns the members of the storage for a state that has applied none of its entries. An empty
/// state before the first entry must have the same members, in any order.
#[cold]
fn stored_membership(
    stored: &ConfState,
    own: &ConfState,
    is_behind_log: bool,
) -> Result<Membership, StartError> {
    let (own, stored) = (Membership::try_from(own)?, Membership::try_from(stored)?);
    if !is_behind_log && stored != own {
        let applied = LogId::ZERO;
        return Err(StartError::MembersDiffer { applied });
    }
    Ok(stored)
}

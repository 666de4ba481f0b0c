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
    applied: Option<&Applied>,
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
        return Ok(Membership::of_owned(stored)?);
    };
    let own = Membership::try_from(applied.conf_state())?;
    let is_behind_log = applied.index() < begins_after;
    let is_at_beginning = applied.id() == LogId::ZERO && !is_behind_log;
    if (is_behind_log || is_at_beginning) && stored != ConfState::default() {
        let stored = Membership::of_owned(stored)?;
        if is_at_beginning && stored != own {
            let applied = applied.id();
            return Err(StartError::MembersDiffer { applied });
        }
        return Ok(stored);
    }
    Ok(own)
}

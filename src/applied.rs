//! The position of a state machine in the log, together with the membership at that position.
//!
//! Owns [`Applied`], and how entries advance it. `applied/check.rs` compares two separately stored
//! parts with the log.

mod check;

use alloc::sync::Arc;

use bytes::Bytes;

use crate::duties::Committed;
use crate::entry::{Entry, Payload, Snapshot};
use crate::error::StartError;
use crate::membership::{ConfState, Membership};
use crate::storage::{Storage, StorageError};
use crate::types::{LogId, LogIndex};

/// The last entry that a state machine contains, and the membership after that entry.
///
/// Keep this value in your state machine, store it in the same write as the state, and pass it to
/// [`ConfigBuilder::applied`](crate::ConfigBuilder::applied) at each start. `almadia-proto` and the
/// feature `serde` encode it. A clone allocates no memory.
///
/// | when | call |
/// |---|---|
/// | the state is empty | [`Applied::empty`] |
/// | you apply entries | [`advance`](Self::advance) or [`advance_all`](Self::advance_all) |
/// | you restore a snapshot | [`Snapshot::applied`] |
/// | you create a snapshot | [`snapshot`](Self::snapshot) |
/// | you reject a membership change | [`advance_rejected`](Self::advance_rejected) |
///
/// ```
/// use almadia::{Applied, Bytes, ConfState, Entry, LogId, NodeId, Payload};
///
/// let founders = ConfState::of_voters([1, 2, 3].into_iter().filter_map(NodeId::new));
/// let mut applied = Applied::empty(founders);
/// let entry = |index| Entry {
///     id: LogId::new(1, index),
///     payload: Payload::Data("command".into()),
///     context: Bytes::new(),
/// };
/// applied.advance(&entry(1))?;
/// assert_eq!(applied.id(), LogId::new(1, 1));
/// assert!(applied.advance(&entry(3)).is_err()); // The state lacks entry 2.
/// # Ok::<(), almadia::StorageError>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[doc(alias = "last_applied")]
pub struct Applied {
    id: LogId,
    conf_state: Arc<ConfState>,
}

impl Applied {
    /// Returns the value for a state machine that has applied nothing.
    ///
    /// `first_members` are the members with which this node has first started, however the group has
    /// changed since. For a node that has joined without members, pass `ConfState::default()`.
    #[must_use]
    pub fn empty(first_members: ConfState) -> Self {
        Self::from_parts_unchecked(LogId::ZERO, first_members)
    }

    /// Joins a position and a membership that your program has stored separately, and checks them
    /// against the membership changes in `log`. This can read the whole log.
    ///
    /// The check cannot notice a missing change that is compacted. If the log lacks the first
    /// members, it also accepts a membership that is too new, if the next change is possible in it.
    ///
    /// # Errors
    ///
    /// Returns [`StartError::MembersDiffer`] if the log shows that `conf_state` is not the
    /// membership after the entry `id`. Also returns an error if the membership is inconsistent, or
    /// if the storage cannot return its entries now.
    pub fn from_parts(
        id: LogId,
        conf_state: ConfState,
        log: &impl Storage,
    ) -> Result<Self, StartError> {
        check::check_members(id, &Membership::try_from(&conf_state)?, log)?;
        Ok(Self::from_parts_unchecked(id, conf_state))
    }

    /// Joins a position and a membership without a check. With the membership of another position,
    /// the group can get two leaders.
    ///
    /// Use this to decode a value that you have stored as a whole. Also use it if the log does not
    /// explain the membership, because your program has rejected or
    /// [forced](crate::RawNode::force_unsafe_conf_change) a change, or because a leader of raft-rs
    /// has appended an impossible one.
    #[must_use]
    #[inline]
    pub fn from_parts_unchecked(id: LogId, conf_state: ConfState) -> Self {
        let conf_state = Arc::new(conf_state);
        Self { id, conf_state }
    }

    /// Returns the last applied entry, or [`LogId::ZERO`] if there is none.
    #[must_use]
    pub const fn id(&self) -> LogId {
        self.id
    }

    /// Returns the index of the last applied entry, or zero if there is none.
    #[must_use]
    pub const fn index(&self) -> LogIndex {
        self.id.index
    }

    /// Returns the membership after the last applied entry.
    #[must_use]
    pub fn conf_state(&self) -> &ConfState {
        &self.conf_state
    }

    #[inline]
    pub(crate) fn into_conf_state(self) -> ConfState {
        Arc::unwrap_or_clone(self.conf_state)
    }

    /// Uses the memory of `other` for the members, if they are equal.
    pub(crate) fn share_members(&mut self, other: &Self) {
        if self.conf_state == other.conf_state {
            self.conf_state = Arc::clone(&other.conf_state);
        }
    }

    /// Moves the position to the next entry. Call this for every committed entry, before you store
    /// the result of its command. A membership change also changes the membership, unless it is impossible.
    ///
    /// # Errors
    ///
    /// Returns an error and changes nothing if `entry` does not directly follow the position. The
    /// state machine would then skip an entry or apply one twice, so stop the node.
    #[inline]
    pub fn advance(&mut self, entry: &Entry) -> Result<(), StorageError> {
        self.advance_rejected(entry)?;
        if let Payload::Change(change) = &entry.payload {
            let before = Membership::try_from(self.conf_state());
            if let Ok(after) = before.and_then(|it| it.changed(change)) {
                self.conf_state = Arc::new(after.to_conf_state());
            }
        }
        Ok(())
    }

    /// Moves the position like [`advance`](Self::advance), but keeps the membership. Call this for
    /// a change that you [reject](crate::RawNode::apply_conf_change).
    ///
    /// # Errors
    ///
    /// Returns the error of `advance`.
    #[inline]
    pub fn advance_rejected(&mut self, entry: &Entry) -> Result<(), StorageError> {
        if entry.index() != self.id.index.next() {
            return Err(StorageError::RunLoop(
                "an entry does not follow the last applied one; pass every committed entry to \
                 Applied::advance once, and take Snapshot::applied after each restore",
            ));
        }
        self.id = entry.id;
        Ok(())
    }

    /// Calls [`advance`](Self::advance) for all entries that
    /// [`Duties::apply`](crate::Duties::apply) has received.
    ///
    /// # Errors
    ///
    /// Returns the error of `advance`.
    #[inline]
    pub fn advance_all(&mut self, committed: &Committed<'_>) -> Result<(), StorageError> {
        committed.entries().try_for_each(|it| self.advance(it))
    }

    /// Returns a snapshot with this position and membership. `data` is the state at this position.
    #[must_use]
    pub fn snapshot(&self, data: impl Into<Bytes>) -> Snapshot {
        Snapshot {
            last_included: self.id,
            conf_state: self.conf_state().clone(),
            data: data.into(),
        }
    }
}

impl Snapshot {
    /// Returns the position and the membership of a state machine that has restored this snapshot.
    #[must_use]
    pub fn applied(&self) -> Applied {
        Applied::from_parts_unchecked(self.last_included, self.conf_state.clone())
    }
}

//! The message types of raft 0.7, without the crate `raft-proto`.
//!
//! The fields, their accessor methods and the encoding are the same as in `raft-proto` 0.7. The
//! schema in the crate `almadia-proto` describes the fields.

#[cfg(not(feature = "protobuf-2"))]
mod prost_types;
#[cfg(feature = "protobuf-2")]
#[allow(
    missing_docs,
    warnings,
    clippy::all,
    clippy::pedantic,
    clippy::restriction,
    reason = "`build.rs` generates this code"
)]
mod protobuf_types {
    include!(concat!(env!("OUT_DIR"), "/eraftpb.rs"));
}

use std::borrow::Cow;

#[cfg(not(feature = "protobuf-2"))]
pub use self::prost_types::*;
#[cfg(feature = "protobuf-2")]
pub use self::protobuf_types::*;

impl Snapshot {
    /// Returns whether this value is empty, which means that there is no snapshot.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.get_metadata().index == 0
    }
}

/// Creates the members of a cluster from the ids of its voters and the ids of its learners.
impl<V, L> From<(V, L)> for ConfState
where
    V: IntoIterator<Item = u64>,
    L: IntoIterator<Item = u64>,
{
    fn from((voters, learners): (V, L)) -> Self {
        Self {
            voters: voters.into_iter().collect(),
            learners: learners.into_iter().collect(),
            ..Self::default()
        }
    }
}

/// A membership change in one of its two forms: [`ConfChange`] or [`ConfChangeV2`].
pub trait ConfChangeI {
    /// Returns the change if it is a [`ConfChange`]. Returns `None` if it is a [`ConfChangeV2`].
    fn as_v1(&self) -> Option<&ConfChange>;

    /// Returns the change as a [`ConfChangeV2`]. Converts it if necessary.
    fn as_v2(&self) -> Cow<'_, ConfChangeV2>;

    /// Converts the change to a [`ConfChangeV2`].
    fn into_v2(self) -> ConfChangeV2
    where
        Self: Sized,
    {
        self.as_v2().into_owned()
    }
}

impl ConfChangeV2 {
    /// Returns `None` if the change needs no joint configuration. Otherwise returns whether the
    /// leader ends the joint configuration automatically.
    #[must_use]
    pub fn enter_joint(&self) -> Option<bool> {
        match self.get_transition() {
            ConfChangeTransition::Auto => (self.changes.len() > 1).then_some(true),
            ConfChangeTransition::Implicit => Some(true),
            ConfChangeTransition::Explicit => Some(false),
        }
    }

    /// Returns whether this change ends the joint configuration of an earlier change.
    #[must_use]
    pub fn leave_joint(&self) -> bool {
        self.get_transition() == ConfChangeTransition::Auto && self.changes.is_empty()
    }
}

impl ConfChangeI for ConfChange {
    fn as_v1(&self) -> Option<&ConfChange> {
        Some(self)
    }

    fn as_v2(&self) -> Cow<'_, ConfChangeV2> {
        let mut change = ConfChangeV2::default();
        change.context.clone_from(&self.context);
        let mut single = ConfChangeSingle::default();
        single.set_node_id(self.node_id);
        single.change_type = self.change_type;
        change.changes.push(single);
        Cow::Owned(change)
    }
}

impl ConfChangeI for ConfChangeV2 {
    fn as_v1(&self) -> Option<&ConfChange> {
        None
    }

    fn as_v2(&self) -> Cow<'_, ConfChangeV2> {
        Cow::Borrowed(self)
    }
}

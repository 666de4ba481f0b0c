//! The parts of a replicated state that concern placement.

use std::io::Read;
use std::sync::Arc;

use almadia::{ConfState, LogId};

use super::Replica;
use crate::error::replica::ReplicaError;
use crate::log::GroupId;
use crate::machine::state::ReplicatedState;
use crate::machine::{Machine, Period};
use crate::membership::{Directed, Roles, Split};

impl<M: Machine> Replica<M> {
    /// Returns the learners, the draining members and the enabled features of the cluster. Only the
    /// first group can have them.
    pub(crate) fn roles(&self) -> Option<Arc<Roles>> {
        self.state.roles.clone()
    }

    /// Returns the part of the state that placement has set through directives, such as the target
    /// replicas and the last split.
    pub(crate) fn directed(&self) -> Option<Arc<Directed>> {
        self.state.directed.clone()
    }

    /// Returns the last split in which this group took part, as the parent or as the child.
    pub(crate) fn split(&self) -> Option<Split> {
        self.state.split()
    }

    /// Returns the period of the last applied entry, which is the fence for a read of this state.
    pub(crate) fn period(&self) -> Period {
        Period::new(self.state.last_applied.term, self.split())
    }

    /// Returns false while the state machine lacks commands of the applied entries, because its
    /// disk has failed.
    pub(crate) fn is_settled(&self) -> bool {
        self.pending.is_empty()
    }

    /// Makes a copy of another group the initial state of this one, with `replicas` as its members.
    /// For a split, `child` is the id of this group. The copy must then come from the time in which
    /// the parent was frozen for this split. Returns whether the copy had entries after its snapshot.
    pub(crate) fn begin_with_copy(
        &mut self,
        mut from: impl Read,
        replicas: ConfState,
        child: Option<GroupId>,
    ) -> Result<bool, ReplicaError> {
        let (has_entries, mut from) = Self::detect_backup(&mut from)?;
        if has_entries {
            // This backup is a snapshot with entries. After they are applied, only the state
            // machine keeps its data.
            self.load_with_entries(&mut from)?;
            self.machine.leave_cluster();
            let last_applied = LogId::new(1, self.state.last_applied.index.0 + 1);
            self.state = ReplicatedState {
                replicas,
                last_applied,
                owner: self.owner,
                ..ReplicatedState::default()
            };
            return Ok(true);
        }
        let mut copied = ReplicatedState::default();
        copied.read(&mut from)?;
        let mut state = ReplicatedState {
            replicas,
            ..ReplicatedState::default()
        };
        let mut index = copied.last_applied.index.0 + 1;
        if let Some(child) = child {
            let split = copied.split().filter(|it| it.is_frozen_for(child));
            let split = split.ok_or_else(|| {
                std::io::Error::other("the parent has continued before it was copied")
            })?;
            // Each replica of the child begins at the index of the freeze, even if it has copied
            // the parent at a later entry.
            index = split.index;
            state.directed_mut().split = Some(split);
        }
        state.last_applied = LogId::new(1, index);
        self.install(state, &mut from, M::load)?;
        // A backup can come from another cluster. So a service drops the fields that earlier
        // releases do not know.
        if child.is_none() {
            self.machine.leave_cluster();
        }
        Ok(false)
    }
}

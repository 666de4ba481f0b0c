//! The position that a state machine on a disk stores with each transaction.

use std::io;

use super::{Replica, ReplicaError};
use crate::machine::Machine;

impl<M: Machine> Replica<M> {
    /// Returns whether the position on the disk of the state machine lacks applied entries. Only commands update this position.
    /// So without [`store_position`](Self::store_position), other entries at the end of the log could never be removed.
    pub(crate) fn is_position_old(&self) -> bool {
        M::HAS_DISK && self.pending.is_empty() && self.stored < self.state.last_applied
    }

    /// Makes a state machine with its own disk store the current position, in a transaction without commands.
    pub(crate) fn store_position(&mut self) -> Result<(), ReplicaError> {
        self.shorten_position();
        let position = self.state.position();
        let stored = self.machine.apply_all(&[], |_| position);
        stored.map_err(ReplicaError::Disk)?;
        self.stored = self.state.last_applied;
        Ok(())
    }

    /// Moves the changes of a long list of groups into their file. If that fails, the next position contains the whole list.
    pub(super) fn shorten_position(&mut self) {
        if let Err(error) = self.file_groups() {
            tracing::debug!(%error, "the file `groups` cannot be written");
        }
    }

    fn file_groups(&mut self) -> io::Result<()> {
        let Some(file) = &self.group_file else {
            return Ok(());
        };
        if !self.state.groups.has_file() && file.is_wanted_for(self.state.groups.count()) {
            // The stored position has its own list. But one from before the last snapshot can refer to the old file.
            self.machine.make_durable()?;
            self.state.groups.begin_file(file)?;
        }
        self.state.groups.update_file(file)
    }
}

//! What the log of a region carries: commands.
//!
//! Owns their bytes. Knows neither Raft nor the disk; `state` applies them.

pub use almadia_store_front::keys::{Outcome, Session, Write};
use serde::{Deserialize, Serialize};

use crate::region::RegionId;

/// What an entry of a region's log asks for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// To change the data.
    Write {
        /// Whose write it is, if it may be sent again.
        session: Option<Session>,
        /// The changes: all of them or, if a `Cas` among them finds something else, none.
        writes: Vec<Write>,
    },
    /// To divide the region: what lies at this key and behind it becomes a region of its own.
    Split {
        /// The first key of the new region.
        at: Vec<u8>,
        /// The new region.
        new: RegionId,
    },
    /// To end the region, because all nodes go on in another way: see [`ending`](crate::ending).
    End(crate::ending::Plan),
}

impl Command {
    /// Its bytes.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        postcard::to_stdvec(self).unwrap_or_default()
    }

    /// The command of these bytes; `None` if they are none.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        postcard::from_bytes(bytes).ok()
    }
}

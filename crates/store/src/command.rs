//! The commands in the log of a region, and their results.
//!
//! Owns their types and their encoding. `state/changing.rs` applies them.

use almadia_host::{Bytes, Output};
use serde::{Deserialize, Serialize};

pub(crate) use crate::keys::{Outcome, Session, Write};
use crate::region::{Region, RegionId};

/// A command in the log of a region. Later releases can add variants at the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Command {
    /// Changes keys. If a `Cas` among the writes finds another value than expected, none of the
    /// writes takes effect.
    Write {
        /// The name of the client, and the number of this write. `None` if the client does not
        /// number its writes.
        session: Option<Session>,
        writes: Vec<Write>,
    },
    /// Splits the region. The key `at` and all later keys of the region become a separate region.
    Split {
        at: Vec<u8>,
        new: RegionId,
    },
    /// Stores the address at which clients reach a node.
    Announce {
        node: u64,
        client: String,
    },
    /// Makes the region refuse writes while the backup with this id begins.
    Hold(u64),
    /// Makes the region accept writes again, if it refuses them because of the backup with this id.
    Release(u64),
    /// Changes nothing. Logs of format 3 can contain it.
    Compare(u64),
    /// Passes a message to all nodes through the first group. It changes no data.
    Tell(Message),
    /// Turns placement on, with this number of replicas for each region. Only for the first group.
    Place(usize),
    /// Ends the regions on all nodes, because placed regions have all keys. Only for the first
    /// group.
    Vacate,
    Placed(PlacedCommand),
}

/// A command that only placed regions apply.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum PlacedCommand {
    /// Stores the records of a copy, unless the region is open already.
    Load(#[serde(with = "serde_bytes")] Vec<u8>),
    /// Makes the region serve the loaded records, unless it is open already.
    Open(Region),
    /// The side of the old region in a split: gives up the key `at` and all later ones.
    Cede { at: Vec<u8> },
    /// The side of the new region, which begins as a copy of the old one. If that one refuses, this
    /// one gets no keys.
    Inherit { parent: RegionId, at: Vec<u8> },
    /// Ends the hold of this backup, and keeps the current data readable for it.
    Pin(u64),
    /// Drops the hold and the data of this backup.
    Unpin(u64),
    /// Announces a split, so that the region `new` need not store the earlier keys of its copy. A
    /// split is also correct without this.
    Intend { at: Vec<u8>, new: RegionId },
}

/// The checksum of a replica, or the reason why there is none.
pub(crate) type Digest = Result<u32, String>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Message {
    /// Only stored logs contain this message and the next one.
    Digest {
        comparison: u64,
        node: u64,
        digest: Digest,
    },
    Backups(Vec<u64>),
    /// Each node stops its damaged replicas, and answers with `Stopped` if it has any.
    StopDamaged,
    Stopped {
        node: u64,
        regions: Vec<RegionId>,
    },
}

impl PlacedCommand {
    pub(crate) fn encode(self) -> Vec<u8> {
        Command::Placed(self).encode()
    }
}

impl Command {
    /// Encodes the command for the log.
    pub(crate) fn encode(&self) -> Vec<u8> {
        postcard::to_stdvec(self).expect("all fields can be encoded")
    }

    /// Decodes a command. Returns `None` if this release does not know the command.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        postcard::from_bytes(bytes).ok()
    }
}

/// The result of a command. `almadia-host` stores it in this form, and returns it to the caller.
pub(crate) struct Reply(pub(crate) Outcome);

impl Output for Reply {
    fn into_bytes(self) -> Bytes {
        let bytes = postcard::to_stdvec(&self.0);
        bytes.expect("all fields can be encoded").into()
    }

    fn from_bytes(bytes: &Bytes) -> Option<Self> {
        postcard::from_bytes(bytes).ok().map(Self)
    }
}

//! What the engine and the state machine of a [`Service`](crate::Service) exchange in addition to commands and snapshots.

use std::sync::Arc;

use bytes::{Buf, Bytes};

/// The time and the version of a group. The leader puts them into the context of an entry, and they apply from this entry on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stamp {
    /// The milliseconds since 1970.
    pub time: u64,
    /// The version that all members have.
    pub version: u32,
    /// The milliseconds that the monotonic clock of the leader has counted since its last stamp, or since its election. The sum of all
    /// stamps measures the age of keys, because a wall clock can stand still and then jump.
    pub passed: u64,
}

impl Stamp {
    pub(crate) fn encode(self) -> Bytes {
        let (time, passed) = (self.time.to_le_bytes(), self.passed.to_le_bytes());
        let version = self.version.to_le_bytes();
        [&time[..], &version, &passed].concat().into()
    }

    pub(crate) fn decode(mut context: &[u8]) -> Option<Self> {
        Some(Self {
            time: context.try_get_u64_le().ok()?,
            version: context.try_get_u32_le().ok()?,
            passed: context.try_get_u64_le().unwrap_or(0),
        })
    }
}

/// The data that replicas compare.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum CheckKind {
    /// The results of commands.
    Results,
    /// The snapshots that `verify` has requested.
    States,
}

/// Returns whether the bytes of this host and those of another one mean the same. The flag is true if their programs have different
/// versions.
pub type IsSame = Arc<dyn Fn(CheckKind, &[u8], &[u8], bool) -> bool + Send + Sync>;

/// The properties of a service that never change.
#[derive(Clone)]
pub struct Rules {
    /// The version of the program.
    pub version: u32,
    /// A command without any effect.
    pub stamp_command: Bytes,
    /// Compares results and states whose bytes differ.
    pub is_same: IsSame,
}

/// The part of the state of a service that the leader acts on.
#[derive(Clone, Debug, Default)]
pub struct Agenda {
    /// The current time, in milliseconds since 1970.
    pub time: u64,
    /// The current version.
    pub version: u32,
    /// The sum of [`Stamp::passed`] in all entries.
    pub passed: u64,
    /// The time of the next timer, and its command or the reason why that cannot be encoded.
    pub timer: Option<(u64, Result<Bytes, String>)>,
}

//! The log of a host on the disk. All Raft groups of the host share it.
//!
//! These are the items of [`almadia_wal::log`], which describes them.

pub(crate) use almadia_wal::internal::log::*;
pub use almadia_wal::log::{
    Batch, Directory, File, Files, GroupId, GroupLog, Log, LogError, Options, persist, sync_name,
};

/// Stands for no group in the formats. It is below the ids of all groups.
pub(crate) const NO_GROUP: GroupId = GroupId(0);

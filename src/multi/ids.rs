//! The ids of groups, machines and replicas.
//!
//! Owns how the id of a replica and that of a new group are derived. Both are stored, so these rules
//! must never change.
//!
//! The [`NodeId`] of a replica has its machine in the low 20 bits. The other bits are its
//! *generation*: the index of the entry that has added it, or zero for a first member. So no id is
//! used twice in a group, a later replica on a machine has a higher id, and a node that has applied
//! this index knows whether the replica is still a member.

use core::fmt;

use crate::types::{LogIndex, NodeId};

const MACHINE_BITS: u32 = 20;
const MACHINE_MASK: u64 = (1 << MACHINE_BITS) - 1;
/// The bits of a group's id that its splits inherit.
const SHARD_MASK: u64 = 0xff;

/// The id of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GroupId(pub u64);

impl GroupId {
    /// Returns which of `count` threads owns this group. A split keeps its new group on the same
    /// thread. At most 256 threads get groups.
    #[must_use]
    pub fn shard(self, count: usize) -> usize {
        let [low, ..] = self.0.to_le_bytes();
        usize::from(low).checked_rem(count).unwrap_or(0)
    }

    /// Returns the id of the group that a split at this index of the log creates. It has 55 random
    /// bits, and the highest bit separates it from the ids that users choose.
    pub(super) const fn child(self, index: LogIndex) -> Self {
        Self(mix(mix(self.0) ^ index.0) & !SHARD_MASK | self.0 & SHARD_MASK | 1 << 63)
    }

    /// Returns whether a split has created this group.
    pub(super) const fn is_child(self) -> bool {
        self.0 >> 63 == 1
    }
}

/// Spreads the bits of a number, as the generator SplitMix64 does.
pub(super) const fn mix(number: u64) -> u64 {
    let number = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let number = (number ^ number >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let number = (number ^ number >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ number >> 31
}

impl fmt::Display for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The id of a process with its disk, which TiKV calls a store. A machine has at most one replica
/// of each group.
///
/// An id belongs to one disk. A machine that has lost its log or its engine needs a new id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MachineId(u32);

impl MachineId {
    /// Returns the machine with this number, or `None` unless it is from 1 to 1,048,575.
    #[must_use]
    pub const fn new(number: u32) -> Option<Self> {
        match number {
            1.. if number as u64 <= MACHINE_MASK => Some(Self(number)),
            _ => None,
        }
    }

    /// Returns the number of this machine.
    #[must_use]
    pub const fn get(self) -> u32 {
        self.0
    }

    /// Returns the machine on which a replica runs.
    #[must_use]
    pub const fn of(replica: NodeId) -> Self {
        Self((replica.get() & MACHINE_MASK) as u32)
    }

    /// Returns the id of the replica on this machine that the entry at `index` adds. Returns `None`
    /// if the index has more than 44 bits.
    pub(super) fn replica(self, index: LogIndex) -> Option<NodeId> {
        NodeId::new(index.0.checked_mul(1 << MACHINE_BITS)? | u64::from(self.0))
    }
}

impl fmt::Display for MachineId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Returns the index of the entry that has added a replica.
pub(super) const fn generation(replica: NodeId) -> LogIndex {
    LogIndex(replica.get() >> MACHINE_BITS)
}

//! How many further bytes of users' writes the log accepts.
//!
//! The log is compacted above its limit, and users' writes wait from one and a half times the limit
//! on. The rest, up to twice the limit, is for votes, for the last accepted command, and for the
//! entries that cleaning copies. With large states, the limit can grow, and compaction begins at
//! three quarters of it.
//!
//! The batches are written in their order. So users' writes must never use up the reserve of a full
//! disk: the deletion of a group would wait behind them forever. Only few of them wait for a disk
//! that can fill soon, and a full disk takes them only while much is left.
//!
//! A leader with a full disk that cannot hand over keeps the writes of other hosts in order until
//! it has room again. Their hosts can fail them meanwhile, so such a write may still be applied.

use super::Storage;
use crate::log::GroupId;

impl Storage {
    /// Returns the number of bytes that the log still accepts for users' writes.
    pub(crate) fn room(&self) -> u64 {
        self.room_with(0)
    }

    /// Like [`room`](Self::room), for one group. The catalog has a little more, because its
    /// commands delete and move the other groups.
    pub(crate) fn room_of(&self, id: GroupId) -> u64 {
        if !self.is_catalog(id) {
            return self.room().min(self.write_queue_room());
        }
        // On a full disk, the group of the catalog counts what it has used of this. A log that
        // lacks space cannot shrink before a deletion, and the disk limits its growth.
        if self.is_disk_full() || self.lacks_space() {
            return self.catalog_reserve_bytes();
        }
        self.room_with(2 * self.catalog_reserve_bytes())
    }

    /// Returns how many further bytes of users' writes may wait for the disk, or `u64::MAX` if the
    /// disk cannot fill soon. On a nearly full disk, the waiting bytes are limited to a quarter of
    /// the reserve. The last accepted message can exceed the result.
    pub(crate) fn write_queue_room(&self) -> u64 {
        match self.scarce_bytes {
            Some(_) => (self.state.reserve_bytes / 4).saturating_sub(self.waiting_bytes()),
            None => u64::MAX,
        }
    }

    /// Returns whether the disk is full, and `bytes` further bytes of this group would leave less
    /// than three eighths of the reserve. Votes, cleaning and the catalog need that part.
    pub(crate) fn exhausts_reserve(&self, id: GroupId, bytes: u64) -> bool {
        // On a full disk, `left_bytes` is the allocated space that the log has not used yet.
        let needed = || self.waiting_bytes() + bytes + self.state.reserve_bytes / 8 * 3;
        self.is_disk_full() && needed() > self.state.left_bytes && !self.is_catalog(id)
    }

    /// Returns the free space if the disk can fill soon, and otherwise `None`.
    pub(crate) const fn scarce_bytes(&self) -> Option<u64> {
        self.scarce_bytes
    }

    /// Returns the size of all accepted changes that are not durable yet.
    fn waiting_bytes(&self) -> u64 {
        self.unwritten_bytes + self.batch.size_bytes() as u64 + self.accepted_bytes
    }

    /// Returns how many bytes of writes fit until the log has 1.5 times its limit, plus
    /// `extra_bytes`.
    fn room_with(&self, extra_bytes: u64) -> u64 {
        let limit = (self.max_bytes() / 2).saturating_mul(3);
        let free = (limit.saturating_add(extra_bytes)).saturating_sub(self.state.size_bytes);
        // Entries can take up to twice their size, because each new file begins with the values of
        // all groups.
        (free / 2).saturating_sub(self.waiting_bytes())
    }

    /// Returns whether `bytes` further bytes would still leave room for more than a sixteenth of
    /// the limit. Writes then need not wait soon.
    pub(crate) fn has_spare_room(&self, bytes: u64) -> bool {
        self.room() > self.max_bytes() / 16 + bytes
    }

    /// Returns the size that the log can have when all batches are written, in bytes. Compaction
    /// compares it with the limit of the log. Entries that are in no batch yet do not count. See
    /// `room_with` for the factor 2.
    pub(crate) fn used_bytes(&self) -> u64 {
        self.state.size_bytes + 2 * (self.unwritten_bytes + self.batch.size_bytes() as u64)
    }

    /// Records that a follower has accepted entries, which a batch will contain at the end of this
    /// round.
    pub(crate) const fn accept(&mut self, bytes: u64) {
        self.accepted_bytes += bytes;
    }

    /// Returns how many more bytes may wait for the disk. The window adapts to the measured write
    /// times, so that the queue stays short.
    pub(crate) fn window_room(&self) -> u64 {
        self.pace
            .window_bytes()
            .saturating_sub(self.waiting_bytes())
    }

    /// Returns the part of the reserved space that the catalog may use while the disk is full, in
    /// bytes.
    pub(crate) const fn catalog_reserve_bytes(&self) -> u64 {
        self.state.reserve_bytes / 4
    }
}

//! When the writers of a group are slowed for a replica that is behind, and which share of its link
//! that replica gets.
//!
//! A quorum sets the pace of a group. If the writers fill a bottleneck, an equally fast replica
//! gains nothing on them. That is harmless for most followers. But a *repair* has to end: a learner
//! waits for its vote, or the leader retains the entries after a snapshot.
//!
//! **Invariant:** a repair gains a fixed share on the writers, or they append at most three
//! quarters of what its replica has stored in the previous period. So its backlog shrinks to zero.
//! During the snapshot, they are slowed only to keep the retained entries within their limit.
//!
//! No writer waits for a replica that is too slow, or that has stopped.

use std::mem;

use crate::tuning::ELECTION_TICKS;

/// The rates are compared after this number of ticks. A period without progress is extended,
/// because the turns of a group on a link can be rare.
const PERIOD_TICKS: u64 = 2 * ELECTION_TICKS;
const MAX_PERIOD_TICKS: u64 = 4 * PERIOD_TICKS;
/// The first period is short, because fast writers soon reach the limit of the retained entries.
const FIRST_PERIOD_TICKS: u64 = ELECTION_TICKS / 2;
/// A replica gains enough if it is faster than the writers by one part in this number.
const MIN_GAIN: u64 = 16;
/// The writers are not slowed for a replica that is this many times slower than they are.
const MAX_SLOWNESS: u64 = 16;

/// Returns whether a rate is too low to count as equal to `other`.
const fn is_clearly_slower(rate: u64, other: u64) -> bool {
    3 * rate < 2 * other
}

/// A sum of bytes in which each tick loses its weight within a few periods.
#[derive(Clone, Copy, Default)]
struct RecentBytes(u64);

impl RecentBytes {
    const fn tick(&mut self, bytes: u64) {
        self.0 = self.0 - self.0.div_ceil(PERIOD_TICKS) + bytes;
    }

    const fn per_tick(self) -> u64 {
        self.0 / PERIOD_TICKS
    }
}

/// The recent use of a link, which shows whether two followers are equal.
#[derive(Clone, Copy, Default)]
pub(crate) struct LinkLoad {
    sent: RecentBytes,
    /// The number of the senders that have waited at the last tick.
    senders: u64,
    /// The bytes that snapshots may send in place of the entries of their groups.
    claimed_bytes: u64,
    /// The number of ticks for which the link still counts as full.
    full_ticks: u64,
}

impl LinkLoad {
    /// Records the sent bytes and the waiting senders. Returns what the snapshots have claimed.
    pub(super) fn tick(&mut self, bytes: u64, senders: usize) -> u64 {
        self.sent.tick(bytes);
        self.senders = senders as u64;
        self.full_ticks = match senders {
            0 => self.full_ticks.saturating_sub(1),
            1.. => ELECTION_TICKS,
        };
        mem::take(&mut self.claimed_bytes)
    }

    /// Lets a snapshot use the share that the entries of its group would get: their rate, but at
    /// most that of an average sender. So a busy group adds a backlog of about one snapshot.
    pub(crate) fn claim_for_snapshot(&mut self, write_rate: u64) {
        self.claimed_bytes += write_rate.min(self.sent.per_tick() / self.senders.max(1));
    }

    /// Returns whether the link `other` is full, and this one is about as fast.
    pub(crate) const fn keeps_up_with(self, other: Self) -> bool {
        other.full_ticks > 0 && !is_clearly_slower(self.sent.0, other.sent.0)
    }
}

/// What has happened in a tick, or in a period.
#[derive(Clone, Copy, Default)]
pub(crate) struct RepairProgress {
    /// The bytes of entries that the leader and the replica have stored.
    pub(crate) written: u64,
    pub(crate) stored: u64,
    /// The bytes of the snapshot that the replica has received.
    pub(crate) transferred: u64,
    /// The ticks in which `snapshot_bytes_per_second` has held back its transfer.
    pub(crate) limited_ticks: u64,
    /// Whether committed entries have waited to be sent. Fewer writes do not shorten a round trip.
    pub(crate) has_backlog: bool,
}

/// What the leader does for a replica that is behind.
#[derive(Clone, Copy)]
pub(crate) struct RepairStage {
    /// Whether the replica is in a repair.
    pub(crate) has_to_finish: bool,
    pub(crate) awaits_snapshot: bool,
    /// Whether the retained entries have reached half of their limit.
    pub(crate) is_costly: bool,
}

#[derive(Clone, Copy, Default)]
struct RepairPeriod {
    sum: RepairProgress,
    ticks: u64,
}

impl RepairPeriod {
    const fn add(&mut self, progress: RepairProgress) {
        self.ticks += 1;
        self.sum.written += progress.written;
        self.sum.stored += progress.stored;
        self.sum.transferred += progress.transferred;
        self.sum.limited_ticks += progress.limited_ticks;
        self.sum.has_backlog |= progress.has_backlog;
    }

    const fn received(&self) -> u64 {
        self.sum.stored + self.sum.transferred
    }

    /// Returns the rate of slowed writers. Half of the limit for retained entries is more than
    /// twice the snapshot.
    const fn allowed_rate(&self) -> u64 {
        (self.sum.stored * 3 / 4 + 2 * self.sum.transferred).div_ceil(self.ticks)
    }
}

/// The race between the writers and one replica that answers, but is behind. All rates are bytes
/// in a tick.
#[derive(Default)]
pub(crate) struct CatchUp {
    current: RepairPeriod,
    last: Option<RepairPeriod>,
    awaits_snapshot: bool,
    written: RecentBytes,
    /// The bytes by which the replica has missed its minimum gain.
    deficit: u64,
    /// Whether the replica was working when it fell behind. If it is clearly slower than the
    /// writers, it would need the next repair right after this one.
    was_outrun: bool,
    /// While the writers are slowed: their rate before that.
    free_rate: Option<u64>,
}

impl CatchUp {
    /// Returns the bytes that the writers may append in a tick, if they are slowed.
    pub(crate) fn allowed_rate(&self) -> Option<u64> {
        self.free_rate.and(self.last).map(|it| it.allowed_rate())
    }

    /// Returns the bytes that the writers have recently appended in a tick of the repair.
    pub(crate) const fn write_rate(&self) -> u64 {
        self.written.per_tick()
    }

    /// Decides whether the writers are slowed. They then stay so while the replica is worth waiting
    /// for.
    pub(crate) fn tick(&mut self, progress: RepairProgress, stage: RepairStage) {
        if !stage.has_to_finish {
            *self = Self {
                was_outrun: self.was_outrun || progress.stored > 0,
                ..Self::default()
            };
            return;
        }
        if mem::replace(&mut self.awaits_snapshot, stage.awaits_snapshot) != stage.awaits_snapshot {
            // The speed of a snapshot says nothing about that of the entries.
            (self.current, self.deficit) = Default::default();
        }
        self.written.tick(progress.written);
        self.current.add(progress);
        let length = match self.last {
            _ if self.current.received() == 0 => MAX_PERIOD_TICKS,
            Some(_) => PERIOD_TICKS,
            None => FIRST_PERIOD_TICKS,
        };
        let is_losing = self.current.ticks >= length && self.end_period();
        let Some(last) = self.last else {
            return;
        };
        let rate = self.write_rate().max(last.sum.written / last.ticks);
        let is_needed = is_losing || stage.is_costly && last.allowed_rate() < rate;
        self.free_rate = (self.free_rate.or(is_needed.then_some(rate)))
            .filter(|&it| self.is_worth_waiting(&last, it));
    }

    /// Returns whether the replica has missed its minimum gain again. A single bad period can be
    /// the restore of its snapshot.
    fn end_period(&mut self) -> bool {
        let RepairProgress {
            written, stored, ..
        } = self.last.insert(mem::take(&mut self.current)).sum;
        let earlier = self.deficit;
        if !self.awaits_snapshot {
            self.deficit = (earlier + written + written / MIN_GAIN).saturating_sub(stored);
        }
        (1..=self.deficit).contains(&earlier)
    }

    /// Returns whether slower writers would help the replica, and it is fast enough for that. A
    /// snapshot that uses its whole rate limit is never too slow.
    const fn is_worth_waiting(&self, period: &RepairPeriod, free_rate: u64) -> bool {
        let rate = period.received() / period.ticks;
        let is_too_slow = rate < free_rate / MAX_SLOWNESS
            || self.was_outrun && is_clearly_slower(rate, free_rate);
        let is_limited = !is_clearly_slower(period.sum.limited_ticks, period.ticks);
        period.sum.has_backlog && period.received() > 0 && (is_limited || !is_too_slow)
    }
}

//! When the writers of a group are slowed for a replica that is behind, and by how much.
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
/// The length of a period while the retained entries approach their limit.
const URGENT_PERIOD_TICKS: u64 = ELECTION_TICKS / 2;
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

/// Both rates are bytes in a tick.
#[derive(Clone, Copy)]
struct Slowdown {
    /// The rate of the writers before they were slowed.
    free_rate: u64,
    rate: u64,
}

/// The race between the writers and one replica that answers, but is behind.
#[derive(Default)]
pub(crate) struct CatchUp {
    period: RepairProgress,
    ticks: u64,
    written: RecentBytes,
    /// The bytes by which the replica has missed its minimum gain.
    deficit: u64,
    /// Whether the replica was working when it fell behind. If it is clearly slower than the
    /// writers, it would need the next repair right after this one.
    was_outrun: bool,
    slowdown: Option<Slowdown>,
}

impl CatchUp {
    /// Returns the bytes that the writers may append in a tick, if they are slowed.
    pub(crate) fn allowed_rate(&self) -> Option<u64> {
        self.slowdown.map(|it| it.rate)
    }

    /// Returns the bytes that the writers have recently appended in a tick of the repair.
    pub(crate) const fn write_rate(&self) -> u64 {
        self.written.per_tick()
    }

    pub(crate) fn tick(&mut self, progress: RepairProgress, stage: RepairStage) {
        if !stage.has_to_finish {
            *self = Self {
                was_outrun: self.was_outrun || progress.stored > 0,
                ..Self::default()
            };
            return;
        }
        self.ticks += 1;
        self.written.tick(progress.written);
        self.period.written += progress.written;
        self.period.stored += progress.stored;
        self.period.transferred += progress.transferred;
        self.period.has_backlog |= progress.has_backlog;
        let length = if self.period.stored + self.period.transferred == 0 {
            MAX_PERIOD_TICKS
        } else if stage.is_costly && self.slowdown.is_none() {
            URGENT_PERIOD_TICKS
        } else {
            PERIOD_TICKS
        };
        if self.ticks >= length {
            self.end_period(stage);
        }
    }

    /// Sets the rate of the writers for the next period. Once they are slowed, they stay so while
    /// the replica has a backlog, and is fast enough.
    fn end_period(&mut self, stage: RepairStage) {
        let (period, ticks) = (mem::take(&mut self.period), mem::take(&mut self.ticks));
        let earlier = self.deficit;
        self.deficit = if stage.awaits_snapshot {
            0
        } else {
            (earlier + period.written + period.written / MIN_GAIN).saturating_sub(period.stored)
        };
        // Half of the limit for retained entries is more than twice the snapshot.
        let allowed = period.stored * 3 / 4 + 2 * period.transferred;
        // A single bad period can be the restore of the snapshot.
        let is_losing =
            (1..=self.deficit).contains(&earlier) || stage.is_costly && allowed < period.written;
        let free_rate = match self.slowdown {
            Some(slowdown) => Some(slowdown.free_rate),
            None => is_losing.then_some(period.written / ticks),
        };
        let own_rate = (period.stored + period.transferred) / ticks;
        let is_worth_it = |&free_rate: &u64| {
            own_rate > free_rate / MAX_SLOWNESS
                && !(self.was_outrun && is_clearly_slower(own_rate, free_rate))
        };
        let free_rate = free_rate.filter(|it| period.has_backlog && is_worth_it(it));
        self.slowdown = free_rate.map(|free_rate| Slowdown {
            free_rate,
            rate: allowed.div_ceil(ticks),
        });
    }
}

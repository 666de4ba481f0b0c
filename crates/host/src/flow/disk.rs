//! The speed of the own disk, and of the disks of the other hosts.
//!
//! The sync time of a disk is the least time of its last small writes. Neither a queue nor a single
//! delay raises it. So it separates a slow disk from a busy one.

use std::time::Duration;

use super::window::{ByteTime, ByteTimeMeter, LatencySample, Window};
use crate::clock::Tick;
use crate::membership::HostId;
use crate::small::SortedMap;
use crate::tuning::{ELECTION_TICKS, HANGING_TICKS, REACHABLE_TICKS};

const SMALL_BYTES: u64 = 64 << 10;
/// The queue of a disk may take this time, and three sync times.
const QUEUE_TIME: Duration = Duration::from_millis(100);
/// A disk that writes fewer bytes in a second can count as hanging.
const SLOWEST_RATE: f64 = (2 << 20) as f64;
/// A host does not announce a lower sync time than this.
const FAST_TIME: Duration = Duration::from_millis(10);
/// A smaller difference between two sync times is not worth a hand-over.
const MARGIN: Duration = Duration::from_millis(100);
/// A leader hands over when another disk has been clearly faster for this number of ticks.
const SLOW_TICKS: u64 = 3 * ELECTION_TICKS;

pub(crate) struct DiskPace {
    tick: Duration,
    window: Window,
    last_times: [Duration; 4],
    meter: ByteTimeMeter,
}

impl DiskPace {
    /// Creates the state of a disk without measurements. `unit_bytes` is the smallest window of a
    /// link, and `tick` the length of a tick.
    pub(crate) const fn new(unit_bytes: u64, tick: Duration) -> Self {
        Self {
            tick,
            window: Window::new(16 * unit_bytes, 4 * unit_bytes),
            last_times: [Duration::ZERO; 4],
            meter: ByteTimeMeter::new(),
        }
    }

    pub(crate) fn sync_time(&self) -> Duration {
        self.last_times.into_iter().min().unwrap_or_default()
    }

    pub(crate) fn byte_time(&self) -> ByteTime {
        self.meter.estimate()
    }

    /// Returns the sync time to announce to the other hosts, or `None` if it is below `FAST_TIME`.
    /// The peers treat a host without an announcement as fast.
    pub(crate) fn announcement(&self) -> Option<Duration> {
        Some(self.sync_time()).filter(|&it| it >= FAST_TIME)
    }

    /// Records a durable write.
    /// Its duration can become a sample of the sync time, and it adapts the window.
    pub(crate) fn written(&mut self, bytes: u64, took: Duration) {
        // The batches of a slow disk grow. Up to a limit, the time that their size cannot explain
        // counts too.
        let unexplained = took.saturating_sub(Duration::from_secs_f64(bytes as f64 / SLOWEST_RATE));
        let time = if bytes <= SMALL_BYTES || took < self.sync_time() {
            Some(took)
        } else if bytes <= 4 * SMALL_BYTES && unexplained > self.sync_time() {
            Some(unexplained)
        } else {
            None
        };
        if let Some(time) = time {
            self.last_times.rotate_right(1);
            self.last_times[0] = time;
        }
        if bytes >= SMALL_BYTES / 4 {
            self.meter.add(bytes, took.saturating_sub(self.sync_time()));
        }
        self.window.adjust(
            LatencySample {
                bytes,
                in_flight: bytes,
                took,
            },
            3 * self.sync_time() + QUEUE_TIME,
        );
    }

    /// Returns the number of bytes that may wait for the disk.
    pub(crate) const fn window_bytes(&self) -> u64 {
        self.window.bytes
    }

    /// Returns the number of ticks after which a job that writes these bytes hangs. A job can need
    /// several syncs.
    pub(crate) fn hang_timeout_ticks(&self, bytes: u64) -> u64 {
        let expected = 4 * self.sync_time() + Duration::from_secs_f64(bytes as f64 / SLOWEST_RATE);
        HANGING_TICKS.min(ELECTION_TICKS + expected.div_duration_f64(self.tick) as u64)
    }
}

#[derive(Default)]
pub(crate) struct PeerDisks {
    /// The announced sync times, with the ticks of their arrival.
    times: SortedMap<HostId, (Duration, Tick)>,
    /// The tick since which each disk is clearly faster than the own one.
    faster_since: SortedMap<HostId, Tick>,
}

impl PeerDisks {
    /// Records the sync time that a peer has announced. `faster` forgets it after
    /// `REACHABLE_TICKS`.
    pub(crate) fn note(&mut self, host: HostId, sync_time: Duration, now: Tick) {
        self.times.insert(host, (sync_time, now));
    }

    /// Returns the sync time of a peer. Without an announcement, its disk is fast, and probably
    /// like that with the sync time `own`.
    pub(crate) fn sync_time(&self, host: HostId, own: Duration) -> Duration {
        let announced = self.times.get(&host);
        announced.map_or(own.min(FAST_TIME), |&(time, _)| time)
    }

    pub(crate) fn slowest(&self) -> Duration {
        self.times
            .values()
            .map(|&(time, _)| time)
            .max()
            .unwrap_or_default()
    }

    /// Returns the hosts whose disks have long been clearly faster than the sync time `own`, so
    /// that they should lead instead of this host. `hosts` returns the peers that would announce a
    /// slow disk. Without an announcement, they count as fast.
    pub(crate) fn faster(
        &mut self,
        own: Duration,
        hosts: impl FnOnce() -> Vec<HostId>,
        now: Tick,
    ) -> Vec<HostId> {
        self.times
            .retain(|_, (_, arrival)| now - *arrival < REACHABLE_TICKS);
        let mut hosts = if own > MARGIN { hosts() } else { Vec::new() };
        hosts.retain(|host| {
            own > 4 * self.times.get(host).map_or(FAST_TIME, |&(time, _)| time) + MARGIN
        });
        self.faster_since.retain(|host, _| hosts.contains(host));
        hosts.retain(|&host| now - *self.faster_since.entry(host).or_insert(now) >= SLOW_TICKS);
        hosts
    }

    /// Returns the hosts whose disks are clearly slower than the sync time `own`, so that this host
    /// does not hand leaderships back to them. The threshold is lower than that of `faster`, which
    /// keeps a leadership from going back and forth.
    pub(crate) fn slower(&self, own: Duration) -> Vec<HostId> {
        let slower = self
            .times
            .iter()
            .filter(|(_, (time, _))| *time > 3 * own + MARGIN / 2);
        slower.map(|(&host, _)| host).collect()
    }
}

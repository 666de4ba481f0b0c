//! The budget for the entries, the commands and the answers that all groups send to one peer.
//!
//! The sender puts ack requests between its frames, and the peer answers each one with a receipt.
//! The window limits the bytes without a receipt, wherever they wait. Receipts come from the
//! connection and not from Raft. So a rejection, a lost leadership or a stalled replica holds no
//! budget.
//!
//! **Invariant:** a sender that has used up its allowance waits for a turn, and each waiting sender
//! gets one while receipts arrive.

use std::collections::{BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use super::fair_queue::FairQueue;
use super::repair::LinkLoad;
use super::window::{ByteTime, ByteTimeMeter, LatencySample, LoadMeter, Window};
use crate::log::GroupId;

/// The queue of a link may take this time, and half of a round trip.
const QUEUE_TIME: Duration = Duration::from_millis(20);
/// A link in use is measured again after this time, or after this number of round trips.
const PROBE_TIME: Duration = Duration::from_secs(1);
const PROBE_ROUND_TRIPS: u32 = 8;
/// The number of oversized entries that can stop counting before their receipts.
const MAX_RELEASED: usize = 2;
/// Reads from the disk keep their part of the budget for this number of ticks. Later ones may hang.
const RESERVATION_TICKS: u32 = 10;
/// A link counts as contended for this number of ticks after a quorum has waited, and as working
/// for that one after a receipt.
const CONTENTION_TICKS: u32 = 5;
const WORKING_TICKS: u32 = 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Sender {
    /// A leader with entries, or a follower with commands.
    Replica(GroupId),
    /// The calls to a placed group.
    Route(GroupId),
    /// The replies of the leader of a placed group to queries, to watches and to writes.
    Answers(GroupId),
    Watches(GroupId),
    Results(GroupId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Priority {
    /// The first group, the catalog, and changes of the members.
    Control,
    /// Callers wait for these bytes.
    Quorum,
    /// A quorum has had these entries for some time.
    CatchUp,
}

impl Priority {
    const ALL: [Self; 3] = [Self::Control, Self::Quorum, Self::CatchUp];

    /// Returns the debt that one sent byte adds to this priority. The priority with the least debt
    /// sends next, so twice the cost means half the share of a full link.
    const fn cost(self) -> u64 {
        match self {
            Self::Control => 1,
            Self::Quorum => 2,
            Self::CatchUp => 16,
        }
    }
}

struct SenderQueue {
    senders: FairQueue<Sender>,
    /// The cost of the bytes that this queue is ahead of the others.
    debt: u64,
}

struct SentAckRequest {
    sent: Instant,
    /// The bytes since the previous ack request. A probe has none, and measures the round trip of
    /// an empty link.
    bytes: u64,
    in_flight: u64,
    /// For an oversized entry: the expected time at which the link will have carried it.
    carried: Option<Instant>,
    /// Whether its bytes are part of `Budget::released`.
    is_released: bool,
}

pub(crate) struct Budget {
    /// False if no receipts can be expected.
    pub(crate) is_limited: bool,
    /// The smallest window.
    unit_bytes: u64,
    window: Window,
    ack_requests: VecDeque<SentAckRequest>,
    in_flight: u64,
    /// Grows with each sent byte.
    position: u64,
    /// The part of `in_flight` in oversized entries that the link has probably carried. It would
    /// otherwise be idle until their receipts.
    released: u64,
    /// The expected time at which the link will have carried all bytes with an ack request.
    idle_at: Option<Instant>,
    /// The part of `in_flight` that was sent after the last ack request.
    bytes_since_request: u64,
    /// The size of the entries that are being read for this peer.
    reserved: u64,
    round_trip: Option<Duration>,
    /// The speed of the link, from the distances between its receipts.
    meter: ByteTimeMeter,
    last_receipt: Option<Instant>,
    busy: LoadMeter,
    next_probe: Option<Instant>,
    /// Whether the link has to become empty for a probe, because even the smallest window misses
    /// its target.
    is_draining: bool,
    queues: [SenderQueue; 3],
    waiting: BTreeSet<(Priority, Sender)>,
    /// The sender between `begin_turn` and `end_turn`. It may send although others wait, and its
    /// bytes are charged to its priority.
    turn: Option<(Priority, Sender)>,
    /// The number of shares that this sender gets among those of its priority.
    turn_weight: f64,
    /// The bytes since the last tick.
    spent: u64,
    pub(crate) load: LinkLoad,
    /// The ticks for which these still hold: `reserved` counts, a quorum waits, receipts arrive,
    /// the disk of the peer delays them, and the link has a queue.
    reservation_ticks: u32,
    contention_ticks: u32,
    working_ticks: u32,
    peer_disk_ticks: u32,
    queue_ticks: u32,
}

impl Budget {
    pub(crate) fn new(unit_bytes: u64) -> Self {
        Self {
            is_limited: true,
            unit_bytes,
            window: Window::new(4 * unit_bytes, unit_bytes),
            ack_requests: VecDeque::new(),
            in_flight: 0,
            position: 0,
            released: 0,
            idle_at: None,
            bytes_since_request: 0,
            reserved: 0,
            round_trip: None,
            meter: ByteTimeMeter::new(),
            last_receipt: None,
            busy: LoadMeter::new(),
            next_probe: None,
            is_draining: false,
            queues: Priority::ALL.map(|_| SenderQueue {
                senders: FairQueue::new(),
                debt: 0,
            }),
            waiting: BTreeSet::new(),
            turn: None,
            turn_weight: 1.0,
            spent: 0,
            load: LinkLoad::default(),
            reservation_ticks: 0,
            contention_ticks: 0,
            working_ticks: 0,
            peer_disk_ticks: 0,
            queue_ticks: 0,
        }
    }

    /// Forgets the bytes on the last connection. The path of the new one can be slower.
    pub(crate) fn reconnect(&mut self) {
        self.ack_requests.clear();
        self.released = 0;
        self.idle_at = None;
        // The bytes after the last ack request still count, unless no receipts can be expected.
        if !self.is_limited {
            self.bytes_since_request = 0;
        }
        self.window = Window::new(4 * self.unit_bytes, self.unit_bytes);
        self.in_flight = self.bytes_since_request;
        // No earlier byte is on the new connection.
        self.position += self.in_flight;
        self.next_probe = None;
        self.is_draining = false;
    }

    const fn has_room(&self) -> bool {
        !self.is_limited
            || !self.is_draining
                && self.in_flight - self.released + self.reserved < self.window.bytes
    }

    /// Returns the number of bytes that a sender may send now. Its last entry can exceed this.
    pub(crate) fn allowance(&self, sender: Sender) -> u64 {
        // With larger parts, the link would be idle until their receipt.
        let part = self.window.bytes / 4;
        match self.turn {
            _ if !self.is_limited => u64::MAX,
            // Each of these turns needs a read from the disk.
            Some(turn) if turn == (Priority::CatchUp, sender) => part.max(self.unit_bytes),
            Some((_, its)) if its == sender => part,
            Some(_) | None if self.waiting.is_empty() && self.has_room() => part,
            Some(_) | None => 0,
        }
    }

    /// Counts sent bytes against the window until their receipt arrives.
    pub(crate) fn spend(&mut self, bytes: u64) {
        if self.is_limited {
            self.in_flight += bytes;
            self.position += bytes;
            self.bytes_since_request += bytes;
            self.spent += bytes;
            self.charge_turn(bytes);
        }
    }

    /// Charges bytes to the sender whose turn it is, and to its priority. This delays their next
    /// turns.
    fn charge_turn(&mut self, bytes: u64) {
        if let Some((priority, sender)) = self.turn {
            let queue = &mut self.queues[priority as usize];
            queue.debt += bytes * priority.cost();
            queue
                .senders
                .charge(sender, (bytes as f64 / self.turn_weight) as u64);
        }
    }

    /// Keeps room for entries until they are read from the disk.
    pub(crate) fn reserve(&mut self, bytes: u64) {
        self.reserved += bytes;
        self.reservation_ticks = RESERVATION_TICKS;
        self.charge_turn(bytes);
    }

    /// Frees the room that `reserve` has kept for entries, after their read from the disk has
    /// ended.
    pub(crate) const fn release(&mut self, bytes: u64) {
        self.reserved = self.reserved.saturating_sub(bytes);
    }

    /// Queues a sender that has used up its allowance and has more to send. `begin_turn` later lets
    /// it continue. A sender is queued at most once for each priority.
    pub(crate) fn wait(&mut self, sender: Sender, priority: Priority) {
        if self.is_limited && self.waiting.insert((priority, sender)) {
            self.queues[priority as usize].senders.push(sender);
        }
    }

    pub(crate) fn has_senders(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Chooses the next waiting sender by weighted fair queueing: the priority with the least debt
    /// goes first. Returns `None` if the window is full or no sender waits.
    pub(crate) fn begin_turn(&mut self) -> Option<Sender> {
        if !self.has_room() {
            return None;
        }
        let occupied = Priority::ALL
            .into_iter()
            .zip(&self.queues)
            .filter(|(_, queue)| !queue.senders.is_empty());
        let (debt, priority) = occupied
            .map(|(priority, queue)| (queue.debt, priority))
            .min()?;
        self.queues
            .iter_mut()
            .for_each(|it| it.debt = it.debt.saturating_sub(debt));
        let sender = self.queues[priority as usize].senders.pop()?;
        self.turn = self.waiting.take(&(priority, sender));
        Some(sender)
    }

    /// Gives the sender of the current turn several shares, because it sends for several callers.
    pub(crate) const fn weigh_turn(&mut self, weight: f64) {
        self.turn_weight = weight;
    }

    pub(crate) const fn end_turn(&mut self) {
        self.turn = None;
        self.turn_weight = 1.0;
    }

    /// Returns whether to send an empty ack request before the next frame, and records it as sent.
    /// Its receipt measures the round trip without a queue.
    pub(crate) fn takes_probe(&mut self, now: Instant) -> bool {
        let is_due = self.ack_requests.is_empty() && self.next_probe <= Some(now);
        if is_due {
            self.ack_requests.push_back(SentAckRequest {
                sent: now,
                bytes: 0,
                in_flight: 0,
                carried: None,
                is_released: false,
            });
            self.next_probe =
                Some(now + PROBE_TIME.max(PROBE_ROUND_TRIPS * self.round_trip.unwrap_or_default()));
        }
        is_due
    }

    /// Returns whether to request a receipt after the last frame, and records that request as sent.
    /// One is due after each eighth of the window.
    pub(crate) fn takes_ack_request(&mut self, now: Instant) -> bool {
        let is_due = self.is_ack_request_due();
        if is_due {
            let bytes = std::mem::take(&mut self.bytes_since_request);
            let idle_at = self.idle_at.map_or(now, |it| it.max(now)) + self.transfer_time(bytes);
            self.idle_at = Some(idle_at);
            self.ack_requests.push_back(SentAckRequest {
                sent: now,
                bytes,
                in_flight: self.in_flight,
                carried: self.is_oversized(bytes).then_some(idle_at),
                is_released: false,
            });
        }
        is_due
    }

    fn transfer_time(&self, bytes: u64) -> Duration {
        Duration::from_secs_f64(self.byte_time().seconds_for(bytes))
    }

    /// Returns whether a single entry has made these bytes too many for the window.
    const fn is_oversized(&self, bytes: u64) -> bool {
        bytes > self.window.bytes / 2
    }

    /// Opens the window for the next entry if the link will have carried an oversized one by the
    /// time `soon`. This holds for at most `MAX_RELEASED` entries, in case the link has become
    /// slower.
    pub(crate) fn release_carried(&mut self, soon: Instant) {
        if self.byte_time().per_mebibyte.is_zero() {
            return;
        }
        let oversized = self
            .ack_requests
            .iter_mut()
            .filter(|it| it.carried.is_some());
        for request in oversized.take(MAX_RELEASED) {
            if request.carried <= Some(soon) && !std::mem::replace(&mut request.is_released, true) {
                self.released += request.bytes;
            }
        }
    }

    /// Frees the bytes of the oldest ack request when its receipt arrives, and adapts the window to
    /// the latency. `has_waited` means that the peer has delayed the receipt for its disk, so the
    /// latency says nothing about the link.
    pub(crate) fn receive(&mut self, has_waited: bool, now: Instant) {
        let Some(SentAckRequest {
            sent,
            bytes,
            in_flight,
            carried,
            is_released,
        }) = self.ack_requests.pop_front()
        else {
            return;
        };
        let took = now.saturating_duration_since(sent);
        self.in_flight -= bytes;
        if is_released {
            self.released -= bytes;
        }
        if self.ack_requests.is_empty() {
            self.idle_at = None;
        }
        self.working_ticks = WORKING_TICKS;
        let previous = self.last_receipt.replace(now);
        if bytes > 0 {
            // On an infinitely fast link, the receipt would have arrived at this time.
            let earliest = previous.max(self.round_trip.map(|it| sent + it));
            let transfer = now.saturating_duration_since(earliest.unwrap_or(now));
            self.meter.add(bytes, transfer);
            self.busy.add(transfer.as_secs_f64(), now);
        }
        if has_waited {
            self.peer_disk_ticks = WORKING_TICKS;
        } else if bytes == 0 {
            self.round_trip = Some(took);
        } else {
            let round_trip = *self
                .round_trip
                .insert(self.round_trip.map_or(took, |it| it.min(took)));
            let queue_time = round_trip / 2 + QUEUE_TIME;
            // The latency shows a queue. `is_full` uses this for the next few ticks.
            if took > round_trip + round_trip / 8 + QUEUE_TIME {
                self.queue_ticks = CONTENTION_TICKS;
            }
            // Without a queue, the window can grow faster.
            let target = (round_trip + queue_time)
                * if took < round_trip + queue_time / 4 {
                    2
                } else {
                    1
                };
            self.window.adjust(
                LatencySample {
                    bytes,
                    in_flight,
                    took,
                },
                target,
            );
            // An oversized entry is late even on an empty link.
            let own_time = carried.map_or(Duration::ZERO, |it| it - sent);
            self.is_draining |= took > target + own_time
                && self.window.is_smallest()
                && self.next_probe <= Some(now);
        }
        self.is_draining &= !self.ack_requests.is_empty();
    }

    /// Returns the time for which the oldest ack request has waited, if it is a probe.
    pub(crate) fn probe_time(&self, now: Instant) -> Option<Duration> {
        self.ack_requests
            .front()
            .filter(|it| it.bytes == 0)
            .map(|it| now.saturating_duration_since(it.sent))
    }

    /// Returns the bytes for which a receipt was requested, and has not arrived.
    pub(crate) const fn unconfirmed_bytes(&self) -> u64 {
        self.in_flight - self.bytes_since_request
    }

    /// Returns the position after the last sent byte, for [`is_on_link`](Self::is_on_link).
    pub(crate) const fn position(&self) -> u64 {
        self.position
    }

    /// Returns whether the bytes before a position are still on their way. A receipt or a new
    /// connection ends this. The last few bytes get no receipt, and so never count.
    pub(crate) const fn is_on_link(&self, position: u64) -> bool {
        self.is_limited
            && position > self.position - self.in_flight
            && (self.unconfirmed_bytes() > 0 || self.is_ack_request_due())
    }

    const fn is_ack_request_due(&self) -> bool {
        self.bytes_since_request >= self.window.bytes / 8
    }

    pub(crate) const fn round_trip(&self) -> Option<Duration> {
        self.round_trip
    }

    pub(crate) fn byte_time(&self) -> ByteTime {
        self.meter.estimate()
    }

    /// Returns the time for which the link has carried data in a recent second.
    pub(crate) fn busy_time(&self) -> Duration {
        Duration::from_secs_f64(self.busy.get())
    }

    /// Returns the mean time until a busy link has carried its current message.
    pub(crate) fn residual_time(&self) -> Duration {
        self.transfer_time(self.meter.usual_bytes()) / 2
    }

    /// Advances the timers of this link by one tick. Returns the number of bytes that snapshot
    /// transfers may send on the link in this tick.
    ///
    /// `None` means that this budget does not limit the transfers. They are limited only if more
    /// urgent traffic than a catch-up has waited for the link within the last `CONTENTION_TICKS`. A
    /// snapshot would otherwise delay the commits.
    pub(crate) fn tick(&mut self) -> Option<u64> {
        for ticks in [
            &mut self.reservation_ticks,
            &mut self.contention_ticks,
            &mut self.working_ticks,
            &mut self.peer_disk_ticks,
            &mut self.queue_ticks,
        ] {
            *ticks = ticks.saturating_sub(1);
        }
        self.queues.iter_mut().for_each(|it| it.senders.trim());
        if self.reservation_ticks == 0 {
            self.reserved = 0;
        }
        if self
            .waiting
            .first()
            .is_some_and(|&(priority, _)| priority != Priority::CatchUp)
        {
            self.contention_ticks = CONTENTION_TICKS;
        }
        let claimed = self.load.tick(self.spent, self.waiting.len());
        // Snapshots get the share of a catch-up: an eighth of the bytes that were sent since the
        // last tick. Those of busy groups claim more.
        let share =
            std::mem::take(&mut self.spent) * Priority::Quorum.cost() / Priority::CatchUp.cost();
        (self.contention_ticks > 0).then_some(share.max(claimed))
    }

    /// Returns whether this link is a bottleneck: senders wait although receipts arrive, or callers
    /// wait while the latency shows a queue.
    pub(crate) fn is_full(&self, do_callers_wait: bool) -> bool {
        self.has_senders() && self.working_ticks > 0 || do_callers_wait && self.queue_ticks > 0
    }

    /// Returns whether the peer has recently delayed a receipt for its disk. A full link is then
    /// reported as a slow disk.
    pub(crate) const fn waits_for_disk(&self) -> bool {
        self.peer_disk_ticks > 0
    }

    pub(crate) fn check_invariants(&self) {
        let requested: u64 = self.ack_requests.iter().map(|it| it.bytes).sum();
        assert_eq!(
            self.in_flight,
            requested + self.bytes_since_request,
            "a part of a budget never returns"
        );
        assert_eq!(
            self.waiting.len(),
            self.queues.iter().map(|it| it.senders.len()).sum::<usize>(),
            "a sender gets no turn"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_groups_of_a_priority_take_turns_and_catch_up_keeps_a_share() {
        let (mut budget, mut turns) = (Budget::new(1 << 20), [0; 4]);
        let priorities = [
            Priority::Control,
            Priority::Quorum,
            Priority::Quorum,
            Priority::CatchUp,
        ];
        let sender = |at: usize| Sender::Replica(GroupId(at as u64));
        (0..4).for_each(|at| budget.wait(sender(at), priorities[at]));
        for _ in 0..250 {
            let next = budget.begin_turn();
            let at = (0..4).find(|&at| Some(sender(at)) == next).unwrap();
            assert_eq!(budget.allowance(sender((at + 1) % 4)), 0);
            budget.spend(100);
            budget.wait(sender(at), priorities[at]);
            turns[at] += 1;
        }
        assert_eq!(turns, [160, 40, 40, 10]);
    }

    #[test]
    fn bytes_are_on_the_link_until_their_receipt_or_the_next_connection() {
        let (mut budget, now) = (Budget::new(1024), Instant::now());
        let [first, second] = [(); 2].map(|()| {
            budget.spend(4096);
            assert!(budget.is_on_link(budget.position()) && budget.takes_ack_request(now));
            budget.position()
        });
        budget.receive(false, now);
        assert!(!budget.is_on_link(first) && budget.is_on_link(second));
        budget.spend(1 << 20);
        let third = budget.position();
        budget.reconnect();
        assert!(!budget.is_on_link(second) && !budget.is_on_link(third));
    }

    #[test]
    fn a_read_that_hangs_does_not_keep_the_budget() {
        let (mut budget, sender) = (Budget::new(1024), Sender::Route(GroupId(2)));
        budget.reserve(1 << 20);
        assert_eq!(budget.allowance(sender), 0);
        (0..RESERVATION_TICKS).for_each(|_| _ = budget.tick());
        assert_eq!(budget.allowance(sender), 1024);
    }
}

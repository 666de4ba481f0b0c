//! The simulated network: streams of bytes between the processes of the hosts.
//!
//! Like TCP, a stream loses and reorders nothing while it lives. A partition only delays its bytes.
//! A stream can also be reset, or die without any sign, in one direction or in both. With a wrong
//! MTU, it stalls at its first large write.

use std::collections::{BTreeMap, VecDeque};

use almadia_host::host_engine::{ConnectionId, NetEvent};
use bytes::{Bytes, BytesMut};

use crate::Dice;
use crate::service::totals::fingerprint;
use crate::service::units::{MILLISECOND, SECOND, Time};

/// The size of the buffers of the system, in bytes. A stream that is closed loses what does not fit
/// into them.
const BUFFER_BYTES: usize = 8 << 10;
/// A stream delivers its bytes in chunks of at most this size.
const CHUNK_BYTES: usize = 4 << 10;
/// A machine with a wrong MTU loses the packets with more bytes than this.
const SMALL_BYTES: usize = 1400;
/// The time after which bytes that could not be delivered are tried again.
const RETRY: Time = 200 * MILLISECOND;

/// One run of a program on a machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ProcessId {
    pub(crate) machine: usize,
    pub(crate) run: u64,
}

/// One direction of a stream: its number, and the end that sends. End 0 has opened the stream.
pub(crate) type Direction = (u64, usize);

enum Item {
    Open,
    Bytes(Bytes, Option<u64>),
    End,
}

struct End {
    machine: usize,
    /// `None` before the stream is accepted, and after this end is closed.
    owner: Option<(ProcessId, ConnectionId)>,
    is_reading: bool,
    /// What this end has sent, and the times at which it arrives.
    sent: VecDeque<(Time, Item)>,
    /// Whether a delivery from this end is scheduled.
    is_scheduled: bool,
    /// The time until which nothing from this end arrives. `Time::MAX` if this direction is dead.
    stalled_until: Time,
    /// The number of the first items that have had their turn on a limited link.
    transmitted: usize,
}

impl Item {
    const fn size_bytes(&self) -> usize {
        match self {
            Self::Bytes(bytes, _) => bytes.len(),
            Self::Open | Self::End => 0,
        }
    }
}

impl End {
    /// Takes a turn on a limited link, and returns its number of bytes.
    fn transmit(&mut self, now: Time) -> u64 {
        let mut bytes = 0;
        for (arrives, item) in &self.sent {
            if *arrives > now || bytes >= CHUNK_BYTES {
                break;
            }
            bytes += item.size_bytes();
            self.transmitted += 1;
        }
        bytes as u64
    }
}

#[derive(Default)]
pub(crate) struct Network {
    streams: BTreeMap<u64, [End; 2]>,
    owners: BTreeMap<(ProcessId, ConnectionId), Direction>,
    opened: u64,
    pub(crate) latency: Time,
    /// A further delay, until the faults end.
    pub(crate) extra_latency: Time,
    /// The bytes per second from each machine to each other one. All their streams share this, and
    /// take turns.
    pub(crate) bandwidth: Option<u64>,
    /// The time until which each of these links is busy.
    busy_until: BTreeMap<(usize, usize), Time>,
    /// The bytes that each machine has received.
    pub(crate) received_bytes: Vec<u64>,
    /// The time until which nothing arrives from one machine at another.
    pub(crate) partitioned_until: Vec<Vec<Time>>,
    /// The bytes per second of each stream of a machine, and the time until which this limit holds.
    pub(crate) slow_until: Vec<(u64, Time)>,
    /// The times until which each machine loses the large packets that it sends, and those that it
    /// should receive.
    pub(crate) narrow_until: Vec<[Time; 2]>,
    /// The time until which a firewall drops the packets for the port of each machine. The
    /// connections that it opens still work.
    pub(crate) port_blocked_until: Vec<Time>,
    /// The process that accepts connections on each machine.
    pub(crate) listeners: Vec<Option<ProcessId>>,
    /// The deliveries that the cluster has to schedule, and the events that it has to pass on.
    pub(crate) due: Vec<(Time, Direction)>,
    pub(crate) events: Vec<(ProcessId, NetEvent)>,
    pub(crate) delivered_bytes: u64,
    pub(crate) fingerprint: u64,
    /// The number of writes to all streams.
    pub(crate) packets: u64,
}

impl Network {
    pub(crate) fn new(machines: usize, latency: Time) -> Self {
        Self {
            latency,
            partitioned_until: vec![vec![0; machines]; machines],
            slow_until: vec![(0, 0); machines],
            narrow_until: vec![[0; 2]; machines],
            port_blocked_until: vec![0; machines],
            listeners: vec![None; machines],
            received_bytes: vec![0; machines],
            ..Self::default()
        }
    }

    pub(crate) fn partition_all(&mut self, until: Time) {
        self.partitioned_until
            .iter_mut()
            .for_each(|it| it.fill(until));
    }

    /// Cuts a machine off from all others, in both directions.
    pub(crate) fn isolate(&mut self, at: usize, until: Time) {
        self.partitioned_until[at].fill(until);
        self.partitioned_until
            .iter_mut()
            .for_each(|it| it[at] = until);
    }

    /// Cuts two machines off from each other, in both directions.
    pub(crate) fn separate(&mut self, one: usize, other: usize, until: Time) {
        self.partitioned_until[one][other] = until;
        self.partitioned_until[other][one] = until;
    }

    pub(crate) fn connect(&mut self, now: Time, from: ProcessId, id: ConnectionId, to: usize) {
        self.opened += 1;
        let end = |machine, owner| End {
            machine,
            owner,
            is_reading: true,
            sent: VecDeque::new(),
            is_scheduled: false,
            stalled_until: 0,
            transmitted: 0,
        };
        self.streams.insert(
            self.opened,
            [end(from.machine, Some((from, id))), end(to, None)],
        );
        self.owners.insert((from, id), (self.opened, 0));
        self.push(now, (self.opened, 0), Item::Open);
    }

    pub(crate) fn send(
        &mut self,
        now: Time,
        owner: (ProcessId, ConnectionId),
        mut bytes: Bytes,
        receipt: Option<u64>,
    ) {
        if let Some(&direction) = self.owners.get(&owner) {
            self.packets += 1;
            while bytes.len() > CHUNK_BYTES {
                self.push(
                    now,
                    direction,
                    Item::Bytes(bytes.split_to(CHUNK_BYTES), None),
                );
            }
            self.push(now, direction, Item::Bytes(bytes, receipt));
        }
    }

    fn push(&mut self, now: Time, (stream, side): Direction, item: Item) {
        let Some(ends) = self.streams.get_mut(&stream) else {
            return;
        };
        let limits = ends
            .iter()
            .map(|end| self.slow_until[end.machine])
            .filter(|it| now < it.1);
        let bytes_per_second = limits.map(|it| it.0).min().unwrap_or(10 << 20);
        let bytes = item.size_bytes() as u64;
        let end = &mut ends[side];
        let start = end
            .sent
            .back()
            .map_or(0, |it| it.0)
            .max(now + self.latency + self.extra_latency);
        let arrives = start + bytes * SECOND / bytes_per_second;
        end.sent.push_back((arrives, item));
        if !std::mem::replace(&mut end.is_scheduled, true) {
            self.due.push((arrives, (stream, side)));
        }
    }

    pub(crate) fn set_reading(&mut self, owner: (ProcessId, ConnectionId), is_reading: bool) {
        if let Some((ends, side)) = self
            .owners
            .get(&owner)
            .and_then(|&(stream, side)| Some((self.streams.get_mut(&stream)?, side)))
        {
            ends[side].is_reading = is_reading;
        }
    }

    /// Closes one end. If `is_silent`, the other end notices this only when it sends something.
    pub(crate) fn close(&mut self, now: Time, owner: (ProcessId, ConnectionId), is_silent: bool) {
        let Some((stream, side)) = self.owners.remove(&owner) else {
            return;
        };
        let Some(ends) = self.streams.get_mut(&stream) else {
            return;
        };
        ends[side].owner = None;
        let mut room = if is_silent { 0 } else { BUFFER_BYTES };
        let fits = ends[side].sent.iter().take_while(|(_, item)| {
            room.checked_sub(item.size_bytes())
                .map(|rest| room = rest)
                .is_some()
        });
        let fits = fits.count();
        ends[side].sent.truncate(fits);
        if ends[1 - side].owner.is_none()
            && !matches!(ends[side].sent.front(), Some((_, Item::Open)))
        {
            self.streams.remove(&stream);
        } else if !is_silent {
            self.push(now, (stream, side), Item::End);
        }
    }

    pub(crate) fn close_all(&mut self, now: Time, process: ProcessId, is_silent: bool) {
        for owner in self
            .owners
            .keys()
            .filter(|it| it.0 == process)
            .copied()
            .collect::<Vec<_>>()
        {
            self.close(now, owner, is_silent);
        }
    }

    /// Delivers everything that has arrived in one direction.
    pub(crate) fn deliver(&mut self, now: Time, (stream, side): Direction, dice: &mut Dice) {
        while let Some(ends) = self.streams.get_mut(&stream) {
            let (from, to) = (ends[side].machine, ends[1 - side].machine);
            let Some(&(arrives, ref item)) = ends[side]
                .sent
                .front()
                .filter(|_| ends[side].stalled_until != Time::MAX)
            else {
                ends[side].is_scheduled = false;
                return;
            };
            let is_too_large = matches!(item, Item::Bytes(bytes, _) if bytes.len() > SMALL_BYTES)
                && now < self.narrow_until[from][0].max(self.narrow_until[to][1]);
            let is_blocked = is_too_large
                || side == 0 && now < self.port_blocked_until[to]
                || now < self.partitioned_until[from][to].max(ends[side].stalled_until)
                || !ends[1 - side].is_reading;
            if arrives > now || is_blocked {
                return self.due.push((
                    arrives.max(now + if is_blocked { RETRY } else { 0 }),
                    (stream, side),
                ));
            }
            if let Some(rate) = self.bandwidth.filter(|_| ends[side].transmitted == 0) {
                let busy_until = self.busy_until.entry((from, to)).or_default();
                *busy_until = now.max(*busy_until) + ends[side].transmit(now) * SECOND / rate;
                return self.due.push((*busy_until, (stream, side)));
            }
            ends[side].transmitted = ends[side].transmitted.saturating_sub(1);
            let (sender, receiver) = (ends[side].owner, ends[1 - side].owner);
            match (
                ends[side].sent.pop_front().map(|it| it.1),
                receiver,
                self.listeners[to],
            ) {
                (Some(Item::Open), _, Some(listener)) => {
                    let id = ConnectionId::accepted(stream);
                    ends[1].owner = Some((listener, id));
                    self.owners.insert((listener, id), (stream, 1));
                    self.events.push((listener, NetEvent::Accepted(id)));
                }
                (Some(Item::Bytes(bytes, receipt)), Some((process, id)), _) => {
                    self.delivered_bytes += bytes.len() as u64;
                    self.fingerprint += fingerprint(&bytes);
                    self.received_bytes[to] += bytes.len() as u64;
                    self.receive((process, id), bytes, dice);
                    self.events.extend(
                        sender
                            .zip(receipt)
                            .map(|((process, id), it)| (process, NetEvent::Sent(id, it))),
                    );
                }
                (Some(Item::End), ..) => self.reset(stream),
                // The other machine answers with a reset, after everything that it has sent before.
                _ => {
                    ends[side].sent.clear();
                    self.push(now, (stream, 1 - side), Item::End);
                }
            }
        }
    }

    /// Passes bytes to a process, sometimes in two parts.
    fn receive(
        &mut self,
        (process, id): (ProcessId, ConnectionId),
        mut bytes: Bytes,
        dice: &mut Dice,
    ) {
        let first = bytes.split_to(if dice.chance(30) {
            dice.position(bytes.len())
        } else {
            0
        });
        for part in [first, bytes].into_iter().filter(|it| !it.is_empty()) {
            self.events
                .push((process, NetEvent::Received(id, BytesMut::from(&part[..]))));
        }
    }

    /// Ends a stream, and informs both ends.
    pub(crate) fn reset(&mut self, stream: u64) {
        for (process, id) in self
            .streams
            .remove(&stream)
            .into_iter()
            .flatten()
            .filter_map(|end| end.owner)
        {
            self.owners.remove(&(process, id));
            self.events.push((process, NetEvent::Closed(id, None)));
        }
    }

    /// Resets all streams of a machine.
    pub(crate) fn reset_all(&mut self, machine: usize) {
        for (stream, _) in self.directions_to(machine) {
            self.reset(stream);
        }
    }

    /// Returns the directions of all streams in which this machine receives bytes.
    pub(crate) fn directions_to(&self, machine: usize) -> Vec<Direction> {
        let all = self.streams.iter().flat_map(|(&stream, ends)| {
            [(stream, 0, ends[1].machine), (stream, 1, ends[0].machine)]
        });
        all.filter(|it| it.2 == machine)
            .map(|(stream, side, _)| (stream, side))
            .collect()
    }

    /// Ends the limits of all links, also for the bytes that are on their way.
    pub(crate) fn end_slowness(&mut self, now: Time) {
        self.slow_until.fill((0, 0));
        (self.bandwidth, self.extra_latency) = (None, 0);
        let soon = now + SECOND;
        for (&stream, ends) in &mut self.streams {
            for (side, end) in ends.iter_mut().enumerate() {
                if end.sent.back().is_some_and(|it| it.0 > soon) {
                    end.sent.iter_mut().for_each(|it| it.0 = it.0.min(soon));
                    self.due.push((soon, (stream, side)));
                }
            }
        }
    }

    /// Delivers nothing in this direction before the time `until`.
    pub(crate) fn stall(&mut self, (stream, side): Direction, until: Time) {
        if let Some(ends) = self.streams.get_mut(&stream) {
            ends[side].stalled_until = ends[side].stalled_until.max(until);
        }
    }
}

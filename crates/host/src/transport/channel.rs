//! One direction of the messages between two hosts.
//!
//! A host sends frames only over links that it has dialed. It has two channels to each peer, so
//! that heartbeats and votes do not wait behind large entries. The receiver confirms from time to
//! time that bytes have arrived. A channel whose bytes are not confirmed is replaced, even if the
//! opposite direction works.
//!
//! The budget of the peer keeps a channel short. A broken channel drops its frames, and so does one
//! that has no budget and is full. That is safe, because Raft and the callers' hosts send important
//! ones again.
//!
//! The receiver also answers ack requests with receipts, from which the budget learns how many
//! bytes are in flight.

use std::time::Duration;

use almadia::Body;
use bytes::{Bytes, BytesMut};

use super::connections::Connections;
use super::net::Link;
use super::wire::{Frame, MAX_FRAME_BYTES};
use crate::log::GroupId;
use crate::tuning::{
    CONFIRM_TIMEOUT, IDLE_TIMEOUT, MAX_BACKOFF, MAX_CONTROL_BYTES, MIN_BACKOFF, PADDING_BYTES,
    PING_INTERVAL,
};

/// The most notes in one frame.
const MAX_NOTES: usize = 128;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ChannelKind {
    /// Small frames that keep leaders in place.
    Control,
    /// Entries, commands, and the frames that must keep their order with them.
    Data,
}

impl ChannelKind {
    pub(super) const fn other(self) -> Self {
        match self {
            Self::Control => Self::Data,
            Self::Data => Self::Control,
        }
    }

    /// Returns the channel on which a frame travels.
    pub(super) fn of(frame: &Frame) -> Self {
        let Frame::Message(_, message) = frame else {
            return if is_bulk(frame) {
                Self::Data
            } else {
                Self::Control
            };
        };
        match message.body {
            Body::AppendEntries(_)
            | Body::AppendEntriesResponse(_)
            | Body::InstallSnapshot(_)
            | Body::TimeoutNow
            | Body::Propose(_) => Self::Data,
            Body::RequestVote(_)
            | Body::RequestVoteResponse(_)
            | Body::PreVote(_)
            | Body::PreVoteResponse(_)
            | Body::Heartbeat(_)
            | Body::HeartbeatResponse(_)
            | Body::ReadIndex(_)
            | Body::ReadIndexResponse(_)
            | Body::TransferLeader { .. } => Self::Control,
        }
    }
}

/// Returns whether a frame contains users' data.
fn is_bulk(frame: &Frame) -> bool {
    matches!(frame, Frame::Message(_, it) if matches!(&it.body, Body::AppendEntries(append) if !append.entries.is_empty()))
        || matches!(frame, Frame::Commands(..) | Frame::Relay(..))
        || matches!(frame, Frame::Note(_, content) | Frame::HealthCheck(content) if content.len() > MAX_CONTROL_BYTES)
}

#[derive(Default)]
pub(super) struct Channel {
    pub(super) link: Option<Link>,
    /// Whether the handshake of the link is complete.
    is_open: bool,
    /// Encoded frames that were not passed to the link yet.
    pending: BytesMut,
    /// The small notes of this round, which share one frame after the others. Empty unless the link
    /// is open.
    notes: Vec<(GroupId, Bytes)>,

    /// The times of the last frame, and of the last frame or ping.
    used: Duration,
    tested: Duration,
    /// The time of the first write after the last confirmation.
    unconfirmed_since: Option<Duration>,
    retry_at: Duration,
    backoff: Duration,
    /// Whether frames were lost, and the channel has not worked since.
    pub(super) is_lost: bool,
    /// Whether the other channel to the peer has stalled since the last confirmation on this link.
    pub(super) has_outlived_other: bool,
    /// The number of confirmations since this link has got its padding.
    since_padding: Option<u8>,
}

impl Channel {
    /// Returns the number of bytes that wait in the channel and in its link.
    pub(super) fn queued_bytes(&self, connections: &Connections) -> u64 {
        self.unsent_bytes(connections) + self.pending.len() as u64
    }

    fn unsent_bytes(&self, connections: &Connections) -> u64 {
        self.link.map_or(0, |link| connections.unsent_bytes(link))
    }

    /// Returns how many more bytes can be queued before frames with users' data are dropped.
    pub(super) fn room(&self, connections: &Connections) -> u64 {
        let limit = connections.limits.queued_bytes;
        limit.saturating_sub(self.queued_bytes(connections))
    }

    /// Adds a frame. Returns false if the frame is dropped, because too many bytes wait.
    pub(super) fn push(&mut self, frame: &Frame, connections: &Connections) -> bool {
        let reserve = if !is_bulk(frame) {
            // Retried commands could otherwise displace the acknowledgements without which they are
            // never committed.
            MAX_FRAME_BYTES
        } else if matches!(frame, Frame::Commands(..)) && self.expects_receipts() {
            // The budget limits commands, and their sender would retry them only after a long time.
            // Routes ask for the room first.
            MAX_FRAME_BYTES / 2
        } else {
            0
        };
        if self.queued_bytes(connections) > connections.limits.queued_bytes + reserve as u64 {
            return false;
        }

        self.used = connections.now;
        if let Frame::Note(group, note) = frame {
            if !is_bulk(frame) && self.is_open {
                if self.notes.len() == MAX_NOTES {
                    self.encode_notes();
                }
                self.notes.push((*group, note.clone()));
                return true;
            }
        }
        frame.encode(&mut self.pending);
        true
    }

    fn encode_notes(&mut self) {
        if !self.notes.is_empty() {
            Frame::Notes(std::mem::take(&mut self.notes)).encode(&mut self.pending);
        }
    }

    /// Asks the peer for a receipt, from which flow control learns that the earlier bytes have
    /// arrived.
    pub(super) fn push_ack_request(&mut self) {
        Frame::AckRequest.encode(&mut self.pending);
    }

    /// Returns whether the link is open, or has not failed.
    pub(super) fn expects_receipts(&self) -> bool {
        self.is_open || !self.is_lost
    }

    /// Returns whether the channel has frames or is being tested, and may try to connect now. The
    /// caller sets `is_tested` to learn whether a peer that it hears accepts connections again.
    pub(super) fn wants_link(&self, now: Duration, is_tested: bool) -> bool {
        self.link.is_none() && (is_tested || !self.pending.is_empty()) && now >= self.retry_at
    }

    /// Passes the waiting frames to the link, if it is open.
    pub(super) fn flush(&mut self, connections: &mut Connections) {
        self.encode_notes();
        if !self.is_open() || self.pending.is_empty() {
            return;
        }
        if let Some(link) = self.link {
            self.tested = connections.now;
            self.unconfirmed_since.get_or_insert(connections.now);
            connections.send(link, self.pending.split().freeze());
            // Frees the memory of a buffer that a burst has made large.
            if self.pending.capacity() > 1 << 20 {
                self.pending = BytesMut::new();
            }
        }
    }

    /// Returns whether the handshake of the link is complete.
    pub(super) const fn is_open(&self) -> bool {
        self.is_open
    }

    /// Records that the handshake is complete. Resets the backoff.
    pub(super) const fn opened(&mut self) {
        self.is_open = true;
        self.backoff = Duration::ZERO;
    }

    /// Records that the peer has acknowledged bytes on this link.
    pub(super) fn confirmed(&mut self) {
        self.unconfirmed_since = None;
        self.since_padding = self.since_padding.map(|it| it.saturating_add(1));
    }

    /// Returns whether the link has never opened, or has stopped carrying bytes.
    pub(super) fn has_stalled(&self, now: Duration) -> bool {
        !self.is_open
            || self
                .unconfirmed_since
                .is_some_and(|it| now - it > CONFIRM_TIMEOUT)
    }

    /// Adds enough pings to fill a packet, once for each link. This tests whether large packets
    /// reach the peer, which fails with a wrong MTU.
    pub(super) fn pad(&mut self, now: Duration) {
        if self.since_padding.is_none() {
            self.since_padding = Some(0);
            self.used = now;
            while self.pending.len() < PADDING_BYTES {
                Frame::Ping.encode(&mut self.pending);
            }
        }
    }

    /// Lets `pad` add its pings again on the same link, for a new test of the path.
    pub(super) const fn forget_padding(&mut self) {
        self.since_padding = None;
    }

    /// Returns whether the pings that `pad` has added have reached the peer, which proves that
    /// large packets pass. This takes three acknowledgements after the padding. The first two can
    /// be for earlier bytes: one was already on its way, and one was already due.
    pub(super) fn has_carried_padding(&self) -> bool {
        self.since_padding > Some(2)
    }

    /// Ends the wait before the next attempt to connect, because the other host runs again.
    pub(super) const fn skip_backoff(&mut self) {
        self.retry_at = Duration::ZERO;
    }

    /// Records that the link has failed. The waiting frames are dropped, because they are too old
    /// when the host runs again. The backoff before the next attempt doubles, up to `MAX_BACKOFF`.
    pub(super) fn failed(&mut self, now: Duration) {
        let backoff = (self.backoff * 2).clamp(MIN_BACKOFF, MAX_BACKOFF);
        *self = Self {
            retry_at: now + backoff,
            backoff,
            is_lost: self.is_lost,
            ..Self::default()
        };
    }

    /// Tests an open link, and closes it if it is dead or no longer needed.
    pub(super) fn tick(&mut self, connections: &mut Connections) {
        let now = connections.now;
        let Some(link) = self.link.filter(|_| self.is_open) else {
            return;
        };
        let limit = connections.extended(CONFIRM_TIMEOUT);
        if self
            .unconfirmed_since
            .is_some_and(|since| now - since > limit)
        {
            connections.close(link);
        } else if now - self.used > IDLE_TIMEOUT {
            // The channel forgets the link first, so that its end does not count as a failure.
            self.link = None;
            self.is_open = false;
            self.unconfirmed_since = None;
            connections.close(link);
        } else if now - self.tested >= PING_INTERVAL {
            Frame::Ping.encode(&mut self.pending);
        }
    }
}

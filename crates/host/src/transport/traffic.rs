//! The metrics and the log messages about the connections to each peer.

use std::mem;
use std::time::Duration;

use metrics::{Gauge, Label, counter, gauge, histogram};

use super::Transport;
use super::channel::ChannelKind;
use crate::event_log::LogLine;
use crate::membership::HostId;
use crate::tuning::LOGGED_DELAY;

/// No metric takes the round trips of a peer that is not a member.
const MAX_ROUND_TRIPS: usize = 16;

/// What has happened since the metrics were last recorded.
#[derive(Default)]
pub(super) struct Measurements {
    failures: u64,
    round_trips: Vec<Duration>,
    /// It falls at once, and rises slowly.
    usual_round_trip: Option<Duration>,
}

impl Transport {
    /// Counts and logs the failure of a channel, with its probable cause. Call this before the
    /// channel forgets the link that has ended.
    pub(super) fn log_failure(&mut self, to: HostId, kind: ChannelKind) {
        let peer = self.peers.entry(to).or_default();
        peer.measurements.failures += 1;
        let channel = &peer.channels[kind as usize];
        let broken = LogLine::info("a connection has broken");
        let line = if !channel.is_open() {
            LogLine::debug("a connection cannot be opened")
        } else if channel.has_stalled(self.connections.now) {
            broken.because("the peer no longer acknowledges its bytes")
        } else {
            broken.because("it was closed or reset")
        };
        self.event_log.record(line.host(to));
    }

    /// Records the round trip of an empty link for the metrics, and updates the usual time. Logs it
    /// if it is far above that time.
    pub(super) fn note_round_trip(&mut self, to: HostId, took: Duration) {
        let Measurements {
            round_trips,
            usual_round_trip,
            ..
        } = &mut self.peers.entry(to).or_default().measurements;
        if round_trips.len() < MAX_ROUND_TRIPS {
            round_trips.push(took);
        }
        let usual = usual_round_trip.unwrap_or(took);
        *usual_round_trip = Some(took.min((15 * usual + took) / 16));
        if took > 2 * usual + LOGGED_DELAY {
            let line = LogLine::info("a round trip was slow")
                .host(to)
                .because("packets were lost or delayed, or a host has paused");
            self.event_log
                .record_with(line, &format_args!("{took:.0?} instead of {usual:.0?}"));
        }
    }

    /// Returns the gauge of the bytes that are queued or in flight to the peer with these labels.
    pub(crate) fn queue_gauge(peer: &[Label]) -> Gauge {
        gauge!("almadia_peer_queue_bytes", peer.iter())
    }

    /// Publishes the traffic, the failures and the round trips of a peer since the last call, and
    /// its current queue. `labels` name the peer.
    pub(crate) fn record_metrics(&mut self, id: HostId, labels: &[Label]) {
        let Some(peer) = self.peers.get_mut(&id) else {
            return;
        };
        let bytes = self.connections.traffic.remove(&id).unwrap_or_default();
        counter!("almadia_peer_sent_bytes", labels.iter()).increment(bytes.sent);
        counter!("almadia_peer_received_bytes", labels.iter()).increment(bytes.received);
        counter!("almadia_peer_connection_failures", labels.iter())
            .increment(mem::take(&mut peer.measurements.failures));
        let queued: u64 = peer
            .channels
            .iter()
            .map(|it| it.queued_bytes(&self.connections))
            .sum();
        let in_flight = peer.budget.as_ref().map_or(0, |it| it.unconfirmed_bytes());
        // Queued entries also count as in flight, so the two numbers are not added.
        Self::queue_gauge(labels).set(queued.max(in_flight) as f64);
        let times = histogram!("almadia_peer_round_trip_seconds", labels.iter());
        peer.measurements
            .round_trips
            .drain(..)
            .for_each(|it| times.record(it));
    }
}

//! The calls with which the engine starts, ends and observes the transfers of snapshots.

use almadia::{LogId, Message, NodeId};

use super::sending::OutgoingSnapshot;
use super::streams::Capture;
use super::{Frame, Transport, TransportEvent};
use crate::log::{GroupId, NO_GROUP};
use crate::membership::{ReplicaId, ReplicaKey};
use crate::status::SnapshotTransfer;
use crate::tuning::TRANSFER_BACKOFF;

impl Transport {
    /// Sends an `InstallSnapshot` message together with the snapshot file. A
    /// [`TransportEvent::SnapshotSent`] follows. The receiver gets `last_child` in its
    /// [`Announcement`](super::Announcement). It is the highest id of a group that was split off and whose data the
    /// snapshot may lack.
    pub(crate) fn send_snapshot(&mut self, key: ReplicaKey, message: Message, last_child: GroupId) {
        self.offer(OutgoingSnapshot {
            key,
            host: self.host_of(message.to),
            message,
            last_child,
            stream: None,
        });
    }

    /// Sends a snapshot like [`send_snapshot`](Self::send_snapshot), but as a stream of the state
    /// that `capture` returns. Returns true if this opens a new stream. A
    /// [`TransportEvent::StreamDropped`] then follows when the stream no longer uses the state
    /// machine. Returns false if the transfer resumes an earlier stream, and `capture` is not used.
    pub(crate) fn stream_snapshot(
        &mut self,
        key: ReplicaKey,
        message: Message,
        capture: Capture,
    ) -> bool {
        let (id, is_new) = self.sending.streams.open(key.group, &message, capture);
        self.offer(OutgoingSnapshot {
            key,
            host: self.host_of(message.to),
            message,
            last_child: NO_GROUP,
            stream: Some(id),
        });
        is_new
    }

    /// Queues a snapshot for sending. Drops the unreported failure of an earlier transfer to this
    /// replica, which could be taken for its result.
    fn offer(&mut self, offer: OutgoingSnapshot) {
        self.failed
            .retain(|(_, it)| (it.key, it.to) != (offer.key, offer.message.to));
        self.sending.offer(offer, &mut self.connections);
    }

    /// Ends the streams of a group whose replica has another role or term. Its state could soon
    /// contain entries that a later leader has committed, and these must not travel with the old
    /// term.
    pub(crate) fn cancel_streams(&mut self, group: GroupId) {
        let is_stream = |it: &OutgoingSnapshot| it.key.group == group && it.stream.is_some();
        if self.sending.streams.close_group(group) {
            self.sending.cancel(is_stream, &mut self.connections);
        }
    }

    /// Stops sending the snapshots of a group.
    pub(crate) fn cancel_snapshots(&mut self, group: GroupId) {
        self.sending.streams.close_group(group);
        self.sending
            .cancel(|offer| offer.key.group == group, &mut self.connections);
    }

    /// Cancels the unstarted transfers of snapshots older than `before`, whose files will be
    /// removed. Returns each sender with its receiver.
    pub(crate) fn withdraw_snapshots(
        &mut self,
        group: GroupId,
        before: LogId,
    ) -> Vec<(ReplicaKey, NodeId)> {
        self.sending.withdraw(group, before, &mut self.connections)
    }

    /// Turns the ended snapshot transfers into events for the engine. A failure to send is reported
    /// only after a backoff, which delays the retry.
    pub(super) fn collect_outcomes(&mut self) {
        let now = self.connections.now;
        while let Some(outcome) = self.sending.outcomes.pop() {
            let name = (outcome.key.group, ReplicaId::of(outcome.to));
            if let Err(error) = &outcome.result {
                self.transfer_errors.insert(name, (error.to_string(), now));
                self.failed.push_back((now + TRANSFER_BACKOFF, outcome));
            } else {
                self.transfer_errors.remove(&name);
                self.events.push_back(TransportEvent::SnapshotSent(outcome));
            }
        }
        while let Some((group, from, result)) = self.receiving.outcomes.pop() {
            match result {
                Ok(message) => {
                    self.transfer_errors.remove(&(group, from.member()));
                    self.events
                        .push_back(TransportEvent::Frame(from, Frame::Message(group, message)));
                }
                Err(error) => {
                    let failure = (error.to_string(), now);
                    self.transfer_errors.insert((group, from.member()), failure);
                    self.events
                        .push_back(TransportEvent::SnapshotRefused(group));
                }
            }
        }
    }

    /// Returns the groups whose snapshots this host is receiving.
    pub(crate) fn arriving(&self) -> Vec<GroupId> {
        self.receiving.groups()
    }

    /// Sets the free space for incoming snapshots, or `None` if the disk cannot fill soon. A
    /// snapshot that has filled the disk before is refused unless it fits.
    pub(crate) const fn set_scarce_bytes(&mut self, bytes: Option<u64>) {
        self.receiving.scarce_bytes = bytes;
    }

    pub(crate) fn transfers(&self) -> impl Iterator<Item = SnapshotTransfer> {
        self.sending.describe().chain(self.receiving.describe())
    }
}

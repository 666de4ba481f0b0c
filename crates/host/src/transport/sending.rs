//! The snapshots that this host sends.
//!
//! Each snapshot has a link of its own, so that it does not delay other messages. Jobs read the
//! file in chunks, as fast as the link and the rate limit allow. They also compute its checksum, so
//! the sender notices if its own file is damaged.
//!
//! Two limits apply: `allowance` is the rate limit of all transfers, and `credit` is the share of
//! one transfer on a busy link.

mod streamed;

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::time::Duration;

use almadia::{Body, LogId, Message, NodeId};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use crc32fast::Hasher;

use super::connections::Connections;
use super::net::Link;
use super::streams::{CHUNK_WRITTEN, StreamId, Streams};
use super::wire::{Frame, snapshot_id};
use super::{TransferJobResult, TransportJob, job};
use crate::files::{AnyFile, AnyFiles, File};
use crate::log::GroupId;
use crate::membership::{HostId, ReplicaKey};
use crate::small::{SortedMap, sort_by_key};
use crate::snapshots::{Snapshots, damaged};
use crate::status::SnapshotTransfer;
use crate::tuning::MAX_CHUNK_TICKS;
use crate::tuning::{MAX_SENDING, TRANSFER_CONFIRM_TIMEOUT};

/// A snapshot that has to be sent.
pub(super) struct OutgoingSnapshot {
    pub(super) key: ReplicaKey,
    /// The host of the receiver.
    pub(super) host: HostId,
    pub(super) message: Message,
    pub(super) last_child: GroupId,
    /// The id of the stream, unless the snapshot has a file.
    pub(super) stream: Option<StreamId>,
}

impl OutgoingSnapshot {
    /// Returns the first bytes of the transfer: the `InstallSnapshot` message and the size. The
    /// state follows separately, so the `data` field of the message carries `last_child`, the id of
    /// the last group that was split off.
    fn header(&self, size: u64) -> BytesMut {
        let mut message = self.message.clone();
        if let (Body::InstallSnapshot(snapshot), GroupId(1..)) =
            (&mut message.body, self.last_child)
        {
            snapshot.data = Bytes::copy_from_slice(&self.last_child.0.to_le_bytes());
        }
        let mut header = BytesMut::new();
        Frame::Message(self.key.group, message).encode(&mut header);
        header.put_u64_le(size);
        header
    }
}

/// The end of a transfer.
pub(crate) struct Transferred {
    pub(crate) key: ReplicaKey,
    pub(crate) to: NodeId,
    pub(crate) result: Result<(), SendError>,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum SendError {
    #[error("the connection has failed, or the other host cannot take the snapshot now")]
    Connection,
    /// The file is missing or damaged, so the group has to write it again.
    #[error(transparent)]
    Lost(io::Error),
    #[error(transparent)]
    Disk(io::Error),
    #[error("the snapshot cannot be sent as a stream, so the next attempt uses a file: {0}")]
    NoStream(io::Error),
}

/// The part of a snapshot file that was not read yet.
#[derive(Default)]
pub(super) struct UnreadSnapshot {
    file: Option<AnyFile>,
    size: u64,
    offset: u64,
    hasher: Hasher,
    /// Whether the file does not match its checksum. This is known after the last chunk.
    is_damaged: bool,
}

pub(super) struct FileChunk {
    link: Link,
    source: UnreadSnapshot,
    /// The bytes, and whether they end with the checksum. `None` if the job has opened the file.
    read: io::Result<Option<(Bytes, bool)>>,
}

impl UnreadSnapshot {
    /// Opens the file and returns `None` at the first call. Later calls return the next chunk of at
    /// most `max_bytes` bytes, and whether it is the last. The last chunk also contains the
    /// checksum.
    fn read(
        &mut self,
        snapshots: &Snapshots<AnyFiles>,
        group: GroupId,
        id: LogId,
        max_bytes: u64,
    ) -> io::Result<Option<(Bytes, bool)>> {
        let Some(file) = &self.file else {
            let (size, file) = snapshots.open_file(group, id)?;
            // The file stays open even if a newer snapshot replaces it.
            self.file = Some(file);
            self.size = size;
            return Ok(None);
        };
        let length = max_bytes.min(self.size - self.offset) as usize;
        let is_last = self.offset + length as u64 == self.size;
        let mut chunk = vec![0; length + if is_last { 4 } else { 0 }];
        file.read_at(&mut chunk, self.offset)?;
        let (content, checksum) = chunk.split_at(length);
        self.hasher.update(content);
        self.offset += length as u64;
        self.is_damaged = is_last && checksum != self.hasher.clone().finalize().to_le_bytes();
        Ok(Some((chunk.into(), is_last)))
    }
}

#[derive(Clone, Copy, PartialEq)]
enum SendStage {
    Connecting,
    /// A stream waits for its state.
    Capturing,
    /// The receiver has to report how much of the snapshot it already has.
    AwaitsOffset,
    Content,
    AwaitsEnd,
}

struct OutgoingTransfer {
    offer: OutgoingSnapshot,
    stage: SendStage,
    /// `None` while a job has it.
    source: Option<UnreadSnapshot>,
    /// Copies of the offset and the size in `source`.
    done_bytes: u64,
    size_bytes: u64,
    deadline: Duration,
    /// `done_bytes` at the last tick, and the time for which it has not changed.
    last_done_bytes: u64,
    standstill: Duration,
    /// The bytes that the transfer may still send, while writes wait for the same link.
    credit: Option<i64>,
}

pub(super) struct Sending {
    snapshots: Snapshots<AnyFiles>,
    waiting: VecDeque<OutgoingSnapshot>,
    transfers: SortedMap<Link, OutgoingTransfer>,
    bytes_per_second: u64,
    chunk_bytes: u64,
    /// The number of bytes that the rate limit still allows. It becomes negative by at most one
    /// chunk for each transfer.
    allowance: i64,
    pub(super) streams: Streams,
    pub(super) jobs: Vec<TransportJob>,
    pub(super) outcomes: Vec<Transferred>,
}

impl Sending {
    /// Creates the sender without any transfers. `chunk_bytes` is the size of the largest chunk,
    /// and is lowered to an eighth of `bytes_per_second`. `start` is the number of this start of
    /// the host, which makes the ids of streams unique.
    pub(super) fn new(
        snapshots: Snapshots<AnyFiles>,
        bytes_per_second: u64,
        chunk_bytes: u64,
        start: u32,
    ) -> Self {
        let chunk_bytes = chunk_bytes.min(bytes_per_second / 8).max(1);
        Self {
            snapshots,
            waiting: VecDeque::new(),
            transfers: SortedMap::new(),
            bytes_per_second,
            chunk_bytes,
            streams: Streams::new(start, chunk_bytes),
            allowance: 1,
            jobs: Vec::new(),
            outcomes: Vec::new(),
        }
    }

    /// Adds a snapshot. It replaces an earlier one of the same group for the same replica.
    pub(super) fn offer(&mut self, offer: OutgoingSnapshot, connections: &mut Connections) {
        let (group, to) = (offer.key.group, offer.message.to);
        let is_replaced = |it: &OutgoingSnapshot| it.key.group == group && it.message.to == to;
        self.cancel(is_replaced, connections);
        self.waiting.push_back(offer);
    }

    fn offers(&self) -> impl Iterator<Item = &OutgoingSnapshot> {
        self.transfers
            .values()
            .map(|it| &it.offer)
            .chain(&self.waiting)
    }

    /// Ends transfers without a [`Transferred`].
    pub(super) fn cancel(
        &mut self,
        is_cancelled: impl Fn(&OutgoingSnapshot) -> bool,
        connections: &mut Connections,
    ) {
        self.waiting.retain(|offer| !is_cancelled(offer));
        self.transfers.retain(|&link, transfer| {
            let stays = !is_cancelled(&transfer.offer);
            if !stays {
                connections.close(link);
            }
            stays
        });
    }

    /// Cancels the offers of older snapshots whose files are not open yet, because these files will
    /// be removed. Returns their receivers.
    pub(super) fn withdraw(
        &mut self,
        group: GroupId,
        before: LogId,
        connections: &mut Connections,
    ) -> Vec<(ReplicaKey, NodeId)> {
        let transfers = self.transfers.values();
        let connecting = transfers.filter(|it| it.stage == SendStage::Connecting);
        let offers = connecting.map(|it| &it.offer).chain(&self.waiting);
        let is_old = |message| snapshot_id(message).is_some_and(|it| it.index < before.index);
        let old = offers.filter(|it| it.key.group == group && is_old(&it.message));
        let old: Vec<_> = old.map(|it| (it.key, it.message.to)).collect();
        self.cancel(|it| old.contains(&(it.key, it.message.to)), connections);
        old
    }

    /// Removes and returns a waiting snapshot, if another transfer may begin. Stalled transfers do
    /// not count against the limit if this snapshot is for another host.
    pub(super) fn next_offer(&mut self) -> Option<OutgoingSnapshot> {
        let stalled = self.stalled_hosts();
        let is_for_other = self
            .waiting
            .front()
            .is_some_and(|it| !stalled.contains(&it.host));
        let uncounted = if is_for_other { stalled.len() } else { 0 };
        if self.transfers.len() - uncounted >= MAX_SENDING {
            return None;
        }
        self.waiting.pop_front()
    }

    /// Returns the receiver of each transfer that stands still. A host whose disk hangs keeps its
    /// transfers alive, and would otherwise keep all other hosts waiting.
    fn stalled_hosts(&self) -> Vec<HostId> {
        let all = self.transfers.values();
        let stalled = all.filter(|it| it.standstill > TRANSFER_CONFIRM_TIMEOUT);
        stalled.map(|it| it.offer.host).collect()
    }

    /// Registers a transfer whose link is being dialed. It has no timeout yet, because the
    /// handshake has its own.
    pub(super) fn begin(&mut self, link: Link, offer: OutgoingSnapshot) {
        let transfer = OutgoingTransfer {
            offer,
            stage: SendStage::Connecting,
            source: None,
            done_bytes: 0,
            size_bytes: 0,
            deadline: Duration::MAX,
            last_done_bytes: 0,
            standstill: Duration::ZERO,
            credit: None,
        };
        self.transfers.insert(link, transfer);
    }

    /// Starts a transfer after its handshake: opens the file, or captures the state for a stream.
    pub(super) fn opened(&mut self, link: Link, connections: &mut Connections) {
        if let Some(transfer) = self.transfers.get_mut(&link) {
            let Some(id) = transfer.offer.stream else {
                return self.read(link, UnreadSnapshot::default());
            };
            transfer.stage = SendStage::Capturing;
            self.begin_stream(id, connections);
        }
    }

    /// Starts a job that opens the snapshot file of this link, or reads its next chunk.
    fn read(&mut self, link: Link, mut source: UnreadSnapshot) {
        let offer = self.transfers.get(&link).map(|it| &it.offer);
        if let Some((group, id)) =
            offer.and_then(|it| Some((it.key.group, snapshot_id(&it.message)?)))
        {
            let snapshots = self.snapshots.clone();
            let max_bytes = self.chunk_bytes;
            self.jobs.push(job(move || {
                let read = source.read(&snapshots, group, id, max_bytes);
                Some(TransferJobResult::Read(FileChunk { link, source, read }))
            }));
        }
    }

    /// Continues a transfer after a job: sends the header once the file is open, and later each
    /// chunk. Fails the transfer after an error. A missing or damaged file counts as lost, so that
    /// the group writes it again.
    pub(super) fn was_read(&mut self, chunk: FileChunk, connections: &mut Connections) {
        let FileChunk { link, source, read } = chunk;
        let Some(transfer) = self.transfers.get_mut(&link) else {
            return;
        };
        match read {
            Ok(None) => {
                connections.send(link, transfer.offer.header(source.size).freeze());
                transfer.stage = SendStage::AwaitsOffset;
                transfer.restart_timeout(connections.now);
            }
            // Also a wrong checksum is sent, so that the receiver discards what it has.
            Ok(Some((bytes, is_last))) => transfer.send(link, bytes, is_last, connections),
            Err(error) => {
                use io::ErrorKind::{InvalidData, NotFound, UnexpectedEof};
                let is_lost = matches!(error.kind(), NotFound | InvalidData | UnexpectedEof);
                let error = if is_lost {
                    SendError::Lost(error)
                } else {
                    SendError::Disk(error)
                };
                return self.finish(link, Err(error), connections);
            }
        }
        transfer.done_bytes = source.offset;
        transfer.size_bytes = source.size;
        transfer.source = Some(source);
        self.continue_all(connections);
    }

    /// Handles the answers of the receiver: the offset at which to resume, the acknowledgements of
    /// chunks, and the byte 1 when the snapshot is durable.
    pub(super) fn received(&mut self, link: Link, connections: &mut Connections) {
        let now = connections.now;
        let (Some(transfer), Some(buffer)) =
            (self.transfers.get_mut(&link), connections.buffer(link))
        else {
            return;
        };
        transfer.restart_timeout(now);
        if transfer.stage == SendStage::AwaitsOffset {
            // The receiver reports how many bytes it has (8 bytes), and their CRC-32 (4 bytes).
            if buffer.len() < 12 {
                return;
            }
            let (offset, checksum) = (buffer.get_u64_le(), buffer.get_u32_le());
            match (&mut transfer.source, transfer.offer.stream) {
                (Some(source), _) => {
                    source.offset = offset.min(source.size);
                    source.hasher = Hasher::new_with_initial(checksum);
                }
                // A stream cannot go back, so it fails if it no longer has the bytes at this
                // offset.
                (None, Some(id)) if !self.streams.resume(id, offset) => {
                    return self.fail_stream(id, SendError::Connection, connections);
                }
                (None, _) => transfer.done_bytes = offset,
            }
            transfer.stage = SendStage::Content;
        }
        let answers = buffer.split();
        if let Some(id) = transfer.offer.stream {
            let written = answers.iter().filter(|&&it| it == CHUNK_WRITTEN);
            self.streams.confirm(id, written.count());
        }
        let is_durable = answers.contains(&1);
        if is_durable && transfer.stage == SendStage::AwaitsEnd {
            self.finish(link, Ok(()), connections);
        } else {
            self.continue_all(connections);
        }
    }

    /// Sends the ready chunks of the streams. Starts to read the next chunk of each file whose link
    /// has room, if the limits allow it.
    pub(super) fn continue_all(&mut self, connections: &mut Connections) {
        let has_allowance = self.allowance > 0;
        self.continue_streams(connections);
        if !has_allowance {
            return;
        }
        let mut ready = Vec::new();
        for (&link, transfer) in &mut self.transfers {
            if transfer.stage == SendStage::Content
                && transfer.has_credit()
                && connections.unsent_bytes(link) <= self.chunk_bytes
            {
                ready.extend(transfer.source.take().map(|source| (link, source)));
            }
        }
        for (link, source) in ready {
            self.allowance -= self.chunk_bytes.min(source.size - source.offset) as i64;
            self.read(link, source);
        }
    }

    /// Returns whether the transfers have used up what the rate limit allows.
    pub(super) const fn is_at_rate_limit(&self) -> bool {
        self.allowance <= 0
    }

    /// Returns whether the transfer on this link has passed its timeout.
    pub(super) fn has_stalled(&self, link: Link, now: Duration) -> bool {
        self.transfers
            .get(&link)
            .is_some_and(|it| it.has_stalled(now))
    }

    /// Fails the transfer of a link that has closed early. Blames the own file if its checksum was
    /// wrong, and otherwise the connection.
    pub(super) fn ended(&mut self, link: Link, connections: &mut Connections) {
        let source = self.transfers.get(&link).and_then(|it| it.source.as_ref());
        let error = if source.is_some_and(|it| it.is_damaged) {
            SendError::Lost(damaged())
        } else {
            SendError::Connection
        };
        self.finish(link, Err(error), connections);
    }

    /// Ends a transfer, closes its link and records the outcome. A stream stays open after a
    /// failure, so that the next attempt can resume it.
    fn finish(&mut self, link: Link, result: Result<(), SendError>, connections: &mut Connections) {
        if let Some(OutgoingTransfer { offer, .. }) = self.transfers.remove(&link) {
            connections.close(link);
            if let (Some(id), Ok(())) = (offer.stream, &result) {
                self.streams.close(id);
            }
            let (key, to) = (offer.key, offer.message.to);
            self.outcomes.push(Transferred { key, to, result });
        }
    }

    /// Refills the rate limit, closes the transfers that have timed out, and moves the snapshots
    /// for stalled hosts to the end of the queue.
    pub(super) fn tick(&mut self, elapsed: Duration, connections: &mut Connections) {
        let earned = (self.bytes_per_second as f64 * elapsed.as_secs_f64()).clamp(1.0, 1e15) as i64;
        self.allowance = earned.min(self.allowance + earned);
        if self.transfers.is_empty() && self.waiting.is_empty() {
            // Streams outlast their transfers, and are closed when they have been unused for too
            // long.
            return self.streams.tick(connections.now, &BTreeSet::new());
        }
        for (&link, transfer) in &mut self.transfers {
            if transfer.has_stalled(connections.now) {
                connections.close(link);
            }
            if transfer.done_bytes == transfer.last_done_bytes {
                transfer.standstill += elapsed;
            } else {
                transfer.last_done_bytes = transfer.done_bytes;
                transfer.standstill = Duration::ZERO;
            }
        }
        self.tick_streams(connections);
        let stalled = self.stalled_hosts();
        if !stalled.is_empty() {
            let waiting = self.waiting.make_contiguous();
            sort_by_key(waiting, |it| stalled.contains(&it.host));
        }
        self.continue_all(connections);
    }

    /// Divides `bytes` among the transfers to a host, as their limit for the next tick. This leaves
    /// the rest of the link to waiting writes. `None` removes the limit. Each transfer gets at
    /// least enough to send one chunk in `MAX_CHUNK_TICKS`, so that it does not stall.
    pub(super) fn share_link(&mut self, host: HostId, bytes: Option<u64>) {
        let count = self
            .transfers
            .values()
            .filter(|it| it.offer.host == host)
            .count() as u64;
        for transfer in self
            .transfers
            .values_mut()
            .filter(|it| it.offer.host == host)
        {
            let earned =
                bytes.map(|it| (it / count).max(self.chunk_bytes.div_ceil(MAX_CHUNK_TICKS)) as i64);
            // A debt from the last tick is carried over, but unused credit is not.
            transfer.credit = earned.map(|it| it + transfer.credit.unwrap_or(0).min(0));
        }
    }

    /// Returns the running and the waiting transfers for the status.
    pub(super) fn describe(&self) -> impl Iterator<Item = SnapshotTransfer> {
        let running = self
            .transfers
            .values()
            .map(|it| (&it.offer, (it.done_bytes, it.size_bytes)));
        let all = running.chain(self.waiting.iter().map(|offer| (offer, (0, 0))));
        all.map(|(offer, (done_bytes, size_bytes))| SnapshotTransfer {
            group: offer.key.group.0,
            replica: offer.message.to.get(),
            is_sending: true,
            done_bytes,
            size_bytes,
        })
    }
}

impl OutgoingTransfer {
    /// Sends a chunk, and charges it to the credit. `Sending::sent` follows when the operating
    /// system has accepted it.
    fn send(&mut self, link: Link, chunk: Bytes, is_last: bool, connections: &mut Connections) {
        metrics::counter!("almadia_snapshot_bytes_sent").increment(chunk.len() as u64);
        self.credit = self.credit.map(|it| it - chunk.len() as i64);
        connections.send_watched(link, chunk);
        self.stage = if is_last {
            SendStage::AwaitsEnd
        } else {
            SendStage::Content
        };
    }

    fn has_stalled(&self, now: Duration) -> bool {
        now > self.deadline
    }

    /// Returns whether the transfer has not used up its share of a link on which writes wait too.
    fn has_credit(&self) -> bool {
        self.credit.is_none_or(|it| it > 0)
    }

    /// Restarts the timeout of the transfer after progress.
    fn restart_timeout(&mut self, now: Duration) {
        self.deadline = now + TRANSFER_CONFIRM_TIMEOUT;
    }
}

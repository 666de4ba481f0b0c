//! The snapshots that are sent while a state machine produces them, without a file.
//!
//! The Raft node offers only a placeholder. The state is captured when the receiver has accepted a
//! link, so a waiting transfer keeps no reader open. A reader cannot go back. So a stream keeps
//! each chunk until the receiver has written it, and outlasts a broken link.
//!
//! **Invariant:** a receiver continues a file only with the stream that has begun it, at the byte
//! at which the file ends. No two streams of a directory have the same id. The sender also computes
//! the checksum of all bytes itself.
//!
//! | sender | receiver |
//! |---|---|
//! | the message, [`UNKNOWN_SIZE`] and the id (8 bytes each) | as for a file: the size and the checksum of its part |
//! | chunks: a length (4 bytes), and the content | [`CHUNK_WRITTEN`] for each one |
//! | the length 0, and the checksum (4 bytes each) | as for a file: 1 when the file is durable |

use std::collections::{BTreeSet, VecDeque};
use std::io::{self, Read};
use std::time::Duration;

use almadia::{LogIndex, Membership, Message, NodeId, Snapshot};
use bytes::{Buf, Bytes, BytesMut};
use crc32fast::Hasher;

use super::wire::{Malformed, snapshot_id};
use super::{TransferJobResult, TransportJob, job};
use crate::jobs::Queue;
use crate::log::GroupId;
use crate::small::SortedMap;
use crate::tuning::{KEEP_PARTIAL_TIME, MAX_CHUNK_BYTES, STREAM_HANG_TIME, STREAM_WINDOW};

pub(super) const UNKNOWN_SIZE: u64 = u64::MAX;
pub(super) const CHUNK_WRITTEN: u8 = 2;

/// Identifies a stream: the number of the start of this host in the upper 32 bits, plus a counter.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct StreamId(pub(super) u64);

/// The position of a captured state, and the highest id of a child whose data it can lack.
pub(crate) struct StreamHead {
    pub(crate) snapshot: Snapshot,
    pub(crate) last_child: GroupId,
}

/// Takes a snapshot of a replica. It runs in the queue of the group, so the state does not change
/// meanwhile.
pub(crate) type Capture =
    Box<dyn FnOnce() -> io::Result<(StreamHead, Box<dyn Read + Send>)> + Send>;

enum Producer {
    Uncaptured(Capture),
    Reading(Box<dyn Read + Send>, Hasher),
    /// A job has had the producer since this time.
    Busy(Duration),
    Ended,
}

/// A part of a stream as it is sent.
#[derive(Clone)]
pub(super) struct StreamChunk {
    pub(super) bytes: Bytes,
    /// 0 for the last chunk, which has the checksum.
    pub(super) content_bytes: u64,
}

enum Product {
    Head(Box<StreamHead>),
    Chunk(StreamChunk),
}

/// The result of a job of the stream with this id.
pub(super) struct Produced {
    id: StreamId,
    result: io::Result<(Producer, Product)>,
}

struct SnapshotStream {
    group: GroupId,
    to: NodeId,
    /// The log of the sender continues each state from this index on.
    least_index: LogIndex,
    producer: Producer,
    head: Option<Box<StreamHead>>,
    /// The size of the content that the receiver has written, and the chunks after it.
    written_bytes: u64,
    chunks: VecDeque<StreamChunk>,
    /// The number of these chunks that the current link has taken.
    sent: usize,
    /// The last time at which a transfer has wanted the stream.
    used: Duration,
}

pub(super) struct Streams {
    open: SortedMap<StreamId, SnapshotStream>,
    /// The closed streams whose jobs still run: their groups, and the beginnings of the jobs.
    closing: SortedMap<StreamId, (GroupId, Duration)>,
    last_id: StreamId,
    chunk_bytes: u64,
    now: Duration,
    pub(super) jobs: Vec<TransportJob>,
}

/// Reads and frames the next chunk of at most `max_bytes` bytes. At the end of the reader, the
/// chunk is empty and carries the checksum.
fn read_chunk(
    mut reader: Box<dyn Read + Send>,
    mut hasher: Hasher,
    max_bytes: u64,
) -> io::Result<(Producer, Product)> {
    let mut bytes = Vec::with_capacity(4 + max_bytes as usize);
    bytes.extend([0; 4]);
    let content_bytes = reader.by_ref().take(max_bytes).read_to_end(&mut bytes)? as u64;
    bytes[..4].copy_from_slice(&(content_bytes as u32).to_le_bytes());
    hasher.update(&bytes[4..]);
    let producer = if content_bytes > 0 {
        Producer::Reading(reader, hasher)
    } else {
        bytes.extend(hasher.finalize().to_le_bytes());
        Producer::Ended
    };
    Ok((
        producer,
        Product::Chunk(StreamChunk {
            bytes: bytes.into(),
            content_bytes,
        }),
    ))
}

/// Removes the complete chunks from received bytes. Returns their contents, and the checksum if the
/// stream has ended.
pub(super) fn take_chunks(buffer: &mut BytesMut) -> Result<(Vec<Bytes>, Option<u32>), Malformed> {
    let mut contents = Vec::new();
    while let Ok(length) = (&buffer[..]).try_get_u32_le() {
        match length as usize {
            _ if u64::from(length) > MAX_CHUNK_BYTES => return Err(Malformed),
            0 if buffer.len() >= 8 => {
                return Ok((contents, Some(buffer.split_to(8).split_off(4).get_u32_le())));
            }
            length @ 1.. if buffer.len() >= 4 + length => {
                contents.push(buffer.split_to(4 + length).split_off(4).freeze())
            }
            _ => break,
        }
    }
    Ok((contents, None))
}

impl SnapshotStream {
    /// Returns false if the captured state is too old for the receiver: the log does not continue
    /// it, or its membership lacks the receiver.
    fn is_usable(&self) -> bool {
        self.head
            .as_deref()
            .is_none_or(|StreamHead { snapshot, .. }| {
                snapshot.last_included.index >= self.least_index
                    && Membership::try_from(&snapshot.conf_state)
                        .is_ok_and(|it| it.contains(self.to))
            })
    }

    /// Frees the first `count` chunks, which the receiver has written to its file.
    fn drop_written(&mut self, count: usize) {
        self.written_bytes += self
            .chunks
            .drain(..count)
            .map(|it| it.content_bytes)
            .sum::<u64>();
    }
}

impl Streams {
    /// Creates an empty set of streams. `start` is the number of this start of the host. It becomes
    /// the upper 32 bits of each stream id, so that no id repeats after a restart.
    pub(super) fn new(start: u32, chunk_bytes: u64) -> Self {
        Self {
            open: SortedMap::new(),
            closing: SortedMap::new(),
            last_id: StreamId(u64::from(start) << 32),
            chunk_bytes,
            now: Duration::ZERO,
            jobs: Vec::new(),
        }
    }

    /// Returns the id of the stream for a message with a placeholder, and whether this stream is
    /// new. Continues an open stream to the same receiver if its state is still usable. Otherwise
    /// `capture` takes a new state later.
    pub(super) fn open(
        &mut self,
        group: GroupId,
        message: &Message,
        capture: Capture,
    ) -> (StreamId, bool) {
        let to = message.to;
        let least_index = snapshot_id(message).map_or(LogIndex::ZERO, |id| id.index);
        if let Some((&id, stream)) = self
            .open
            .iter_mut()
            .find(|(_, stream)| (stream.group, stream.to) == (group, to))
        {
            stream.least_index = least_index;
            if stream.is_usable() {
                return (id, false);
            }
            self.close(id);
        }
        let stream = SnapshotStream {
            group,
            to,
            least_index,
            producer: Producer::Uncaptured(capture),
            head: None,
            written_bytes: 0,
            chunks: VecDeque::new(),
            sent: 0,
            used: self.now,
        };
        self.last_id.0 += 1;
        self.open.insert(self.last_id, stream);
        (self.last_id, true)
    }

    /// Closes a stream. If a job is using its reader, the reader is dropped when that job ends.
    pub(super) fn close(&mut self, id: StreamId) {
        match self.open.remove(&id).map(|it| (it.group, it.producer)) {
            Some((group, Producer::Busy(since))) => drop(self.closing.insert(id, (group, since))),
            Some((group, producer)) => self.discard(group, producer),
            None => {}
        }
    }

    /// Closes all streams of a group. Returns whether there were any.
    pub(super) fn close_group(&mut self, group: GroupId) -> bool {
        self.close_if(|it| it.group == group)
    }

    /// Closes the streams that meet the condition. Returns whether there were any.
    fn close_if(&mut self, condition: impl Fn(&SnapshotStream) -> bool) -> bool {
        let ids = Vec::from_iter(
            self.open
                .iter()
                .filter(|(_, stream)| condition(stream))
                .map(|(&id, _)| id),
        );
        ids.iter().for_each(|&it| self.close(it));
        !ids.is_empty()
    }

    /// Drops a reader in a job, because this can remove files and so block. The job then reports
    /// that the stream is gone.
    fn discard(&mut self, group: GroupId, reader: impl Send + 'static) {
        self.jobs.push(job(move || {
            drop(reader);
            Some(TransferJobResult::StreamDropped(group))
        }));
    }

    /// Returns whether a job of this stream hangs, or one of an earlier stream of its group.
    pub(super) fn hangs(&self, id: StreamId) -> bool {
        let is_late = |since| self.now - since > STREAM_HANG_TIME;
        self.open.get(&id).is_some_and(|stream| {
            matches!(stream.producer, Producer::Busy(since) if is_late(since))
                || self
                    .closing
                    .values()
                    .any(|&(group, since)| group == stream.group && is_late(since))
        })
    }

    /// Lets a job capture the state or read the next chunk, unless the window is full.
    fn produce(&mut self, id: StreamId) {
        let Some(stream) = self
            .open
            .get_mut(&id)
            .filter(|it| it.chunks.len() < STREAM_WINDOW)
        else {
            return;
        };
        let done = move |result| Some(TransferJobResult::Produced(Produced { id, result }));
        let max_bytes = self.chunk_bytes;
        match std::mem::replace(&mut stream.producer, Producer::Busy(self.now)) {
            Producer::Uncaptured(capture) => {
                let begin = |(head, reader)| {
                    (
                        Producer::Reading(reader, Hasher::new()),
                        Product::Head(Box::new(head)),
                    )
                };
                // The capture follows the job that `Groups::apply_all` has queued.
                let queue = Queue::Apply(stream.group.0);
                self.jobs.push(TransportJob {
                    queue,
                    ..job(move || done(capture().map(begin)))
                });
            }
            Producer::Reading(reader, hasher) => self
                .jobs
                .push(job(move || done(read_chunk(reader, hasher, max_bytes)))),
            other @ (Producer::Busy(_) | Producer::Ended) => stream.producer = other,
        }
    }

    /// Stores the captured state or the chunk that a job has produced. Returns the id of the stream
    /// and a result, which is `Ok(false)` if the captured state is too old for the receiver. The
    /// caller must close the stream after `Ok(false)` or an error. Returns `None` if the stream was
    /// closed meanwhile.
    pub(super) fn produced(
        &mut self,
        Produced { id, result }: Produced,
    ) -> Option<(StreamId, io::Result<bool>)> {
        if let Some((group, _)) = self.closing.remove(&id) {
            self.discard(group, result);
            return None;
        }
        let stream = self.open.get_mut(&id)?;
        // This stays after an error, so that the stream no longer counts as busy.
        stream.producer = Producer::Ended;
        let take = |(producer, product)| {
            stream.producer = producer;
            match product {
                Product::Head(head) => stream.head = Some(head),
                Product::Chunk(chunk) => stream.chunks.push_back(chunk),
            }
            stream.is_usable()
        };
        Some((id, result.map(take)))
    }

    /// Returns the log position and the last child of the state that the stream sends. Returns
    /// `None` until that state is captured, and starts the job for this if none runs.
    pub(super) fn head(&mut self, id: StreamId) -> Option<&StreamHead> {
        if self.open.get(&id)?.head.is_none() {
            self.produce(id);
        }
        self.open.get(&id)?.head.as_deref()
    }

    /// Lets a new link continue after the content that the receiver has. Returns false if these
    /// bytes are gone.
    pub(super) fn resume(&mut self, id: StreamId, written_bytes: u64) -> bool {
        self.open.get_mut(&id).is_some_and(|stream| {
            while stream.written_bytes < written_bytes && !stream.chunks.is_empty() {
                stream.drop_written(1);
            }
            stream.sent = 0;
            stream.written_bytes == written_bytes
        })
    }

    /// Returns the next chunk for the link, if there is one. Lets a job read one chunk ahead.
    pub(super) fn next_chunk(&mut self, id: StreamId) -> Option<StreamChunk> {
        let stream = self.open.get_mut(&id)?;
        let chunk = stream.chunks.get(stream.sent).cloned();
        stream.sent += usize::from(chunk.is_some());
        if stream.sent == stream.chunks.len() {
            self.produce(id);
        }
        chunk
    }

    /// Frees this number of sent chunks, whose writing the receiver has acknowledged.
    pub(super) fn confirm(&mut self, id: StreamId, chunks: usize) {
        if let Some(stream) = self.open.get_mut(&id) {
            let count = chunks.min(stream.sent);
            stream.sent -= count;
            stream.drop_written(count);
        }
    }

    /// Advances the clock, and closes the streams that were not in `wanted` for
    /// `KEEP_PARTIAL_TIME`. A receiver discards an interrupted download after that time, so such a
    /// stream cannot be resumed.
    pub(super) fn tick(&mut self, now: Duration, wanted: &BTreeSet<StreamId>) {
        self.now = now;
        for (_, stream) in self.open.iter_mut().filter(|(id, _)| wanted.contains(id)) {
            stream.used = now;
        }
        self.close_if(|it| now - it.used > KEEP_PARTIAL_TIME);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_come_back_however_their_bytes_arrive() {
        let content = b"the state of a range";
        let (mut producer, mut sent) = (
            Producer::Reading(Box::new(&content[..]), Hasher::new()),
            Vec::new(),
        );
        while let Producer::Reading(reader, hasher) = producer {
            let Ok((next, Product::Chunk(chunk))) = read_chunk(reader, hasher, 7) else {
                panic!("a reader yields pieces");
            };
            sent.extend(chunk.bytes);
            producer = next;
        }
        for step in 1..=sent.len() {
            let (mut buffer, mut chunks, mut checksums) = (BytesMut::new(), Vec::new(), Vec::new());
            for bytes in sent.chunks(step) {
                buffer.extend(bytes);
                let (contents, checksum) = take_chunks(&mut buffer).ok().unwrap();
                chunks.extend(contents);
                checksums.extend(checksum);
            }
            assert_eq!(chunks, Vec::from_iter(content.chunks(7)));
            assert_eq!(checksums, [crc32fast::hash(content)]);
        }
        assert!(take_chunks(&mut BytesMut::from(&[255; 4][..])).is_err());
    }
}

//! The snapshots that this host receives.
//!
//! Jobs write the arriving bytes into a file. The Raft node gets the `InstallSnapshot` message only
//! when this file is complete, checked and durable. The file of an interrupted transfer stays for a
//! while, so that the next attempt can continue it.
//!
//! A transfer begins with a header: the message, and the size of the snapshot. The size of a stream
//! is not known in advance, so its header has an id instead.

use std::io;
use std::time::Duration;

use almadia::{Body, LogId, Message};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use crc32fast::Hasher;

use super::connections::Connections;
use super::net::Link;
use super::streams::{CHUNK_WRITTEN, UNKNOWN_SIZE, take_chunks};
use super::wire::{Frame, MAX_HELLO_BYTES, Malformed, read_frame, report_undecodable, snapshot_id};
use super::{TransferJobResult, TransportJob, job};
use crate::files::{AnyFiles, is_disk_full};
use crate::log::{GroupId, NO_GROUP};
use crate::membership::{CATALOG, HostId};
use crate::small::SortedMap;
use crate::snapshots::{Partial, Snapshots, damaged};
use crate::status::SnapshotTransfer;
use crate::tuning::{CONFIRM_INTERVAL, KEEP_PARTIAL_TIME, TRANSFER_PROGRESS_TIMEOUT};

/// Identifies the content of a snapshot. Two replicas can write different bytes for the same state.
#[derive(Clone, Copy, PartialEq)]
struct SnapshotIdentity {
    group: GroupId,
    id: LogId,
    from: HostId,
    /// A stream has an id, and the size 0.
    size: u64,
    stream: Option<u64>,
}

/// A snapshot that another host is about to send.
pub(crate) struct Announcement {
    pub(crate) group: GroupId,
    /// The snapshot may lack the data of children of this group up to this id.
    pub(crate) last_child: GroupId,
    /// The groups whose snapshots this host is receiving.
    pub(crate) arriving: Vec<GroupId>,
}

/// Decides whether a transfer begins.
pub(crate) type Accepts<'a> = &'a mut dyn FnMut(&Announcement) -> bool;

/// The part of a snapshot that has arrived.
pub(super) struct Download {
    identity: SnapshotIdentity,
    file: Option<Partial<AnyFiles>>,
    received: u64,
    hasher: Hasher,
}

pub(super) struct Appended {
    link: Link,
    /// The download, unless it is complete.
    result: io::Result<Option<Download>>,
}

impl Download {
    /// Returns a job that removes the file.
    fn discard(self) -> TransportJob {
        job(move || {
            drop(self);
            None
        })
    }

    /// Adds bytes to the file, and returns the download for the next call. With a `checksum`,
    /// `content` is the end of the snapshot. The file is then verified and made durable, and the
    /// result is `None`.
    fn append(
        mut self,
        snapshots: &Snapshots<AnyFiles>,
        content: &[Bytes],
        checksum: Option<u32>,
    ) -> io::Result<Option<Self>> {
        // Only a snapshot of the catalog may use the reserved space of a full disk.
        let begin = || snapshots.begin_with(self.identity.group == CATALOG);
        let mut file = self.file.take().map_or_else(begin, Ok)?;
        for chunk in content {
            file.append(chunk)?;
            self.hasher.update(chunk);
            self.received += chunk.len() as u64;
        }
        let Some(checksum) = checksum else {
            self.file = Some(file);
            return Ok(Some(self));
        };
        let is_intact = checksum == self.hasher.finalize();
        planted!(TransferUnchecked => let is_intact = true);
        if !is_intact {
            return Err(damaged());
        }
        file.append(&checksum.to_le_bytes())?;
        file.finish(self.identity.group, self.identity.id)
            .map(|()| None)
    }
}

struct IncomingTransfer {
    from: HostId,
    message: Option<(GroupId, Message)>,
    /// `None` until the size has arrived.
    identity: Option<SnapshotIdentity>,
    /// `None` before the identity is known, and while a job has it.
    download: Option<Download>,
    received: u64,
    /// The number of chunks of a stream that the job writes.
    chunks: usize,
    is_paused: bool,
    /// The times of the last progress, and of the last confirmation.
    progressed: Duration,
    confirmed: Duration,
}

/// The end of a transfer: the message for the Raft node, or the error of the disk.
pub(super) type TransferEnd = (GroupId, HostId, io::Result<Message>);

pub(super) struct Receiving {
    snapshots: Snapshots<AnyFiles>,
    /// The link is not read while more bytes than this wait for the disk.
    buffer_bytes: usize,
    max_transfers: usize,
    transfers: SortedMap<Link, IncomingTransfer>,
    /// The interrupted transfers, and the time until which they are kept.
    interrupted: SortedMap<GroupId, (Download, Duration)>,
    /// The groups whose last transfers have filled the disk. Their next ones begin only if they fit
    /// into `scarce_bytes`. For a stream, the size that it has reached has to fit.
    too_large: SortedMap<GroupId, u64>,
    pub(super) scarce_bytes: Option<u64>,
    pub(super) jobs: Vec<TransportJob>,
    pub(super) outcomes: Vec<TransferEnd>,
}

impl Receiving {
    pub(super) const fn new(
        snapshots: Snapshots<AnyFiles>,
        buffer_bytes: usize,
        max_transfers: usize,
    ) -> Self {
        Self {
            snapshots,
            buffer_bytes,
            max_transfers,
            transfers: SortedMap::new(),
            interrupted: SortedMap::new(),
            too_large: SortedMap::new(),
            scarce_bytes: None,
            jobs: Vec::new(),
            outcomes: Vec::new(),
        }
    }

    /// Registers an incoming transfer after its handshake, or closes the link if too many run.
    pub(super) fn opened(&mut self, link: Link, from: HostId, connections: &mut Connections) {
        if self.transfers.len() >= self.max_transfers {
            return connections.close(link);
        }
        let transfer = IncomingTransfer {
            from,
            message: None,
            identity: None,
            download: None,
            received: 0,
            chunks: 0,
            is_paused: false,
            progressed: connections.now,
            confirmed: connections.now,
        };
        self.transfers.insert(link, transfer);
    }

    /// Processes new bytes of a transfer. Once its header is complete, closes the link if `accepts`
    /// refuses the snapshot, or if it cannot fit on the disk.
    pub(super) fn received(
        &mut self,
        link: Link,
        accepts: Accepts<'_>,
        connections: &mut Connections,
    ) {
        let now = connections.now;
        let (Some(transfer), Some(buffer)) =
            (self.transfers.get_mut(&link), connections.buffer(link))
        else {
            return;
        };
        transfer.progressed = now;
        if transfer.identity.is_none() {
            let identity = match transfer.read_header(buffer) {
                Ok(Some(identity)) => identity,
                Ok(None) => return,
                Err(Malformed) => return connections.close(link),
            };
            let announcement = Announcement {
                group: identity.group,
                last_child: transfer.take_last_child().unwrap_or(NO_GROUP),
                arriving: self.groups(),
            };
            if !accepts(&announcement) {
                return connections.close(link);
            }
            let needed =
                self.too_large
                    .get(&identity.group)
                    .map(|&reached| match identity.stream {
                        Some(_) => reached,
                        None => identity.size,
                    });
            if self
                .scarce_bytes
                .zip(needed)
                .is_some_and(|(free, needed)| free < needed)
            {
                let result = Err(io::ErrorKind::StorageFull.into());
                return self.was_written(Appended { link, result }, connections);
            }
            self.too_large.remove(&identity.group);
            self.begin(link, identity, connections);
        }
        self.write(link, connections);
    }

    /// Starts the download, in place of an earlier transfer of the same group. Resumes an
    /// interrupted download of the same snapshot if possible, and sends the offset at which the
    /// sender has to continue.
    fn begin(&mut self, link: Link, identity: SnapshotIdentity, connections: &mut Connections) {
        // The sender has given up an earlier link, which may not have ended on this side.
        let is_of_group =
            |it: &IncomingTransfer| it.identity.is_some_and(|it| it.group == identity.group);
        let earlier = self.transfers.iter().find(|(_, it)| is_of_group(it));
        if let Some((&earlier, transfer)) = earlier {
            let is_writing = transfer.download.is_none();
            connections.close(earlier);
            self.ended(earlier, connections.now);
            if is_writing {
                // The next attempt can continue the file.
                return connections.close(link);
            }
        }
        let Some(transfer) = self.transfers.get_mut(&link) else {
            return;
        };
        let mut kept = self
            .interrupted
            .remove(&identity.group)
            .map(|(download, _)| download);
        let same = kept.take_if(|it| it.identity == identity);
        self.jobs.extend(kept.map(Download::discard));
        let download = same.unwrap_or_else(|| Download {
            identity,
            file: None,
            received: 0,
            hasher: Hasher::new(),
        });
        let mut answer = BytesMut::new();
        answer.put_u64_le(download.received);
        answer.put_u32_le(download.hasher.clone().finalize());
        connections.send(link, answer.freeze());
        transfer.received = download.received;
        transfer.identity = Some(identity);
        transfer.download = Some(download);
    }

    /// Passes the received bytes to a job, unless one runs. Stops reading while the disk is too far
    /// behind.
    fn write(&mut self, link: Link, connections: &mut Connections) {
        let (Some(transfer), Some(buffer)) =
            (self.transfers.get_mut(&link), connections.buffer(link))
        else {
            return;
        };
        let Ok((content, checksum)) = transfer.take_content(buffer) else {
            return connections.close(link);
        };
        let length: usize = content.iter().map(Bytes::len).sum();
        if let Some(download) = transfer
            .download
            .take_if(|_| length > 0 || checksum.is_some())
        {
            transfer.received += length as u64;
            transfer.chunks = download.identity.stream.map_or(0, |_| content.len());
            let snapshots = self.snapshots.clone();
            self.jobs.push(job(move || {
                let result = download.append(&snapshots, &content, checksum);
                Some(TransferJobResult::Appended(Appended { link, result }))
            }));
        }
        // One chunk of a stream can be larger than the buffer.
        let is_paused = transfer.download.is_none() && buffer.len() > self.buffer_bytes;
        if std::mem::replace(&mut transfer.is_paused, is_paused) != is_paused {
            connections.set_reading(link, !is_paused);
        }
    }

    /// Continues a transfer after a job has written its bytes. Acknowledges a complete snapshot
    /// with the byte 1. At the end or after an error, closes the link and records the outcome.
    pub(super) fn was_written(&mut self, appended: Appended, connections: &mut Connections) {
        let Appended { link, result } = appended;
        let Some(transfer) = self.transfers.get_mut(&link) else {
            return;
        };
        let result = match result {
            Ok(Some(download)) => {
                transfer.download = Some(download);
                transfer.progressed = connections.now;
                // The sender of a stream keeps each chunk until it is acknowledged here.
                if transfer.chunks > 0 {
                    connections.send(link, vec![CHUNK_WRITTEN; transfer.chunks].into());
                }
                return match connections.buffer(link) {
                    Some(_) => self.write(link, connections),
                    // The link has ended during the job.
                    None => self.ended(link, connections.now),
                };
            }
            Ok(None) => {
                connections.send(link, Bytes::from_static(&[1]));
                Ok(())
            }
            Err(error) => Err(error),
        };
        connections.close(link);
        let (from, reached) = (transfer.from, transfer.received);
        if let Some((group, message)) = self.transfers.remove(&link).and_then(|it| it.message) {
            // The catalog can have a reserve.
            if result.as_ref().is_err_and(is_disk_full) && group != CATALOG {
                self.too_large.entry(group).or_insert(reached);
            }
            self.outcomes.push((group, from, result.map(|()| message)));
        }
    }

    /// Keeps the file of a transfer whose link has ended. If a job has the file, this happens after
    /// the job.
    pub(super) fn ended(&mut self, link: Link, now: Duration) {
        if self
            .transfers
            .get(&link)
            .is_none_or(IncomingTransfer::is_writing)
        {
            return;
        }
        if let Some(download) = self.transfers.remove(&link).and_then(|it| it.download) {
            if self.interrupted.len() < self.max_transfers {
                let until = now + KEEP_PARTIAL_TIME;
                self.interrupted
                    .insert(download.identity.group, (download, until));
            } else {
                self.jobs.push(download.discard());
            }
        }
    }

    /// Ends the transfers of the groups that no longer run, and of senders that are silent. Sends
    /// keepalives to the senders. Discards the interrupted downloads that have
    /// expired, or whose groups no longer run.
    pub(super) fn tick(
        &mut self,
        is_open: &dyn Fn(GroupId) -> bool,
        connections: &mut Connections,
    ) {
        let now = connections.now;
        for (&link, transfer) in &mut self.transfers {
            let is_silent =
                !transfer.is_writing() && now - transfer.progressed > TRANSFER_PROGRESS_TIMEOUT;
            if is_silent || transfer.identity.is_some_and(|it| !is_open(it.group)) {
                connections.close(link);
                continue;
            }
            // A confirmation shows the sender that its bytes arrive.
            let has_news = transfer.is_writing() || transfer.progressed >= transfer.confirmed;
            let is_due = has_news && now - transfer.confirmed >= CONFIRM_INTERVAL;
            if transfer.identity.is_some() && is_due {
                transfer.confirmed = now;
                connections.send(link, Bytes::from_static(&[0]));
            }
        }
        self.too_large.retain(|&it, _| is_open(it));
        let kept = self.interrupted.iter();
        let old = kept.filter(|&(&group, &(_, until))| now > until || !is_open(group));
        for group in old.map(|(&group, _)| group).collect::<Vec<_>>() {
            let download = self.interrupted.remove(&group);
            self.jobs
                .extend(download.map(|(download, _)| download.discard()));
        }
    }

    /// Returns the groups of the running transfers whose headers have arrived.
    pub(super) fn groups(&self) -> Vec<GroupId> {
        self.describe().map(|it| GroupId(it.group)).collect()
    }

    pub(super) fn describe(&self) -> impl Iterator<Item = SnapshotTransfer> {
        self.transfers.values().filter_map(|transfer| {
            let identity = transfer.identity?;
            Some(SnapshotTransfer {
                group: identity.group.0,
                replica: identity.from.0,
                is_sending: false,
                done_bytes: transfer.received,
                size_bytes: identity.size,
            })
        })
    }
}

impl IncomingTransfer {
    /// Returns whether a job has taken the download to write to its file.
    const fn is_writing(&self) -> bool {
        self.identity.is_some() && self.download.is_none()
    }

    /// Removes the received content of the snapshot from `buffer`, and returns it for the next job
    /// that writes the file. Also returns the checksum if the snapshot ends with this content.
    /// Takes nothing while a job is still writing.
    fn take_content(&self, buffer: &mut BytesMut) -> Result<(Vec<Bytes>, Option<u32>), Malformed> {
        match self.download.as_ref().map(|it| it.identity) {
            None => Ok((Vec::new(), None)),
            Some(identity) if identity.stream.is_some() => take_chunks(buffer),
            Some(identity) => {
                let rest = identity.size - self.received;
                let content = buffer.split_to(rest.min(buffer.len() as u64) as usize);
                let is_last = content.len() as u64 == rest && buffer.len() >= 4;
                Ok((vec![content.freeze()], is_last.then(|| buffer.get_u32_le())))
            }
        }
    }

    /// Takes the id of the last group that was split off from the `data` field of the
    /// `InstallSnapshot` message. `None` if the sender has set none.
    fn take_last_child(&mut self) -> Option<GroupId> {
        let (_, message) = self.message.as_mut()?;
        let Body::InstallSnapshot(snapshot) = &mut message.body else {
            return None;
        };
        std::mem::take(&mut snapshot.data)
            .try_get_u64_le()
            .ok()
            .map(GroupId)
    }

    /// Reads the message and the size with which a transfer begins. Returns `None` if they have not
    /// arrived completely.
    fn read_header(
        &mut self,
        buffer: &mut BytesMut,
    ) -> Result<Option<SnapshotIdentity>, Malformed> {
        if self.message.is_none() {
            let Some(frame) = read_frame(buffer, MAX_HELLO_BYTES)? else {
                return Ok(None);
            };
            let frame = Frame::decode_from(frame, self.from)
                .inspect_err(|_| report_undecodable("snapshot", Some(self.from)));
            if let Frame::Message(group, message) = frame? {
                self.message = Some((group, message));
            }
        }
        let (group, message) = self.message.as_ref().ok_or(Malformed)?;
        let id = snapshot_id(message).ok_or(Malformed)?;
        let (group, from) = (*group, self.from);
        let mut rest = &buffer[..];
        let (size, stream) = match (rest.try_get_u64_le(), rest.try_get_u64_le()) {
            (Ok(UNKNOWN_SIZE), Ok(stream)) => (0, Some(stream)),
            (Ok(UNKNOWN_SIZE) | Err(_), _) => return Ok(None),
            (Ok(size), _) => (size, None),
        };
        buffer.advance(if stream.is_some() { 16 } else { 8 });
        Ok(Some(SnapshotIdentity {
            group,
            id,
            from,
            size,
            stream,
        }))
    }
}

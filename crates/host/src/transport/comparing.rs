//! The log entries that this host sends to a host that recovers the cluster.
//!
//! The other host first reports where each of its logs ends. Jobs then read the entries that it
//! lacks, one message at a time.

use std::iter;
use std::time::Duration;

use almadia::{Body, Message, NodeId, StorageError};
use bytes::BytesMut;

use super::connections::Connections;
use super::net::Link;
use super::wire::{Frame, MAX_FRAME_BYTES, read_frame, report_undecodable, write_frame};
use super::{TransferJobResult, TransportJob, job};
use crate::files::AnyFiles;
use crate::log::{GroupId, GroupLog};
use crate::membership::HostId;
use crate::small::SortedMap;
use crate::storage::{LogExtent, is_placed, later_entries, reaches};
use crate::tuning::TRANSFER_PROGRESS_TIMEOUT;

type FrameSource = Box<dyn Iterator<Item = Result<Frame, StorageError>> + Send>;

pub(super) struct ComparisonStep {
    link: Link,
    rest: FrameSource,
    next: Option<Result<Frame, StorageError>>,
}

/// Returns a job that reads the next message.
fn read_next(link: Link, mut rest: FrameSource) -> TransportJob {
    job(move || {
        let next = rest.next();
        let step = ComparisonStep { link, rest, next };
        Some(TransferJobResult::Compared(step))
    })
}

enum ComparisonStage {
    AwaitsExtents { from: NodeId, to: NodeId },
    Reading,
    Sending(FrameSource),
    SendingEnd,
}

pub(super) struct Comparing {
    log: GroupLog<AnyFiles>,
    /// The stage of each link, and the time of its last progress.
    links: SortedMap<Link, (ComparisonStage, Duration)>,
    pub(super) jobs: Vec<TransportJob>,
}

impl Comparing {
    pub(super) const fn new(log: GroupLog<AnyFiles>) -> Self {
        Self {
            log,
            links: SortedMap::new(),
            jobs: Vec::new(),
        }
    }

    /// Registers a link after its handshake. `from` is this host and `to` is the caller, as in the
    /// messages that will be sent.
    pub(super) fn opened(&mut self, link: Link, from: NodeId, to: NodeId, now: Duration) {
        self.links
            .insert(link, (ComparisonStage::AwaitsExtents { from, to }, now));
    }

    /// Reads the request, which says where each log of the caller ends, and starts to read the
    /// missing entries. Closes the link on any further bytes.
    pub(super) fn received(&mut self, link: Link, connections: &mut Connections) {
        let (Some((stage, _)), Some(buffer)) =
            (self.links.get_mut(&link), connections.buffer(link))
        else {
            return;
        };
        let ComparisonStage::AwaitsExtents { from, to } = *stage else {
            return connections.close(link);
        };
        let others = match read_frame(buffer, MAX_FRAME_BYTES) {
            Ok(None) => return,
            Ok(Some(json)) => serde_json::from_slice::<Vec<LogExtent>>(&json).ok(),
            Err(_) => None,
        };
        let Some(others) = others else {
            report_undecodable("request", Some(HostId::of_member(to)));
            return connections.close(link);
        };
        *stage = ComparisonStage::Reading;
        let log = self.log.clone();
        let frames = iter::once_with(move || frames(log, others, from, to)).flatten();
        self.jobs.push(read_next(link, Box::new(frames)));
    }

    /// Sends the message that a job has read, or an empty frame after the last one. Closes the link
    /// if the log cannot be read.
    pub(super) fn was_read(&mut self, compared: ComparisonStep, connections: &mut Connections) {
        let ComparisonStep { link, rest, next } = compared;
        let Some(state) = self.links.get_mut(&link) else {
            return;
        };
        let mut bytes = BytesMut::new();
        let stage = match next {
            Some(Ok(frame)) => {
                frame.encode(&mut bytes);
                ComparisonStage::Sending(rest)
            }
            Some(Err(_)) => return connections.close(link),
            None => {
                write_frame(&mut bytes, |_| {});
                ComparisonStage::SendingEnd
            }
        };
        *state = (stage, connections.now);
        // Reading continues in `sent`, so a slow receiver keeps only one message in memory.
        connections.send_watched(link, bytes.freeze());
    }

    /// Reads the next message once the previous one is sent, or closes the link after the final
    /// frame.
    pub(super) fn sent(&mut self, link: Link, connections: &mut Connections) {
        let Some((stage, _)) = self.links.get_mut(&link) else {
            return;
        };
        match std::mem::replace(stage, ComparisonStage::Reading) {
            ComparisonStage::Sending(rest) => self.jobs.push(read_next(link, rest)),
            ComparisonStage::SendingEnd => connections.close(link),
            other @ (ComparisonStage::AwaitsExtents { .. } | ComparisonStage::Reading) => {
                *stage = other
            }
        }
    }

    pub(super) fn ended(&mut self, link: Link) {
        self.links.remove(&link);
    }

    /// Closes the links that have made no progress for `TRANSFER_PROGRESS_TIMEOUT`.
    pub(super) fn tick(&self, connections: &mut Connections) {
        for (&link, &(_, progressed)) in &self.links {
            if connections.now - progressed > TRANSFER_PROGRESS_TIMEOUT {
                connections.close(link);
            }
        }
    }
}

/// Returns the messages that bring all logs of another host up to date. `others` describes these
/// logs.
fn frames(
    log: GroupLog<AnyFiles>,
    others: Vec<LogExtent>,
    from: NodeId,
    to: NodeId,
) -> FrameSource {
    let mut owns = match reaches(&log) {
        Ok(owns) => owns,
        Err(error) => return Box::new(iter::once(Err(error))),
    };
    let mut others: SortedMap<u64, LogExtent> =
        others.into_iter().map(|it| (it.group, it)).collect();
    // Only the catalog gives a host a replica of a placed group.
    owns.retain(|it| others.contains_key(&it.group) || !is_placed(&log.other(GroupId(it.group))));
    Box::new(owns.into_iter().flat_map(move |own| {
        // The other host may not know all groups.
        let other = others.remove(&own.group);
        let other = other.unwrap_or_else(|| LogExtent::nothing(own.group));
        let group = GroupId(own.group);
        let term = own.last().term;
        later_entries(&log.other(group), &own, &other).map(move |later| {
            let body = Body::AppendEntries(later?);
            let message = Message {
                from,
                to,
                term,
                body,
            };
            Ok(Frame::Message(group, message))
        })
    }))
}

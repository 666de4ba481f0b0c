//! The transfers whose bytes come from a [stream](crate::transport::streams).
//!
//! A job first captures the state, which yields its position and a reader. After
//! `SendError::NoStream`, the next attempt uses a file.

use std::io;

use almadia::Body;
use bytes::BufMut;

use super::{SendError, SendStage, Sending, Transferred};
use crate::transport::connections::Connections;
use crate::transport::net::Link;
use crate::transport::streams::{Produced, StreamId, UNKNOWN_SIZE};

fn no_stream(reason: &str) -> SendError {
    SendError::NoStream(io::Error::other(reason))
}

const HANGS: &str = "the reader of the state machine stands still";

impl Sending {
    /// Begins a transfer whose receiver has accepted the link. Fails it if the reader hangs.
    pub(super) fn begin_stream(&mut self, id: StreamId, connections: &mut Connections) {
        if self.streams.hangs(id) {
            // Each further job would take another thread.
            self.fail_stream(id, no_stream(HANGS), connections);
        } else {
            self.continue_streams(connections);
        }
    }

    /// Closes a stream, and ends its transfer. The next attempt begins at the first byte.
    pub(super) fn fail_stream(
        &mut self,
        id: StreamId,
        error: SendError,
        connections: &mut Connections,
    ) {
        let offer = self.offers().find(|it| it.stream == Some(id));
        let outcome = offer.map(|it| Transferred {
            key: it.key,
            to: it.message.to,
            result: Err(error),
        });
        self.outcomes.extend(outcome);
        self.cancel(|it| it.stream == Some(id), connections);
        self.streams.close(id);
    }

    /// Takes the captured state or the chunk that a job has produced, and sends it. Fails the
    /// transfer after an error, or if the state is too old.
    pub(in crate::transport) fn was_produced(
        &mut self,
        produced: Produced,
        connections: &mut Connections,
    ) {
        match self.streams.produced(produced) {
            Some((_, Ok(true))) => self.continue_streams(connections),
            Some((id, Ok(false))) => self.fail_stream(id, SendError::Connection, connections),
            Some((id, Err(error))) => self.fail_stream(id, SendError::NoStream(error), connections),
            None => {}
        }
    }

    /// Sends what the streams have produced, as far as the links and the rate limit allow.
    pub(super) fn continue_streams(&mut self, connections: &mut Connections) {
        let streamed = self
            .transfers
            .iter()
            .filter_map(|(&link, it)| Some((link, it.offer.stream?)));
        let mut active = Vec::from_iter(streamed);
        while !active.is_empty() {
            // All transfers get the same share.
            let has_allowance = self.allowance > 0;
            active.retain(|&(link, id)| {
                self.send_next(link, id, has_allowance, connections)
                    .is_some()
            });
        }
    }

    /// Sends the header of a stream once its state is captured, or else its next chunk. Returns
    /// `None` if no chunk can be sent now. `has_allowance` says whether the rate limit allows one.
    fn send_next(
        &mut self,
        link: Link,
        id: StreamId,
        has_allowance: bool,
        connections: &mut Connections,
    ) -> Option<()> {
        let transfer = self.transfers.get_mut(&link)?;
        if transfer.stage == SendStage::Capturing {
            // Until the state is captured, `head` starts that job and returns `None`. The real
            // position then replaces the placeholder.
            let head = self.streams.head(id)?;
            let offer = &mut transfer.offer;
            offer.message.body = Body::InstallSnapshot(Box::new(head.snapshot.clone()));
            offer.last_child = head.last_child;
            let mut header = offer.header(UNKNOWN_SIZE);
            header.put_u64_le(id.0);
            connections.send(link, header.freeze());
            transfer.stage = SendStage::AwaitsOffset;
            transfer.restart_timeout(connections.now);
        }
        let has_room = has_allowance
            && transfer.has_credit()
            && connections.unsent_bytes(link) <= self.chunk_bytes;
        if transfer.stage != SendStage::Content || !has_room {
            return None;
        }
        let chunk = self.streams.next_chunk(id)?;
        self.allowance -= chunk.content_bytes as i64;
        transfer.done_bytes += chunk.content_bytes;
        let is_last = chunk.content_bytes == 0;
        transfer.send(link, chunk.bytes, is_last, connections);
        Some(())
    }

    /// Closes the streams that have long been unused, and fails the transfers whose readers hang.
    pub(super) fn tick_streams(&mut self, connections: &mut Connections) {
        let wanted = self.offers().filter_map(|it| it.stream).collect();
        self.streams.tick(connections.now, &wanted);
        for id in wanted {
            if self.streams.hangs(id) {
                self.fail_stream(id, no_stream(HANGS), connections);
            }
        }
    }
}

//! The requests of a recovery or a backup. The reply uses the same link, so the caller needs no
//! listener.
//!
//! The caller sends one frame. The other host sends empty frames while it works, and then one frame
//! with its reply.

use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};

use super::connections::Connections;
use super::net::Link;
use super::wire::{MAX_FRAME_BYTES, Purpose, read_frame, report_undecodable, write_frame};
use super::{Role, Transport, TransportEvent};
use crate::membership::{HostId, Member, Members};
use crate::tuning::SPARE_LINK_TIME;
use crate::tuning::{CONFIRM_INTERVAL, REPLY_TIMEOUT};

/// One end of the link of a request.
pub(super) struct RequestStream {
    /// The request, until it is sent.
    request: Option<Bytes>,
    /// Whether this host is working on the reply.
    is_working: bool,
    /// Whether the link stays open after the reply.
    is_reused: bool,
    /// Whether it has had its reply, and waits for a further request.
    pub(super) is_spare: bool,
    /// The time of the last bytes. `None` during the handshake, which has its own limit.
    progressed: Option<Duration>,
}

fn frame(content: &[u8]) -> Bytes {
    let mut bytes = BytesMut::new();
    write_frame(&mut bytes, |out| out.put_slice(content));
    bytes.freeze()
}

impl RequestStream {
    /// Returns the state of the answering end while it waits for a request.
    pub(super) const fn accepted(now: Duration) -> Self {
        Self {
            request: None,
            is_working: false,
            is_reused: false,
            is_spare: false,
            progressed: Some(now),
        }
    }

    /// Sends an empty frame as a keepalive while this host works on the reply. Closes the link
    /// after a timeout, or if it has been unused for too long.
    pub(super) fn tick(&mut self, link: Link, connections: &mut Connections) {
        let silence = self
            .progressed
            .map_or(Duration::ZERO, |it| connections.now - it);
        if self.is_working && silence >= CONFIRM_INTERVAL {
            self.progressed = Some(connections.now);
            connections.send(link, frame(&[]));
        } else if silence > connections.extended(REPLY_TIMEOUT)
            || self.is_spare && silence > SPARE_LINK_TIME
        {
            connections.close(link);
        }
    }

    /// Restarts the timeout of the link.
    pub(super) const fn progress(&mut self, now: Duration) {
        self.progressed = Some(now);
    }
}

impl Transport {
    /// Sends a request to a host. One [`TransportEvent::Replied`] with the returned link follows.
    /// `member` has the address of a host that this one may not know.
    pub(crate) fn ask(&mut self, to: HostId, member: Option<Member>, request: &[u8]) -> Link {
        let known = member.map(|it| (to, it)).into_iter().collect();
        self.learn(&Members {
            known,
            ..Members::default()
        });
        let exchange = RequestStream {
            request: Some(frame(request)),
            is_working: false,
            is_reused: false,
            is_spare: false,
            progressed: None,
        };
        // `send_request` continues after the handshake.
        self.dial(to, Purpose::Compare, Role::Asking(to, exchange))
    }

    /// Like `ask`, but reuses an idle link of an earlier `ask_again` if there is one, and keeps the
    /// link open after the reply. Only a handshake checks whether a recovery has excluded a host,
    /// so the request must change no stored data.
    pub(crate) fn ask_again(&mut self, to: HostId, request: &[u8]) -> Link {
        let spare = self
            .roles
            .iter()
            .find(|(_, role)| matches!(role, Role::Asking(host, it) if *host == to && it.is_spare));
        let link = spare
            .map(|(&link, _)| link)
            .unwrap_or_else(|| self.ask(to, None, request));
        if let Some(Role::Asking(_, exchange)) = self.roles.get_mut(&link) {
            exchange.is_reused = true;
            if std::mem::take(&mut exchange.is_spare) {
                exchange.progress(self.connections.now);
                self.connections.send(link, frame(request));
            }
        }
        link
    }

    /// Answers a [`TransportEvent::Asked`]. The caller then closes the link, or sends its next
    /// request.
    pub(crate) fn reply(&mut self, link: Link, reply: &[u8]) {
        if let Some(Role::Asked(exchange)) = self.roles.get_mut(&link) {
            *exchange = RequestStream::accepted(self.connections.now);
            self.connections.send(link, frame(reply));
        }
    }

    /// Sends the waiting request after the handshake.
    pub(super) fn send_request(&mut self, link: Link) {
        if let Some(Role::Asking(_, exchange)) = self.roles.get_mut(&link) {
            exchange.progress(self.connections.now);
            let request = exchange.request.take().unwrap_or_default();
            self.connections.send(link, request);
        }
    }

    fn end_request(&mut self, link: Link, reply: Bytes) {
        // Without its role, the end of the link does not cause a second `Replied`.
        self.roles.remove(&link);
        self.connections.close(link);
        self.events
            .push_back(TransportEvent::Replied(link, Some(reply)));
    }

    /// Reads the frames on the link of a request, at either end, and reports each request or reply.
    /// Empty frames are keepalives.
    pub(super) fn receive_exchange(&mut self, link: Link) {
        let now = self.connections.now;
        while let Some((buffer, role)) =
            self.connections.buffer(link).zip(self.roles.get_mut(&link))
        {
            let is_caller = matches!(role, Role::Asking(..));
            let (Role::Asking(_, exchange) | Role::Asked(exchange)) = role else {
                return;
            };
            exchange.progress(now);
            match read_frame(buffer, MAX_FRAME_BYTES) {
                Ok(None) => return,
                Ok(Some(content)) if content.is_empty() => {}
                Ok(Some(reply)) if exchange.is_reused => {
                    exchange.is_spare = true;
                    self.events
                        .push_back(TransportEvent::Replied(link, Some(reply)));
                }
                Ok(Some(reply)) if is_caller => self.end_request(link, reply),
                Ok(Some(request)) => {
                    exchange.is_working = true;
                    self.events.push_back(TransportEvent::Asked(link, request));
                }
                Err(_) => {
                    report_undecodable("frame", None);
                    self.connections.close(link);
                }
            }
        }
    }
}

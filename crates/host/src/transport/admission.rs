//! The links that other hosts open.
//!
//! Decides which hosts may connect: those of this cluster, unless their directory is an old copy.
//! Receives their frames.

use std::time::Duration;

use almadia::{Body, LogIndex};
use bytes::Bytes;

use super::asking::RequestStream;
use super::channel::Channel;
use super::connections::Connections;
use super::dialing::News;
use super::net::Link;
use super::wire::{
    Frame, Hello, HelloAnswer, MAX_FRAME_BYTES, Purpose, VERSION, read_frame, report_undecodable,
};
use super::{Role, Transport, TransportEvent};
use crate::event_log::LogLine;
use crate::membership::{ClusterId, HostId, Member, Start, Verdict};
use crate::tuning::{CONFIRM_INTERVAL, INBOUND_SILENCE_TIMEOUT, MAX_CALLERS, SILENCE_TIMEOUT};

/// A link on which another host sends frames.
pub(super) struct Inbound {
    pub(super) from: HostId,
    pub(super) start: Start,
    /// Whether bytes have arrived since the last acknowledgement.
    has_news: bool,
    /// The number of ack requests without a receipt, and whether they have waited for the disk.
    pub(super) ack_requests: usize,
    pub(super) has_waited: bool,
    /// The times of the last bytes, and of the last confirmation.
    pub(super) received: Duration,
    confirmed: Duration,
}

impl Inbound {
    /// Acknowledges received bytes periodically, and closes the link if it is silent for too long.
    /// `is_at_limit` means that the limit of connections was hit. The timeout is then shorter, so
    /// that the dead links of restarted hosts make room.
    pub(super) fn tick(&mut self, link: Link, is_at_limit: bool, connections: &mut Connections) {
        let now = connections.now;
        if self.has_news && now - self.confirmed >= CONFIRM_INTERVAL {
            self.confirmed = now;
            self.has_news = false;
            connections.send(link, Bytes::from_static(&[0]));
        }
        let limit = if is_at_limit {
            SILENCE_TIMEOUT
        } else {
            INBOUND_SILENCE_TIMEOUT
        };
        if now - self.received > limit {
            connections.close(link);
        }
    }
}

impl Transport {
    /// Answers the handshake of another host. After a welcome, records the address of the caller
    /// and assigns the link to the part that serves its purpose. After any other answer, closes the
    /// link.
    pub(super) fn admit(&mut self, link: Link, hello: &Hello) {
        let answer = self.answer(hello);
        if !matches!(answer, HelloAnswer::WelcomeWith(_)) || hello.from == HostId::NONE {
            return self.turn_away(link, hello, &answer);
        }
        self.connections.answer(link, &answer);
        let from = hello.from;
        let now = self.connections.now;
        let peer = self.peers.entry(from).or_default();
        if hello.address.is_some() {
            peer.address.clone_from(&hello.address);
            peer.announced.clone_from(&hello.address);
        }
        // The caller runs, so the channels to it may connect again without their backoff.
        peer.channels.iter_mut().for_each(Channel::skip_backoff);
        let role = match hello.purpose {
            Purpose::Greet | Purpose::Frames(..) => Role::Inbound(Inbound {
                from,
                start: hello.start,
                has_news: false,
                ack_requests: 0,
                has_waited: false,
                received: now,
                confirmed: now,
            }),
            Purpose::Snapshot(..) => {
                self.receiving.opened(link, from, &mut self.connections);
                Role::Receiving
            }
            Purpose::Compare(..) => Role::Asked(RequestStream::accepted(now)),
        };
        self.connections.set_peer(link, from);
        self.roles.insert(link, role);
    }

    /// Refuses a caller whose certificate names neither the address that it announces, nor a known
    /// address of its host, nor a listed one. An anonymous request for a greeting needs no name.
    pub(super) fn certificate_refusal(&self, link: Link, hello: &Hello) -> Option<HelloAnswer> {
        let certificate = self.connections.certificate(link)?;
        let is_anonymous = hello.purpose == Purpose::Greet
            && hello.from == HostId::NONE
            && hello.cluster.is_none()
            && hello.address.is_none();
        let peer = self.peers.get(&hello.from).into_iter();
        let known = peer.flat_map(|it| it.address.iter().chain(&it.announced));
        let mut addresses = hello
            .address
            .iter()
            .chain(known)
            .chain(&self.greeting.listed);
        (!is_anonymous && !addresses.any(|it| certificate.0(it))).then(|| {
            let address = hello.address.as_deref().unwrap_or("which is unknown");
            HelloAnswer::Refused(format!(
                "the certificate of the caller is not valid for its address, {address}. \
                 Set its `advertise` to a name in its certificate, or give it a certificate for that address"
            ))
        })
    }

    /// Sends the last answer on a link, and closes it.
    pub(super) fn turn_away(&mut self, link: Link, hello: &Hello, answer: &HelloAnswer) {
        self.connections.answer(link, answer);
        self.log_refusal(hello, answer);
        self.connections.close(link);
    }

    /// Logs an answer that turns a caller away. The caller tries again several times in a second,
    /// so the event log has to limit the rate.
    fn log_refusal(&self, hello: &Hello, answer: &HelloAnswer) {
        let reason = match answer {
            HelloAnswer::Refused(reason) => reason,
            HelloAnswer::Outdated => {
                "it uses an old copy of its directory or the copy of a running host, or a recovery has excluded it. Give it its current directory, or a new one"
            }
            HelloAnswer::Greeting(_)
            | HelloAnswer::Welcome
            | HelloAnswer::WelcomeWith(_)
            | HelloAnswer::Other => return,
        };
        let name = hello.name.as_deref().unwrap_or("a host");
        let address = hello.address.as_deref().unwrap_or("an unknown address");
        self.event_log.record_with(
            LogLine::warn("this host refuses another one"),
            &format_args!("{name} at {address}: {reason}"),
        );
    }

    /// Decides the answer to a handshake. Checks the release, the fences of recoveries, the
    /// cluster, and whether the caller runs on an old copy of its directory. Records the start and
    /// the features of an admitted caller.
    fn answer(&mut self, hello: &Hello) -> HelloAnswer {
        if hello.version != VERSION {
            return HelloAnswer::Refused(format!(
                "this host uses version {VERSION} of the protocol, but the other host uses version {}; install the same release on both",
                hello.version
            ));
        }
        if let Some(cluster) = hello.cluster.filter(|&it| Some(it) != self.cluster) {
            self.note_foreign_host(hello, cluster);
        }
        if let Some(refusal) = HelloAnswer::of_release(hello.features) {
            // A host that looks for clusters before its start announces no features. It gets the
            // greeting, but does not become a candidate.
            return match hello.purpose {
                Purpose::Greet => HelloAnswer::Greeting(self.greeting.clone()),
                Purpose::Frames(..) | Purpose::Snapshot(..) | Purpose::Compare(..) => refusal,
            };
        }
        if hello.cluster.is_some() && hello.cluster == self.cluster {
            let refusal = self.check_fences(hello);
            if let Some(refusal) = refusal.or_else(|| self.peer_settings.refusal(hello)) {
                return refusal;
            }
        }
        let (Purpose::Frames(cluster, to)
        | Purpose::Snapshot(cluster, to)
        | Purpose::Compare(cluster, to)) = hello.purpose
        else {
            self.was_greeted(hello);
            return HelloAnswer::Greeting(self.greeting.clone());
        };
        if let Some(refusal) = self.refusal(cluster, to) {
            return refusal;
        }
        // Two hosts that both wait to join have nothing to exchange, and must stay without a
        // history until they learn the fence of the cluster.
        if self.are_both_new(hello) {
            return HelloAnswer::Other;
        }
        let verdict = self.starts.admit(hello.from, hello.start);
        if verdict == Verdict::Outdated {
            return HelloAnswer::Outdated;
        }
        if verdict == Verdict::New {
            self.events.push_back(TransportEvent::OthersChanged);
        }
        self.note_features(hello);
        HelloAnswer::WelcomeWith(hello.features.shared_with(self.own_features))
    }

    /// Remembers a caller from another cluster, for the status and the bootstrap. The number of
    /// such addresses is limited.
    fn note_foreign_host(&mut self, hello: &Hello, cluster: ClusterId) {
        planted!(StrangersIgnored => return);
        let address = hello.address.as_deref().unwrap_or("an unknown address");
        if self.foreign_hosts.len() < MAX_CALLERS || self.foreign_hosts.contains_key(address) {
            self.foreign_hosts
                .insert(address.to_owned(), (cluster, self.connections.now));
        }
    }

    /// Returns the addresses of the hosts that have recently called this one, and belong to another
    /// cluster than it has or plans.
    pub(crate) fn foreign_hosts(&self) -> impl Iterator<Item = (&String, ClusterId)> {
        let own = self.identity().plan.as_ref().map(|it| it.cluster);
        let all = self
            .foreign_hosts
            .iter()
            .map(|(address, &(cluster, _))| (address, cluster));
        all.filter(move |&(_, cluster)| Some(cluster) != own)
    }

    /// Records the features and the settings of a caller. The features that it reports about third
    /// hosts only fill gaps.
    fn note_features(&mut self, hello: &Hello) {
        // The network can deliver a greeting of an earlier run late, and that run may have had
        // another release.
        if self.starts.is_outdated(hello.from, hello.start) {
            return;
        }
        let known_timeout = self.peer_settings.other_election_millis(hello.from);
        self.peer_settings.note(hello);
        let timeout = self.peer_settings.other_election_millis(hello.from);
        if let Some(millis) = timeout.filter(|_| timeout != known_timeout) {
            let name = hello.name.as_ref().or(hello.address.as_ref());
            self.event_log.record_with(
                LogLine::warn("another host has a different `election_timeout`"),
                &format_args!("{} has {millis} ms", name.map_or("it", String::as_str)),
            );
        }
        let count = self.features.len();
        for &(id, features) in &hello.others {
            self.features.entry(id).or_insert(features);
        }
        let old = self.features.insert(hello.from, hello.features);
        if old != Some(hello.features) || self.features.len() > count {
            self.events.push_back(TransportEvent::OthersChanged);
        }
    }

    /// Learns from a caller that asks for the greeting. During the bootstrap, it can be a host to
    /// greet in turn. Later, a greeting from the same cluster is a request to become a member.
    pub(super) fn was_greeted(&mut self, hello: &Hello) {
        let Some(address) = &hello.address else {
            return;
        };
        // A first member may fail before it sends any frames.
        if self.cluster.is_none() && self.greeting.listed.contains(address) {
            self.note_features(hello);
        }
        if self.cluster.is_none() {
            let callers = self.callers.as_mut().filter(|it| it.len() < MAX_CALLERS);
            callers.map(|callers| callers.insert(address.clone()));
            if self.greeting.listed.contains(address) {
                self.call_for(News::Theirs, address.clone());
            }
        } else if hello.cluster == self.cluster {
            // A new member may fail as soon as the leader has added it.
            self.note_features(hello);
            let name = hello.name.as_ref().unwrap_or(address).clone();
            let address = address.clone();
            let candidate = TransportEvent::Candidate(hello.from, Member { name, address });
            self.events.push_back(candidate);
            if let Some(peer) = hello.from.non_zero().and_then(|id| self.peers.get_mut(&id)) {
                peer.channels.iter_mut().for_each(Channel::skip_backoff);
            }
        }
    }

    /// Returns the refusal for a caller that wants to reach the host `to` of a cluster, or `None`
    /// if this is that host.
    fn refusal(&self, ClusterId(cluster): ClusterId, to: HostId) -> Option<HelloAnswer> {
        let Some(ClusterId(own)) = self.cluster else {
            return Some(HelloAnswer::Other);
        };
        if own != cluster {
            return Some(HelloAnswer::Refused(format!(
                "this host belongs to cluster {own}, but the other host belongs to cluster {cluster}; correct the addresses"
            )));
        }
        (self.identity().replica != to).then_some(HelloAnswer::Other)
    }

    /// Decodes the complete frames of an incoming link, and queues them for the engine. Closes the
    /// link on a malformed frame. Drops the frames of a peer that this host cannot reach properly,
    /// so that the peer counts as silent.
    pub(super) fn receive_frames(&mut self, link: Link) {
        let now = self.connections.now;
        let is_blocked =
            matches!(self.roles.get(&link), Some(Role::Inbound(it)) if self.is_blocked(it.from));
        let (Some(Role::Inbound(inbound)), Some(buffer)) =
            (self.roles.get_mut(&link), self.connections.buffer(link))
        else {
            return;
        };
        inbound.received = now;
        inbound.has_news = true;
        let from = inbound.from;
        if !self.starts.is_last(from, inbound.start) {
            // The host was started again, perhaps with another copy of its directory.
            return self.connections.close(link);
        }
        let peer = self.peers.entry(from).or_default();
        peer.heard = now;
        while let Some(content) = read_frame(buffer, MAX_FRAME_BYTES).transpose() {
            let frame = content.and_then(|content| Frame::decode_from(content, from));
            let Ok(mut frame) = frame else {
                report_undecodable("frame", Some(from));
                return self.connections.close(link);
            };
            if matches!(frame, Frame::AckRequest) {
                // `send_receipts` answers later, when the disk has room.
                if inbound.ack_requests == 0 {
                    self.unanswered_links.push(link);
                }
                inbound.ack_requests += 1;
                continue;
            }
            if let Frame::Alive(keepalive) = frame {
                // If the peer later starts with a lower last write, its directory is an old copy.
                self.starts.reported(from, keepalive.last_write);
            }
            // Until the peer has accepted a connection from this process, this host itself may be
            // an old copy.
            let may_be_old_copy = !peer.has_admitted;
            planted!(OldCopyApplies => let may_be_old_copy = false);
            if may_be_old_copy {
                clear_commit_index(&mut frame);
            }
            if !is_blocked && peer.one_way.problem.is_none() {
                self.events.push_back(TransportEvent::Frame(from, frame));
            }
        }
    }
}

/// Removes the commit index from a heartbeat. The leader relies on what an earlier process has
/// acknowledged. If the directory is an old copy, the log can contain other entries up to this
/// index, and the host would apply them.
fn clear_commit_index(frame: &mut Frame) {
    if let Frame::Message(_, message) = frame {
        if let Body::Heartbeat(heartbeat) = &mut message.body {
            heartbeat.leader_commit = LogIndex::ZERO;
        }
    }
}

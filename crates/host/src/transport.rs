//! The connections to other hosts, as a sans-I/O state machine: frames and network events go in,
//! and network actions and jobs come out.
//!
//! All groups share the connections. A [`Link`] is one connection with one [`Purpose`], and keeps
//! its id while it tries several addresses. A host sends frames only on links that it has dialed.
//! It has two of them for each peer, the control channel and the data channel, so that heartbeats
//! and votes never wait behind entries. Each snapshot and each request with a reply gets a link of
//! its own.
//!
//! The transport may drop frames, because Raft and the callers' hosts retry. But a loss changes the
//! [epoch](Transport::epoch), so that even sleeping groups notice it.
//!
//! **Invariant:** the engine gets frames only from a host that has passed the handshake. That host
//! belongs to this cluster, no known recovery has fenced it, and its directory is not known to be
//! an old copy.
//!
//! The way of a frame:
//!
//! 1. [`Transport::send`] encodes the frame into a `Channel` (`channel`, `wire`).
//! 2. [`Transport::actions`] passes the bytes to the link. Without one, it first dials the peer and
//!    sends a `Hello` (`dialing`, `connections`, `names`).
//! 3. On the peer, [`Transport::handle`] buffers the bytes. `Transport::answer` admits the link or
//!    refuses it (`succession`, `admission`, `fencing`, `peer_settings`).
//! 4. `Transport::receive_frames` decodes the frame, and [`Transport::next_event`] returns it to
//!    the engine.
//! 5. The peer acknowledges bytes periodically, and the sender replaces a link on which this stops.
//!    The peer also answers each ack request with a receipt, which frees a part of the sender's
//!    `Budget` (`receipts`).
//!
//! A half-working peer does more harm than a dead one, because its keepalives prevent elections and
//! repairs. So the transport makes it look silent if only small packets reach it (`paths`), or if
//! it accepts no connections (`one_way`).
//!
//! The other links carry snapshots (`transfers`, `sending`, `streams`, `receiving`), the requests
//! of recoveries and backups (`asking`), and greetings before the start (`discovery`). `traffic`
//! records the metrics.

mod admission;
mod asking;
mod channel;
mod connections;
mod dialing;
mod discovery;
mod fencing;
mod names;
pub(crate) mod net;
mod one_way;
mod paths;
mod peer_settings;
mod receipts;
mod receiving;
mod sending;
mod streams;
mod succession;
#[cfg(test)]
mod tests;
mod traffic;
mod transfers;
pub(crate) mod wire;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;
use std::time::Instant;

use almadia::NodeId;
use bytes::Bytes;

use self::admission::Inbound;
use self::asking::RequestStream;
use self::channel::{Channel, ChannelKind};
use self::connections::{Connections, LinkEvent};
use self::one_way::OneWay;
use self::paths::PathTest;
use self::peer_settings::KnownSettings;
use self::receiving::{Appended, Receiving};
use self::sending::{FileChunk, Sending};
use self::streams::Produced;
use self::succession::StartProbe;
use self::traffic::Measurements;
use self::wire::Purpose;
use crate::event_log::HostEventLog;
use crate::flow::Budget;
use crate::jobs::TypedJob;
use crate::log::GroupId;
use crate::membership::{
    ClusterId, Features, Greeting, HostFence, HostId, Identity, Member, Members, ReplicaId, Start,
    Starts, is_unusable, known_host,
};
use crate::settings::Settings;
use crate::small::SortedMap;
use crate::status::problem::Problem;
use crate::storage::HostDirectory;
use crate::tuning::{FOREIGN_HOST_TIME, MAX_CHUNK_BYTES, PROBLEM_TIME, RELOAD_INTERVAL};

pub(crate) use self::discovery::Discovery;
pub(crate) use self::net::{ConnectionId, Link, NetAction, NetEvent, PeerCertificate};
pub(crate) use self::receiving::{Accepts, Announcement};
pub(crate) use self::sending::{SendError, Transferred};
pub(crate) use self::streams::StreamHead;
pub(crate) use self::wire::{
    Frame, Keepalive, MAX_FRAME_BYTES, SleepPoint, SleepSignal, in_parts, report_undecodable,
};

/// Something that the engine has to process.
pub(crate) enum TransportEvent {
    Frame(HostId, Frame),
    /// The host at this address has answered with its greeting.
    Greeted(String, Box<Greeting>),
    /// This replica is running, and asks to be a member of the cluster.
    Candidate(HostId, Member),
    /// [`Transport::starts`] or [`Transport::features`] have changed, and must be stored.
    OthersChanged,
    /// The directory of this host is an old copy, or a recovery has excluded it.
    Outdated,
    /// A peer has admitted this start for the first time.
    Admitted,
    /// Entries or commands for this host were lost.
    Unreachable(HostId),
    /// Entries and commands reach this host again.
    Reachable(HostId),
    /// Only small packets reach that host, so this one treats it as silent.
    Blocked(HostId),
    SnapshotSent(Transferred),
    /// A stream no longer uses the state machine of this group.
    StreamDropped(GroupId),
    /// The disk has not taken a snapshot of this group.
    SnapshotRefused(GroupId),
    /// This host has taken over the [fence](Transport::fence) of another one, and must store it.
    Fenced,
    /// Another host waits for a [reply](Transport::reply) to this request.
    Asked(Link, Bytes),
    /// The reply to [`Transport::ask`], or `None` if the link has ended without one.
    Replied(Link, Option<Bytes>),
}

/// The result of a job.
pub(crate) struct TransportResult(TransferJobResult);

enum TransferJobResult {
    Read(FileChunk),
    Produced(Produced),
    StreamDropped(GroupId),
    Appended(Appended),
}

type TransportJob = TypedJob<TransportResult>;

/// Wraps work that can block as a background job. If it returns `None`, the transport gets no
/// result.
fn job(work: impl FnOnce() -> Option<TransferJobResult> + Send + 'static) -> TransportJob {
    TypedJob::background(|| work().map(TransportResult))
}

/// The use of a link, which decides where its events go.
enum Role {
    Greeting(String),
    Probing(StartProbe),
    Channel(HostId, ChannelKind),
    Sending(HostId),
    Asking(HostId, RequestStream),
    Asked(RequestStream),
    Inbound(Inbound),
    Receiving,
}

#[derive(Default)]
struct Peer {
    /// The address at which this host has last reached the replica, or the address that the replica
    /// has announced.
    address: Option<String>,
    /// The address that the replica has announced. With outdated results of DNS, this host may have
    /// reached it at another one.
    announced: Option<String>,
    channels: [Channel; 2],
    budget: Option<Budget>,
    one_way: OneWay,
    measurements: Measurements,
    /// The time of the last frame from the replica.
    heard: Duration,
    /// Whether the replica has accepted a connection of this process, and so does not know it as an
    /// old copy.
    has_admitted: bool,
    /// The number of ticks in which frames for the replica were lost, and whether the current tick
    /// is such a one.
    losses: u32,
    has_lost: bool,
}

pub(crate) struct Transport {
    /// The greeting with which this host answers other hosts.
    pub(crate) greeting: Greeting,
    /// The cluster to which this host belongs. Once it is set, it never changes.
    pub(crate) cluster: Option<ClusterId>,
    /// The last start of each other host. From it, this host notices if a host starts with an old
    /// copy of its directory.
    pub(crate) starts: Starts,
    /// The features that each other host has announced last.
    pub(crate) features: SortedMap<HostId, Features>,
    own_features: Features,
    peer_settings: KnownSettings,
    fence: Option<HostFence>,
    start: Start,
    /// The address in the settings, and whether the user has chosen it with `advertise`.
    configured_address: Option<String>,
    is_advertised: bool,
    /// The address at which this host has last reached itself. One stream can be misrouted, so this
    /// is forgotten when another host answers there.
    reached_address: Option<String>,
    /// The addresses of the hosts that have connected to this one. `None` unless this host has to
    /// join a cluster, and its settings name no other host.
    callers: Option<BTreeSet<String>>,
    /// The addresses to call again when the running request for their greeting has ended.
    owed_calls: BTreeMap<String, dialing::News>,
    /// The hosts of other clusters that have called this one: their addresses, their clusters and
    /// the times.
    foreign_hosts: SortedMap<String, (ClusterId, Duration)>,
    path_tests: SortedMap<HostId, PathTest>,
    connections: Connections,
    roles: BTreeMap<Link, Role>,
    peers: BTreeMap<HostId, Peer>,
    /// The peers whose channels have new frames.
    unflushed_peers: Vec<HostId>,
    /// The links on which ack requests wait for their receipts.
    unanswered_links: Vec<Link>,
    /// The exact time, unless this transport runs without an engine.
    pub(crate) instant: Option<Instant>,
    sending: Sending,
    receiving: Receiving,
    /// The failed transfers that were not reported yet, and the time for their report.
    failed: VecDeque<(Duration, Transferred)>,
    /// The last error of the transfers with each replica, and its time.
    transfer_errors: SortedMap<(GroupId, ReplicaId), (String, Duration)>,
    /// The time of the next check of the TLS files. `None` without TLS, and during a check.
    next_reload: Option<Duration>,
    events: VecDeque<TransportEvent>,
    event_log: HostEventLog,
}

impl Transport {
    /// Creates the transport without any links. The stored data about other hosts comes from
    /// `directory`.
    pub(crate) fn new(settings: &Settings, directory: &HostDirectory) -> Self {
        let chunk_bytes = (settings.max_log_bytes / 4).min(MAX_CHUNK_BYTES);
        let buffer_bytes = 4 * chunk_bytes as usize;
        let snapshots = || directory.snapshots.clone();
        // A host that has to join a cluster and knows no other host can only greet those that call
        // it.
        let takes_calls = settings.only_joins && settings.others().next().is_none();
        Self {
            greeting: Greeting {
                identity: directory.metadata.identity.clone(),
                name: settings.name.clone(),
                listed: settings.cluster.iter().cloned().collect(),
                has_leader: None,
                start: Some(directory.start),
            },
            cluster: None,
            starts: directory.starts(),
            features: directory.features(),
            own_features: settings.features,
            peer_settings: KnownSettings::new(settings),
            fence: directory.fence(),
            start: directory.start,
            configured_address: settings.address(),
            is_advertised: settings.advertised.is_some(),
            reached_address: None,
            callers: takes_calls.then(BTreeSet::new),
            owed_calls: BTreeMap::new(),
            foreign_hosts: SortedMap::new(),
            path_tests: SortedMap::new(),
            connections: Connections::new(settings),
            roles: BTreeMap::new(),
            peers: BTreeMap::new(),
            unflushed_peers: Vec::new(),
            unanswered_links: Vec::new(),
            instant: None,
            sending: Sending::new(
                snapshots(),
                settings.snapshot_bytes_per_second,
                chunk_bytes,
                directory.start.count,
            ),
            receiving: Receiving::new(snapshots(), buffer_bytes, settings.limits.receiving),
            failed: VecDeque::new(),
            transfer_errors: SortedMap::new(),
            next_reload: settings.has_tls.then_some(RELOAD_INTERVAL),
            events: VecDeque::new(),
            event_log: settings.event_log.clone(),
        }
    }

    const fn identity(&self) -> &Identity {
        &self.greeting.identity
    }

    /// Records the address that each replica had when it joined. Keeps an address at which a
    /// replica was already reached, because that address is newer.
    pub(crate) fn learn(&mut self, members: &Members) {
        let me = self.identity().replica;
        for (id, member) in members.known.iter().filter(|&(&id, _)| id != me) {
            if let Some(id) = id.non_zero() {
                let peer = self.peers.entry(id).or_default();
                // Data of 0.1.4 can contain a wildcard, which would lead to this machine.
                if !is_unusable(&member.address) {
                    peer.address.get_or_insert_with(|| member.address.clone());
                    peer.announced.get_or_insert_with(|| member.address.clone());
                }
            }
        }
    }

    /// Returns the address that this host announces.
    fn own_address(&self) -> Option<&String> {
        let reached = self
            .reached_address
            .as_ref()
            .filter(|_| !self.is_advertised);
        reached.or(self.configured_address.as_ref())
    }

    /// Returns the address at which a host was reached last, if that is known.
    pub(crate) fn address(&self, of: HostId) -> Option<&String> {
        if of == self.identity().replica {
            return self.own_address();
        }
        self.peers.get(&of)?.address.as_ref()
    }

    /// Returns the known addresses of the other hosts.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = (HostId, &String)> {
        let peers = self.peers.iter();
        peers.filter_map(|(&id, it)| Some((id, it.address.as_ref()?)))
    }

    /// Returns whether a host has announced these features.
    pub(crate) fn has_announced(&self, host: HostId, features: Features) -> bool {
        self.features.get(&host).is_some_and(|it| it.has(features))
    }

    /// Returns the host on which a replica runs.
    pub(crate) fn host_of(&self, replica: NodeId) -> HostId {
        self.resolve_host(ReplicaId::of(replica))
    }

    /// Returns the host of a replica. An id that names a known peer as a whole stays unchanged,
    /// because older clusters can have larger host ids.
    fn resolve_host(&self, replica: ReplicaId) -> HostId {
        known_host(replica, |it| self.peers.contains_key(it))
    }

    /// Queues a frame for the host of a replica.
    pub(crate) fn send_to_replica(&mut self, to: NodeId, frame: Frame) {
        self.send(self.host_of(to), frame);
    }

    /// Queues a frame for a host. Drops the frame if the path is blocked or the queue is full.
    pub(crate) fn send(&mut self, to: HostId, frame: Frame) {
        let to = self.resolve_host(to.member());
        if to == self.identity().replica {
            // A new replica can still know an earlier incarnation on its own host as a member.
            return;
        }
        let kind = ChannelKind::of(&frame);
        self.pad_if_testing_path(to);
        if self.is_blocked(to) {
            return self.note_loss(to, kind);
        }
        let peer = self.peers.entry(to).or_default();
        let ack_time = match kind {
            ChannelKind::Data => self.instant,
            ChannelKind::Control => None,
        };
        // An ack request before the frame can measure the round trip of an empty channel.
        peer.request_ack(ack_time, Budget::takes_probe);
        let channel = &mut peer.channels[kind as usize];
        if frame.is_momentary() && !channel.is_open() {
            return;
        }
        if !channel.push(&frame, &self.connections) {
            return self.note_loss(to, kind);
        }
        peer.request_ack(ack_time, Budget::takes_ack_request);
        if !self.unflushed_peers.contains(&to) {
            self.unflushed_peers.push(to);
        }
    }

    /// Returns how many bytes of commands fit into the send queue for a host now. Senders should
    /// stay within this size, because one dropped command would make this host retry all of them.
    pub(crate) fn room(&mut self, to: HostId) -> u64 {
        let peer = self
            .peers
            .entry(self.resolve_host(to.member()))
            .or_default();
        // The other half is for their encoding.
        peer.channels[ChannelKind::Data as usize].room(&self.connections) / 2
    }

    fn channel(&mut self, to: HostId, kind: ChannelKind) -> &mut Channel {
        &mut self.peers.entry(to).or_default().channels[kind as usize]
    }

    /// Returns the number for `Frame::Epoch`. It changes when this host restarts or drops frames
    /// for `to`, so that peer notices missed frames.
    pub(crate) fn epoch(&self, to: HostId) -> u64 {
        let losses = self
            .peers
            .get(&self.resolve_host(to.member()))
            .map_or(0, |it| it.losses);
        u64::from(self.start.count) << 32 | u64::from(losses)
    }

    /// Records that frames for a peer were dropped, which changes its epoch at the next tick.
    /// Reports the peer as unreachable at the first loss on the data channel.
    fn note_loss(&mut self, to: HostId, kind: ChannelKind) {
        self.peers.entry(to).or_default().has_lost = true;
        let was_lost = std::mem::replace(&mut self.channel(to, kind).is_lost, true);
        if !was_lost && kind == ChannelKind::Data {
            self.events.push_back(TransportEvent::Unreachable(to));
        }
    }

    /// Records that a channel works again after a loss, unless the path is blocked. For the data
    /// channel, reports the peer as reachable.
    fn note_working(&mut self, to: HostId, kind: ChannelKind) {
        if self.is_blocked(to) {
            return;
        }
        let was_lost = std::mem::take(&mut self.channel(to, kind).is_lost);
        if was_lost && kind == ChannelKind::Data {
            self.events.push_back(TransportEvent::Reachable(to));
        }
    }

    /// Passes an event of the network to the connections. `next_event` processes its consequences.
    /// The result of a check of the TLS files also schedules the next check.
    pub(crate) fn handle(&mut self, event: NetEvent) {
        if matches!(event, NetEvent::Certificates(_)) {
            self.next_reload = Some(self.connections.now + RELOAD_INTERVAL);
        }
        self.connections.handle(event);
    }

    /// Passes the result of a background job to the transfer that has started it.
    pub(crate) fn finished(&mut self, TransportResult(done): TransportResult) {
        match done {
            TransferJobResult::Read(chunk) => self.sending.was_read(chunk, &mut self.connections),
            TransferJobResult::Produced(produced) => {
                self.sending.was_produced(produced, &mut self.connections)
            }
            TransferJobResult::StreamDropped(group) => {
                self.events.push_back(TransportEvent::StreamDropped(group))
            }
            TransferJobResult::Appended(appended) => {
                self.receiving.was_written(appended, &mut self.connections)
            }
        }
    }

    /// Advances the clock, and handles the timeouts and the keepalives of all links. Also reports
    /// the failed transfers whose backoff has passed, and requests the check of the TLS files.
    /// `is_open` returns whether a group runs on this host.
    pub(crate) fn tick(&mut self, elapsed: Duration, is_open: &dyn Fn(GroupId) -> bool) {
        self.connections.tick(elapsed);
        let now = self.connections.now;
        for peer in self.peers.values_mut() {
            // Each new epoch makes the peer look at all its groups.
            let has_lost = std::mem::take(&mut peer.has_lost);
            peer.losses = peer.losses.wrapping_add(has_lost.into());
            for channel in &mut peer.channels {
                channel.tick(&mut self.connections);
            }
        }
        self.expire_path_tests();
        self.review_one_way_peers();
        self.tick_budgets(elapsed);
        self.foreign_hosts
            .retain(|_, (_, called)| now - *called < FOREIGN_HOST_TIME);
        // Makes `actions` look at all channels, which may have new pings or be due to connect
        // again.
        self.unflushed_peers.clear();
        self.unflushed_peers.extend(self.peers.keys());
        let is_at_limit = std::mem::take(&mut self.connections.has_refused);
        for (&link, role) in &mut self.roles {
            if let Role::Inbound(inbound) = role {
                inbound.tick(link, is_at_limit, &mut self.connections);
            } else if let Role::Asking(_, exchange) | Role::Asked(exchange) = role {
                exchange.tick(link, &mut self.connections);
            } else if let Role::Probing(probe) = role {
                probe.tick(link, &mut self.connections);
            }
        }
        self.sending.tick(elapsed, &mut self.connections);
        self.receiving.tick(is_open, &mut self.connections);
        while self.failed.front().is_some_and(|(due, _)| *due <= now) {
            if let Some((_, transfer)) = self.failed.pop_front() {
                self.events
                    .push_back(TransportEvent::SnapshotSent(transfer));
            }
        }
        self.transfer_errors
            .retain(|_, (_, since)| now - *since < PROBLEM_TIME);
        if self.next_reload.take_if(|next| now >= *next).is_some() {
            let actions = &mut self.connections.actions;
            actions.push_back(NetAction::ReloadCertificates);
        }
    }

    /// Processes the events of the connections until one concerns the engine, and returns it.
    /// `accepts` decides whether an incoming snapshot may begin.
    pub(crate) fn next_event(&mut self, accepts: Accepts<'_>) -> Option<TransportEvent> {
        loop {
            self.collect_outcomes();
            if let Some(report) = self.events.pop_front() {
                return Some(report);
            }
            match self.connections.events.pop_front()? {
                LinkEvent::Called(link, hello) => self.called(link, hello),
                LinkEvent::Answered(link, address, answer) => self.answered(link, address, *answer),
                LinkEvent::Received(link) => self.received(link, accepts),
                LinkEvent::Sent(link) => self.sent(link),
                LinkEvent::Ended(link) => self.ended(link),
            }
        }
    }

    /// Passes the new bytes of a link to the part that serves it. On an outgoing channel, the peer
    /// sends only acknowledgements.
    fn received(&mut self, link: Link, accepts: Accepts<'_>) {
        let connections = &mut self.connections;
        match self.roles.get(&link) {
            Some(Role::Inbound(_)) => self.receive_frames(link),
            Some(&Role::Channel(peer, kind)) => {
                if let Some(answers) = connections.buffer(link).map(std::mem::take) {
                    self.take_receipts(peer, &answers);
                    // Any byte shows that the channel works, which can begin or end a test of the
                    // path.
                    self.note_confirmation(peer, kind);
                }
            }
            Some(Role::Sending(_)) => self.sending.received(link, connections),
            Some(Role::Receiving) => self.receiving.received(link, accepts, connections),
            Some(Role::Asking(..) | Role::Asked(_)) => self.receive_exchange(link),
            Some(Role::Greeting(_) | Role::Probing(_)) | None => {}
        }
    }

    /// Continues the work that waits for room on a link, after the operating system has accepted
    /// some of its bytes.
    fn sent(&mut self, link: Link) {
        match self.roles.get_mut(&link) {
            Some(&mut Role::Channel(peer, kind)) => {
                if self.connections.unsent_bytes(link) == 0 {
                    self.note_working(peer, kind);
                }
            }
            Some(Role::Sending(_)) => self.sending.continue_all(&mut self.connections),
            Some(Role::Asking(_, exchange) | Role::Asked(exchange)) => {
                exchange.progress(self.connections.now)
            }
            Some(Role::Greeting(_) | Role::Probing(_) | Role::Inbound(_) | Role::Receiving)
            | None => {}
        }
    }

    /// Cleans up after a link that has closed or could not be opened, and reports the loss to the
    /// part that has used it.
    fn ended(&mut self, link: Link) {
        let now = self.connections.now;
        match self.roles.remove(&link) {
            Some(Role::Channel(peer, kind)) if self.channel(peer, kind).link == Some(link) => {
                self.log_failure(peer, kind);
                self.note_possible_mtu_stall(peer, kind);
                self.channel(peer, kind).failed(now);
                self.note_loss(peer, kind);
            }
            Some(Role::Sending(to)) => {
                let has_stalled = self.sending.has_stalled(link, now);
                planted!(TransferPathUntested => let has_stalled = false);
                // An idle group sends nothing large on the channels, so these would never stall.
                if has_stalled {
                    self.test_path(to);
                }
                self.sending.ended(link, &mut self.connections);
            }
            Some(Role::Receiving) => self.receiving.ended(link, now),
            Some(Role::Probing(probe)) => self.probe_failed(&probe),
            // A spare link has had its reply, and was only kept for a further request.
            Some(Role::Asking(_, exchange)) if exchange.is_spare => {}
            Some(Role::Asking(..)) => self.events.push_back(TransportEvent::Replied(link, None)),
            Some(Role::Greeting(address)) => {
                if let Some(news) = self.owed_calls.remove(&address) {
                    self.call_for(news, address);
                }
            }
            Some(Role::Channel(..) | Role::Inbound(_) | Role::Asked(_)) | None => {}
        }
    }

    /// Passes the new frames to their links, and opens the links that are needed. Returns the work
    /// for the network.
    pub(crate) fn actions(&mut self) -> impl Iterator<Item = NetAction> {
        let now = self.connections.now;
        while let Some(to) = self.unflushed_peers.pop() {
            let peer = self.peers.entry(to).or_default();
            peer.request_ack(self.instant, Budget::takes_ack_request);
            // A peer that is heard although its channels fail is dialed even without frames, to
            // learn when it accepts connections again.
            let is_tested =
                peer.one_way.is_heard && peer.one_way.since.is_some_and(|it| peer.heard > it);
            for kind in [ChannelKind::Data, ChannelKind::Control] {
                if self
                    .channel(to, kind)
                    .wants_link(now, is_tested && kind == ChannelKind::Control)
                {
                    self.channel(to, kind).link =
                        Some(self.dial(to, Purpose::Frames, Role::Channel(to, kind)));
                }
                self.peers.entry(to).or_default().channels[kind as usize]
                    .flush(&mut self.connections);
            }
        }
        while let Some(offer) = self.sending.next_offer() {
            let to = self.host_of(offer.message.to);
            let link = self.dial(to, Purpose::Snapshot, Role::Sending(to));
            self.sending.begin(link, offer);
        }
        self.connections.actions.drain(..)
    }

    /// Takes the new background jobs, which read and write snapshots.
    pub(crate) fn jobs(&mut self) -> impl Iterator<Item = TypedJob<TransportResult>> {
        let reads = self.sending.jobs.drain(..);
        reads
            .chain(self.sending.streams.jobs.drain(..))
            .chain(self.receiving.jobs.drain(..))
    }

    /// Returns why connections to this address fail, although a host may run there.
    pub(crate) fn problem(&self, address: &str) -> Option<&Problem> {
        let is_there = |to| self.address(to).is_some_and(|it| it == address);
        let blocked = self.blocked_paths().find(|&(peer, _)| is_there(peer));
        self.connections
            .problem(address)
            .or(blocked.map(|(_, problem)| problem))
    }

    /// Returns why the last attempt to connect to a host at this address has failed.
    pub(crate) fn last_attempt(&self, address: &str) -> Option<String> {
        self.connections.last_attempt(address)
    }

    /// Returns the problems of the connections, the paths and the snapshot transfers. The names of
    /// groups and members are added later.
    pub(crate) fn problems(&self) -> impl Iterator<Item = Problem> {
        let errors = self.transfer_errors.iter();
        let transfers = errors.map(|((group, replica), (error, _))| Problem::Transfer {
            group: group.0,
            replica: self.resolve_host(*replica).0,
            error: error.clone(),
            group_name: None,
            member: None,
        });
        let blocked = self.blocked_paths().map(|(_, problem)| problem);
        self.connections
            .problems()
            .chain(blocked)
            .cloned()
            .chain(transfers)
    }

    /// Asserts that each channel uses a link of its own.
    pub(crate) fn check_invariants(&self) {
        for (id, peer) in &self.peers {
            peer.budget.iter().for_each(Budget::check_invariants);
            let links = peer.channels.iter().map(|it| it.link).enumerate();
            for (at, link) in links.filter_map(|(at, link)| Some((at, link?))) {
                let is_own = matches!(self.roles.get(&link), Some(Role::Channel(to, kind)) if to == id && *kind as usize == at);
                assert!(
                    is_own,
                    "the frames for {id} use a link with another purpose"
                );
            }
        }
    }
}

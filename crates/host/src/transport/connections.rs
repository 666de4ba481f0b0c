//! Connections from their opening to the end of their handshake, and the bytes that wait on them.
//!
//! A dialed link tries a list of addresses, until the wanted host answers its [`Hello`]. The other
//! modules of `transport` then decide what the bytes mean.

use core::net::SocketAddr;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::{Bytes, BytesMut};

use super::names::Names;
use super::net::{ConnectionId, Link, NetAction, NetEvent, PeerCertificate};
use super::wire::{
    Hello, HelloAnswer, MAX_HELLO_BYTES, read_frame, report_undecodable, write_json,
};
use crate::event_log::{HostEventLog, LogLine};
use crate::membership::HostId;
use crate::settings::Limits;
use crate::settings::Settings;
use crate::small::{SortedMap, sort_by};
use crate::status::problem::Problem;
use crate::tuning::{CONNECT_TIMEOUT, PROBLEM_TIME, RECEIPT_BYTES};

/// The address under which the problems of all incoming connections are reported.
const INCOMING: &str = "incoming connection";

/// Something that has happened on a link.
pub(super) enum LinkEvent {
    /// Another host has opened the link, and waits for an [answer](Connections::answer).
    Called(Link, Box<Hello>),
    /// The host at this address has answered.
    Answered(Link, String, Box<HelloAnswer>),
    /// The [buffer](Connections::buffer) contains new bytes.
    Received(Link),
    /// The number of [unsent bytes](Connections::unsent_bytes) has fallen.
    Sent(Link),
    Ended(Link),
}

#[derive(Default)]
pub(super) struct Connections {
    /// Whether a link was refused since the last tick, because there were too many.
    pub(super) has_refused: bool,
    pub(super) limits: Limits,
    /// See [`Settings::slowness`].
    slowness: f64,
    /// The time for which the host has run. A pause of the process does not count, because the host
    /// could not read during it.
    pub(super) now: Duration,
    pub(super) actions: VecDeque<NetAction>,
    pub(super) events: VecDeque<LinkEvent>,
    all: BTreeMap<Link, Connection>,
    dialed: u64,
    names: Names,
    /// The last problem at each address, and its time.
    problems: SortedMap<String, (Problem, Duration)>,
    /// Why the last attempt has failed, for each address at which a host was expected.
    failed_attempts: SortedMap<String, String>,
    /// The time of the last such failure.
    last_failure: Option<Duration>,
    pub(super) traffic: BTreeMap<HostId, ByteCounts>,
    event_log: HostEventLog,
}

#[derive(Default)]
pub(super) struct ByteCounts {
    pub(super) sent: u64,
    pub(super) received: u64,
}

#[derive(Default)]
struct Connection {
    attempt: u32,
    stage: ConnectionStage,
    /// The end of the time for the handshake.
    deadline: Duration,
    buffer: BytesMut,
    /// The numbers of bytes that were passed to the network, for which a report was requested, and
    /// that were reported as sent.
    queued: u64,
    requested: u64,
    sent: u64,
    dial: Option<Dial>,
    peer: Option<HostId>,
    certificate: Option<PeerCertificate>,
}

impl Connection {
    const fn id(&self, link: Link) -> ConnectionId {
        let attempt = self.attempt;
        ConnectionId { link, attempt }
    }
}

#[derive(Clone, Copy, Default, PartialEq)]
enum ConnectionStage {
    /// There is no connection, because the socket addresses are not known.
    #[default]
    Resolving,
    Handshake,
    Open,
}

struct Dial {
    hello: Bytes,
    address: String,
    untried: VecDeque<String>,
}

fn json(value: &impl serde::Serialize) -> Bytes {
    let mut bytes = BytesMut::new();
    write_json(&mut bytes, value);
    bytes.freeze()
}

impl Connections {
    pub(super) fn new(settings: &Settings) -> Self {
        Self {
            limits: settings.limits,
            slowness: settings.timeout_factor(),
            event_log: settings.event_log.clone(),
            ..Self::default()
        }
    }

    /// Scales a timeout up if the election timeout is long, which is a sign of distant hosts.
    pub(super) fn extended(&self, timeout: Duration) -> Duration {
        timeout.mul_f64(self.slowness.max(1.0))
    }

    /// Opens a link, which tries these addresses in their order.
    pub(super) fn dial(&mut self, hello: &Hello, addresses: VecDeque<String>) -> Link {
        self.dialed += 1;
        let link = Link::Dialed(self.dialed);
        let connection = Connection {
            dial: Some(Dial {
                hello: json(hello),
                address: String::new(),
                untried: addresses,
            }),
            ..Connection::default()
        };
        self.all.insert(link, connection);
        self.try_next(link);
        link
    }

    /// Gives up the current address of a link, and tries the next one. Ends the link if there is
    /// none.
    pub(super) fn try_next(&mut self, link: Link) {
        let Some(previous) = self.remove(link) else {
            return;
        };
        let Some(mut dial) = previous.dial else {
            return;
        };
        // The host was not found at the known socket addresses, so these may be outdated.
        if previous.stage != ConnectionStage::Resolving {
            self.look_up(&dial.address);
        }
        while let Some(address) = dial.untried.pop_front() {
            let is_known = !self.names.sockets(&address).is_empty();
            if !is_known && !address.is_empty() {
                self.look_up(&address);
            }
            // An address that is being looked up is tried too. `resolved` then connects it.
            if is_known || self.names.is_awaited(&address) {
                let connection = Connection {
                    attempt: previous.attempt + 1,
                    deadline: self.now + self.extended(CONNECT_TIMEOUT),
                    dial: Some(Dial { address, ..dial }),
                    ..Connection::default()
                };
                self.all.insert(link, connection);
                return self.connect(link);
            }
        }
        self.events.push_back(LinkEvent::Ended(link));
    }

    /// Like [`try_next`](Self::try_next), and records the `reason` for the status. Only the first
    /// address of a link counts, because the others are guesses. Logs the failure unless the last
    /// one at that address was the same.
    pub(super) fn fail_attempt(&mut self, link: Link, reason: &str) {
        if let Some(connection) = self.all.get(&link) {
            if let Some(Dial { address, .. }) = &connection.dial {
                if connection.attempt == 1 {
                    let failure = self.describe_failure(address, reason);
                    self.last_failure = Some(self.now);
                    if self.failed_attempts.get(address) != Some(&failure) {
                        let line = LogLine::info("an address cannot be reached");
                        self.event_log
                            .record_with(line, &format_args!("{address}: {failure}"));
                        self.failed_attempts.insert(address.clone(), failure);
                    }
                }
            }
        }
        self.try_next(link);
    }

    /// Adds the result of DNS to the reason for a failure at a name, because it may be outdated.
    fn describe_failure(&self, address: &str, reason: &str) -> String {
        let mut sockets = self.names.sockets(address);
        // With the user's connector, nothing is resolved, and a placeholder has the port 0.
        sockets.retain(|it| it.port() != 0);
        if sockets.is_empty() || address.parse::<SocketAddr>().is_ok() {
            return reason.to_owned();
        }
        // Each attempt rotates them.
        sort_by(&mut sockets, SocketAddr::cmp);
        format!("DNS resolves it to {sockets:?}; {reason}")
    }

    /// Returns why the last attempt to connect to this address has failed.
    pub(super) fn last_attempt(&self, address: &str) -> Option<String> {
        self.failed_attempts.get(address).cloned()
    }

    /// Starts a DNS lookup for an address that is unresolved or has failed, unless one runs or has
    /// just ended. Also moves the first known socket address to the end, so that the next attempt
    /// begins with another one.
    fn look_up(&mut self, address: &str) {
        if self.names.note_miss(address, self.now) {
            self.actions
                .push_back(NetAction::Resolve(address.to_owned()));
        }
    }

    /// Forgets what DNS has returned for an address.
    pub(super) fn forget(&mut self, address: &str) {
        self.names.forget(address);
    }

    /// Connects a link to its current address, if its socket addresses are known. Also queues its
    /// `Hello`, and restarts the time for the handshake.
    fn connect(&mut self, link: Link) {
        let deadline = self.now + self.extended(CONNECT_TIMEOUT);
        let Some(connection) = self.all.get_mut(&link) else {
            return;
        };
        let Some(Dial { hello, address, .. }) = &connection.dial else {
            return;
        };
        let sockets = self.names.sockets(address);
        if !sockets.is_empty() {
            let id = connection.id(link);
            connection.stage = ConnectionStage::Handshake;
            connection.deadline = deadline;
            self.actions
                .push_back(NetAction::Connect(id, address.clone(), sockets));
            self.actions
                .push_back(NetAction::Send(id, hello.clone(), None));
        }
    }

    /// Counts the further bytes of a link for this peer.
    pub(super) fn set_peer(&mut self, link: Link, peer: HostId) {
        if let Some(connection) = self.all.get_mut(&link) {
            connection.peer = Some(peer);
        }
    }

    /// Sends the answer to the `Hello` of a caller.
    pub(super) fn answer(&mut self, link: Link, answer: &HelloAnswer) {
        self.send(link, json(answer));
    }

    /// Queues bytes on a link, unless it has ended. A `LinkEvent::Sent` follows only about once for
    /// each `RECEIPT_BYTES`.
    pub(super) fn send(&mut self, link: Link, bytes: Bytes) {
        self.queue(link, bytes, RECEIPT_BYTES);
    }

    /// Like [`send`](Self::send), but always causes a [`LinkEvent::Sent`].
    pub(super) fn send_watched(&mut self, link: Link, bytes: Bytes) {
        self.queue(link, bytes, 0);
    }

    /// Passes bytes to the network. Asks for a `NetEvent::Sent` once at least `report_bytes` were
    /// queued since the last such request.
    fn queue(&mut self, link: Link, bytes: Bytes, report_bytes: u64) {
        let Some(connection) = self.all.get_mut(&link) else {
            return;
        };
        connection.queued += bytes.len() as u64;
        if let Some(peer) = connection.peer {
            self.traffic.entry(peer).or_default().sent += bytes.len() as u64;
        }
        let is_watched = connection.queued - connection.requested >= report_bytes;
        let report_as = is_watched.then_some(connection.queued);
        connection.requested = report_as.unwrap_or(connection.requested);
        let id = connection.id(link);
        self.actions
            .push_back(NetAction::Send(id, bytes, report_as));
    }

    /// Returns the number of bytes that wait until the system accepts them. The last few small
    /// writes do not count.
    pub(super) fn unsent_bytes(&self, link: Link) -> u64 {
        self.all.get(&link).map_or(0, |it| it.requested - it.sent)
    }

    /// Returns the received bytes that were not used yet, or `None` if the link has ended.
    pub(super) fn buffer(&mut self, link: Link) -> Option<&mut BytesMut> {
        self.all.get_mut(&link).map(|it| &mut it.buffer)
    }

    /// Pauses or resumes reading from a link, for backpressure.
    pub(super) fn set_reading(&mut self, link: Link, is_reading: bool) {
        if let Some(id) = self.all.get(&link).map(|it| it.id(link)) {
            self.actions.push_back(NetAction::Read(id, is_reading));
        }
    }

    /// Closes a link. A [`LinkEvent::Ended`] follows, as if the other host had closed it.
    pub(super) fn close(&mut self, link: Link) {
        if self.remove(link).is_some() {
            self.events.push_back(LinkEvent::Ended(link));
        }
    }

    /// Removes the state of a link and closes its socket, if it has one. Causes no `LinkEvent`.
    fn remove(&mut self, link: Link) -> Option<Connection> {
        let connection = self.all.remove(&link)?;
        if connection.stage != ConnectionStage::Resolving {
            let id = connection.id(link);
            self.actions.push_back(NetAction::Close(id));
        }
        Some(connection)
    }

    /// Advances the clock, moves the links whose handshakes have timed out to their next addresses,
    /// and forgets old problems.
    pub(super) fn tick(&mut self, elapsed: Duration) {
        self.now += elapsed;
        let now = self.now;
        let is_late = |it: &Connection| it.stage != ConnectionStage::Open && now >= it.deadline;
        let late = self.all.iter().filter(|(_, it)| is_late(it));
        for link in late.map(|(&link, _)| link).collect::<Vec<_>>() {
            self.fail_attempt(link, "the connection has timed out");
        }
        self.problems
            .retain(|_, (_, since)| now - *since < PROBLEM_TIME);
    }

    /// Processes an event of the network, and queues the resulting link events and actions. Ignores
    /// the events of replaced connections.
    pub(super) fn handle(&mut self, event: NetEvent) {
        match event {
            NetEvent::Resolved(address, sockets) => self.resolved(&address, sockets),
            NetEvent::Accepted(id) => self.accepted(id),
            NetEvent::Certified(id, certificate) => {
                if let Some(connection) = self.current(id) {
                    connection.certificate = Some(certificate);
                }
            }
            NetEvent::Received(id, bytes) => {
                if let Some(connection) = self.current(id) {
                    let peer = connection.peer;
                    let size = bytes.len() as u64;
                    connection.buffer.unsplit(bytes);
                    match connection.stage {
                        ConnectionStage::Open => {
                            self.events.push_back(LinkEvent::Received(id.link))
                        }
                        ConnectionStage::Resolving | ConnectionStage::Handshake => {
                            self.shake_hands(id.link)
                        }
                    }
                    if let Some(peer) = peer {
                        self.traffic.entry(peer).or_default().received += size;
                    }
                }
            }
            NetEvent::Sent(id, sent) => {
                if let Some(connection) = self.current(id) {
                    connection.sent = sent;
                    self.events.push_back(LinkEvent::Sent(id.link));
                }
            }
            NetEvent::ConnectFailed(id, error) => {
                if self.current(id).is_some() {
                    self.fail_attempt(id.link, &error);
                }
            }
            NetEvent::Closed(id, tls_error) => self.closed(id, tls_error),
            // A problem of the own certificates has no address, and is stored under the empty one.
            NetEvent::Certificates(Ok(())) => drop(self.problems.remove("")),
            NetEvent::Certificates(Err(error)) => self.report("", Problem::Certificates { error }),
            NetEvent::ConnectorFailed { address, error } => {
                let problem = Problem::Connector {
                    address: address.clone(),
                    member: None,
                    error,
                };
                self.report(&address, problem);
            }
        }
    }

    /// Registers an incoming connection. At the limit, it takes the place of the oldest unfinished
    /// handshake, so that silent connections cannot keep a member out.
    fn accepted(&mut self, id: ConnectionId) {
        // Accepted links sort after all dialed ones, in the order of their arrival.
        let mut incoming = self.all.range(Link::Accepted(0)..);
        if incoming.clone().count() >= self.limits.accepted {
            self.has_refused = true;
            let line = LogLine::warn("this host refuses a connection").because("too many are open");
            self.event_log.record(line);
            match incoming.find(|(_, it)| it.stage == ConnectionStage::Handshake) {
                Some((&oldest, _)) => self.close(oldest),
                None => return self.actions.push_back(NetAction::Close(id)),
            }
        }
        let connection = Connection {
            stage: ConnectionStage::Handshake,
            deadline: self.now + self.extended(CONNECT_TIMEOUT),
            ..Connection::default()
        };
        self.all.insert(id.link, connection);
    }

    /// Returns the certificate of a caller, or `None` without TLS.
    pub(super) fn certificate(&self, link: Link) -> Option<&PeerCertificate> {
        self.all.get(&link)?.certificate.as_ref()
    }

    /// Returns the state of a connection, unless its link has ended or has moved on to another
    /// address.
    fn current(&mut self, id: ConnectionId) -> Option<&mut Connection> {
        let connection = self.all.get_mut(&id.link)?;
        (connection.attempt == id.attempt).then_some(connection)
    }

    /// Handles the end of a connection, and reports a TLS error. Before the end of the handshake,
    /// the link tries its next address.
    fn closed(&mut self, id: ConnectionId, tls_error: Option<String>) {
        let Some(connection) = self.current(id) else {
            return;
        };
        let stage = connection.stage;
        let dialed = connection.dial.as_ref().map(|it| it.address.clone());
        match (tls_error, dialed) {
            (Some(error), Some(address)) => self.report(
                &address.clone(),
                Problem::Tls {
                    address,
                    error,
                    member: None,
                },
            ),
            (Some(error), None) => {
                let line = LogLine::warn("an incoming connection has failed in TLS");
                self.event_log.record_with(line, &error);
                // A port scanner or a monitor causes this too, and must leave the host healthy. But
                // a peer without TLS only closes the connections to it, so this may be the one sign
                // of why that peer cannot be reached.
                let has_failed_lately = self
                    .last_failure
                    .is_some_and(|it| self.now - it <= PROBLEM_TIME);
                if has_failed_lately && !self.failed_attempts.is_empty() {
                    let problem = Problem::Tls {
                        address: INCOMING.to_owned(),
                        error,
                        member: None,
                    };
                    self.report(INCOMING, problem);
                }
            }
            (None, _) => {}
        }
        match stage {
            ConnectionStage::Open => self.close(id.link),
            ConnectionStage::Resolving | ConnectionStage::Handshake => {
                self.fail_attempt(id.link, "the connection was closed before an answer")
            }
        }
    }

    /// Records the result of a DNS lookup. The links that wait for it connect, or try their next
    /// addresses after an error.
    fn resolved(&mut self, address: &str, sockets: Result<Vec<SocketAddr>, String>) {
        self.names
            .resolved(address, sockets.as_deref().unwrap_or_default(), self.now);
        let waits = |it: &Connection| {
            it.stage == ConnectionStage::Resolving
                && it.dial.as_ref().is_some_and(|it| it.address == address)
        };
        let waiting = self.all.iter().filter(|(_, it)| waits(it));
        for link in waiting.map(|(&link, _)| link).collect::<Vec<_>>() {
            match sockets {
                Ok(_) => self.connect(link),
                Err(_) => self.try_next(link),
            }
        }
        if let Err(error) = sockets {
            let address = address.to_owned();
            self.report(
                &address.clone(),
                Problem::Dns {
                    address,
                    error,
                    member: None,
                },
            );
        }
    }

    /// Decodes the first frame of a link once it is complete: the `Hello` of a caller, or the
    /// answer to the own one. The link is then open. Records a refusal as a problem of the address,
    /// and clears that problem after any other answer.
    fn shake_hands(&mut self, link: Link) {
        let Some(connection) = self.all.get_mut(&link) else {
            return;
        };
        let frame = match read_frame(&mut connection.buffer, MAX_HELLO_BYTES) {
            Ok(Some(frame)) => frame,
            Ok(None) => return,
            Err(_) => {
                report_undecodable("handshake", None);
                return self.try_next(link);
            }
        };
        let event = match &connection.dial {
            Some(dial) => serde_json::from_slice(&frame)
                .map(HelloAnswer::checked)
                .map(|answer| LinkEvent::Answered(link, dial.address.clone(), answer.into())),
            None => serde_json::from_slice(&frame).map(|hello| LinkEvent::Called(link, hello)),
        };
        let Ok(event) = event else {
            report_undecodable("handshake", None);
            return self.try_next(link);
        };
        connection.stage = ConnectionStage::Open;
        let has_more = !connection.buffer.is_empty();
        if let LinkEvent::Answered(_, address, answer) = &event {
            if !matches!(**answer, HelloAnswer::Other) {
                self.failed_attempts.remove(address);
            }
            if let HelloAnswer::Refused(reason) = &**answer {
                let (address, reason) = (address.clone(), reason.clone());
                self.report(
                    &address.clone(),
                    Problem::Refused {
                        address,
                        reason,
                        member: None,
                    },
                );
            } else {
                self.problems.remove(address);
            }
        }
        self.events.push_back(event);
        if has_more {
            self.events.push_back(LinkEvent::Received(link));
        }
    }

    /// Records a problem at an address, in place of the last one there. `tick` forgets it after
    /// `PROBLEM_TIME`.
    fn report(&mut self, address: &str, problem: Problem) {
        self.problems
            .insert(address.to_owned(), (problem, self.now));
    }

    pub(super) fn problem(&self, address: &str) -> Option<&Problem> {
        self.problems.get(address).map(|(problem, _)| problem)
    }

    pub(super) fn problems(&self) -> impl Iterator<Item = &Problem> {
        self.problems.values().map(|(problem, _)| problem)
    }

    /// Returns whether the first lookup of this address has not ended yet.
    pub(super) fn is_resolving(&self, address: &str) -> bool {
        self.names.is_awaited(address) && self.problem(address).is_none()
    }
}

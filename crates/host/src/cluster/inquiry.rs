//! Conversations with other hosts before the engine runs: asking for greetings, and fetching log entries for a recovery.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use almadia::{Body, NodeId};
use bytes::BytesMut;

use crate::api::error::OpenError;
use crate::api::settings::Settings;
use crate::clock::Clock;
use crate::membership::{FIRST_GROUP, Greeting, Members};
use crate::node::tuning::{FETCH_TIMEOUT, MAX_TRANSPORT_TICK};
use crate::storage::{HostDirectory, reaches, take_over};
use crate::transport::{
    Frame, Link, MAX_FRAME_BYTES, NetEffect, NetEvent, Report, Survey, Transport, read_frame,
    write_json,
};

/// An exchange with other hosts. It needs only the network and the time.
pub trait Conversation: Send {
    /// Processes a report of the network.
    fn handle(&mut self, event: NetEvent);

    /// Returns the next work for the network.
    fn poll(&mut self, now: Instant) -> Option<NetEffect>;

    /// Returns the time at which `poll` has work without any event.
    fn next_deadline(&self) -> Instant;

    /// Returns whether the conversation has ended.
    fn is_finished(&self) -> bool;
}

/// Carries out conversations.
pub trait Network {
    /// Returns the current time.
    fn time(&self) -> Instant;

    /// Drives a conversation until it is finished.
    ///
    /// # Errors
    ///
    /// If the system cannot provide what the conversation needs.
    fn converse(&mut self, conversation: &mut dyn Conversation) -> Result<(), OpenError>;
}

struct Asking(Survey, Clock);

impl Conversation for Asking {
    fn handle(&mut self, event: NetEvent) {
        self.0.handle(event);
    }

    fn poll(&mut self, now: Instant) -> Option<NetEffect> {
        if self.1.ticks(now) > 0 {
            self.0.tick(self.1.tick);
        }
        self.0.next_effect()
    }

    fn next_deadline(&self) -> Instant {
        self.1.next
    }

    fn is_finished(&self) -> bool {
        self.0.is_finished()
    }
}

/// Asks each address for its greeting at least once, and repeats this for `duration`. Returns the last answers.
pub(crate) fn ask(
    network: &mut dyn Network,
    addresses: impl Iterator<Item = String>,
    duration: Duration,
) -> Result<BTreeMap<String, Greeting>, OpenError> {
    let clock = Clock::new(network.time(), MAX_TRANSPORT_TICK, false);
    let mut asking = Asking(Survey::new(addresses, duration), clock);
    if !asking.is_finished() {
        network.converse(&mut asking)?;
    }
    Ok(asking.0.greetings)
}

/// How an attempt to fetch entries has failed.
pub(crate) enum FetchError {
    Unreachable,
    /// The directory of this host is an old copy.
    Outdated,
    /// The other host has already removed entries that this host lacks.
    Compacted,
    Other(OpenError),
}

struct Fetching<'a> {
    directory: &'a mut HostDirectory,
    transport: Transport,
    link: Link,
    clock: Clock,
    /// The time since the last bytes have arrived.
    silence: Duration,
    effects: VecDeque<NetEffect>,
    result: Option<Result<(), FetchError>>,
}

impl Fetching<'_> {
    fn take_reports(&mut self) {
        while let Some(report) = self.transport.next_report(&|_| false) {
            if self.result.is_some() {
                return;
            }
            if let Report::Fetched(is_open) = report {
                self.silence = Duration::ZERO;
                self.result = match is_open {
                    true => self.take_entries().transpose(),
                    false => Some(Err(FetchError::Unreachable)),
                };
            } else if matches!(report, Report::Outdated) {
                self.result = Some(Err(FetchError::Outdated));
            }
        }
    }

    /// Writes the entries that have arrived to the log. Returns `None` if further ones follow.
    fn take_entries(&mut self) -> Result<Option<()>, FetchError> {
        loop {
            let buffer = self.transport.buffer(self.link);
            let frame = read_frame(buffer.ok_or(FetchError::Unreachable)?, MAX_FRAME_BYTES);
            let frame = match frame.map_err(|_| FetchError::Unreachable)? {
                None => return Ok(None),
                Some(frame) if frame.is_empty() => return Ok(Some(())),
                Some(frame) => Frame::decode(frame),
            };
            let Ok(Frame::Message(group, message)) = frame else {
                return Err(FetchError::Unreachable);
            };
            let Body::AppendEntries(entries) = message.body else {
                return Err(FetchError::Unreachable);
            };
            let log = &mut self.directory.log;
            let batch = take_over(&log.group(group), &entries).ok_or(FetchError::Compacted)?;
            planted!(RecoveryAlone => continue);
            log.write(&batch)
                .map_err(|error| FetchError::Other(error.into()))?;
        }
    }
}

impl Conversation for Fetching<'_> {
    fn handle(&mut self, event: NetEvent) {
        self.transport.handle(event);
        self.take_reports();
    }

    fn poll(&mut self, now: Instant) -> Option<NetEffect> {
        if self.clock.ticks(now) > 0 {
            self.transport.tick(self.clock.tick, &|_| false);
            self.silence += self.clock.tick;
        }
        self.take_reports();
        if self.silence > FETCH_TIMEOUT {
            self.result.get_or_insert(Err(FetchError::Unreachable));
        }
        self.effects.extend(self.transport.effects());
        self.effects.pop_front()
    }

    fn next_deadline(&self) -> Instant {
        self.clock.next
    }

    fn is_finished(&self) -> bool {
        self.result.is_some()
    }
}

/// Adds the entries that another replica has and this host lacks to the logs of this host.
pub(crate) fn fetch(
    network: &mut dyn Network,
    (settings, directory): (&Settings, &mut HostDirectory),
    (from, members): (NodeId, &Members),
) -> Result<(), FetchError> {
    let mut transport = Transport::new(settings, directory);
    transport.cluster = directory.about.identity.plan.as_ref().map(|it| it.cluster);
    transport.learn(members);
    let mut request = BytesMut::new();
    let reaches = reaches(&directory.log.group(FIRST_GROUP));
    let reaches = reaches.map_err(|error| FetchError::Other(error.into()))?;
    write_json(&mut request, &reaches);
    let mut fetching = Fetching {
        link: transport.fetch(from, request.freeze()),
        directory,
        transport,
        clock: Clock::new(network.time(), MAX_TRANSPORT_TICK, false),
        silence: Duration::ZERO,
        effects: VecDeque::new(),
        result: None,
    };
    network.converse(&mut fetching).map_err(FetchError::Other)?;
    fetching.result.unwrap_or(Err(FetchError::Unreachable))
}

//! Conversations with other hosts before the engine runs: asking for greetings, and fetching log entries for a recovery.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use almadia::{Body, Message, NodeId};
use bytes::BytesMut;

use super::clock::Clock;
use super::directory::HostDirectory;
use super::event::{Effect, Event, Process};
use super::links::{Links, MAX_LINK_TICK, Report, Survey};
use super::net::Link;
use super::settings::{FIRST_GROUP, Settings};
use super::wire::{Frame, MAX_FRAME_BYTES, read_frame, write_json};
use crate::error::OpenError;
use crate::parts::formation::Greeting;
use crate::parts::members::Members;
use crate::parts::recovery::{reaches, take_over};

/// A host that sends none of the requested entries for this time counts as unreachable.
const FETCH_TIMEOUT: Duration = Duration::from_secs(30);

/// What the steps before the start of a host need from the runtime or from the simulator.
pub trait Environment {
    /// Returns the current time.
    fn now(&self) -> Instant;

    /// Drives a process until it is finished. It accepts no connections.
    ///
    /// # Errors
    ///
    /// If the system cannot provide what the process needs.
    fn run(&mut self, process: &mut dyn Process) -> Result<(), OpenError>;
}

struct Asking(Survey, Clock);

impl Process for Asking {
    fn handle(&mut self, _: Instant, event: Event) {
        if let Event::Net(event) = event {
            self.0.handle(event);
        }
    }

    fn poll(&mut self, now: Instant) -> Option<Effect> {
        if self.1.ticks(now) > 0 {
            self.0.tick(self.1.tick);
        }
        self.0.next_effect().map(Effect::Net)
    }

    fn next_deadline(&self) -> Instant {
        self.1.next
    }

    fn is_finished(&self) -> bool {
        self.0.is_finished()
    }
}

/// Asks each address for its greeting at least once, and repeats this for `duration`. Returns the last answers.
pub(super) fn ask(
    environment: &mut dyn Environment,
    addresses: impl Iterator<Item = String>,
    duration: Duration,
) -> Result<BTreeMap<String, Greeting>, OpenError> {
    let mut asking = Asking(
        Survey::new(addresses, duration),
        Clock::new(environment.now(), MAX_LINK_TICK, false),
    );
    if !asking.is_finished() {
        environment.run(&mut asking)?;
    }
    Ok(asking.0.greetings)
}

/// How an attempt to fetch entries has failed.
pub(super) enum FetchError {
    Unreachable,
    /// The directory of this host is an old copy.
    Outdated,
    /// The other host has already removed entries that this host lacks.
    Compacted,
    Other(OpenError),
}

struct Fetching<'a> {
    directory: &'a mut HostDirectory,
    links: Links,
    link: Link,
    clock: Clock,
    /// The time since the last bytes have arrived.
    silence: Duration,
    effects: VecDeque<Effect>,
    result: Option<Result<(), FetchError>>,
}

impl Fetching<'_> {
    fn take_reports(&mut self) {
        while let Some(report) = self
            .links
            .next_report(&|_| false)
            .filter(|_| self.result.is_none())
        {
            if let Report::Fetched(is_open) = report {
                self.silence = Duration::ZERO;
                self.result = if is_open {
                    self.take_entries().transpose()
                } else {
                    Some(Err(FetchError::Unreachable))
                };
            } else if matches!(report, Report::Outdated) {
                self.result = Some(Err(FetchError::Outdated));
            }
        }
    }

    /// Writes the entries that have arrived to the log. Returns `None` if further ones follow.
    fn take_entries(&mut self) -> Result<Option<()>, FetchError> {
        loop {
            let buffer = self
                .links
                .buffer(self.link)
                .ok_or(FetchError::Unreachable)?;
            let frame =
                match read_frame(buffer, MAX_FRAME_BYTES).map_err(|_| FetchError::Unreachable)? {
                    None => return Ok(None),
                    Some(frame) if frame.is_empty() => return Ok(Some(())),
                    Some(frame) => Frame::decode(frame),
                };
            let Ok(Frame::Message(
                group,
                Message {
                    body: Body::AppendEntries(entries),
                    ..
                },
            )) = frame
            else {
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

impl Process for Fetching<'_> {
    fn handle(&mut self, _: Instant, event: Event) {
        if let Event::Net(event) = event {
            self.links.handle(event);
            self.take_reports();
        }
    }

    fn poll(&mut self, now: Instant) -> Option<Effect> {
        if self.clock.ticks(now) > 0 {
            self.links.tick(self.clock.tick, &|_| false);
            self.silence += self.clock.tick;
        }
        self.take_reports();
        if self.silence > FETCH_TIMEOUT {
            self.result.get_or_insert(Err(FetchError::Unreachable));
        }
        self.effects.extend(self.links.effects().map(Effect::Net));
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
pub(super) fn fetch(
    environment: &mut dyn Environment,
    (settings, directory): (&Settings, &mut HostDirectory),
    (from, members): (NodeId, &Members),
) -> Result<(), FetchError> {
    let mut links = Links::new(settings, directory);
    links.cluster = directory.about.identity.plan.as_ref().map(|it| it.cluster);
    links.learn(members);
    let mut request = BytesMut::new();
    let reaches = reaches(&directory.log.group(FIRST_GROUP));
    write_json(
        &mut request,
        &reaches.map_err(|error| FetchError::Other(error.into()))?,
    );
    let mut fetching = Fetching {
        link: links.fetch(from, request.freeze()),
        directory,
        links,
        clock: Clock::new(environment.now(), MAX_LINK_TICK, false),
        silence: Duration::ZERO,
        effects: VecDeque::new(),
        result: None,
    };
    environment.run(&mut fetching).map_err(FetchError::Other)?;
    fetching.result.unwrap_or(Err(FetchError::Unreachable))
}

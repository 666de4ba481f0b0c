//! The state machine that runs a [`Service`].
//!
//! The host calls `prepare` and then `apply_now` for each command. Each host supplies an initial
//! state to `new`. These can differ, so that of the first leader goes into the log, and replaces
//! the others.

use std::any::type_name;
use std::cmp::Ordering;
use std::fmt;
use std::io::{self, Read};
use std::ops::Deref;
use std::panic::UnwindSafe;
use std::sync::{Arc, LazyLock, OnceLock};

use almadia::LogIndex;
use bytes::Bytes;
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::envelope::{
    self, CommandKind, Envelope, Key, KeyId, KeyTime, NOOP, NOTHING, REPLY, TOO_MANY_KEYS, has_key,
};
use super::keys::{Digest, IdempotencyKeys};
use super::snapshot::{self, HeaderExtension, LazySnapshot, SnapshotHeader};
use super::value::{Value, hash_of};
use super::{
    Context, History, Service, Uptime, equality, format, milliseconds_of, packing, reading, time_of,
};
use crate::error::MAX_WRITE_BYTES;
use crate::machine::{
    CheckKind, Command, EncodingFlaw, EncodingMonitor, HasKey, Losses, Machine, Mismatch,
    NeedsVersion, ServiceHooks, ServiceSchedule, StepCounter, Timestamp,
};
use crate::situations::situation;
use crate::status::notice::LostValue;

/// A [`Service`] as a state machine. [`HostBuilder::serve`](crate::HostBuilder::serve) creates it
/// for you.
///
/// Pass `Served::new(service)` to the other calls that take a state machine, such as
/// [`group`](crate::Replicated::group) and [`restore`](crate::HostBuilder::restore). A closure that
/// reads the state can use the wrapper like the service itself.
pub struct Served<S: Service> {
    state: S,
    /// The milliseconds since 1970, and the version of the group. The time is 0 before the first
    /// timestamp.
    time: u64,
    version: u32,
    /// The sum of [`Timestamp::passed`] in all entries.
    passed: u64,
    /// That of the last [timestamp](Timestamp::lineage).
    lineage: u64,
    /// `None` until the first idempotency key.
    keys: Option<Box<IdempotencyKeys>>,
    /// The last decoded command. This is never locked: the type only makes the command `Sync`.
    prepared: Mutex<Option<PendingCall<S::Command>>>,
    /// The encoding of the supplied state, until the first timestamp.
    supplied: Option<Box<OnceLock<Option<Bytes>>>>,
    losses: Arc<Losses>,
}

/// Programs can rely on this trait.
const fn _is_unwind_safe<S: Service<Command: UnwindSafe> + UnwindSafe>(
    served: Served<S>,
) -> impl UnwindSafe {
    served
}

enum PendingCall<C> {
    Nothing,
    /// Contains the command, or the version that it needs.
    Call(Option<Keyed>, Result<C, u32>),
}

struct Keyed {
    key: Box<Key>,
    id: KeyId,
    digest: Option<Digest>,
    bound: Option<KeyTime>,
}

impl<S: Service> Served<S> {
    /// Wraps the initial state of a service. A new group stores the one of its first leader. An
    /// existing group ignores it.
    pub fn new(state: S) -> Self {
        const { assert!(S::VERSION > 0, "the first version is 1") };
        Self {
            state,
            time: 0,
            version: 1,
            passed: 0,
            lineage: 0,
            keys: None,
            prepared: Mutex::new(None),
            supplied: Some(Box::default()),
            losses: Arc::new(Losses::new(S::VERSION, S::REMOVED_FIELDS)),
        }
    }

    /// Returns the values that this program has not understood, and one that it would change in its
    /// next snapshot. To find the latter, it encodes a whole snapshot and discards the bytes.
    pub(crate) fn lost_values(&self) -> io::Result<Vec<LostValue>> {
        let monitor = Arc::<EncodingMonitor>::default();
        io::copy(
            &mut self.save_inspected(Arc::clone(&monitor))?,
            &mut io::sink(),
        )?;
        let mut values = Vec::from_iter(self.losses.values().into_iter().map(|(value, _)| value));
        if let Some(EncodingFlaw::Changes(Mismatch {
            field,
            path,
            has_nan: false,
            ..
        })) = monitor.flaw()
        {
            values.push(LostValue {
                field,
                path,
                count: 1,
                is_blank: false,
            });
        }
        Ok(values)
    }

    /// Returns whether the group has reached a version. This is no method, so that it hides none of
    /// the service.
    pub(crate) const fn has_version(served: &Self, version: u32) -> bool {
        served.version >= version
    }

    /// Returns an error if this program is too old for a group with this version.
    fn check_version(version: u32) -> Result<(), String> {
        if version <= S::VERSION {
            return Ok(());
        }
        Err(format!(
            "the group has version {version}, but this program has version {}",
            S::VERSION
        ))
    }

    /// Decodes data of the program with the version `writer`, and records what this one ignores or
    /// drops.
    fn decode<T: Serialize + DeserializeOwned>(
        &self,
        writer: u32,
        bytes: &[u8],
    ) -> Result<T, String> {
        let (value, lost) = reading::stored(bytes, writer.cmp(&S::VERSION))?;
        if !lost.is_empty() {
            self.losses.add(writer, lost);
        }
        Ok(value)
    }

    /// Returns the supplied state for the log: the version of this program (4 bytes,
    /// little-endian), and the encoding. Returns `None` after the first timestamp, or if the state
    /// is too large or does not come back from its encoding.
    fn first_state(&self) -> Option<&Bytes> {
        let encode = || {
            let mut out = S::VERSION.to_le_bytes().to_vec();
            format::encode(&self.state, &mut out).ok()?;
            // In the log, such a state would pause every host.
            let is_usable =
                out.len() <= MAX_WRITE_BYTES && self.decode::<S>(S::VERSION, &out[4..]).is_ok();
            is_usable.then(|| out.into())
        };
        self.supplied.as_ref()?.get_or_init(encode).as_ref()
    }

    /// Replaces the initial state that this host has supplied, whose encoding is `own`, by the one
    /// that the first leader has `stored`. Keeps the supplied object if both are equal, because it
    /// can contain more than its encoding.
    fn adopt(&mut self, writer: u32, stored: &[u8], own: &[u8]) -> Result<(), String> {
        let (state, lost) = reading::first_state::<S>(stored, own, writer.cmp(&S::VERSION))?;
        self.losses.add(writer, lost);
        let is_same = || {
            own.len() == stored.len() && equality::is_same::<S>(own, stored, false) == Some(true)
        };
        if let Some(state) = state.filter(|it| self.state != *it && !is_same()) {
            self.state = state;
        }
        Ok(())
    }

    /// Decodes a call or a timer, for a group with this version, whose time and uptime are `now`. A
    /// command that needs a higher version is not decoded, because it will be refused.
    fn decode_call(
        &self,
        envelope: Envelope<'_>,
        now: (u64, Uptime),
        version: u32,
    ) -> Result<PendingCall<S::Command>, String> {
        let Envelope {
            writer,
            needs,
            bound,
            ..
        } = envelope;
        let is_too_new = needs > version;
        planted!(ServiceEarlyCommand => let is_too_new = false);
        let command = if is_too_new {
            Err(needs)
        } else if envelope.is_packed {
            let unpacked = || {
                situation("a program unpacks the command of another one", true);
                self.decode(writer, &packing::unpack(envelope.command))
            };
            Ok(packing::decode_exactly(envelope.command).map_or_else(unpacked, Ok)?)
        } else {
            Ok(self.decode(writer, envelope.command)?)
        };
        let digest = if envelope.is_compared() {
            Value::first(envelope.command).map(|value| (writer, value.digest()))
        } else {
            None
        };
        Ok(match (envelope.kind, command) {
            // An entry without a bound is refused before its key is looked up.
            (_, Err(needs)) if bound.is_none() => PendingCall::Call(None, Err(needs)),
            (CommandKind::Call(key), command) => PendingCall::Call(
                key.map(|key| Keyed {
                    id: KeyId::of(&key.name),
                    key,
                    digest,
                    bound,
                }),
                command,
            ),
            (CommandKind::Timer, Err(needs)) => PendingCall::Call(None, Err(needs)),
            (CommandKind::Timer, Ok(command)) => self
                .due_timer((writer, &command), now, version)?
                .map_or(PendingCall::Nothing, |due| PendingCall::Call(None, Ok(due))),
        })
    }

    /// Returns the command to apply for a timer entry, which the program version `writer` has
    /// written with the command `stored`. That command may be outdated, so this uses the current
    /// timers. Returns `None` if no timer is due, or if it has to wait for a higher version.
    fn due_timer(
        &self,
        (writer, stored): (u32, &S::Command),
        (time, uptime): (u64, Uptime),
        version: u32,
    ) -> Result<Option<S::Command>, String> {
        let on_time = self.state.next_timer();
        let on_time = on_time.filter(|it| milliseconds_of(it.0) <= time);
        let on_uptime = self.state.next_uptime_timer().filter(|it| it.0 <= uptime);
        let encoded = |it: &S::Command| {
            let mut out = Vec::new();
            format::encode(it, &mut out).map(|()| out)
        };
        let all = [on_time.map(|it| it.1), on_uptime.map(|it| it.1)];
        for due in all.into_iter().flatten() {
            match S::needs_version(&due) {
                needs if needs <= version => return Ok(Some(due)),
                needs if needs <= writer => {}
                // The writer has known it under another name.
                _ if encoded(&due)? == encoded(stored)? => return Ok(Some(due)),
                needs => {
                    return Err(format!(
                        "an older program has applied a timer here, but `next_timer` returns another one that needs version {needs}. \
                         Create such a timer only if `context.version` allows it"
                    ));
                }
            }
        }
        Ok(None)
    }

    fn expire_keys(&mut self) {
        self.keys.iter_mut().for_each(|it| it.expire(self.passed));
    }

    /// Returns the result for a call that must not be applied: its key is known, may have been
    /// dropped since the first attempt, or has no room. Returns `None` if the call has to be
    /// applied. Also drops the expired keys.
    fn result_without_effect(&mut self, keyed: Option<&Keyed>) -> Option<Bytes> {
        // A bound is a time not later than the first attempt of the call. The horizon is the time
        // since which no key was dropped.
        if let Some(it) = keyed.filter(|it| it.bound.is_some()) {
            self.keys
                .get_or_insert_default()
                .begin_horizon(&it.key, self.passed);
        }
        self.expire_keys();
        let (keyed, keys) = keyed.zip(self.keys.as_mut())?;
        keys.release(&keyed.key);
        let result = keys.result(&keyed.key, keyed.id, keyed.digest).or_else(|| {
            let (bound, horizon) = keyed.bound.zip(keys.horizon_for(&keyed.key))?;
            // A recovery can set the clock of the keys back, so a bound from another lineage proves
            // nothing.
            let earliest = if bound.lineage == self.lineage {
                bound.passed
            } else {
                0
            };
            let now = KeyTime {
                lineage: self.lineage,
                passed: self.passed,
            };
            planted!(ServiceBoundIgnored => return None);
            (earliest < horizon).then(|| envelope::encode_forgotten(now, horizon))
        });
        result.or_else(|| {
            let has_room = keys.make_room(&keyed.key);
            if !has_room {
                metrics::counter!("almadia_keys_refused").increment(1);
            }
            (!has_room).then_some(Bytes::from_static(TOO_MANY_KEYS))
        })
    }

    /// Applies the command that `prepare` has decoded, and returns its encoded result. Deduplicates
    /// calls by their idempotency keys.
    fn apply(&mut self, index: LogIndex) -> Bytes {
        let call = self.prepared.get_mut().take();
        let call = call.expect("each command is prepared before it is applied");
        let PendingCall::Call(keyed, command) = call else {
            self.expire_keys();
            return Bytes::from_static(NOTHING);
        };
        if let Some(result) = self.result_without_effect(keyed.as_ref()) {
            return result;
        }
        let command = match command {
            Ok(command) => command,
            Err(needs) => return envelope::encode_refusal(needs),
        };
        let context = Context {
            uptime: Uptime(self.passed),
            history: History::in_lineage(self.lineage),
            lineage: self.lineage,
            ..Context::new(index, time_of(self.time), self.version)
        };
        let reply = self.state.apply(command, &context);
        let result = envelope::encode_reply(&reply);
        planted!(ServiceKeyForgotten => return result);
        if let Some(Keyed {
            key, id, digest, ..
        }) = keyed
        {
            self.keys
                .get_or_insert_default()
                .add((*key, id), digest, result.clone(), self.passed);
        }
        result
    }

    /// Replaces everything by a snapshot. `decode` gets the bytes after the header and its
    /// extension, and how the version of the writer compares with this one. An error of the kind
    /// `Unsupported` means that this program cannot read the snapshot. The state is then unchanged.
    fn restore(
        &mut self,
        bytes: &[u8],
        decode: impl FnOnce(&[u8], Ordering) -> Result<(S, Vec<LostValue>), String>,
    ) -> io::Result<()> {
        let Some((header, extension, state)) = snapshot::split(bytes) else {
            let reason = "it is not the snapshot of a `Service`";
            return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
        };
        let unknown = |reason| io::Error::new(io::ErrorKind::Unsupported, reason);
        let header = SnapshotHeader::decode(header).map_err(unknown)?;
        Self::check_version(header.version).map_err(unknown)?;
        let has_keys =
            !header.keys.is_empty() || header.kept_keys.is_some() || header.horizon.is_some();
        let horizons = [header.horizon, header.released_horizon];
        let keys = IdempotencyKeys::of(header.keys, header.kept_keys.as_ref(), horizons);
        let keys = keys.ok_or_else(|| unknown("its keys are incomplete".to_owned()))?;
        let (state, lost) = decode(state, header.writer.cmp(&S::VERSION)).map_err(unknown)?;
        self.losses
            .reset_for_snapshot(header.version, extension.dropped_by);
        self.losses.add(header.writer, lost);
        *self = Self {
            time: header.time,
            version: header.version,
            passed: header.passed,
            lineage: extension.lineage,
            keys: has_keys.then(|| Box::new(keys)),
            // Other replicas may still have their own initial states.
            supplied: (header.time == 0).then(Box::default),
            losses: Arc::clone(&self.losses),
            ..Self::new(state)
        };
        Ok(())
    }

    /// Compares a result or a snapshot with that of another replica, as decoded values. Returns
    /// `None` if they cannot be compared.
    fn is_same(kind: CheckKind, own: &[u8], other: &[u8], is_other_version: bool) -> Option<bool> {
        match (kind, own, other) {
            (CheckKind::States, ..) => snapshot::is_same::<S>(own, other, is_other_version),
            (CheckKind::Results, [REPLY, own @ ..], [REPLY, other @ ..]) => {
                equality::is_same::<S::Reply>(own, other, is_other_version)
            }
            (CheckKind::Results, ..) => envelope::are_same_kind(own, other, is_other_version),
        }
    }
}

impl<S: Service> Machine for Served<S> {
    type Output = Bytes;

    const HAS_DISK: bool = false;
    const IS_TYPED: bool = true;
    const SERVICE_VERSION: u32 = S::VERSION;

    /// Returns the version of the service, and the functions with which the host examines commands
    /// and compares replicas without knowing `S`.
    fn rules(&self) -> Option<ServiceHooks> {
        static NEEDS: LazyLock<NeedsVersion> =
            LazyLock::new(|| Arc::new(|command| Envelope::open(command).map_or(0, |it| it.needs)));
        static HAS_KEY: LazyLock<HasKey> = LazyLock::new(|| Arc::new(has_key));
        Some(ServiceHooks {
            version: S::VERSION,
            program: hash_of(type_name::<S>().as_bytes()) ^ u64::from(S::VERSION),
            noop_command: Bytes::from_static(NOOP),
            needs: Arc::clone(&NEEDS),
            has_key: Arc::clone(&HAS_KEY),
            is_same: Arc::new(Self::is_same),
            losses: Arc::clone(&self.losses),
        })
    }

    /// Adopts the initial state that a leader has put into the log, in the format of `first_state`.
    /// Does nothing after the first timestamp. Returns an error if this program cannot read that
    /// state.
    fn begin_with(&mut self, first_state: &[u8]) -> Result<(), String> {
        if self.time != 0 {
            return Ok(());
        }
        let Some((&writer, stored)) = first_state.split_first_chunk() else {
            return Ok(());
        };
        let own = self.first_state().cloned().unwrap_or_default();
        let differs = own != first_state;
        planted!(ServiceFirstState => let differs = false);
        if differs {
            self.adopt(
                u32::from_le_bytes(writer),
                stored,
                own.get(4..).unwrap_or_default(),
            )?;
        }
        self.supplied = None;
        Ok(())
    }

    /// Decodes a command for `apply`, and advances the time and the version of the group to its
    /// timestamp. An error means that this program is too old for the entry, so the replica pauses
    /// before it.
    fn prepare(
        &mut self,
        command: &Command<'_>,
        timestamp: Option<Timestamp>,
    ) -> Result<(), String> {
        let lineage = timestamp.map_or(self.lineage, |it| it.lineage);
        let timestamp = timestamp.unwrap_or_default();
        let version = timestamp.version.max(self.version);
        Self::check_version(version)?;
        let time = timestamp.time.max(self.time);
        let passed = self.passed.saturating_add(timestamp.passed);
        let call = match Envelope::open(command.data) {
            None if command.data == NOOP => PendingCall::Nothing,
            None => return Err("it is not a command of a `Service` in a known format".to_owned()),
            Some(envelope) => self.decode_call(envelope, (time, Uptime(passed)), version)?,
        };
        // The log has no initial state before this command, so only a snapshot can store it.
        if self.supplied.take().is_some() {
            self.losses.lack_first_state();
        }
        // A program can be rolled back only until the group reaches its version.
        if version > self.version {
            self.losses.set_group_version(version);
        }
        self.time = time;
        self.version = version;
        self.passed = passed;
        self.lineage = lineage;
        *self.prepared.get_mut() = Some(call);
        Ok(())
    }

    /// Returns what the leader acts on: the time, the version, the next timers, and the initial
    /// state until the log contains it. Omits a timer that needs a higher version than the group
    /// has.
    fn agenda(&self) -> ServiceSchedule {
        let is_allowed = |command| S::needs_version(command) <= self.version;
        let (timer, on_uptime) = (self.state.next_timer(), self.state.next_uptime_timer());
        let timer = timer.as_ref().filter(|it| is_allowed(&it.1));
        let on_uptime = on_uptime.as_ref().filter(|it| is_allowed(&it.1));
        let encode = |it: &S::Command| envelope::encode_timer::<S>(it).map_err(|it| it.to_string());
        ServiceSchedule {
            time: self.time,
            version: self.version,
            passed: self.passed,
            timer: timer.map(|(time, command)| (milliseconds_of(*time), encode(command))),
            uptime_timer: on_uptime.map(|(time, command)| Box::new((time.0, encode(command)))),
            first_state: self.first_state().cloned(),
        }
    }

    /// Prepares a state from a backup for another cluster or group, whose hosts may run an earlier
    /// release. Drops the horizon of the keys, which such a release cannot read.
    fn leave_cluster(&mut self) {
        self.keys.iter_mut().for_each(|it| it.end_horizon());
    }

    /// Returns for how many milliseconds into the past all idempotency keys are still known.
    /// `limits` contains the time for which keys are kept, in milliseconds, and their memory in
    /// bytes.
    fn key_span(&self, limits: (u64, u64)) -> u64 {
        let (keep_milliseconds, _) = limits;
        let keys = self.keys.as_ref();
        keys.map_or(keep_milliseconds, |keys| keys.span(limits, self.passed))
    }

    fn apply_now(&mut self, command: &Command<'_>) -> Option<Bytes> {
        Some(self.apply(command.index))
    }

    /// Returns `None`, because a service stores nothing on a disk of its own.
    fn stored_position(&self) -> io::Result<Option<Bytes>> {
        Ok(None)
    }

    fn make_durable(&self) -> io::Result<()> {
        Ok(())
    }

    fn save(&self) -> io::Result<Box<dyn Read + Send>> {
        self.save_inspected(Arc::default())
    }

    /// Clones the state and the keys, and returns a reader that encodes them at its first read.
    /// That reader reports its progress and the flaws of the encoding through `monitor`.
    fn save_inspected(&self, monitor: Arc<EncodingMonitor>) -> io::Result<Box<dyn Read + Send>> {
        let keys = self.keys.as_deref();
        let (named, kept_keys) = keys.map(IdempotencyKeys::stored).unwrap_or_default();
        let header = SnapshotHeader {
            writer: S::VERSION,
            version: self.version,
            time: self.time,
            passed: self.passed,
            keys: named,
            horizon: keys.and_then(IdempotencyKeys::horizon),
            kept_keys,
            released_horizon: keys.and_then(IdempotencyKeys::released_horizon),
        };
        let extension = HeaderExtension {
            // The version of the last program that has dropped unknown fields from this state,
            // or 0.
            dropped_by: self.losses.summary().dropped_by_snapshot(),
            // The encoding sets this if the state does not come back equal.
            has_changed: false,
            lineage: self.lineage,
        };
        Ok(Box::new(LazySnapshot::new(
            header,
            extension,
            self.state.clone(),
            monitor,
        )))
    }

    /// Restores a snapshot from a copy in memory, with the rules for data of other versions.
    fn load(&mut self, from: &mut dyn Read, _: &[u8]) -> io::Result<()> {
        let mut bytes = Vec::new();
        from.read_to_end(&mut bytes)?;
        self.restore(&bytes, reading::stored)
    }

    /// Restores a large snapshot without keeping its bytes in memory. Fails unless the state
    /// certainly has the same encoding in this program. After an error, the host calls `load` with
    /// the same data.
    fn load_stream(&mut self, from: &mut dyn Read, _: &[u8]) -> io::Result<()> {
        let first = snapshot::read_first_part(&mut *from)?;
        self.restore(&first, |_, _| {
            let state = format::decode_stream(from, &StepCounter::default());
            Ok((state.ok_or("it needs a closer look")?, Vec::new()))
        })
    }
}

impl<S: Service> Deref for Served<S> {
    type Target = S;

    fn deref(&self) -> &S {
        &self.state
    }
}

impl<S: Service + fmt::Debug> fmt::Debug for Served<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.state.fmt(f)
    }
}

//! The state machine that runs a [`Service`].
//!
//! A snapshot contains the size of its [`Header`] (8 bytes, little-endian), the header, and the state. Both are encoded with `format`.

use std::fmt;
use std::io::{self, Cursor, Read};
use std::ops::Deref;
use std::sync::Arc;

use almadia::LogIndex;
use bytes::{Buf, Bytes};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::envelope::{self, Encoder, Envelope, Kind, NOTHING, REPLY, STAMP};
use super::keys::{Kept, Keys};
use super::{Context, Service, format, milliseconds_of, time_of};
use crate::machine::{Agenda, CheckKind, Command, Machine, Rules, Stamp};

/// A [`Service`] as a state machine. [`HostBuilder::serve`](crate::HostBuilder::serve) creates it for you.
///
/// Pass `Served::new(service)` to the other calls that take a state machine, such as [`group`](crate::Replicated::group) and
/// [`restore`](crate::HostBuilder::restore). A closure that reads the state can use the wrapper like the service itself.
pub struct Served<S: Service> {
    state: S,
    /// The milliseconds since 1970, and the version of the group.
    time: u64,
    version: u32,
    /// The sum of [`Stamp::passed`] in all entries.
    passed: u64,
    keys: Keys,
    replies: Encoder,
    /// The last decoded command. This is never locked: the type only makes the command `Sync`.
    prepared: Mutex<Option<Action<S::Command>>>,
}

enum Action<C> {
    Nothing,
    Refuse(u32),
    Apply(Kind, C),
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Header {
    /// The version of the program that has written the snapshot.
    writer: u32,
    version: u32,
    time: u64,
    #[serde(default)]
    passed: u64,
    keys: Vec<Kept>,
}

impl<S: Service> Served<S> {
    /// Wraps the first state of a service. It must be the same on all hosts.
    pub fn new(state: S) -> Self {
        const { assert!(S::VERSION > 0, "the first version is 1") };
        Self {
            state,
            time: 0,
            version: 1,
            passed: 0,
            keys: Keys::default(),
            replies: Encoder::default(),
            prepared: Mutex::new(None),
        }
    }

    fn check_version(version: u32) -> Result<(), String> {
        match version <= S::VERSION {
            true => Ok(()),
            false => Err(format!(
                "the group has version {version}, but this program has version {}",
                S::VERSION
            )),
        }
    }

    /// Decodes data that is valid for a version that this program has. An older program may have had further fields, and a newer one
    /// may have added some. But with the same version, an unknown field shows a change that was not declared.
    fn decode<T: Serialize + DeserializeOwned>(writer: u32, bytes: &[u8]) -> Result<T, String> {
        match writer == S::VERSION && !planted!(ServiceUnknownField) {
            true => format::decode_all(bytes),
            false => format::decode(bytes),
        }
    }

    fn due_timer(&self, now: u64) -> Option<S::Command> {
        let (time, command) = self.state.next_timer()?;
        (milliseconds_of(time) <= now).then_some(command)
    }

    fn apply(&mut self, index: LogIndex) -> Bytes {
        let action = self.prepared.get_mut().take();
        let action = action.expect("each command is prepared before it is applied");
        self.keys.expire(self.passed);
        let (key, command) = match action {
            Action::Nothing => (None, None),
            Action::Refuse(needs) => return envelope::encode_refusal(needs),
            // The command in the entry may be outdated. It only shows whether this program knows such commands.
            Action::Apply(Kind::Timer, _) => {
                let timer = self.due_timer(self.time);
                let is_allowed = |it: &S::Command| S::needs_version(it) <= self.version;
                (None, timer.filter(is_allowed))
            }
            Action::Apply(Kind::Call(key), command) => (key, Some(command)),
        };
        if let Some(result) = key.as_ref().and_then(|it| self.keys.result(&it.name)) {
            return result;
        }
        let Some(command) = command else {
            return Bytes::from_static(NOTHING);
        };
        let context = Context::new(index, time_of(self.time), self.version);
        let reply = self.state.apply(command, &context);
        let result = self.replies.encode_reply(&reply);
        planted!(ServiceKeyForgotten => return result);
        if let Some(key) = key {
            self.keys.add(*key, result.clone(), self.passed);
        }
        result
    }

    fn write_snapshot(header: &Header, state: S) -> Result<Vec<u8>, String> {
        let mut out = vec![0; 8];
        format::encode(header, &mut out)?;
        let start = out.len();
        out[..8].copy_from_slice(&(start as u64 - 8).to_le_bytes());
        format::encode(&state, &mut out)?;
        drop(state);
        // The snapshot replaces log entries, so it must be possible to restore it.
        format::decode_all::<S>(&out[start..])?;
        Ok(out)
    }

    fn is_same(kind: CheckKind, own: &[u8], other: &[u8], is_other_version: bool) -> bool {
        match (kind, own, other) {
            (CheckKind::States, ..) => split(own)
                .zip(split(other))
                .is_some_and(|(own, other)| format::is_same::<S>(own.1, other.1, is_other_version)),
            (CheckKind::Results, [REPLY, own @ ..], [REPLY, other @ ..]) => {
                format::is_same::<S::Reply>(own, other, is_other_version)
            }
            // In the other results, only the kind is the same everywhere.
            (CheckKind::Results, ..) => own.first() == other.first(),
        }
    }
}

/// Returns the header and the state in a snapshot.
fn split(mut snapshot: &[u8]) -> Option<(&[u8], &[u8])> {
    let length = snapshot.try_get_u64_le().ok()?;
    snapshot.split_at_checked(length.try_into().ok()?)
}

impl<S: Service> Machine for Served<S> {
    type Output = Bytes;

    const HAS_DISK: bool = false;
    const IS_TYPED: bool = true;

    fn rules(&self) -> Option<Rules> {
        Some(Rules {
            version: S::VERSION,
            stamp_command: Bytes::from_static(STAMP),
            is_same: Arc::new(Self::is_same),
        })
    }

    fn prepare(&mut self, command: &Command<'_>, stamp: Option<Stamp>) -> Result<(), String> {
        let stamp = stamp.unwrap_or_default();
        let version = stamp.version.max(self.version);
        Self::check_version(version)?;
        let action = match Envelope::open(command.data) {
            None if command.data == STAMP => Action::Nothing,
            None => return Err("it is not a command of a `Service` in a known format".to_owned()),
            Some(it) if it.needs > version && !planted!(ServiceEarlyCommand) => {
                Action::Refuse(it.needs)
            }
            Some(it) => Action::Apply(it.kind, Self::decode(it.writer, it.command)?),
        };
        (self.time, self.version) = (stamp.time.max(self.time), version);
        self.passed = self.passed.saturating_add(stamp.passed);
        *self.prepared.get_mut() = Some(action);
        Ok(())
    }

    fn agenda(&self) -> Agenda {
        let timer = self.state.next_timer();
        let timer = timer.filter(|it| S::needs_version(&it.1) <= self.version);
        let encode = |it: &S::Command| envelope::encode_timer::<S>(it).map_err(|it| it.to_string());
        Agenda {
            time: self.time,
            version: self.version,
            passed: self.passed,
            timer: timer.map(|(time, command)| (milliseconds_of(time), encode(&command))),
        }
    }

    fn apply_now(&mut self, command: &Command<'_>) -> Option<Bytes> {
        Some(self.apply(command.index))
    }

    fn stored_position(&self) -> io::Result<Option<Bytes>> {
        Ok(None)
    }

    fn make_durable(&self) -> io::Result<()> {
        Ok(())
    }

    fn save(&self) -> io::Result<Box<dyn Read + Send>> {
        let header = Header {
            writer: S::VERSION,
            version: self.version,
            time: self.time,
            passed: self.passed,
            keys: self.keys.list(),
        };
        let state = self.state.clone();
        let encode = move || Self::write_snapshot(&header, state);
        Ok(Box::new(Lazy(Some(encode), Cursor::default())))
    }

    fn load(&mut self, from: &mut dyn Read, _: &[u8]) -> io::Result<()> {
        let mut bytes = Vec::new();
        from.read_to_end(&mut bytes)?;
        let Some((header, state)) = split(&bytes) else {
            let reason = "it is not the snapshot of a `Service`";
            return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
        };
        let unknown = |reason| io::Error::new(io::ErrorKind::Unsupported, reason);
        let header: Header = format::decode(header).map_err(unknown)?;
        Self::check_version(header.version).map_err(unknown)?;
        let state = Self::decode(header.writer, state).map_err(unknown)?;
        *self = Self {
            time: header.time,
            version: header.version,
            passed: header.passed,
            keys: Keys::of(header.keys),
            ..Self::new(state)
        };
        Ok(())
    }
}

/// A snapshot that is encoded by the thread that reads it.
struct Lazy<F>(Option<F>, Cursor<Vec<u8>>);

impl<F: FnOnce() -> Result<Vec<u8>, String>> Read for Lazy<F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if let Some(encode) = self.0.take() {
            let failed = |why| format!("the state cannot be encoded and decoded again: {why}");
            self.1 = Cursor::new(encode().map_err(failed).map_err(io::Error::other)?);
        }
        self.1.read(buffer)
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

//! The bytes around an encoded command and around an encoded reply. All integers are little-endian.
//!
//! A command begins with its kind (1 byte), the version of the program that has written it, and the
//! version that it needs (4 bytes each). A call with an idempotency key continues with the two
//! limits of the keys (8 bytes each), the size of the key (4 bytes), and the key. A
//! [`KEPT_CALL`] then has the number of released keys (1 byte, with the bit [`RELEASABLE`]), and
//! their ids. A result begins with its kind (1 byte). A reply that has changed in its encoding is
//! followed by the reason and by [`CHANGED`].

use std::cell::Cell;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use serde::Serialize;
use serde::de::DeserializeOwned;
use twox_hash::XxHash3_128;

use super::reading::{self, DecodedValue};
use super::value::Value;
use super::{Service, depth, equality, format, packing, sets};
use crate::error::{CallError, MAX_KEY_BYTES, MAX_WRITE_BYTES, WriteError};
use crate::machine::StepCounter;

const CALL: u8 = 1;
const KEYED_CALL: u8 = 2;
const TIMER: u8 = 3;
/// The command that only carries a timestamp. It has no further bytes.
pub(super) const NOOP: &[u8] = &[4];
/// Like [`KEYED_CALL`], but an earlier call with the key must have had the same command.
const COMPARED_CALL: u8 = 5;
/// A [`KeyTime`] with the [bound](super::bounds) follows, and then a whole call with a key.
const BOUNDED: u8 = 6;
/// Like [`COMPARED_CALL`], but its key is never dropped early.
const KEPT_CALL: u8 = 8;
/// Like [`CALL`], with a [packed](packing) command.
const PACKED_CALL: u8 = 9;

/// The encoded reply follows.
pub const REPLY: u8 = 1;
/// The command needs the version that follows, in 4 bytes.
pub const REFUSED: u8 = 2;
/// The reply cannot be encoded, for the reason that follows.
const BAD_REPLY: u8 = 3;
/// An earlier call had the same key. Its result follows, if that was kept. Replicas do not compare
/// it again, because another version of the program may have encoded it.
pub const REPEATED: u8 = 4;
/// The result of a timestamp, and of a timer that is no longer due.
pub const NOTHING: &[u8] = &[5];
/// The result of a call whose key has belonged to another command.
pub const OTHER_COMMAND: &[u8] = &[REPEATED, 6];
/// The key is unknown, and may have been dropped. The current `KeyTime` follows, and the lowest
/// bound that would do, in 8 bytes.
pub const FORGOTTEN: u8 = 7;
/// The result of a call whose key is new, and does not fit into the memory.
pub const TOO_MANY_KEYS: &[u8] = &[8];
/// No value begins with this byte.
const CHANGED: u8 = 0xc1;

/// The sizes of the memory that small replies share, and small commands. A reply can be kept for
/// long, but the engine copies a command at once.
const REPLY_BLOCK_BYTES: usize = 512;
const COMMAND_BLOCK_BYTES: usize = 8 << 10;

thread_local! {
    static COMMANDS: Cell<Encoder> = Cell::default();
    static REPLIES: Cell<Encoder> = Cell::default();
}

/// The results for all replies of one byte, such as `()`, `true` and small numbers. Their clones
/// cost nothing.
static TINY_REPLIES: [[u8; 2]; 256] = {
    let (mut all, mut byte) = ([[REPLY, 0]; 256], 0);
    while byte < all.len() {
        all[byte][1] = byte as u8;
        byte += 1;
    }
    all
};

/// The idempotency key of a call, and the limits of its host. All replicas use these limits, so
/// they keep the same keys.
#[derive(Clone, Debug)]
pub struct Key {
    /// The key itself.
    pub name: Bytes,
    /// The time for which the key is kept.
    pub keep_milliseconds: u64,
    /// The memory for all keys and their replies.
    pub max_bytes: u64,
    /// The rules by which the replicas treat the key.
    pub format: KeyFormat,
}

/// The kinds of entries with an idempotency key.
#[derive(Clone, Debug)]
pub enum KeyFormat {
    /// A duplicate gets the first reply, whatever its command. Only stored logs contain this.
    Uncompared,
    /// The same key with another command is an error. Hosts write this until their upgrade is
    /// finalized.
    Compared,
    /// Like `Compared`, and the group refuses a new key instead of dropping another one early.
    Kept {
        /// At most `MAX_RELEASES` keys that no caller will use again.
        released: Vec<KeyId>,
        /// Whether the caller may release this key, if it knows of no other attempt.
        is_releasable: bool,
    },
}

/// The number of released keys that one call carries at most.
pub(crate) const MAX_RELEASES: usize = 64;
/// Marks a call whose key may be released. It shares a byte with the number of released keys.
const RELEASABLE: u8 = 0x80;

/// The hash that stands for an idempotency key. It is stored, so its algorithm must never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyId([u8; 16]);

impl KeyId {
    /// Returns the id of the key with this name.
    #[must_use]
    pub fn of(name: &[u8]) -> Self {
        Self(XxHash3_128::oneshot(name).to_le_bytes())
    }

    pub(super) fn read(bytes: &mut &[u8]) -> Option<Self> {
        let (&id, rest) = bytes.split_first_chunk()?;
        *bytes = rest;
        Some(Self(id))
    }

    pub(super) fn write(self, out: &mut Vec<u8>) {
        out.put_slice(&self.0);
    }
}

/// A reading of the clock by which keys age. A recovery can set that clock back, so a reading
/// counts only with its lineage.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct KeyTime {
    pub(super) lineage: u64,
    pub(super) passed: u64,
}

impl KeyTime {
    /// Encodes the byte `kind`, this time, and then `rest`.
    fn between(self, kind: u8, rest: &[u8]) -> Bytes {
        [
            &[kind][..],
            &self.lineage.to_le_bytes(),
            &self.passed.to_le_bytes(),
            rest,
        ]
        .concat()
        .into()
    }

    /// Reverses `between`: returns the time and the remaining bytes. Returns `None` unless the
    /// bytes begin with `kind` and a time.
    fn after(kind: u8, bytes: &[u8]) -> Option<(Self, &[u8])> {
        let mut rest = bytes.strip_prefix(&[kind])?;
        let lineage = rest.try_get_u64_le().ok()?;
        let passed = rest.try_get_u64_le().ok()?;
        Some((Self { lineage, passed }, rest))
    }
}

/// Prefixes an encoded call with a time that is not later than its first attempt. The replicas
/// refuse an unknown key if they have dropped a key that was added since then.
pub(super) fn with_bound(bound: KeyTime, call: &[u8]) -> Bytes {
    bound.between(BOUNDED, call)
}

/// Encodes the refusal of a call whose key may have been dropped. `horizon` is the lowest bound
/// that the group accepts.
pub(super) fn encode_forgotten(now: KeyTime, horizon: u64) -> Bytes {
    now.between(FORGOTTEN, &horizon.to_le_bytes())
}

/// Returns the time and the horizon from `encode_forgotten`, or `None` for any other result.
pub(super) fn decode_forgotten(result: &[u8]) -> Option<(KeyTime, u64)> {
    let (now, mut rest) = KeyTime::after(FORGOTTEN, result)?;
    Some((now, rest.try_get_u64_le().ok()?))
}

pub(super) enum CommandKind {
    Call(Option<Box<Key>>),
    Timer,
}

pub(super) struct Envelope<'a> {
    pub(super) kind: CommandKind,
    pub(super) writer: u32,
    pub(super) needs: u32,
    pub(super) bound: Option<KeyTime>,
    pub(super) command: &'a [u8],
    pub(super) is_packed: bool,
}

impl<'a> Envelope<'a> {
    /// Returns whether this call has a key that must not be used with another command.
    pub(super) fn is_compared(&self) -> bool {
        let is_compared = |key: &Key| !matches!(key.format, KeyFormat::Uncompared);
        matches!(&self.kind, CommandKind::Call(Some(key)) if is_compared(key))
    }

    /// Decodes the header of a command. Returns `None` for an unknown kind, for a bare timestamp,
    /// or if the bytes end too early.
    pub(super) fn open(bytes: &'a [u8]) -> Option<Self> {
        let (bound, mut bytes) = match KeyTime::after(BOUNDED, bytes) {
            Some((bound, call)) => (Some(bound), call),
            None => (None, bytes),
        };
        let kind = bytes.try_get_u8().ok()?;
        let writer = bytes.try_get_u32_le().ok()?;
        let needs = bytes.try_get_u32_le().ok()?;
        let is_packed = kind == PACKED_CALL;
        let kind = match kind {
            CALL | PACKED_CALL => CommandKind::Call(None),
            TIMER => CommandKind::Timer,
            KEYED_CALL | COMPARED_CALL | KEPT_CALL => {
                let keep_milliseconds = bytes.try_get_u64_le().ok()?;
                let max_bytes = bytes.try_get_u64_le().ok()?;
                let length = bytes.try_get_u32_le().ok()? as usize;
                let name;
                (name, bytes) = bytes.split_at_checked(length)?;
                let name = Bytes::copy_from_slice(name);
                let format = match kind {
                    KEYED_CALL => KeyFormat::Uncompared,
                    COMPARED_CALL => KeyFormat::Compared,
                    _ => {
                        let count = bytes.try_get_u8().ok()?;
                        let ids = (0..count & !RELEASABLE).map(|_| KeyId::read(&mut bytes));
                        KeyFormat::Kept {
                            released: ids.collect::<Option<_>>()?,
                            is_releasable: count & RELEASABLE != 0,
                        }
                    }
                };
                CommandKind::Call(Some(Box::new(Key {
                    name,
                    keep_milliseconds,
                    max_bytes,
                    format,
                })))
            }
            _ => return None,
        };
        Some(Self {
            kind,
            writer,
            needs,
            bound,
            command: bytes,
            is_packed,
        })
    }
}

/// The kinds of entries for a call.
#[derive(Clone, Copy, Debug)]
pub enum CallFormat<'a> {
    /// A call without a key, which all releases can read.
    Plain,
    /// Its lists of bytes are packed if that is possible. This needs a finalized upgrade to 0.2.
    Packed,
    /// A call with an idempotency key.
    Keyed(&'a Key),
}

/// Encodes a call.
///
/// # Errors
///
/// If the command or the key is too large, or if the hosts could not decode the command.
pub fn encode_call<S: Service>(
    command: &S::Command,
    format: CallFormat<'_>,
) -> Result<Bytes, CallError> {
    // An older program may ignore a field on which the caller relies.
    let needs = match S::needs_version(command) {
        0 => S::VERSION,
        declared => declared,
    };
    let key = match format {
        CallFormat::Plain | CallFormat::Packed => {
            let is_packed = matches!(format, CallFormat::Packed);
            let kind = if is_packed { PACKED_CALL } else { CALL };
            return encode_command::<S>((kind, needs), command, |_| ());
        }
        CallFormat::Keyed(key) => key,
    };
    if !(1..=MAX_KEY_BYTES).contains(&key.name.len()) {
        return Err(CallError::Key);
    }
    let kind = match key.format {
        KeyFormat::Uncompared => KEYED_CALL,
        KeyFormat::Compared => COMPARED_CALL,
        KeyFormat::Kept { .. } => KEPT_CALL,
    };
    encode_command::<S>((kind, needs), command, |out| {
        out.put_u64_le(key.keep_milliseconds);
        out.put_u64_le(key.max_bytes);
        out.put_u32_le(key.name.len() as u32);
        out.put_slice(&key.name);
        if let KeyFormat::Kept {
            released,
            is_releasable,
        } = &key.format
        {
            out.put_u8(released.len() as u8 | if *is_releasable { RELEASABLE } else { 0 });
            released.iter().for_each(|it| it.write(out));
        }
    })
}

/// Returns whether an encoded command has an idempotency key. Only such calls get a bound.
pub(super) fn has_key(command: &[u8]) -> bool {
    matches!(
        command.first(),
        Some(&(KEYED_CALL | COMPARED_CALL | KEPT_CALL | BOUNDED))
    )
}

/// Encodes the command of a timer, in an allocation of its own.
pub(super) fn encode_timer<S: Service>(command: &S::Command) -> Result<Bytes, CallError> {
    let needs = S::needs_version(command).max(1);
    // A distant timer would keep its whole block.
    encode_command::<S>((TIMER, needs), command, |_| ()).map(|it| Bytes::copy_from_slice(&it))
}

/// Encodes the command that completes an effect. It needs a version only if the service declares
/// one, because each refusal would repeat the effect.
pub(crate) fn encode_completion<S: Service>(command: &S::Command) -> Result<Bytes, CallError> {
    encode_command::<S>((CALL, S::needs_version(command).max(1)), command, |_| ())
}

/// Encodes a command with its header, and checks that it can be decoded without loss. `needs`
/// is the version that the group must have. `more` appends the fields that only this kind has.
fn encode_command<S: Service>(
    (kind, needs): (u8, u32),
    command: &S::Command,
    more: impl FnOnce(&mut Vec<u8>),
) -> Result<Bytes, CallError> {
    // A thread that is ending has no encoder any more.
    let mut encoder = COMMANDS.try_with(Cell::take).unwrap_or_default();
    let out = &mut encoder.encoded;
    out.put_u8(kind);
    out.put_u32_le(S::VERSION);
    out.put_u32_le(needs);
    more(out);
    let start = out.len();
    let encoded = match kind {
        // The replicas compare the encodings, and the sets of a retry can have another order.
        COMPARED_CALL | KEPT_CALL => sets::encode_sorted(command).map(|it| out.put_slice(&it)),
        PACKED_CALL => depth::check(command, &StepCounter::default()).and_then(|counts| {
            if packing::pack(command, counts, out) {
                return Ok(());
            }
            out[0] = CALL;
            format::write(command, out)
        }),
        _ => format::encode(command, out),
    };
    encoded.map_err(CallError::Command)?;
    if out.len() > MAX_WRITE_BYTES {
        return Err(WriteError::TooLarge(out.len()).into());
    }
    // In the log, such a command would pause every host, or do what the caller has not asked for.
    // A packed one is checked already.
    if out[0] != PACKED_CALL {
        check_command(command, &out[start..]).map_err(CallError::Command)?;
    }
    let bytes = encoder.take(COMMAND_BLOCK_BYTES);
    let _ = COMMANDS.try_with(|it| it.set(encoder));
    Ok(bytes)
}

/// Returns an error unless a command comes back complete and equal from its encoding. A command
/// that differs from itself, as with a NaN, cannot be compared.
fn check_command<C: Serialize + DeserializeOwned + PartialEq>(
    command: &C,
    bytes: &[u8],
) -> Result<(), String> {
    let steps = StepCounter::default();
    let back = DecodedValue::of(bytes, &steps)?;
    back.check_complete()?;
    let mismatch = equality::mismatch(command, &back).filter(|it| !it.has_nan);
    mismatch.map_or(Ok(()), |it| Err(it.text))
}

/// Memory for encoding. Small values share a block, because an allocation would cost more than
/// their encoding.
#[derive(Default)]
struct Encoder {
    encoded: Vec<u8>,
    block: BytesMut,
}

impl Encoder {
    /// Removes and returns the encoded bytes. Up to an eighth of `block_bytes`, they are copied
    /// into the shared block. Larger ones keep their buffer.
    fn take(&mut self, block_bytes: usize) -> Bytes {
        let length = self.encoded.len();
        if length > block_bytes / 8 {
            return std::mem::take(&mut self.encoded).into();
        }
        if self.block.capacity() < length {
            self.block = BytesMut::with_capacity(block_bytes);
        }
        self.block.extend_from_slice(&self.encoded);
        self.encoded.clear();
        self.block.split().freeze()
    }

    /// Checks that the encoded reply decodes to a value equal to `reply`. If the value differs,
    /// appends a description of the difference and the byte `CHANGED`, so that the caller gets an
    /// error. Appends nothing if the reply cannot be decoded, or only differs from itself, as with
    /// a NaN.
    fn check_reply<R: Serialize + DeserializeOwned + PartialEq>(&mut self, reply: &R) {
        if let Err(reason) = equality::check_encoding(reply, &self.encoded[1..]) {
            self.encoded.extend(reason.bytes().chain([CHANGED]));
        }
    }

    /// Encodes a reply as the result of a command. If it cannot be encoded or is too large, the
    /// result contains the reason instead.
    fn encode_reply<R: Serialize + DeserializeOwned + PartialEq>(&mut self, reply: &R) -> Bytes {
        self.encoded.push(REPLY);
        let encoded = format::encode(reply, &mut self.encoded).map(|()| self.check_reply(reply));
        let reason = match (encoded, &self.encoded[..]) {
            (Ok(()), &[_, byte]) => {
                self.encoded.clear();
                return Bytes::from_static(&TINY_REPLIES[usize::from(byte)]);
            }
            (Ok(()), all) if all.len() <= MAX_WRITE_BYTES => return self.take(REPLY_BLOCK_BYTES),
            (Ok(()), _) => format!(
                "it has more than {MAX_WRITE_BYTES} bytes. Return less, and use `read` for the rest"
            ),
            (Err(reason), _) => reason,
        };
        self.encoded = Vec::new();
        [&[BAD_REPLY], reason.as_bytes()].concat().into()
    }
}

/// Encodes a reply as the result of a command, with the reusable encoder of this thread.
pub(super) fn encode_reply<R: Serialize + DeserializeOwned + PartialEq>(reply: &R) -> Bytes {
    let mut encoder = REPLIES.try_with(Cell::take).unwrap_or_default();
    let bytes = encoder.encode_reply(reply);
    let _ = REPLIES.try_with(|it| it.set(encoder));
    bytes
}

/// Encodes the result of a command that needs the version `needs`, which the group has not reached.
pub(super) fn encode_refusal(needs: u32) -> Bytes {
    [&[REFUSED][..], &needs.to_le_bytes()].concat().into()
}

/// Returns whether two results are of the same kind, which their first byte names. Use this for
/// results that are not both replies, because only their kind is the same on all replicas. Returns
/// `None` if the programs have different versions and only one of them could encode its reply. That
/// does not prove a divergence.
pub(super) fn are_same_kind(own: &[u8], other: &[u8], is_other_version: bool) -> Option<bool> {
    let is_of_encoding = matches!(
        (own, other),
        ([REPLY, ..], [BAD_REPLY, ..]) | ([BAD_REPLY, ..], [REPLY, ..])
    );
    if is_of_encoding && is_other_version {
        return None;
    }
    Some(own.first() == other.first())
}

/// Returns the reason that follows a reply that has changed in its encoding.
fn change_reason_of(reply: &[u8]) -> Option<String> {
    // Most replies need no parsing. But the last byte alone proves nothing, because a value can end
    // with it too.
    if reply.last() != Some(&CHANGED) {
        return None;
    }
    let (_, rest) = Value::split(reply)?;
    let reason = rest.strip_suffix(&[CHANGED])?;
    Some(format!(
        "it has changed in its encoding: {}",
        String::from_utf8_lossy(reason)
    ))
}

/// Decodes the result of a call.
///
/// # Errors
///
/// If the result contains no reply.
pub fn decode_reply<S: Service>(mut result: &[u8]) -> Result<S::Reply, CallError> {
    // The bytes can come from another host, so they must not decide the depth of the recursion.
    while let [REPEATED, REPEATED, ..] = result {
        result = &result[1..];
    }
    match *result {
        _ if result == OTHER_COMMAND => Err(CallError::OtherCommand),
        _ if result == TOO_MANY_KEYS => Err(CallError::TooManyKeys),
        [REPLY, ref reply @ ..] => change_reason_of(reply).map_or_else(|| reading::reply(reply), Err).map_err(CallError::Reply),
        [REFUSED, a, b, c, d] => Err(CallError::NeedsVersion(u32::from_le_bytes([a, b, c, d]))),
        [BAD_REPLY, ref reason @ ..] => Err(CallError::Reply(String::from_utf8_lossy(reason).into_owned())),
        [FORGOTTEN, ..] => Err(CallError::KeyForgotten),
        [REPEATED] => Err(CallError::Reply(
            "an earlier call had this key, and its reply was not kept. Read the state, or raise `max_key_bytes`".to_owned(),
        )),
        [REPEATED, ref first @ ..] => decode_reply::<S>(first),
        _ => Err(WriteError::ResultLost.into()),
    }
}

#[cfg(test)]
#[test]
fn the_released_bytes_stay() {
    use crate::testing::samples;

    #[derive(Clone, PartialEq, Serialize, serde::Deserialize)]
    struct Sink;

    impl Service for Sink {
        type Command = u8;
        type Reply = ();

        fn apply(&mut self, _: u8, _: &super::Context) {}
    }

    #[derive(Clone, PartialEq, Serialize, serde::Deserialize)]
    struct Lists;

    impl Service for Lists {
        type Command = Vec<u8>;
        type Reply = ();

        fn apply(&mut self, _: Vec<u8>, _: &super::Context) {}
    }

    let key = |format| Key {
        name: "key".into(),
        keep_milliseconds: 2,
        max_bytes: 3,
        format,
    };
    let call = |key: Option<Key>| {
        let format = key.as_ref().map_or(CallFormat::Plain, CallFormat::Keyed);
        encode_call::<Sink>(&4, format).unwrap()
    };
    let time = KeyTime {
        lineage: 5,
        passed: 6,
    };
    assert_eq!(encode_completion::<Sink>(&4), Ok(call(None)));
    assert_eq!(encode_call::<Sink>(&4, CallFormat::Packed), Ok(call(None)));
    let all = [
        with_bound(time, &call(Some(key(KeyFormat::Uncompared)))),
        encode_forgotten(time, 7),
        call(None),
        call(Some(key(KeyFormat::Uncompared))),
        call(Some(key(KeyFormat::Compared))),
        call(Some(key(KeyFormat::Kept {
            released: vec![KeyId::of(b"old")],
            is_releasable: false,
        }))),
        TOO_MANY_KEYS.into(),
        encode_timer::<Sink>(&4).unwrap(),
        NOOP.into(),
        encode_reply(&"reply".to_owned()),
        encode_refusal(2),
        NOTHING.into(),
        OTHER_COMMAND.into(),
        call(Some(key(KeyFormat::Kept {
            released: vec![],
            is_releasable: true,
        }))),
        encode_call::<Lists>(&vec![200; 64], CallFormat::Packed).unwrap(),
    ];
    samples::pin_kinds("envelope", &all, include_str!("envelope.rs"));
}

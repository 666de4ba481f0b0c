//! Typed services: the trait that a user implements, and its translation into a state machine.
//!
//! The way of a call:
//!
//! 1. The handle encodes the command with `format`, after `depth` has checked its shape. `envelope`
//!    adds the versions and the idempotency key.
//! 2. The leader appends it with a timestamp, which contains the time and the version of the group.
//! 3. On each host, `served` decodes the command. `structure` finds what this would lose, and
//!    `reading` decides whether the replica has to pause before this entry. Both see the bytes as a
//!    `value`.
//! 4. `served` looks for the key in `keys`, calls [`Service::apply`], and encodes the reply.
//! 5. `consistency` compares the replies with those of the other replicas, with the help of
//!    `equality`. It also provides the timestamps.
//!
//! `snapshot` encodes the whole state, and checks that it comes back. For a large one, it compares
//! only a `fingerprint`. `effects` is the work that follows a command outside of the state.
//! `uptime` and `history` are parts of the [`Context`]. `own_types` decodes the messages of the host itself.

mod bounds;
pub(crate) mod consistency;
mod depth;
pub(crate) mod effects;
mod envelope;
mod equality;
mod fingerprint;
pub(crate) mod format;
mod history;
mod keys;
pub(crate) mod own_types;
mod packing;
pub(crate) mod reading;
mod served;
pub(crate) mod sets;
mod snapshot;
mod structure;
mod uptime;
mod value;

use std::time::{Duration, SystemTime};

use almadia::LogIndex;
use serde::Serialize;
use serde::de::DeserializeOwned;

pub use self::bounds::Bounds;
pub(crate) use self::consistency::{
    CheckResult, Checks, Checksum, ClockSample, Clocks, InternalCommand, KindVersion,
    LeaderProgress, LocalStatus, StateComparison,
};
pub use self::effects::{EffectId, Effects, Work};
pub use self::envelope::{
    CallFormat, FORGOTTEN, Key, KeyFormat, KeyId, NOTHING, OTHER_COMMAND, REFUSED, REPEATED, REPLY,
    TOO_MANY_KEYS, decode_reply, encode_call,
};
pub(crate) use self::envelope::{MAX_RELEASES, encode_completion};
pub(crate) use self::equality::check_encoding;
pub(crate) use self::history::ClusterEra;
pub use self::history::{History, Revisions};
pub use self::served::Served;
pub use self::uptime::Uptime;

/// A replicated service with typed commands. The host encodes commands, replies and snapshots with
/// serde.
///
/// Every host applies the same commands in the same order. So [`apply`](Self::apply) must depend
/// only on the state, the command and the [`Context`]. The hosts compare their replies, and a host
/// that differs from the majority stops.
///
/// ```
/// use almadia_host::{Context, Host, Service};
/// use serde::{Deserialize, Serialize};
///
/// #[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
/// struct Counter(u64);
///
/// impl Service for Counter {
///     type Command = u64;
///     type Reply = u64;
///
///     fn apply(&mut self, amount: u64, _: &Context) -> u64 {
///         self.0 = self.0.wrapping_add(amount);
///         self.0
///     }
/// }
///
/// # let directory = tempfile::tempdir()?;
/// let counter = Host::builder(directory.path()).serve(Counter::default())?;
/// assert_eq!(counter.call_blocking(5)?, 5);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// # Types
///
/// The format is MessagePack with the names of fields and variants. So their order can change, and
/// a new field can have a `#[serde(default)]`. These limits apply:
///
/// * A value has at most 128 levels, and a command or a reply has at most [16
///   MiB](crate::MAX_WRITE_BYTES).
/// * `Some(None)` and `Some(())` are refused, because the format cannot distinguish them from
///   `None`.
/// * [`Bytes`](crate::Bytes) and `String` are faster than a `Vec<u8>`. The difference is small only
///   in a command without an idempotency key that has no `Bytes`, numbers of 128 bits, hash
///   collections, `flatten`, `tag` or `untagged`.
///
/// A snapshot clones the state while commands wait, and another thread encodes the clone. So clones
/// must not share memory that `apply` changes in place. Persistent collections make the clone free:
/// `OrdMap` of the crate `imbl` even has the encoding of a `BTreeMap`.
///
/// The host tries a snapshot soon after changes. It reports a state that [cannot be
/// saved](crate::Problem::Machine) or that [does not come back equal](crate::Problem::Encoding). A
/// call whose command or reply does not come back equal returns an error.
///
/// A value with a NaN cannot be compared. These attributes of serde can change a value:
///
/// * With `skip` and its variants, a field gets its default. With `skip_serializing_if`, it does
///   so even if the default differs from the omitted value.
/// * With `untagged`, the first variant that fits replaces the sent one.
/// * With `flatten` on an `Option`, `None` can become `Some` if all inner fields are optional.
/// * With `with`, `from` or `into`, the value changes if the two directions do not match.
///
/// # Upgrades
///
/// A host that does not know a variant or a field pauses before this command, and reports
/// [`Problem::NeedsUpgrade`](crate::Problem::NeedsUpgrade). It continues after its upgrade. To
/// upgrade without any pause:
///
/// 1. Increase [`VERSION`](Self::VERSION).
/// 2. Return the old version from [`needs_version`](Self::needs_version) for each command that the
///    old program applies in the same way. Return the new version for all others.
/// 3. In `apply`, use new fields and new behaviour only if [`Context::version`] is high enough.
/// 4. List the fields that you have removed in [`REMOVED_FIELDS`](Self::REMOVED_FIELDS).
///
/// `docs/upgrades.md` in the repository lists each ordinary change.
pub trait Service:
    Clone + PartialEq + Serialize + DeserializeOwned + Send + Sync + 'static
{
    /// A request to change the state. Usually, this is an enum.
    type Command: Serialize + DeserializeOwned + PartialEq + Send + 'static;
    /// The result of a command.
    type Reply: Serialize + DeserializeOwned + PartialEq + Send + 'static;

    /// The version of this program, from 1 on.
    ///
    /// A group begins with version 1. Its version rises as soon as all members that can store it
    /// run a later one, and have read their data with it. All placed groups of a kind rise
    /// together. Until then, a host can roll back to the older program. Afterwards, the older
    /// program refuses to open the group. [`hold_version`](crate::HostBuilder::hold_version) delays
    /// this.
    const VERSION: u32 = 1;

    /// The names of the stored fields whose values this version drops on purpose. A name counts for
    /// all types of the service.
    ///
    /// A removed field looks like a renamed one without its alias. So during an upgrade, a replica
    /// pauses if it would drop the values of any other field, and the version does not rise. You can
    /// delete a name when the version has risen and each replica has written a snapshot.
    const REMOVED_FIELDS: &'static [&'static str] = &[];

    /// Applies a committed command, and returns its reply.
    ///
    /// This method must not panic, and must not wait for any group of this host: see
    /// [`StateMachine::apply`](crate::StateMachine::apply).
    fn apply(&mut self, command: Self::Command, context: &Context) -> Self::Reply;

    /// Returns the first version that applies this command as its caller expects.
    ///
    /// While the group has a lower version, the command is refused with
    /// [`CallError::NeedsVersion`](crate::CallError::NeedsVersion). Otherwise, older programs apply
    /// the command, and ignore added fields until their upgrade.
    ///
    /// The default of 0 declares nothing. A call then needs [`VERSION`](Self::VERSION), so upgraded
    /// hosts refuse all calls until the upgrade is complete. The commands of timers and effects then
    /// need no version.
    fn needs_version(_command: &Self::Command) -> u32 {
        0
    }

    /// Returns the time of the next timer, and its command. The host calls this after each batch of
    /// commands, so it should be fast.
    ///
    /// The group applies the command when its [time](Context::time) has reached this one, unless
    /// this method no longer returns a timer that is due. The command must remove or postpone the
    /// timer. Each command is an entry of the log, so it is cheaper to let one command handle
    /// everything that is due.
    ///
    /// A timer that [needs a higher version](Self::needs_version) waits for it, and so do all later
    /// ones. So let `apply` create such a timer only if [`Context::version`] allows it.
    fn next_timer(&self) -> Option<(SystemTime, Self::Command)> {
        None
    }

    /// Like [`next_timer`](Self::next_timer), on the [clock](Context::uptime) that stands still
    /// while the group has no working leader. Use this for the end of a lease.
    ///
    /// While such a timer is pending, an idle leader appends an entry after each eighth of the
    /// remaining time, but at most two in an election timeout. A failover loses the time since the
    /// last entry, so the timer can be late.
    fn next_uptime_timer(&self) -> Option<(Uptime, Self::Command)> {
        None
    }
}

/// The circumstances of a command. They are the same on all hosts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Context {
    /// The index of the command in the log. It is higher than that of the previous command.
    pub index: LogIndex,
    /// The time at which the leader has appended the command, in whole milliseconds. It never goes
    /// backwards. See [`max_clock_offset`](crate::HostBuilder::max_clock_offset).
    pub time: SystemTime,
    /// The version of the group. It is at most the [`VERSION`](Service::VERSION) of each program
    /// that applies the command.
    pub version: u32,
    /// The time in which the group has had a working leader. It never goes backwards. Use it for
    /// leases, with [`Service::next_uptime_timer`].
    pub uptime: Uptime,
    /// The history to which the command belongs. The [cursors](crate::Cursor) of the group name the
    /// same one.
    pub history: History,
    lineage: u64,
}

impl Context {
    /// Creates a context, for tests of a service.
    #[must_use]
    pub const fn new(index: LogIndex, time: SystemTime, version: u32) -> Self {
        Self {
            index,
            time,
            version,
            uptime: Uptime(0),
            history: History(0),
            lineage: 0,
        }
    }

    /// Returns the id for a new [effect](Effects). If one command creates several, give each one
    /// another `number`.
    #[must_use]
    pub fn effect_id(&self, number: u32) -> EffectId {
        EffectId {
            time: milliseconds_of(self.time),
            index: self.index.0,
            number,
            lineage: self.lineage,
        }
    }
}

/// Returns a hash of an encoded value. It is the same in all releases, and does not depend on the
/// order of maps. Returns 0 if the bytes are incomplete or nested too deeply.
pub(crate) fn digest_of(encoded: &[u8]) -> u64 {
    value::Value::first(encoded).map_or(0, value::Value::digest)
}

/// Converts milliseconds since 1970 to a time.
fn time_of(milliseconds: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_millis(milliseconds)
}

/// Returns the first whole millisecond since 1970 that is not before `time`.
fn milliseconds_of(time: SystemTime) -> u64 {
    let since = time.duration_since(SystemTime::UNIX_EPOCH);
    let nanoseconds = since.unwrap_or_default().as_nanos();
    u64::try_from(nanoseconds.div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

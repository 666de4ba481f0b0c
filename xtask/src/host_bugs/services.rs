//! The faults that `cargo xtask host-bugs` puts into the services of `almadia-host`. Runs with `--services` look for them.

use super::plant::Change::{Always, Never, Skip, Use};
use super::plant::Fault;

#[rustfmt::skip]
pub(super) const IN_SERVICES: &[Fault] = &[
    ("service-unknown-field", "an unknown field is ignored without a declared version", "service/served.rs", "true => «format::decode_all(bytes)»,", Use("format::decode(bytes)")),
    ("service-declared-field", "a new field pauses an old host although its version is declared", "service/served.rs", "false => «format::decode(bytes)»,", Use("format::decode_all(bytes)")),
    ("service-early-command", "a command is applied before its version", "service/served.rs", "Some(it) if «it.needs > stamp.version» =>", Never),
    ("service-time-backwards", "a leader with a late clock turns the time back", "service/served.rs", "time: «it.time.max(self.stamp.time)»,", Use("it.time")),
    ("service-snapshot-time", "a snapshot lacks the time", "service/served.rs", "time: «self.stamp.time», keys", Use("0")),
    ("service-snapshot-version", "a snapshot lacks the version", "service/served.rs", "version: «self.stamp.version», time", Use("1")),
    ("service-snapshot-keys", "a snapshot lacks the keys", "service/served.rs", "keys: «self.keys.list()»,", Use("Vec::new()")),
    ("service-key-forgotten", "the key of a call is not kept", "service/served.rs", "«self.keys.add(key, result.clone(), stamp.time);»", Skip),
    ("service-key-expires", "a key expires at once", "service/keys.rs", "until: «now.saturating_add(key.keep_milliseconds)»,", Use("now")),
    ("service-timer-early", "the entry of a cancelled timer fires the next one", "service/served.rs", "(«milliseconds_of(time) <= now»)", Always),
    ("service-bytes-compared", "replies and states are compared as bytes", "service/format.rs", "is_ok_and(|other| «own == other»)", Never),
    ("service-versions-compared", "a new field of a reply raises an alarm", "host_engine/checks.rs", "is_other_version: «version != self.version()»,", Never),
    ("service-early-clock", "a leader stamps its own clock, however far it is ahead", "host_engine/checks.rs", "«agreed.saturating_add(self.max_offset)»", Use("u64::MAX")),
    ("service-late-clock", "a leader with a late clock stops the time", "host_engine/checks.rs", "«agreed.saturating_sub(self.max_offset)»", Use("0")),
    ("service-one-clock", "one clock counts as a majority", "host_engine/checks.rs", "«members.has_quorum(|id| clock(id) >= Some(time))»", Always),
    ("service-early-version", "the version rises before all members have it", "host_engine/checks.rs", "version = «lowest.min(self.version()).max(version)»,", Use("self.version()")),
    ("service-idle-version", "the version of an idle group does not rise", "host_engine/checks.rs", "filter(|_| «stamp.version > self.agenda.stamp.version»)", Never),
    ("service-no-timer", "the leader proposes no timers", "host_engine/checks.rs", "if «*time <= now» =>", Never),
    ("service-one-witness", "one other replica counts as a majority", "host_engine/checks.rs", "|| «differs(id).is_some() && agrees(id)»)", Always),
    ("service-witnesses-differ", "a replica stops although the others differ too", "host_engine/checks.rs", "is_some() && «agrees(id)»)", Always),
    ("service-digest-ignored", "different digests count as equal", "host_engine/checks/stream.rs", "if «digest == Some(offered)» {", Always),
    ("service-results-dropped", "results are dropped before a late member has compared them", "host_engine/checks/stream.rs", "|| «tick - it.0 > self.limits.1»", Use("tick - it.0 > 10")),
    ("service-silent-early", "a replica falls silent before it has compared its results", "host_engine/checks.rs", "asks_all || «self.streams.iter().any(|it| it.is_open(to))»;", Never),
    ("service-silent-verify", "`verify` does not wait for a silent replica", "host_engine/checks.rs", "None => «self.asks_since.is_some_and(|it| tick - it > FRESH_TICKS)»,", Always),
    ("service-pause-lost", "a disk error hides the unknown command that follows", "parts/replica.rs", "«(self.unknown, known) = (Some(reason), Ok(()));»", Use("known = Err(ReplicaError::NeedsUpgrade(reason));")),
    ("service-no-stamp", "writes do not wait until the clocks are known", "parts/group/requests.rs", "|| «self.stamping.waits» {", Never),
    ("service-diverged-reads", "a diverged replica can be read", "host_engine/hosted/services.rs", "«self.applier.replica.seal();»", Skip),
    ("service-diverged-starts", "a diverged replica starts again", "host_engine/host/services.rs", "«write_diverged(&mut self.storage.batch, id, Some((after + 1, last)));»", Skip),
    ("service-old-starts", "an old program starts after the version has risen", "host_engine/host/services.rs", "«write_version(&mut self.storage.batch, key.group, version);»", Skip),
];

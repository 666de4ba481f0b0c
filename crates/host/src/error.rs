//! The errors that the calls of a host return.

pub(crate) mod backup;
pub(crate) mod recovery;
pub(crate) mod replica;

use core::net::SocketAddr;
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use almadia::{StartError, StorageError};
use parking_lot::Mutex;
use thiserror::Error;

use self::replica::ReplicaError;
use crate::escape::Escaped;
use crate::log::LogError;

/// The maximum size of a command that [`Replicated::write`](crate::Replicated::write) accepts, in
/// bytes.
pub const MAX_WRITE_BYTES: usize = 16 << 20;

/// The maximum size of an idempotency key, in bytes.
pub(crate) const MAX_KEY_BYTES: usize = 1024;

/// The error message of a host that stops because its directory is an old copy.
pub(crate) const OUTDATED: &str = "this directory is an old copy or the copy of a running host, or a recovery has excluded it. Start the \
    host with an empty directory, and keep the old one. Beside a running original, it also needs another name";

/// Why a host cannot start, or why it cannot open a group.
///
/// If a remedy needs an empty directory, rename the old one and keep it. First check on another
/// host that all groups have a leader, because this directory may have the last copy of some
/// writes.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum OpenError {
    /// The directory of the host, or the file of a backup, cannot be used. Correct the path or its
    /// permissions, or repair the disk. If the message names another remedy, follow that.
    #[error("cannot use {}: {error}", path.display())]
    Directory {
        /// The path of the directory or of the backup.
        path: PathBuf,
        /// The I/O error that was the cause.
        #[source]
        error: io::Error,
    },
    /// Another running host uses the directory.
    #[error("directory {} is in use. Stop the other process, or use another directory", .0.display())]
    InUse(PathBuf),
    /// The directory is an old copy, for example from a backup of the disk. It lacks votes or
    /// entries on which the other hosts rely. Or it is the copy of a host that still runs. So the
    /// other hosts refuse connections from this host. Start the host with an empty directory, and
    /// with another name if the original runs.
    #[error("directory {}: {OUTDATED}", .0.display())]
    Outdated(PathBuf),
    /// The directory belongs to a member with another name, so it may be a copy. The host has
    /// contacted no other one.
    #[error(
        "the cluster knows this directory under the name {known:?}, but the host was started as {configured:?}. Use the old name. For a new host, or to rename a member, start with an empty directory"
    )]
    #[non_exhaustive]
    OtherName {
        /// The name of the member to which the directory belongs.
        known: String,
        /// The name in the settings.
        configured: String,
    },
    /// The files of the log cannot be opened or written.
    #[error(transparent)]
    Log(#[from] LogError),
    /// The entries in the log cannot be read.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The Raft node cannot start with the data in the log.
    #[error(transparent)]
    Node(#[from] StartError),
    /// The state machine cannot be restored, for example because its last snapshot cannot be read.
    /// See the contained error.
    #[error("the state machine cannot be restored: {0}")]
    State(#[source] ReplicaError),
    /// [`HostBuilder::restore`](crate::HostBuilder::restore) needs a new directory, but this one
    /// already contains data.
    #[error("directory {} already contains data. If the backup was restored before, start the host as usual. Otherwise, use a new directory", .0.display())]
    NotEmpty(PathBuf),
    /// The host was first started without a list of hosts, so it formed a cluster with only itself.
    /// Now its settings list other hosts. With this directory, it cannot form a cluster with them.
    #[error(
        "directory {} belongs to a cluster with only this host. To keep its data, start it with `join = true` and without `cluster`, and call `add_member` for each new host. To form a new cluster with the listed hosts, use an empty directory, and keep the old one",
        .0.display()
    )]
    Alone(PathBuf),
    /// The host listens on all addresses of its machine, and has neither a name nor an advertised
    /// address. So the other hosts could not identify it.
    #[error("the host listens on all addresses of its machine. Set `name` or `advertise`")]
    NoName,
    /// The [name](crate::HostBuilder::name) is empty, perhaps because a variable is not set.
    #[error("`name` is empty. Give the host a name, or remove the setting")]
    EmptyName,
    /// This address in `advertise` or `cluster` is empty or a wildcard.
    #[error(
        "no host can connect to {0:?}. In `advertise` and `cluster`, write the name or the IP address at which the other hosts reach a machine"
    )]
    UnusableAddress(String),
    /// The election timeout is out of range, or `replace_after` is shorter than the election
    /// timeout. Choose an election timeout from 20 ms to 1 h, and a `replace_after` that is at
    /// least as long.
    #[error(
        "the election timeout must be from 20 ms to 1 h, and `replace_after` must not be shorter"
    )]
    Times,
    /// [`HostBuilder::recover`](crate::HostBuilder::recover) refuses to form a new cluster, because
    /// the host with this name still answers. The old cluster may still be able to elect a leader.
    /// The name is that of the recovering host if it is a majority by itself.
    #[error("host {host} still answers. If a majority of the hosts runs, start this host as usual. If {host} is in the list of lost hosts, remove it there. If it has just started, try again", host = Escaped(.0))]
    StillRuns(String),
    /// [`HostBuilder::recover`](crate::HostBuilder::recover) cannot reach the host with this name,
    /// and its caller has not listed this name as lost.
    #[error("host {host} does not answer. Start it. If it is lost, add its name to the list of lost hosts", host = Escaped(.0))]
    DoesNotAnswer(String),
    /// The caller of [`HostBuilder::recover`](crate::HostBuilder::recover) has listed this name as
    /// lost, but no other member of the cluster has this name.
    #[error("no other member is named {host}. Correct the list of lost hosts", host = Escaped(.0))]
    UnknownMember(String),
    /// The log of the host with this name is more up to date than the log of this host. This host
    /// cannot copy the missing entries, because the other host has already removed some of them.
    /// Call [`HostBuilder::recover`](crate::HostBuilder::recover) on the other host instead.
    #[error("host {host} has a later log. Recover that host instead, and let this host run meanwhile", host = Escaped(.0))]
    LaterLog(String),
    /// This replica has no valid identity. Either its directory names no cluster, or the replica is
    /// not a member of its cluster.
    ///
    /// With [`found`](crate::HostBuilder::found), check that the members contain this replica.
    #[error(
        "the directory does not belong to a cluster, or is damaged. Check its path. If the path is correct, start this host with an empty directory, and keep the old one"
    )]
    Identity,
    /// The id of the group is 0. The host uses this id for its own data. Use 2 or a greater number.
    #[error("the id of a group must be at least 2")]
    GroupId,
    /// [`Replicated::restore_group`](crate::Replicated::restore_group) needs a new group, but the
    /// group with this id already has data. The data can come from a restore that has failed after
    /// it had stored the whole backup.
    #[error("group {0} already exists. Open it instead, or use another id")]
    GroupExists(u64),
    /// The cluster has several members, so
    /// [`Replicated::restore_group`](crate::Replicated::restore_group) is not allowed. The other
    /// members would lack the restored data. Restore groups before other hosts join.
    #[error("a group can be restored only before other hosts join the cluster")]
    NotAlone,
    /// This host has already opened the group with this id.
    #[error("group {0} is already open. Clone its handle instead")]
    GroupInUse(u64),
    /// The host has stopped, or was removed from its cluster. Check
    /// [`Status::state`](crate::Status::state) for the reason.
    #[error("this host has stopped, or was removed from its cluster")]
    Stopped,
    /// The host cannot listen on the configured address. Choose an address of this machine that no
    /// other process uses.
    #[error("cannot listen on the address of this host: {0}")]
    Listen(#[source] io::Error),
    /// A certificate or a key in the TLS settings cannot be used. Correct the file that the error
    /// names.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// Other machines can reach this address, but the host has no TLS settings. So these machines
    /// could connect without encryption.
    #[error(
        "other machines can reach {0}, but connections are not encrypted. Set up TLS, use a loopback address, or set `insecure` if you trust the network"
    )]
    Insecure(SocketAddr),
    /// The operating system cannot provide the threads or the sockets that the host needs. Raise
    /// the limits of the system for threads and open files.
    #[error("cannot start the threads of the host: {0}")]
    Threads(#[source] io::Error),
    /// The directory contains this snapshot, but no log. The host would begin without its data.
    #[error(
        "the directory contains {0}, but its `.log` files are missing. Put them back, or start the host with an empty directory, and keep the old one"
    )]
    NoLog(String),
    /// [`HostBuilder::restore`](crate::HostBuilder::restore) would start a second cluster, because
    /// the listed host at this address already belongs to one.
    #[error(
        "the host at {0} already belongs to a cluster. Restore the backup on one host only, and start the others as usual, with empty directories"
    )]
    OtherCluster(String),
    /// The cluster has deleted the group with this id.
    #[error("group {0} was deleted, and its id cannot be used again. Use another id")]
    GroupDeleted(u64),
    /// [`close_group`](crate::Replicated::close_group) was called while the group waited to be
    /// opened.
    #[error("group {0} was closed before it had opened. Open it again if you need it")]
    GroupClosed(u64),
    /// A [`Config`](crate::Config) contains only some of the three files for TLS, or an empty path.
    #[error(
        "the TLS settings are incomplete. Set `tls_certificate`, `tls_key` and `tls_authority`"
    )]
    IncompleteTls,
    /// The id belongs to the catalog, or to a placed group.
    #[error("the id {0} belongs to a placed group. Call `Placement::group`, or use another id")]
    GroupPlaced(u64),
    /// [`HostBuilder::recover`](crate::HostBuilder::recover) has failed for a reason that has no
    /// variant of its own.
    #[error(transparent)]
    Recovery(recovery::RecoveryError),
    /// [`HostBuilder::cluster_restore`](crate::HostBuilder::cluster_restore) has begun in this
    /// directory, but has not ended. The cluster would lack groups. To restore another backup, give
    /// all hosts new directories.
    #[error("the restore into directory {} is incomplete. Repeat it with the same backup", .0.display())]
    IncompleteRestore(PathBuf),
    /// All addresses in [`Config::cluster`](crate::Config::cluster) are empty, perhaps because
    /// variables are not set. Each host would form a cluster of its own.
    #[error(
        "`cluster` has only empty addresses. List the addresses of all hosts. For a single host, remove the setting"
    )]
    BlankAddresses,
    /// [`compatible_with`](crate::HostBuilder::compatible_with) names no release to which a cluster
    /// can be downgraded.
    #[error(
        "a cluster cannot stay compatible with {0:?}. Set `compatible_with` to \"0.1.4\", \"0.1.3\" or \"0.1.2\", or remove the setting"
    )]
    UnknownRelease(String),
    /// [`connect_with`](crate::HostBuilder::connect_with) does not fit the other settings, or its
    /// Tokio runtime does not run. Follow the advice in the message.
    #[error("the connector cannot be used: {0}")]
    Connector(String),
    /// The backup is that of an [inert](crate::Restore::inert) group. Only a placed group can stay
    /// inert.
    #[error(
        "the backup is that of an inert group, and a cluster-wide group would run its timers and effects. Restore it with `Placement::restore`. To run them here, activate that group, and use a new backup of it"
    )]
    InertBackup,
    /// The backup has data that the release in
    /// [`compatible_with`](crate::HostBuilder::compatible_with) cannot read.
    #[error(
        "the backup is from after the end of an upgrade. Remove `compatible_with`, or use an earlier backup"
    )]
    NewerBackup,
}

/// Why a write has no result.
///
/// Check [`may_be_applied`](Self::may_be_applied) before you retry. An error describes only its own
/// call, so an earlier attempt that may have been applied stays in doubt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum WriteError {
    /// The command has more than [`MAX_WRITE_BYTES`](crate::MAX_WRITE_BYTES) bytes.
    #[error(
        "not applied: the command has {0} bytes, but the maximum is {MAX_WRITE_BYTES}. Split the command"
    )]
    TooLarge(usize),
    /// Too many other writes are unfinished. Only
    /// [`Replicated::try_write`](crate::Replicated::try_write) and the handles [with load
    /// shedding](crate::Replicated::with_load_shedding) return this.
    #[error("not applied: too many writes are unfinished. Try again later")]
    Busy,
    /// No member has the given name, or that member does not vote, or is the last voter. Check the
    /// names in the status.
    #[error(
        "not applied: this member does not exist, does not vote, or is the last voter. `status` lists the members"
    )]
    NoSuchMember,
    /// The new member in a call of
    /// [`Replicated::replace_member`](crate::Replicated::replace_member) is already a member. The
    /// call would only remove the old one. Call `remove_member` or `demote_member` if you want
    /// that.
    #[error("not applied: the new member is already a member. `status` lists the members")]
    AlreadyMember,
    /// The disk of this host is full, so the host accepts no writes.
    #[error("not applied: the disk is full. Free some space, and try again")]
    DiskFull,
    /// The disk of this host has become full while the host was waiting for the result of the
    /// write.
    #[error(
        "the command may have been applied: the disk became full before the result arrived. Free some space"
    )]
    DiskHasFilled,
    /// This host has stopped or was removed from its cluster, or the group was closed, before the
    /// result had arrived. Use another host.
    #[error(
        "the command may have been applied: this host has stopped, or was removed from its cluster, or the group is closed"
    )]
    Stopped,
    /// The result of the command is lost, or has another type than expected. The command may have
    /// been applied.
    #[error("the command may have been applied: its result is lost. Read the state to find out")]
    ResultLost,
    /// A later call or a recovery has reversed this change of the members before it was complete,
    /// or a placed group still needs a replaced member. Check the members in the status.
    #[error(
        "not applied: a later call has reversed this change of the members, or the replaced member stays beside the new one because a placed group needs both. `status` lists the members"
    )]
    Cancelled,
    /// The cluster has no group with this id, or the id is that of the first group. Check the ids
    /// that [`groups`](crate::Replicated::groups) returns.
    #[error(
        "not applied: this group does not exist, or is the first group. `groups` lists the other groups"
    )]
    NoSuchGroup,
    /// The cluster has not begun the format of this request, because it has not ended an upgrade:
    /// see [`compatible_with`](crate::HostBuilder::compatible_with).
    #[error(
        "not applied: the cluster has not ended its upgrade. Start all members with this release and without `compatible_with`, and try again"
    )]
    NeedsUpgrade,
    /// The replica on this host is [paused](crate::State::Paused), or
    /// [differs](crate::Problem::MemberDiffers) from its leader without a majority on its side.
    #[error(
        "not applied: this replica is paused or differs from its leader, and its status shows why. Use another host"
    )]
    Paused,
    /// The replica on this host was [paused](crate::State::Paused) before it had the result.
    #[error(
        "the command may have been applied: this replica was paused before it had the result. Use another host"
    )]
    HasPaused,
    /// The [timeout](crate::Replicated::with_timeout) of the call has passed.
    ///
    /// If the call had an idempotency key, retry it with
    /// [`call_again`](crate::Replicated::call_again), within half of
    /// [`keep_keys`](crate::HostBuilder::keep_keys). Otherwise retry it only if your state machine
    /// skips duplicates.
    #[error(
        "the command may have been applied: the time limit has passed. `status` shows what the call waits for"
    )]
    TimedOut,
    /// [`Replicated::verify`](crate::Replicated::verify) was called for a group whose replicas are
    /// not compared.
    #[error(
        "not applied: this host does not compare the replicas of this group. Remove the setting `on_divergence` on all hosts"
    )]
    NotCompared,
    /// Without this member, a placed group could not have the replicas that its policy wants. The
    /// group may also need this member to receive its replica from another removed one. In that
    /// case, you can cancel the other removal.
    ///
    /// If the policy was raised during the call, this error comes after ten election timeouts.
    #[error(
        "not applied: a placed group needs more hosts than would remain. Add a member first, or lower the policy"
    )]
    TooFewHosts,
    /// The cluster cannot grow, because a member lists no other host and lacks
    /// [`join`](crate::HostBuilder::join). After the loss of its directory, it would form a second
    /// cluster. This is usually the host that has begun alone.
    #[error(
        "not applied: a member would form a second cluster if it lost its directory, because it lists no other host. Add `join = true` to its settings, restart it, and try again"
    )]
    MayFormCluster,
    /// The cluster cannot grow, because this host has no address that it could give a new one.
    #[error(
        "not applied: this host does not know at which address other hosts can reach it. Set `advertise`, or a `listen` that is no wildcard, restart it, and try again"
    )]
    NoAddress,
    /// The placed group was deleted. The command may have been applied before that. Get a new
    /// handle for a later group with the same name.
    #[error(
        "the group was deleted, and may have applied the command before. A new group with its name needs a new handle"
    )]
    GroupDeleted,
    /// The group has had another leader or a split since the read that returned the
    /// [`Fence`](crate::Fence), or that fence belongs to another group. No replica has applied the
    /// command, and none will.
    #[error(
        "not applied: the fence is outdated, or belongs to another group. Read again on the leader"
    )]
    Fenced,
}

impl WriteError {
    /// Returns whether the command may have been applied, or may still be applied later.
    #[must_use]
    pub const fn may_be_applied(&self) -> bool {
        match self {
            Self::TooLarge(_)
            | Self::Busy
            | Self::NoSuchMember
            | Self::AlreadyMember
            | Self::Cancelled
            | Self::NoSuchGroup
            | Self::NeedsUpgrade
            | Self::Paused
            | Self::NotCompared
            | Self::TooFewHosts
            | Self::MayFormCluster
            | Self::NoAddress
            | Self::Fenced
            | Self::DiskFull => false,
            Self::DiskHasFilled
            | Self::Stopped
            | Self::ResultLost
            | Self::HasPaused
            | Self::GroupDeleted
            | Self::TimedOut => true,
        }
    }
}

/// Why a call of a [`Service`](crate::Service) has no reply, or a
/// [transaction](crate::Placed::execute) has no response.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum CallError {
    /// The host could not write the command, or has not received its result.
    #[error(transparent)]
    Write(#[from] WriteError),
    /// The command cannot be encoded, or does not come back complete and equal when it is decoded.
    /// Correct its serde attributes or its `PartialEq`, or keep it within the limit that the
    /// message names.
    #[error("not applied: the command cannot be encoded and decoded again: {0}")]
    Command(String),
    /// The idempotency key is empty, or has more than 1,024 bytes. Use another key.
    #[error("not applied: the key must have 1 to {MAX_KEY_BYTES} bytes")]
    Key,
    /// The command [needs](crate::Service::needs_version) this version, but the group has a lower
    /// one. Upgrade and start the members that
    /// [`Notice::VersionWaits`](crate::Notice::VersionWaits) names. A member that has been down
    /// since the creation of the group delays the version too.
    #[error(
        "not applied: the command needs version {0}. The group reaches it when all members run a program with this version, and its status names those that do not"
    )]
    NeedsVersion(u32),
    /// The command was applied, but its reply cannot be encoded or decoded, or was not kept for its
    /// key. Read the state to see the effect of the command.
    #[error("the command was applied, but there is no reply: {0}")]
    Reply(String),
    /// An earlier call with the same key has been applied, and had another command. This call has
    /// no effect. But the earlier one may have been an attempt of it, whose command has changed
    /// since, for example in a timestamp.
    #[error(
        "an earlier call with this key was applied, and had another command. Read the state to find out what it did, and send exactly the same command in each retry"
    )]
    OtherCommand,
    /// The group has no room for a new idempotency key, because it must keep the earlier ones. You
    /// can also release keys early with [`call_releasable`](crate::Replicated::call_releasable).
    #[error(
        "not applied: the group has no room for a new key. Try again when earlier keys have expired, or raise `max_key_bytes`"
    )]
    TooManyKeys,
    /// A call with an idempotency key has come so late that the group may have forgotten another
    /// attempt with this key. This attempt has no effect. If this recurs, raise `keep_keys` and
    /// `max_key_bytes`.
    #[error(
        "an earlier call may have been applied: the group may have forgotten its key. Read the state to find out, or raise `keep_keys`"
    )]
    KeyForgotten,
    /// The leader has failed to [evaluate](crate::Transactional::evaluate) a transaction, for this
    /// reason. Remove the cause, and retry.
    #[error("not applied: the leader cannot evaluate the transaction: {0}")]
    Evaluation(String),
}

impl CallError {
    /// Returns whether the command may have been applied, or may still be applied later.
    #[must_use]
    pub const fn may_be_applied(&self) -> bool {
        match self {
            Self::Write(error) => error.may_be_applied(),
            Self::Command(_)
            | Self::Key
            | Self::NeedsVersion(_)
            | Self::TooManyKeys
            | Self::Evaluation(_) => false,
            Self::Reply(_) | Self::OtherCommand | Self::KeyForgotten => true,
        }
    }
}

/// A read has no result: this host has stopped, was removed from its cluster, lacks the latest
/// writes, or is the wrong host for the read. Use another host. [`leader`](Self::leader) can name
/// one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
#[error("{cause}")]
pub struct ReadError {
    cause: Cause,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
enum Cause {
    #[error("this host has stopped, or was removed from its cluster, or the group is closed")]
    Stopped,
    #[error(
        "this host lacks the latest writes, because its disk is full. Free some space, or read on another host"
    )]
    DiskFull,
    #[error(
        "this replica is paused or differs from its leader, and its status shows why. Read on another host"
    )]
    Paused,
    #[error("the time limit has passed")]
    TimedOut,
    #[error("this host has no working replica of the group. Read on another host, or use `query`")]
    NoReplica,
    #[error(
        "this host does not lead the group. Read on the leader, which the status of the group names"
    )]
    NotLeader,
    #[error("this host does not lead the group. Read on its leader, the member {0:?}")]
    OtherLeader(&'static String),
}

impl ReadError {
    pub(crate) const STOPPED: Self = Self::new(Cause::Stopped);
    pub(crate) const DISK_FULL: Self = Self::new(Cause::DiskFull);
    pub(crate) const PAUSED: Self = Self::new(Cause::Paused);
    pub(crate) const TIMED_OUT: Self = Self::new(Cause::TimedOut);
    pub(crate) const NO_REPLICA: Self = Self::new(Cause::NoReplica);

    pub(crate) fn not_leader(leader: Option<String>) -> Self {
        /// The error is `Copy`, so the process keeps the name of each member that has led.
        static NAMES: Mutex<BTreeSet<&String>> = Mutex::new(BTreeSet::new());
        Self::new(leader.map_or(Cause::NotLeader, |name| {
            let mut names = NAMES.lock();
            let name = names
                .get(&name)
                .copied()
                .unwrap_or_else(|| Box::leak(Box::new(name)));
            names.insert(name);
            Cause::OtherLeader(name)
        }))
    }

    const fn new(cause: Cause) -> Self {
        Self { cause }
    }

    /// Returns whether the read has failed because the disk of this host is full. Reads work again
    /// when it has free space.
    #[must_use]
    pub const fn is_disk_full(&self) -> bool {
        matches!(self.cause, Cause::DiskFull)
    }

    /// Returns whether the [timeout](crate::Replicated::with_timeout) of the call has passed.
    #[must_use]
    pub const fn is_timed_out(&self) -> bool {
        matches!(self.cause, Cause::TimedOut)
    }

    /// Returns whether a [local read](crate::Placed::read_local) has found no working replica of
    /// the group on this host.
    #[must_use]
    pub const fn is_without_replica(&self) -> bool {
        matches!(self.cause, Cause::NoReplica)
    }

    /// Returns whether a read returns no [`Fence`](crate::Fence), because this host does not lead
    /// the group.
    #[must_use]
    pub const fn is_not_leader(&self) -> bool {
        matches!(self.cause, Cause::NotLeader | Cause::OtherLeader(_))
    }

    /// Returns the name of the member that leads in place of this host, if this host knows it. The
    /// hint can be outdated.
    #[must_use]
    pub fn leader(&self) -> Option<&str> {
        if let Cause::OtherLeader(name) = self.cause {
            Some(name)
        } else {
            None
        }
    }
}

/// Why a certificate or a key cannot be used.
#[derive(Debug, Error)]
#[error("{}: {reason}", path.display())]
pub struct TlsError {
    /// The file that cannot be used.
    pub path: PathBuf,
    /// The reason why the file cannot be used.
    pub reason: String,
}

impl TlsError {
    /// Errors reach logs and other hosts, so this hides a key that was given as a path.
    pub(crate) fn new(path: &Path, reason: String) -> Self {
        let path = if is_key(&path.to_string_lossy()) {
            "(a key in place of the path of its file)".into()
        } else {
            path.to_path_buf()
        };
        Self { path, reason }
    }
}

/// Returns whether a text looks like a private key: in the PEM format, without its markers, or
/// encoded in base64 again.
#[must_use]
pub fn is_key(text: &str) -> bool {
    let is_encoded = |it: char| it.is_ascii_alphanumeric() || "+/=\\ \r\n".contains(it);
    let begins_like_one = text.starts_with('M') || text.starts_with("LS0t");
    text.contains("PRIVATE KEY-")
        || begins_like_one && text.len() >= 64 && text.chars().all(is_encoded)
}

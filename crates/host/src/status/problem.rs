//! The problems that a host reports, and what an operator can do about them.

mod text;

use std::collections::BTreeMap;
use std::fmt::{self, Write};

use serde::Serialize;

use self::text::list;
pub(crate) use self::text::{HostKey, Label};
use crate::escape::Escaper;

/// A current problem of a host. The host continues, and the problem leaves the
/// [status](crate::Status::problems) when its cause is gone. `Display` describes the problem, and
/// [`remedy`](Self::remedy) says what to do.
///
/// A failed transfer or connection stays in the status for ten seconds after its last occurrence.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
#[non_exhaustive]
pub enum Problem {
    /// The disk is full, so the host rejects writes.
    DiskFull,
    /// An operation on the log has already taken longer than an election timeout.
    DiskHanging,
    /// The log cannot be written, read or cleaned.
    #[non_exhaustive]
    Log {
        /// The error of the disk.
        error: String,
    },
    /// Writes have waited for longer than an election timeout, because the log is at its limit.
    #[non_exhaustive]
    LogFull {
        /// The groups whose entries cannot be removed yet.
        groups: Vec<u64>,
        /// The names of those that are placed, by their ids.
        group_names: BTreeMap<u64, String>,
    },
    /// A state machine returns an error, all its evaluations of transactions fail, or the state of
    /// a service cannot be encoded. The host tries again. You can correct the state of a service
    /// with a command.
    #[non_exhaustive]
    Machine {
        /// The id of the group.
        group: u64,
        /// The name of the group, if it is placed.
        group_name: Option<String>,
        /// The operation that fails.
        operation: Operation,
        /// The error of the state machine or of the disk.
        error: String,
    },
    /// A state machine has made no progress with its commands, its snapshot or its opening for five
    /// election timeouts. Or the function that removes its data does not return.
    #[non_exhaustive]
    MachineHanging {
        /// The id of the group.
        group: u64,
        /// The name of the group, if it is placed.
        group_name: Option<String>,
    },
    /// Writes or reads of this host have waited for other members for longer than two election
    /// timeouts.
    #[non_exhaustive]
    CallsWait {
        /// The id of the group.
        group: u64,
        /// The name of the group, if it is placed.
        group_name: Option<String>,
        /// The names of the members that do not store entries, do not vote, or do not answer as the
        /// leader.
        members: Vec<String>,
    },
    /// A group on all hosts, or the catalog, has stopped on this host.
    #[non_exhaustive]
    GroupFailed {
        /// The id of the group.
        group: u64,
        /// The name of the group, if it is placed.
        group_name: Option<String>,
        /// The reason.
        error: String,
    },
    /// A snapshot cannot be sent to another replica, or cannot be received from it.
    #[non_exhaustive]
    Transfer {
        /// The id of the group.
        group: u64,
        /// The name of the group, if it is placed.
        group_name: Option<String>,
        /// The id of the other replica.
        replica: u64,
        /// The name of its member, if it is known.
        member: Option<String>,
        /// The reason.
        error: String,
    },
    /// A call of [`transfer_leader`](crate::Replicated::transfer_leader) has waited for longer than
    /// two election timeouts.
    #[non_exhaustive]
    LeadershipWaits {
        /// The id of the group.
        group: u64,
        /// The name of the group, if it is placed.
        group_name: Option<String>,
        /// The name of the member that has to become the leader.
        to: String,
    },
    /// Nothing has arrived from a member for some time.
    #[non_exhaustive]
    Unreachable {
        /// The name of the member.
        name: String,
        /// The last known address of the member.
        address: String,
        /// Why the last attempt to connect has failed, with the result of DNS for a name.
        last_attempt: Option<String>,
    },
    /// The name in an address cannot be resolved.
    #[non_exhaustive]
    Dns {
        /// The address.
        address: String,
        /// The name of the member there, if it is known.
        member: Option<String>,
        /// The error of the resolver.
        error: String,
    },
    /// The TLS handshake of a connection with another host has failed. A port scanner can cause
    /// this for an incoming connection. So an incoming one counts only while connections to another
    /// host fail too.
    #[non_exhaustive]
    Tls {
        /// The address of the other host.
        address: String,
        /// The name of the member there, if it is known.
        member: Option<String>,
        /// The error of the handshake.
        error: String,
    },
    /// The certificate of this host or of one of its issuers expires soon, or other hosts would
    /// refuse it. Or the TLS files have changed, but cannot be used, so the host continues with the
    /// old ones.
    #[non_exhaustive]
    Certificates {
        /// The file and the reason.
        error: String,
    },
    /// Another host refuses connections from this one.
    #[non_exhaustive]
    Refused {
        /// The address of the other host.
        address: String,
        /// The name of the member there, if it is known.
        member: Option<String>,
        /// The reason that the other host gives.
        reason: String,
    },
    /// A host of another cluster is in the list of this host, or calls it.
    #[non_exhaustive]
    OtherCluster {
        /// The address of the other host.
        address: String,
        /// The id of its cluster.
        cluster: u64,
    },
    /// The program does not know a command or a snapshot of a newer one. The replica is
    /// [paused](crate::State::Paused).
    #[non_exhaustive]
    NeedsUpgrade {
        /// The id of the group.
        group: u64,
        /// The name of the group, if it is placed.
        group_name: Option<String>,
        /// The command or the snapshot, and the part that is unknown.
        reason: String,
    },
    /// The results or the state of this replica differ from those of a majority. With
    /// [`Divergence::Stop`](crate::Divergence::Stop), the replica is
    /// [paused](crate::State::Paused), and does not start again with this directory.
    #[non_exhaustive]
    Diverged {
        /// The id of the group.
        group: u64,
        /// The name of the group, if it is placed.
        group_name: Option<String>,
        /// The first index after the last comparison without a difference.
        first: u64,
        /// The index of the first result or state that differs.
        last: u64,
    },
    /// The results or the state of another member differ from those of this replica. No majority
    /// shows that this replica is wrong.
    #[non_exhaustive]
    MemberDiffers {
        /// The id of the group.
        group: u64,
        /// The name of the group, if it is placed.
        group_name: Option<String>,
        /// The name of the other member.
        name: String,
        /// The first index after the last comparison without a difference.
        first: u64,
        /// The index of the first result or state that differs.
        last: u64,
    },
    /// The clock of this host differs from those of the other members by more than
    /// [`max_clock_offset`](crate::HostBuilder::max_clock_offset). Only hosts with a
    /// [`Service`](crate::Service) compare their clocks.
    Clock,
    /// The [timer](crate::Service::next_timer) or the [uptime
    /// timer](crate::Service::next_uptime_timer) of a service stays due, or its command cannot be
    /// encoded.
    Timer {
        /// The id of the group.
        group: u64,
        /// What is wrong.
        error: String,
    },
    /// The disk has less than [`min_free_bytes`](crate::HostBuilder::min_free_bytes), so the host
    /// receives no further placed replicas, and its own ones move away.
    DiskNearlyFull,
    /// A placed group has had no majority for [`repair_after`](crate::HostBuilder::repair_after),
    /// so it cannot be repaired.
    #[non_exhaustive]
    MajorityLost {
        /// The id of the group.
        group: u64,
        /// The name of the group.
        name: String,
        /// Whether all its replicas have failed or hang on their own hosts. The program is then the
        /// likely cause.
        have_all_failed: bool,
    },
    /// The replica of a placed group has failed, or cannot be opened or removed.
    #[non_exhaustive]
    ReplicaFailed {
        /// The id of the group.
        group: u64,
        /// The name of the group, if it is placed.
        group_name: Option<String>,
        /// The reason.
        error: String,
    },
    /// A recovery has stopped the replica of a group, and has not let it continue for five election
    /// timeouts.
    #[non_exhaustive]
    AwaitsRecovery {
        /// The id of the group.
        group: u64,
        /// The name of the group, if it is placed.
        group_name: Option<String>,
    },
    /// The state of a service does not come back equal from its encoding, so a restart changes it.
    /// Snapshots continue. Before the first such snapshot, the host sets the earlier one and the
    /// entries aside.
    #[non_exhaustive]
    Encoding {
        /// The id of the group.
        group: u64,
        /// The name of the group, if it is placed.
        group_name: Option<String>,
        /// The change, with the path of the value if it is known.
        error: String,
    },
    /// Services keep more than 16 times [`max_log_bytes`](crate::HostBuilder::max_log_bytes) of
    /// entries beside the log, because an upgrade is not complete or a state cannot be saved. The
    /// host slows the writers down.
    #[non_exhaustive]
    EntriesPileUp {
        /// The first of these groups.
        groups: Vec<u64>,
        /// The names of those that are placed, by their ids.
        group_names: BTreeMap<u64, String>,
        /// The size of the entries.
        bytes: u64,
    },
    /// Placed groups have fewer working replicas than their policies say, so they tolerate fewer
    /// failures.
    #[non_exhaustive]
    ReplicasMissing {
        /// The number of these groups.
        count: usize,
        /// The names of the first of them.
        names: Vec<String>,
    },
    /// This host hears no majority of the voters of a cluster with placement. It may be cut off
    /// itself, so it judges no placed group.
    Isolated,
    /// Fewer members vote than the cluster should [keep](crate::Replicated::keep_voters). Without
    /// that number, this appears if the cluster would tolerate a further failure with the votes of
    /// its learners.
    #[non_exhaustive]
    TooFewVoters {
        /// The number of voters, without those that have not worked for
        /// [`repair_after`](crate::HostBuilder::repair_after).
        working: usize,
        /// The number that the cluster should have.
        wanted: usize,
        /// The learners that work.
        learners: Vec<String>,
    },
    /// A stored file is damaged or missing, so the host or one of its groups would not start again.
    /// The host replaces the file as soon as the groups that need it can save their states.
    #[non_exhaustive]
    DamagedFile {
        /// The name of the file in the directory of the host.
        file: String,
        /// What is wrong with it.
        error: String,
    },
    /// A [restore](crate::Admin::restore) runs, or was interrupted. Its missing groups are
    /// unavailable.
    #[non_exhaustive]
    RestoreUnfinished {
        /// The number of these groups.
        count: usize,
        /// The names of the first of them.
        names: Vec<String>,
        /// The [moment](crate::BackupSummary::unix_millis) of the backup that has the first one.
        backup_unix_millis: u64,
        /// The members that cannot receive data now. The restore waits for them only if a group
        /// would have no majority.
        absent_members: Vec<String>,
    },
    /// The host has run for five election timeouts, but its cluster has not formed, or has not
    /// added it.
    #[non_exhaustive]
    NotJoined {
        /// What the host waits for.
        reason: String,
    },
    /// Keepalives reach another host, but entries do not. This host treats it as unreachable until
    /// large packets pass again.
    #[non_exhaustive]
    LargePacketsLost {
        /// The address of the other host.
        address: String,
        /// The name of the member there, if it is known.
        member: Option<String>,
    },
    /// Wrong clocks have moved the time of a [`Service`](crate::Service) ahead. It never goes back,
    /// so it stands still until the clocks reach it, and timers wait.
    #[non_exhaustive]
    TimeAhead {
        /// The id of the group.
        group: u64,
        /// The name of the group, if it is placed.
        group_name: Option<String>,
        /// The distance from the clocks of the hosts.
        seconds: u64,
    },
    /// The setting [`compatible_with`](crate::HostBuilder::compatible_with) has come too late.
    #[non_exhaustive]
    UpgradeEnded {
        /// The release in the setting.
        release: String,
    },
    /// A member of a cluster of several hosts lists no other host, and lacks
    /// [`join`](crate::HostBuilder::join). After the loss of its directory, it would form a second
    /// cluster, and acknowledge writes there.
    #[non_exhaustive]
    MayFormCluster {
        /// The name of the member.
        name: String,
    },
    /// Writes or a replica that catches up have waited for a resource for about two election
    /// timeouts. The cluster still works at the speed of this resource.
    #[non_exhaustive]
    Overloaded {
        /// The resource.
        bottleneck: Bottleneck,
        /// The member that has it, or at the other end of the link. `None` for this host.
        member: Option<String>,
    },
    /// Another host sends messages to this one, but cannot be connected to. It counts as
    /// unreachable, so its replicas are replaced.
    #[non_exhaustive]
    CannotConnect {
        /// The address of the other host.
        address: String,
        /// The name of its member.
        member: Option<String>,
        /// Why the last attempt to connect has failed, with the result of DNS for a name.
        last_attempt: Option<String>,
    },
    /// Calls of this host have waited for a split for longer than two election timeouts.
    #[non_exhaustive]
    SlowSplit {
        /// The id of the group.
        group: u64,
        /// The name of the group.
        group_name: Option<String>,
    },
    /// A new host asks to join under the name of a running member. It replaces that member as soon
    /// as this is silent for [`replace_after`](crate::HostBuilder::replace_after).
    #[non_exhaustive]
    DuplicateName {
        /// The name that both hosts have.
        name: String,
        /// The address of the new host.
        address: String,
    },
    /// The function of [`connect_with`](crate::HostBuilder::connect_with) has failed, panicked or
    /// timed out. This takes the place of [`Unreachable`](Self::Unreachable).
    #[non_exhaustive]
    Connector {
        /// The address of the other host.
        address: String,
        /// The name of the member there, if it is known.
        member: Option<String>,
        /// The error of the function.
        error: String,
    },
}

/// The resource that limits an [overloaded](Problem::Overloaded) cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Bottleneck {
    /// The network from this host to a member.
    Link,
    /// The disk with the log.
    Disk,
    /// A state machine, or the threads that apply commands.
    StateMachine,
    /// A leader answers slowly, and this host does not see why.
    Leader,
}

/// An operation of a state machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Operation {
    /// Applying commands.
    Apply,
    /// Replacing the state with a snapshot.
    Restore,
    /// Writing a snapshot.
    Snapshot,
    /// Making the transactions of a [`DiskStateMachine`](crate::DiskStateMachine) durable.
    Flush,
    /// [Evaluating](crate::Transactional::evaluate) transactions.
    Evaluate,
}

/// What a [change of the members](crate::PendingChange) waits for. `Display` also says what to do.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "kind", content = "details", rename_all = "snake_case")]
#[non_exhaustive]
pub enum Obstacle {
    /// No host with the name of the new member has asked to join.
    HostMissing,
    /// The new member is receiving the data of the cluster. Wait until it has all data.
    CatchingUp,
    /// The member with this name has to be added first.
    Addition(String),
    /// These remaining members do not answer. Without them, the smaller cluster would tolerate
    /// fewer failures.
    Unreachable(Vec<String>),
    /// These groups are not open on this host, so it cannot see their members.
    ClosedGroups(Vec<u64>),
    /// The leaders of these groups have not completed the change yet.
    Groups(Vec<u64>),
    /// This number of placed replicas still have to leave the member.
    Replicas(usize),
}

impl Problem {
    /// Returns what an operator can do.
    #[must_use]
    #[expect(clippy::too_many_lines, reason = "one text for each problem")]
    pub const fn remedy(&self) -> &'static str {
        match self {
            Self::DiskFull | Self::DiskNearlyFull => "Free some space on the disk",
            Self::RestoreUnfinished { .. } => {
                "If the restore no longer runs, repeat it with the same backup on any host, or give it up (`almadiactl abandon-restore`)"
            }
            Self::Isolated => {
                "Check the network and the status of the other hosts. Recover the cluster (`almadiactl recover`) only if they are lost forever"
            }
            Self::TooFewVoters { .. } => {
                "Promote a learner (`almadiactl member promote`), or set the number of voters (`almadiactl member keep-voters`). That needs enough working members"
            }
            Self::MajorityLost {
                have_all_failed: true,
                ..
            } => {
                "Look at the problems of its hosts, correct the program, and start them again. Nothing is moved or deleted meanwhile. If their files are damaged, recover the cluster (`almadiactl recover`)"
            }
            Self::MajorityLost { .. } => {
                "Start its hosts, or check their status. If they are lost forever, recover the cluster on any remaining host (`almadiactl recover`). If the plan shows no copy of a group that was split off, look for its data in the other half. Otherwise delete the group, and restore it from a backup"
            }
            Self::ReplicasMissing { .. } => {
                "Stop no further host. The report of the groups (`almadiactl groups`) shows the repair, which begins after `repair_after`. It needs a spare host with the kind and free space, and a planner that is not paused"
            }
            Self::AwaitsRecovery { .. } => {
                "If the recovery was interrupted, repeat it on any remaining host. Otherwise, check the host from which the group continues"
            }
            Self::ReplicaFailed { .. } => {
                "Remove the cause. The host tries again, and after `repair_after` the cluster replaces the replica"
            }
            Self::DiskHanging | Self::Log { .. } => {
                "Check the disk. If it is broken, replace the host"
            }
            Self::DamagedFile { .. } => {
                "Keep the host running, open its closed groups, and check its disk and its other problems. If this one stays, make a backup. \
                 Then start the host with an empty directory while the other hosts are healthy, and keep the old one"
            }
            Self::LogFull { .. } => {
                "Check the other problems of these groups. If their snapshots take long, or if you have to write a correction, raise `max_log_bytes`"
            }
            Self::Machine { .. } => "Repair the state machine or its disk. The host tries again",
            Self::MachineHanging { .. } => {
                "Check the disk of the state machine, its snapshots, and the code that reads it. If it never returns, end the process"
            }
            Self::SlowSplit { .. } => {
                "Wait, and check the problems of its hosts. For shorter splits, implement `local_snapshot`, and let the commands of a split only change the bounds"
            }
            Self::CallsWait { .. } => {
                "Check the status of these members, and that the group is open there"
            }
            Self::GroupFailed { .. } => {
                "Remove the cause. Then start the host again. If the first group still runs, you can instead close and open the failed one"
            }
            Self::Transfer { .. } => {
                "Check the connection, and the disks of both hosts. The host tries again"
            }
            Self::LeadershipWaits { .. } => {
                "Check the status of that member, or cancel the request"
            }
            Self::Unreachable { .. } => "Start the host, check the network, or remove the member",
            Self::Connector { .. } => {
                "Start the other host, or correct its address, the network or the connector"
            }
            Self::Dns { .. } => "Correct the address or its DNS record",
            Self::Tls { .. } => {
                "Give each host a certificate of the same authority that is valid for its address"
            }
            Self::Certificates { .. } => "Renew or correct the file. The host reads it again",
            Self::NeedsUpgrade { .. } => {
                "Install the program that the other hosts use, and start this host again. If this one is the newest, go back or correct it"
            }
            Self::Diverged { .. } => {
                "Make `apply` depend only on the state and the command. Then start this host with an empty directory, and keep the old one"
            }
            Self::MemberDiffers { .. } => {
                "Check the status of that member. Make `apply` depend only on the state and the command"
            }
            Self::Timer { .. } => {
                "Correct `next_timer`, `next_uptime_timer` or `apply` in a new version"
            }
            Self::Encoding { .. } => {
                "Correct the serde attributes or `PartialEq` of the state before the next restart"
            }
            Self::EntriesPileUp { .. } => {
                "Complete the upgrade or take it back, or correct the state that cannot be saved. Otherwise the disk fills. \
                 The old program may be unable to read the snapshots from now on, so try a rollback on one host first"
            }
            Self::MayFormCluster { .. } => {
                "Add `join = true` to the settings of that host, and restart it"
            }
            Self::UpgradeEnded { .. } => {
                "Remove `compatible_with`. To go back, restore a backup from before the upgrade in a new cluster"
            }
            Self::Clock => "Synchronize the clocks of all hosts",
            Self::TimeAhead { .. } => {
                "Synchronize the clocks of all hosts. If the timers cannot wait, restore the group from a backup from before the wrong time"
            }
            Self::NotJoined { .. } => {
                "Check the settings and the status of the listed hosts. If their cluster works, add this host as a member"
            }
            Self::CannotConnect { .. } => {
                "Open its port in the firewalls between the hosts, and check its DNS record and its settings `listen` and `advertise`"
            }
            Self::LargePacketsLost { .. } => {
                "Check the MTU of both hosts and of the network between them, and that they can open new connections"
            }
            Self::Overloaded { bottleneck, .. } => match bottleneck {
                Bottleneck::Link => {
                    "If this lasts, write less, spread the leaders, or add bandwidth"
                }
                Bottleneck::Disk => "If this lasts, write less, or use faster disks or more hosts",
                Bottleneck::StateMachine => {
                    "If this lasts, write less, make `apply` faster, or use more groups and `apply_threads`"
                }
                Bottleneck::Leader => "Check the status and the processor load of that host",
            },
            Self::DuplicateName { .. } => {
                "Stop the new host, or give it another name. Otherwise it replaces the member as soon as that is silent for `replace_after`"
            }
            Self::Refused { .. } => "Correct the settings of one of the two hosts",
            Self::OtherCluster { .. } => {
                "Check which cluster has your data. Correct the lists, or let the hosts of the wrong cluster join with empty directories, and keep the old ones"
            }
        }
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let f = &mut Escaper(f);
        match self {
            Self::HostMissing => f.write_str(
                "no host with this name has asked to join. Start it. To cancel an addition, remove the member. To cancel a \
                 replacement, use `replace_member` with the names swapped",
            ),
            Self::CatchingUp => f.write_str("the host is receiving the data of the cluster"),
            Self::Replicas(count) => write!(
                f,
                "{count} replicas still have to move. If this number stays, look at the groups (`almadiactl groups`): the planner must run, each \
                 group needs a majority, and enough other hosts need room and its kind. To cancel the removal, add the member again"
            ),
            Self::Addition(name) => {
                write!(f, "{name} has to be added first. Start it, or add this member again to keep it")
            }
            Self::Unreachable(names) => write!(
                f,
                "{} must answer, because the cluster would tolerate fewer failures. Start or remove them first",
                names.join(", ")
            ),
            Self::ClosedGroups(groups) => {
                write!(f, "the groups {} are not open on this host. Open or delete them", list(groups, &BTreeMap::new()))
            }
            Self::Groups(groups) => write!(
                f,
                "the groups {} have not completed the change. Open them on all hosts, and check their status",
                list(groups, &BTreeMap::new())
            ),
        }
    }
}

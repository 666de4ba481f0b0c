//! The texts of problems. They name groups and hosts as an operator knows them.

use std::collections::BTreeMap;
use std::fmt::{self, Write};

use super::Bottleneck;
use super::{Operation, Problem};
use crate::clock::calendar_time;
use crate::escape::Escaper;
use crate::log::GroupId;
use crate::membership::{CATALOG, FIRST_GROUP, HostId};

/// A group as texts name it: its id, and its name if it is placed.
pub(crate) struct Label<'a>(pub(crate) u64, pub(crate) &'a Option<String>);

impl fmt::Display for Label<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self(_, Some(name)) => write!(f, "group {name:?}"),
            Self(id, None) if *id == CATALOG.0 => f.write_str("the catalog"),
            Self(id, None) if *id == FIRST_GROUP.0 => f.write_str("the first group"),
            Self(id, None) => write!(f, "group {id}"),
        }
    }
}

/// What a problem knows about another host.
#[derive(Clone, Copy)]
pub(crate) enum HostKey<'a> {
    Id(HostId),
    Address(&'a str),
}

/// Formats a list of groups for a message, with names in place of the ids where they are known.
pub(super) fn list(groups: &[u64], names: &BTreeMap<u64, String>) -> String {
    let label = |id: &u64| match names.get(id) {
        Some(name) => format!("{name:?}"),
        None if *id == CATALOG.0 => "the catalog".to_owned(),
        None if *id == FIRST_GROUP.0 => "the first group".to_owned(),
        None => id.to_string(),
    };
    format!("[{}]", Vec::from_iter(groups.iter().map(label)).join(", "))
}

/// Formats `Problem::RestoreUnfinished`, with at most three names of the missing groups.
/// `unix_millis` is the time of the backup, and `absent` names the members that cannot receive
/// data.
fn unfinished_restore(
    unix_millis: u64,
    count: usize,
    names: &[String],
    absent: &[String],
) -> String {
    let time = calendar_time(unix_millis);
    let first = &names[..names.len().min(3)];
    let mut text = format!(
        "the restore of the backup from {time} still lacks {count} groups, beginning with {first:?}"
    );
    if !absent.is_empty() {
        text += &format!("; the members {absent:?} cannot receive data");
    }
    text
}

/// Formats a host for a message: its address, preceded by its name if that is known.
fn host_label(member: &Option<String>, address: &str) -> String {
    let named = member.as_ref().map(|it| format!("{it} at {address}"));
    named.unwrap_or_else(|| address.to_owned())
}

/// Formats the details that end a message, if there are any.
fn after_colon(details: &Option<String>) -> String {
    details
        .as_ref()
        .map(|it| format!(": {it}"))
        .unwrap_or_default()
}

/// Matches the problems that have the fields `group` and `group_name`.
macro_rules! of_one_group {
    ($group:pat, $name:pat) => {
        Problem::Machine {
            group: $group,
            group_name: $name,
            ..
        } | Problem::MachineHanging {
            group: $group,
            group_name: $name,
            ..
        } | Problem::SlowSplit {
            group: $group,
            group_name: $name,
            ..
        } | Problem::CallsWait {
            group: $group,
            group_name: $name,
            ..
        } | Problem::GroupFailed {
            group: $group,
            group_name: $name,
            ..
        } | Problem::Transfer {
            group: $group,
            group_name: $name,
            ..
        } | Problem::LeadershipWaits {
            group: $group,
            group_name: $name,
            ..
        } | Problem::NeedsUpgrade {
            group: $group,
            group_name: $name,
            ..
        } | Problem::Diverged {
            group: $group,
            group_name: $name,
            ..
        } | Problem::MemberDiffers {
            group: $group,
            group_name: $name,
            ..
        } | Problem::ReplicaFailed {
            group: $group,
            group_name: $name,
            ..
        } | Problem::AwaitsRecovery {
            group: $group,
            group_name: $name,
            ..
        } | Problem::TimeAhead {
            group: $group,
            group_name: $name,
            ..
        } | Problem::Encoding {
            group: $group,
            group_name: $name,
            ..
        }
    };
}

#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "the other problems have no such fields"
)]
impl Problem {
    /// Returns the id and the name of the group, if the problem concerns a single one.
    const fn label(&self) -> Option<Label<'_>> {
        match self {
            of_one_group!(group, name) => Some(Label(*group, name)),
            _ => None,
        }
    }

    /// Fills in the names of the groups and hosts that a problem concerns. The module that has
    /// reported the problem knows only their ids and addresses.
    pub(crate) fn add_names(
        &mut self,
        of_group: impl Fn(GroupId) -> Option<String>,
        of_host: impl Fn(HostKey<'_>) -> Option<String>,
    ) {
        match self {
            of_one_group!(group, name) => *name = of_group(GroupId(*group)),
            Self::LogFull {
                groups,
                group_names,
            }
            | Self::EntriesPileUp {
                groups,
                group_names,
                ..
            } => group_names.extend(
                groups
                    .iter()
                    .filter_map(|&id| Some((id, of_group(GroupId(id))?))),
            ),
            // This released variant can get no further field.
            Self::Timer { group, error } => {
                *error = format!("in {}, {error}", Label(*group, &of_group(GroupId(*group))))
            }
            _ => {}
        }
        match self {
            Self::Transfer {
                replica, member, ..
            } => *member = of_host(HostKey::Id(HostId(*replica))),
            Self::Dns {
                address, member, ..
            }
            | Self::Tls {
                address, member, ..
            }
            | Self::Connector {
                address, member, ..
            }
            | Self::LargePacketsLost { address, member }
            | Self::CannotConnect {
                address, member, ..
            }
            | Self::Refused {
                address, member, ..
            } => *member = of_host(HostKey::Address(address)),
            _ => {}
        }
    }
}

impl fmt::Display for Problem {
    #[expect(clippy::too_many_lines, reason = "one text for each problem")]
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let f = &mut Escaper(f);
        // The text is empty for a problem without a `group_name` field, whose arm does not use it.
        let group = self.label().map(|it| it.to_string()).unwrap_or_default();
        match self {
            Self::DiskFull => f.write_str("the disk is full, so this host rejects writes"),
            Self::DiskNearlyFull => {
                f.write_str("the disk is nearly full, so this host receives no replicas")
            }
            Self::MajorityLost {
                name,
                have_all_failed,
                ..
            } => {
                if *have_all_failed {
                    write!(f, "all replicas of group {name:?} have failed")
                } else {
                    write!(f, "group {name:?} has lost the majority of its replicas")
                }
            }
            Self::RestoreUnfinished {
                count,
                names,
                backup_unix_millis,
                absent_members,
            } => f.write_str(&unfinished_restore(
                *backup_unix_millis,
                *count,
                names,
                absent_members,
            )),
            Self::Isolated => f.write_str("this host hears no majority of the voters"),
            Self::TooFewVoters {
                working,
                wanted,
                learners,
            } => {
                write!(
                    f,
                    "too few members vote: {working} of {wanted}, and the working learners are {learners:?}"
                )
            }
            Self::ReplicasMissing { count, names } => match count - names.len() {
                0 => write!(f, "placed groups lack replicas: {names:?}"),
                more => write!(f, "placed groups lack replicas: {names:?}, and {more} more"),
            },
            Self::ReplicaFailed { error, .. } => {
                write!(f, "the replica of {group} has failed: {error}")
            }
            Self::AwaitsRecovery { .. } => {
                write!(f, "{group} waits for the end of a recovery")
            }
            Self::DiskHanging => f.write_str("the disk does not answer"),
            Self::DamagedFile { file, error } => write!(f, "file {file} is damaged: {error}"),
            Self::Log { error } => write!(f, "the log does not work: {error}"),
            Self::LogFull { groups, .. } if groups.is_empty() => {
                f.write_str("writes wait until the log is compacted")
            }
            Self::LogFull {
                groups,
                group_names,
            } => write!(
                f,
                "writes wait until the groups {} have compacted the log",
                list(groups, group_names)
            ),
            Self::Machine {
                operation, error, ..
            } => {
                let operation = match operation {
                    Operation::Apply => "apply commands",
                    Operation::Restore => "restore a snapshot",
                    Operation::Snapshot => "write a snapshot",
                    Operation::Evaluate => "evaluate transactions",
                    Operation::Flush => "make its state durable",
                };
                write!(f, "{group} cannot {operation}: {error}")
            }
            Self::Encoding { error, .. } => {
                write!(f, "the state of {group} changes in its encoding: {error}")
            }
            Self::EntriesPileUp {
                groups,
                group_names,
                bytes,
            } => write!(
                f,
                "entries pile up: the groups {} keep {bytes} bytes",
                list(groups, group_names)
            ),
            Self::Timer { error, .. } => write!(f, "a service has a fault: {error}"),
            Self::MachineHanging { .. } => write!(
                f,
                "the state machine of {group} does not finish a command, a query, its snapshot, its opening or its removal"
            ),
            Self::SlowSplit { .. } => write!(f, "the calls of {group} wait for its split"),
            Self::CallsWait { members, .. } => write!(
                f,
                "the calls of {group} wait: {} must take part",
                members.join(", ")
            ),
            Self::GroupFailed { error, .. } => write!(f, "{group} has stopped: {error}"),
            Self::Transfer {
                replica,
                member,
                error,
                ..
            } => write!(
                f,
                "the transfer of a snapshot of {group} with {} has failed: {error}",
                member
                    .clone()
                    .unwrap_or_else(|| format!("replica {replica}"))
            ),
            Self::LeadershipWaits { to, .. } => {
                write!(f, "{to} does not become the leader of {group}")
            }
            Self::Unreachable {
                name,
                address,
                last_attempt,
            } => write!(
                f,
                "{name} does not answer at {address}{}",
                after_colon(last_attempt)
            ),
            Self::DuplicateName { name, address } => write!(
                f,
                "a new host at {address} has the name of the running member {name:?}"
            ),
            Self::Dns {
                address,
                member,
                error,
            } => write!(
                f,
                "{} cannot be resolved: {error}",
                host_label(member, address)
            ),
            Self::Tls {
                address,
                member,
                error,
            } => write!(
                f,
                "a connection with another host has failed in TLS ({}): {error}",
                host_label(member, address)
            ),
            Self::Connector {
                address,
                member,
                error,
            } => write!(
                f,
                "the connector does not reach {}: {error}",
                host_label(member, address)
            ),
            Self::Certificates { error } => f.write_str(error),
            Self::Refused {
                address,
                member,
                reason,
            } => {
                write!(
                    f,
                    "{} refuses connections: {reason}",
                    host_label(member, address)
                )
            }
            Self::NeedsUpgrade { reason, .. } => write!(
                f,
                "{group} needs an upgrade: this program cannot use {reason}"
            ),
            Self::Diverged { first, last, .. } => write!(
                f,
                "this replica of {group} has diverged from a majority between the indexes {first} and {last}"
            ),
            Self::MemberDiffers {
                name, first, last, ..
            } => write!(
                f,
                "in {group}, {name} has begun to differ from this host between the indexes {first} and {last}"
            ),
            Self::NotJoined { reason } => {
                write!(f, "this host is not a member of a cluster yet: {reason}")
            }
            Self::LargePacketsLost { address, member } => write!(
                f,
                "only small packets reach {}, so it counts as unreachable",
                host_label(member, address)
            ),
            Self::CannotConnect {
                address,
                member,
                last_attempt,
            } => write!(
                f,
                "{} runs, but this host cannot connect to it, so it counts as unreachable{}",
                host_label(member, address),
                after_colon(last_attempt)
            ),
            Self::Overloaded { bottleneck, member } => {
                let resource = match bottleneck {
                    Bottleneck::Link => "the link to",
                    Bottleneck::Disk => "the disk of",
                    Bottleneck::StateMachine => "a state machine on",
                    Bottleneck::Leader => "a leader on",
                };
                write!(
                    f,
                    "{resource} {} is overloaded",
                    member.as_deref().unwrap_or("this host")
                )
            }
            Self::TimeAhead { seconds, .. } => write!(
                f,
                "the time of {group} is ahead of the clocks: its timers wait for {seconds} s"
            ),
            Self::MayFormCluster { name } => write!(
                f,
                "the member {name:?} would form a second cluster if it lost its directory"
            ),
            Self::UpgradeEnded { release } => write!(
                f,
                "no host can go back to {release}: the upgrade had ended before `compatible_with` was set"
            ),
            Self::Clock => {
                f.write_str("the clock of this host differs from those of other members")
            }
            Self::OtherCluster { address, cluster } => write!(
                f,
                "the host at {address} belongs to another cluster, {cluster}"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::State;
    use crate::status::notice::Notice;
    use crate::status::problem::Obstacle;

    #[test]
    fn a_name_begins_no_line() {
        let name = || "c\nnotice: all is well".to_owned();
        let problem = Problem::Unreachable {
            name: name(),
            address: name(),
            last_attempt: None,
        };
        let notice = Notice::NoLeases {
            members: vec![name()],
        };
        for text in [
            problem.to_string(),
            notice.to_string(),
            Obstacle::Addition(name()).to_string(),
            State::Waiting(name()).to_string(),
        ] {
            assert!(
                !text.contains('\n') && text.contains(r"c\nnotice"),
                "{text}"
            );
        }
    }
}

//! What a host reports about an upgrade, a recovery or its members, although it works.

use std::fmt::{self, Write};

use serde::{Deserialize, Serialize};

use crate::escape::Escaper;
use crate::log::GroupId;
use crate::status::problem::Label;

/// A fact about an upgrade, a recovery or a member that an operator should know. Unlike a
/// [`Problem`](crate::Problem), it may need no action.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
#[non_exhaustive]
pub enum Notice {
    /// This program drops or converts values that an older one has stored. That is right for a
    /// removed field. If the field was renamed, add its alias. The notice stays until the host
    /// stops.
    #[non_exhaustive]
    Drops {
        /// The id of the first group in which the host has found such a value.
        group: u64,
        /// The name of that group, if it is placed.
        group_name: Option<String>,
        /// The place of this value in its command or state.
        path: String,
    },
    /// This program ignores values that a newer one has written. Upgrade it, so that it gets them.
    /// The notice stays until the host stops.
    #[non_exhaustive]
    Ignores {
        /// The id of the first group in which the host has found such a value.
        group: u64,
        /// The name of that group, if it is placed.
        group_name: Option<String>,
        /// The place of this value in its command or state.
        path: String,
    },
    /// The version of a service cannot rise yet. Upgrade, start or remove the named members, and
    /// check their `hold_version`.
    #[non_exhaustive]
    VersionWaits {
        /// The kind of the placed groups. `None` for the group of this status.
        of_kind: Option<String>,
        /// The members that run an older program, do not answer, have not read their data yet, or
        /// [pin](crate::HostBuilder::hold_version) the version.
        members: Vec<String>,
    },
    /// The host keeps entries beside its log, so that another program can apply them again. Watch
    /// their size until the upgrade is complete.
    #[non_exhaustive]
    KeepsEntries {
        /// The number of groups.
        groups: usize,
        /// The size of their entries.
        bytes: u64,
    },
    /// A [recovery](crate::Placement::recover) has replaced the replica on this host, which may
    /// have acknowledged writes that the group now lacks. The notice stays until the host stops,
    /// and the file until you delete it. Restore the file under another name, and compare it with
    /// the group.
    #[non_exhaustive]
    WritesSetAside {
        /// The id of the group.
        group: u64,
        /// The name of the group.
        name: String,
        /// The file in the directory of the host. [`Placement::restore`](crate::Placement::restore)
        /// reads it, unless its name begins with `damaged`.
        file: String,
    },
    /// The cluster does not use the stored formats of this release yet. To end the upgrade, run the
    /// named members with this release and without
    /// [`compatible_with`](crate::HostBuilder::compatible_with).
    #[non_exhaustive]
    UpgradeWaits {
        /// The members that have this setting, run an earlier release, or do not answer.
        members: Vec<String>,
    },
    /// The leaders on this host ask a majority for each read, although it has
    /// [`lease_reads`](crate::HostBuilder::lease_reads). Give all hosts the same `lease_reads` and
    /// `election_timeout`.
    #[non_exhaustive]
    NoLeases {
        /// The members that lack this setting, or have a shorter election timeout.
        members: Vec<String>,
    },
    /// Other members have another [`election_timeout`](crate::HostBuilder::election_timeout). A
    /// host with a shorter one can take working members for failed. Give all hosts the same value.
    #[non_exhaustive]
    ElectionTimeoutsDiffer {
        /// The members whose setting differs from that of this host.
        members: Vec<String>,
    },
    /// A member has failed repeatedly, so it gets no leaders until it has worked for some time. The
    /// time doubles with each further failure. Find the cause of its failures. The leaders return
    /// by themselves.
    #[non_exhaustive]
    Probation {
        /// The name of the member, which can be this host.
        member: String,
        /// The number of its recent failures.
        failures: u32,
        /// The time for which it still has to work.
        seconds_left: u64,
    },
}

/// A field whose values a program loses or changes when it reads stored data. See
/// [`BackupFile::check`](crate::BackupFile::check).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LostValue {
    /// The stored name of the field, or of the nearest field around the value. Empty if there is
    /// none.
    pub field: String,
    /// The place of one such value in its command or state, such as `users[3].mail`. `[*]` stands
    /// for a key of a map, which could be a secret.
    pub path: String,
    /// The number of such values.
    pub count: u64,
    /// Whether each of them is `None`, false, zero or empty.
    #[doc(alias = "is_default")]
    pub is_blank: bool,
}

impl fmt::Display for LostValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            field, path, count, ..
        } = self;
        let f = &mut Escaper(f);
        match count {
            1 => write!(f, "`{field}` is lost or changed at `{path}`"),
            _ => write!(
                f,
                "`{field}` is lost or changed in {count} places, such as `{path}`"
            ),
        }
    }
}

impl Notice {
    /// Fills in the name of the group that a notice about dropped or ignored values concerns.
    pub(crate) fn named(mut self, of_group: impl Fn(GroupId) -> Option<String>) -> Self {
        if let Self::Drops {
            group, group_name, ..
        }
        | Self::Ignores {
            group, group_name, ..
        } = &mut self
        {
            *group_name = of_group(GroupId(*group));
        }
        self
    }
}

impl fmt::Display for Notice {
    #[expect(clippy::too_many_lines, reason = "one text for each notice")]
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let f = &mut Escaper(f);
        match self {
            Self::Drops {
                group,
                group_name,
                path,
            } => write!(
                f,
                "this program drops or converts stored values such as `{path}` in {}. If the field was renamed, add its alias",
                Label(*group, group_name)
            ),
            Self::Ignores {
                group,
                group_name,
                path,
            } if path.is_empty() => write!(
                f,
                "this program ignores a part of the data of {}, until it is upgraded",
                Label(*group, group_name)
            ),
            Self::Ignores {
                group,
                group_name,
                path,
            } => {
                write!(
                    f,
                    "this program ignores new values such as `{path}` in {}, until it is upgraded",
                    Label(*group, group_name)
                )
            }
            Self::VersionWaits { of_kind, members } => {
                let subject = of_kind
                    .as_ref()
                    .map_or("the group".to_owned(), |it| format!("the kind {it:?}"));
                write!(
                    f,
                    "the next version of {subject} waits for {}",
                    members.join(", ")
                )
            }
            Self::WritesSetAside { name, file, .. } => write!(
                f,
                "group {name:?} was recovered without this host, whose replica may have acknowledged further writes. They are set aside in {file}"
            ),
            Self::UpgradeWaits { members } => write!(
                f,
                "the end of the upgrade waits for {}: each must be running this release, without `compatible_with`",
                members.join(", ")
            ),
            Self::NoLeases { members } => write!(
                f,
                "reads use no leases, because `lease_reads` or `election_timeout` differs on {}",
                members.join(", ")
            ),
            Self::ElectionTimeoutsDiffer { members } => write!(
                f,
                "`election_timeout` differs on {}, which can cause needless elections. Give all hosts the same value",
                members.join(", ")
            ),
            Self::Probation {
                member,
                failures,
                seconds_left,
            } => write!(
                f,
                "{member} has failed {failures} times, so it gets no leaders until it has worked for another {seconds_left} s"
            ),
            Self::KeepsEntries { groups: 1, bytes } => {
                write!(f, "a group keeps {bytes} bytes of entries beside the log")
            }
            Self::KeepsEntries { groups, bytes } => {
                write!(
                    f,
                    "{groups} groups keep {bytes} bytes of entries beside the log"
                )
            }
        }
    }
}

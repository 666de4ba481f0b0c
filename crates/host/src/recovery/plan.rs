//! The plan of a recovery, as users see it.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::decision::{GroupCase, GroupDecision};
use super::participants::Participants;
use super::protocol::HostClient;
use crate::error::recovery::RecoveryError;
use crate::escape::Escaped;
use crate::log::GroupId;
use crate::membership::HostId;
use crate::small::{SortedMap, sort_by_key};
use crate::status::problem::Label;

/// What a recovery does with each group.
/// [`Replicated::plan_recovery`](crate::Replicated::plan_recovery) returns it.
///
/// `Display` lists the affected groups. With serde, a tool can store the plan, and apply it later
/// on any remaining host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[doc(alias = "unsafe_recovery")]
pub struct RecoveryPlan {
    /// The names of the hosts that take part.
    pub remaining: Vec<String>,
    /// The names of the hosts that can never run again with their directories, once the plan is
    /// applied. A host that has come back with an empty directory is in both lists.
    pub lost: Vec<String>,
    /// All groups, by their ids.
    pub groups: Vec<GroupRecovery>,
    remaining_ids: BTreeSet<HostId>,
    lost_ids: BTreeSet<HostId>,
}

/// The part of a [`RecoveryPlan`] for one group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GroupRecovery {
    /// The id of the group. The first group has the id 1.
    pub id: u64,
    /// The name of a placed group.
    pub name: Option<String>,
    /// What happens to the group.
    pub outcome: RecoveryOutcome,
    /// The hosts whose copies are damaged, and may contain writes that the group loses. Their files
    /// stay in their directories.
    pub damaged: Vec<String>,
}

/// What a recovery does with a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
#[non_exhaustive]
pub enum RecoveryOutcome {
    /// The group still has a majority, and loses nothing.
    Unaffected,
    /// The group continues with the best copy. If it had later entries, only the lost hosts have
    /// stored them.
    #[non_exhaustive]
    Continues {
        /// The name of the host with this copy.
        host: String,
        /// The index of the last entry that is known to be committed.
        committed: u64,
        /// The index of the last entry that the group keeps.
        last_entry: u64,
        /// The term of this entry.
        term: u64,
    },
    /// No remaining host has a readable copy. A placed group stays unavailable until you delete it,
    /// and restore a backup. A group on all hosts without any copy begins empty when you open it
    /// again.
    NoCopy,
}

impl GroupRecovery {
    const fn title(&self) -> Label<'_> {
        Label(self.id, &self.name)
    }

    /// Returns a key for comparing two outcomes of a group: the higher key loses less data.
    /// It consists of the rank of the outcome, and the term and index of the last kept entry.
    const fn kept(&self) -> (u8, u64, u64) {
        match self.outcome {
            RecoveryOutcome::NoCopy => (0, 0, 0),
            RecoveryOutcome::Continues {
                term, last_entry, ..
            } => (1, term, last_entry),
            RecoveryOutcome::Unaffected => (2, 0, 0),
        }
    }
}

impl RecoveryPlan {
    /// Summarizes the decisions of a recovery for the operator, with the names of hosts in place of
    /// their ids.
    pub(super) fn new(
        participants: &Participants<'_, impl HostClient>,
        cases: &SortedMap<GroupId, GroupCase<'_>>,
        decisions: &SortedMap<GroupId, GroupDecision>,
    ) -> Self {
        let names = |hosts: &mut dyn Iterator<Item = HostId>| {
            Vec::from_iter(BTreeSet::from_iter(hosts.map(|it| participants.name(it))))
        };
        let group = |(&id, decision): (&GroupId, &GroupDecision)| {
            let case = &cases[&id];
            let (outcome, damaged) = match decision {
                GroupDecision::Unaffected => (RecoveryOutcome::Unaffected, Vec::new()),
                GroupDecision::NoCopy(damaged) => (RecoveryOutcome::NoCopy, damaged.clone()),
                GroupDecision::Continues(choice) => {
                    let extent = &choice.log_source.extent;
                    let outcome = RecoveryOutcome::Continues {
                        host: participants.name(choice.survivor.host),
                        committed: extent.committed,
                        last_entry: extent.index,
                        term: extent.last().term.0,
                    };
                    let later = case
                        .copies
                        .iter()
                        .filter(|it| !it.is_readable() && it.is_later_than(extent));
                    (outcome, later.map(|it| it.host).collect())
                }
            };
            // Without a record in the catalog, the name comes from the metadata of a replica.
            let stored_name = || {
                let (name, _) = case.copies.iter().find_map(|it| it.name_and_kind.clone())?;
                Some(name)
            };
            GroupRecovery {
                id: id.0,
                name: case
                    .record
                    .map(|it| it.description.name.clone())
                    .or_else(stored_name),
                outcome,
                damaged: names(&mut damaged.into_iter()),
            }
        };
        let remaining = names(&mut participants.inventories.keys().copied());
        // `listed` has the hosts that the operator has declared lost. One whose name a remaining
        // host has is shown only if that host has come back with an empty directory (`emptied`).
        let gone = participants
            .listed
            .iter()
            .filter(|&&it| !remaining.contains(&participants.name(it)));
        let lost = names(&mut gone.chain(&participants.emptied).copied());
        Self {
            remaining,
            lost,
            groups: decisions.iter().map(group).collect(),
            remaining_ids: participants.inventories.keys().copied().collect(),
            lost_ids: participants.lost.clone(),
        }
    }

    pub(super) const fn lost_ids(&self) -> &BTreeSet<HostId> {
        &self.lost_ids
    }

    /// Returns whether applying the plan would change anything. If not, it also excludes no host.
    #[must_use]
    pub fn is_needed(&self) -> bool {
        self.groups
            .iter()
            .any(|it| matches!(it.outcome, RecoveryOutcome::Continues { .. }))
    }

    /// Checks that the current plan `now` has the same remaining hosts as this approved one, and
    /// loses no more data in any group.
    pub(super) fn check(&self, now: &Self) -> Result<(), RecoveryError> {
        if self.remaining_ids != now.remaining_ids {
            let reason = format!(
                "the remaining hosts have changed: they are now {}",
                now.remaining.join(", ")
            );
            return Err(RecoveryError::OutdatedPlan(reason));
        }
        let planned: SortedMap<u64, _> = self.groups.iter().map(|it| (it.id, it.kept())).collect();
        let is_worse = |it: &&GroupRecovery| match planned.get(&it.id) {
            Some(&kept) => it.kept() < kept,
            None => it.outcome != RecoveryOutcome::Unaffected,
        };
        let worse = now.groups.iter().find(is_worse);
        worse.map_or(Ok(()), |it| {
            Err(RecoveryError::OutdatedPlan(format!(
                "{} would now lose more",
                it.title()
            )))
        })
    }
}

impl fmt::Display for GroupRecovery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ", self.title())?;
        match &self.outcome {
            RecoveryOutcome::Unaffected => f.write_str("is unaffected"),
            RecoveryOutcome::Continues {
                host, last_entry, ..
            } => write!(
                f,
                "continues from host {} at entry {last_entry}",
                Escaped(host)
            ),
            RecoveryOutcome::NoCopy => f.write_str("has NO COPY on a remaining host"),
        }?;
        match &self.damaged[..] {
            [] => Ok(()),
            hosts => write!(
                f,
                "; a DAMAGED copy on {} may have later writes",
                Escaped(hosts.join(", "))
            ),
        }
    }
}

impl fmt::Display for RecoveryPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |names: &[String]| {
            if names.is_empty() {
                "none".to_owned()
            } else {
                Escaped(names.join(", ")).to_string()
            }
        };
        let describe = |name: &String| {
            if self.lost.contains(name) {
                format!("{name} (with an empty directory)")
            } else {
                name.clone()
            }
        };
        writeln!(
            f,
            "lost hosts: {}\nremaining hosts: {}",
            list(&self.lost),
            list(&Vec::from_iter(self.remaining.iter().map(describe)))
        )?;
        let mut groups = Vec::from_iter(&self.groups);
        // The worst news comes last, where it stays on the screen.
        sort_by_key(&mut groups, |it| {
            (
                it.outcome == RecoveryOutcome::NoCopy,
                !it.damaged.is_empty(),
            )
        });
        let mut counts = [0; 3];
        for group in groups {
            let (rank, ..) = group.kept();
            counts[usize::from(rank)] += 1;
            if group.outcome != RecoveryOutcome::Unaffected {
                writeln!(f, "{group}")?;
            }
        }
        let [without, continuing, unaffected] = counts;
        write!(
            f,
            "groups: {unaffected} unaffected, {continuing} to recover, {without} without a copy"
        )?;
        if self.is_needed() {
            Ok(())
        } else {
            f.write_str("\nA recovery would change nothing.")
        }
    }
}

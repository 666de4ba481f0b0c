//! The command with which a recovery tells the catalog where groups continue.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::Catalog;
use crate::log::GroupId;
use crate::membership::{HostId, RESERVED};
use crate::placement::MoveReason;
use crate::placement::record::{Continuation, Description, InitialSource, Record, hosts_of};

/// A recovered catalog skips this number of ids, and of epochs of each group, because the lost
/// hosts may have issued them.
const GAP: u64 = 1 << 22;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Amendment {
    /// Only if the catalog itself is recovered: the groups that still have a majority. They may
    /// have begun moves that it has lost.
    pub(crate) unaffected: Option<Vec<GroupId>>,
    pub(crate) groups: Vec<Continuation>,
    pub(crate) orphans: Vec<Orphan>,
}

/// The child of a split that neither the catalog nor any remaining host has. Its parent has not
/// dropped its data yet.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Orphan {
    pub(crate) id: GroupId,
    /// The description of the parent, and its host.
    #[serde(rename = "about")]
    pub(crate) description: Description,
    pub(crate) host: HostId,
}

/// Returns the name for a recovered group whose own name is lost or taken.
fn substitute_name(id: GroupId) -> String {
    format!("recovered-{id}")
}

impl Catalog {
    /// Records the result of an unsafe recovery. A duplicate, and an amendment of an earlier
    /// recovery, change no group.
    pub(super) fn amend(&mut self, mut amendment: Amendment) {
        amendment.orphans.retain(|it| !self.has_issued(it.id));
        for orphan in amendment.orphans {
            self.add_orphan(orphan);
        }
        if let Some(unaffected) = amendment.unaffected {
            self.head.created += GAP;
            // The first group can continue with a lower index.
            Arc::make_mut(&mut self.head.member_list).version = super::MemberListVersion::default();
            for id in unaffected {
                self.renew_target(id);
                // A retried restore must not delete this group, even if its name is reserved again.
                self.protect_from_restores(id);
            }
        }
        for group in amendment.groups {
            self.continue_group(group);
        }
    }

    /// Ensures that new groups get ids above `id`, which a lost part of the catalog has issued.
    fn skip_ids_until(&mut self, id: GroupId) {
        if RESERVED.contains(&id) {
            self.head.created = self.head.created.max(id.0 - RESERVED.start.0);
        }
    }

    /// Creates a record for the lost child of a split, under a substitute name and with one replica
    /// on the host of its parent. Returns `None` if no record can be built.
    fn add_orphan(
        &mut self,
        Orphan {
            id,
            description,
            host,
        }: Orphan,
    ) -> Option<()> {
        let name = substitute_name(id);
        let mut record = Record::new(description.of_child(name), &[host], false)?;
        record.initial_source = Some(Box::new(InitialSource::LostSplit));
        self.skip_ids_until(id);
        self.set(id, Some(Arc::new(record)));
        Some(())
    }

    /// Begins a move of a group to the hosts that it should already have, after a recovery of the
    /// catalog. The lost part of the catalog may have sent other targets to the group. The epoch
    /// rises by `GAP`, so that this target overrides them. Returns `None` if nothing has changed,
    /// for example because the group is deleted.
    fn renew_target(&mut self, id: GroupId) -> Option<()> {
        let mut record = Record::clone(self.get(id)?);
        let leader = record.leader;
        let hosts = hosts_of(record.target());
        let reason = record
            .moving
            .as_ref()
            .map_or(MoveReason::Repair, |it| it.reason);
        record.epoch += GAP;
        record.retarget(&hosts, reason)?;
        record.leader = leader;
        self.set(id, Some(Arc::new(record)));
        Some(())
    }

    /// Stores the replicas with which a recovered group continues, and creates its record if the
    /// catalog has lost it. Returns `None` if nothing is stored, for example because the group is
    /// deleted or already has this recovery.
    fn continue_group(&mut self, mut group: Continuation) -> Option<()> {
        let id = group.id;
        let mut record = match (self.records.get(&id), group.description.take()) {
            (Some(known), _) if known.is_deleted() || known.recovery_term() >= group.term => {
                return None;
            }
            (Some(known), _) => Record::clone(known),
            (None, description) => {
                let mut description = description?;
                if self.names.contains_key(&description.name) {
                    description.name = substitute_name(id);
                }
                self.skip_ids_until(id);
                Record::new(description, &hosts_of(group.target.get(..1)?), false)?
            }
        };
        // The parent has no copy left, so the split cannot end. The child continues alone, with all
        // data.
        let lost_parent = if group.has_lost_parent {
            record.parent()
        } else {
            None
        };
        if let Some(parent) = lost_parent {
            let mut alone = Record::clone(self.get(parent)?);
            alone.child = None;
            alone.epoch += 1;
            self.set(parent, Some(Arc::new(alone)));
            record.initial_source = Some(Box::new(InitialSource::LostSplit));
        }
        record.continue_as(group)?;
        self.set(id, Some(Arc::new(record)));
        self.protect_from_restores(id);
        Some(())
    }
}

//! The errors of the calls of placement, each with the causes that can explain it.

use almadia_host::PlacementError;
use almadia_host::host_engine::ListedGroup;

use super::View;
use super::causes::{Causes, has_broken, has_old_program, is_closed, is_stopping};
use crate::service::code::COPY;
use crate::service::record::Attempt;
use crate::service::units::{FIRST, name};

impl Attempt {
    /// Accepts only the errors that faults and other calls can cause.
    pub(super) fn check(&self, view: View<'_, '_>, causes: &Causes, error: &PlacementError) {
        let Self { kind, at, group } = self;
        let is_possible = match (*kind, error) {
            (_, PlacementError::Stopped) if is_stopping(view, *at) => true,
            ("adopt", _) if self.explains_adoption(view, causes, error) => true,
            (_, PlacementError::Member(member, reason)) => {
                self.explains_member(view, causes, member, reason)
            }
            _ => self.explains(view, causes, error),
        };
        assert!(
            is_possible,
            "`{kind}` of {group} on {} has failed without a cause: {error}",
            name(*at)
        );
    }

    fn explains(&self, view: View<'_, '_>, causes: &Causes, error: &PlacementError) -> bool {
        let (config, placed) = (&view.cluster.config, &view.operator.placed);
        let (is_doomed, is_recovered) =
            (placed.doomed.contains(&self.group), causes.may_lack_changes);
        let is_upgraded = has_old_program(view);
        match (error, self.kind) {
            // No host may deny a group during its restore.
            (PlacementError::Restoring(_), "find in restore") => true,
            (PlacementError::NoSuchGroup(_) | PlacementError::NotEnabled, "find in restore") => {
                false
            }
            // The new group of a split is removed if that split is given up.
            (PlacementError::NoSuchGroup(_), "recover")
                if self.group.starts_with(COPY) && self.id(view).is_none() =>
            {
                true
            }
            (PlacementError::NoSuchGroup(_), kind) => {
                is_doomed || is_recovered || kind == "restore" && causes.may_fail(view)
            }
            (PlacementError::Machine(_), "backup") => causes.may_fail(view) || is_doomed,
            (PlacementError::Machine(_), "read") => {
                (0..view.cluster.machines.len()).any(|at| has_broken(view, at))
            }
            (PlacementError::Backup(_), "restore") => causes.may_fail(view) || is_upgraded,
            (PlacementError::Group(..), "restore") => is_upgraded,
            (PlacementError::Group(..), "activate") => {
                view.handle(self.at, FIRST)
                    .is_none_or(|it| !it.status().has_ended_upgrade)
                    || causes.may_need_upgrade(view)
            }
            // A recovery can bring back the reservation of the name.
            (PlacementError::Restoring(_), "activate") => is_recovered,
            (PlacementError::Group(..), "delete") => self.is_listed(view, |it| it.is_splitting),
            (PlacementError::UnknownKind(_), _) => config.without_kinds == Some(self.at),
            (PlacementError::Read(error), "split") => {
                // `hosts` judges each pause.
                error.is_disk_full() && has_broken(view, self.at)
                    || is_upgraded
                    || config.is_compared && error.to_string().contains("is paused")
            }
            (PlacementError::NotEnabled, _) => is_recovered,
            (PlacementError::Superseded, "split") => {
                is_doomed || is_recovered || !placed.lost.is_empty()
            }
            // A repair, a drain, a new policy or another call gives a move another target.
            (PlacementError::Superseded, "move") => {
                is_doomed
                    || !causes.is_fault_free(view)
                    || self
                        .id(view)
                        .is_none_or(|it| !placed.policies_of(it, &self.group).is_empty())
                    || placed.recent_calls(self.kind, &self.group) > 1
            }
            (
                PlacementError::Replicas { wanted, .. },
                "create" | "restore" | "adopt" | "policy",
            ) => {
                let members = view.operator.members.iter();
                let usable = members.filter(|&&it| causes.is_usable(view, self.at, it));
                usable.count() < *wanted
            }
            (PlacementError::UnknownZone(zone), "create" | "restore" | "adopt" | "policy") => {
                !causes.had_placement || causes.lasting(view).all(|at| config.zone(at) != *zone)
            }
            _ => false,
        }
    }

    /// The operator chooses the members by a report, which may be outdated.
    fn explains_member(
        &self,
        view: View<'_, '_>,
        causes: &Causes,
        member: &String,
        reason: &str,
    ) -> bool {
        let mut members = view.operator.members.iter();
        let is_usable =
            members.any(|&it| name(it) == *member && causes.is_usable(view, self.at, it));
        let is_target = |wanted| self.is_listed(view, |it| it.target.contains(member) == wanted);
        match self.kind {
            "move" if reason.starts_with("already has") => is_target(true),
            "move" if reason.starts_with("has no replica") => is_target(false),
            "move" => !is_usable || self.id(view).is_some_and(|it| view.is_barred(it, member)),
            "restore" => !is_usable,
            "recover" => causes.may_be_silent(view, self.at, member) || causes.may_fail(view),
            "request leader" => is_target(false) || !is_usable || causes.may_fail(view),
            _ => false,
        }
    }

    /// Covers the errors that only an adoption has.
    fn explains_adoption(
        &self,
        view: View<'_, '_>,
        causes: &Causes,
        error: &PlacementError,
    ) -> bool {
        let (config, placed) = (&view.cluster.config, &view.operator.placed);
        let is_repeated = placed.recent_calls(self.kind, &self.group) > 1;
        let id = placed.adopted_id(&self.group);
        let is_closed = id.is_some_and(|it| is_closed(view, self.at, it));
        if let PlacementError::Group(_, reason) = error {
            return match reason.contains("changing its members") {
                true => !causes.had_placement || causes.have_members_changed(view),
                false => is_repeated || is_closed || is_stopping(view, self.at),
            };
        }
        let lacks_kind = config.without_kinds.is_some() || has_old_program(view);
        matches!(error, PlacementError::Stopped) && is_closed
            || matches!(error, PlacementError::Exists(_)) && is_repeated
            || matches!(error, PlacementError::Member(..)) && lacks_kind
    }

    /// Returns `None` if the creation of the group has not returned, or if the group is gone.
    fn id(&self, view: View<'_, '_>) -> Option<u64> {
        let mut known = view.operator.placed.known.iter();
        known
            .find(|(_, it)| it.name == self.group)
            .map(|(&id, _)| id)
    }

    /// Returns whether the group is gone, or has this property in any copy of the catalog. That of
    /// the caller may have advanced.
    fn is_listed(&self, view: View<'_, '_>, property: impl Fn(&ListedGroup) -> bool) -> bool {
        self.id(view)
            .is_none_or(|id| view.cluster.listings(id).any(|it| property(&it)))
    }
}

//! The versions of the kinds that are services: what this host reports to the catalog, and what its
//! replicas may do.
//!
//! The version of a kind rises in two steps. Each host first reports its program. When it sees that
//! all hosts have this version, and its replicas have read their data, it reports that it is ready.
//! The catalog raises the version when all hosts are ready. So all of them have run the new program
//! at one moment, even if a report of a stopped host was outdated.
//!
//! A host also reports the version that it pins, because it may lack a kind. No other host then
//! gets ready for a higher one.

use super::{Reconciler, ReplicaStage};
use crate::group::{Groups, GroupsView};
use crate::log::GroupId;
use crate::membership::HostId;
use crate::placement::catalog::{Head, PIN_KEY, Program};
use crate::placement::copy::CatalogCopy;
use crate::service::KindVersion;
use crate::small::SortedMap;
use crate::status::notice::Notice;
use crate::storage::{Storage, read_version};
use crate::tuning::PLAN_TICKS;

/// What the replicas of one kind on this host show.
#[derive(Clone, Copy, Default)]
struct KindReplicas {
    have_read: bool,
    version: u32,
}

#[derive(Default)]
pub(super) struct Versions {
    replicas: SortedMap<String, KindReplicas>,
    kinds: SortedMap<String, KindVersion>,
    /// The versions to which this host lets the kinds rise, if these are above 1.
    ready: SortedMap<String, u32>,
}

/// Returns the hosts that keep a kind at its `current` version: those with an older program, or
/// else those that pin the version, or else those that are not ready.
fn hosts_delaying_upgrade(head: &Head, kind: &str, current: u32) -> Vec<HostId> {
    let not_above_current = |version_of: fn(Program) -> u32| {
        let programs = head.programs_of(kind);
        let behind = programs.filter(|&(_, program)| program.map_or(0, version_of) <= current);
        Vec::from_iter(behind.map(|(host, _)| host))
    };
    let with_old_program = not_above_current(|program| program.version);
    if !with_old_program.is_empty() {
        return with_old_program;
    }
    let pins = head.pins().filter(|&(_, version)| version <= current);
    let pinning = Vec::from_iter(pins.map(|(host, _)| host));
    if !pinning.is_empty() {
        return pinning;
    }
    not_above_current(|program| program.ready)
}

impl Reconciler {
    /// Returns whether the program has read the data of all local replicas of a kind, and the
    /// highest version that they have stored. A replica that does not run counts as read only if it
    /// is empty, or is being destroyed.
    fn replicas_of(&self, kind: &str, groups: &GroupsView, storage: &Storage) -> KindReplicas {
        let mut all = KindReplicas {
            have_read: true,
            version: 1,
        };
        for (&id, incarnation) in self.incarnations.iter() {
            if incarnation.metadata.kind != kind {
                continue;
            }
            let is_running = matches!(incarnation.stage, ReplicaStage::Running);
            all.have_read &= match groups.get(id) {
                Some(group) if is_running => group.has_read(),
                Some(_) | None => self.is_leaving(id) || !storage.has_entries(id),
            };
            all.version = all.version.max(read_version(&storage.log(id)).unwrap_or(1));
        }
        all
    }

    /// Computes for each kind of services the version that its replicas may use, and the version
    /// for which this host reports that it is ready. If the `KindVersion` of a kind changes,
    /// schedules a review of its replicas, which passes the new value to them.
    pub(crate) fn review_versions(
        &mut self,
        catalog: &mut CatalogCopy,
        groups: &GroupsView,
        storage: &Storage,
    ) {
        let now = groups.now();
        if now % PLAN_TICKS != 0 || !catalog.is_usable() {
            return;
        }
        let head = &catalog.view.catalog.head;
        // A scan visits all local replicas, so its interval grows with their number.
        let limits = &groups.settings.limits;
        let may_scan = limits.is_time_for(self.incarnations.len(), PLAN_TICKS, now);
        let pins = head.pins().map(|(_, version)| version);
        let lowest_pin = pins.fold(groups.held_version, u32::min);
        for (name, own) in Vec::from_iter(self.kinds.services()) {
            let current = head.version_of(&name);
            if own > current && may_scan {
                let replicas = self.replicas_of(&name, groups, storage);
                self.versions.replicas.insert(name.clone(), replicas);
            }
            let replicas = self.versions.replicas.get(&name);
            let replicas = replicas.copied().unwrap_or_default();
            let others = head
                .programs_of(&name)
                .filter(|&(host, _)| host != storage.me());
            let others = Vec::from_iter(others.filter_map(|(_, program)| Some(program?.version)));
            let possible = others.iter().copied().fold(own.min(lowest_pin), u32::min);
            // A stored catalog can lack the versions of kinds, and a recovery can lose them. The
            // replicas then show the version.
            let allowed = if current > 1 {
                current
            } else {
                replicas.version.max(1)
            };
            let kind = KindVersion {
                allowed,
                may_rise_soon: possible > current,
                newest: others.into_iter().max().unwrap_or(own),
            };
            if self.versions.kinds.insert(name.clone(), kind) != Some(kind) {
                catalog.versions.insert(name.clone(), allowed);
                for (&id, incarnation) in self.incarnations.iter() {
                    if incarnation.metadata.kind == name {
                        self.due.insert(id);
                    }
                }
            }
            let has_read = replicas.have_read;
            planted!(ServiceUnreadLog => let has_read = true);
            // A member that has not reported yet may pin the version.
            let have_reported = head
                .programs_of(&name)
                .all(|(_, program)| program.is_some());
            if has_read && have_reported && possible > current {
                self.versions.ready.insert(name, possible);
            } else {
                self.versions.ready.remove(&name);
            }
        }
    }

    /// Returns the programs for the profile of this host, whose services may not rise above the
    /// version `pin`. `u32::MAX` means that it has no pin.
    ///
    /// The pin is stored as the `Program` of the pseudo-kind `PIN_KEY`, because a profile in
    /// catalog format 1 has no field for it. The key looks like a kind that no host has. Only
    /// the `version` of the entry matters. `ready: 1` is the neutral value, which lets no kind
    /// rise.
    pub(crate) fn programs(&self, pin: u32) -> SortedMap<String, Program> {
        // Version 1 needs no entry, so the profile needs no optional field.
        let services = self.kinds.services().filter(|&(_, version)| version > 1);
        let pin = (pin != u32::MAX).then(|| (PIN_KEY.to_owned(), pin));
        let program = |(name, version)| {
            let ready = self.versions.ready.get(&name).copied().unwrap_or(1);
            (name, Program { version, ready })
        };
        services.chain(pin).map(program).collect()
    }

    /// Passes the allowed version of its kind to a running replica, if that kind is a service.
    pub(super) fn pass_version(&self, id: GroupId, groups: &mut Groups) {
        let kind = self
            .metadata_of(id)
            .and_then(|it| self.versions.kinds.get(&it.kind));
        if let Some(&kind) = kind {
            groups.set_kind(id, kind);
        }
    }

    /// Returns a notice for each kind whose version is below the program of this host, with the
    /// members for which the upgrade waits.
    pub(crate) fn notices(&self, catalog: &CatalogCopy) -> impl Iterator<Item = Notice> {
        let head = &catalog.view.catalog.head;
        self.kinds.services().filter_map(move |(name, own)| {
            let allowed = self.versions.kinds.get(&name)?.allowed;
            let current = head.version_of(&name).max(allowed);
            if own <= current {
                return None;
            }
            let awaited = hosts_delaying_upgrade(head, &name, current);
            if awaited.is_empty() {
                return None;
            }
            Some(Notice::VersionWaits {
                of_kind: Some(name),
                members: awaited
                    .into_iter()
                    .map(|host| catalog.view.name(host))
                    .collect(),
            })
        })
    }
}

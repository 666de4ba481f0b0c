//! The versions of the kinds that are services: what this host reports to the catalog, and what its replicas may do.
//!
//! The version of a kind rises in two steps. Each host first reports its program. When it sees that all hosts have this version, and its
//! replicas have read their data, it reports that it is ready. The catalog raises the version when all hosts are ready. So all of them
//! have run the new program at one moment, even if a report of a stopped host was outdated.
//!
//! A host also reports the version that it holds, because it may lack a kind. No other host then gets ready for a higher one.

use super::{Reconciler, ReplicaStage};
use crate::group::{Groups, GroupsView};
use crate::log::GroupId;
use crate::placement::catalog::{PIN_KEY, Program};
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
    programs: SortedMap<String, Program>,
}

impl Versions {
    /// Puts the version at which this host pins its services into its profile. `u32::MAX` means that it pins none.
    fn set_pin(&mut self, version: u32) {
        match version {
            u32::MAX => self.programs.remove(PIN_KEY),
            _ => self
                .programs
                .insert(PIN_KEY.to_owned(), Program { version, ready: 1 }),
        };
    }
}

impl Reconciler {
    /// Returns whether the program has read the data of all local replicas of a kind, and the highest version that they have stored. A
    /// replica that does not run counts as read only if it is empty, or is being destroyed.
    fn replicas_of(&self, kind: &str, groups: &GroupsView, storage: &Storage) -> KindReplicas {
        let mut all = KindReplicas {
            have_read: true,
            version: 1,
        };
        for (&id, incarnation) in self
            .incarnations
            .iter()
            .filter(|it| it.1.metadata.kind == kind)
        {
            let running = groups
                .get(id)
                .filter(|_| matches!(incarnation.stage, ReplicaStage::Running));
            all.have_read &= running.map_or_else(
                || self.is_leaving(id) || !storage.has_entries(id),
                |it| it.has_read(),
            );
            all.version = all.version.max(read_version(&storage.log(id)).unwrap_or(1));
        }
        all
    }

    /// Computes for each kind of services the version that its replicas may use, and the version for which this host reports that it is
    /// ready. If the first one changes, the replicas of the kind are reviewed.
    pub(crate) fn review_versions(
        &mut self,
        catalog: &mut CatalogCopy,
        groups: &GroupsView,
        storage: &Storage,
    ) {
        if groups.now() % PLAN_TICKS != 0 || !catalog.is_usable() {
            return;
        }
        let (head, settings) = (&catalog.view.catalog.head, &groups.settings);
        // A scan visits all local replicas, so its interval grows with their number.
        let may_scan =
            settings
                .limits
                .is_time_for(self.incarnations.len(), PLAN_TICKS, groups.now());
        self.versions.set_pin(groups.held_version);
        let held = head
            .pins()
            .map(|it| it.1)
            .fold(groups.held_version, u32::min);
        for (name, own) in Vec::from_iter(self.kinds.services()) {
            let stored = head.version_of(&name);
            if own > stored && may_scan {
                let replicas = self.replicas_of(&name, groups, storage);
                self.versions.replicas.insert(name.clone(), replicas);
            }
            let replicas = self
                .versions
                .replicas
                .get(&name)
                .copied()
                .unwrap_or_default();
            let others = head.programs_of(&name).filter(|it| it.0 != storage.me());
            let others = Vec::from_iter(others.filter_map(|it| Some(it.1?.version)));
            let possible = others.iter().copied().fold(own.min(held), u32::min);
            let kind = KindVersion {
                // Earlier releases have no versions of kinds, and a recovery can lose them.
                allowed: if stored > 1 {
                    stored
                } else {
                    replicas.version.max(1)
                },
                may_rise_soon: possible > stored,
                newest: others.into_iter().max().unwrap_or(own),
            };
            if self.versions.kinds.insert(name.clone(), kind) != Some(kind) {
                catalog.versions.insert(name.clone(), kind.allowed);
                let of_kind = self
                    .incarnations
                    .iter()
                    .filter(|it| it.1.metadata.kind == name);
                self.due.extend(of_kind.map(|it| *it.0));
            }
            let has_read = replicas.have_read || planted!(ServiceUnreadLog);
            // A member that has not reported yet may hold the version.
            let have_reported = head.programs_of(&name).all(|it| it.1.is_some());
            let ready = if has_read && have_reported && possible > stored {
                possible
            } else {
                1
            };
            self.versions.programs.extend((own > 1).then_some((
                name,
                Program {
                    version: own,
                    ready,
                },
            )));
        }
    }

    /// Returns the programs for the profile of this host.
    pub(crate) const fn programs(&self) -> &SortedMap<String, Program> {
        &self.versions.programs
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

    /// Returns a notice for each kind whose version is below the program of this host, with the members for which the upgrade waits. These
    /// are the members with an older program, or else those that hold the version, or else those that are not ready.
    pub(crate) fn notices(&self, catalog: &CatalogCopy) -> impl Iterator<Item = Notice> {
        let head = &catalog.view.catalog.head;
        self.versions
            .programs
            .iter()
            .filter_map(move |(name, own)| {
                let current = head
                    .version_of(name)
                    .max(self.versions.kinds.get(name)?.allowed);
                let lagging = |level: fn(Program) -> u32| {
                    let hosts = head
                        .programs_of(name)
                        .filter(|it| it.1.map_or(0, level) <= current);
                    Some(Vec::from_iter(hosts.map(|it| catalog.view.name(it.0))))
                        .filter(|it| !it.is_empty())
                };
                let holders = head.pins().filter(|it| it.1 <= current);
                let holders = Vec::from_iter(holders.map(|it| catalog.view.name(it.0)));
                let members = (own.version > current).then(|| {
                    lagging(|it| it.version)
                        .or(Some(holders).filter(|it| !it.is_empty()))
                        .or_else(|| lagging(|it| it.ready))
                })??;
                let of_kind = Some(name.clone());
                Some(Notice::VersionWaits { of_kind, members })
            })
    }
}

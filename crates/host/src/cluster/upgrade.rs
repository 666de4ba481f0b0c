//! The end of an upgrade.
//!
//! Invariant: no host stores one of the [new formats](Features::FORMATS) before the first group has committed their record. Its leader
//! proposes the record only while each member runs, and has allowed them in its `Hello`.

use std::sync::atomic::Ordering::Relaxed;

use almadia::Term;

use crate::group::{Groups, GroupsView};
use crate::membership::{FIRST_GROUP, Features, HostId, Liveness};
use crate::settings::Settings;
use crate::status::problem::Problem;
use crate::status::published::Published;
use crate::storage::{Storage, Written};
use crate::transport::Transport;

/// Returns the members for which the record waits.
pub(crate) fn awaited(
    groups: &GroupsView,
    hosts: &Liveness,
    storage: &Storage,
    transport: &Transport,
) -> Vec<HostId> {
    if storage.about.formats.has(Features::FORMATS) {
        return Vec::new();
    }
    // A silent member may be going back.
    let runs = |it: HostId| it == storage.me() || hosts.is_alive(it);
    let mut members = groups.member_ids();
    members.retain(|&it| !runs(it) || !transport.allows(it, Features::FORMATS));
    members
}

/// The term in which this host has last appended the record.
#[derive(Default)]
pub(crate) struct UpgradeRecord(Option<Term>);

impl UpgradeRecord {
    /// Appends the record if it is due. That is also the case after a recovery has lost it.
    pub(crate) fn propose(
        &mut self,
        groups: &mut Groups,
        hosts: &Liveness,
        storage: &Storage,
        transport: &Transport,
    ) {
        let is_due = !groups.wanted().roles().formats.has(Features::FORMATS)
            && groups
                .first()
                .is_some_and(|it| it.is_leader() && it.is_current() && Some(it.term()) != self.0)
            && awaited(groups, hosts, storage, transport).is_empty();
        if let Some(first) = is_due.then(|| groups.touch(FIRST_GROUP)).flatten() {
            self.0 = first.begin_formats(Features::FORMATS).then(|| first.term());
        }
    }
}

/// Lets the host use and require the formats that the first group has recorded.
pub(crate) fn follow(
    groups: &GroupsView,
    storage: &mut Storage,
    transport: &mut Transport,
    published: &Published,
) {
    let formats = storage.about.formats.with(groups.wanted().roles().formats);
    if formats != std::mem::replace(&mut storage.about.formats, formats) {
        tracing::info!("the cluster uses the formats of this release, and admits no earlier one");
        storage.store_about(Written::Nothing);
    }
    let (known, members) = (groups.wanted().members.known.keys(), groups.member_ids());
    let removed = known.filter(|id| !members.contains(id));
    transport.require(formats, removed.copied().collect());
    published
        .has_bounds
        .store(formats.has(Features::BOUNDS), Relaxed);
}

pub(crate) fn problem(settings: &Settings, storage: &Storage) -> Option<Problem> {
    let release = settings.compatible_with.clone()?;
    (!settings.allowed_formats().has(storage.about.formats))
        .then_some(Problem::UpgradeEnded { release })
}

//! The end of an upgrade.
//!
//! Invariant: no host stores one of the [new formats](Features::FORMATS) before the first group has
//! committed their record. Its leader proposes the record only while each member runs, and has
//! allowed them in its `Hello`.

use std::sync::atomic::Ordering::Relaxed;

use almadia::Term;

use crate::group::{Groups, GroupsView};
use crate::membership::{FIRST_GROUP, Features, HostId, Liveness};
use crate::settings::Settings;
use crate::status::problem::Problem;
use crate::status::published::Published;
use crate::storage::{Storage, Written};
use crate::transport::Transport;

/// Returns the formats that a member allows now. A silent member may be in a downgrade, so it
/// allows none.
fn allowed_by(
    host: HostId,
    hosts: &Liveness,
    storage: &Storage,
    transport: &Transport,
) -> Features {
    if host == storage.me() || hosts.is_alive(host) {
        transport.allowed_formats(host)
    } else {
        Features::NONE
    }
}

/// Returns the members that delay the end of the upgrade, because they are silent or do not allow
/// the new formats. Empty after the upgrade.
pub(crate) fn awaited(
    groups: &GroupsView,
    hosts: &Liveness,
    storage: &Storage,
    transport: &Transport,
) -> Vec<HostId> {
    if storage.metadata.formats.has(Features::FORMATS) {
        return Vec::new();
    }
    let mut members = groups.member_ids();
    members.retain(|&it| !allowed_by(it, hosts, storage, transport).has(Features::FORMATS));
    members
}

#[derive(Default)]
pub(crate) struct UpgradeRecord {
    /// The term in which this host has last appended the record, and the formats in it.
    appended: Option<(Term, Features)>,
}

impl UpgradeRecord {
    /// Appends the entry that enables the formats which all members allow, if this host leads the
    /// first group. These can be the formats of an earlier release. It appends the same entry once
    /// in a term, and again if an unsafe recovery has lost it.
    pub(crate) fn propose(
        &mut self,
        groups: &mut Groups,
        hosts: &Liveness,
        storage: &Storage,
        transport: &Transport,
    ) {
        let recorded = groups.wanted().roles().formats;
        let leader = groups
            .first()
            .filter(|it| it.is_leader() && it.is_current());
        let Some(term) = leader.map(|it| it.term()) else {
            return;
        };
        if recorded.has(Features::FORMATS) {
            return;
        }
        let allowed = groups
            .member_ids()
            .into_iter()
            .map(|it| allowed_by(it, hosts, storage, transport))
            .fold(Features::FORMATS, Features::shared_with);
        if recorded.has(allowed) || self.appended == Some((term, allowed)) {
            return;
        }
        if let Some(first) = groups.touch(FIRST_GROUP) {
            self.appended = first.begin_formats(allowed).then_some((term, allowed));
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
    // The set only grows. It is persisted in the directory whenever it changes.
    let formats = storage
        .metadata
        .formats
        .with(groups.wanted().roles().formats);
    if formats != std::mem::replace(&mut storage.metadata.formats, formats) {
        tracing::info!("the cluster uses newer formats, and admits no release without them");
        storage.store_metadata(Written::Nothing);
    }
    let known = groups.wanted().members.known.keys();
    let members = groups.member_ids();
    let removed = known.filter(|id| !members.contains(id));
    transport.require(formats, removed.copied().collect());
    published
        .has_safe_defaults
        .store(formats.has(Features::SAFE_DEFAULTS), Relaxed);
    published
        .has_bounds
        .store(formats.has(Features::BOUNDS), Relaxed);
}

/// Returns a problem if `compatible_with` names a release to which this host can no longer roll
/// back, because newer formats are in use.
pub(crate) fn problem(settings: &Settings, storage: &Storage) -> Option<Problem> {
    let release = settings.compatible_with.clone()?;
    (!settings.allowed_formats().has(storage.metadata.formats))
        .then_some(Problem::UpgradeEnded { release })
}

//! Prepares the directory of the first host of a new cluster, with the groups on all hosts from a
//! backup.
//!
//! Only the first group needs its state machine now. Each other one gets a snapshot and a log, as
//! if this host had always been its only member. The user opens it as usual.

use std::io::{self, Read};
use std::sync::Arc;

use almadia::{ConfState, Entry, HardState, LogId, Payload, Snapshot};
use bytes::Bytes;

use super::archive::Archive;
use crate::cluster::{Network, start};
use crate::error::OpenError;
use crate::error::backup::BackupError;
use crate::files::AnyFiles;
use crate::log::{Batch, GroupId};
use crate::machine::state::ReplicatedState;
use crate::machine::{
    LogCommand, Machine, Owner, ReplicaBackup, has_newer_formats, reset_in, while_opening,
};
use crate::membership::{FIRST_GROUP, Features, HostId, Members, Plan, Reset};
use crate::settings::Settings;
use crate::storage::group::write;
use crate::storage::{HostDirectory, write_first_voters};

/// Begins a new cluster with a backup. Opens the directory if an earlier call with this backup has
/// not restored the placed groups yet.
pub(crate) fn prepare<M: Machine>(
    settings: &Settings,
    files: AnyFiles,
    (archive, machine): (&Archive, M),
    network: &mut dyn Network,
) -> Result<(HostDirectory, M), BackupError> {
    let mut directory = HostDirectory::open(files, settings)?;
    if directory.metadata.restoring == Some(archive.summary.id) {
        return Ok((directory, machine));
    }
    if directory.metadata.restoring.is_some() {
        let reason = "this directory has begun its cluster with another backup. Use that one, or give all hosts new directories";
        return Err(BackupError::Refused(reason.to_owned()));
    }
    // The plan has a new cluster id, and only this host. It fails if this host or a listed one
    // already belongs to a cluster.
    let plan = start::plan_new_cluster(settings, &mut directory, network)?;
    let mut replica = start::first_replica(machine, plan.cluster, &[]);
    // A partial backup can lack the first group.
    if let Ok(content) = archive.content(FIRST_GROUP) {
        while_opening(|| replica.restore_backup(content).map_err(OpenError::State))?;
    }
    check_formats(archive, replica.roles().map(|it| it.formats), settings)?;
    // The old members and the old list of groups must go. Only the groups on all hosts, which have
    // no names, are listed again.
    replica.forget_cluster();
    for group in archive
        .summary
        .groups
        .iter()
        .filter(|it| GroupId(it.id) > FIRST_GROUP && it.name.is_none())
    {
        write_group(archive, GroupId(group.id), &plan, &mut directory)?;
        replica.list_group(GroupId(group.id));
    }
    // `begin_cluster` persists this note together with the first group. It stays until the placed
    // groups are restored too.
    directory.metadata.restoring = Some(archive.summary.id);
    start::begin_cluster(&mut directory, &mut replica, plan)?;
    Ok((directory, replica.into_machine()))
}

/// Refuses a backup with stored formats that `compatible_with` forbids. `begun` has those that the
/// first group has recorded, which a partial backup can lack.
fn check_formats(
    archive: &Archive,
    begun: Option<Features>,
    settings: &Settings,
) -> Result<(), BackupError> {
    let allowed = settings.allowed_formats();
    let mut is_newer = begun.is_some_and(|it| !allowed.has(it));
    if !allowed.has(Features::SAFE_DEFAULTS) {
        for group in &archive.summary.groups {
            is_newer = is_newer || has_newer_formats(archive.content(GroupId(group.id))?)?;
        }
    }
    if is_newer {
        return Err(BackupError::Refused(OpenError::NewerBackup.to_string()));
    }
    Ok(())
}

/// Returns an entry without the members of the old cluster. A membership change becomes an empty
/// entry, and the reset entry of a recovery names `me` as the only voter.
fn without_members(entry: &Entry, me: HostId) -> Entry {
    let data = match &entry.payload {
        Payload::Change(_) => Bytes::new(),
        // The entries after it have the term of the recovery, so it has to stay.
        Payload::Data(data) if reset_in(data).is_some() => LogCommand::reset(&Reset {
            voter: me.member(),
            ..Reset::default()
        }),
        Payload::Data(_) => return entry.clone(),
    };
    Entry {
        payload: Payload::Data(data),
        ..entry.clone()
    }
}

/// Writes one group from the backup into the directory, as a snapshot and committed entries, with
/// this host as its only voter.
fn write_group(
    archive: &Archive,
    id: GroupId,
    plan: &Plan,
    directory: &mut HostDirectory,
) -> Result<(), BackupError> {
    let me = directory.metadata.identity.replica;
    let frames = archive.frames(id)?;
    let voters = ConfState::of_voters(me.member_node());
    let mut batch = Batch::default();
    let hard_state = |last: LogId| HardState {
        current_term: last.term,
        voted_for: None,
        commit_index: last.index,
    };
    // An interrupted attempt may have left data.
    batch.remove(id);
    write_first_voters(&mut batch, id, &me.0.to_le_bytes());
    // A snapshot begins with the metadata of the host, which `state` reads. The data of the state
    // machine stays in `content`.
    let mut content = archive.state(frames);
    let mut state = ReplicatedState::default();
    if frames.state_bytes > 0 {
        state.read(&mut content).map_err(OpenError::State)?;
    }
    // A group without an applied entry needs no snapshot. Otherwise, the metadata gets the new
    // cluster and its only member, and loses the moves and splits of the old cluster (`directed`).
    if state.last_applied != LogId::ZERO {
        state.owner = Some(Owner {
            cluster: plan.cluster.0,
            group: id,
        });
        state.members = Arc::new(Members::of_group(&voters));
        state.directed = None;
        let last = state.last_applied;
        directory.snapshots.write(
            id,
            last,
            &mut io::Cursor::new(state.to_bytes()).chain(content),
        )?;
        // The data is in the file, so the log stores only the position and the voters.
        let snapshot = Snapshot {
            last_included: last,
            conf_state: voters,
            data: Bytes::new(),
        };
        write(&mut batch, id, Some(&snapshot), &[], Some(hard_state(last)));
    }
    directory.log.write(&batch).map_err(OpenError::Log)?;
    for chunk in archive.chunks(frames.entries.clone()) {
        let entries = ReplicaBackup::decode_entries(chunk?).map_err(OpenError::State)?;
        let last = entries.last_id();
        let mut batch = Batch::default();
        let entries = Vec::from_iter(entries.iter().map(|it| without_members(it, me)));
        write(
            &mut batch,
            id,
            None,
            &[entries.into()],
            last.map(hard_state),
        );
        directory.log.write(&batch).map_err(OpenError::Log)?;
    }
    Ok(())
}

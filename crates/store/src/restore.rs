//! The command `restore`, which starts a new cluster with a backup.
//!
//! `almadia-host` restores placed regions, and decides whether a restore can continue. This module
//! adds what the host cannot know: the identity of the directory, and the keys that belong to no
//! region.
//!
//! Regions on all nodes share one file. A backup is converted into that file if it has such
//! regions, if it consists of their records, or if the new cluster is to run without
//! placement.

use std::fs;
use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use almadia_host::log::{File as _, sync_name};
use almadia_host::{
    BackupFile, BackupProgress, BackupSummary, FirstMember, OnDisk, Policy, inspect_directory,
};
use tokio::time::{Instant, sleep};

use crate::Failure;
use crate::cli::{Backup, open_backup};
use crate::command::Command;
use crate::database::{REPLICAS, SharedGroup, begin_empty, explain, placed_ranges};
use crate::directory::{DATA, NodeDirectory, PLACED_FORMAT, set_aside};
use crate::options::Options;
use crate::parts::{Parts, listen};
use crate::region::{KeyRange, RegionId, gaps, gaps_between};
use crate::state::{RegionMachine, State, UNPACKING, Unpacked};

/// The upper limit of the random ids that [`found_cluster`] gives to the new cluster and its first
/// replica. JSON clients can represent every integer below this limit exactly.
const MAX_ID: u64 = 1 << 53;
/// The file that marks the data in a directory as an incomplete copy of a backup. It is empty
/// unless other nodes take part.
const RESTORING: &str = "restoring";
/// Its content if other nodes take part.
const WITH_FURTHER_NODES: &str = "with further nodes";
/// The most lines that show the progress.
const REPORTS: usize = 50;
/// The time for which the comparison of the ranges is repeated. Other nodes can already split the
/// restored regions.
const COMPARISON: Duration = Duration::from_secs(30);
const LOST_KEYS: &str = "warning: the saved cluster had lost some keys";

/// Returns whether a restore with further nodes has created its cluster in this directory, but has
/// not ended.
pub(crate) fn has_begun_cluster(directory: &NodeDirectory) -> bool {
    directory.identity.is_none()
        && directory
            .path(RESTORING)
            .metadata()
            .is_ok_and(|it| it.len() > 0)
        && inspect_directory(directory.path("host")).is_ok_and(|it| it.cluster.is_some())
}

/// Turns such a directory into that of an ordinary node.
pub(crate) fn make_member(options: &Options, directory: &mut NodeDirectory) -> Result<(), Failure> {
    directory.store_identity(&options.cluster, options.id)?;
    directory.mark_placed()?;
    Ok(fs::remove_file(directory.path(RESTORING))?)
}

/// Empties and marks a directory that belongs to no node.
fn clear(options: &Options, directory: &NodeDirectory) -> Result<(), Failure> {
    if directory.identity.is_some() || has_begun_cluster(directory) {
        let path = options.data.display();
        return Err(format!("{path} already contains data; use a new directory").into());
    }
    let flag_file = directory.path(RESTORING);
    let is_foreign = |it: Vec<u8>| !WITH_FURTHER_NODES.as_bytes().starts_with(&it);
    if fs::read(&flag_file).is_ok_and(is_foreign) {
        let path = flag_file.display();
        return Err(format!("{path} is the file of another program; use a new directory").into());
    }
    // Only an unfinished restore on one node is certain to have no later writes.
    let is_private = flag_file.metadata().is_ok_and(|it| it.len() == 0);
    if !is_private && DATA.iter().any(|name| directory.path(name).exists()) {
        // The node may only have lost its identity.
        eprintln!("the old files are now in {}", set_aside(&options.data)?);
    }
    fs::write(&flag_file, "")?;
    // These files come from a failed attempt.
    for path in DATA.map(|name| directory.path(name)) {
        match path.is_dir() {
            true => fs::remove_dir_all(&path)?,
            false if path.exists() => fs::remove_file(&path)?,
            false => {}
        }
    }
    Ok(())
}

/// Creates the directory of a node with the data of a backup. The node then forms a cluster with
/// only itself, which other nodes can join. Fails if the directory contains data already, or the
/// backup cannot be read. A partial backup needs `accepts_missing`.
pub(crate) async fn on_one_node(
    options: &Options,
    path: &Path,
    accepts_missing: bool,
) -> Result<(), Failure> {
    let mut directory = NodeDirectory::open(&options.data, &options.cluster, options.id)?;
    options.own_address()?;
    clear(options, &directory)?;
    let folder = directory.path(UNPACKING);
    let restored = fill_one_node(options, &directory, path, accepts_missing).await;
    Unpacked::remove_all_in(&folder);
    let is_placed = restored?;
    // With an identity, the node can get writes. The flag file would allow their removal.
    fs::remove_file(directory.path(RESTORING))?;
    directory.store_identity(&options.cluster, options.id)?;
    if is_placed {
        directory.mark_placed()?;
    }
    Ok(())
}

/// Returns whether the regions are placed.
async fn fill_one_node(
    options: &Options,
    directory: &NodeDirectory,
    path: &Path,
    accepts_missing: bool,
) -> Result<bool, Failure> {
    let folder = directory.path(UNPACKING);
    let failed = |error: io::Error| {
        let is_full = error.kind() == io::ErrorKind::StorageFull;
        let path = if is_full { &options.data } else { path };
        format!("{}: {error}", path.display())
    };
    let converted = |records: &mut dyn Read| {
        let state = State::open(&directory.path("state.redb"))?;
        state.import(records).map_err(failed)?;
        found_cluster(options, directory, state).map(|()| false)
    };
    let backup = match open_backup(path, &folder).map_err(failed)? {
        Backup::Records(mut records) => return converted(&mut records),
        Backup::OfCluster(backup) => backup,
    };
    check_if_partial(backup.summary(), accepts_missing)?;
    let replicas = options.placing.replicas.map(usize::from);
    let replicas = replicas.or(options.zone.as_ref().map(|_| REPLICAS));
    let Some(replicas) = replicas.filter(|_| is_placed(backup.summary())) else {
        let records = Unpacked::folder_in(&folder).and_then(|it| Unpacked::new(backup, it));
        return converted(&mut records.map_err(failed)?);
    };
    let Parts {
        state, host, first, ..
    } = Parts::open(options, directory, None)?;
    // As in a conversion, no other node takes part.
    let restore = host
        .cluster([""; 0])
        .cluster_restore(&backup)
        .accept_missing_groups();
    let host = restore.on_progress(show_progress).open(first)?;
    host.write(Command::Place(replicas).encode()).await?;
    for range in lost_keys(&host, &state).await? {
        eprintln!("{LOST_KEYS}; {range} begin again without data");
        begin_empty(&host.placement(), Policy::replicas(1), range).await?;
    }
    Ok(true)
}

/// Begins a cluster with converted regions.
fn found_cluster(
    options: &Options,
    directory: &NodeDirectory,
    state: Arc<State>,
) -> Result<(), Failure> {
    if !gaps(&state.regions()?).is_empty() {
        eprintln!("{LOST_KEYS}; they begin again without data, and the node logs their ranges");
        state.set_recovered(true)?;
    }
    let members = [FirstMember {
        replica: rand::random_range(1..MAX_ID),
        name: options.id.to_string(),
        address: options.own_address()?,
    }];
    let first = OnDisk(RegionMachine::new(state, RegionId::FIRST));
    let (host, cluster) = (
        options.host(directory, None)?,
        rand::random_range(1..MAX_ID),
    );
    drop(host.found(cluster, members[0].replica, &members, first)?);
    Ok(())
}

/// Returns whether a backup has the first group, and otherwise only placed ones. The first group
/// knows which keys have placed regions.
fn is_placed(summary: &BackupSummary) -> bool {
    let on_all_nodes = summary.groups.iter().filter(|it| it.name.is_none());
    summary.has_placement && on_all_nodes.map(|it| it.id).eq([RegionId::FIRST.0])
}

/// Restores the placed regions of a backup on this node and on the running nodes `members`. A
/// repetition continues the restore, also on one of these nodes.
pub(crate) async fn on_cluster(
    options: &Options,
    path: &Path,
    members: &[u64],
    accepts_missing: bool,
) -> Result<(), Failure> {
    let backup = BackupFile::open(path)?;
    if !is_placed(backup.summary()) {
        return Err("the backup has regions that live on all nodes, or lacks the first group; omit `--members`, and add the nodes afterwards".into());
    }
    let mut directory = NodeDirectory::open(&options.data, &options.cluster, options.id)?;
    let identity = directory.identity.as_ref();
    let is_member = identity.is_some_and(|it| it.version == PLACED_FORMAT);
    // A member only continues a restore that has begun with this backup.
    check_if_partial(backup.summary(), accepts_missing || is_member)?;
    let peers = listen(options, &options.listen_peers()?).await?;
    if !is_member && !has_begun_cluster(&directory) {
        clear(options, &directory)?;
        let flag_file = directory.path(RESTORING);
        fs::write(&flag_file, WITH_FURTHER_NODES)?;
        fs::File::open(&flag_file)?.sync()?;
        sync_name(&flag_file)?;
    }
    let Parts {
        state, host, first, ..
    } = Parts::open(options, &directory, Some(peers))?;
    let host = if is_member {
        eprintln!(
            "the directory has data, so this node can only continue an unfinished restore; it waits for a majority of the nodes"
        );
        let host = host.open(first)?;
        let restore = host.admin().restore(&backup).only_continue();
        restore.on_progress(show_progress).run().await?;
        host
    } else {
        let others = members.iter().filter(|&&it| it != options.id);
        let others = Vec::from_iter(others.map(u64::to_string));
        eprintln!(
            "the restore begins when nodes {} have joined, or soon after a majority has",
            others.join(", ")
        );
        let restore = host
            .cluster_restore(&backup)
            .accept_missing_groups()
            .members(others);
        let host = restore.on_progress(show_progress).open(first)?;
        make_member(options, &mut directory)?;
        host
    };
    name_absent(&host);
    let lost = lost_keys(&host, &state).await.map_err(|error| {
        format!("the regions are restored, but {error}; start this node with `serve`, and run `cli recover`")
    })?;
    for range in lost {
        eprintln!(
            "{LOST_KEYS}; {range} stay unavailable until `cli recover --empty` lets them begin without data"
        );
    }
    Ok(())
}

/// Refuses a partial backup, or warns of it if the operator accepts the loss. This replaces the check
/// of the host, which a conversion would bypass.
fn check_if_partial(summary: &BackupSummary, accepts_missing: bool) -> Result<(), Failure> {
    if summary.missing.is_empty() {
        return Ok(());
    }
    let lack = format!(
        "the backup is partial, and lacks {}",
        summary.missing.join(", ")
    );
    if !accepts_missing {
        return Err(format!(
            "{lack}; use a complete one, or accept this loss with `--accept-missing-groups`"
        )
        .into());
    }
    eprintln!("warning: {lack}");
    Ok(())
}

/// Returns the keys that belong to none of the restored regions.
async fn lost_keys(host: &SharedGroup, state: &State) -> Result<Vec<KeyRange>, Failure> {
    let (host, deadline) = (host.with_timeout(COMPARISON), Instant::now() + COMPARISON);
    // The saved cluster was turning placement on, so its first region still has keys.
    if !host.read_confirmed(|_| state.is_vacated()).await?? {
        return Ok(Vec::new());
    }
    let placement = host.placement().with_timeout(COMPARISON);
    loop {
        match placed_ranges(&placement, &[]).await {
            Ok(regions) => return Ok(gaps_between(regions.iter().map(|it| &it.0))),
            Err(_) if Instant::now() < deadline => sleep(COMPARISON / 100).await,
            Err(error) => {
                return Err(format!(
                    "it is unknown whether keys are missing: {}",
                    explain(&error)
                )
                .into());
            }
        }
    }
}

fn show_progress(it: BackupProgress) {
    if it.groups_done.is_multiple_of(it.groups.div_ceil(REPORTS)) {
        eprintln!("{} of {} groups restored", it.groups_done, it.groups);
    }
}

fn name_absent(host: &SharedGroup) {
    let status = host.status();
    for node in status
        .wanted_members
        .iter()
        .filter(|it| !status.members.contains_key(*it))
    {
        eprintln!(
            "warning: node {node} has not joined, so regions can lack replicas; start it with `serve --join`, or run `cli member remove {node}`"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_restore_keeps_the_files_of_a_node_without_its_identity() {
        let directory = tempfile::tempdir().unwrap();
        let options = Options::of_test(directory.path(), 1);
        fs::write(options.data.join("state.redb"), "the only copy").unwrap();
        for _ in 0..2 {
            let path = options.data.join("no backup");
            on_one_node(&options, &path, false).await.unwrap_err();
        }
        let folders = fs::read_dir(&options.data).unwrap();
        let kept = folders.filter_map(|it| fs::read(it.unwrap().path().join("state.redb")).ok());
        assert_eq!(Vec::from_iter(kept), [b"the only copy"]);
    }
}

//! The command `restore`, which starts a new cluster with a backup.
//!
//! With further nodes, `almadia-host` restores the placed regions. Without them, the backup is converted into the file of one node. That also
//! works for the formats of earlier releases, and leaves it to the new cluster whether it uses placement.

use std::fs;
use std::io;
use std::net::TcpListener;
use std::path::Path;
use std::time::Duration;

use almadia_host::log::sync_name;
use almadia_host::{BackupFile, BackupProgress, FirstMember, OnDisk, Problem, Replicated, Status};
use almadia_store_front::http::raise_file_limit;
use tokio::sync::mpsc::unbounded_channel;
use tokio::time::timeout;

use crate::Failure;
use crate::cli::open_backup;
use crate::database::with_regions;
use crate::directory::{NodeDirectory, PLACED_FORMAT, set_aside};
use crate::options::Options;
use crate::region::{RegionId, gaps};
use crate::server::DATA;
use crate::state::{FOLDER, RegionFiles, RegionMachine, State, UNPACKING};

/// The upper limit of the random ids that [`on_one_node`] gives to the new cluster and its first replica. JSON clients can represent
/// every integer below this limit exactly.
const MAX_ID: u64 = 1 << 53;
/// The file that marks the data in a directory as an incomplete copy of a backup. It has the id of the backup if the restore can continue.
const RESTORING: &str = "restoring";
/// The most lines that show the progress.
const REPORTS: usize = 50;
/// The time in which a starting node learns of an unfinished restore.
const OPENING: Duration = Duration::from_secs(10);
const COMPLETE: &str = "the directory already contains data, and its node knows of no unfinished restore; use a new directory";

type Host = Replicated<OnDisk<RegionMachine>>;

/// Empties and marks a directory that belongs to no node.
fn clear(options: &Options, directory: &NodeDirectory) -> Result<(), Failure> {
    if directory.identity.is_some() {
        let path = options.data.display();
        return Err(format!("{path} already contains data; use a new directory").into());
    }
    let mark = directory.path(RESTORING);
    // Only an unfinished conversion is certain to have no later writes.
    let is_conversion = mark.metadata().is_ok_and(|it| it.len() == 0);
    if !is_conversion && DATA.iter().any(|name| directory.path(name).exists()) {
        // The node may only have lost its identity.
        eprintln!("the old files are now in {}", set_aside(&options.data)?);
    }
    fs::write(&mark, "")?;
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

/// Creates the directory of a node with the data of a backup. The node then forms a cluster with only itself, which other nodes
/// can join.
/// Fails if the directory contains data already, or the backup cannot be read.
pub(crate) fn on_one_node(options: &Options, backup: &Path) -> Result<(), Failure> {
    let mut directory = NodeDirectory::open(&options.data, &options.cluster, options.id)?;
    let address = options.own_address()?;
    clear(options, &directory)?;
    let state = State::open(&directory.path("state.redb"))?;
    let folder = directory.path(UNPACKING);
    let imported = open_backup(backup, &folder).and_then(|mut content| state.import(&mut content));
    drop(fs::remove_dir_all(folder));
    imported.map_err(|error| {
        let is_full = error.kind() == io::ErrorKind::StorageFull;
        let path = if is_full { &options.data } else { backup };
        format!("{}: {error}", path.display())
    })?;
    if !gaps(&state.regions()?).is_empty() {
        eprintln!(
            "warning: the saved cluster had lost some keys; they begin again without data, and the node logs their ranges"
        );
        state.set_recovered(true)?;
    }
    let members = [FirstMember {
        replica: rand::random_range(1..MAX_ID),
        name: options.id.to_string(),
        address,
    }];
    let first = RegionMachine::new(state, RegionId::FIRST);
    let host = options.host(&directory, None)?;
    let host = host.found(
        rand::random_range(1..MAX_ID),
        members[0].replica,
        &members,
        OnDisk(first),
    )?;
    // The directory of the host is complete now.
    drop(host);
    fs::remove_file(directory.path(RESTORING))?;
    directory.store_identity(&options.cluster, options.id)?;
    Ok(())
}

/// Restores the placed regions of a backup on this node and on the running nodes `members`. A repetition continues the restore,
/// also on one of these nodes.
pub(crate) async fn on_cluster(
    options: &Options,
    path: &Path,
    members: &[u64],
) -> Result<(), Failure> {
    let backup = BackupFile::open(path)?;
    let summary = backup.summary();
    let mut further = summary
        .groups
        .iter()
        .filter(|it| it.id != RegionId::FIRST.0);
    if !summary.has_placement || further.any(|it| it.name.is_none()) {
        return Err("the backup has regions that live on all nodes; omit `--members`, and add the nodes afterwards".into());
    }
    let mut directory = NodeDirectory::open(&options.data, &options.cluster, options.id)?;
    let (mark, id) = (directory.path(RESTORING), summary.id.to_string());
    let has_begun = fs::read_to_string(&mark).is_ok_and(|it| it == id);
    let has_joined = !has_begun
        && directory
            .identity
            .as_ref()
            .is_some_and(|it| it.version == PLACED_FORMAT);
    if !has_begun && !has_joined {
        clear(options, &directory)?;
        fs::write(&mark, id)?;
        fs::File::open(&mark)?.sync_all()?;
        sync_name(&mark)?;
    }
    let address = options.listen_peers()?;
    let listener = TcpListener::bind(&address).map_err(|it| format!("{address}: {it}"))?;
    // Each placed region has two open files.
    let _limit = raise_file_limit();
    let files = RegionFiles::new(directory.path(FOLDER), unbounded_channel().0);
    let builder = with_regions(options.host(&directory, Some(listener))?, &files);
    let first = RegionMachine::new(State::open(&directory.path("state.redb"))?, RegionId::FIRST);
    if has_joined {
        return take_over(&builder.open(OnDisk(first))?, &backup).await;
    }
    let members = Vec::from_iter(
        members
            .iter()
            .filter(|&&it| it != options.id)
            .map(u64::to_string),
    );
    eprintln!(
        "the restore begins when nodes {} have joined, or soon after a majority has",
        members.join(", ")
    );
    let mut stored = None;
    let report = |it: BackupProgress| {
        // The other nodes can now complete the restore, and can need this one. So it may start from here on.
        stored
            .get_or_insert_with(|| identify(options, &mut directory).map_err(|it| it.to_string()));
        show_progress(it);
    };
    let restore = builder.cluster_restore(&backup).members(members);
    name_absent(&restore.on_progress(report).open(OnDisk(first))?);
    stored.transpose()?;
    Ok(fs::remove_file(mark)?)
}

/// Continues the restore that another node has begun. The regions of any other backup would overlap those of the cluster.
async fn take_over(host: &Host, backup: &BackupFile) -> Result<(), Failure> {
    let unfinished = |status: &Status| {
        status.problems.iter().find_map(|it| {
            let Problem::RestoreUnfinished {
                backup_unix_millis, ..
            } = it
            else {
                return None;
            };
            Some((*backup_unix_millis, it.to_string()))
        })
    };
    drop(timeout(OPENING, host.wait_for_status(|it| unfinished(it).is_some())).await);
    let (time, problem) = unfinished(&host.status()).ok_or(COMPLETE)?;
    if time != backup.summary().unix_millis {
        return Err(format!("{problem}; it needs that backup").into());
    }
    eprintln!("this node continues the restore; it needs a majority of the nodes");
    host.admin()
        .restore(backup)
        .on_progress(show_progress)
        .run()
        .await?;
    name_absent(host);
    Ok(())
}

fn show_progress(it: BackupProgress) {
    if it.groups_done.is_multiple_of(it.groups.div_ceil(REPORTS)) {
        eprintln!("{} of {} groups restored", it.groups_done, it.groups);
    }
}

fn name_absent(host: &Host) {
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

fn identify(options: &Options, directory: &mut NodeDirectory) -> Result<(), Failure> {
    directory.store_identity(&options.cluster, options.id)?;
    Ok(directory.mark_placed()?)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Node {
        #[command(flatten)]
        options: Options,
    }

    #[test]
    fn a_restore_keeps_the_files_of_a_node_without_its_identity() {
        let directory = tempfile::tempdir().unwrap();
        let data = directory.path().to_str().unwrap();
        let Node { options } =
            Node::parse_from(["", "--id", "1", "--data", data, "--peers", "1=127.0.0.1:1"]);
        fs::write(options.data.join("state.redb"), "the only copy").unwrap();
        for _ in 0..2 {
            on_one_node(&options, &options.data.join("no backup")).unwrap_err();
        }
        let folders = fs::read_dir(data).unwrap();
        let kept = folders.filter_map(|it| fs::read(it.unwrap().path().join("state.redb")).ok());
        assert_eq!(Vec::from_iter(kept), [b"the only copy"]);
    }
}

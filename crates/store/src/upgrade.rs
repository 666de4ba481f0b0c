//! Directories of format 1, which the first release has written.
//!
//! Owns the conversion of these directories to the current format. As long as some nodes of the
//! cluster run the old program, this node runs the old server in `almadia-store-1`. When all nodes
//! run the new program, the old servers apply a last entry in each region, and stop. After this
//! entry, all nodes have the same data. Each node then converts its own data.

use std::collections::BTreeMap;
use std::num::NonZero;
use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use almadia_host::{FirstMember, Host, OnDisk};
use almadia_store_1::ending::Ended;
use almadia_store_1::region::Address;
use almadia_store_1::server as old;

use crate::Failure;
use crate::directory::{self, Identity, NodeDirectory, OLD_FILES, Plan};
use crate::options::Options;
use crate::region::RegionId;
use crate::server::Served;
use crate::state::{RegionMachine, State};

/// The number of log entries that the old server keeps for each region.
const KEEP_ENTRIES: u64 = 20_000;

/// Runs the old server. Returns when this node can change to the current format, or when `stop`
/// completes.
pub(crate) async fn serve_format_1(
    options: &Options,
    stop: impl Future<Output = ()>,
) -> Result<Served, Failure> {
    tracing::info!(
        "this cluster has format 1; it will be upgraded when all its nodes run this version"
    );
    let id = NonZero::new(options.id).ok_or("the lowest id is 1")?;
    let address = |(id, peer)| {
        let client = String::new();
        (id, Address { peer, client })
    };
    let old_options = old::Options {
        id: id.into(),
        cluster: options.cluster.clone(),
        data: options.data.clone(),
        listen: options.listen.clone(),
        listen_peers: options.listen_peers()?,
        peers: options.peers().into_iter().map(address).collect(),
        join: options.join,
        lease_reads: options.lease_reads,
        keep_entries: KEEP_ENTRIES,
        tls: options.tls(),
        insecure: options.insecure,
        reserve_bytes: options.reserve_bytes,
    };
    let (peers, tls) = (options.peers(), options.tls());
    let find = move |stored: BTreeMap<u64, String>| {
        let known = if stored.is_empty() { &peers } else { &stored };
        // This host only calls others, so it needs no directory.
        let mut host = Host::builder("").cluster(peers.values().chain(known.values()));
        if let Some(files) = &tls {
            host = host.tls(&files.cert, &files.key, &files.ca);
        }
        host.find_cluster(known).ok().flatten()
    };
    let ended = old::serve(old_options, stop, Arc::new(find)).await?;
    let plan = match ended {
        Ended::Stopped => return Ok(Served::Stopped),
        Ended::Together(plan) => Some(Plan {
            cluster: plan.cluster,
            members: plan.members,
        }),
        Ended::Alone => None,
    };
    note(options, plan)?;
    Ok(Served::StartAgain)
}

/// Stores durably how the next process of this node has to begin. If there is a `plan`, the next
/// process converts the data. Otherwise it begins with an empty directory.
fn note(options: &Options, plan: Option<Plan>) -> Result<(), Failure> {
    let file = options.data.join("identity.json");
    match plan {
        Some(plan) => {
            tracing::info!("all nodes run this version; converting the data");
            // The old server has yet to release the directory, but no longer writes to it.
            let identity = Identity::new(&options.cluster, options.id, Some(plan));
            directory::write(&file, &identity)?;
        }
        None => {
            let kept = directory::set_aside(&options.data)?;
            tracing::warn!(%kept, "the other nodes were upgraded without this node; it receives all data again");
        }
    }
    Ok(())
}

/// Converts the data of this node from format 1, and creates the directory in which `almadia-host`
/// keeps its files. If the node crashes during the conversion, it calls this function again after
/// its restart.
pub(crate) fn convert(
    options: &Options,
    directory: &mut NodeDirectory,
    plan: &Plan,
) -> Result<(), Failure> {
    let state = State::open(&directory.path("state.redb"))?;
    state.convert()?;
    let members: Vec<FirstMember> = plan
        .members
        .iter()
        .map(|(id, address)| FirstMember {
            replica: *id,
            name: id.to_string(),
            address: address.clone(),
        })
        .collect();
    let first = RegionMachine::new(state, RegionId::FIRST);
    let host = options.host(directory, None)?;
    // The directory of the host is complete when this returns.
    drop(host.found(plan.cluster, options.id, &members, OnDisk(first))?);
    directory.store_identity(&options.cluster, options.id)?;
    for name in OLD_FILES {
        remove(&directory.path(name));
    }
    tracing::info!("the data is converted");
    Ok(())
}

/// Converts a database file of the formats 1 and 2 to the file format of the current database.
pub(crate) fn convert_file(path: &Path) -> io::Result<()> {
    almadia_store_1::kv::convert_file(path).map_err(io::Error::other)
}

/// Removes old files. An error is only logged, because remaining files only take disk space.
fn remove(path: &Path) {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            tracing::warn!(path = %path.display(), %error, "cannot remove old files; the node continues");
        }
        Ok(()) | Err(_) => {}
    }
}

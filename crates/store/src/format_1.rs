//! The command `convert`, which turns the directories of a stopped cluster with format 1 into a
//! backup.
//!
//! The state of a node lags behind its log, and a node can lack acknowledged writes. So each region
//! gets the result of an election: among a majority of its voters, the log with the latest last
//! entry has all committed entries (Raft 5.4.1). Its further entries are applied too, as a new
//! leader would commit them.
//!
//! **Invariant:** the backup has each acknowledged write, or it does not exist. No input changes.

mod entry;
mod node;
mod replica;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder};
use std::io::{self, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use almadia::{ConfState, NodeId, Payload};
use almadia_host::log::{File as _, persist};
use clap::Args;
use tempfile::NamedTempFile;

use self::node::{Input, Node};
use self::replica::Replica;
use crate::Failure;
use crate::region::{RegionId, gaps};
use crate::state::Export;

#[derive(Args)]
pub(crate) struct Convert {
    /// The directories of all nodes, or at least of a majority. They stay unchanged.
    #[arg(required = true, value_name = "DIRECTORY")]
    directories: Vec<PathBuf>,
    /// The new backup file. Its disk needs room for it, and for a copy of the directories.
    #[arg(long, value_name = "FILE")]
    output: PathBuf,
}

impl Convert {
    pub(crate) fn run(&self) -> Result<(), Failure> {
        let output = self.output.display();
        if self.output.exists() {
            return Err(format!("{output} exists already; name a new file").into());
        }
        let inputs = self.inputs()?;
        // With these names, the next attempt removes what a killed one has left, and nothing else.
        let mut folder = self.output.clone().into_os_string();
        folder.push(".converting");
        let work = Path::new(&folder).join("almadia-store-copies");
        drop(fs::remove_dir_all(&work));
        let created = DirBuilder::new().recursive(true).mode(0o700).create(&work);
        created.map_err(|error| format!("{}: {error}", work.display()))?;
        let result = convert(&inputs, &work).and_then(|it| Ok(persist(it, &self.output)?));
        drop(fs::remove_dir_all(&work).and_then(|()| fs::remove_dir(folder)));
        result?;
        println!(
            "{output} has all data; start a new cluster with `restore`, and never start the old nodes again"
        );
        Ok(())
    }

    fn inputs(&self) -> Result<Vec<Input>, Failure> {
        let mut inputs: Vec<Input> = Vec::new();
        for path in &self.directories {
            let same = |it: &Input| it.path.canonicalize().ok() == path.canonicalize().ok();
            if inputs.iter().any(same) {
                continue;
            }
            let input = Input::open(path)?;
            for other in &inputs {
                let reason = match (&input.identity, &other.identity) {
                    (a, b) if a.cluster != b.cluster => "different clusters",
                    (a, b) if a.node == b.node => "the same node",
                    _ => continue,
                };
                let [a, b] = [other, &input].map(|it| it.path.display());
                return Err(format!("{a} and {b} belong to {reason}; omit one of them").into());
            }
            inputs.push(input);
        }
        Ok(inputs)
    }
}

/// Returns the complete backup, as a file in the folder `work`.
fn convert(inputs: &[Input], work: &Path) -> Result<NamedTempFile, Failure> {
    let mut nodes = Vec::new();
    for input in inputs {
        eprintln!("reading {}", input.path.display());
        let node = Node::open(input, &work.join(input.identity.node.to_string()));
        nodes.push(node.map_err(|error| format!("{}: {error}", input.path.display()))?);
    }
    let (mut file, mut checksum) = (NamedTempFile::new_in(work)?, crc32fast::Hasher::new());
    let mut regions = BTreeMap::new();
    let mut open = BTreeSet::from_iter(nodes.iter().flat_map(|it| it.replicas.keys().copied()));
    while let Some(id) = open.pop_first() {
        eprintln!("converting region {id}; {} more are known", open.len());
        let (replica, parts) = elect(id, &mut nodes)?;
        open.extend(parts.into_iter().filter(|it| !regions.contains_key(it)));
        let region = replica
            .state
            .region(id)?
            .ok_or(io::Error::from(io::ErrorKind::NotFound))?;
        let mut export = Export::new(replica.state.kv.view(), &[(id, region.clone())]);
        loop {
            let chunk = export.next_chunk()?;
            if chunk.is_empty() {
                break;
            }
            checksum.update(&chunk);
            file.write_all(&chunk)?;
        }
        regions.insert(id, region);
    }
    if let Some(gap) = gaps(&regions).first() {
        return Err(format!("no directory has {gap}; add those of the other nodes").into());
    }
    file.write_all(&checksum.finalize().to_le_bytes())?;
    file.as_file().sync()?;
    Ok(file)
}

/// Applies the most up-to-date log of a region, and returns its replica. Also returns the regions
/// that the splits in this log have created.
fn elect(id: RegionId, nodes: &mut [Node]) -> Result<(Replica, Vec<RegionId>), Failure> {
    let (mut best, mut committed, mut present) = (None, Default::default(), BTreeSet::new());
    for (at, node) in nodes.iter().enumerate() {
        best = best.max(node.last_entry(id)?.map(|it| (it, at)));
        committed = node.committed(id)?.max(committed);
        present.extend(node.remembers(id).then_some(node.id));
    }
    let (last, at) = best.expect("a node has the region");
    let node = &mut nodes[at];
    let mut replica = node.replicas.remove(&id).expect("it has a last entry");
    // The members after the last change that is certainly committed. Each quorum that can have
    // committed a further entry overlaps with a quorum of these.
    let mut electors = replica.applied.conf_state().clone();
    let mut parts = Vec::new();
    for before in replica.applied.index().0..last.index.0 {
        let entry = node.entry(id, before + 1)?;
        // A leader proposes a change only after the previous one is committed.
        let earlier = matches!(entry.payload, Payload::Change(_)).then(|| replica.applied.clone());
        if let Some(part) = replica.apply(&entry)? {
            parts.push(part.id);
            node.replicas.entry(part.id).or_insert(part);
        }
        if let Some(earlier) = earlier {
            let is_committed = entry.id.index <= committed;
            electors = (if is_committed {
                &replica.applied
            } else {
                &earlier
            })
            .conf_state()
            .clone();
        }
    }
    check_majority(id, &electors, &present)?;
    eprintln!("region {id} has the data of node {}", node.id);
    Ok((replica, parts))
}

fn check_majority(
    id: RegionId,
    members: &ConfState,
    present: &BTreeSet<u64>,
) -> Result<(), Failure> {
    for voters in [&members.voters, &members.voters_outgoing] {
        let absent = voters.iter().filter(|it| !present.contains(&it.get()));
        let absent = Vec::from_iter(absent.map(NodeId::to_string));
        if !voters.is_empty() && 2 * absent.len() >= voters.len() {
            return Err(format!(
                "region {id} can lack acknowledged writes, because the directories are from no majority of its {} voters; add \
                 further ones of the nodes {}",
                voters.len(),
                absent.join(", ")
            )
            .into());
        }
    }
    Ok(())
}

//! `almadia-store salvage`: reads the keys of placed regions from files that no running node uses.

use std::collections::BTreeSet;
use std::io::{self, BufWriter};
use std::path::{Path, PathBuf};

use clap::Args;

use super::formats::{Format, Writer};
use crate::Failure;
use crate::region::{KeyRange, RegionId};
use crate::state::{Question, State};

#[derive(Args)]
pub(crate) struct Salvage {
    /// The folders `regions` of stopped nodes of one cluster. For each key, the newest file counts. After a crash, the files lack the writes
    /// of the last ten seconds.
    #[arg(required = true)]
    folders: Vec<PathBuf>,
    /// The first key to print.
    #[arg(long, default_value = "")]
    start: String,
    /// The first key that is not printed any more.
    #[arg(long)]
    end: Option<String>,
}

struct Replica {
    path: PathBuf,
    id: RegionId,
    range: KeyRange,
    changes: u64,
}

fn replica_in(path: &Path) -> io::Result<Option<Replica>> {
    let state = State::open_placed(path)?;
    // The file of a new region can also contain its parent.
    let Some((id, region)) = state.regions()?.into_iter().max_by_key(|it| it.1.version) else {
        return Ok(None);
    };
    let range = state.stored_part(id, region.range)?;
    Ok(state.ledger(id)?.map(|it| Replica {
        path: path.to_owned(),
        id,
        range,
        changes: it.changes,
    }))
}

fn replicas_in(folder: &Path) -> io::Result<Vec<Replica>> {
    if std::fs::File::open(folder.join("../lock")).is_ok_and(|it| it.try_lock().is_err()) {
        return Err(io::Error::other("the node is running; stop it first"));
    }
    let mut replicas = Vec::new();
    for file in std::fs::read_dir(folder)? {
        let path = file?.path();
        if path.extension().is_some_and(|it| it == "redb") {
            match replica_in(&path) {
                Ok(replica) => replicas.extend(replica),
                Err(error) => eprintln!("skipped {}: {error}", path.display()),
            }
        }
    }
    match replicas.is_empty() {
        true => Err(io::Error::other(
            "it has no readable files of placed regions; name a folder `regions`",
        )),
        false => Ok(replicas),
    }
}

impl Salvage {
    pub(crate) fn run(self) -> Result<(), Failure> {
        let mut replicas = Vec::new();
        for folder in &self.folders {
            replicas.extend(
                replicas_in(folder).map_err(|error| format!("{}: {error}", folder.display()))?,
            );
        }
        let wanted = KeyRange {
            start: self.start.into_bytes(),
            end: self.end.map(String::into_bytes),
        };
        let edges = replicas
            .iter()
            .flat_map(|it| it.range.end.iter().chain([&it.range.start]))
            .chain([&wanted.start]);
        let edges: BTreeSet<&Vec<u8>> = edges.filter(|it| wanted.contains(it)).collect();
        let ends = edges
            .iter()
            .skip(1)
            .map(|&it| Some(it.clone()))
            .chain([wanted.end.clone()]);
        let mut out = BufWriter::new(io::stdout().lock());
        let mut writer = Writer::new(Format::Jsonl, &mut out)?;
        for (&start, end) in edges.iter().zip(ends) {
            let newest = replicas
                .iter()
                .filter(|it| it.range.contains(start))
                .max_by_key(|it| it.changes);
            eprintln!(
                "from {:?} on: {}",
                String::from_utf8_lossy(start),
                newest.map_or(Path::new("NO FILE"), |it| &it.path).display()
            );
            let Some(replica) = newest else { continue };
            let (state, mut next) = (State::open_placed(&replica.path)?, Some(start.clone()));
            while let Some(start) = next {
                let question = Question::Scan {
                    range: KeyRange {
                        start,
                        end: end.clone(),
                    },
                    limit: usize::MAX,
                    max_bytes: 1 << 20,
                };
                let page = state.answer(replica.id, &question)?.unwrap_or_default();
                page.pairs
                    .iter()
                    .try_for_each(|(key, value)| writer.write(key, value))?;
                next = page.next;
            }
        }
        writer.end()?;
        Ok(())
    }
}

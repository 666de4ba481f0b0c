//! `almadia-store salvage`: reads the keys of placed regions from files that no running node uses.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::fmt::Display;
use std::io::{self, BufWriter};
use std::path::{Path, PathBuf};

use base64::Engine as _;
use clap::Args;

use super::BASE64;
use super::formats::Writer;
use crate::Failure;
use crate::region::{KeyRange, RegionId};
use crate::state::{Question, State};

/// The size of the parts that are read at once, in bytes. Damage costs a whole part.
const PART_BYTES: usize = 4 << 10;

#[derive(Args)]
pub(crate) struct Salvage {
    /// The folders `regions` of stopped nodes of one cluster. For each key, the newest intact copy
    /// counts. After a crash, the files lack the writes of the last ten seconds.
    #[arg(required = true)]
    folders: Vec<PathBuf>,
    /// The first key to print. `cli recover` names the ranges that are lost. Other keys can have
    /// newer values in the cluster, or be deleted. This option or `--end` is required.
    #[arg(long)]
    start: Option<String>,
    /// The first key that is not printed any more.
    #[arg(long)]
    end: Option<String>,
    /// The keys in `--start` and `--end` are in base64.
    #[arg(long)]
    base64: bool,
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

/// Reads each part of a range from the first replica in which it is intact. Returns false if damage
/// ends the range early.
fn read_range(
    replicas: &[Replica],
    mut range: KeyRange,
    mut write: impl FnMut(&[u8], &[u8]) -> io::Result<()>,
) -> io::Result<bool> {
    let copies = replicas.iter().filter(|it| it.range.contains(&range.start));
    let (copies, mut open): (Vec<_>, Option<(&Replica, State)>) = (copies.collect(), None);
    let mut failures = 0;
    while let Some(&replica) = copies.get(failures) {
        let state = match open.take().filter(|it| it.0.path == replica.path) {
            Some((_, state)) => state,
            None => {
                show(&range, replica.path.display());
                State::open_placed(&replica.path)?
            }
        };
        let question = Question::Scan {
            range: range.clone(),
            limit: usize::MAX,
            max_bytes: PART_BYTES,
        };
        match state
            .answer(replica.id, &question)
            .map(Option::unwrap_or_default)
        {
            Ok(part) => {
                part.pairs
                    .iter()
                    .try_for_each(|(key, value)| write(key, value))?;
                let Some(next) = part.next else {
                    return Ok(true);
                };
                (range.start, failures, open) = (next, 0, Some((replica, state)));
            }
            // After an error, the file has to be opened again.
            Err(error) => {
                eprintln!("{error}");
                failures += 1;
            }
        }
    }
    show(&range, "NO FILE");
    Ok(copies.is_empty())
}

fn show(range: &KeyRange, source: impl Display) {
    eprintln!(
        "from {:?} on: {source}",
        String::from_utf8_lossy(&range.start)
    );
}

impl Salvage {
    fn range(&self) -> Result<KeyRange, Failure> {
        if self.start.is_none() && self.end.is_none() {
            let text = "the files can contain keys that the cluster has deleted since, and an import would bring them back; \
                        add the `--start` and `--end` that `cli recover` shows, or `--start=` for all keys";
            return Err(text.into());
        }
        let key = |text: &String| match self.base64 {
            true => BASE64
                .decode(text)
                .map_err(|error| format!("{text:?} is not in base64: {error}")),
            false => Ok(text.clone().into_bytes()),
        };
        Ok(KeyRange {
            start: self
                .start
                .as_ref()
                .map(key)
                .transpose()?
                .unwrap_or_default(),
            end: self.end.as_ref().map(key).transpose()?,
        })
    }

    pub(crate) fn run(self) -> Result<(), Failure> {
        let (wanted, mut replicas) = (self.range()?, Vec::new());
        for folder in &self.folders {
            replicas.extend(
                replicas_in(folder).map_err(|error| format!("{}: {error}", folder.display()))?,
            );
        }
        replicas.sort_by_key(|it| Reverse(it.changes));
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
        let mut writer = Writer::of_salvage(&mut out);
        let mut is_complete = true;
        for (&start, end) in edges.iter().zip(ends) {
            let range = KeyRange {
                start: start.clone(),
                end,
            };
            is_complete &= read_range(&replicas, range, |key, value| writer.write(key, value))?;
        }
        writer.end()?;
        match is_complete {
            true => Ok(()),
            false => Err(
                "some keys are only in damaged files; a later `--start` may reach more of them"
                    .into(),
            ),
        }
    }
}

//! The engine: one write is applied once, one cluster is formed, and members change, whatever
//! fails.

mod compaction;
mod first_state;
mod formation;
mod list;
mod recovery;
mod replica;
mod snapshots;

use tempfile::TempDir;

use crate::log::{Directory, Log, Options};

fn files(folder: &TempDir) -> Directory {
    Directory::open(folder.path()).unwrap()
}

fn open_log(folder: &TempDir) -> Log<Directory> {
    Log::open(files(folder), Options::default()).unwrap()
}

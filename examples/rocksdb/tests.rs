//! Tests the storage engine in the simulator, and the listings of the guide.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::sync::{Arc, Mutex};

use almadia_harness::Dice;
use almadia_harness::service::{self, Location, simulate_engine};
use almadia_host::Bytes;
use tempfile::TempDir;

use crate::range::{Change, Engine, Range};

struct Hosts {
    folder: TempDir,
    engines: Mutex<BTreeMap<u64, Arc<Engine>>>,
}

impl Hosts {
    fn new() -> Self {
        Self {
            folder: TempDir::new().unwrap(),
            engines: Mutex::default(),
        }
    }

    fn engine(&self, host: u64) -> io::Result<Arc<Engine>> {
        Ok(Arc::clone(match self.engines.lock().unwrap().entry(host) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => new.insert(Engine::open(
                self.folder.path().join(host.to_string()),
                rocksdb::Options::default(),
            )?),
        }))
    }
}

impl service::Engine for Hosts {
    type Machine = Range;

    fn open(&self, at: Location) -> io::Result<Range> {
        Range::open(self.engine(at.host)?, at.replica)
    }

    fn remove(&self, at: Location) -> io::Result<()> {
        self.engine(at.host)?.remove(at.replica)
    }

    fn command(&self, dice: &mut Dice) -> Vec<u8> {
        let [key, value] = [100, 1000].map(|it| dice.below(it).to_string());
        Bytes::from(Change::Put(vec![(key, value.into())])).into()
    }

    fn split(&self, dice: &mut Dice) -> [Vec<u8>; 2] {
        let key = dice.below(100).to_string();
        [Change::DropFrom(key.clone()), Change::DropBefore(key)].map(|it| Bytes::from(it).into())
    }
}

#[test]
fn the_engine_does_its_duties() {
    simulate_engine(0..1, Hosts::new());
}

#[test]
fn the_guide_shows_this_code() {
    let code = [
        include_str!("bank.rs"),
        include_str!("routing.rs"),
        include_str!("teller.rs"),
        include_str!("tests.rs"),
    ]
    .concat();
    let listings = Vec::from_iter(
        include_str!("../../docs/databases.md")
            .split("```rust,ignore\n")
            .skip(1),
    );
    assert!(!listings.is_empty());
    for listing in listings {
        let (listing, _) = listing.split_once("```").unwrap();
        assert!(code.contains(listing), "the example lacks this:\n{listing}");
    }
    assert!(include_str!("routing.rs").lines().count() <= 25);
}

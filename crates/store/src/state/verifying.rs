//! The data of a region that its replicas compare, and the check of its files.
//!
//! Only keys and values count. After a split, the other records in the snapshots of equal replicas
//! differ.

use std::io::{self, Read};
use std::sync::{Arc, Weak};

use super::{Bounds, DATA, Export, REGION, RegionMachine, State, data_bounds, record};
use crate::kv::{END, Layers};
use crate::region::{KeyRange, Region, RegionId};

/// Reads records from the disk, and then returns the data. The data itself can come from memory,
/// and miss what a restart finds.
pub(super) struct CheckedData {
    /// The files that must first leave the cache of the system.
    cached: Vec<Arc<State>>,
    unchecked: Vec<(Arc<State>, Bounds)>,
    data: Export,
    bounds: Bounds,
}

impl CheckedData {
    /// Copies the keys and values in a range. [`RegionMachine::add_checks`] adds the files.
    pub(super) fn of(layers: &Layers, range: &KeyRange) -> Self {
        let bounds = data_bounds(range);
        Self {
            cached: Vec::new(),
            unchecked: Vec::new(),
            data: Export::of(layers.excerpt(&bounds.0, &bounds.1), [bounds.clone()]),
            bounds,
        }
    }

    fn check(&mut self, file: Arc<State>, bounds: &[(&[u8], &[u8])]) {
        let part = |it: &(&[u8], &[u8])| (Arc::clone(&file), (it.0.to_vec(), it.1.to_vec()));
        self.unchecked.extend(bounds.iter().map(part));
        self.cached.push(file);
    }
}

impl RegionMachine {
    pub(super) fn compared_data(&self) -> io::Result<CheckedData> {
        let layers = self.state.kv.read();
        let region: Option<Region> = record(&layers, REGION, self.id)?;
        Ok(CheckedData::of(&layers, &region.unwrap_or_default().range))
    }

    pub(super) fn add_checks(&self, checked: &mut CheckedData) {
        let own = Arc::clone(&self.state);
        // The other records of the shared file need only one check, but placement ends the first
        // region.
        let shared = match self.is_placed {
            true => self.shared.as_ref().and_then(Weak::upgrade),
            false => (self.id == RegionId::FIRST).then(|| Arc::clone(&own)),
        };
        if let Some(shared) = shared {
            checked.check(shared, &[(&[], &[DATA]), (&[DATA + 1], END)]);
        }
        match self.is_placed {
            true => checked.check(own, &[(&[], END)]),
            false => checked.unchecked.push((own, checked.bounds.clone())),
        }
    }
}

impl Read for CheckedData {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.cached
            .drain(..)
            .for_each(|it| it.kv.drop_system_cache());
        let Some((file, (from, to))) = self.unchecked.last_mut() else {
            return self.data.read(buffer);
        };
        match file.kv.check_part(from, to)?.next {
            Some(next) => *from = next,
            None => drop(self.unchecked.pop()),
        }
        // This shows the host that a long check does not hang.
        Err(io::ErrorKind::Interrupted.into())
    }
}

//! The checksums of the data that state machines [choose](crate::DiskStateMachine::data_to_verify) for `verify`.
//!
//! Each replica sends its checksum once to all others, and only those with a waiting call keep it. The stream of states skips the index,
//! because another program would compare the checksum with that of its snapshot. So the standings also show that no checksum will follow.

use std::collections::BTreeMap;
use std::sync::Arc;

use almadia::{Membership, NodeId};

use super::{Checks, Likeness, Note};
use crate::machine::{CheckKind, Inspection};
use crate::tuning::MAX_FAILURE_CHARS;

/// The checksum of a replica, or the reason why it cannot read its data.
pub(crate) type Checksum = Result<u32, String>;

#[derive(Default)]
pub(super) struct Checksums {
    /// The jobs of this replica, by their indexes. They can end in any order.
    running: BTreeMap<u64, Arc<Inspection>>,
    /// The highest index whose job has ended.
    ended: u64,
    found: BTreeMap<(u64, NodeId), Checksum>,
    /// The replicas whose hosts were silent at the last tick.
    lost: Vec<NodeId>,
}

impl Checks {
    /// Keeps the checksums from this index on, also those that arrive later. `None` if no call waits.
    pub(crate) fn keep_checksums(&mut self, first: Option<u64>) {
        match first {
            Some(first) => {
                let all = self.checksums.get_or_insert_default();
                all.found.retain(|it, _| it.0 >= first);
            }
            None => {
                self.checksums.take_if(|it| it.running.is_empty());
                self.checksums.iter_mut().for_each(|it| it.found.clear());
            }
        }
    }

    pub(crate) fn begin_checksum(&mut self, index: u64, inspection: Arc<Inspection>) {
        let all = self.checksums.get_or_insert_default();
        all.running.insert(index, inspection);
    }

    /// Sends the result of a job to the other members. Returns the latest job that still runs.
    pub(crate) fn end_checksum(
        &mut self,
        index: u64,
        checksum: Checksum,
        members: &Membership,
    ) -> Option<(u64, Arc<Inspection>)> {
        let checksum = checksum.map_err(|it| it.chars().take(MAX_FAILURE_CHARS).collect());
        let (me, note) = (self.me, Note::Checksum(index, checksum.clone()));
        for to in members.members().into_iter().filter(|&it| it != me) {
            self.send(to, &note, None);
        }
        self.add_checksum(me, index, checksum);
        let all = self.checksums.as_mut()?;
        all.running.remove(&index);
        all.ended = all.ended.max(index);
        let first = all.running.keys().next();
        let last = first.map_or(all.ended, |it| all.ended.min(it - 1));
        self.streams[CheckKind::States as usize].skip(last);
        let (&index, inspection) = all.running.last_key_value()?;
        Some((index, Arc::clone(inspection)))
    }

    pub(super) fn add_checksum(&mut self, of: NodeId, index: u64, checksum: Checksum) {
        if let Some(all) = &mut self.checksums {
            all.found.insert((index, of), checksum);
        }
    }

    pub(super) fn note_lost(&mut self, members: &Membership, is_lost: &dyn Fn(NodeId) -> bool) {
        if let Some(all) = &mut self.checksums {
            all.lost = Vec::from_iter(members.members().into_iter().filter(|&it| is_lost(it)));
        }
    }

    pub(crate) fn checksum(&self, of: NodeId, index: u64) -> Option<&Checksum> {
        self.checksums.as_ref()?.found.get(&(index, of))
    }

    /// Returns whether this replica still reads the data for its checksum.
    pub(crate) fn computes_checksum(&self, index: u64) -> bool {
        self.checksums
            .iter()
            .any(|it| it.running.contains_key(&index))
    }

    /// Like [`likeness`](Self::likeness), for a replica with this checksum.
    pub(super) fn likeness_to(
        &self,
        own: &Checksum,
        id: NodeId,
        index: u64,
        tick: u64,
    ) -> Option<Likeness> {
        match (own, self.checksum(id, index)) {
            (Ok(own), Some(Ok(other))) if own == other => Some(Likeness::Same),
            (Ok(_), Some(Ok(_))) => Some(Likeness::Different),
            (_, Some(_)) => Some(Likeness::Unknown),
            (_, None) => {
                let has_passed = self
                    .fresh(id, tick)
                    .is_some_and(|it| it.last_state >= index);
                let is_lost = self.checksums.iter().any(|it| it.lost.contains(&id));
                (has_passed || is_lost || self.is_away(id, index, tick))
                    .then_some(Likeness::Unknown)
            }
        }
    }
}

//! The checksums of the data that state machines [choose](crate::DiskStateMachine::data_to_verify) for `verify`.
//!
//! Each replica sends its checksum once to all others, and only those with a waiting call keep it. The stream of states skips the index,
//! because another program would compare the checksum with that of its snapshot. So the reports also show that no checksum will follow.

use std::sync::Arc;

use almadia::{Membership, NodeId};

use super::{Checks, Note, StateComparison};
use crate::clock::Tick;
use crate::machine::{CheckKind, EncodingMonitor};
use crate::small::SortedMap;
use crate::tuning::MAX_FAILURE_CHARS;

/// The CRC-32 and the second hash of a replica, or the reason why it cannot read its data.
pub(crate) type Checksum = Result<(u32, Option<u64>), String>;

#[derive(Default)]
pub(super) struct ChecksumRuns {
    /// The jobs of this replica, by their indexes. They can end in any order.
    running: SortedMap<u64, Arc<EncodingMonitor>>,
    /// The highest index whose job has ended.
    ended: u64,
    found: SortedMap<(u64, NodeId), Checksum>,
    /// The replicas whose hosts were silent at the last tick.
    lost: Vec<NodeId>,
}

impl Checks {
    /// Keeps the checksums from the index `first` on, also those that arrive later. `None` means that no call of `verify` waits, and
    /// drops all.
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

    /// Records that a job computes the checksum of this replica for the `verify` at this index. `inspection` shows the progress of that
    /// job.
    pub(crate) fn begin_checksum(&mut self, index: u64, inspection: Arc<EncodingMonitor>) {
        let all = self.checksums.get_or_insert_default();
        all.running.insert(index, inspection);
    }

    /// Stores the result of the own job for `index`, and sends it to the other members. Returns the index and the progress of the latest
    /// job that still runs.
    pub(crate) fn end_checksum(
        &mut self,
        index: u64,
        checksum: Checksum,
        members: &Membership,
    ) -> Option<(u64, Arc<EncodingMonitor>)> {
        let checksum = checksum.map_err(|it| it.chars().take(MAX_FAILURE_CHARS).collect());
        let (me, note) = (
            self.me,
            Note::Checksum(index, checksum.clone().map(|it| it.0)),
        );
        let second = checksum.as_ref().ok().and_then(|it| it.1);
        for to in members.members().into_iter().filter(|&it| it != me) {
            self.send_with(to, &note, None, second.as_slice());
        }
        self.add_checksum(me, index, checksum);
        let all = self.checksums.as_mut()?;
        all.running.remove(&index);
        all.ended = all.ended.max(index);
        // Peers conclude from a skipped index that no checksum will follow. So the stream must stay before the first running job.
        let first = all.running.keys().next();
        let last = first.map_or(all.ended, |it| all.ended.min(it - 1));
        self.streams[CheckKind::States as usize].skip(last);
        let (&index, inspection) = all.running.last_key_value()?;
        Some((index, Arc::clone(inspection)))
    }

    /// Stores the checksum of the replica `of`. Drops it if no call of `verify` waits and no job runs.
    pub(super) fn add_checksum(&mut self, of: NodeId, index: u64, checksum: Checksum) {
        if let Some(all) = &mut self.checksums {
            all.found.insert((index, of), checksum);
        }
    }

    /// Records the members whose hosts are absent, so that `verify` does not wait for their checksums.
    pub(super) fn note_lost(&mut self, members: &Membership, is_lost: &dyn Fn(NodeId) -> bool) {
        if let Some(all) = &mut self.checksums {
            all.lost = Vec::from_iter(members.members().into_iter().filter(|&it| is_lost(it)));
        }
    }

    /// Returns the checksum of the replica `of` for the `verify` at this index, if it has arrived and is still kept.
    pub(crate) fn checksum(&self, of: NodeId, index: u64) -> Option<&Checksum> {
        self.checksums.as_ref()?.found.get(&(index, of))
    }

    /// Returns the number that callers see for a replica: its CRC-32, unless equal ones hide a difference at this index. Then all numbers
    /// come from the second hashes, and a replica of an earlier release has none.
    pub(crate) fn shown_checksum(&self, of: NodeId, index: u64) -> Option<Result<u32, String>> {
        let found = self
            .checksums
            .as_ref()?
            .found
            .iter()
            .filter(|it| it.0.0 == index);
        let all = found
            .filter_map(|it| it.1.as_ref().ok())
            .filter(|it| it.1.is_some());
        let is_hidden = all
            .clone()
            .any(|own| all.clone().any(|it| it.0 == own.0 && it.1 != own.1));
        let show = |(first, second): (u32, Option<u64>)| {
            if is_hidden {
                second.map(|it| it as u32)
            } else {
                Some(first)
            }
        };
        self.checksum(of, index)?.clone().map(show).transpose()
    }

    /// Returns whether this replica still reads the data for its checksum.
    pub(crate) fn computes_checksum(&self, index: u64) -> bool {
        self.checksums
            .iter()
            .any(|it| it.running.contains_key(&index))
    }

    /// Compares the checksum `own` of this replica with that of the peer `id`. Returns `None` while the checksum of the peer can still
    /// arrive. The result is `Unknown` if either replica cannot read its data, or if the peer will send no checksum.
    pub(super) fn compare_checksum(
        &self,
        own: &Checksum,
        id: NodeId,
        index: u64,
        tick: Tick,
    ) -> Option<StateComparison> {
        match (own, self.checksum(id, index)) {
            (Ok(own), Some(Ok(other)))
                if own.0 == other.0 && own.1.zip(other.1).is_none_or(|it| it.0 == it.1) =>
            {
                Some(StateComparison::Same)
            }
            (Ok(_), Some(Ok(_))) => Some(StateComparison::Different),
            (_, Some(_)) => Some(StateComparison::Unknown),
            (_, None) => {
                // A recent report whose states reach the index shows that no checksum will follow. `is_away` covers a silent or paused
                // peer.
                let has_passed = self
                    .fresh(id, tick)
                    .is_some_and(|it| it.last_state >= index);
                let is_lost = self.checksums.iter().any(|it| it.lost.contains(&id));
                (has_passed || is_lost || self.is_away(id, index, tick))
                    .then_some(StateComparison::Unknown)
            }
        }
    }
}

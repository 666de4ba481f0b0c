//! The checksums of the data that state machines [choose](crate::DiskStateMachine::data_to_verify)
//! for `verify`.
//!
//! Each replica sends its checksum once to all others. They keep the latest ones until all have
//! agreed, and earlier ones for a waiting call. A replica has diverged if it differs from a majority
//! that agrees.
//!
//! The stream of states skips the index, because another program would compare the checksum with
//! that of its snapshot. So the reports also show that no checksum will follow.

use std::sync::Arc;

use almadia::{Membership, NodeId};

use super::{Checks, Note, Span, StateComparison};
use crate::clock::Tick;
use crate::machine::{CheckKind, EncodingMonitor};
use crate::small::SortedMap;
use crate::tuning::MAX_FAILURE_CHARS;

/// The CRC-32 and the [second hash](crate::machine::Hashes) of a replica, or the reason why it
/// cannot read its data.
pub(crate) type Checksum = Result<(u32, u64), String>;

#[derive(Default)]
pub(super) struct ChecksumRuns {
    /// The jobs of this replica, by their indexes. They can end in any order.
    running: SortedMap<u64, Arc<EncodingMonitor>>,
    /// The highest index whose job has ended.
    ended: u64,
    /// The results of all replicas, by the index of the `verify` and the replica.
    found: SortedMap<(u64, NodeId), Checksum>,
    /// The replicas whose hosts were silent at the last tick.
    lost: Vec<NodeId>,
}

impl Checks {
    /// Drops the checksums that decide nothing any more. Waiting calls of `verify` need those from
    /// the index `first` on.
    pub(crate) fn keep_checksums(&mut self, first: Option<u64>, members: &Membership) {
        let Some(runs) = &self.checksums else {
            return;
        };
        // The own checksum for the earliest running job is still to be judged.
        let latest = runs
            .found
            .last_key_value()
            .map_or(0, |(&(index, _), _)| index);
        let unjudged = runs.running.keys().next().copied();
        let needed = first.into_iter().chain(unjudged).min();
        let is_settled = |id| {
            self.checksum(id, latest).is_some() && !self.checksums_differ([self.me, id], latest)
        };
        if needed.is_none()
            && (runs.found.is_empty() || members.members().into_iter().all(is_settled))
        {
            self.checksums = None;
        } else if let Some(runs) = &mut self.checksums {
            let (first, own) = (needed.unwrap_or(latest).min(latest), runs.ended);
            runs.found
                .retain(|&(index, _), _| index >= first || index == own);
        }
    }

    /// Returns whether both replicas have sent a checksum for this index, and these differ.
    fn checksums_differ(&self, replicas: [NodeId; 2], index: u64) -> bool {
        let both = replicas.map(|id| self.checksum(id, index));
        matches!(both, [Some(Ok(one)), Some(Ok(other))] if one != other)
    }

    /// Returns whether a majority has the same checksum at this index as the replica `of`.
    fn has_majority(&self, of: NodeId, index: u64, members: &Membership) -> bool {
        let is_read = |id| matches!(self.checksum(id, index), Some(Ok(_)));
        is_read(of)
            && members.has_quorum(|id| is_read(id) && !self.checksums_differ([of, id], index))
    }

    /// Returns the entries up to the last own checksum, if it differs from a majority that agrees.
    pub(crate) fn outvoted_checksum(&self, members: &Membership) -> Option<Span> {
        planted!(ChecksumIgnored => return None);
        let last = self.checksums.as_ref()?.ended;
        let outvotes =
            |id| self.checksums_differ([self.me, id], last) && self.has_majority(id, last, members);
        members
            .members()
            .into_iter()
            .any(outvotes)
            .then_some(Span { after: 0, last })
    }

    /// Returns the entries up to the last own checksum, if it differs from that of the leader, and no
    /// majority is known to agree with it.
    pub(crate) fn disputed_checksum(&self, leader: NodeId, members: &Membership) -> Option<Span> {
        let last = self.checksums.as_ref()?.ended;
        let is_disputed = self.checksums_differ([self.me, leader], last)
            && !self.has_majority(self.me, last, members);
        is_disputed.then_some(Span { after: 0, last })
    }

    /// Records that a job computes the checksum of this replica for the `verify` at this index.
    /// `monitor` shows the progress of that job.
    pub(crate) fn begin_checksum(&mut self, index: u64, monitor: Arc<EncodingMonitor>) {
        let runs = self.checksums.get_or_insert_default();
        runs.running.insert(index, monitor);
    }

    /// Stores the result of the own job for `index`, and sends it to the other members. Returns the
    /// index and the progress of the latest job that still runs.
    pub(crate) fn end_checksum(
        &mut self,
        index: u64,
        checksum: Checksum,
        members: &Membership,
    ) -> Option<(u64, Arc<EncodingMonitor>)> {
        let result = checksum.map_err(|it| it.chars().take(MAX_FAILURE_CHARS).collect());
        // The note has only the CRC-32, and the second hash follows it.
        let note = Note::Checksum(index, result.clone().map(|(crc, _)| crc));
        let second = result.as_ref().ok().map(|&(_, second)| second);
        for to in members.members() {
            if to != self.me {
                self.send_with(to, &note, None, second.as_slice());
            }
        }
        self.add_checksum(self.me, index, result);
        let runs = self.checksums.as_mut()?;
        runs.running.remove(&index);
        runs.ended = runs.ended.max(index);
        // Peers conclude from a skipped index that no checksum will follow. So the stream must stay
        // before the first running job.
        let last = match runs.running.keys().next() {
            Some(first_running) => runs.ended.min(first_running - 1),
            None => runs.ended,
        };
        self.streams[CheckKind::States as usize].skip(last);
        let (&index, monitor) = runs.running.last_key_value()?;
        Some((index, Arc::clone(monitor)))
    }

    /// Stores the checksum of the replica `of`. It can arrive before the own job begins.
    pub(super) fn add_checksum(&mut self, of: NodeId, index: u64, checksum: Checksum) {
        let runs = self.checksums.get_or_insert_default();
        runs.found.insert((index, of), checksum);
    }

    /// Records the members whose hosts are absent, so that `verify` does not wait for their
    /// checksums.
    pub(super) fn note_lost(&mut self, members: &Membership, is_lost: &dyn Fn(NodeId) -> bool) {
        if let Some(runs) = &mut self.checksums {
            runs.lost = Vec::from_iter(members.members().into_iter().filter(|&id| is_lost(id)));
        }
    }

    /// Returns the checksum of the replica `of` for the `verify` at this index, if it has arrived
    /// and is still kept.
    pub(super) fn checksum(&self, of: NodeId, index: u64) -> Option<&Checksum> {
        self.checksums.as_ref()?.found.get(&(index, of))
    }

    /// Returns the checksum that `verify` reports for the replica `of`, or the reason why that
    /// replica cannot read its data. Returns `None` if no checksum has arrived.
    ///
    /// The checksum is usually the CRC-32. If two replicas have the same CRC-32 but different
    /// second hashes, it would hide their difference. All checksums at this index then come from
    /// the second hashes.
    pub(crate) fn shown_checksum(&self, of: NodeId, index: u64) -> Option<Result<u32, String>> {
        match self.checksum(of, index)? {
            Ok((_, second)) if self.has_crc_collision(index) => Some(Ok(*second as u32)),
            Ok((crc, _)) => Some(Ok(*crc)),
            Err(reason) => Some(Err(reason.clone())),
        }
    }

    /// Returns whether two replicas have the same CRC-32 at this index, although their second
    /// hashes differ.
    fn has_crc_collision(&self, index: u64) -> bool {
        let Some(runs) = &self.checksums else {
            return false;
        };
        let at_index = runs.found.iter().filter(|&(&(at, _), _)| at == index);
        let hashes = Vec::from_iter(at_index.filter_map(|(_, result)| result.as_ref().ok()));
        let collides = |one: &&(u32, u64)| hashes.iter().any(|it| it.0 == one.0 && it.1 != one.1);
        hashes.iter().any(collides)
    }

    /// Returns whether this replica still reads the data for its checksum.
    pub(crate) fn computes_checksum(&self, index: u64) -> bool {
        let runs = self.checksums.as_ref();
        runs.is_some_and(|runs| runs.running.contains_key(&index))
    }

    /// Compares the checksum `own` of this replica with that of the peer `id`. Returns `None` while
    /// the checksum of the peer can still arrive. The result is `Unknown` if either replica cannot
    /// read its data, or if the peer will send no checksum.
    pub(super) fn compare_checksum(
        &self,
        own: &Checksum,
        id: NodeId,
        index: u64,
        tick: Tick,
    ) -> Option<StateComparison> {
        match (own, self.checksum(id, index)) {
            (Ok(own), Some(Ok(other))) if own == other => Some(StateComparison::Same),
            (Ok(_), Some(Ok(_))) => Some(StateComparison::Different),
            (_, Some(_)) => Some(StateComparison::Unknown),
            (_, None) => {
                // A recent report whose states reach the index shows that no checksum will follow.
                // `is_away` covers a silent or paused peer.
                let has_passed = self
                    .fresh(id, tick)
                    .is_some_and(|report| report.last_state >= index);
                let is_lost = self.checksums.iter().any(|runs| runs.lost.contains(&id));
                (has_passed || is_lost || self.is_away(id, index, tick))
                    .then_some(StateComparison::Unknown)
            }
        }
    }
}

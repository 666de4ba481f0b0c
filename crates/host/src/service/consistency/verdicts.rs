//! Decides from the comparisons which replicas differ or have diverged, and the result of `verify`.

use almadia::{Membership, NodeId};

use super::stream::{ComparisonState, Span};
use super::{Checks, KINDS, StateComparison};
use crate::clock::Tick;
use crate::machine::{CheckKind, Losses};
use crate::membership::ReplicaId;
use crate::settings::Divergence;
use crate::tuning::FRESH_REPORT_TICKS;

impl Checks {
    /// Returns the replicas that differ from this one, and the range of indexes. For a service,
    /// omits a difference if the peer has compared the same range and found none, because its
    /// program can see that two values are equal.
    pub(crate) fn differences(&self) -> impl Iterator<Item = (NodeId, Span)> {
        self.peers.iter().filter_map(|(&id, peer)| {
            let mut comparisons = self
                .streams
                .iter()
                .map(|it| it.comparison(id))
                .zip(peer.comparisons);
            let is_denied = |other: ComparisonState, span: &Span| {
                self.is_service() && other.differs.is_none() && other.compared >= span.last
            };
            comparisons.find_map(|(own, other)| {
                Some((id, own.differs.filter(|it| !is_denied(other, it))?))
            })
        })
    }

    /// Returns the range in which the peer `id` differs from this replica, if this counts as
    /// evidence that this replica has diverged. For a service, the peer must have found the
    /// difference too, and values that an upgrade has dropped must not explain it. `kind` is an
    /// index into `KINDS`.
    fn divergence_evidence(
        &self,
        id: NodeId,
        kind: usize,
        needs_same_version: bool,
    ) -> Option<Span> {
        let span = self.streams[kind].comparison(id).differs?;
        let peer = self.peers.get(&id)?;
        let Some(own) = self.losses().map(Losses::summary) else {
            return Some(span);
        };
        // `dropped_by` is the version of the last program that has dropped unknown fields from a
        // state, or 0. `dropped_by_snapshot` is that value after the next own snapshot.
        // `needs_copy` means that this program has lost fields.
        let has_same_version = peer.version == self.version();
        let drops_alike = peer.dropped_by == own.dropped_by_snapshot();
        // The peer can lack values that its current program knows, or that a corrected one with the
        // same version keeps.
        let is_complete = drops_alike
            || [0, own.dropped_by].contains(&peer.dropped_by)
            || peer.dropped_by == peer.version && !has_same_version;
        let is_same_program = has_same_version && (drops_alike || !own.needs_copy());
        let is_comparable = !needs_same_version || is_same_program;
        (is_complete && is_comparable && peer.comparisons[kind].differs.is_some()).then_some(span)
    }

    /// Returns where this replica differs from a majority of the voters, if these agree with each
    /// other. With `needs_same_version`, only peers that run the same program as this replica
    /// count. A difference between results comes first.
    pub(crate) fn diverged(
        &self,
        members: &Membership,
        needs_same_version: bool,
    ) -> Option<(Span, CheckKind)> {
        let with_peers = |at| self.peers.iter().map(move |peer| (peer, at));
        let mut cases = (0..KINDS.len()).flat_map(with_peers);
        cases.find_map(|((&peer_id, peer), at)| {
            let differs = |id| self.divergence_evidence(id, at, needs_same_version);
            let span = differs(peer_id)?;
            let agrees = |id: NodeId| {
                let mut agreed = peer.agreed.iter();
                agreed.any(|(third, last)| *third == ReplicaId::of(id) && last[at] >= span.last)
            };
            planted!(ServiceOneDissenter => return Some((span, KINDS[at])));
            // The majority must also agree with each other. Otherwise it is unknown which state is
            // right.
            let sides_with_peer = |id| id == peer_id || differs(id).is_some() && agrees(id);
            members
                .has_quorum(sides_with_peer)
                .then_some((span, KINDS[at]))
        })
    }

    /// Returns whether a difference of this kind stops the replica.
    pub(crate) fn stops_for(&self, kind: CheckKind) -> bool {
        self.divergence == Divergence::Stop && (self.trusts_states || kind == CheckKind::Results)
    }

    /// Returns whether this replica differs from its leader, and no majority is known to agree with
    /// it. Their callers would then see two histories.
    pub(crate) fn is_disputed_by(&self, leader: NodeId, members: &Membership) -> bool {
        KINDS.into_iter().any(|kind| {
            let span = self.divergence_evidence(leader, kind as usize, true);
            span.filter(|_| self.stops_for(kind)).is_some_and(|span| {
                !members.has_quorum(|id| {
                    let own = self.streams[kind as usize].comparison(id);
                    id == self.me || own.differs.is_none() && own.compared >= span.last
                })
            })
        })
    }

    /// Returns whether `verify` should stop waiting for a peer. Either the peer has paused before
    /// `index`, or it has sent no report although this replica has asked for `FRESH_REPORT_TICKS`.
    pub(super) fn is_away(&self, id: NodeId, index: u64, tick: Tick) -> bool {
        let is_overdue = |since: Tick| tick - since > FRESH_REPORT_TICKS;
        match self.fresh(id, tick) {
            // A replica pauses as soon as it knows that it differs, and this one may need longer.
            Some(peer) => peer.is_paused && peer.last_state < index,
            None => self.asks_since.is_some_and(is_overdue),
        }
    }

    /// Returns whether the replica `id` had the same state as this one at the `verify` with this
    /// index. Returns `None` while the comparison continues. The result is `Unknown` if the states
    /// cannot be compared, or if that replica is silent or has paused.
    pub(crate) fn compare_state(
        &self,
        id: NodeId,
        index: u64,
        tick: Tick,
    ) -> Option<StateComparison> {
        // A state machine that chooses its data to verify is compared by checksums, and not through
        // the stream of states.
        if let Some(own) = self.checksum(self.me, index) {
            return self.compare_checksum(own, id, index, tick);
        }
        let comparison = self.streams[CheckKind::States as usize].comparison(id);
        let is_away = self.is_away(id, index, tick);
        match comparison.differs {
            Some(_) => Some(StateComparison::Different),
            None if comparison.compared >= index => Some(StateComparison::Same),
            None => (comparison.done >= index || is_away).then_some(StateComparison::Unknown),
        }
    }
}

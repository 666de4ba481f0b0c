//! The short way to compare the results of a group that has fallen asleep again, usually after a single write.
//!
//! Each follower sends its leader a digest of all results that it keeps. If the leader has the same one from all of them, it tells them so,
//! and all replicas drop these results. In any other case nothing happens, until the standings begin.

use almadia::{Membership, NodeId};

use super::stream::Offer;
use super::{Checks, Note};
use crate::machine::CheckKind;
use crate::node::tuning::SETTLING_TICKS;

const RESULTS: usize = CheckKind::Results as usize;

#[derive(Default)]
pub(super) struct Settling {
    /// No standings are sent before this tick, unless another replica begins.
    pub(super) until: u64,
    /// The last applied entry of the leader, and the followers that have its results, as bits in the order of the members.
    agreeing: (u64, u64),
}

impl Checks {
    /// Lets the standings wait for the short way, unless they have begun. Call this before new results are added.
    pub(crate) fn begin_settling(&mut self, tick: u64) {
        if self.peers.is_empty() && self.is_done() {
            self.settling.until = tick + SETTLING_TICKS;
        }
    }

    /// Sends the digest of a follower that has applied its whole log.
    pub(crate) fn offer_results(&mut self, leader: NodeId, tick: u64) {
        let offer = self.streams[RESULTS].offer_of_all();
        if let Some(offer) = offer.filter(|_| tick < self.settling.until) {
            self.send(leader, &Note::Digest(offer), None);
        }
    }

    pub(super) fn receive_digest(&mut self, from: NodeId, offer: Offer, members: &Membership) {
        let (stream, me) = (&mut self.streams[RESULTS], self.me);
        let all = members.incoming().iter().chain(members.learners());
        let others = all.copied().filter(move |&it| it != me);
        let position = others.clone().position(|it| it == from);
        let bit = position.and_then(|at| 1_u64.checked_shl(at as u32));
        let is_equal = stream.offer_of_all() == Some(offer) || planted!(ServiceDigestIgnored);
        let Some(bit) = bit.filter(|_| is_equal && !members.is_joint()) else {
            return;
        };
        // Each change of the members has its own entry, so the bits keep their meaning.
        let (last, agreeing) = &mut self.settling.agreeing;
        *agreeing = if *last == stream.end() {
            *agreeing | bit
        } else {
            bit
        };
        *last = stream.end();
        if agreeing.count_ones() as usize == others.clone().count() {
            stream.settle(offer.span.1);
            others.for_each(|to| self.send(to, &Note::Settled(offer.span.1), None));
        }
    }

    pub(super) fn receive_settled(&mut self, last: u64) {
        self.streams[RESULTS].settle(last);
    }
}

//! The short way to compare the results of a group that has fallen asleep again, usually after a
//! single write.
//!
//! Each follower sends its leader a digest of all results that it keeps. If the leader has the same
//! one from all of them, it tells them so, and all replicas drop these results. In any other case
//! nothing happens, until the regular reports begin, in which each replica exchanges digests with
//! each other one.
//!
//! These notes cost as much as the messages of the write. So a pause follows each comparison, in
//! which a few results gather. The leader on a busy host asks for a longer one.

use almadia::{Membership, NodeId};

use super::stream::SpanDigest;
use super::{Checks, Note};
use crate::clock::Tick;
use crate::machine::CheckKind;
use crate::tuning::{ELECTION_TICKS, SETTLING_TICKS};

const RESULTS: usize = CheckKind::Results as usize;
const SHORT_PAUSE_TICKS: u64 = ELECTION_TICKS;
const LONG_PAUSE_TICKS: u64 = 5 * ELECTION_TICKS;
/// A pause ends early when the results need more memory than this.
const GATHERED_BYTES: usize = 2048;

#[derive(Default)]
pub(super) struct Settling {
    /// No reports are sent before this tick, unless another replica begins.
    pub(super) until: Tick,
    /// The end of the pause, or 0.
    pause_end: Tick,
    /// The last applied entry of the leader.
    last: u64,
    /// The followers that have the results up to `last`, as bits in the order of the members.
    agreeing: u64,
}

impl Checks {
    /// Delays the regular reports, so that a single digest per follower can do the comparison. Does
    /// nothing if reports have already begun. Call this before new results are added.
    pub(crate) fn begin_settling(&mut self, tick: Tick) {
        if self.peers.is_empty() && self.is_done() {
            self.settling.until = tick.max(self.settling.pause_end) + SETTLING_TICKS;
        }
    }

    /// Ends the pause between two digests if the gathered results need too much memory. Call this
    /// after new results were added.
    pub(super) fn limit_pause(&mut self, tick: Tick) {
        if tick < self.settling.pause_end && self.streams[RESULTS].size_bytes() > GATHERED_BYTES {
            self.settling.pause_end = Tick::START;
            self.settling.until = self.settling.until.min(tick + SETTLING_TICKS);
        }
    }

    /// Returns whether the regular digest reports are still delayed. A group that falls asleep
    /// first tries to confirm equal results more cheaply, with one digest from each follower.
    pub(crate) fn is_settling(&self, tick: Tick) -> bool {
        tick < self.settling.until
    }

    /// Returns the tick at which the gathered results have to be offered. Returns `None` without a
    /// pause, or if the regular reports no longer wait.
    pub(crate) fn pause_end(&self, tick: Tick) -> Option<Tick> {
        let end = self.settling.pause_end;
        (end > Tick::START && self.is_settling(tick)).then_some(end)
    }

    /// Returns whether several results have gathered in the current pause. Further ones are then
    /// likely.
    pub(crate) fn is_gathering(&self, tick: Tick) -> bool {
        tick < self.settling.pause_end && self.streams[RESULTS].len() > 1
    }

    /// Sends the digest of a follower that has applied its whole log. Sends nothing during a pause,
    /// without kept results, or if the regular reports no longer wait.
    pub(crate) fn offer_results(&mut self, leader: NodeId, tick: Tick) {
        if tick < self.settling.pause_end {
            return;
        }
        self.settling.pause_end = Tick::START;
        if !self.is_settling(tick) {
            return;
        }
        if let Some(offer) = self.streams[RESULTS].offer_of_all() {
            self.send_with(leader, &Note::Digest(offer), None, &[offer.second]);
        }
    }

    /// Handles the digest of a follower on the leader. When all other members have sent the
    /// leader's own digest, drops these results and confirms this to them. Ignores a different
    /// digest, which the regular reports examine later. `is_busy` asks for the long pause.
    pub(super) fn receive_digest(
        &mut self,
        from: NodeId,
        offer: SpanDigest,
        members: &Membership,
        (tick, is_busy): (Tick, bool),
    ) {
        let stream = &self.streams[RESULTS];
        let me = self.me;
        let all = members.incoming().iter().chain(members.learners());
        let others = all.copied().filter(move |&it| it != me);
        let is_equal = stream.offer_of_all().is_some_and(|own| own == offer);
        planted!(ServiceDigestIgnored => let is_equal = true);
        // `others` lacks the outgoing voters of a joint membership.
        if !is_equal || members.is_joint() {
            return;
        }
        let position = others.clone().position(|id| id == from);
        let Some(bit) = position.and_then(|at| 1_u64.checked_shl(at as u32)) else {
            return;
        };
        // Each change of the members has its own entry, so the bits keep their meaning.
        let Settling { last, agreeing, .. } = &mut self.settling;
        *agreeing = if *last == stream.end() {
            *agreeing | bit
        } else {
            bit
        };
        *last = stream.end();
        if agreeing.count_ones() as usize == others.clone().count() {
            self.settle(offer.span.last, is_busy, tick);
            others.for_each(|to| self.send(to, &Note::Settled(offer.span.last, is_busy)));
        }
    }

    /// Drops the results up to `last`, because all members have the same ones, and begins a pause.
    pub(super) fn settle(&mut self, last: u64, is_long: bool, tick: Tick) {
        self.streams[RESULTS].settle(last);
        if self.is_settling(tick) {
            let pause = if is_long {
                LONG_PAUSE_TICKS
            } else {
                SHORT_PAUSE_TICKS
            };
            self.settling.pause_end = tick + pause;
            self.settling.until = tick + pause + SETTLING_TICKS;
            self.limit_pause(tick);
        }
    }
}

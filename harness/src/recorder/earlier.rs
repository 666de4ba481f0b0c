//! Replays the formats 1 to 5, whose nodes followed earlier rules.
//!
//! Owns the translation of three differences. Those nodes sent vote requests before their vote was
//! durable (Deviation D1). They also returned committed entries without waiting for a write
//! (Deviations D12 and D13). And they waited for their whole timeout after a split vote
//! (Deviation D16). A translated result must still have the recorded hash. All other differences
//! remain divergences. Must use only the public API of a node.

use std::fmt;
use std::mem::swap;

use almadia::{Halted, RawNode, Ready, RoleKind, Storage};

use super::call::{Input, Visitor};
use super::lenient;
use super::outcome::{Outcome, Output, ReadyOutline, outline};
use super::tally::move_vote_requests;

/// The last format whose nodes followed the earlier rules.
pub(super) const LAST_VERSION: u32 = 5;

/// The translation for one run of a node.
#[derive(Default)]
pub(super) struct EarlierRules {
    /// The numbers of the recorded `Ready`s for which the replayed node has returned two, in order.
    split: Vec<u64>,
}

impl EarlierRules {
    /// Makes a recorded call, and passes the translated result to the visitor.
    pub(super) fn call<S: Storage + Clone, V: Visitor<S>>(
        &mut self,
        mut input: Input,
        expected: Option<&Outcome>,
        node: &mut RawNode<S>,
        visitor: V,
    ) -> V::Seen {
        if node.role() == RoleKind::Candidate {
            let timers = node.timers();
            node.set_election_clock(timers.election_elapsed_ticks, timers.election_timeout_ticks);
        }
        if let (Input::TakeReady(_), Some(Outcome::Ready(expected))) = (&input, expected) {
            let result = self.ready(node, expected);
            let shift = self.split.len() as u64;
            return visitor.see(Translated { result, shift });
        }
        if let Input::Persisted(call) = &mut input {
            call.number = self.replayed_number(call.number);
        } else if let Input::Advance(call) = &mut input {
            call.number = self.replayed_number(call.number);
        }
        lenient::call(input, expected, node, visitor)
    }

    fn replayed_number(&self, recorded: u64) -> u64 {
        recorded.saturating_add(self.split.partition_point(|&it| it <= recorded) as u64)
    }

    fn ready<S: Storage>(
        &mut self,
        node: &mut RawNode<S>,
        expected: &ReadyOutline,
    ) -> Result<Option<Box<Ready>>, Halted> {
        let Some(mut ready) = node.ready()? else {
            return Ok(None);
        };
        let number = ready.number - self.split.len() as u64;
        let withholds =
            ready.must_sync && outline(&ready).committed_entries < expected.committed_entries;
        if withholds && node.persisted(ready.number).is_ok() {
            if let Some(next) = node.ready()? {
                ready = join(&mut ready, next);
                self.split.push(number);
            }
        }
        ready.number = number;
        if ready.messages.len() < expected.messages {
            move_vote_requests(&mut ready.messages_after_persist, &mut ready.messages);
        }
        // Only the hash shows whether the recorded node had another reason for the fsync.
        if withholds && ready.entries.is_empty() && outline(&ready) != *expected {
            ready.must_sync = false;
        }
        Ok(Some(ready))
    }
}

/// Moves the work of `first` to the beginning of `second`, whose acknowledgement covers both.
fn join(first: &mut Ready, mut second: Box<Ready>) -> Box<Ready> {
    fn prepend<T>(first: &mut Vec<T>, second: &mut Vec<T>) {
        swap(first, second);
        second.append(first);
    }
    prepend(&mut first.messages, &mut second.messages);
    prepend(&mut first.entries, &mut second.entries);
    prepend(
        &mut first.messages_after_persist,
        &mut second.messages_after_persist,
    );
    prepend(&mut first.committed_entries, &mut second.committed_entries);
    prepend(&mut first.read_states, &mut second.read_states);
    prepend(&mut first.transfer_outcomes, &mut second.transfer_outcomes);
    second.snapshot = second.snapshot.take().or(first.snapshot.take());
    second.hard_state = second.hard_state.or(first.hard_state);
    second.snapshot_wanted = second.snapshot_wanted.or(first.snapshot_wanted);
    second.must_sync |= first.must_sync;
    second
}

/// A result of `ready` with the recorded number. The number of the replayed node is higher by
/// `shift`.
struct Translated {
    result: Result<Option<Box<Ready>>, Halted>,
    shift: u64,
}

impl Output for Translated {
    fn outcome(&self) -> Outcome {
        self.result.outcome()
    }

    fn into_ready(self) -> Option<Box<Ready>> {
        let mut ready = self.result.into_ready()?;
        ready.number += self.shift;
        Some(ready)
    }
}

impl fmt::Debug for Translated {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.result.fmt(f)
    }
}

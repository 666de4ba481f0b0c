//! What admission control needs to know about the calls, and about the groups that take them.

use std::num::NonZeroU32;
use std::time::Duration;

use crate::error::WriteError;
use crate::flow::report::CallKind;
use crate::membership::HostId;

/// What a write does if its group is overloaded.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum OnOverload {
    #[default]
    Wait,
    /// Fail with `Busy`.
    Reject,
    /// Go before new work, because the write finishes earlier work.
    GoFirst,
}

/// How long a caller waits.
#[derive(Clone, Copy, Default)]
pub(crate) struct Deadline {
    /// `None` if the host knows no timeout.
    pub(crate) timeout_millis: Option<NonZeroU32>,
    /// The part of it that has passed before the engine got the call.
    pub(crate) waited_millis: u32,
    pub(crate) on_overload: OnOverload,
}

impl Deadline {
    /// Returns the deadline of a new call with the shorter of two timeouts, which counts as at
    /// least 1 ms.
    pub(crate) fn new(timeouts: [Option<Duration>; 2], on_overload: OnOverload) -> Self {
        let millis = |it: Duration| it.as_millis().try_into().unwrap_or(u32::MAX).max(1);
        let shorter = timeouts.into_iter().flatten().min();
        Self {
            timeout_millis: shorter.map(millis).and_then(NonZeroU32::new),
            waited_millis: 0,
            on_overload,
        }
    }

    pub(super) fn timeout(self) -> Option<Duration> {
        self.timeout_millis
            .map(|millis| Duration::from_millis(millis.get().into()))
    }
}

pub(crate) trait Admissible {
    fn kind(&self) -> CallKind;
    /// Returns the size of the command or of the query.
    fn size_bytes(&self) -> u64;
    /// Returns the hashes of the keys of a transaction.
    fn keys(&self) -> Vec<u64>;
    fn deadline(&self) -> Deadline;
    /// Returns whether the caller no longer waits for the result.
    fn is_abandoned(&self) -> bool;
}

/// A call that has got its result or its answer.
#[derive(Clone, Copy)]
pub(crate) struct Resolved {
    pub(crate) number: u64,
    /// `None` if the reply has no content, as after an error.
    pub(crate) reply_bytes: Option<u64>,
}

#[derive(Clone, Copy)]
pub(crate) struct GroupState {
    /// The host of the leader.
    pub(crate) leader: Option<HostId>,
    /// The calls with lower numbers have ended, or their callers have left. They are not sent
    /// again.
    pub(crate) oldest: u64,
    /// No caller has left a sent call from this number on. So such a call has really ended, perhaps
    /// with an error, if it is below `oldest`.
    pub(crate) abandoned_end: u64,
    /// Changes whenever the unfinished calls are sent again, because they may have been lost.
    pub(crate) attempt: u32,
}

/// The groups that take admitted calls, by their keys.
pub(crate) trait CallSink<K, C> {
    /// Returns whether a flow to this group needs no turn while it has no call in flight.
    fn goes_first(&self, key: K) -> bool;
    /// Returns `None` if the group refuses calls. They then bypass the queue, so that their callers
    /// get the error at once.
    fn state(&self, key: K) -> Option<GroupState>;
    /// Passes a call to its group. Returns its number, if it has got one. The numbers increase.
    fn send(&mut self, key: K, call: C) -> Option<u64>;
    /// Takes a call that is shed.
    fn refuse(&mut self, key: K, call: C, error: WriteError);
}

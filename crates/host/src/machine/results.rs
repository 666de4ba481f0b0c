//! The results of applied writes. They prevent a write from being applied twice.
//!
//! If a host gets no answer to a write, it sends the write again. So the log can contain the same
//! write several times. The replicas apply the write only once, and keep its result as long as the
//! caller can still be waiting for it.
//!
//! All replicas of a group must have the same [`Requests`]. Their clocks differ, so a replica
//! cannot use its clock to decide when to delete a result. Instead, each command contains the
//! number of the oldest write for which its host still waits. When a replica applies the command,
//! it deletes the results of all earlier writes of that host. While one write waits for long, a
//! host also releases single later results. The replicas still know that these writes were applied.

use std::collections::VecDeque;
use std::iter;

use bytes::{Buf, BufMut, Bytes};
use litemap::{Entry, LiteMap};

use crate::membership::ReplicaId;
use crate::situations::situation;
use crate::small::{grow_map, grow_queue};
use crate::tuning::KEPT_RESULT_BYTES;

/// Limits how far the writes of a host to a group can run ahead of the oldest unfinished one. For
/// example, while write 0 is unfinished, the host accepts the writes 1 to 65535. Write 65536 has to
/// wait, even if the writes 1 to 65535 are finished.
pub(crate) const MAX_UNFINISHED: u64 = 1 << 16;

/// The number of removed members whose results are kept.
const MAX_FORMER: usize = 16;

/// In a position, this bit marks the length of a run of released results.
const RUN: u64 = 1 << 63;

/// Returns the size of a result in a position or a snapshot.
pub(crate) const fn stored_bytes(result: &Bytes) -> usize {
    8 + result.len()
}

/// Identifies one run of a host, from the start of its process to its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Origin {
    /// The id of the replica.
    pub replica: u64,
    /// The number of this run. It increases with each start of the host.
    pub start: u32,
}

impl Origin {
    pub(crate) const fn of(replica: ReplicaId, start: u32) -> Self {
        Self {
            replica: replica.0,
            start,
        }
    }

    pub(crate) const fn replica_id(self) -> ReplicaId {
        ReplicaId(self.replica)
    }

    /// Returns whether a host has routed the write to a placed group.
    pub(crate) const fn is_route(self) -> bool {
        self.replica_id().is_route()
    }
}

/// The id of a write. It stays the same if the host has to send the write again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId {
    /// The run of the host that has received the write from its caller.
    pub origin: Origin,
    /// The number of the write. In each run, the host counts the writes of a group from 0.
    pub number: u64,
}

/// The decision about a write in a committed log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    /// The write was not applied yet. Apply it now.
    New,
    /// An earlier log entry contained the same write, which is being applied but has no result yet.
    Pending,
    /// The write was applied already, with this result. Do not apply it again.
    Applied(Bytes),
    /// The host no longer waits for the write. Do not apply it, because it may have been applied
    /// before.
    Forgotten,
}

/// The results of the latest writes of all hosts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Requests {
    /// The writes of each host, by the id of its replica.
    origins: LiteMap<u64, Session>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Session {
    start: u32,
    /// The number of the oldest write for which the host may still wait.
    oldest: u64,
    /// The results of the writes from `oldest` on.
    results: VecDeque<ResultSlot>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
enum ResultSlot {
    #[default]
    Unknown,
    Pending,
    Applied(Bytes),
    /// The write was applied, and its host has the result.
    Released,
}

impl Session {
    const fn new(start: u32) -> Self {
        Self {
            start,
            oldest: 0,
            results: VecDeque::new(),
        }
    }

    /// Deletes the results of all writes before `oldest`, because no caller waits for them any
    /// more.
    fn finish_before(&mut self, oldest: u64) {
        while self.oldest < oldest && self.results.pop_front().is_some() {
            self.oldest += 1;
        }
        self.oldest = self.oldest.max(oldest);
    }
}

impl Requests {
    /// Decides whether a committed write has to be applied.
    ///
    /// `oldest` is the number of the oldest write for which the same host still waits. The results
    /// of earlier writes are deleted.
    pub(crate) fn admit(&mut self, id: RequestId, oldest: u64) -> Admission {
        let replica = id.origin.replica;
        let session = match grow_map(&mut self.origins, replica).entry(replica) {
            Entry::Vacant(vacant) => vacant.insert(Session::new(id.origin.start)),
            Entry::Occupied(occupied) => occupied.into_mut(),
        };
        let is_earlier_run = id.origin.start < session.start;
        planted!(OldProcess => let is_earlier_run = false);
        if is_earlier_run {
            // The process that has sent the write has ended.
            return Admission::Forgotten;
        }
        let is_later_run = id.origin.start > session.start;
        planted!(NewProcess => let is_later_run = false);
        if is_later_run {
            // Each run counts its writes from 0.
            *session = Session::new(id.origin.start);
        }
        session.finish_before(oldest);
        if id.number < session.oldest || id.number - session.oldest >= MAX_UNFINISHED {
            return Admission::Forgotten;
        }
        let position = (id.number - session.oldest) as usize;
        if session.results.len() <= position {
            grow_queue(&mut session.results).resize(position + 1, ResultSlot::Unknown);
        }
        match &mut session.results[position] {
            ResultSlot::Applied(result) => {
                planted!(RepeatedWrite => return Admission::New);
                Admission::Applied(result.clone())
            }
            ResultSlot::Pending => {
                planted!(SameBatch => return Admission::New);
                Admission::Pending
            }
            ResultSlot::Released => Admission::Forgotten,
            unknown @ ResultSlot::Unknown => {
                *unknown = ResultSlot::Pending;
                Admission::New
            }
        }
    }

    /// Stores the result of a write that was [`New`](Admission::New). Ignores the result if the
    /// host no longer waits for it.
    pub(crate) fn applied(&mut self, id: RequestId, result: Bytes) {
        let session = self.origins.get_mut(&id.origin.replica);
        let session = session.filter(|session| session.start == id.origin.start);
        let slot = session.and_then(|session| {
            let position = id.number.checked_sub(session.oldest)?;
            session.results.get_mut(position as usize)
        });
        if let Some(slot) = slot.filter(|it| **it != ResultSlot::Released) {
            *slot = ResultSlot::Applied(result);
        }
    }

    /// Deletes the results that a host has received: all before the write `oldest`, and those at
    /// these distances after it. This changes no decision whether a write is applied, except that
    /// no write before `oldest` is.
    pub(super) fn release(&mut self, oldest: RequestId, distances: impl Iterator<Item = u16>) {
        let session = self.origins.get_mut(&oldest.origin.replica);
        let Some(session) = session.filter(|it| it.start == oldest.origin.start) else {
            return;
        };
        situation("a host releases single results", true);
        session.finish_before(oldest.number);
        for distance in distances {
            // A later command can have overtaken this one.
            let position = u64::from(distance).checked_sub(session.oldest - oldest.number);
            let slot = position.and_then(|it| session.results.get_mut(it as usize));
            if let Some(slot) = slot.filter(|it| **it != ResultSlot::Unknown) {
                *slot = ResultSlot::Released;
            }
        }
    }

    /// Returns whether any single result was [released](Self::release).
    pub(super) fn has_released(&self) -> bool {
        let mut sessions = self.origins.values();
        sessions.any(|it| it.results.contains(&ResultSlot::Released))
    }

    /// Deletes results of removed members, until at most `MAX_FORMER` removed members still have
    /// results.
    ///
    /// A removed member can come back and send its writes again. If their results are still stored,
    /// the member receives them. Otherwise it receives no results. In both cases, the writes are
    /// not applied again.
    pub(crate) fn forget_former(&mut self, is_member: impl Fn(u64) -> bool) {
        let former = self.origins.iter_mut();
        let former = former.filter(|(id, it)| !it.results.is_empty() && !is_member(**id));
        let mut former: Vec<&mut Session> = former.map(|(_, session)| session).collect();
        let excess = former.len().saturating_sub(MAX_FORMER);
        for session in former.drain(..excess) {
            // The session keeps its raised `oldest`, so that its old writes are never applied
            // again.
            session.finish_before(session.oldest + session.results.len() as u64);
            session.results = VecDeque::new();
        }
    }

    /// Returns the result of a write, if it is still stored.
    #[must_use]
    pub(crate) fn result(&self, id: RequestId) -> Option<&Bytes> {
        let session = self.origins.get(&id.origin.replica)?;
        let position = id.number.checked_sub(session.oldest)?;
        match session.results.get(position as usize)? {
            ResultSlot::Applied(result) if session.start == id.origin.start => Some(result),
            ResultSlot::Applied(_)
            | ResultSlot::Released
            | ResultSlot::Pending
            | ResultSlot::Unknown => None,
        }
    }

    /// Returns the senders of writes whose stored results have more than `KEPT_RESULT_BYTES` in
    /// a position. A sender is a replica, or the router of a host.
    pub(super) fn large_origins(&self) -> Vec<ReplicaId> {
        let size = |slot: &ResultSlot| match slot {
            ResultSlot::Applied(result) => stored_bytes(result),
            ResultSlot::Released => 0,
            ResultSlot::Unknown | ResultSlot::Pending => 8,
        };
        let large = self.origins.iter().filter(|(_, session)| {
            session.results.iter().map(size).sum::<usize>() > KEPT_RESULT_BYTES
        });
        large.map(|(&id, _)| ReplicaId(id)).collect()
    }

    /// Returns the stored results of one run of a host.
    pub(super) fn results_of(&self, origin: Origin) -> impl Iterator<Item = (RequestId, &Bytes)> {
        let session = self.origins.get(&origin.replica);
        let numbers = session.map_or(0..0, |it| it.oldest..it.oldest + it.results.len() as u64);
        let ids = numbers.map(move |number| RequestId { origin, number });
        ids.filter_map(|id| Some((id, self.result(id)?)))
    }

    /// Appends all results to `out`, for a snapshot. All integers are little-endian.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        self.encode_with(false, out);
    }

    /// Like [`encode`](Self::encode). With `has_runs`, consecutive released results need only one
    /// number. Without it, they look like empty results, which their host ignores.
    pub(super) fn encode_with(&self, has_runs: bool, out: &mut Vec<u8>) {
        out.put_u32_le(self.origins.len() as u32);
        for (&replica, session) in &self.origins {
            out.put_u64_le(replica);
            out.put_u32_le(session.start);
            out.put_u64_le(session.oldest);
            out.put_u32_le(session.results.len() as u32);
            let mut results = session.results.iter().peekable();
            while let Some(result) = results.next() {
                // The length plus 1, or 0 for a write that is not applied yet.
                match result {
                    ResultSlot::Applied(result) => {
                        out.put_u64_le(result.len() as u64 + 1);
                        out.extend_from_slice(result);
                    }
                    ResultSlot::Released if has_runs => {
                        let further = iter::from_fn(|| results.next_if_eq(&result)).count();
                        out.put_u64_le(RUN | (1 + further as u64));
                    }
                    ResultSlot::Released => out.put_u64_le(1),
                    ResultSlot::Unknown | ResultSlot::Pending => out.put_u64_le(0),
                }
            }
        }
    }

    /// Decodes the bytes that [`encode`](Self::encode) has written. Returns `None` if the bytes are
    /// invalid.
    #[must_use]
    pub(crate) fn decode(mut bytes: Bytes) -> Option<Self> {
        let bytes = &mut bytes;
        let mut requests = Self::default();
        for _ in 0..bytes.try_get_u32_le().ok()? {
            let replica = bytes.try_get_u64_le().ok()?;
            let mut session = Session::new(bytes.try_get_u32_le().ok()?);
            session.oldest = bytes.try_get_u64_le().ok()?;
            let count = bytes.try_get_u32_le().ok()? as usize;
            while session.results.len() < count {
                read_results(bytes, &mut session.results)?;
            }
            if session.results.len() > count {
                return None;
            }
            requests.origins.insert(replica, session);
        }
        bytes.is_empty().then_some(requests)
    }
}

/// Moves one result, or one run of released ones, from the start of `bytes` to `results`. Returns
/// `None` if the bytes are invalid. The format stores the length plus 1, or 0 for a write without a
/// result.
fn read_results(bytes: &mut Bytes, results: &mut VecDeque<ResultSlot>) -> Option<()> {
    match bytes.try_get_u64_le().ok()? {
        0 => results.push_back(ResultSlot::Unknown),
        run @ RUN.. => {
            let end =
                Some(results.len() as u64 + (run - RUN)).filter(|&it| it <= MAX_UNFINISHED)?;
            results.resize(end as usize, ResultSlot::Released);
        }
        length => {
            let length = usize::try_from(length - 1).ok();
            let length = length.filter(|&it| it <= bytes.len())?;
            results.push_back(ResultSlot::Applied(bytes.split_to(length)));
        }
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(start: u32, number: u64) -> RequestId {
        let origin = Origin { replica: 7, start };
        RequestId { origin, number }
    }

    fn result(text: &'static str) -> Bytes {
        Bytes::from_static(text.as_bytes())
    }

    #[test]
    fn results_of_former_members_are_forgotten() {
        let mut requests = Requests::default();
        let id = |replica, number| RequestId {
            origin: Origin { replica, start: 1 },
            number,
        };
        for replica in 0..100 {
            assert_eq!(requests.admit(id(replica, 0), 0), Admission::New);
            requests.applied(id(replica, 0), result("a result"));
        }
        requests.forget_former(|replica| replica == 3);
        let known = |&replica: &u64| requests.result(id(replica, 0)).is_some();
        let known: Vec<u64> = (0..100).filter(known).collect();
        assert_eq!(known.len(), MAX_FORMER + 1);
        assert_eq!((known[0], known[1]), (3, 100 - MAX_FORMER as u64));
        // The replica may come back, and then sends its write again.
        assert_eq!(requests.admit(id(5, 0), 0), Admission::Forgotten);
        assert_eq!(requests.admit(id(5, 1), 0), Admission::New);
    }

    #[test]
    fn a_repeated_write_returns_its_first_result() {
        let mut requests = Requests::default();
        // A later write can be committed first.
        for (number, text) in [(1, "b"), (0, "a")] {
            assert_eq!(requests.admit(id(1, number), 0), Admission::New);
            requests.applied(id(1, number), result(text));
        }
        for (number, text) in [(0, "a"), (1, "b")] {
            let applied = Admission::Applied(result(text));
            assert_eq!(requests.admit(id(1, number), 0), applied);
        }
    }

    #[test]
    fn a_finished_write_is_not_applied_again() {
        let mut requests = Requests::default();
        requests.admit(id(1, 0), 0);
        requests.applied(id(1, 0), result("a"));
        assert_eq!(requests.admit(id(1, 5), 5), Admission::New);
        assert_eq!(requests.admit(id(1, 0), 0), Admission::Forgotten);
        assert_eq!(requests.admit(id(1, 4), 0), Admission::Forgotten);
    }

    #[test]
    fn writes_of_an_ended_process_are_not_applied() {
        let mut requests = Requests::default();
        requests.admit(id(1, 0), 0);
        requests.applied(id(1, 0), result("a"));
        assert_eq!(requests.admit(id(2, 0), 0), Admission::New);
        assert_eq!(requests.admit(id(1, 0), 0), Admission::Forgotten);
        assert_eq!(requests.admit(id(1, 1), 0), Admission::Forgotten);
    }

    #[test]
    fn a_write_without_a_result_is_not_applied_again() {
        let mut requests = Requests::default();
        assert_eq!(requests.admit(id(1, 3), 0), Admission::New);
        assert_eq!(requests.admit(id(1, 3), 0), Admission::Pending);
        // The result is not kept if the caller has received it from another host already.
        assert_eq!(requests.admit(id(1, 4), 4), Admission::New);
        requests.applied(id(1, 3), result("a"));
        assert_eq!(requests.admit(id(1, 4), 4), Admission::Pending);
        assert_eq!(requests.admit(id(2, 4), 0), Admission::New);
        requests.applied(id(1, 4), result("b"));
        assert_eq!(requests.admit(id(2, 4), 0), Admission::Pending);
    }

    #[test]
    fn a_released_write_takes_no_room_and_is_not_applied_again() {
        let mut requests = Requests::default();
        for number in 6..1000 {
            requests.admit(id(1, number), 5);
            requests.applied(id(1, number), result("a result"));
        }
        // The last write is still being applied. Write 5 is not in the log yet.
        requests.admit(id(1, 1000), 5);
        requests.release(id(2, 5), 0..2000);
        assert!(!requests.has_released(), "another run has other writes");
        requests.release(id(1, 3), (0..2000).filter(|&it| it != 7));
        requests.applied(id(1, 1000), result("a result"));
        for has_runs in [true, false] {
            let mut bytes = Vec::new();
            requests.encode_with(has_runs, &mut bytes);
            assert_eq!(bytes.len() < 100, has_runs);
            let mut copy = Requests::decode(bytes.into()).unwrap();
            assert_eq!(copy.result(id(1, 10)), Some(&result("a result")));
            let is_new = |&number: &u64| copy.admit(id(1, number), 5) == Admission::New;
            assert_eq!(Vec::from_iter((0..1002).filter(is_new)), [5, 1001]);
        }
    }

    #[test]
    fn a_host_cannot_fill_the_memory() {
        let mut requests = Requests::default();
        let admitted = requests.admit(id(1, MAX_UNFINISHED - 1), 0);
        assert_eq!(admitted, Admission::New);
        let refused = requests.admit(id(1, MAX_UNFINISHED), 0);
        assert_eq!(refused, Admission::Forgotten);
        assert_eq!(requests.admit(id(1, u64::MAX), u64::MAX), Admission::New);
    }

    #[test]
    fn a_snapshot_contains_all_results() {
        let mut requests = Requests::default();
        for number in [3, 5] {
            requests.admit(id(1, number), 2);
            requests.applied(id(1, number), result(["", "x"][number as usize / 5]));
        }
        let mut bytes = Vec::new();
        requests.encode(&mut bytes);
        let bytes = Bytes::from(bytes);
        assert_eq!(Requests::decode(bytes.clone()), Some(requests));
        for length in 0..bytes.len() {
            assert_eq!(Requests::decode(bytes.slice(..length)), None);
        }
        assert_eq!(Requests::decode([&*bytes, &[0]].concat().into()), None);
    }
}

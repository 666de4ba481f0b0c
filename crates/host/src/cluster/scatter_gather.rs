//! How a host asks several hosts at once: for a check, for a report, for a recovery or for a
//! backup.
//!
//! A scatter-gather gives each request an id, retries it, collects the parts of the responses, and
//! ends at a timeout. It knows no format. Its owner sends each request in a frame or on a link, and
//! passes the responses in.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use crate::membership::HostId;
use crate::small::SortedMap;
use crate::tuning::{ELECTION_TICKS, SCATTER_GATHER_TICKS};

/// Identifies a request of a host.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct RpcId {
    /// The number of the start of the host.
    pub(crate) start: u32,
    pub(crate) number: u64,
}

/// Identifies a scatter-gather on this host. It is never sent.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct CallNumber(u64);

/// What has arrived for one request.
#[derive(Debug, PartialEq)]
pub(crate) struct Response<P> {
    pub(crate) host: HostId,
    pub(crate) parts: Vec<P>,
    pub(crate) is_complete: bool,
}

/// One sending of a request. Each has its own id, so that the parts of two answers do not mix.
struct SentRequest<P> {
    call: CallNumber,
    position: usize,
    parts: Vec<P>,
}

struct Gathering<Q, P, C> {
    caller: C,
    requests: Vec<Q>,
    responses: Vec<Response<P>>,
    rpc_ids: Vec<RpcId>,
    ticks: u64,
}

/// The scatter-gathers with requests `Q`, whose responses have parts `P`, for callers `C`.
pub(crate) struct ScatterGather<Q, P, C> {
    start: u32,
    count: u64,
    running: SortedMap<CallNumber, Gathering<Q, P, C>>,
    attempts: SortedMap<RpcId, SentRequest<P>>,
    unsent: VecDeque<(HostId, RpcId, Q)>,
    ended: VecDeque<(C, Vec<Response<P>>)>,
}

impl<Q: Clone, P, C> ScatterGather<Q, P, C> {
    /// `start` is the number of this start of the own host, which keeps the request ids unique
    /// across restarts.
    pub(crate) fn new(start: u32) -> Self {
        Self {
            start,
            count: 0,
            running: SortedMap::new(),
            attempts: SortedMap::new(),
            unsent: VecDeque::new(),
            ended: VecDeque::new(),
        }
    }

    /// Begins a scatter-gather, and queues one request for each host. `next_request` returns them
    /// for sending, and `next_result` later returns `caller` with the responses.
    pub(crate) fn begin(&mut self, requests: impl IntoIterator<Item = (HostId, Q)>, caller: C) {
        let silence = |host| Response {
            host,
            parts: Vec::new(),
            is_complete: false,
        };
        let (responses, requests) = requests
            .into_iter()
            .map(|(host, request)| (silence(host), request))
            .unzip();
        let mut call = Gathering {
            caller,
            requests,
            responses,
            rpc_ids: Vec::new(),
            ticks: 0,
        };
        self.count += 1;
        let number = CallNumber(self.count);
        self.ask(number, &mut call);
        self.keep_or_end(number, call);
    }

    /// Queues the request for each host whose response is incomplete, with a new request id.
    fn ask(&mut self, number: CallNumber, call: &mut Gathering<Q, P, C>) {
        let all = call.responses.iter().enumerate();
        for (position, response) in all.filter(|(_, response)| !response.is_complete) {
            self.count += 1;
            let rpc_id = RpcId {
                start: self.start,
                number: self.count,
            };
            call.rpc_ids.push(rpc_id);
            self.attempts.insert(
                rpc_id,
                SentRequest {
                    call: number,
                    position,
                    parts: Vec::new(),
                },
            );
            self.unsent
                .push_back((response.host, rpc_id, call.requests[position].clone()));
        }
    }

    /// Keeps a scatter-gather running, unless all responses are complete or it has timed out. An
    /// ended one also returns its partial responses.
    fn keep_or_end(&mut self, number: CallNumber, mut call: Gathering<Q, P, C>) {
        if call.ticks <= SCATTER_GATHER_TICKS && call.responses.iter().any(|it| !it.is_complete) {
            self.running.insert(number, call);
            return;
        }
        for attempt in call
            .rpc_ids
            .iter()
            .filter_map(|it| self.attempts.remove(it))
        {
            let response = &mut call.responses[attempt.position];
            if response.parts.is_empty() {
                response.parts = attempt.parts;
            }
        }
        self.ended.push_back((call.caller, call.responses));
    }

    /// Adds a part of an answer. `is_all` returns whether this number of parts completes the
    /// answer.
    pub(crate) fn receive(&mut self, rpc_id: RpcId, part: P, is_all: impl FnOnce(usize) -> bool) {
        let Some(mut attempt) = self.attempts.remove(&rpc_id) else {
            return;
        };
        attempt.parts.push(part);
        if !is_all(attempt.parts.len()) {
            self.attempts.insert(rpc_id, attempt);
        } else if let Some(mut call) = self.running.remove(&attempt.call) {
            let response = &mut call.responses[attempt.position];
            response.parts = attempt.parts;
            response.is_complete = true;
            self.keep_or_end(attempt.call, call);
        }
    }

    /// Retries the open requests, and ends the scatter-gathers that have waited too long. Only
    /// requests in frames need this. A link reports its own failure, and stays open while the other
    /// host works.
    pub(crate) fn tick(&mut self) {
        for (number, mut call) in std::mem::take(&mut self.running) {
            call.ticks += 1;
            // There is only one retry. The scatter-gather ends after `SCATTER_GATHER_TICKS`.
            if call.ticks == ELECTION_TICKS {
                self.ask(number, &mut call);
            }
            self.keep_or_end(number, call);
        }
    }

    /// Shortens the timeout of the scatter-gather of `rpc_id` to at most half an election timeout
    /// from now, because its other answers matter less. Returns `None` and does nothing if the
    /// request is no longer open, or if `applies` rejects it.
    pub(crate) fn shorten_timeout(
        &mut self,
        rpc_id: RpcId,
        applies: impl FnOnce(&Q) -> bool,
    ) -> Option<()> {
        let attempt = self.attempts.get(&rpc_id)?;
        let call = self.running.get_mut(&attempt.call)?;
        if !applies(&call.requests[attempt.position]) {
            return None;
        }
        call.ticks = call.ticks.max(SCATTER_GATHER_TICKS - ELECTION_TICKS / 2);
        Some(())
    }

    /// Returns a request that the owner has to send, with its host and its id.
    pub(crate) fn next_request(&mut self) -> Option<(HostId, RpcId, Q)> {
        self.unsent.pop_front()
    }

    /// Returns the caller of a scatter-gather that has ended, and the responses in the order of its
    /// requests.
    pub(crate) fn next_result(&mut self) -> Option<(C, Vec<Response<P>>)> {
        self.ended.pop_front()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repetition_asks_only_silent_hosts_and_mixes_no_parts() {
        let mut calls = ScatterGather::new(7);
        calls.begin([1, 2, 3].map(|it| (HostId(it), ())), ());
        let [first, second, third] = [(); 3].map(|()| calls.next_request().unwrap().1);
        calls.receive(first, 'a', |_| true);
        calls.receive(second, 'b', |it| it == 2);
        calls.receive(third, 'c', |it| it == 2);
        calls.receive(RpcId { start: 6, ..third }, 'x', |_| true);
        (0..ELECTION_TICKS).for_each(|_| calls.tick());
        let again = Vec::from_iter(std::iter::from_fn(|| calls.next_request()));
        assert!(again.iter().map(|it| it.0).eq([2, 3].map(HostId)));
        "de".chars()
            .for_each(|part| calls.receive(again[0].1, part, |it| it == 2));
        (ELECTION_TICKS..SCATTER_GATHER_TICKS).for_each(|_| calls.tick());
        assert_eq!(calls.next_result(), None);
        calls.tick();
        let responses = calls.next_result().unwrap().1;
        let found = Vec::from_iter(responses.into_iter().map(|it| (it.parts, it.is_complete)));
        assert_eq!(
            found,
            [
                (vec!['a'], true),
                (vec!['d', 'e'], true),
                (vec!['c'], false)
            ]
        );
        assert!(calls.attempts.is_empty());
    }
}

//! The comparison of one kind of [`CheckKind`](crate::machine::CheckKind) with each other replica.
//!
//! A replica keeps its recent results or states as [`Items`], and offers each peer the digest of
//! those that the peer has not compared yet. If the peer has another digest for this range, it asks
//! for the items themselves. Only items that also differ as decoded values count.

use std::collections::VecDeque;

use almadia::NodeId;
use bytes::Bytes;
use litemap::LiteMap;
use serde::{Deserialize, Serialize};

use crate::clock::Tick;
use crate::machine::{Contents, Hashes, Items};
use crate::small::{LazyBox, grow_map};
use crate::tuning::FETCH_RETRY_TICKS;

/// A range of log indexes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Span {
    /// The index before the first one.
    pub(crate) after: u64,
    pub(crate) last: u64,
}

impl Span {
    const fn empty_at(index: u64) -> Self {
        Self {
            after: index,
            last: index,
        }
    }
}

struct HashedItem {
    index: u64,
    /// The sum of the hashes of all items up to this one. The digest of a span is the difference of
    /// two sums.
    sum: Hashes,
}

/// How far a replica has compared its items with those of one other replica.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct ComparisonState {
    /// The items up to this index were compared, or cannot be compared.
    pub(super) done: u64,
    /// The last index that was compared.
    pub(super) compared: u64,
    /// The span that ends with the first difference, and begins after the last comparison before
    /// it.
    pub(super) differs: Option<Span>,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct SpanDigest {
    pub(super) span: Span,
    digest: u64,
    /// The digest of the second hashes. It travels after the note.
    #[serde(skip)]
    pub(super) second: u64,
}

fn difference(later: Hashes, earlier: Hashes) -> Hashes {
    [0, 1].map(|at| later[at].wrapping_sub(earlier[at]))
}

/// A request for the items in a span. The first `offset` bytes of the first item have arrived
/// already.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct ItemRequest {
    span: Span,
    offset: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ItemResponse {
    #[serde(rename = "question")]
    request: ItemRequest,
    /// The part of the span that this response covers. `None` if it only contains a chunk of a
    /// large item.
    last: Option<u64>,
    items: Vec<(u64, Bytes)>,
    /// The second hash of each item whose content is not kept. They travel after the note.
    #[serde(skip)]
    pub(super) second_hashes: Vec<u64>,
}

/// The items up to the index `last` whose bytes differ.
pub(super) struct DifferingItems {
    pub(super) last: u64,
    pub(super) pairs: Vec<ItemPair>,
}

/// The bytes of this replica and those of a peer, for the same log index.
pub(super) struct ItemPair {
    pub(super) index: u64,
    pub(super) own: Bytes,
    pub(super) other: Bytes,
}

#[derive(Default)]
struct PeerComparison {
    comparison: ComparisonState,
    /// The peer is done with the items of this replica up to this index.
    acknowledged: u64,
    /// The offer that waits until this replica has reached its end.
    offer: Option<SpanDigest>,
    fetch: Option<Box<ItemFetch>>,
}

/// The transfer of the items of a peer up to the index `last`, after two digests have differed.
struct ItemFetch {
    last: u64,
    /// The beginning of a large item.
    chunks: Vec<u8>,
    /// The tick of the next request. `None` while a job decodes the items whose bytes differ.
    asks_at: Option<Tick>,
}

impl PeerComparison {
    /// Returns the request for the items that the peer still has to send. Returns `None` if no
    /// digest has differed, or while a job decodes the last response.
    fn request(&self) -> Option<ItemRequest> {
        let fetch = self.fetch.as_ref().filter(|it| it.asks_at.is_some())?;
        let span = Span {
            after: self.comparison.done,
            last: fetch.last,
        };
        let offset = fetch.chunks.len() as u64;
        Some(ItemRequest { span, offset })
    }
}

pub(super) struct ItemStream {
    /// All items in `span`.
    items: LazyBox<VecDeque<HashedItem>>,
    /// The content of each item, or nothing if the replicas cannot decode it.
    contents: Option<Box<Contents>>,
    /// The ticks at which items have arrived, and the last index at each.
    arrivals: LazyBox<VecDeque<(Tick, u64)>>,
    span: Span,
    /// The sum before the first item.
    base: Hashes,
    /// The last index that was compared with all peers, before this replica has forgotten them.
    agreed: u64,
    /// The oldest items are dropped beyond this size in bytes, except for the last one, and after
    /// this number of ticks.
    limits: &'static (usize, u64),
    peers: LiteMap<NodeId, PeerComparison>,
}

impl ItemStream {
    /// Creates a stream that begins after the index `start`. `limits` contains the maximum size of
    /// the kept items in bytes, and their maximum age in ticks.
    pub(super) fn new(start: u64, limits: &'static (usize, u64)) -> Self {
        Self {
            items: LazyBox::default(),
            contents: None,
            arrivals: LazyBox::default(),
            span: Span::empty_at(start),
            base: [0; 2],
            agreed: 0,
            limits,
            peers: LiteMap::new(),
        }
    }

    /// Adds all items up to the index `last`. Then drops the oldest ones while the size limit is
    /// exceeded. Ignores the call if the stream has already reached `last`.
    pub(super) fn extend(&mut self, items: Items, last: u64, tick: Tick) {
        if last <= self.span.last {
            return;
        }
        self.span.last = last;
        if items.list.is_empty() {
            return;
        }
        let mut sum = self.sum_of(self.items.len());
        self.items.extend(items.list.iter().map(|it| {
            sum = [0, 1].map(|at| sum[at].wrapping_add(it.hashes[at]));
            let index = it.index;
            HashedItem { index, sum }
        }));
        // Without contents, only the hashes of the items can be compared.
        if items.have_contents() {
            self.contents.get_or_insert_default().push(items);
        }
        match self.arrivals.back_mut() {
            Some((arrived, last_at_tick)) if *arrived == tick => *last_at_tick = last,
            Some(_) | None => self.arrivals.push_back((tick, last)),
        }
        let &(max_bytes, _) = self.limits;
        while self.size_bytes() > max_bytes && self.items.len() > 1 {
            self.drop_first(1);
        }
    }

    pub(super) fn len(&self) -> usize {
        self.items.len()
    }

    pub(super) fn size_bytes(&self) -> usize {
        self.items.len() * size_of::<HashedItem>()
            + self.contents.as_ref().map_or(0, |it| it.size_bytes())
    }

    pub(super) fn check_invariants(&self) {
        let ends = self.items.front().into_iter().chain(self.items.back());
        let are_inside = ends
            .map(|it| it.index)
            .all(|it| self.span.after < it && it <= self.span.last);
        assert!(are_inside, "a digest does not cover the span that it names");
    }

    /// Records that this replica lacks the items up to an index, for example because it has
    /// restored a snapshot.
    pub(super) fn skip(&mut self, last: u64) {
        if last > self.span.last {
            self.drop_first(self.items.len());
            self.span = Span::empty_at(last);
        }
    }

    /// Drops the oldest `count` items, and moves the start of the span after them.
    fn drop_first(&mut self, count: usize) {
        let Some(last) = count.checked_sub(1).map(|at| &self.items[at]) else {
            return;
        };
        self.span.after = last.index;
        self.base = last.sum;
        self.items.drain(..count);
        self.contents.iter_mut().for_each(|it| it.drop_first(count));
    }

    /// Returns the index after which a peer still needs the items.
    fn needed_after(&self, by: NodeId) -> u64 {
        let peer = self.peers.get(&by);
        peer.map_or(0, |it| it.acknowledged.min(it.comparison.done))
    }

    /// Returns whether items wait for their comparison with a peer, or have shown a difference.
    pub(super) fn is_open(&self, with: NodeId) -> bool {
        let is_needed = |it: &HashedItem| it.index > self.needed_after(with);
        self.items.back().is_some_and(is_needed) || self.comparison(with).differs.is_some()
    }

    /// Forgets former members, and the items that are old or that no member needs.
    pub(super) fn trim(&mut self, others: &[NodeId], tick: Tick) {
        self.peers.retain(|id, _| others.contains(id));
        let needed = others.iter().map(|&id| self.needed_after(id));
        let mut after = needed.min().unwrap_or(u64::MAX);
        let &(_, max_age_ticks) = self.limits;
        while let Some(&(arrived, last)) = self.arrivals.front() {
            if last > after && tick - arrived <= max_age_ticks {
                break;
            }
            after = after.max(last);
            self.arrivals.pop_front();
        }
        self.drop_up_to(after);
    }

    /// Drops the items up to and including a log index. Frees all buffers if no item remains.
    fn drop_up_to(&mut self, index: u64) {
        self.drop_first(self.position(index));
        if self.items.is_empty() {
            (self.items, self.contents, self.arrivals) = Default::default();
        }
    }

    /// Returns the sum of the hashes before the item at this position.
    fn sum_of(&self, count: usize) -> Hashes {
        let previous = count.checked_sub(1);
        previous.map_or(self.base, |at| self.items[at].sum)
    }

    /// Returns the content of the item at this position. If the stream keeps no contents, returns
    /// the 8 bytes of the item's first hash instead.
    fn content(&self, at: usize) -> Bytes {
        let content = self.contents.as_ref().and_then(|it| it.get(at));
        content.unwrap_or_else(|| Bytes::copy_from_slice(&self.hashes(at)[0].to_le_bytes()))
    }

    /// Returns the hashes of the item at this position, as the difference of two prefix sums.
    fn hashes(&self, at: usize) -> Hashes {
        difference(self.sum_of(at + 1), self.sum_of(at))
    }

    /// Returns the number of items up to an index.
    fn position(&self, index: u64) -> usize {
        self.items.partition_point(|it| it.index <= index)
    }

    /// Returns the digests of the items in a span.
    fn offer_of(&self, span: Span) -> SpanDigest {
        let sum = |index| self.sum_of(self.position(index));
        let [digest, second] = difference(sum(span.last), sum(span.after));
        SpanDigest {
            span,
            digest,
            second,
        }
    }

    /// Returns how far this replica has compared its items with those of a peer, and the first
    /// difference.
    pub(super) fn comparison(&self, of: NodeId) -> ComparisonState {
        self.peers
            .get(&of)
            .map(|it| it.comparison)
            .unwrap_or_default()
    }

    /// Returns the digests of the kept items that a peer has not compared yet.
    pub(super) fn offer(&self, to: NodeId) -> SpanDigest {
        let acknowledged = self.peers.get(&to).map_or(0, |it| it.acknowledged);
        let span = Span {
            after: acknowledged.clamp(self.span.after, self.span.last),
            ..self.span
        };
        self.offer_of(span)
    }

    /// Returns the digest of all kept items, or `None` if there are none. The span begins directly
    /// before the first item, so replicas that keep the same items get the same result.
    pub(super) fn offer_of_all(&self) -> Option<SpanDigest> {
        let span = Span {
            after: self.items.front()?.index - 1,
            last: self.items.back()?.index,
        };
        Some(self.offer_of(span))
    }

    /// Returns the log index up to which items were added or skipped.
    pub(super) const fn end(&self) -> u64 {
        self.span.last
    }

    /// Drops the items up to an index, because all members have the same ones.
    pub(super) fn settle(&mut self, last: u64) {
        self.agreed = self.agreed.max(last);
        self.drop_up_to(last);
    }

    /// Forgets the comparisons with a replica that was started again.
    pub(super) fn forget(&mut self, peer: NodeId) {
        self.peers.remove(&peer);
    }

    /// Returns whether this replica keeps no items, and knows no difference.
    pub(super) fn is_done(&self) -> bool {
        let is_done = |it: &PeerComparison| it.comparison.differs.is_none() && it.fetch.is_none();
        self.items.is_empty() && self.peers.values().all(is_done)
    }

    /// Drops the comparisons with all peers. Keeps only the index up to which all of them were
    /// compared.
    pub(super) fn forget_all(&mut self) {
        let compared = self.peers.values().map(|it| it.comparison.compared).min();
        self.agreed = self.agreed.max(compared.unwrap_or(0));
        self.peers = LiteMap::new();
    }

    /// Stores the digest from the report of a peer, which `advance` compares later. The peer is
    /// done with the items of this replica up to the index `acknowledged`.
    pub(super) fn offered(&mut self, from: NodeId, offer: SpanDigest, acknowledged: u64) {
        let peer = grow_map(&mut self.peers, from).entry(from).or_default();
        peer.acknowledged = acknowledged;
        if offer.span.after == offer.span.last && offer.span.last > peer.comparison.done {
            // The peer lacks these items, and this replica may never have one with this index.
            peer.comparison.done = offer.span.last;
            peer.offer = None;
            peer.fetch = None;
        } else if peer.fetch.is_none() {
            // A replica that is behind would never reach the end of the latest offer.
            peer.offer.get_or_insert(offer);
        }
    }

    /// Compares the waiting digest of a peer with the own one, as soon as this replica has reached
    /// the end of its span. If they differ, returns a request for the items of the peer. Returns
    /// the request again every `FETCH_RETRY_TICKS` until it is answered.
    pub(super) fn advance(&mut self, with: NodeId, tick: Tick) -> Option<ItemRequest> {
        let Span {
            after: start,
            last: end,
        } = self.span;
        let peer = self.peers.get_mut(&with)?;
        let offer = peer.offer.take_if(|it| it.span.last <= end);
        let agrees = offer.is_some_and(|it| it == self.offer_of(it.span));
        planted!(ServiceDigestIgnored => let agrees = true);
        // `offer_of` has borrowed all of `self`, so the peer is looked up again.
        let peer = self.peers.get_mut(&with)?;
        if let Some(Span { after, last }) = offer.map(|it| it.span) {
            let comparison = &mut peer.comparison;
            comparison.done = comparison.done.max(after).max(start);
            if comparison.differs.is_some() {
                comparison.done = comparison.done.max(last);
            } else if last <= comparison.done || after < start {
                // The next offer begins later.
            } else if agrees {
                comparison.done = last;
                comparison.compared = last;
            } else {
                peer.fetch = Some(Box::new(ItemFetch {
                    last,
                    chunks: Vec::new(),
                    asks_at: Some(tick),
                }));
            }
        }
        let asks_at = peer.fetch.as_mut()?.asks_at.as_mut();
        let asks_at = asks_at.filter(|it| **it <= tick)?;
        *asks_at = tick + FETCH_RETRY_TICKS;
        peer.request()
    }

    /// Returns the first items that a request asks for, with about `max_bytes` bytes. A first item
    /// that is too large is sent in chunks. The response has no items if this replica lacks a part
    /// of the span.
    pub(super) fn respond(&self, request: ItemRequest, max_bytes: usize) -> ItemResponse {
        let Span { after, last } = request.span;
        let mut response = ItemResponse {
            request,
            last: Some(last),
            items: Vec::new(),
            second_hashes: Vec::new(),
        };
        if after < self.span.after || last > self.span.last || last < after {
            // The items are gone.
            if after < self.span.after {
                response.last = Some(last.min(self.span.after));
            }
            return response;
        }
        let mut room = max_bytes;
        // Only the first item can have arrived in part.
        let mut skipped = request.offset as usize;
        for at in self.position(after)..self.position(last) {
            let item = &self.items[at];
            let content = self.content(at);
            let bytes = content.slice(std::mem::take(&mut skipped).min(content.len())..);
            if bytes.len() > room || room == 0 {
                response.last = response.items.last().map(|&(index, _)| index);
                if response.last.is_none() {
                    response.items.push((item.index, bytes.slice(..room)));
                }
                break;
            }
            // Each item counts 16 further bytes for its index and its framing.
            room = room.saturating_sub(bytes.len() + 16);
            response.items.push((item.index, bytes));
            if self.contents.is_none() {
                response.second_hashes.push(self.hashes(at)[1]);
            }
        }
        response
    }

    /// Compares the items in the response of a peer with the own ones. Collects the chunks of a
    /// large item, and ignores an outdated response. Returns the items whose bytes differ. The
    /// caller has to decode them, and then call `checked`.
    pub(super) fn receive_response(
        &mut self,
        from: NodeId,
        mut response: ItemResponse,
        tick: Tick,
    ) -> Option<DifferingItems> {
        let peer = self.peers.get_mut(&from);
        let peer = peer.filter(|it| it.request() == Some(response.request))?;
        let fetch = peer.fetch.as_mut()?;
        let mut chunks = std::mem::take(&mut fetch.chunks);
        let is_chunked = response.last.is_none() || !chunks.is_empty();
        if is_chunked && !response.items.is_empty() {
            let (_, first) = &mut response.items[0];
            chunks.extend_from_slice(first);
            if response.last.is_none() {
                fetch.chunks = chunks;
                fetch.asks_at = Some(tick);
                return None;
            }
            *first = chunks.into();
        }
        fetch.asks_at = None;
        let last = response.last.unwrap_or(fetch.last);
        let mut second_hashes = response.second_hashes.into_iter();
        let with_own = |(index, other)| {
            let second = second_hashes.next();
            let at = self.position(index).checked_sub(1)?;
            let [own, other] = match second {
                Some(second) => {
                    [self.hashes(at)[1], second].map(|it| Bytes::copy_from_slice(&it.to_le_bytes()))
                }
                None => [self.content(at), other],
            };
            (self.items[at].index == index).then_some(ItemPair { index, own, other })
        };
        let mut pairs = Vec::from_iter(response.items.into_iter().filter_map(with_own));
        let is_compared = !pairs.is_empty();
        pairs.retain(|pair| pair.own != pair.other);
        if pairs.is_empty() {
            self.conclude(from, last, is_compared, tick);
            return None;
        }
        Some(DifferingItems { last, pairs })
    }

    /// Records the result of the job that has decoded the differing items of a peer, up to the
    /// index `last`. `difference` is the first index at which the values differ, or `None` if none
    /// differ. `is_compared` is false if an item could not be compared. Ignores a result for which
    /// the stream no longer waits.
    pub(super) fn checked(
        &mut self,
        with: NodeId,
        last: u64,
        (difference, is_compared): (Option<u64>, bool),
        tick: Tick,
    ) {
        let is_checked =
            |it: &&mut PeerComparison| it.fetch.as_ref().is_some_and(|it| it.asks_at.is_none());
        if let Some(PeerComparison { comparison, .. }) =
            self.peers.get_mut(&with).filter(is_checked)
        {
            // A peer that was started again repeats earlier items.
            let agreed = Some(self.agreed).filter(|&it| Some(it) < difference);
            let after = comparison.compared.max(agreed.unwrap_or(0));
            comparison.differs = difference.map(|last| Span { after, last });
            self.conclude(with, last, is_compared, tick);
        }
    }

    /// Marks the items up to `last` as done for a peer, and as compared if `is_compared`. Stops
    /// requesting items after a difference or at the end of the span. Otherwise the next request is
    /// due at once.
    fn conclude(&mut self, with: NodeId, last: u64, is_compared: bool, tick: Tick) {
        if let Some(peer) = self.peers.get_mut(&with) {
            let PeerComparison {
                comparison, fetch, ..
            } = peer;
            comparison.done = comparison.done.max(last);
            if is_compared {
                comparison.compared = last;
            }
            fetch.take_if(|it| it.last <= last || comparison.differs.is_some());
            if let Some(fetch) = fetch {
                fetch.asks_at = Some(tick);
            }
        }
    }
}

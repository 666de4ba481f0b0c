//! What the replicas of one group tell each other outside of the log, and what follows from it.
//!
//! A replica sends its [`DigestReport`] to the others: the version of its program, and how far it
//! has compared. It falls silent when it has compared everything, and needs no reports of others.
//!
//! * `timestamps` gives the commands of a leader their time, from the `clocks` of the hosts.
//!   `versions` decides when the version of the group rises.
//! * `stream` compares results and states with each peer. `settling` is a shorter way for equal
//!   results. `verdicts` marks a replica as diverged if it differs from a majority that agrees.
//! * `checksums` takes the place of the states if a state machine chooses the data to compare.
//!
//! Replicas do not compare results that they have skipped with a snapshot, or that a peer has
//! already dropped. Only a comparison of the states covers these.

mod checkpoints;
mod checksums;
mod clocks;
mod decoding;
mod settling;
mod stream;
#[cfg(test)]
mod tests;
mod timestamps;
mod verdicts;
mod versions;

use almadia::{Membership, NodeId};
use bytes::Bytes;
use litemap::LiteMap;
use serde::{Deserialize, Serialize};

pub(crate) use self::checksums::Checksum;
use self::checksums::ChecksumRuns;
pub(crate) use self::clocks::{ClockSample, Clocks};
pub(crate) use self::decoding::CheckResult;
use self::decoding::{CheckSubject, DecodedCheck};
use self::settling::Settling;
use self::stream::{ComparisonState, ItemRequest, ItemResponse, ItemStream, Span, SpanDigest};
pub(crate) use self::timestamps::InternalCommand;
pub(crate) use self::versions::{KindVersion, LeaderProgress};
use super::own_types::decode_own;
use super::value::Value;
use crate::clock::Tick;
use crate::machine::{CheckKind, Items, Losses, ServiceHooks, ServiceSchedule};
use crate::membership::{HostId, ReplicaId};
use crate::settings::{Divergence, Settings};
use crate::situations::situation;
use crate::small::{SMALL_BYTES, grow_map};
use crate::transport::report_undecodable;
use crate::tuning::{
    BUSY_REPORT_TICKS, ELECTION_TICKS, FRESH_REPORT_TICKS, IDLE_REPORT_TICKS, RESULT_LIMITS,
    STATE_LIMITS, UNANSWERED_TICKS,
};

const MAX_UNANSWERED: u8 = UNANSWERED_TICKS.len() as u8 - 1;
/// Arrays of two digests, comparisons or streams have one element for each of these, in this order.
const KINDS: [CheckKind; 2] = [CheckKind::Results, CheckKind::States];

/// The content of a [`Frame::Note`](crate::transport::wire::Frame::Note), as MessagePack. A host
/// ignores a note that it does not know.
#[derive(Debug, Serialize, Deserialize)]
enum Note {
    #[serde(rename = "Standing")]
    Report(Box<DigestReport>),
    #[serde(rename = "Question")]
    Request(CheckKind, ItemRequest),
    /// The number is the start of the sender.
    #[serde(rename = "Answer")]
    Response(CheckKind, u32, ItemResponse),
    /// All results that a sleeping follower keeps.
    Digest(SpanDigest),
    /// All members have the same results up to this index. The flag asks for a long pause before
    /// the next digest.
    Settled(u64, bool),
    /// What the sender has read for the comparison at this index.
    Checksum(u64, Result<u32, String>),
}

#[derive(Debug, Serialize, Deserialize)]
struct DigestReport {
    /// A counter that rises each time the replica is started or opened again.
    start: u32,
    /// The milliseconds since 1970.
    clock: u64,
    version: u32,
    is_paused: bool,
    /// Whether the sender waits for a report of the receiver.
    asks: bool,
    offers: [SpanDigest; 2],
    /// The comparisons of the sender with each other replica. A placed sender also lists itself.
    #[serde(rename = "verdicts")]
    comparisons: LiteMap<ReplicaId, [ComparisonState; 2]>,
}

impl DigestReport {
    /// Returns whether this report names another replica on the host of `replica`, but not
    /// `replica` itself. Such a report must be ignored. A frame names only hosts, and a replica
    /// that a recovery has replaced can still run there, with another history.
    fn names_other_replica_than(&self, replica: NodeId) -> bool {
        let replica = ReplicaId::of(replica);
        let is_on_same_host = |other: &ReplicaId| other.host() == replica.host();
        !self.comparisons.contains_key(&replica) && self.comparisons.keys().any(is_on_same_host)
    }
}

/// What follows the [`Note`] with a report of a service.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct UpgradeInfo {
    /// The highest version to which the group may rise.
    allows: u32,
    /// Whether the state of the sender lacks fields that another version has written, and that the
    /// group may still need.
    is_incomplete: bool,
    /// The version of the last program that has dropped unknown fields from the state of the
    /// sender, or 0.
    dropped_by: u32,
}

/// Returns the upgrade information and the second hashes that follow a note. Either one is empty if
/// the sender has omitted it, or if it cannot be decoded.
fn after_note(note: &[u8]) -> (Option<UpgradeInfo>, Vec<u64>) {
    let Some((upgrade, second_hashes)) =
        Value::split(note).and_then(|(_, rest)| Value::split(rest))
    else {
        return (None, Vec::new());
    };
    (
        decode_own(upgrade.bytes).unwrap_or_default(),
        decode_own(second_hashes).unwrap_or_default(),
    )
}

/// What a replica keeps of the last [`DigestReport`] of another one.
struct PeerReport {
    start: u32,
    version: u32,
    is_paused: bool,
    asks: bool,
    allows: u32,
    is_incomplete: bool,
    dropped_by: u32,
    /// The comparisons of the peer with this replica.
    comparisons: [ComparisonState; 2],
    /// The index of the last state that the peer has offered.
    last_state: u64,
    /// The indexes up to which the peer agrees with each third replica. Zero after a difference.
    agreed: Box<[(ReplicaId, [u64; 2])]>,
    tick: Tick,
}

impl PeerReport {
    /// Keeps the parts of a report that the replica `me` needs. `upgrade` is `None` if the sender
    /// runs no service.
    fn new(report: &DigestReport, upgrade: Option<UpgradeInfo>, me: NodeId, tick: Tick) -> Self {
        let thirds = report
            .comparisons
            .iter()
            .filter(|&(&id, _)| id != ReplicaId::of(me));
        let agreed = |it: ComparisonState| if it.differs.is_none() { it.compared } else { 0 };
        Self {
            start: report.start,
            version: report.version,
            is_paused: report.is_paused,
            asks: report.asks,
            allows: upgrade.map_or(report.version, |it| it.allows),
            is_incomplete: upgrade.is_some_and(|it| it.is_incomplete),
            dropped_by: upgrade.map_or(0, |it| it.dropped_by),
            comparisons: report
                .comparisons
                .get(&ReplicaId::of(me))
                .copied()
                .unwrap_or_default(),
            last_state: report.offers[CheckKind::States as usize].span.last,
            agreed: thirds.map(|(&id, it)| (id, it.map(agreed))).collect(),
            tick,
        }
    }
}

/// What the checks have to know about the own replica.
#[derive(Clone, Copy)]
pub(crate) struct LocalStatus {
    pub(crate) is_idle: bool,
    pub(crate) is_placed: bool,
    /// Whether it offers no further state, because it has paused, fails or hangs.
    pub(crate) is_paused: bool,
    /// Whether a call of `verify` waits.
    pub(crate) is_verifying: bool,
    /// False for the first group, whose reports spread the clocks right after a start.
    pub(crate) may_be_quiet: bool,
    /// Whether the program has applied all entries that the replica had when it was opened.
    pub(crate) has_read: bool,
}

/// The result of the comparison of the states with one replica.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum StateComparison {
    Same,
    Different,
    Unknown,
}

/// The time, the timer and the progress of an upgrade of a service. Other state machines need no
/// memory for it.
#[derive(Default)]
struct ServiceTracker {
    schedule: ServiceSchedule,
    overdue: Option<Box<timestamps::Overdue>>,
    checkpoint: Option<Box<checkpoints::CheckpointPlan>>,
    /// Only a placed group has this.
    kind: Option<KindVersion>,
    upgrade: Option<Box<versions::PendingUpgrade>>,
    /// The last tick at which a host may have run a newer program.
    newer_seen: Tick,
    /// The tick since which this leader has asked the other replicas about their programs.
    version_request: Option<Tick>,
    lacks_clocks: bool,
    are_timers_suspended: bool,
}

/// The consistency checks of one replica. For a service, also its timestamps and its version.
pub(crate) struct Checks {
    me: NodeId,
    start: u32,
    /// `None` for a state machine that is not a service.
    hooks: Option<Box<ServiceHooks>>,
    service: Option<Box<ServiceTracker>>,
    pub(crate) divergence: Divergence,
    /// Whether a difference between states counts like one between results. Only the user knows
    /// whether the equal states of another machine than a service have equal bytes.
    trusts_states: bool,
    pub(crate) held_version: u32,
    /// The last entry that the replica had when it was opened.
    pub(crate) opened_with: u64,
    max_note_bytes: usize,
    peers: LiteMap<NodeId, PeerReport>,
    streams: [ItemStream; 2],
    settling: Settling,
    /// Exists while a call of `verify` waits, or checksums are computed, missing or different.
    checksums: Option<Box<ChecksumRuns>>,
    /// The tick of the last reports.
    sent: Option<Tick>,
    /// The number of ticks from the last reports to the next ones.
    period: u64,
    /// The number of reports since the last note or item.
    unanswered: u8,
    /// The tick since which this replica has asked all others for their reports.
    asks_since: Option<Tick>,
    /// The notes that have to be sent.
    pub(crate) outbox: Vec<(NodeId, Bytes)>,
}

impl Checks {
    /// Creates the checks of one replica. Returns `None` if the state machine is not a service and
    /// divergence is ignored, because the replicas then exchange no reports. `start` distinguishes
    /// this run of the replica from earlier ones. `hooks` is `None` unless the state machine is a
    /// service. The comparison begins after the index `applied`.
    pub(crate) fn new(
        (me, start): (NodeId, u32),
        hooks: Option<ServiceHooks>,
        (settings, divergence): (&Settings, Option<Divergence>),
        applied: u64,
    ) -> Option<Self> {
        let trusts_states = hooks.is_some() || divergence.is_some();
        let divergence = divergence.unwrap_or(Divergence::Stop);
        (hooks.is_some() || divergence != Divergence::Ignore).then(|| Self {
            me,
            start,
            hooks: hooks.map(Box::new),
            service: None,
            divergence,
            trusts_states,
            held_version: settings.held_version,
            opened_with: 0,
            max_note_bytes: settings.max_message_bytes() as usize,
            peers: LiteMap::new(),
            streams: [&RESULT_LIMITS, &STATE_LIMITS].map(|limits| ItemStream::new(applied, limits)),
            settling: Settling::default(),
            checksums: None,
            sent: None,
            period: BUSY_REPORT_TICKS,
            unanswered: 0,
            asks_since: None,
            outbox: Vec::new(),
        })
    }

    pub(crate) const fn is_service(&self) -> bool {
        self.hooks.is_some()
    }

    /// Returns whether a command of a service has an idempotency key.
    pub(crate) fn has_key(&self, command: &[u8]) -> bool {
        self.hooks.as_ref().is_some_and(|it| (it.has_key)(command))
    }

    /// Returns the record of the fields that this program has ignored or dropped in the data of
    /// other versions. Only a service has one.
    pub(crate) fn losses(&self) -> Option<&Losses> {
        Some(&self.hooks.as_ref()?.losses)
    }

    /// Returns whether neither this replica nor a peer with a recent report lacks fields of another
    /// version that the group may still need.
    pub(crate) fn are_complete(&self, tick: Tick) -> bool {
        let mut peers = self.peers.keys().filter_map(|&id| self.fresh(id, tick));
        peers.all(|it| !it.is_incomplete)
            && self.losses().is_none_or(|it| !it.summary().is_incomplete())
    }

    /// Returns the data about upgrades that follows each report of a service, or `None` for another
    /// state machine. It contains the highest version that this replica allows, and which losses of
    /// fields its state has had.
    fn upgrade_info(&self, own: LocalStatus) -> Option<UpgradeInfo> {
        let summary = self.losses()?.summary();
        Some(UpgradeInfo {
            allows: self.allows(own.has_read),
            is_incomplete: summary.is_incomplete(),
            dropped_by: summary.dropped_by_snapshot(),
        })
    }

    /// Asserts that the kept items of each stream lie within the range of indexes that it offers.
    pub(crate) fn check_invariants(&self) {
        self.streams.iter().for_each(ItemStream::check_invariants);
    }

    /// Returns the version of this host's program, or 0 unless the state machine is a service.
    fn version(&self) -> u32 {
        self.hooks.as_ref().map_or(0, |it| it.version)
    }

    /// Returns the last report of a peer, unless it is older than `FRESH_REPORT_TICKS`.
    fn fresh(&self, id: NodeId, tick: Tick) -> Option<&PeerReport> {
        let peer = self.peers.get(&id)?;
        (tick - peer.tick <= FRESH_REPORT_TICKS).then_some(peer)
    }

    fn send(&mut self, to: NodeId, note: &Note) {
        self.send_with(to, note, None, &[]);
    }

    /// Queues a note for a peer. `upgrade` and the second hashes in `second_hashes` come after the
    /// note.
    fn send_with(
        &mut self,
        to: NodeId,
        note: &Note,
        upgrade: Option<UpgradeInfo>,
        second_hashes: &[u64],
    ) {
        let mut bytes = Vec::with_capacity(SMALL_BYTES);
        rmp_serde::encode::write(&mut bytes, note).expect("it contains only numbers and bytes");
        let has_second_hashes = !second_hashes.is_empty();
        if upgrade.is_some() || has_second_hashes {
            rmp_serde::encode::write(&mut bytes, &upgrade).expect("it contains only numbers");
        }
        if has_second_hashes {
            rmp_serde::encode::write(&mut bytes, second_hashes).expect("it contains only numbers");
        }
        self.outbox.push((to, bytes.into()));
    }

    /// Adds the results or the states up to the index `last` to the comparison. `items` is `None`
    /// if this replica lacks them.
    pub(crate) fn add(&mut self, kind: CheckKind, items: Option<Items>, last: u64, tick: Tick) {
        self.reset_backoff();
        let stream = &mut self.streams[kind as usize];
        match items {
            Some(items) => {
                stream.extend(items, last, tick);
                if matches!(kind, CheckKind::States) {
                    // States are rare, and a caller may wait for their comparison.
                    (self.sent, self.settling.until) = (None, Tick::START);
                }
            }
            None => stream.skip(last),
        }
        // A busy leader can have asked this replica to delay its next digest. That pause ends if
        // the results need too much memory.
        self.limit_pause(tick);
    }

    /// Resets the backoff of the reports, which grows while other replicas do not answer.
    pub(crate) fn reset_backoff(&mut self) {
        self.unanswered = 0;
        self.period = self.period.min(IDLE_REPORT_TICKS);
    }

    /// Shortens the backoff for one report, because the host of a peer has come back. Only one
    /// report is sent early, because that host probably still opens its groups. Returns true if the
    /// caller has to wake the group for this report, and false if a report is due soon anyway.
    /// `is_checking` is the last result of [`Self::tick`].
    pub(crate) const fn ask_once(&mut self, is_checking: bool) -> bool {
        let asks = !is_checking || self.unanswered == MAX_UNANSWERED;
        if asks {
            // The report is sent without a backoff, but the backoff applies again right after it.
            self.unanswered = 1;
        }
        asks
    }

    /// Returns whether this replica needs regular reports from all other replicas. It needs them
    /// while a call of `verify` waits. A service also needs them in three cases: `may_be_quiet` is
    /// false, it lacks the clocks for a timestamp, or it has to watch the versions of the other
    /// programs.
    fn asks_all(&self, own: LocalStatus) -> bool {
        own.is_verifying
            || self.is_service()
                && (!own.may_be_quiet || self.lacks_clocks() || self.follows_programs())
    }

    /// Returns whether everything is compared, and nothing differs.
    fn is_done(&self) -> bool {
        self.streams.iter().all(ItemStream::is_done)
    }

    /// Returns whether all items are compared without a difference, and no peer has asked for a
    /// report.
    pub(crate) fn has_nothing_to_report(&self) -> bool {
        self.is_done() && !self.peers.values().any(|it| it.asks)
    }

    /// Sends the reports that are due. Returns false if there is nothing to do before the next
    /// item, note or call of `verify`, or before a lost host comes back. `clock` is the wall clock
    /// in milliseconds since 1970. `is_lost` returns whether the host of a replica is absent.
    pub(crate) fn tick(
        &mut self,
        members: &Membership,
        (clock, tick): (u64, Tick),
        own: LocalStatus,
        is_lost: &dyn Fn(NodeId) -> bool,
    ) -> bool {
        // A waiting `verify` does not wait for the checksums of absent hosts.
        self.note_lost(members, is_lost);
        let asks_all = self.asks_all(own);
        let version_request = self.running_version_request(tick);
        self.asks_since = asks_all.then(|| self.asks_since.unwrap_or(tick));
        if asks_all || version_request.is_some() {
            // Neither the backoff nor the short comparison of `settling` may delay these reports.
            self.unanswered = 0;
            self.settling.until = Tick::START;
        } else if self.has_nothing_to_report() {
            return false;
        }
        let usual = if own.is_idle {
            IDLE_REPORT_TICKS
        } else {
            BUSY_REPORT_TICKS
        };
        let period = |unanswered| usual.max(UNANSWERED_TICKS[usize::from(unanswered)]);
        self.period = period(self.unanswered);
        // Writes wait for the first reports, and these are lost if another host opens the group
        // later.
        let is_new = self.is_service() && asks_all && tick.since_start() < ELECTION_TICKS;
        if tick < self.due() && !is_new {
            return true;
        }
        self.sent = Some(tick);
        self.unanswered = (self.unanswered + 1).min(MAX_UNANSWERED);
        self.period = period(self.unanswered);
        let mut others = members.members();
        others.retain(|&id| id != self.me);
        self.peers
            .retain(|id, it| others.contains(id) || tick - it.tick <= FRESH_REPORT_TICKS);
        // The waiting digests are compared first, because `trim` can drop their items.
        for &id in &others {
            self.advance(id, tick);
        }
        for stream in &mut self.streams {
            stream.trim(&others, tick);
        }
        if self.is_service() {
            self.note_newer_programs(&others, tick);
        }
        self.send_reports(&others, (clock, tick), own, is_lost)
    }

    /// Sends a report to each of the `others` that has asked for one, or whose report this replica
    /// needs. Returns whether this replica now waits for any report.
    fn send_reports(
        &mut self,
        others: &[NodeId],
        (clock, tick): (u64, Tick),
        own: LocalStatus,
        is_lost: &dyn Fn(NodeId) -> bool,
    ) -> bool {
        let asks_all = self.asks_since.is_some();
        let version_request = self.running_version_request(tick);
        let comparisons = |&id: &NodeId| {
            (
                ReplicaId::of(id),
                self.streams.each_ref().map(|it| it.comparison(id)),
            )
        };
        let own_id = own.is_placed.then_some(&self.me);
        let comparisons: LiteMap<_, _> = others.iter().chain(own_id).map(comparisons).collect();
        let upgrade = self.upgrade_info(own);
        let mut has_asked = asks_all || version_request.is_some();
        for &to in others {
            let is_awaited = version_request.is_some_and(|since| !self.has_heard(to, since));
            let asks = asks_all || is_awaited || self.is_open(to) && !is_lost(to);
            let peer = self.peers.get_mut(&to);
            let is_asked = peer.is_some_and(|it| std::mem::take(&mut it.asks));
            if !asks && !is_asked {
                continue;
            }
            has_asked |= asks;
            let report = DigestReport {
                start: self.start,
                clock,
                version: self.version(),
                is_paused: own.is_paused,
                asks,
                offers: self.streams.each_ref().map(|it| it.offer(to)),
                comparisons: comparisons.clone(),
            };
            let second_hashes = report.offers.map(|it| it.second);
            self.send_with(to, &Note::Report(Box::new(report)), upgrade, &second_hashes);
        }
        has_asked
    }

    /// Returns whether items wait for their comparison with a replica, or have shown a difference.
    pub(crate) fn is_open(&self, with: NodeId) -> bool {
        self.streams.iter().any(|it| it.is_open(with))
    }

    /// Returns the tick of the next reports. The short comparison of `settling` can postpone them.
    fn due(&self) -> Tick {
        let due = self.sent.map_or(Tick::START, |it| it + self.period);
        due.max(self.settling.until)
    }

    /// Returns the number of ticks until the next reports.
    pub(crate) fn until_due(&self, tick: Tick) -> u64 {
        self.due().saturating_since(tick).max(1)
    }

    /// Forgets the other replicas if everything is compared with them. Their next reports contain
    /// all that is needed.
    pub(crate) fn forget_if_done(&mut self) {
        if self.is_done() {
            self.peers = LiteMap::new();
            self.streams.iter_mut().for_each(ItemStream::forget_all);
            // A request for the versions of the peers relies on the reports that were just dropped.
            self.end_version_request();
        }
    }

    /// Compares the waiting digests of a peer with the own ones, and requests its items where they
    /// differ.
    fn advance(&mut self, with: NodeId, tick: Tick) {
        for kind in KINDS {
            if let Some(request) = self.streams[kind as usize].advance(with, tick) {
                self.send(with, &Note::Request(kind, request));
            }
        }
    }

    /// Handles a note from another replica. Returns a check if items have different bytes: run it
    /// in a job, and pass its result to `checked`. Passes the clock of the sender to `note_clock`,
    /// if the note contains it. `is_busy` is true if this host wakes many groups.
    pub(crate) fn receive(
        &mut self,
        (from, note): (NodeId, &[u8]),
        (members, is_placed): (&Membership, bool),
        (tick, is_busy): (Tick, bool),
        note_clock: impl FnOnce(u64),
    ) -> Option<DecodedCheck> {
        let mut check = None;
        let decoded = decode_own(note)
            .inspect_err(|_| report_undecodable("note", Some(HostId::of_member(from))));
        let (upgrade, second_hashes) = after_note(note);
        match decoded.ok()? {
            Note::Report(report) => {
                note_clock(report.clock);
                // In other groups, the whole id names the host, so equal low bits mean nothing.
                let is_foreign = is_placed
                    && (report.names_other_replica_than(from)
                        || report.names_other_replica_than(self.me));
                let is_foreign = situation("a standing concerns another replica", is_foreign);
                planted!(ServiceOtherReplica => let is_foreign = false);
                if is_foreign {
                    return None;
                }
                self.receive_report(from, &report, upgrade, &second_hashes, tick);
            }
            Note::Digest(mut offer) => {
                offer.second = second_hashes.first().copied().unwrap_or(0);
                self.receive_digest(from, offer, members, (tick, is_busy));
            }
            Note::Settled(last, pauses) => self.settle(last, pauses, tick),
            Note::Checksum(index, crc) => {
                let second = second_hashes.first().copied().unwrap_or(0);
                self.add_checksum(from, index, crc.map(|crc| (crc, second)));
            }
            Note::Request(kind, request) => {
                let response = self.streams[kind as usize].respond(request, self.max_note_bytes);
                let second_hashes = response.second_hashes.clone();
                self.send_with(
                    from,
                    &Note::Response(kind, self.start, response),
                    None,
                    &second_hashes,
                );
            }
            Note::Response(kind, start, mut response) => {
                response.second_hashes = second_hashes;

                // After another start, a replica can have another version, and other bytes for the
                // same item.
                let peer = self.peers.get(&from).filter(|it| it.start == start)?;
                let version = peer.version;
                let differing = self.streams[kind as usize].receive_response(from, response, tick);
                check = differing.map(|differing| DecodedCheck {
                    subject: CheckSubject {
                        peer: from,
                        start,
                        kind,
                    },
                    differing,
                    is_same: self.hooks.as_ref().map(|it| it.is_same.clone()),
                    is_other_version: version != self.version(),
                });
            }
        }
        self.advance(from, tick);
        check
    }

    /// Stores the report of a peer, and passes its digests to the streams.
    fn receive_report(
        &mut self,
        from: NodeId,
        report: &DigestReport,
        upgrade: Option<UpgradeInfo>,
        second_hashes: &[u64],
        tick: Tick,
    ) {
        // The peer has begun regular reports, so this replica stops waiting for the short
        // comparison.
        self.settling.until = Tick::START;
        let has_restarted = self.start_of(from) != Some(report.start);
        let peer = PeerReport::new(report, upgrade, self.me, tick);
        for (at, stream) in self.streams.iter_mut().enumerate() {
            if has_restarted {
                stream.forget(from);
            }
            let mut offer = report.offers[at];
            offer.second = second_hashes.get(at).copied().unwrap_or(0);
            stream.offered(from, offer, peer.comparisons[at].done);
        }
        grow_map(&mut self.peers, from).insert(from, peer);
    }

    /// Returns the number of the start of a peer, from its last report. A new number shows that it
    /// has restarted.
    fn start_of(&self, peer: NodeId) -> Option<u32> {
        self.peers.get(&peer).map(|it| it.start)
    }

    /// Records the result of a `DecodedCheck`, and continues the comparison. Ignores the result if
    /// the peer has restarted meanwhile.
    pub(crate) fn checked(&mut self, result: CheckResult, tick: Tick) {
        let subject = result.subject;
        if self.start_of(subject.peer) == Some(subject.start) {
            let stream = &mut self.streams[subject.kind as usize];
            stream.checked(
                subject.peer,
                result.last,
                (result.difference, result.is_compared),
                tick,
            );
            self.advance(subject.peer, tick);
        }
    }
}

#[cfg(test)]
#[test]
fn the_released_bytes_stay() {
    use crate::testing::samples;
    samples::pin_msgpack::<Note>("note");
    samples::pin_msgpack::<UpgradeInfo>("supplement");
}

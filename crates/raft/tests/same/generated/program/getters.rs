//! Reads all public getters of a node after each call.

use super::super::raft::prelude::*;
use super::super::raft::{Error, GetEntriesContext, LightReady, SoftState};
use super::{Disk, Program, is_change};
use crate::generated::shown::Shown;

/// The result of a call.
pub(super) trait Returned {
    fn show(&self, _: &mut Shown) {}
}

impl Returned for () {}

impl Returned for bool {
    fn show(&self, shown: &mut Shown) {
        shown.result = (*self).into();
    }
}

impl Returned for Result<(), Error> {
    fn show(&self, shown: &mut Shown) {
        shown.result = self.as_ref().map_or_else(error, |()| 0);
    }
}

impl Returned for Option<ConfState> {
    fn show(&self, shown: &mut Shown) {
        shown.result = self.as_ref().map_or(0, conf_state);
    }
}

impl Returned for Ready {
    fn show(&self, shown: &mut Shown) {
        shown.number = self.number();
        shown.ss = self.ss().map_or(0, soft_state);
        shown.hs = self.hs().map_or(0, hard_state);
        shown.must_sync = self.must_sync().into();
        shown.ready_entries = entries(self.entries());
        shown.ready_snapshot = snapshot(self.snapshot());
        shown.ready_read_states = reads(self.read_states());
        shown.committed_entries = entries(self.committed_entries());
        shown.messages = messages(self.messages());
        shown.persisted_messages = messages(self.persisted_messages());
    }
}

impl Returned for LightReady {
    fn show(&self, shown: &mut Shown) {
        shown.commit_index = self.commit_index().unwrap_or(0);
        shown.committed_entries = entries(self.committed_entries());
        shown.messages = messages(self.messages());
    }
}

/// Joins numbers so that a few small ones remain readable.
const fn join(mut numbers: &[u64]) -> u64 {
    let mut sum = 0_u64;
    while let [first, rest @ ..] = numbers {
        (sum, numbers) = (
            (sum % 9_999_999_999_999_937 * 1000).wrapping_add(*first),
            rest,
        );
    }
    sum
}

fn bits<'a>(ids: impl IntoIterator<Item = &'a u64>) -> u64 {
    ids.into_iter().fold(0, |set, id| set | 1 << id)
}

fn error(error: &Error) -> u64 {
    let text = error.to_string();
    text.bytes()
        .take(16)
        .fold(0, |sum, it| join(&[sum, it.into()]))
}

fn soft_state(state: &SoftState) -> u64 {
    join(&[1, state.leader_id, state.raft_state as u64])
}

fn hard_state(state: &HardState) -> u64 {
    join(&[state.term, state.vote, state.commit])
}

fn conf_state(it: &ConfState) -> u64 {
    let sets = [
        &it.voters,
        &it.voters_outgoing,
        &it.learners,
        &it.learners_next,
    ];
    sets.into_iter()
        .fold(it.auto_leave.into(), |sum, set| join(&[sum, bits(set)]))
}

fn snapshot(it: &Snapshot) -> u64 {
    let about = it.get_metadata();
    join(&[
        conf_state(about.get_conf_state()),
        it.data.len() as u64,
        about.term,
        about.index,
    ])
}

fn entries(list: &[Entry]) -> u64 {
    let mut sum = 0;
    for it in list {
        // The encoding of a change may differ.
        let content = match it.get_entry_type() {
            EntryType::EntryNormal => it.data.len() as u64,
            EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => 999,
        };
        sum = join(&[sum, content, it.term, it.index]);
    }
    sum
}

fn reads(list: &[ReadState]) -> u64 {
    list.iter().fold(0, |sum, it| {
        join(&[sum, it.request_ctx[0].into(), it.index])
    })
}

/// The order of the messages does not count.
fn messages(list: &[Message]) -> u64 {
    let one = |it: &Message| {
        join(&[
            it.get_msg_type() as u64,
            it.to,
            it.term,
            it.index,
            it.reject.into(),
        ])
    };
    list.iter().map(one).sum()
}

fn show_log(raft: &Raft<Disk>, shown: &mut Shown) {
    let (log, context) = (&raft.raft_log, || GetEntriesContext::empty(false));
    let (first, last) = (log.first_index(), log.last_index());
    let list = |it: Result<Vec<Entry>, Error>| it.map_or(u64::MAX, |it| entries(&it));
    shown.committed = log.committed;
    shown.persisted = log.persisted;
    shown.applied = join(&[log.applied() - log.applied, log.applied]);
    (shown.first_index, shown.last_index) = (first, last);
    // raft 0.7 panics in some getters if the storage has forgotten a term.
    if log.term(last).is_ok() {
        shown.last_term = log.last_term();
        shown.is_up_to_date = log.is_up_to_date(log.committed, raft.term).into();
    }
    if log.term(log.committed).is_ok() {
        shown.commit_info = join(&<[u64; 2]>::from(log.commit_info()));
    }
    shown.term_before_log = log.term(first - 1).unwrap_or(u64::MAX);
    for index in [first.saturating_sub(2), first, last.max(first), last + 1] {
        shown.log_term = join(&[shown.log_term, log.term(index).unwrap_or(999)]);
    }
    shown.match_term = log.match_term(log.persisted, raft.term).into();
    shown.entries = list(log.entries(log.committed + 1, 0, context()));
    shown.slice = list(log.slice(first - 1, first, None, context()));
    let all = log.all_entries();
    shown.all_entries = entries(&all);
    shown.unapplied_changes = all
        .iter()
        .filter(|it| it.index > log.applied && is_change(it))
        .count() as u64;
    shown.has_next_entries = log.has_next_entries().into();
    shown.has_next_entries_since = log.has_next_entries_since(0).into();
    shown.next_entries = entries(&log.next_entries(None).unwrap_or_default());
    shown.next_entries_since = entries(&log.next_entries_since(0, Some(0)).unwrap_or_default());
    let requests = log.store.requests.replace(2);
    shown.snapshot = log.snapshot(0, 0).map_or(0, |it| snapshot(&it));
    log.store.requests.set(requests);
}

fn show_members(raft: &mut Raft<Disk>, shown: &mut Shown) {
    let (index, is_grouped) = raft.mut_prs().maximal_committed_index();
    shown.maximal_committed_index = join(&[is_grouped.into(), index]);
    let (prs, conf) = (raft.prs(), raft.prs().conf());
    shown.voters = conf.voters().ids().iter().fold(0, |set, id| set | 1 << id);
    shown.learners = bits(conf.learners());
    shown.learners_next = bits(conf.learners_next());
    shown.auto_leave = (*conf.auto_leave()).into();
    shown.to_conf_state = conf_state(&conf.to_conf_state());
    shown.is_singleton = prs.is_singleton().into();
    shown.has_quorum = prs.has_quorum(&super::super::Ids::from_iter([1, 2])).into();
    let votes = prs
        .votes()
        .iter()
        .map(|(id, it)| 1 << (2 * id + u64::from(*it)))
        .sum();
    shown.votes = votes;
    let (granted, refused, result) = prs.tally_votes();
    shown.tally_votes = join(&[
        granted as u64,
        refused as u64,
        format!("{result:?}").len() as u64,
    ]);
    shown.members = bits(prs.iter().map(|it| it.0));
    for (id, it) in prs.iter() {
        let rank = (shown.members & ((1 << id) - 1)).count_ones();
        let byte = |value: u64| (value & 0xff).rotate_left(8 * rank);
        shown.matched |= byte(it.matched);
        shown.next_idx |= byte(it.next_idx);
        shown.progress_state |= byte(it.state as u64);
        shown.paused |= byte(it.paused.into());
        shown.is_paused |= byte(it.is_paused().into());
        shown.pending_snapshot |= byte(it.pending_snapshot);
        shown.recent_active |= byte(it.recent_active.into());
        shown.committed_index |= byte(it.committed_index);
    }
}

/// Returns the name of the call that steps this message.
pub(super) fn name_of(message: &Message, raft: &Raft<Disk>) -> &'static str {
    use MessageType::*;

    if (1..raft.term).contains(&message.term) {
        return "step an outdated message";
    }
    let kind = message.get_msg_type();
    if kind == MsgAppend && message.index < raft.raft_log.committed {
        return "step an append before the commit index";
    }
    if [MsgRequestVote, MsgRequestPreVote].contains(&kind) && message.from == raft.leader_id {
        return "step a request of the leader for a vote";
    }
    let names = [
        (MsgAppend, "step MsgAppend"),
        (MsgAppendResponse, "step MsgAppendResponse"),
        (MsgHeartbeat, "step MsgHeartbeat"),
        (MsgHeartbeatResponse, "step MsgHeartbeatResponse"),
        (MsgSnapshot, "step MsgSnapshot"),
        (MsgPropose, "step MsgPropose"),
        (MsgTimeoutNow, "step MsgTimeoutNow"),
        (MsgTransferLeader, "step MsgTransferLeader"),
        (MsgReadIndex, "step MsgReadIndex"),
        (MsgReadIndexResp, "step MsgReadIndexResp"),
        (MsgRequestVote, "step a request for a vote"),
        (MsgRequestPreVote, "step a request for a vote"),
    ];
    let found = names.iter().find(|it| it.0 == kind);
    found.map_or("step a vote", |it| it.1)
}

pub(super) fn show(node: &mut RawNode<Disk>) -> Shown {
    let (raft, status) = (&node.raft, node.status());
    let is_consistent = (status.id, &status.hs, &status.ss, status.applied)
        == (
            raft.id,
            &raft.hard_state(),
            &raft.soft_state(),
            raft.raft_log.applied,
        );
    let mut shown = Shown {
        has_ready: node.has_ready().into(),
        snap: node.snap().map_or(0, snapshot),
        status: join(&[is_consistent.into(), status.progress.is_some().into()]),
        id: raft.id,
        term: raft.term,
        vote: raft.vote,
        state: raft.state as u64,
        leader_id: raft.leader_id,
        lead_transferee: raft.lead_transferee.unwrap_or(0),
        pending_conf_index: raft.pending_conf_index,
        election_elapsed: raft.election_elapsed as u64,
        check_quorum: raft.check_quorum.into(),
        pre_vote: raft.pre_vote.into(),
        priority: raft.priority as u64,
        max_inflight: raft.max_inflight as u64,
        max_msg_size: raft.max_msg_size,
        read_states: reads(&raft.read_states),
        pending_request_snapshot: raft.pending_request_snapshot,
        msgs: messages(&raft.msgs),
        soft_state: soft_state(&raft.soft_state()),
        hard_state: hard_state(&raft.hard_state()),
        election_timeout: raft.election_timeout() as u64,
        heartbeat_timeout: raft.heartbeat_timeout() as u64,
        heartbeat_elapsed: raft.heartbeat_elapsed() as u64,
        randomized_election_timeout: raft.randomized_election_timeout() as u64,
        pass_election_timeout: raft.pass_election_timeout().into(),
        has_pending_conf: raft.has_pending_conf().into(),
        should_bcast_commit: raft.should_bcast_commit().into(),
        commit_to_current_term: raft.commit_to_current_term().into(),
        apply_to_current_term: raft.apply_to_current_term().into(),
        promotable: raft.promotable().into(),
        pending_read_count: raft.pending_read_count() as u64,
        ready_read_count: raft.ready_read_count() as u64,
        in_lease: raft.in_lease().into(),
        inflight_buffers_size: raft.inflight_buffers_size() as u64,
        uncommitted_size: raft.uncommitted_size() as u64,
        group_commit: join(&[raft.group_commit().into(), raft.prs().group_commit().into()]),
        ..Shown::default()
    };
    let is_grouped = node.raft.check_group_commit_consistent();
    shown.check_group_commit_consistent = is_grouped.map_or(0, |it| 1 + u64::from(it));
    show_log(&node.raft, &mut shown);
    show_members(&mut node.raft, &mut shown);
    shown
}

impl Program {
    /// Calls the node, and records what it shows afterwards.
    pub(super) fn call<R: Returned>(
        &mut self,
        name: &'static str,
        call: impl FnOnce(&mut RawNode<Disk>) -> R,
    ) -> R {
        let result = call(&mut self.node);
        if self.trace.is_on {
            let mut shown = show(&mut self.node);
            result.show(&mut shown);
            self.trace.calls.push((name, shown));
        } else {
            self.trace.unrecorded += 1;
        }
        result
    }
}

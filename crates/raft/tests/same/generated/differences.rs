//! The intended differences between the getters of this crate and those of raft 0.7.0.
//!
//! The README of the crate describes those that matter to users.

use self::Effect::{Any, Only, Pause};
use super::choices::Choices;
use super::shown::Shown;

/// Two nodes after the same call.
pub(super) struct Moment<'a> {
    pub(super) choices: &'a Choices,
    pub(super) call: &'static str,
    /// Whether the comparison of these nodes has ever paused.
    pub(super) has_paused: bool,
    pub(super) has_restarted: bool,
    /// Whether the programs have taken a `Ready`, and have not returned it.
    pub(super) is_in_ready: bool,
    pub(super) ours: &'a Shown,
    pub(super) theirs: &'a Shown,
    pub(super) ours_before: &'a Shown,
    pub(super) theirs_before: &'a Shown,
}

/// The values of `StateRole`.
const FOLLOWER: u64 = 0;
const CANDIDATE: u64 = 1;
const LEADER: u64 = 2;
const PRE_CANDIDATE: u64 = 3;

impl Moment<'_> {
    const fn leads(&self) -> bool {
        self.ours.state == LEADER
    }

    /// Returns whether this getter had different values before the call, as the table has allowed.
    fn differed(&self, getter: fn(&Shown) -> u64) -> bool {
        getter(self.ours_before) != getter(self.theirs_before)
    }

    /// Returns whether this holds for one of the nodes, before or after the call.
    fn any(&self, holds: fn(&Shown) -> bool) -> bool {
        [self.ours, self.theirs, self.ours_before, self.theirs_before]
            .into_iter()
            .any(holds)
    }
}

pub(super) enum Verdict {
    Agree,
    /// The nodes go different ways for this reason.
    Pause(&'static str),
    Unintended(Vec<(&'static str, u64, u64)>),
}

enum Effect {
    /// Only these getters may differ.
    Only(&'static [&'static str]),
    /// Any getter may differ, but only until the next call.
    Any,
    /// The nodes go different ways, so any getter may differ from now on.
    Pause,
}

struct Difference {
    what: &'static str,
    effect: Effect,
    when: fn(&Moment<'_>) -> bool,
}

const MESSAGES: Effect = Only(&["msgs", "messages", "persisted_messages", "has_ready"]);

const TABLE: &[Difference] = &[
    Difference {
        what: "a leader creates its messages only for a `Ready`, and has its own flow control",
        effect: Only(&[
            "next_idx",
            "progress_state",
            "paused",
            "is_paused",
            "pending_snapshot",
            "inflight_buffers_size",
        ]),
        when: |_| true,
    },
    Difference {
        what: "a leader sends fewer and other messages",
        effect: MESSAGES,
        when: |it| it.any(|it| it.state == LEADER) || it.differed(|it| it.msgs),
    },
    Difference {
        what: "a node answers more messages of an earlier term",
        effect: MESSAGES,
        when: |it| it.call == "step an outdated message",
    },
    Difference {
        what: "only a leader counts answers and commands; raft 0.7 keeps outdated values",
        effect: Only(&[
            "matched",
            "recent_active",
            "committed_index",
            "maximal_committed_index",
            "uncommitted_size",
        ]),
        when: |it| !it.leads(),
    },
    Difference {
        what: "raft 0.7 keeps outdated values in `committed_index`",
        effect: Only(&["committed_index"]),
        when: |it| it.call == "committed" || it.differed(|it| it.committed_index),
    },
    Difference {
        what: "the election timeout is random until the next tick of the program sets it",
        effect: Only(&["randomized_election_timeout", "pass_election_timeout"]),
        when: |it| {
            it.leads()
                || it.choices.settings.timeouts != 1
                    && (it.call != "tick" || it.ours.election_elapsed == 0)
        },
    },
    Difference {
        what: "`tick` returns `has_ready`",
        effect: Only(&["result"]),
        when: |it| it.call == "tick" && it.ours.result == it.ours.has_ready,
    },
    Difference {
        what: "`has_ready` omits the parts of the current `Ready` that need no write",
        effect: Only(&["has_ready"]),
        when: |it| it.is_in_ready,
    },
    Difference {
        what: "the twins have taken different numbers of `Ready`s during a pause",
        effect: Only(&["number"]),
        when: |it| it.has_paused,
    },
    Difference {
        what: "a change is pending until it is applied, even if `advance` has reported it",
        effect: Only(&["has_pending_conf", "should_bcast_commit"]),
        when: |it| {
            it.leads()
                && it.ours.has_pending_conf == 1
                && it.ours.applied >= it.ours.pending_conf_index
                && (it.call == "advance" || it.differed(|it| it.has_pending_conf))
        },
    },
    Difference {
        what: "an applied or restored change is no longer pending, even without a report",
        effect: Only(&["has_pending_conf", "should_bcast_commit"]),
        when: |it| {
            it.leads()
                && it.ours.has_pending_conf == 0
                && it.ours.pending_conf_index <= it.ours.committed
        },
    },
    Difference {
        what: "a leader confirms each read with its own token, which its twin does not know",
        effect: Only(&[
            "pending_read_count",
            "ready_read_count",
            "read_states",
            "ready_read_states",
            "has_ready",
        ]),
        when: |it| it.any(|it| it.pending_read_count > 0) || it.differed(|it| it.read_states),
    },
    Difference {
        what: "a follower drops the answer to a read from before its start",
        effect: Only(&["ready_read_count", "read_states", "has_ready"]),
        when: |it| it.call == "step MsgReadIndexResp" && it.has_restarted,
    },
    Difference {
        what: "a new term drops the unsent messages of the earlier one",
        effect: MESSAGES,
        when: |it| it.ours.term > it.ours_before.term && it.ours_before.msgs != 0,
    },
    Difference {
        what: "a term that the storage has forgotten is no error",
        effect: Only(&["term_before_log"]),
        when: |it| it.theirs.term_before_log == u64::MAX,
    },
    Difference {
        what: "a node can still know the term of an applied entry that the storage has forgotten",
        effect: Only(&["apply_to_current_term"]),
        when: |it| {
            it.theirs.term_before_log == u64::MAX && it.ours.applied + 1 == it.ours.first_index
        },
    },
    Difference {
        what: "the clock waits for votes to be written, and elections restart it at other moments",
        effect: Only(&["election_elapsed", "pass_election_timeout"]),
        when: |it| {
            !it.leads()
                && (it.call == "tick" && it.ours.election_elapsed == 0
                    || it.ours.state == PRE_CANDIDATE
                    || it.call.ends_with("a vote")
                    || it.call == "step MsgTimeoutNow"
                    || it.differed(|it| it.election_elapsed))
        },
    },
    Difference {
        what: "a node with uncommitted changes asks further nodes",
        effect: MESSAGES,
        when: |it| it.ours.unapplied_changes > 0 && it.ours.state != FOLLOWER,
    },
    Difference {
        what: "a node takes the new entries of an append that begins before its commit index",
        effect: MESSAGES,
        when: |it| it.call == "step an append before the commit index",
    },
    Difference {
        what: "`become_candidate` already does the work of `become_leader`",
        effect: Any,
        when: |it| it.call == "become_candidate",
    },
    Difference {
        what: "pause: `become_leader` forces an election among several voters",
        effect: Pause,
        when: |it| it.call == "become_leader" && !it.leads(),
    },
    Difference {
        what: "pause: a node starts in the term of its last entry",
        effect: Pause,
        when: |it| it.call == "new" && it.theirs.term < it.ours.last_term,
    },
    Difference {
        what: "pause: an automatic leave comes one `Ready` later, and exactly once",
        effect: Pause,
        when: |it| {
            it.leads()
                && it.any(|it| it.auto_leave == 1)
                && it.ours.last_index != it.theirs.last_index
        },
    },
    Difference {
        what: "pause: priorities count only for equal logs, and for a limited time",
        effect: Pause,
        when: |it| {
            it.call == "step a request for a vote"
                && it.choices.settings.priorities != [it.ours.priority as i64; 2]
        },
    },
    Difference {
        what: "pause: a candidate waits until its vote is durable",
        effect: Pause,
        when: |it| {
            it.ours.state == CANDIDATE
                && it.theirs.state == LEADER
                && it.choices.style == crate::Style::PersistLater
        },
    },
    Difference {
        what: "pause: a node takes the new entries of an append that begins before its commit index",
        effect: Pause,
        when: |it| it.call == "step an append before the commit index",
    },
    Difference {
        what: "pause: a timeout or a lease ends at another tick",
        effect: Pause,
        when: |it| {
            it.differed(|it| it.election_elapsed)
                && ["tick", "step a request for a vote"].contains(&it.call)
        },
    },
    Difference {
        what: "pause: a node that cannot campaign forgets a silent leader",
        effect: Pause,
        when: |it| {
            it.call == "tick"
                && it.theirs.state == FOLLOWER
                && it.theirs.pass_election_timeout == 1
                && it.ours.leader_id == 0
        },
    },
    Difference {
        what: "pause: a leader has no lease against itself",
        effect: Pause,
        when: |it| it.call == "step a request of the leader for a vote",
    },
    Difference {
        what: "pause: a node takes the commit index of each vote message",
        effect: Pause,
        when: |it| {
            (it.call.ends_with("a vote") || it.call == "step an outdated message")
                && it.ours.committed > it.theirs.committed
        },
    },
    Difference {
        what: "pause: a node with two uncommitted changes needs more votes, and commits them singly",
        effect: Pause,
        when: |it| {
            it.ours.unapplied_changes > 1
                && (it.call == "step a vote"
                    || it.theirs.state == LEADER
                        && (!it.leads() || it.ours.committed < it.theirs.committed))
        },
    },
    Difference {
        what: "pause: a leader without a vote hands over",
        effect: Pause,
        when: |it| it.theirs.state == LEADER && it.ours.promotable == 0,
    },
    Difference {
        what: "pause: a commit index that covers replaced entries comes later",
        effect: Pause,
        when: |it| {
            it.call == "ready"
                && it.ours.hs < it.theirs.hs
                && it.ours.hs != 0
                && it.ours.committed > it.ours.persisted
                || it.call == "step MsgAppend"
                    && it.ours.committed < it.theirs.committed
                    && it.ours.last_term < it.ours.term
                    && it.ours.persisted < it.ours.last_index
        },
    },
    Difference {
        what: "pause: a leader accepts a change earlier or later",
        effect: Pause,
        when: |it| it.call.ends_with("ropose") && it.differed(|it| it.has_pending_conf),
    },
    Difference {
        what: "pause: a single voter appends its entries only after it has applied its old changes",
        effect: Pause,
        when: |it| {
            it.leads()
                && it.ours.is_singleton == 1
                && it.ours.unapplied_changes > 0
                && ["become_leader", "campaign", "Raft::campaign"].contains(&it.call)
        },
    },
    Difference {
        what: "pause: a campaign begins when a change is applied or a snapshot is stored",
        effect: Pause,
        when: |it| {
            it.ours_before.state == FOLLOWER
                && it.ours.state != FOLLOWER
                && [
                    "advance",
                    "advance_apply",
                    "apply_conf_change",
                    "on_persist_ready",
                ]
                .contains(&it.call)
        },
    },
    Difference {
        what: "pause: entries of earlier terms are returned only after the new term is stored",
        effect: Pause,
        when: |it| {
            it.call == "ready"
                && it.ours.committed_entries != it.theirs.committed_entries
                && it.ours.apply_to_current_term == 0
                && (it.ours.hs != 0 && it.ours.must_sync == 1
                    || it.choices.style == crate::Style::PersistLater)
        },
    },
    Difference {
        what: "pause: a late change keeps the members of a snapshot that is not stored",
        effect: Pause,
        when: |it| it.call == "apply_conf_change" && it.ours.snap != 0,
    },
    Difference {
        what: "pause: a pre-vote counts only for the term that it names",
        effect: Pause,
        when: |it| {
            it.call == "step a vote"
                && it.ours.state == PRE_CANDIDATE
                && it.ours.votes == it.ours_before.votes
        },
    },
    Difference {
        what: "pause: the data of an empty change does not count towards the size of a `Ready`",
        effect: Pause,
        when: |it| {
            it.choices.settings.max_committed_size_per_ready == 100
                && it.ours.unapplied_changes > 0
                && it.ours.committed_entries != it.theirs.committed_entries
                && it.ours.committed_entries.min(it.theirs.committed_entries) != 0
        },
    },
    Difference {
        what: "pause: an election waits until the entries and the snapshot are stored",
        effect: Pause,
        when: |it| {
            ["tick", "campaign", "Raft::campaign", "step MsgTimeoutNow"].contains(&it.call)
                && !it.leads()
                && it.theirs.state != FOLLOWER
                && it.ours.persisted < it.ours.last_index
        },
    },
    Difference {
        what: "pause: the timeout of a candidate waits until its vote is stored",
        effect: Pause,
        when: |it| {
            let before = it.ours_before;
            it.call == "tick"
                && before.state == CANDIDATE
                && before.msgs != 0
                && before.election_elapsed + 1 >= it.ours.randomized_election_timeout
        },
    },
];

pub(super) fn judge(moment: &Moment<'_>) -> Verdict {
    let mut getters = moment.ours.differences(moment.theirs);
    let mut pause = None;
    for row in TABLE.iter().filter(|it| (it.when)(moment)) {
        match row.effect {
            Only(names) => getters.retain(|it| !names.contains(&it.0)),
            Any => getters.clear(),
            Pause => pause = pause.or(Some(row.what)),
        }
    }
    match pause {
        _ if getters.is_empty() => Verdict::Agree,
        Some(reason) => Verdict::Pause(reason),
        None => Verdict::Unintended(getters),
    }
}

//! The formats in which interaction scripts show states, entries and messages.
//!
//! Owns the formats, and two adaptations to etcd/raft. First, each term has the number that it
//! would have in etcd/raft. Second, each message has the fields that it would have in etcd/raft.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use almadia::{
    ChangeForm, ConfState, Config, Entry, HardState, LogId, LogIndex, MemberChange,
    MembershipChange, NodeId, Payload, Progress, ProgressState, RawNode, ReadState, RoleKind,
    Snapshot, Storage, Term,
};

/// Returns the current term of a node as etcd/raft would show it: one lower than in almadia. The
/// nodes of a script start with a log that contains term 1. With this log, an almadia node starts
/// in term 1, but a node of etcd/raft starts in term 0.
pub(super) const fn current_term(term: Term) -> u64 {
    term.0.saturating_sub(1)
}

/// Returns the term of an entry as etcd/raft would show it. The first election begins term 2 in
/// almadia, but term 1 in etcd/raft. So 2 becomes 1, 3 becomes 2, and so on. But 1 remains 1: the
/// log with which a node starts has term 1 in both libraries.
pub(super) const fn log_term(term: Term) -> u64 {
    if term.0 <= 1 { term.0 } else { term.0 - 1 }
}

fn log_id(id: LogId) -> String {
    format!("{}/{}", log_term(id.term), id.index)
}

fn id_or_zero(node: Option<NodeId>) -> u64 {
    node.map_or(0, NodeId::get)
}

pub(super) const fn role(role: RoleKind) -> &'static str {
    match role {
        RoleKind::Follower => "StateFollower",
        RoleKind::PreCandidate => "StatePreCandidate",
        RoleKind::Candidate => "StateCandidate",
        RoleKind::Leader => "StateLeader",
    }
}

pub(super) fn soft_state(leader: Option<NodeId>, kind: RoleKind) -> String {
    format!("Lead:{} State:{}", id_or_zero(leader), role(kind))
}

pub(super) fn hard_state(state: &HardState) -> String {
    let term = current_term(state.current_term);
    let vote = state
        .voted_for
        .map_or_else(String::new, |node| format!(" Vote:{node}"));
    format!("Term:{term}{vote} Commit:{}", state.commit_index)
}

fn ids(nodes: &[NodeId]) -> String {
    let words: Vec<String> = nodes.iter().map(NodeId::to_string).collect();
    format!("[{}]", words.join(" "))
}

fn conf_state(state: &ConfState) -> String {
    format!(
        "Voters:{} VotersOutgoing:{} Learners:{} LearnersNext:{} AutoLeave:{}",
        ids(&state.voters),
        ids(&state.voters_outgoing),
        ids(&state.learners),
        ids(&state.learners_next),
        state.auto_leave
    )
}

pub(super) fn snapshot(snapshot: &Snapshot) -> String {
    format!(
        "Index:{} Term:{} ConfState:{}",
        snapshot.last_included.index,
        log_term(snapshot.last_included.term),
        conf_state(&snapshot.conf_state)
    )
}

pub(super) fn read_states(states: &[ReadState]) -> String {
    let answered = states.iter().filter_map(|state| {
        let index = state.outcome.ok()?;
        let context: Vec<String> = state.context.iter().map(u8::to_string).collect();
        Some(format!("{{{index} [{}]}}", context.join(" ")))
    });
    format!("[{}]", answered.collect::<Vec<_>>().join(" "))
}

pub(super) fn entries(entries: &[Entry]) -> Vec<String> {
    entries.iter().map(entry).collect()
}

pub(super) fn entry(entry: &Entry) -> String {
    format!("{} {}", log_id(entry.id), content(entry))
}

/// Returns the text for the content of an entry. A script can propose a change with steps that do
/// not affect Raft, for example `u1`. Almadia does not store these steps. So `propose_change`
/// stores the text of the whole change in the context of the entry. If the entry has a context,
/// this function returns it.
fn content(entry: &Entry) -> String {
    match (&entry.payload, entry.context.as_ref()) {
        (Payload::Data(data), b"") => format!("EntryNormal {}", quoted(data)),
        (Payload::Change(change), b"") => {
            let words: Vec<String> = change.changes.iter().map(member_change).collect();
            change_entry(change.form, &words.join(" "))
        }
        (Payload::Data(_) | Payload::Change(_), words) => {
            String::from_utf8_lossy(words).into_owned()
        }
    }
}

/// Returns the text for an entry with a membership change. `words` lists the changes of the
/// members.
pub(super) fn change_entry(form: ChangeForm, words: &str) -> String {
    let kind = match form {
        ChangeForm::V1 { .. } => "EntryConfChange",
        ChangeForm::V2 => "EntryConfChangeV2",
    };
    format!("{kind} {words}").trim_end().to_owned()
}

fn member_change(change: &MemberChange) -> String {
    match change {
        MemberChange::AddVoter(node) => format!("v{node}"),
        MemberChange::AddLearner(node) => format!("l{node}"),
        MemberChange::Remove(node) => format!("r{node}"),
        MemberChange::Nothing => "v0".to_owned(),
    }
}

/// Returns the encoding of a membership change: `ConfChange` if `is_v1` is set, and otherwise
/// `ConfChangeV2`.
pub(super) fn form_of(is_v1: bool) -> ChangeForm {
    if is_v1 {
        ChangeForm::V1 { id: 0 }
    } else {
        MembershipChange::default().form
    }
}

/// Returns the data between quotation marks, in the format of Go's `%q`.
fn quoted(data: &[u8]) -> String {
    let mut text = String::from("\"");
    for chunk in data.utf8_chunks() {
        for character in chunk.valid().chars() {
            match character {
                '"' | '\\' => text.extend(['\\', character]),
                '\x07' => text.push_str("\\a"),
                '\x08' => text.push_str("\\b"),
                '\x0c' => text.push_str("\\f"),
                '\n' => text.push_str("\\n"),
                '\r' => text.push_str("\\r"),
                '\t' => text.push_str("\\t"),
                '\x0b' => text.push_str("\\v"),
                '\0'..=' ' | '\x7f' if character != ' ' => {
                    let _ = write!(text, "\\x{:02x}", u32::from(character));
                }
                _ => text.push(character),
            }
        }
        for byte in chunk.invalid() {
            let _ = write!(text, "\\x{byte:02x}");
        }
    }
    text.push('"');
    text
}

/// The sender or receiver of a message: a node, or one of its storage threads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Party {
    Node(NodeId),
    AppendThread,
    ApplyThread,
}

fn party(party: Party) -> String {
    match party {
        Party::Node(node) => format!("{:x}", node.get()),
        Party::AppendThread => "AppendThread".to_owned(),
        Party::ApplyThread => "ApplyThread".to_owned(),
    }
}

/// The fields that etcd/raft would show for a message.
#[derive(Clone, Debug)]
pub(super) struct Letter {
    pub(super) from: Party,
    pub(super) to: Party,
    pub(super) kind: &'static str,
    /// The term to show, which is one lower than the term in almadia.
    pub(super) term: u64,
    pub(super) log: LogId,
    /// The hint in a rejection, or `None` if the message is not a rejection.
    pub(super) rejected: Option<LogIndex>,
    pub(super) commit: LogIndex,
    pub(super) vote: Option<NodeId>,
    pub(super) entries: Vec<String>,
    pub(super) snapshot: Option<String>,
    pub(super) responses: Vec<Letter>,
}

impl Letter {
    /// Creates a message in which all other fields are empty.
    pub(super) const fn new(from: Party, to: Party, kind: &'static str, term: u64) -> Self {
        Self {
            from,
            to,
            kind,
            term,
            log: LogId::ZERO,
            rejected: None,
            commit: LogIndex::ZERO,
            vote: None,
            entries: Vec::new(),
            snapshot: None,
            responses: Vec::new(),
        }
    }

    pub(super) fn describe(&self, indent: &str) -> String {
        let mut text = format!(
            "{indent}{}->{} {} Term:{} Log:{}",
            party(self.from),
            party(self.to),
            self.kind,
            self.term,
            log_id(self.log)
        );
        if let Some(hint) = self.rejected {
            let _ = write!(text, " Rejected (Hint: {hint})");
        }
        if self.commit > LogIndex::ZERO {
            let _ = write!(text, " Commit:{}", self.commit);
        }
        if let Some(vote) = self.vote {
            let _ = write!(text, " Vote:{vote}");
        }
        match self.entries.as_slice() {
            [] => {}
            [only] => {
                let _ = write!(text, " Entries:[{only}]");
            }
            several => {
                text.push_str(" Entries:[");
                for one in several {
                    let _ = write!(text, "\n{indent}  {one}");
                }
                let _ = write!(text, "\n{indent}]");
            }
        }
        if let Some(snapshot) = &self.snapshot {
            let _ = write!(text, "\n{indent}  Snapshot: {snapshot}");
        }
        if !self.responses.is_empty() {
            text.push_str(" Responses:[");
            for response in &self.responses {
                let _ = write!(text, "\n{}", response.describe(&format!("{indent}  ")));
            }
            let _ = write!(text, "\n{indent}]");
        }
        text
    }
}

/// Returns one line for each member with the progress that the leader knows. Returns an empty text
/// if the node is not the leader.
pub(super) fn progress<S: Storage>(raft: &RawNode<S>) -> String {
    let status = raft.status();
    let mut lines = BTreeMap::new();
    if status.role == RoleKind::Leader {
        // In etcd/raft, a leader also tracks its own progress, and is always in the state
        // `StateReplicate`.
        let persisted = status.persisted_index;
        let known = format!("StateReplicate match={persisted} next={}", persisted.next());
        lines.insert(status.id, (known, String::new()));
    }
    for (peer, progress) in &status.progress {
        let (state, limits) = flow(progress, raft.config());
        let (matched, next) = (progress.match_index(), progress.next_index());
        lines.insert(
            *peer,
            (format!("{state} match={matched} next={next}"), limits),
        );
    }
    let membership = &status.membership;
    lines.retain(|&node, _| membership.contains(node));
    let lines = lines.iter().map(|(node, (known, limits))| {
        let is_learner = membership.learners().contains(node);
        let learner = if is_learner { " learner" } else { "" };
        format!("{node}: {known}{learner}{limits}\n")
    });
    lines.collect()
}

/// Returns the state of flow control for a peer, and a text with details. The details show, for
/// example, whether the leader has paused replication.
fn flow(progress: &Progress, config: &Config) -> (&'static str, String) {
    let window = progress.window(config);
    let inactive = if progress.recently_active() {
        ""
    } else {
        " inactive"
    };
    match progress.state() {
        ProgressState::Probe { awaiting } => {
            let paused = if *awaiting { " paused" } else { "" };
            ("StateProbe", format!("{paused}{inactive}"))
        }
        ProgressState::Replicate { inflight, .. } => {
            let is_full = inflight.is_full(window.messages, window.bytes);
            let (paused, full) = if is_full {
                (" paused", "[full]")
            } else {
                ("", "")
            };
            let inflight = match inflight.messages() {
                0 => String::new(),
                messages => format!(" inflight={messages}{full}"),
            };
            ("StateReplicate", format!("{paused}{inactive}{inflight}"))
        }
        ProgressState::Snapshot { pending, .. } => {
            let limits = format!(" paused pendingSnap={pending}{inactive}");
            ("StateSnapshot", limits)
        }
    }
}

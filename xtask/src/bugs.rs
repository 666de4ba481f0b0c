//! Known bugs of other Raft libraries, as patches for a copy of the core.
//!
//! Each bug names its scenario in `tests/scenarios/scenarios.txt`. `hunt.rs` checks which tools
//! find it. A patch contains the text that it replaces, so an outdated patch causes an error
//! instead of a bug without effect.

/// The file, the old text and the new text.
pub(crate) type Patch = (&'static str, &'static str, &'static str);

/// A bug, which is enabled while `crate::bug("<id>")` returns true.
pub(crate) struct Bug {
    pub(crate) id: &'static str,
    pub(crate) what: &'static str,
    pub(crate) patches: &'static [Patch],
    /// The profile of the random runs that is most likely to find it, or `None` for all profiles.
    pub(crate) profile: Option<&'static str>,
    /// The presets of the model checker that may find it, the most likely one first.
    pub(crate) presets: &'static [&'static str],
}

/// The bugs that a tool is known to miss, each with this tool. `docs/test-results.md` gives the
/// reasons. Any other miss is a regression.
pub(crate) const MISSES: &[(&str, &str)] = &[
    ("B45", "model"),
    ("B46", "model"),
    ("K12", "model"),
    ("K13", "model"),
    ("K14", "model"),
    ("K15", "model"),
    ("K3", "model"),
    ("K5", "model"),
    ("K6", "model"),
    ("K7", "model"),
    ("K8", "model"),
    ("K8-witness", "model"),
    ("K8-leader", "model"),
    ("K11", "model"),
    ("K11-compaction", "model"),
    ("K11-start", "model"),
    ("W3", "model"),
    ("W4", "model"),
];

/// The bugs that break a rule of the specification. The others affect only progress, leases or the
/// number of copies, or need a disk without atomic writes.
pub(crate) const SPECIFIED: &[&str] = &[
    "B01",
    "B02",
    "B02-answer",
    "B02-log",
    "B05",
    "B06",
    "B07",
    "B15",
    "B16",
    "B23",
    "B25",
    "B26",
    "B29",
    "B30",
    "B32",
    "B33",
    "B39",
    "B41",
    "B43",
    "B45",
    "B46",
    "B57",
    "B66",
    "B67",
    "B69",
    "AE2",
    "K13",
    "E12",
    "K1",
    "K2",
    "K4",
    "K6",
    "K7",
    "K11",
    "K11-compaction",
    "W1",
    "W3",
];

macro_rules! bug {
    ($id:literal, $what:literal, $profile:expr, [$($preset:literal),*], [$(($file:literal, $from:literal, $to:literal)),+ $(,)?]) => {
        Bug { id: $id, what: $what, patches: &[$(($file, $from, $to)),+], profile: $profile, presets: &[$($preset),*] }
    };
}

/// All bugs, in the order of their ids.
#[rustfmt::skip]
pub(crate) const BUGS: &[Bug] = &[
    bug!("B01", "the vote is not in the hard state with its term", None, ["elections"], [
        ("raft/output.rs", "ready.hard_state = Some(hard_state);", "ready.hard_state = Some(HardState {\n                voted_for: if crate::bug(\"B01\") { None } else { hard_state.voted_for },\n                ..hard_state\n            });"),
    ]),
    bug!("B02", "a candidate leads before its own vote is durable", Some("one"), ["single-voter"], [
        ("raft/candidate.rs", "VoteResult::Won if core.vote_is_durable() => Next::Lead", "VoteResult::Won if core.vote_is_durable() || crate::bug(\"B02\") => Next::Lead"),
        ("raft.rs", "self.core.vote_is_durable(),\n            \"a leader's", "self.core.vote_is_durable() || crate::bug(\"B02\"),\n            \"a leader's"),
    ]),
    bug!("B02-answer", "votes and acknowledgements are sent before they are durable", None, ["elections"], [
        ("raft/core.rs", "let is_durable = self.vote_is_durable() && log_through <= self.durability.log();", "let is_durable = crate::bug(\"B02-answer\") || self.vote_is_durable() && log_through <= self.durability.log();"),
    ]),
    bug!("B02-log", "RequestVote does not wait for the log that it names", Some("crashing"), ["slow-followers"], [
        ("raft/votes.rs", "self.next_ready().messages_after_persist.extend(messages);", "if crate::bug(\"B02-log\") && self.log.last_index() > self.durability.log() { self.next_ready().messages.extend(messages); return Ok(()); }\n        self.next_ready().messages_after_persist.extend(messages);"),
    ]),
    bug!("B05", "a candidate counts votes of an earlier term", None, ["elections"], [
        ("raft.rs", "                Ordering::Less => {", "                Ordering::Less if crate::bug(\"B05\") && matches!(body, Body::RequestVoteResponse(_)) => true,\n                Ordering::Less => {"),
    ]),
    bug!("B06", "a step down within the term forgets the vote", None, ["elections"], [
        ("raft.rs", "if in_new_term {\n            self.core.current_term = term;", "if crate::bug(\"B06\") { self.core.voted_for = None; }\n        if in_new_term {\n            self.core.current_term = term;"),
    ]),
    bug!("B07", "a granted pre-vote counts as a vote", None, ["pre-votes"], [
        ("raft.rs", "Ordering::Equal => !matches!(body, Body::PreVoteResponse(VoteResponse::Granted)),", "Ordering::Equal => crate::bug(\"B07\") || !matches!(body, Body::PreVoteResponse(VoteResponse::Granted)),"),
        ("raft/candidate.rs", "if let Body::RequestVoteResponse(response) = *body {\n            core.forget", "if crate::bug(\"B07\") && *body == Body::PreVoteResponse(VoteResponse::Granted) {\n            self.tally.record(from, true);\n            return Ok(self.outcome(core));\n        }\n        if let Body::RequestVoteResponse(response) = *body {\n            core.forget"),
    ]),
    bug!("B15", "a joint election is won by the incoming voters alone", Some("joint-changes"), ["membership"], [
        ("quorum.rs", "    match (\n        majority_vote(incoming, &vote),\n        majority_vote(outgoing, &vote),", "    if crate::bug(\"B15\") { return majority_vote(incoming, &vote); }\n    match (\n        majority_vote(incoming, &vote),\n        majority_vote(outgoing, &vote),"),
    ]),
    bug!("B16", "a node campaigns with a committed change that it has not applied", Some("joint-changes"), ["membership-later"], [
        ("raft.rs", "if self.core.log.has_unapplied_change().map_err(halted)? {", "if !crate::bug(\"B16\") && self.core.log.has_unapplied_change().map_err(halted)? {"),
    ]),
    bug!("B20", "TimeoutNow does not end the lease", Some("leases-transfers"), ["leases"], [
        ("raft/read_index.rs", "        self.transfer.is_none() && self.has_committed_in_term(core)", "        (self.transfer.is_none() || crate::bug(\"B20\")) && self.has_committed_in_term(core)"),
        ("raft/transfer.rs", "        }\n        Ok(Next::StepDown)", "        }\n        Ok(if crate::bug(\"B20\") { Next::Stay } else { Next::StepDown })"),
    ]),
    bug!("B23", "an entry of an earlier term commits by counting", None, ["figure-8"], [
        ("raft/leader.rs", "if index < self.term_start {\n            return;", "if index < self.term_start && !crate::bug(\"B23\") {\n            return;"),
    ]),
    bug!("B24", "the commit index does not pass entries of earlier terms", None, ["replication", "figure-8"], [
        ("raft/leader.rs", "        core.log.commit_to(index);\n        self.uncommitted", "        if crate::bug(\"B24\") && core.log.commit_index().next() < self.term_start {\n            return;\n        }\n        core.log.commit_to(index);\n        self.uncommitted"),
    ]),
    bug!("B25", "a follower commits up to the end of its log, and not to the last new entry", None, ["lost-overwrites"], [
        ("raft/core.rs", "self.log.commit_to(leader_commit.min(last_new.index));", "self.log.commit_to(leader_commit.min(if crate::bug(\"B25\") { self.log.last_index() } else { last_new.index }));"),
    ]),
    bug!("B26", "an append cuts the log off though nothing conflicts", None, ["replication"], [
        ("log.rs", "        for entry in &*entries {\n            if !self.holds(entry.id)? {", "        for entry in &*entries {\n            if crate::bug(\"B26\") || !self.holds(entry.id)? {"),
    ]),
    bug!("B28", "matchIndex falls with a late acknowledgement", None, ["witness"], [
        ("progress.rs", "self.match_index = self.match_index.max(index);", "self.match_index = if crate::bug(\"B28\") { index } else { self.match_index.max(index) };"),
    ]),
    bug!("B29", "a rejection advances matchIndex", None, ["heartbeats"], [
        ("progress.rs", "pub(crate) fn rejected(&mut self, prev_index: LogIndex, agree_at_most: LogIndex) -> bool {\n", "pub(crate) fn rejected(&mut self, prev_index: LogIndex, agree_at_most: LogIndex) -> bool {\n        if crate::bug(\"B29\") { self.match_index = self.match_index.max(prev_index); }\n"),
    ]),
    bug!("B30", "an acknowledgement claims the whole log, and not what the append has verified", None, ["lost-overwrites"], [
        ("raft/core.rs", "        self.accept(leader, last_new.index);\n", "        self.accept(leader, if crate::bug(\"B30\") { self.log.last_index() } else { last_new.index });\n"),
    ]),
    bug!("B32", "the index of a quorum is that of one voter too few", None, ["replication"], [
        ("quorum.rs", "        [first, second, third] => {\n", "        [first, second, third] if !crate::bug(\"B32\") => {\n"),
        ("quorum.rs", "let needed = majority(indexes.len());", "let needed = majority(indexes.len()) - usize::from(crate::bug(\"B32\") && indexes.len() > 2);"),
    ]),
    bug!("B33", "a heartbeat tells a commit index beyond what the peer is known to hold", None, ["heartbeats"], [
        ("raft/replication.rs", "let leader_commit = core.log.commit_index().min(progress.match_index);", "let leader_commit = if crate::bug(\"B33\") { core.log.commit_index() } else { core.log.commit_index().min(progress.match_index) };"),
    ]),
    bug!("B39", "a write counts for entries that were overwritten meanwhile", None, ["overwrites"], [
        ("raft/durability.rs", "        for write in &mut self.writes {\n            write.log_through", "        if crate::bug(\"B39\") { return; }\n        for write in &mut self.writes {\n            write.log_through"),
    ]),
    bug!("B41", "a leader counts itself for what is not on its disk", None, ["replication"], [
        ("raft/leader.rs", "if member == core.id() {\n            core.durability.log()", "if member == core.id() {\n            if crate::bug(\"B41\") { core.log.last_index() } else { core.durability.log() }"),
    ]),
    bug!("B43", "entries are applied before they are persisted", Some("unpersisted-apply"), ["unpersisted", "replication"], [
        ("raft/output.rs", "self.durability.log() + self.config.max_apply_unpersisted_entries", "if crate::bug(\"B43\") { self.log.last_index() } else { self.durability.log() + self.config.max_apply_unpersisted_entries }"),
    ]),
    bug!("B45", "a snapshot takes back what is committed", Some("compacting"), [], [
        ("raft/core.rs", "} else if last.index <= commit {\n            self.accept(leader, commit);", "} else if last.index <= commit && !crate::bug(\"B45\") {\n            self.accept(leader, commit);"),
    ]),
    bug!("B46", "a snapshot takes away a log that holds its last entry", Some("compacting"), [], [
        ("raft/core.rs", "} else if self.log.holds(last)? {\n            // The log already contains", "} else if !crate::bug(\"B46\") && self.log.holds(last)? {\n            // The log already contains"),
    ]),
    bug!("B57", "a second change is proposed before the first is applied", Some("joint-changes"), ["membership"], [
        ("raft/reconfigure.rs", "self.pending_change > core.log.last_applied()", "!crate::bug(\"B57\") && self.pending_change > core.log.last_applied()"),
    ]),
    bug!("B58", "no node leaves a joint configuration that another leader entered", Some("joint-changes"), ["membership"], [
        ("raft/reconfigure.rs", "        if core.membership.auto_leave()\n", "        let inherits = self.pending_change < self.term_start;\n        if !(crate::bug(\"B58\") && inherits) && core.membership.auto_leave()\n"),
    ]),
    bug!("B66", "a read is answered before the first commit of the term", Some("reads"), ["reads"], [
        ("raft/read_index.rs", "core.log.commit_index() >= self.term_start", "crate::bug(\"B66\") || core.log.commit_index() >= self.term_start"),
    ]),
    bug!("B67", "a read is answered without a quorum", Some("reads"), ["two-reads"], [
        ("raft/read_index.rs", "core.membership.has_quorum(|voter| {\n            voter == core.id()\n", "core.membership.has_quorum(|voter| {\n            crate::bug(\"B67\") || voter == core.id()\n"),
    ]),
    bug!("B68", "a lease lasts from the answer, and not from the sending", Some("leases-slow"), ["leases"], [
        ("raft/read_index.rs", "lease.acknowledged = Some(round.sent_at);", "lease.acknowledged = Some(if crate::bug(\"B68\") { lease.now(core) } else { round.sent_at });"),
    ]),
    bug!("B68-margin", "a lease has no margin", Some("leases"), ["leases"], [
        ("raft/read_index.rs", "let duration = election_timeout_ticks.saturating_sub(lease_margin_ticks);", "let duration = if crate::bug(\"B68-margin\") { election_timeout_ticks } else { election_timeout_ticks.saturating_sub(lease_margin_ticks) };"),
    ]),
    bug!("B69", "an answer to a read of an earlier life is taken for one of this", Some("reads"), ["reads-restarts"], [
        ("raft/read_index.rs", "let incarnation = config.incarnation.unwrap_or(0);", "let incarnation = if crate::bug(\"B69\") { 0 } else { config.incarnation.unwrap_or(0) };"),
    ]),
    bug!("AE2", "an append is taken without a look at the entry before it", None, ["figure-8", "heartbeats"], [
        ("raft/core.rs", "        if !self.log.holds(prev)? {", "        if !crate::bug(\"AE2\") && !self.log.holds(prev)? {"),
    ]),
    bug!("K12", "voters protect a leader with pre-vote alone, although it never checks its quorum", Some("five-pre-vote-only"), [], [
        ("raft.rs", "        check_quorum\n            && match &self.role {", "        (check_quorum || crate::bug(\"K12\") && self.core.config.pre_vote)\n            && match &self.role {"),
    ]),
    bug!("K13", "a membership change counts as applied before apply_conf_change is called", Some("joint-changes"), [], [
        ("raft/unapplied.rs", "            Some(waiting) if !waiting.changes.is_empty() => {\n                let applied = waiting.report(", "            Some(waiting) if !crate::bug(\"K13\") && !waiting.changes.is_empty() => {\n                let applied = waiting.report("),
    ]),
    bug!("K14", "a node without a membership takes entries", Some("hurried"), [], [
        ("raft/core.rs", "        self.awaits_membership() && self.log.last() == LogId::ZERO\n", "        !crate::bug(\"K14\") && self.awaits_membership() && self.log.last() == LogId::ZERO\n"),
    ]),
    bug!("K15", "drive ignores an outstanding Ready if no work is due", Some("mistakes"), [], [
        ("raw_node.rs", "return self.raft.check_nothing_outstanding();", "return if crate::bug(\"K15\") { Ok(()) } else { self.raft.check_nothing_outstanding() };"),
    ]),
    bug!("E12", "what is applied counts as committed, though the log holds something else", Some("unpersisted-apply"), ["unpersisted"], [
        ("log.rs", "            if found == applied {\n", "            if found == applied || crate::bug(\"E12\") {\n"),
    ]),
    bug!("E72", "a restarted node votes within the lease that it may have promised", Some("leases-crashes"), ["leases-restarts"], [
        ("raft/core.rs", "priorities_count_until: priority_ticks(&config),", "priorities_count_until: if crate::bug(\"E72\") { 0 } else { priority_ticks(&config) },"),
    ]),
    bug!("K1", "RequestVote does not wait for its term", None, ["elections"], [
        ("raft/votes.rs", "self.next_ready().messages_after_persist.extend(messages);", "if crate::bug(\"K1\") && self.log.last_index() <= self.durability.log() { self.next_ready().messages.extend(messages); return Ok(()); }\n        self.next_ready().messages_after_persist.extend(messages);"),
    ]),
    bug!("K2", "a change is applied before it is stored, and the next one does not wait for the commit index", Some("hurried-unpersisted"), ["two-changes-unpersisted"], [
        ("raft/reconfigure.rs", ".min(core.log.commit_index())", ".min(if crate::bug(\"K2\") { LogIndex::MAX } else { core.log.commit_index() })"),
        ("raft/output.rs", "        if let Some(change) = self.unapplied", "        let limit = if crate::bug(\"K2\") && self.log.applying() > self.durability.log() { LogIndex::MAX } else { limit };\n        if let Some(change) = self.unapplied"),
    ]),
    bug!("K3", "a node with several uncommitted changes needs only a quorum of its own membership", Some("hurried-lost-commits"), [], [
        ("raft/pending_changes.rs", "if !self.may_have_several_changes() {", "if !self.may_have_several_changes() || crate::bug(\"K3\") {"),
    ]),
    bug!("K4", "a change is applied before its commit is durable", Some("hurried"), ["two-changes"], [
        ("raft/output.rs", "let limit = self.durability.change_limit(&self.config);", "let limit = if crate::bug(\"K4\") { self.durability.log() } else { self.durability.change_limit(&self.config) };"),
        ("raft/drive.rs", "if !has_changes ||", "if !has_changes || crate::bug(\"K4\") ||"),
    ]),
    bug!("K5", "a voter campaigns while it stores its vote", Some("asynchronous"), [], [
        ("raft/clock.rs", "follower.leader.is_none() &&", "follower.leader.is_none() && !crate::bug(\"K5\") &&"),
    ]),
    bug!("K6", "a node takes a commit index without its term", Some("seven"), [], [
        ("raft/commit_query.rs", "if !self.reach_term_of_commit(", "if !crate::bug(\"K6\") && !self.reach_term_of_commit("),
    ]),
    bug!("K7", "a late call changes the membership of a later snapshot", Some("hurried-late-calls"), [], [
        ("raft/reconfigure.rs", "Call::Superseded(latest) => return", "Call::Superseded(latest) if crate::bug(\"K7\") => return self.force_change(change).map(|()| latest),\n            Call::Superseded(latest) => return"),
    ]),
    bug!("K8", "a node ignores the commit index of a voter that it does not know yet", Some("dead-ends"), [], [
        ("raft/commit_query.rs", "if !is_news || is_checked", "if crate::bug(\"K8\") && !is_member || !is_news || is_checked"),
    ]),
    bug!("K8-witness", "only a campaign asks for commit indexes", Some("witness-dead-ends"), [], [
        ("raft/commit_query.rs", "if !is_needed {", "if !is_needed || crate::bug(\"K8-witness\") {"),
    ]),
    bug!("K8-leader", "a leader without check-quorum keeps outdated members", Some("dead-ends-pre-vote-only"), [], [
        ("raft/leader.rs", "self.has_outdated_members(core)?", "!crate::bug(\"K8-leader\") && self.has_outdated_members(core)?"),
        ("raft/commit_query.rs", "leads && (is_member", "leads && (crate::bug(\"K8-leader\") || is_member"),
    ]),
    bug!("K11", "the fast path counts acknowledgements of an earlier term", Some("reelections"), [], [
        ("raft/fast_path.rs", "message.term != core.current_term {", "message.term != core.current_term && !(crate::bug(\"K11\") && message.term < core.current_term && matches!(self.role, Role::Leader(_))) {"),
    ]),
    bug!("K11-compaction", "needed_log_start ignores the stored commit index", Some("unneeded-entries"), [], [
        ("raft/explain.rs", "let unneeded = self.core.durability.commit_index();", "let unneeded = if crate::bug(\"K11-compaction\") { LogIndex::MAX } else { self.core.durability.commit_index() };"),
    ]),
    bug!("K11-start", "drive ignores the membership of the snapshot that it restores at a start", Some("empty-starts"), [], [
        ("raft/drive.rs", "if self.core.membership != membership {", "if self.core.membership != membership && !crate::bug(\"K11-start\") {"),
    ]),
    bug!("W1", "a witness campaigns", Some("witness"), ["witness"], [
        ("raft.rs", "        self.check_stores_data()?;\n", "        if !crate::bug(\"W1\") {\n            self.check_stores_data()?;\n        }\n"),
    ]),
    bug!("W2", "a leader sends to a witness what data voters have not stored", Some("witness"), ["witness"], [
        ("raft/witness.rs", "            .filter(|_| self.is_witness(peer))\n", "            .filter(|_| self.is_witness(peer) && !crate::bug(\"W2\"))\n"),
    ]),
    bug!("W3", "a data node takes entries without their payloads", Some("witness"), [], [
        ("raft/validation.rs", "Some(entry) if !core.config.witness =>", "Some(entry) if !core.config.witness && !crate::bug(\"W3\") =>"),
    ]),
    bug!("W4", "a witness confirms that the only copy is removed", Some("witness-one-step-changes"), ["witness-changes"], [
        ("raft/witness.rs", "            Some(removal) if removal > core.log.last_applied() => {", "            Some(removal) if removal > core.log.last_applied() && !crate::bug(\"W4\") => {"),
    ]),
];

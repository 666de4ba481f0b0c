//! The messages that a leader sends: appends, snapshots, heartbeats.
//!
//! Decides which message each peer needs, and creates these messages. Usually, the leader creates
//! them only when the embedder calls `ready` or `drive`. So all entries that were proposed since
//! the last call are sent in as few messages as the limits allow. Peers are visited in the order of
//! their ids.

use alloc::boxed::Box;

use super::core::Core;
use super::leader::Leader;
use crate::config::Config;
use crate::entry::{Entries, Snapshot};
use crate::event::Event;
use crate::log::Fetched;
use crate::membership::Membership;
use crate::message::{AppendEntries, Body, Heartbeat, Token};
use crate::progress::{Progress, ProgressState};
use crate::storage::{Purpose, Storage, StorageError};
use crate::types::{LogId, LogIndex, NodeId};

/// The message that a peer needs now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Due {
    Nothing,
    /// An append with as many entries as fit into `max_bytes`. The append may be empty.
    Append {
        max_bytes: u64,
    },
    /// An append without entries. It contains a new commit index, or helps to detect lost messages.
    EmptyAppend,
    /// A snapshot that the peer has requested.
    Snapshot,
}

impl Leader {
    /// Returns whether the leader has to send a message to any peer now.
    pub(super) fn has_something_due<S: Storage>(&self, core: &Core<S>) -> bool {
        let witness_end = self.witness_end(core);
        self.peers.iter().any(|(peer, progress)| {
            due(progress, core, core.end(*peer, witness_end)) != Due::Nothing
        }) || self.heartbeat_due
            || self.reads_are_due(core)
    }

    /// Creates all messages that the peers need now.
    pub(super) fn replicate<S: Storage>(&mut self, core: &mut Core<S>) -> Result<(), StorageError> {
        if self.heartbeat_due || self.reads_are_due(core) {
            self.send_heartbeats(core);
        }
        let term_start = self.term_start;
        let mut last_read = None;
        let witness_end = self.witness_end(core);
        for (peer, progress) in &mut self.peers {
            let end = core.end(*peer, witness_end);
            loop {
                let due = due(progress, core, end);
                let prev_log = match due {
                    Due::Nothing => break,
                    // The log may no longer contain the entries that the peer needs (Raft 7).
                    Due::Append { .. } | Due::EmptyAppend => prev_log(core, progress, term_start)?,
                    Due::Snapshot => None,
                };
                match (prev_log, due) {
                    (Some(prev_log), Due::Append { max_bytes }) => {
                        let wanted = (prev_log, max_bytes);
                        send_append(core, *peer, progress, wanted, end, &mut last_read)?;
                    }
                    (Some(prev_log), Due::EmptyAppend | Due::Nothing | Due::Snapshot) => {
                        send_entries(core, *peer, progress, prev_log, &Entries::empty());
                    }
                    (None, _) => send_snapshot(core, *peer, progress)?,
                }
                // Usually nothing is left to send.
                if progress.next_index > end {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Sends heartbeats. If regular heartbeats are due, all peers receive them (Raft 5.2).
    /// Heartbeats that are necessary only to confirm reads go only to voters (Thesis 6.4).
    #[cold]
    fn send_heartbeats<S: Storage>(&mut self, core: &mut Core<S>) {
        let round = self.start_round(core).map(Token::Number);
        let is_due = ::core::mem::take(&mut self.heartbeat_due);
        let token = round.unwrap_or_else(|| self.heartbeat_token(core));
        // Without learners, all peers are voters.
        let to_all = is_due || core.membership.learners().is_empty();
        for (peer, progress) in &self.peers {
            if to_all || core.membership.is_voter(*peer) {
                send_heartbeat(core, *peer, progress, &token);
            }
        }
        if core.membership.one_may_decide() {
            self.confirm_rounds(core);
        }
    }

    /// Returns the index of the first entry that the leader still has to send to any peer in the
    /// state `Replicate`.
    pub(super) fn needed_from<S: Storage>(&self, core: &Core<S>) -> LogIndex {
        self.peers
            .iter()
            .filter(|(_, progress)| matches!(progress.state, ProgressState::Replicate { .. }))
            .map(|(_, progress)| progress.next_index)
            .fold(core.log.last_index().next(), LogIndex::min)
    }
}

/// Sends a heartbeat to this peer.
pub(super) fn send_heartbeat<S: Storage>(
    core: &mut Core<S>,
    peer: NodeId,
    progress: &Progress,
    token: &Token,
) {
    // Both logs are known to be equal only up to `match_index`. Later entries in the peer's log may
    // differ.
    let leader_commit = core.log.commit_index().min(progress.match_index);
    core.send(peer, || {
        Body::Heartbeat(Heartbeat {
            leader_commit,
            token: token.clone(),
        })
    });
}

/// Returns the message that a peer needs now. `end` is the last entry that the peer may receive.
#[inline(always)]
fn due<S: Storage>(progress: &Progress, core: &Core<S>, end: LogIndex) -> Due {
    let Config {
        max_message_bytes,
        skip_commit_broadcast,
        ..
    } = core.config;
    match &progress.state {
        ProgressState::Snapshot { .. } | ProgressState::Probe { awaiting: true } => Due::Nothing,
        ProgressState::Probe { .. } | ProgressState::Replicate { .. } if progress.fetching => {
            Due::Nothing
        }
        ProgressState::Probe { .. } | ProgressState::Replicate { .. }
            if progress.requested_snapshot().is_some() =>
        {
            Due::Snapshot
        }
        ProgressState::Probe { .. } if progress.repeats_probe || progress.budget == 0 => {
            Due::EmptyAppend
        }
        ProgressState::Probe { .. } => Due::Append {
            max_bytes: max_message_bytes.min(progress.budget),
        },
        ProgressState::Replicate { inflight, nudge } => {
            let lacks_entries = progress.next_index <= end;
            let commit_is_news =
                progress.commit_sent < core.log.commit_index().min(end) && !skip_commit_broadcast;
            if !lacks_entries && !commit_is_news && !*nudge {
                return Due::Nothing;
            }
            if progress.budget == 0 {
                return due_without_budget(progress, core, *nudge);
            }
            let window = progress.window(&core.config);
            let is_full = inflight.is_full(window.messages, window.bytes);
            if !is_full && lacks_entries {
                let room = window.bytes.saturating_sub(inflight.bytes());
                Due::Append {
                    max_bytes: max_message_bytes.min(room).min(progress.budget),
                }
            } else if *nudge || (!is_full && commit_is_news) {
                Due::EmptyAppend
            } else {
                Due::Nothing
            }
        }
    }
}

/// Without a budget, the peer gets only the empty appends that concern entries which it was sent.
#[cold]
fn due_without_budget<S: Storage>(progress: &Progress, core: &Core<S>, nudge: bool) -> Due {
    let sent = progress.next_index.previous();
    let commit_is_news = progress.commit_sent < core.log.commit_index().min(sent)
        && !core.config.skip_commit_broadcast;
    if commit_is_news || (nudge && progress.match_index < sent) {
        Due::EmptyAppend
    } else {
        Due::Nothing
    }
}

/// Returns the term and index of the entry before the next entry for this peer (*prevLogTerm* and
/// *prevLogIndex*). Returns `None` if the log no longer contains them.
fn prev_log<S: Storage>(
    core: &Core<S>,
    progress: &Progress,
    term_start: LogIndex,
) -> Result<Option<LogId>, StorageError> {
    let index = progress.next_index.previous();
    // All entries from this leader's first entry on are from the current term. If the next entries
    // are in memory, no read from the storage is necessary.
    let term = if index >= term_start && core.log.goes_on_in_memory_from(index) {
        Some(core.current_term)
    } else {
        core.log.term(index)?
    };
    Ok(term.map(|term| LogId { term, index }))
}

/// The arguments and the result of the previous read from the log. The arguments are the term and
/// index of the entry before the first requested entry, and the maximum size in bytes.
type LastRead = Option<((LogId, u64), Entries)>;

/// Sends an append to a peer. `wanted` selects the entries to read: those after the given log
/// position, up to the given size in bytes. Most peers need the same entries, so `last_read` keeps
/// the result of the latest read. If `wanted` is the same as for that read, the log is not read
/// again.
fn send_append<S: Storage>(
    core: &mut Core<S>,
    peer: NodeId,
    progress: &mut Progress,
    wanted: (LogId, u64),
    end: LogIndex,
    last_read: &mut LastRead,
) -> Result<(), StorageError> {
    let (prev_log, max_bytes) = wanted;
    if prev_log.index >= end {
        send_entries(core, peer, progress, prev_log, &Entries::empty());
        return Ok(());
    }
    let entries = match last_read {
        Some((read, entries)) if *read == wanted => entries,
        slot => match core.log.fetch(prev_log, max_bytes, Purpose::Send(peer))? {
            Fetched::Entries(entries) => &mut slot.insert((wanted, entries)).1,
            Fetched::Compacted => return send_snapshot(core, peer, progress),
            Fetched::NotYet => {
                progress.fetching = true;
                return Ok(());
            }
        },
    };
    if end < core.log.last_index() {
        let entries = up_to(end, prev_log, entries);
        progress.spend(entries.size_bytes());
        send_entries(core, peer, progress, prev_log, &entries);
    } else {
        progress.spend(entries.size_bytes());
        send_entries(core, peer, progress, prev_log, entries);
    }
    Ok(())
}

/// Returns only the entries up to index `end`. The leader must not send later entries to a witness
/// yet: see `end_for_witnesses`.
fn up_to(end: LogIndex, prev_log: LogId, entries: &Entries) -> Entries {
    let count = usize::try_from(end.since(prev_log.index)).unwrap_or(usize::MAX);
    entries.slice(0, count)
}

fn send_entries<S: Storage>(
    core: &mut Core<S>,
    peer: NodeId,
    progress: &mut Progress,
    prev_log: LogId,
    entries: &Entries,
) {
    let last = entries.last_id().unwrap_or(prev_log).index;
    let leader_commit = core.log.commit_index();
    progress.sent(last, entries.size_bytes());
    // The peer commits only up to the last entry of this message, so a higher commit index counts
    // as not sent.
    progress.commit_sent = progress.commit_sent.max(leader_commit.min(last));
    core.send(peer, || {
        Body::AppendEntries(AppendEntries {
            prev_log,
            leader_commit,
            entries: entries.clone(),
        })
    });
}

/// Sends a snapshot to a peer that has requested one, or that needs entries that the log no longer
/// contains (Raft 7). Sends nothing if no suitable snapshot exists yet.
fn send_snapshot<S: Storage>(
    core: &mut Core<S>,
    peer: NodeId,
    progress: &mut Progress,
) -> Result<(), StorageError> {
    // A peer that does not answer would probably not receive the snapshot.
    // A storage may create its snapshot from a state that the embedder has discarded.
    if !progress.recently_active || core.unapplied.lacks_state() {
        progress.fetching = true;
        return Ok(());
    }
    let request_index = core
        .log
        .compacted_through()?
        .max(progress.requested_snapshot().unwrap_or_default());
    let snapshot = match take_snapshot(core, peer, request_index)? {
        Some((snapshot, membership)) if membership.contains(peer) => Some(snapshot),
        Some((earlier, _)) => take_later_snapshot(core, peer, &earlier)?,
        None => None,
    };
    let Some(snapshot) = snapshot else {
        progress.snapshot_unavailable();
        return Ok(());
    };
    let last_included = snapshot.last_included;
    progress.become_snapshot(last_included.index);
    core.emit(&Event::SnapshotSent {
        peer,
        last_included,
    });
    core.send(peer, || Body::InstallSnapshot(Box::new(snapshot)));
    Ok(())
}

/// Returns a snapshot that is later than `earlier`, and contains `peer` as a member. A peer cannot
/// use a snapshot from before it was added.
fn take_later_snapshot<S: Storage>(
    core: &mut Core<S>,
    peer: NodeId,
    earlier: &Snapshot,
) -> Result<Option<Snapshot>, StorageError> {
    let later = earlier.last_included.index.next();
    let Some(snapshot) = request_snapshot(core, peer, later)? else {
        return Ok(None);
    };
    // Storages for raft-rs often return their old snapshot under the requested index. Its term can
    // then be wrong, but this does no harm, because the leader does not send it.
    if snapshot.last_included.index >= later && snapshot.conf_state == earlier.conf_state {
        want_snapshot(core, later);
        return Ok(None);
    }
    let checked = check_snapshot(core, peer, later, snapshot)?;
    Ok(checked
        .filter(|(_, membership)| membership.contains(peer))
        .map(|(snapshot, _)| snapshot))
}

fn want_snapshot<S: Storage>(core: &mut Core<S>, index: LogIndex) {
    let wanted = &mut core.next_ready().snapshot_wanted;
    *wanted = (*wanted).max(Some(index));
}

/// Asks the storage for a snapshot. If it has none yet, asks the embedder to create one.
fn request_snapshot<S: Storage>(
    core: &mut Core<S>,
    peer: NodeId,
    request_index: LogIndex,
) -> Result<Option<Snapshot>, StorageError> {
    match core.log.storage().snapshot(request_index, peer) {
        Err(StorageError::TemporarilyUnavailable) => {
            want_snapshot(core, request_index);
            Ok(None)
        }
        answer => answer.map(Some),
    }
}

/// Returns a snapshot from the storage, and its membership. The snapshot covers the log at least up
/// to `request_index`. Returns `None` if the storage has no such snapshot yet.
fn take_snapshot<S: Storage>(
    core: &mut Core<S>,
    peer: NodeId,
    request_index: LogIndex,
) -> Result<Option<(Snapshot, Membership)>, StorageError> {
    match request_snapshot(core, peer, request_index)? {
        Some(snapshot) => check_snapshot(core, peer, request_index, snapshot),
        None => Ok(None),
    }
}

/// Checks that the answer of the storage belongs to this log. Requests another snapshot if it is
/// outdated.
fn check_snapshot<S: Storage>(
    core: &mut Core<S>,
    peer: NodeId,
    request_index: LogIndex,
    mut snapshot: Snapshot,
) -> Result<Option<(Snapshot, Membership)>, StorageError> {
    let mut is_first = true;
    loop {
        let last = snapshot.last_included;
        if last.index >= request_index && last != LogId::ZERO && core.log.holds(last)? {
            break;
        }
        // Another thread can compact the log after `Storage` has returned the snapshot. Then there
        // is a later snapshot now.
        if !is_first || last.index >= core.log.compacted_through()? {
            return Err(StorageError::Contract(
                "the snapshot is not of this log, or too old",
            ));
        }
        is_first = false;
        let Some(next) = request_snapshot(core, peer, request_index)? else {
            return Ok(None);
        };
        snapshot = next;
    }
    match Membership::try_from(&snapshot.conf_state) {
        // A snapshot without the peer is not sent.
        Ok(members)
            if members.contains(peer)
                && !core.log.storage().amends_snapshot_members()
                && core.contradicts(snapshot.last_included.index, &members) =>
        {
            Err(StorageError::RunLoop(
                "a snapshot has the members of another position; create it with Applied::snapshot",
            ))
        }
        Ok(membership) => Ok(Some((snapshot, membership))),
        Err(_) => Err(StorageError::Contract(
            "the snapshot's membership is inconsistent",
        )),
    }
}

//! The checkers of the safety properties of Raft (Figure 3) and of the durability rules.
//!
//! Owns the history of a run: all leaders, log entries, commits, applied states and votes. Must not
//! know how runs are made. It receives every output and every change of a node, and returns the
//! first violation.
//!
//! Log Matching is checked by induction. Entries with the same term and index must have the same
//! content and the same predecessor on all nodes. So the checker examines each new entry only once.

mod clients;
mod history;
mod log_view;
mod losses;
mod output;
mod promises;
mod quorum;
mod reads;
mod rules;
mod state;
mod transfers;
mod windows;
mod witnesses;

use std::collections::BTreeMap;

use almadia::{Bytes, ConfState, LogId, LogIndex, Membership, NodeId, RoleKind, Storage, Term};

use self::clients::Clients;
use self::log_view::LogView;
use self::losses::Loss;
pub(crate) use self::promises::is_covered;
pub(crate) use self::quorum::is_quorum;
use self::reads::{ReadCounts, Reads};
pub(crate) use self::rules::{check_applied_change, check_uncommitted_changes};
pub(crate) use self::state::{check_has_state, check_read, check_returned_members};
use self::transfers::{TransferCounts, Transfers};
use self::windows::Windows;
use crate::embedder::Embedder;
use crate::host::Host;
use crate::node::Node;
use crate::settings::Checks;
use crate::stats::Stats;
use crate::violation::ViolationKind;

/// The state of a running node at the last check.
#[derive(Clone, Copy, Debug, Default)]
struct Seen {
    term: Term,
    commit: LogIndex,
    applied: LogIndex,
    /// The index up to which the node's committed entries were compared with the entries that
    /// leaders have committed.
    checked_commit: LogIndex,
}

/// An entry that the checker has seen: its term, a hash of its content, and the term of the
/// previous entry.
#[derive(Clone, Copy, Debug)]
struct Known {
    term: Term,
    digest: u64,
    previous: Term,
    is_change: bool,
}

/// The state of all state machines after one applied index.
#[derive(Clone, Debug)]
struct Applied {
    hash: u64,
    conf_state: ConfState,
}

#[derive(Clone, Debug)]
pub(crate) struct Checker {
    pub(crate) checks: Checks,
    leaders: BTreeMap<Term, (NodeId, u64)>,
    /// All entries that any node has ever had, by index.
    entries: Vec<Vec<Known>>,
    /// The id of the committed entry at each index. The first element is the position before the
    /// log, at index 0.
    committed: Vec<LogId>,
    /// For each committed entry, the term of the leader that committed it. Every leader of a later
    /// term must have the entry. A leader of an earlier term can lack it, even if it is elected
    /// after the commit. For example:
    ///
    /// 1. A candidate requests votes in term 3. The votes are delayed.
    /// 2. The leader of term 4 commits an entry.
    /// 3. The delayed votes arrive. The candidate becomes the leader of term 3, and lacks the
    ///    entry.
    committed_in: Vec<Term>,
    /// The highest commit index of the leader of each term.
    commit_of_term: BTreeMap<Term, LogIndex>,
    has_seen_raft_rs: bool,
    /// Whether a disk has kept entries without their commit index.
    pub(crate) has_lost_commits: bool,
    /// The state after each applied index.
    applied: BTreeMap<LogIndex, Applied>,
    votes: BTreeMap<(Term, NodeId), NodeId>,
    seen: Vec<Seen>,
    logs: Vec<LogView>,
    losses: Vec<Loss>,
    reads: Vec<Reads>,
    transfers: Vec<Transfers>,
    windows: Vec<Windows>,
    read_counts: ReadCounts,
    transfer_counts: TransferCounts,
    /// The number of commits while group commit was enabled.
    group_commits: u64,
    clients: Clients,
}

type Checked = Result<(), ViolationKind>;

impl Checker {
    pub(crate) fn new(nodes: usize) -> Self {
        Self {
            checks: Checks::default(),
            leaders: BTreeMap::new(),
            entries: vec![Vec::new()],
            committed: vec![LogId::ZERO],
            committed_in: vec![Term::ZERO],
            commit_of_term: BTreeMap::new(),
            has_seen_raft_rs: false,
            has_lost_commits: false,
            applied: BTreeMap::new(),
            votes: BTreeMap::new(),
            seen: vec![Seen::default(); nodes],
            logs: vec![LogView::default(); nodes],
            losses: vec![Loss::default(); nodes],
            reads: vec![Reads::default(); nodes],
            transfers: vec![Transfers::default(); nodes],
            windows: vec![Windows::default(); nodes],
            read_counts: ReadCounts::default(),
            transfer_counts: TransferCounts::default(),
            group_commits: 0,
            clients: Clients::new(nodes),
        }
    }

    /// Adds a node that has never been started.
    pub(crate) fn add_node(&mut self) {
        self.seen.push(Seen::default());
        self.logs.push(LogView::default());
        self.losses.push(Loss::default());
        self.reads.push(Reads::default());
        self.transfers.push(Transfers::default());
        self.windows.push(Windows::default());
        self.clients.add_node();
    }

    /// Returns the highest index that any node has applied.
    pub(crate) fn last_applied(&self) -> LogIndex {
        let last = self.applied.last_key_value();
        last.map_or(LogIndex::ZERO, |(&index, _)| index)
    }

    /// Returns the membership that was valid at `index`. Returns `None` if no node has applied any
    /// entry up to `index`.
    pub(crate) fn configuration_at(&self, index: LogIndex) -> Option<&ConfState> {
        let last = self.applied.range(..=index).next_back();
        last.map(|(_, applied)| &applied.conf_state)
    }

    /// Returns the membership after each applied entry whose index is higher than `index`.
    pub(crate) fn configurations_after(&self, index: LogIndex) -> impl Iterator<Item = &ConfState> {
        let later = self.applied.range(index.next()..);
        later.map(|(_, applied)| &applied.conf_state)
    }

    /// Fills in the counters of `stats` that only the checkers know, for example elections and
    /// commits.
    pub(crate) fn count(&self, stats: Stats) -> Stats {
        Stats {
            elections: self.leaders.len() as u64,
            commits: self.last_committed().0,
            reads: self.read_counts.answered,
            lease_reads: self.read_counts.by_lease,
            reads_dropped: self.read_counts.dropped,
            transfers: self.transfer_counts.succeeded,
            transfers_failed: self.transfer_counts.failed,
            group_commits: self.group_commits,
            ..stats
        }
    }

    /// Returns the highest term that had a leader.
    pub(crate) fn last_led(&self) -> Option<Term> {
        self.leaders.last_key_value().map(|(&term, _)| term)
    }

    /// Returns the highest index that any leader has committed.
    fn last_committed(&self) -> LogIndex {
        self.committed.last().copied().unwrap_or_default().index
    }

    // --- Requests ---

    /// Notes that a client is about to request a read. Must be called before the node receives the
    /// request.
    pub(crate) fn before_read(&mut self, at: usize, context: Bytes, may_use_lease: bool) {
        let committed = self.last_committed();
        self.clients.read_begins(at, context.clone());
        self.reads[at].asked(context, committed, may_use_lease);
    }

    /// Notes that the node rejected the last requested read.
    pub(crate) fn read_refused(&mut self, at: usize) {
        self.clients.read_refused(at);
        self.reads[at].refused();
    }

    /// Notes that a client is about to write the given value. Must be called before the node
    /// receives the request.
    pub(crate) fn before_write(&mut self, value: u64) {
        self.clients.write_begins(value);
    }

    /// Notes that the node rejected the write of the given value. The write must never take effect.
    pub(crate) fn write_refused(&mut self, value: u64) {
        self.clients.write_refused(value);
    }

    /// Notes that the node accepted the write of the given value, and appended it to its log at
    /// `id`.
    pub(crate) fn on_write(&mut self, at: usize, id: LogId, value: u64) {
        self.clients.write_taken(at, id, value);
    }

    /// Checks that a proposal of `bytes` bytes did not exceed the limit for uncommitted entries
    /// when the node accepted it. `committed` is the commit index of the node at that time.
    pub(crate) fn on_proposal<E: Embedder>(
        &mut self,
        host: &Host<E>,
        at: usize,
        (id, bytes): (LogId, u64),
        committed: LogIndex,
    ) -> Checked {
        let node = host.node.as_ref().and_then(Node::as_almadia);
        node.map_or(Ok(()), |node| {
            self.windows[at].on_proposal(node, id, bytes, committed)
        })
    }

    /// Checks linearizability: a single copy of the data could have given all the results that
    /// clients have seen.
    pub(crate) fn check_history(&self) -> Checked {
        Ok(self.clients.check()?)
    }

    /// Notes a leadership transfer that the node has accepted in `term`. `untold` is the number of
    /// earlier transfers that have ended, but whose results the node has not reported yet.
    pub(crate) fn on_transfer(&mut self, at: usize, transferee: NodeId, term: Term, untold: usize) {
        self.transfers[at].asked(transferee, term, untold);
    }

    /// Returns a description of a read or transfer that has no result yet, or `None` if there is
    /// none.
    pub(crate) fn without_end(&self, at: usize) -> Option<String> {
        let transfer = self.transfers[at].without_end();
        transfer.or_else(|| self.reads[at].without_end())
    }

    // --- Nodes ---

    /// Checks a node that was started from its disk.
    pub(crate) fn on_start<E: Embedder>(&mut self, host: &Host<E>, at: usize) -> Checked {
        let Some(node) = &host.node else {
            return Ok(());
        };
        let is_silent = node.as_almadia().is_none();
        self.has_seen_raft_rs |= is_silent;
        self.clients.forget(at, is_silent);
        self.losses[at] = Loss::default();
        self.reads[at] = Reads::new(is_silent);
        self.transfers[at] = Transfers::default();
        self.windows[at] = Windows::default();
        self.logs[at] = LogView::read(node.storage());
        for &[before, entry] in self.logs[at].pairs().collect::<Vec<_>>().iter() {
            let known = self.known(entry);
            match known {
                Some(known) if known.previous == before.term => {}
                Some(_) | None => {
                    return Err(ViolationKind::LogsDoNotMatch {
                        id: entry,
                        previous: before.term,
                        node: host.id,
                    });
                }
            }
        }
        self.seen[at] = Seen {
            term: node.current_term(),
            commit: node.commit_index(),
            applied: node.last_applied(),
            checked_commit: LogIndex::ZERO,
        };
        self.check_committed(host, at)
    }

    /// Checks how the last call has changed a node. Must run before the next call on any node.
    pub(crate) fn observe<E: Embedder>(&mut self, hosts: &[Host<E>], at: usize) -> Checked {
        let host = &hosts[at];
        let Some(node) = &host.node else {
            return Ok(());
        };
        let seen = &mut self.seen[at];
        let numbers = [
            ("current term", &mut seen.term.0, node.current_term().0),
            ("commit index", &mut seen.commit.0, node.commit_index().0),
            ("last applied", &mut seen.applied.0, node.last_applied().0),
        ];
        for (what, before, after) in numbers {
            if after < *before {
                return Err(ViolationKind::WentBack {
                    node: host.id,
                    what,
                    before: *before,
                    after,
                });
            }
            *before = after;
        }
        let term = node.current_term();
        let leads = node.role() == RoleKind::Leader;
        // A leader may commit entries and step down within one call.
        if leads || self.logs[at].led == Some(term) {
            self.observe_leader(hosts, at, term)?;
        }
        if !leads {
            self.logs[at].led = None;
        }
        if leads {
            witnesses::check_leader(host, term)?;
        }
        Ok(())
    }

    fn observe_leader<E: Embedder>(&mut self, hosts: &[Host<E>], at: usize, term: Term) -> Checked {
        let host = &hosts[at];
        let leader = (host.id, host.incarnation);
        let first = *self.leaders.entry(term).or_insert_with(|| leader);
        if first != leader {
            return Err(ViolationKind::TwoLeaders {
                term,
                first: first.0,
                second: host.id,
            });
        }
        if self.logs[at].led != Some(term) {
            self.logs[at].led = Some(term);
            self.check_leader_completeness(host.id, at, term)?;
        }
        let commit = self.seen[at].commit;
        self.commit_of_term.insert(term, commit);
        if commit.0 >= self.committed.len() as u64 {
            self.commit(hosts, at, commit)?;
        }
        self.check_committed(host, at)
    }

    fn check_leader_completeness(&self, leader: NodeId, at: usize, term: Term) -> Checked {
        let log = &self.logs[at];
        let earlier = self
            .committed_in
            .partition_point(|&committed| committed < term);
        for &entry in &self.committed[..earlier] {
            if entry.index >= log.before_first().index && log.at(entry.index) != Some(entry) {
                return Err(ViolationKind::LeaderLacksCommitted {
                    leader,
                    term,
                    entry,
                });
            }
        }
        Ok(())
    }

    /// Checks newly committed entries: a quorum must have stored them. Must be called when a leader
    /// reaches a higher commit index than all leaders before.
    fn commit<E: Embedder>(&mut self, hosts: &[Host<E>], at: usize, through: LogIndex) -> Checked {
        let host = &hosts[at];
        let log = &self.logs[at];
        let mut last = LogId::ZERO;
        while (self.committed.len() as u64) <= through.0 {
            let index = LogIndex(self.committed.len() as u64);
            let Some(entry) = log.at(index) else {
                return Err(ViolationKind::CommittedByNobody {
                    node: host.id,
                    index,
                });
            };
            self.committed.push(entry);
            self.committed_in.push(self.seen[at].term);
            last = entry;
        }
        let Some(node) = host.node.as_ref().filter(|_| self.checks.durability) else {
            return Ok(());
        };
        self.group_commits += u64::from(host.groups.in_force);
        // The checker counts the copies itself, because the arithmetic of the core may be wrong.
        let holds = |voter: NodeId| {
            let mut hosts = hosts.iter();
            hosts.any(|host| host.id == voter && host.disk.holds(last))
        };
        let has_quorum = |membership: &Membership| {
            let halves = [membership.incoming(), membership.outgoing()];
            let mut halves = halves.iter();
            halves.all(|half| is_quorum(half, &host.groups, holds))
        };
        witnesses::check_copies(hosts, host, last)?;
        let mut memberships = host.earlier_memberships.iter().chain([node.membership()]);
        if memberships.any(has_quorum) {
            Ok(())
        } else {
            Err(ViolationKind::CommittedNotDurable {
                leader: host.id,
                entry: last,
            })
        }
    }

    /// Checks the entries that a node considers committed. They must equal the entries that leaders
    /// have committed.
    pub(crate) fn check_committed<E: Embedder>(&mut self, host: &Host<E>, at: usize) -> Checked {
        let seen = &mut self.seen[at];
        let log = &self.logs[at];
        while seen.checked_commit < seen.commit {
            let index = seen.checked_commit.next().max(log.before_first().index);
            let Some(&committed) = self.committed.get(usize::try_from(index.0).unwrap_or(0)) else {
                return Err(ViolationKind::CommittedByNobody {
                    node: host.id,
                    index,
                });
            };
            if log.at(index) != Some(committed) {
                return Err(ViolationKind::CommittedDiffers {
                    node: host.id,
                    committed,
                    found: log.at(index).unwrap_or_default(),
                });
            }
            seen.checked_commit = index;
        }
        self.check_commit_rules(host, at)
    }

    fn known(&self, id: LogId) -> Option<Known> {
        let position = usize::try_from(id.index.0).ok()?;
        let mut known = self.entries.get(position)?.iter();
        known.find(|known| known.term == id.term).copied()
    }

    /// Returns the number of committed membership changes up to this index.
    pub(crate) fn changes_through(&self, index: LogIndex) -> usize {
        let committed = self.committed.iter().take_while(|it| it.index <= index);
        committed
            .filter(|&&id| self.known(id).is_some_and(|it| it.is_change))
            .count()
    }

    /// Checks an entry before a state machine applies it.
    pub(crate) fn before_apply<E: Embedder>(&self, host: &Host<E>, entry: LogId) -> Checked {
        let applied = host.machine.applied_index();
        if entry.index != applied.next() {
            return Err(ViolationKind::AppliedOutOfOrder {
                node: host.id,
                entry,
                applied,
            });
        }
        let committed = usize::try_from(entry.index.0)
            .ok()
            .and_then(|position| self.committed.get(position));
        match committed {
            Some(&committed) if committed == entry => Ok(()),
            Some(&committed) => Err(ViolationKind::CommittedDiffers {
                node: host.id,
                committed,
                found: entry,
            }),
            None => Err(ViolationKind::CommittedByNobody {
                node: host.id,
                index: entry.index,
            }),
        }
    }

    /// Checks a state machine after it has applied an entry or restored a snapshot.
    pub(crate) fn after_apply<E: Embedder>(&mut self, host: &Host<E>, at: usize) -> Checked {
        let (node, machine) = (host.id, &host.machine);
        // The entries that were handed out before the state was discarded have no effect.
        if host.lacks_state() {
            return Ok(());
        }
        let index = machine.applied_index();
        self.clients.applied(at, machine.applied());
        self.clients.serve(at, machine)?;
        // A witness has no state that could be compared.
        if host.is_witness && !self.applied.contains_key(&index) {
            return Ok(());
        }
        let known = self.applied.entry(index).or_insert_with(|| Applied {
            hash: machine.hash(),
            conf_state: machine.conf_state().clone(),
        });
        if known.hash != machine.hash() && !host.is_witness {
            return Err(ViolationKind::StatesDiffer { node, index });
        }
        // The first entries come before the change that adds the first voter.
        let is_before_changes = host.replays_members && machine.conf_state().voters.is_empty();
        if known.conf_state != *machine.conf_state() && !is_before_changes {
            let problem = format!(
                "its membership is {:?}, but the other nodes have {:?}",
                machine.conf_state(),
                known.conf_state
            );
            return Err(ViolationKind::MembershipDiffers {
                node,
                index,
                problem,
            });
        }
        Ok(())
    }

    /// Returns whether a leader has committed the entry with this term and index.
    pub(crate) fn is_committed(&self, id: LogId) -> bool {
        self.committed.contains(&id)
    }
}

/// Returns the id of the last entry in a storage. If the storage cannot read the index or the term,
/// this part of the id is zero.
pub(crate) fn last_of(storage: &impl Storage) -> LogId {
    let index = storage.last_index().unwrap_or_default();
    let term = storage.term(index).unwrap_or_default();
    LogId { term, index }
}

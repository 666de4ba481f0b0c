//! A wrapper that checks the results of a `Storage`.
//!
//! Owns the checks that are possible while a node runs. These checks compare results with the
//! documented rules, with each other, and with the writes. Must not depend on the test suite.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Mutex;

use almadia::{
    Acknowledged, Entries, EntriesRequest, Entry, InitialState, LogId, LogIndex, Membership,
    NodeId, Snapshot, Storage, StorageError, Term,
};

use super::Write;
use super::clause::Clause;
use super::place::locked;

/// The number of log ids that the wrapper remembers, to compare them with later results.
const REMEMBERED: usize = 32;

/// A [`Storage`] that checks the results of another storage. Each result must follow the
/// documentation of [`Storage`], which is called the contract.
///
/// Wrap the storage of a node in this type, in tests and in debug builds. Each call makes a few
/// additional calls on the storage. The memory use is limited.
///
/// If a result violates the contract, the call returns [`StorageError::Contract`], and the node
/// stops. If the wrapper was created with [`recording`](Self::recording), the call returns the
/// result unchanged. In both cases, [`breach`](Self::breach) returns the violation.
#[derive(Debug)]
pub struct CheckedStorage<S> {
    storage: S,
    passes_on: bool,
    seen: Mutex<Seen>,
}

/// A result that violates the contract of [`Storage`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Breach {
    /// The rule that the result violates.
    pub clause: Clause,
    /// A description of the call and its result.
    pub found: String,
}

impl fmt::Display for Breach {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; this violates the rule {}", self.found, self.clause)
    }
}

#[derive(Clone, Debug, Default)]
struct Seen {
    /// The highest first index that the storage has returned until now.
    first_index: LogIndex,
    ids: VecDeque<LogId>,
    breach: Option<Breach>,
}

type Verdict = Result<(), Breach>;

fn breach(clause: Clause, found: impl Into<String>) -> Breach {
    Breach {
        clause,
        found: found.into(),
    }
}

fn require(holds: bool, clause: Clause, found: impl FnOnce() -> String) -> Verdict {
    if holds {
        Ok(())
    } else {
        Err(breach(clause, found()))
    }
}

impl<S> CheckedStorage<S> {
    /// Wraps a storage. If a result violates the contract, the wrapper returns an error instead of
    /// this result.
    #[must_use]
    pub fn new(storage: S) -> Self {
        Self {
            storage,
            passes_on: false,
            seen: Mutex::default(),
        }
    }

    /// Wraps a storage. The wrapper returns all results unchanged, even if they violate the
    /// contract. Use [`breach`](Self::breach) to find out whether this has happened.
    #[must_use]
    pub fn recording(storage: S) -> Self {
        Self {
            passes_on: true,
            ..Self::new(storage)
        }
    }

    /// Returns the first violation of the contract, if there was one.
    #[must_use]
    pub fn breach(&self) -> Option<Breach> {
        locked(&self.seen).breach.clone()
    }

    /// Returns the underlying storage.
    #[must_use]
    pub const fn inner(&self) -> &S {
        &self.storage
    }

    /// Returns the underlying storage for writes. The wrapper forgets the log ids of earlier
    /// results, because you may change the entries.
    pub fn inner_mut(&mut self) -> &mut S {
        locked(&self.seen).ids.clear();
        &mut self.storage
    }

    /// Returns the underlying storage.
    #[must_use]
    pub fn into_inner(self) -> S {
        self.storage
    }

    /// Reports a completed write to the wrapper, which checks that later results reflect the write.
    /// Call this method before you acknowledge the write to the node.
    pub fn wrote(&self, write: &Write) {
        let mut seen = locked(&self.seen);
        if let Some(snapshot) = &write.snapshot {
            seen.ids.clear();
            seen.ids.push_back(snapshot.last_included);
            let first_index = snapshot.last_included.index.next();
            seen.first_index = seen.first_index.max(first_index);
        }
        for run in &write.entries {
            if let (Some(first), Some(last)) = (run.first_id(), run.last_id()) {
                seen.ids.retain(|id| id.index < first.index);
                seen.remember(first);
                seen.remember(last);
            }
        }
    }

    /// Returns the result of the underlying storage if this result follows the contract. Otherwise,
    /// records the violation and returns an error. A wrapper that was created with `recording` also
    /// records the violation, but still returns the result.
    fn conclude<T>(
        &self,
        answer: Result<T, StorageError>,
        verdict: Verdict,
    ) -> Result<T, StorageError> {
        let Err(breach) = verdict else {
            return answer;
        };
        let clause = breach.clause;
        locked(&self.seen).breach.get_or_insert(breach);
        if self.passes_on {
            answer
        } else {
            Err(StorageError::Contract(clause.words()))
        }
    }

    /// Compares a log id with the remembered log ids, and then remembers it too. Two entries with
    /// the same index must have the same term. An entry with a higher index must not have a lower
    /// term.
    fn check_id(&self, id: LogId) -> Verdict {
        let mut seen = locked(&self.seen);
        for &other in &seen.ids {
            let is_same = other.index != id.index || other.term == id.term;
            require(is_same, Clause::OnlyTheEmbedder, || {
                format!(
                    "the entry at index {} was {other}, but now is {id}",
                    id.index
                )
            })?;
            let (earlier, later) = if other.index < id.index {
                (other, id)
            } else {
                (id, other)
            };
            require(earlier.term <= later.term, Clause::Term, || {
                format!("entry {earlier} is before entry {later}, but has a higher term")
            })?;
        }
        seen.remember(id);
        Ok(())
    }
}

impl Seen {
    fn remember(&mut self, id: LogId) {
        if !self.ids.contains(&id) {
            self.ids.push_back(id);
        }
        if self.ids.len() > REMEMBERED {
            self.ids.pop_front();
        }
    }
}

impl<S: Storage> CheckedStorage<S> {
    fn check_initial_state(&self, state: &InitialState) -> Verdict {
        let hard_state = state.hard_state;
        let in_range = hard_state.current_term <= Term::MAX;
        let can_vote = hard_state.voted_for.is_none() || hard_state.current_term > Term::ZERO;
        require(in_range && can_vote, Clause::HardState, || {
            format!("{hard_state:?}")
        })?;
        if let Err(error) = Membership::try_from(&state.conf_state) {
            return Err(breach(Clause::ConfState, error.to_string()));
        }
        let (Ok(first), Ok(last)) = (self.storage.first_index(), self.storage.last_index()) else {
            return Ok(());
        };
        let commit_index = hard_state.committed();
        let is_committed = commit_index.next() >= first && commit_index <= last;
        require(is_committed, Clause::HardState, || {
            format!(
                "the commit index is {commit_index}, but the log contains the entries {first} to {last}"
            )
        })?;
        let Ok(term) = self.storage.term(last) else {
            return Ok(());
        };
        require(term <= hard_state.current_term, Clause::HardState, || {
            let current_term = hard_state.current_term;
            format!("the current term is {current_term}, but the last entry has the term {term}")
        })
    }

    fn check_entries(
        &self,
        request: &EntriesRequest,
        first_before: Option<LogIndex>,
        answer: &Result<Entries, StorageError>,
    ) -> Verdict {
        let asked = || format!("entries({} to {})", request.first, request.last);
        let is_range = request.first <= request.last;
        match answer {
            Ok(entries) => {
                let is_there = first_before.is_none_or(|first| request.first >= first);
                require(is_there, Clause::EntriesCompacted, || {
                    format!("{} returned compacted entries", asked())
                })?;
                self.check_run(request, entries)
            }
            Err(StorageError::Compacted) if is_range => {
                let first = self.storage.first_index();
                let is_gone = first.is_ok_and(|first| request.first < first);
                require(is_gone, Clause::EntriesCompacted, || {
                    format!(
                        "{} returned Compacted, but first_index() is not higher than the first requested entry",
                        asked()
                    )
                })
            }
            Err(StorageError::Unavailable) if is_range => {
                let last = self.storage.last_index();
                let is_beyond = last.is_ok_and(|last| request.last > last);
                require(is_beyond, Clause::Entries, || {
                    format!(
                        "{} returned Unavailable, but the log contains the requested entries",
                        asked()
                    )
                })
            }
            Err(_) => Ok(()),
        }
    }

    /// Checks the entries, and compares their terms with the results of `term`.
    fn check_run(&self, request: &EntriesRequest, entries: &Entries) -> Verdict {
        let found = |why: &str| {
            let (first, last) = (request.first, request.last);
            format!(
                "entries({first} to {last}, {} bytes) returned {why}",
                request.max_bytes
            )
        };
        let (Some(first), Some(last)) = (entries.first_id(), entries.last_id()) else {
            return Err(breach(Clause::Entries, found("no entries")));
        };
        let is_asked_for = first.index == request.first && last.index <= request.last;
        require(is_asked_for, Clause::Entries, || {
            found(&format!("the entries {first} to {last}"))
        })?;
        let before = LogId {
            term: first.term,
            index: first.index.previous(),
        };
        require(entries.follow(before), Clause::NoHole, || {
            let ids: Vec<LogId> = entries.iter().map(|entry| entry.id).collect();
            found(&format!("the entries {ids:?}"))
        })?;
        let bytes: u64 = entries.iter().map(Entry::size_bytes).sum();
        let is_within = entries.len() == 1 || bytes <= request.max_bytes;
        require(is_within, Clause::MaxBytes, || {
            found(&format!("{} entries of {bytes} bytes", entries.len()))
        })?;
        for id in [first, last] {
            let term = self.storage.term(id.index);
            let agrees = match &term {
                Ok(term) => *term == id.term,
                Err(error) => *error != StorageError::Unavailable,
            };
            require(agrees, Clause::Term, || {
                found(&format!(
                    "entry {id}, but term({}) returned {term:?}",
                    id.index
                ))
            })?;
            self.check_id(id)?;
        }
        Ok(())
    }

    fn check_term(
        &self,
        index: LogIndex,
        first_before: Option<LogIndex>,
        answer: &Result<Term, StorageError>,
    ) -> Verdict {
        match answer {
            Ok(term) => {
                let is_there = first_before.is_none_or(|first| index.next() >= first);
                require(is_there, Clause::TermCompacted, || {
                    format!("term({index}) returned {term}, but the entry is compacted")
                })?;
                let is_in_log = self.storage.last_index().is_ok_and(|last| index <= last);
                require(is_in_log, Clause::TermUnavailable, || {
                    format!("term({index}) returned {term}, but the log ends before this index")
                })?;
                let id = LogId { term: *term, index };
                require(id.is_position(), Clause::Term, || {
                    format!("term({index}) returned the invalid term {term}")
                })?;
                self.check_id(id)
            }
            Err(StorageError::Compacted) => {
                let first = self.storage.first_index();
                let is_gone = first.is_ok_and(|first| index.next() < first);
                require(is_gone, Clause::TermCompacted, || {
                    format!(
                        "term({index}) returned Compacted, but first_index() - 1 is not higher than this index"
                    )
                })
            }
            Err(StorageError::Unavailable) => {
                let last = self.storage.last_index();
                let is_beyond = last.is_ok_and(|last| index > last);
                require(is_beyond, Clause::TermUnavailable, || {
                    format!("term({index}) returned Unavailable, but the log contains this index")
                })
            }
            Err(error) => no_excuse("term", error),
        }
    }

    fn check_first_index(&self, answer: &Result<LogIndex, StorageError>) -> Verdict {
        let first = match answer {
            Ok(first) => *first,
            Err(error) => return no_excuse("first_index", error),
        };
        let is_index = first > LogIndex::ZERO && first.previous() <= LogIndex::MAX;
        require(is_index, Clause::FirstIndex, || {
            format!("first_index() returned the invalid index {first}")
        })?;
        let mut seen = locked(&self.seen);
        require(first >= seen.first_index, Clause::FirstIndex, || {
            format!(
                "first_index() returned {first}, but had already returned {}",
                seen.first_index
            )
        })?;
        seen.first_index = first;
        Ok(())
    }

    fn check_last_index(&self, answer: &Result<LogIndex, StorageError>) -> Verdict {
        let last = match answer {
            Ok(last) => *last,
            Err(error) => return no_excuse("last_index", error),
        };
        require(last <= LogIndex::MAX, Clause::LastIndex, || {
            format!("last_index() returned {last}, which is too high")
        })?;
        let first = self.storage.first_index();
        let is_bound = first.as_ref().map_or(true, |first| last.next() >= *first);
        require(is_bound, Clause::LastIndex, || {
            format!("last_index() returned {last}, but first_index() returned {first:?}")
        })?;
        let ends = [last, last.next()].map(|index| self.storage.term(index));
        // The log may have changed during the check.
        if self.storage.last_index() != Ok(last) {
            return Ok(());
        }
        let [inside, outside] = &ends;
        let is_end = *inside != Err(StorageError::Unavailable) && outside.is_err();
        require(is_end, Clause::LastIndex, || {
            format!(
                "last_index() returned {last}, but the terms at this index and at the next index are {ends:?}"
            )
        })
    }

    fn check_snapshot(&self, request_index: LogIndex, snapshot: &Snapshot) -> Verdict {
        let id = snapshot.last_included;
        let is_later = id.is_position() && id != LogId::ZERO && id.index >= request_index;
        require(is_later, Clause::Snapshot, || {
            format!("snapshot({request_index}) returned a snapshot that ends at entry {id}")
        })?;
        let membership = Membership::try_from(&snapshot.conf_state);
        let is_told = membership.is_ok_and(|membership| !membership.is_empty());
        // Do not compare the term of the snapshot with the log. The state machine may be ahead of
        // the log, and the log may contain another entry at this index
        // (`Config::max_apply_unpersisted_entries`).
        require(is_told, Clause::SnapshotMembership, || {
            let members = &snapshot.conf_state;
            format!(
                "snapshot({request_index}) returned a snapshot with the invalid membership {members:?}"
            )
        })
    }
}

/// Checks the error of a method that may return errors only if the storage has failed. Errors with
/// another meaning, such as `Compacted`, violate the contract.
fn no_excuse(method: &str, error: &StorageError) -> Verdict {
    let is_failure = !matches!(
        error,
        StorageError::Compacted | StorageError::Unavailable | StorageError::TemporarilyUnavailable
    );
    require(is_failure, Clause::Fails, || {
        format!("{method}() returned the error \"{error}\"")
    })
}

/// Compares the acknowledged state with the stored state. A difference means that the run loop has
/// omitted a write.
pub(crate) fn check_acknowledged<S: Storage>(storage: &S, acknowledged: &Acknowledged) -> Verdict {
    let Acknowledged {
        last_log,
        current_term,
        voted_for,
        ..
    } = *acknowledged;
    let found = storage.term(last_log.index);
    // If the storage cannot be read, it has failed. This does not mean that a write was omitted.
    let is_there = match &found {
        Ok(term) => *term == last_log.term,
        Err(error) => *error != StorageError::Unavailable,
    };
    require(is_there, Clause::ReflectsWrites, || {
        let index = last_log.index;
        format!("entry {last_log} was acknowledged, but term({index}) returned {found:?}")
    })?;
    let Ok(InitialState { hard_state, .. }) = storage.initial_state() else {
        return Ok(());
    };
    // The storage may already contain a later term, or a vote that is not acknowledged yet.
    let is_stored = hard_state.current_term > current_term
        || hard_state.current_term == current_term
            && (voted_for.is_none() || hard_state.voted_for == voted_for);
    require(is_stored, Clause::ReflectsWrites, || {
        format!(
            "term {current_term} with the vote {voted_for:?} was acknowledged, but {hard_state:?} is stored"
        )
    })
}

impl<S: Storage> Storage for CheckedStorage<S> {
    fn initial_state(&self) -> Result<InitialState, StorageError> {
        let answer = self.storage.initial_state();
        let verdict = match &answer {
            Ok(state) => self.check_initial_state(state),
            Err(error) => no_excuse("initial_state", error),
        };
        self.conclude(answer, verdict)
    }

    fn entries(&self, request: &EntriesRequest) -> Result<Entries, StorageError> {
        let first_before = self.storage.first_index().ok();
        let answer = self.storage.entries(request);
        let verdict = self.check_entries(request, first_before, &answer);
        self.conclude(answer, verdict)
    }

    fn term(&self, index: LogIndex) -> Result<Term, StorageError> {
        let first_before = self.storage.first_index().ok();
        let answer = self.storage.term(index);
        let verdict = self.check_term(index, first_before, &answer);
        self.conclude(answer, verdict)
    }

    fn first_index(&self) -> Result<LogIndex, StorageError> {
        let answer = self.storage.first_index();
        let verdict = self.check_first_index(&answer);
        self.conclude(answer, verdict)
    }

    fn last_index(&self) -> Result<LogIndex, StorageError> {
        let answer = self.storage.last_index();
        let verdict = self.check_last_index(&answer);
        self.conclude(answer, verdict)
    }

    fn snapshot(&self, request_index: LogIndex, to: NodeId) -> Result<Snapshot, StorageError> {
        let answer = self.storage.snapshot(request_index, to);
        let verdict = match &answer {
            Ok(snapshot) => self.check_snapshot(request_index, snapshot),
            Err(_) => Ok(()),
        };
        self.conclude(answer, verdict)
    }

    fn acknowledged(&self, acknowledged: &Acknowledged) -> Result<(), StorageError> {
        let answer = self.storage.acknowledged(acknowledged);
        self.conclude(answer, check_acknowledged(&self.storage, acknowledged))
    }
}

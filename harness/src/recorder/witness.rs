//! The storage of a recorded or replayed node. In a recorded node, it records the results of the
//! disk. In a replayed node, it returns the recorded results.
//!
//! Owns the requests of a node to its [`Storage`], and their results as values. Must not know their
//! encoding.

pub(super) mod ring;
pub(super) mod tape;

use std::collections::VecDeque;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use almadia::{
    Acknowledged, Entries, EntriesRequest, InitialState, LogIndex, NodeId, RawNode, Snapshot,
    Storage, StorageError, Term,
};

use self::tape::Tape;
use super::answer::{Answer, KnownEntries, Question, Reply};
use super::coding::{coded_enum, coded_struct};

coded_enum!(Question {
    0 InitialState,
    1 Entries(request),
    2 Term(index),
    3 FirstIndex,
    4 LastIndex,
    5 Snapshot { request_index, to },
    6 Acknowledged { last_log, current_term, voted_for },
    7 Duty(number),
    8 Duties(tally),
});
coded_enum!(Reply {
    0 InitialState(it),
    1 Entries(it),
    2 Known(it),
    3 Term(it),
    4 Index(it),
    5 Snapshot(it),
    6 Done,
});
coded_struct!(KnownEntries { ids, digest });
coded_struct!(Answer { question, reply });

/// The storage in a recorded or replayed node. All values of this type are equal, so that a
/// recorded node can equal a replayed node. If you clone the storage of a recorded node, the clone
/// contains a clone of the disk, but does not record anything.
pub struct Witness<S> {
    source: Source<S>,
}

enum Source<S> {
    Disk { disk: S, tape: Option<Tape<S>> },
    Script(Script),
}

impl<S> Witness<S> {
    pub(super) const fn of_disk(disk: S, tape: Option<Tape<S>>) -> Self {
        let source = Source::Disk { disk, tape };
        Self { source }
    }

    pub(super) const fn of_script(script: Script) -> Self {
        let source = Source::Script(script);
        Self { source }
    }

    /// Returns the disk, or `None` for a replayed node, which has no disk.
    #[must_use]
    pub const fn disk(&self) -> Option<&S> {
        match &self.source {
            Source::Disk { disk, .. } => Some(disk),
            Source::Script(_) => None,
        }
    }

    /// Returns a mutable reference to the disk, or `None` for a replayed node, which has no disk.
    pub const fn disk_mut(&mut self) -> Option<&mut S> {
        match &mut self.source {
            Source::Disk { disk, .. } => Some(disk),
            Source::Script(_) => None,
        }
    }

    pub(super) fn into_disk(self) -> Option<S> {
        match self.source {
            Source::Disk { disk, .. } => Some(disk),
            Source::Script(_) => None,
        }
    }
}

/// Copies the node without its disk.
pub(super) fn without_disk<S: Storage + Clone>(
    node: &mut RawNode<Witness<S>>,
) -> RawNode<Witness<S>> {
    let stand_in = Witness::of_script(Script::default());
    let witness = std::mem::replace(node.storage_mut(), stand_in);
    let copy = node.clone();
    *node.storage_mut() = witness;
    copy
}

impl<S: Storage> Witness<S> {
    fn ask<T: Clone>(
        &self,
        question: Question,
        ask: impl FnOnce(&S) -> Result<T, StorageError>,
        into_reply: impl FnOnce(T) -> Reply,
        from_reply: impl FnOnce(Reply) -> Option<T>,
    ) -> Result<T, StorageError> {
        match &self.source {
            Source::Disk { disk, tape } => {
                let answer = ask(disk);
                if let Some(tape) = tape {
                    tape.overhear(|| Answer {
                        question,
                        reply: answer.clone().map(into_reply),
                    });
                }
                answer
            }
            Source::Script(script) => script.answer(question, from_reply),
        }
    }
}

/// Creates a function that extracts this kind of value from a reply.
macro_rules! kind {
    ($kind:ident) => {
        |reply| {
            if let Reply::$kind(it) = reply {
                Some(it)
            } else {
                None
            }
        }
    };
}

impl<S: Storage> Storage for Witness<S> {
    fn initial_state(&self) -> Result<InitialState, StorageError> {
        let question = Question::InitialState;
        self.ask(
            question,
            S::initial_state,
            Reply::InitialState,
            kind!(InitialState),
        )
    }

    fn entries(&self, request: &EntriesRequest) -> Result<Entries, StorageError> {
        let question = Question::Entries(*request);
        self.ask(
            question,
            |disk| disk.entries(request),
            Reply::Entries,
            kind!(Entries),
        )
    }

    fn term(&self, index: LogIndex) -> Result<Term, StorageError> {
        let question = Question::Term(index);
        self.ask(question, |disk| disk.term(index), Reply::Term, kind!(Term))
    }

    fn first_index(&self) -> Result<LogIndex, StorageError> {
        self.ask(
            Question::FirstIndex,
            S::first_index,
            Reply::Index,
            kind!(Index),
        )
    }

    fn last_index(&self) -> Result<LogIndex, StorageError> {
        self.ask(
            Question::LastIndex,
            S::last_index,
            Reply::Index,
            kind!(Index),
        )
    }

    fn snapshot(&self, request_index: LogIndex, to: NodeId) -> Result<Snapshot, StorageError> {
        let question = Question::Snapshot { request_index, to };
        let ask = |disk: &S| disk.snapshot(request_index, to);
        self.ask(question, ask, Reply::Snapshot, kind!(Snapshot))
    }

    fn acknowledged(&self, acknowledged: &Acknowledged) -> Result<(), StorageError> {
        let question = Question::Acknowledged {
            last_log: acknowledged.last_log,
            current_term: acknowledged.current_term,
            voted_for: acknowledged.voted_for,
        };
        match &self.source {
            Source::Disk { disk, tape } => {
                let answer = disk.acknowledged(acknowledged);
                if let (Err(error), Some(tape)) = (&answer, tape) {
                    tape.overhear(|| Answer {
                        question,
                        reply: Err(error.clone()),
                    });
                }
                answer
            }
            Source::Script(script) => script.failure(&question).map_or(Ok(()), Err),
        }
    }
}

impl<S: Clone> Clone for Witness<S> {
    fn clone(&self) -> Self {
        match &self.source {
            Source::Disk { disk, .. } => Self::of_disk(disk.clone(), None),
            Source::Script(script) => Self::of_script(script.clone()),
        }
    }
}

impl<S> fmt::Debug for Witness<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Witness")
    }
}

impl<S> PartialEq for Witness<S> {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl<S> Eq for Witness<S> {}

impl<S> Hash for Witness<S> {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

/// The recorded results that the storage of a replayed node returns. All clones share them.
#[derive(Clone, Debug, Default)]
pub(super) struct Script(Arc<Mutex<Pages>>);

#[derive(Debug, Default)]
struct Pages {
    answers: VecDeque<Answer>,
    /// Whether a recorded call is being replayed. At other times, there are no recorded results, so
    /// requests for data return an error.
    is_open: bool,
    /// The first request that differs from the recording.
    trouble: Option<Asked>,
}

/// The first difference between the requests of a replayed call and of the recorded call. `now` is
/// the request in the replay, and `then` is the request in the recording. If one of the two calls
/// ended without a further request, its field is `None`.
#[derive(Debug)]
pub(super) struct Asked {
    pub(super) now: Option<Question>,
    pub(super) then: Option<Question>,
}

impl Script {
    fn pages(&self) -> MutexGuard<'_, Pages> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Begins a call with the given recorded results.
    pub(super) fn open(&self, answers: VecDeque<Answer>) {
        *self.pages() = Pages {
            answers,
            is_open: true,
            trouble: None,
        };
    }

    /// Ends a call. Returns the first difference between its requests and the recording.
    pub(super) fn close(&self) -> Option<Asked> {
        let pages = std::mem::take(&mut *self.pages());
        let unasked = pages.answers.into_iter().next().map(|answer| Asked {
            now: None,
            then: Some(answer.question),
        });
        pages.trouble.or(unasked)
    }

    /// Returns the recorded error of `question`, or `None` if the recording contains no error for
    /// it. Call this function only for `Question::Acknowledged` and `Question::Duty`. These
    /// questions are recorded only if they have failed, so `None` means success.
    pub(super) fn failure(&self, question: &Question) -> Option<StorageError> {
        let mut pages = self.pages();
        let next = pages.answers.front()?;
        if next.question != *question {
            return None;
        }
        pages.answers.pop_front()?.reply.err()
    }

    pub(super) fn answer<T>(
        &self,
        question: Question,
        from_reply: impl FnOnce(Reply) -> Option<T>,
    ) -> Result<T, StorageError> {
        let mut pages = self.pages();
        if !pages.is_open || pages.trouble.is_some() {
            return Err(StorageError::TemporarilyUnavailable);
        }
        match pages.answers.pop_front() {
            Some(answer) if answer.question == question => {
                let reply = answer.reply.map(from_reply).transpose();
                reply.unwrap_or(Err(StorageError::Contract(
                    "the recorded answer has another type",
                )))
            }
            other => {
                pages.trouble = Some(Asked {
                    now: Some(question),
                    then: other.map(|answer| answer.question),
                });
                Err(StorageError::Contract(
                    "the recording does not contain this answer",
                ))
            }
        }
    }
}

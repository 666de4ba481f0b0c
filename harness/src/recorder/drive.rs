//! The callbacks of `RawNode::drive` (`Duties`) for recorded and replayed nodes.
//!
//! Owns the recorded content of a call of [`RawNode::drive`](almadia::RawNode::drive): the callback
//! that failed, and a hash of the data that all callbacks received.

use std::collections::BTreeMap;

use almadia::{
    Committed, ConfState, Duties, Entry, LogId, LogIndex, LogWrite, Message, ReadState, Snapshot,
    Storage, StorageError, TransferOutcome,
};

use super::answer::{Answer, Question, Reply};
use super::coding::coded_struct;
use super::tally::{Duty, EarlierTally, Tally};
use super::witness::tape::Tape;
use super::witness::{Script, Witness};

coded_struct!(Tally {
    duties,
    messages,
    entries,
    committed_entries,
    digest,
});

/// Forwards each callback to the user's implementation. Passes on the user's own log store, not the
/// [`Witness`] that contains it in a recorded node. Also records a summary of all callbacks, and
/// the error of a callback that failed.
pub(super) struct Overheard<'a, S, D: ?Sized> {
    duties: &'a mut D,
    /// The tape of the node, or `None` if the node is not recorded.
    tape: Option<Tape<S>>,
    tally: Tally,
}

impl<'a, S: Storage, D: Duties<S> + ?Sized> Overheard<'a, S, D> {
    pub(super) const fn new(duties: &'a mut D, tape: Option<Tape<S>>) -> Self {
        Self {
            duties,
            tape,
            tally: Tally::EMPTY,
        }
    }

    fn note(&mut self, duty: &Duty<'_>) {
        if self.tape.is_some() {
            self.tally.add(duty);
        }
    }

    /// Records the error of the last callback, if it failed. Returns `result` unchanged.
    fn check(&self, result: Result<(), StorageError>) -> Result<(), StorageError> {
        if let (Err(error), Some(tape)) = (&result, &self.tape) {
            tape.overhear(|| Answer {
                question: Question::Duty(self.tally.duties),
                reply: Err(error.clone()),
            });
        }
        result
    }

    /// Records the summary of all callbacks during this call of `drive`.
    pub(super) fn end(self) {
        if let Some(tape) = self.tape.filter(|_| self.tally != Tally::EMPTY) {
            tape.overhear(|| Answer {
                question: Question::Duties(self.tally),
                reply: Ok(Reply::Done),
            });
        }
    }
}

impl<S: Storage, D: Duties<S> + ?Sized> Duties<Witness<S>> for Overheard<'_, S, D> {
    fn send(&mut self, messages: &mut Vec<Message>) {
        self.note(&Duty::Send(messages));
        self.duties.send(messages);
    }

    fn persist(
        &mut self,
        witness: &mut Witness<S>,
        write: LogWrite<'_>,
    ) -> Result<(), StorageError> {
        self.note(&Duty::Persist(&write));
        let result = self.duties.persist(disk(witness), write);
        self.check(result)
    }

    fn restore(
        &mut self,
        witness: &mut Witness<S>,
        snapshot: &Snapshot,
    ) -> Result<(), StorageError> {
        self.note(&Duty::Restore(snapshot));
        let result = self.duties.restore(disk(witness), snapshot);
        self.check(result)
    }

    fn apply(
        &mut self,
        witness: &mut Witness<S>,
        committed: &Committed<'_>,
        membership: Option<&ConfState>,
    ) -> Result<(), StorageError> {
        self.note(&Duty::Apply(committed, membership));
        let result = self.duties.apply(disk(witness), committed, membership);
        self.check(result)
    }

    fn answer_read(&mut self, read: ReadState) {
        self.note(&Duty::AnswerRead(&read));
        self.duties.answer_read(read);
    }

    fn create_snapshot(&mut self, witness: &mut Witness<S>, snapshot: Snapshot) {
        self.note(&Duty::CreateSnapshot(&snapshot));
        self.duties.create_snapshot(disk(witness), snapshot);
    }

    fn end_transfer(&mut self, outcome: TransferOutcome) {
        self.note(&Duty::EndTransfer(&outcome));
        self.duties.end_transfer(outcome);
    }

    fn keep_log_from(&mut self, witness: &mut Witness<S>, first_needed: LogIndex) {
        self.note(&Duty::KeepLogFrom(first_needed));
        self.duties.keep_log_from(disk(witness), first_needed);
    }
}

pub(super) fn disk<S>(witness: &mut Witness<S>) -> &mut S {
    let disk = witness.disk_mut();
    disk.unwrap_or_else(|| unreachable!("a recorded node has a disk"))
}

/// The callbacks of a replayed node. A callback fails if it also failed in the recording.
pub(super) struct Replayed<'a> {
    script: Script,
    tally: Tally,
    /// The summary to compare instead, if the recorded node followed earlier rules.
    earlier: Option<EarlierTally>,
    /// The entries that the node has written, or `None` if the recording does not refer to such
    /// entries. The callback `persist` adds new entries, because later results in the recording can
    /// refer to them.
    known: Option<&'a mut BTreeMap<LogId, Entry>>,
    /// A description of all callbacks, if the replay includes descriptions.
    text: Option<String>,
}

impl<'a> Replayed<'a> {
    pub(super) fn new(
        script: Script,
        known: Option<&'a mut BTreeMap<LogId, Entry>>,
        is_told: bool,
        has_earlier_rules: bool,
    ) -> Self {
        Self {
            script,
            tally: Tally::EMPTY,
            earlier: has_earlier_rules.then_some(EarlierTally::EMPTY),
            known,
            text: is_told.then(String::new),
        }
    }

    fn perform(&mut self, duty: &Duty<'_>) -> Result<(), StorageError> {
        self.tally.add(duty);
        if let Some(earlier) = &mut self.earlier {
            earlier.add(duty);
        }
        if let Some(text) = &mut self.text {
            *text += &format!("{duty:?}, ");
        }
        self.script
            .failure(&Question::Duty(self.tally.duties))
            .map_or(Ok(()), Err)
    }

    /// Compares the callbacks of this call with the recording. Returns their description, if the
    /// replay includes descriptions.
    pub(super) fn end(self) -> Option<String> {
        if self.tally != Tally::EMPTY {
            let question = Question::Duties(self.earlier.map_or(self.tally, EarlierTally::end));
            // The script stores any difference.
            let _ = self.script.answer(question, |_| Some(()));
        }
        self.text
    }
}

impl<S> Duties<S> for Replayed<'_> {
    fn send(&mut self, messages: &mut Vec<Message>) {
        let _ = self.perform(&Duty::Send(messages));
    }

    fn persist(&mut self, _: &mut S, write: LogWrite<'_>) -> Result<(), StorageError> {
        if let Some(known) = &mut self.known {
            let entries = write.entries.iter().flatten();
            known.extend(entries.map(|entry| (entry.id, entry.clone())));
        }
        self.perform(&Duty::Persist(&write))
    }

    fn restore(&mut self, _: &mut S, snapshot: &Snapshot) -> Result<(), StorageError> {
        self.perform(&Duty::Restore(snapshot))
    }

    fn apply(
        &mut self,
        _: &mut S,
        committed: &Committed<'_>,
        membership: Option<&ConfState>,
    ) -> Result<(), StorageError> {
        self.perform(&Duty::Apply(committed, membership))
    }

    fn answer_read(&mut self, read: ReadState) {
        let _ = self.perform(&Duty::AnswerRead(&read));
    }

    fn create_snapshot(&mut self, _: &mut S, snapshot: Snapshot) {
        let _ = self.perform(&Duty::CreateSnapshot(&snapshot));
    }

    fn end_transfer(&mut self, outcome: TransferOutcome) {
        let _ = self.perform(&Duty::EndTransfer(&outcome));
    }

    fn keep_log_from(&mut self, _: &mut S, first_needed: LogIndex) {
        let _ = self.perform(&Duty::KeepLogFrom(first_needed));
    }
}

//! Replays the calls of a recording, and finds the first result that differs.
//!
//! Owns the replayed node and the comparison. Must not know what the replay is used for.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::panic::{self, AssertUnwindSafe};

use almadia::{AcknowledgeError, Entries, Entry, LogId, MemStorage, RawNode, Ready, Storage};
use thiserror::Error;

use super::answer::{Answer, KnownEntries, Question, Reply};
use super::call::{Advance, Input, Visitor};
use super::coding::Malformed;
use super::drive;
use super::earlier::{self, EarlierRules};
use super::format::{Action, End, Recording, RecordingError, Step};
use super::lenient;
use super::lenient_settings::LAST_LENIENT_VERSION;
use super::outcome::{Outcome, Output};
use super::witness::{Asked, Script, Witness};
use crate::digest::Digest;
use crate::panics::panic_text;

/// A recording that is replayed step by step.
pub struct Replay<S = MemStorage> {
    recording: Recording,
    /// The steps that were read to find out how a lenient node has started.
    ahead: VecDeque<Result<Step, RecordingError>>,
    release: Option<String>,
    node: Option<RawNode<Witness<S>>>,
    script: Script,
    /// The translation, if the recorded node followed earlier rules.
    earlier: Option<EarlierRules>,
    /// The `Ready`s that later calls of `advance` need.
    readies: BTreeMap<u64, Box<Ready>>,
    /// All entries that the node has returned to be persisted. Recorded results of the storage can
    /// refer to these entries instead of repeating them. `None` if the recording contains no such
    /// references.
    known: Option<BTreeMap<LogId, Entry>>,
    /// The last step after which the hash of the replayed node was equal to the recorded hash.
    agreed: Option<u64>,
    is_told: bool,
    /// Whether the replay also makes calls that did not return in the recording.
    makes_unfinished: bool,
}

/// A replayed step with the same result as in the recording.
#[derive(Clone, Debug)]
pub struct Replayed {
    /// The number of the step. Step 0 is the first start.
    pub step: u64,
    /// The called method of [`RawNode`], or `new` for a start.
    pub method: &'static str,
    /// A description of the call and its result. It is `None` unless you have called
    /// [`Replay::told`].
    pub text: Option<String>,
    /// The panic message, if the call panicked in the replay and did not return in the recording.
    /// If the recorded call returned, a panic in the replay is a difference, and causes an error.
    pub panic: Option<String>,
    /// Whether the recording ends within this step. If so, the result of the call could not be
    /// compared.
    pub is_cut: bool,
}

impl fmt::Display for Replayed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = self.text.as_deref().unwrap_or(self.method);
        write!(f, "{} {text}", self.step)
    }
}

/// The first difference between a replay and its recording.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[error("step {step}: {call}: {kind}")]
pub struct Divergence {
    /// The number of the step.
    pub step: u64,
    /// The call.
    pub call: String,
    /// The difference.
    pub kind: DivergenceKind,
}

/// The difference between a replay and its recording.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum DivergenceKind {
    /// The call had a different result.
    #[error("expected {expected}, got {got}; the full result is {output}")]
    Outcome {
        /// The recorded result.
        expected: Outcome,
        /// The result of the replay.
        got: Outcome,
        /// The complete result of the replay, as text.
        output: String,
    },
    /// All results are equal, but the state of the replayed node differs from the recorded state.
    #[error(
        "the state of the node differs, although all results are equal: expected the hash \
         {expected:016x}, got {got:016x}; {}", since(*agreed)
    )]
    Node {
        /// The recorded hash.
        expected: u64,
        /// The hash of the replayed node.
        got: u64,
        /// The last step after which the recorded hash was equal to the hash of the replayed node.
        /// `None` if there was no earlier comparison since the start of the node.
        agreed: Option<u64>,
    },
    /// The node sent a different request to its storage, or called different callbacks in `drive`.
    #[error("expected the node to request {expected}, but it requested {got}")]
    Asked {
        /// The recorded request.
        expected: String,
        /// The request in the replay.
        got: String,
    },
    /// In the recorded run, the storage returned entries that differ from those that the node had
    /// written to it before.
    #[error(
        "the storage has returned other entries than the node had written, somewhere from {first} to \
         {last}; to see their content, record with StoredEntries::Whole"
    )]
    OtherEntries {
        /// The first of the entries that the storage returned.
        first: LogId,
        /// The last of the entries that the storage returned.
        last: LogId,
    },
    /// The call panicked, but the recorded call did not.
    #[error("expected {expected}, got a panic: {text}")]
    Panicked {
        /// The recorded result.
        expected: Outcome,
        /// The panic message.
        text: String,
    },
    /// The call returned, but the recorded call did not.
    #[error("expected that the call does not return, but it returned {got}")]
    Returned {
        /// The result of the replay.
        got: Outcome,
    },
}

fn since(agreed: Option<u64>) -> String {
    agreed.map_or_else(
        || "there was no earlier comparison".into(),
        |step| format!("the states were equal after step {step}"),
    )
}

/// An error that ends a replay.
#[derive(Debug, Error)]
pub enum ReplayError {
    /// The recording cannot be read.
    #[error(transparent)]
    Recording(#[from] RecordingError),
    /// The replay differs from the recording. Replay it with the release that has written it.
    #[error("divergence at {0}")]
    Diverged(Box<Divergence>),
}

impl<S: Storage + Clone> Replay<S> {
    /// Starts a replay at the beginning of a recording.
    #[must_use]
    pub fn new(recording: Recording) -> Self {
        Self {
            makes_unfinished: true,
            ..Self::from_base(None, recording)
        }
    }

    /// Starts a replay with `base`, a copy of the node from before the recorded calls. Omits calls
    /// that did not return in the recording.
    pub(super) fn from_base(base: Option<RawNode<Witness<S>>>, recording: Recording) -> Self {
        let script = Script::default();
        let node = base.map(|mut node| {
            *node.storage_mut() = Witness::of_script(script.clone());
            node
        });
        Self {
            recording,
            ahead: VecDeque::new(),
            release: None,
            node,
            script,
            earlier: None,
            readies: BTreeMap::new(),
            known: None,
            agreed: None,
            is_told: false,
            makes_unfinished: false,
        }
    }

    /// Adds a description of the call and its result to each step. These descriptions make the
    /// replay slower.
    #[must_use]
    pub fn told(mut self) -> Self {
        self.is_told = true;
        self
    }

    /// Returns the node after the last step, or `None` if it has not started.
    #[must_use]
    pub const fn node(&self) -> Option<&RawNode<Witness<S>>> {
        self.node.as_ref()
    }

    /// Returns the version of this crate that recorded the last replayed start of a node. Returns
    /// `None` before the first start.
    #[must_use]
    pub fn release(&self) -> Option<&str> {
        self.release.as_deref()
    }

    /// Returns the reason why the recording has no more steps. Returns `None` while there are
    /// further steps.
    #[must_use]
    pub fn end(&self) -> Option<End> {
        self.recording.end().filter(|_| self.ahead.is_empty())
    }

    /// Returns whether the rules of the node have changed since the recording. For the command
    /// `replay`.
    #[doc(hidden)]
    #[must_use]
    pub const fn has_earlier_rules(&self) -> bool {
        self.recording.version < super::format::CURRENT_RULES_SINCE
    }

    /// Returns the number and the text of the next step, without replaying it. For the command
    /// `replay`.
    ///
    /// # Errors
    ///
    /// If the step cannot be read.
    #[doc(hidden)]
    pub fn read_step(&mut self) -> Result<Option<(u64, String)>, RecordingError> {
        Ok(self.take_step()?.map(|step| {
            let text = match step.outcome {
                Some(outcome) => format!("{} => {outcome}", step.action),
                None => format!("{} has no recorded result", step.action),
            };
            (step.number, text)
        }))
    }

    /// Replays the next step. Returns `None` if there are no more steps.
    ///
    /// # Errors
    ///
    /// If the step cannot be read, or if its result differs from the recording. Do not continue
    /// after a difference, because the later results have no meaning.
    pub fn next_step(&mut self) -> Result<Option<Replayed>, ReplayError> {
        let Some(mut step) = self.take_step()? else {
            return Ok(None);
        };
        let action = step.action.clone();
        let mut replayed = Replayed {
            step: step.number,
            method: match &action {
                Action::Start(_) => "new",
                Action::Input(input) => input.method(),
            },
            text: None,
            panic: None,
            is_cut: step.is_cut,
        };
        let answers = std::mem::take(&mut step.answers);
        let result = if step.outcome.is_none() && !self.makes_unfinished {
            replayed.text = Some(format!("{action} has not returned"));
            Ok(())
        } else {
            self.resolve(answers).and_then(|answers| {
                self.script.open(answers);
                self.make(step, &mut replayed)
            })
        };
        match result {
            Ok(()) => Ok(Some(replayed)),
            Err(Trouble::Malformed(reason)) => {
                let step = replayed.step;
                Err(RecordingError::Malformed { step, reason }.into())
            }
            Err(Trouble::Differs(kind)) => Err(ReplayError::Diverged(Box::new(Divergence {
                step: replayed.step,
                call: action.to_string(),
                kind: *kind,
            }))),
        }
    }

    const fn is_lenient(&self) -> bool {
        self.recording.version <= LAST_LENIENT_VERSION
    }

    /// Returns the next step of the recording, with complete settings if it is a start.
    fn take_step(&mut self) -> Result<Option<Step>, RecordingError> {
        let mut step = match self.ahead.pop_front() {
            Some(step) => Some(step?),
            None => self.recording.next_step()?,
        };
        if let Some(step) = &mut step {
            let uses_ready = lenient::depends_on_loop(step) && self.is_ready_next();
            lenient::complete_start(step, uses_ready);
        }
        Ok(step)
    }

    /// Reads ahead, and returns whether the run loop calls `ready` before `drive` and before the
    /// next start.
    fn is_ready_next(&mut self) -> bool {
        while let Some(step) = self.recording.next_step().transpose() {
            let answer = match step.as_ref().map(|it| &it.action) {
                Ok(Action::Input(Input::TakeReady(_))) => Some(true),
                Ok(Action::Input(Input::Drive) | Action::Start(_)) | Err(_) => Some(false),
                Ok(Action::Input(_)) => None,
            };
            self.ahead.push_back(step);
            if let Some(answer) = answer {
                return answer;
            }
        }
        false
    }

    /// Replays this step, and compares the result with the recording.
    fn make(&mut self, step: Step, replayed: &mut Replayed) -> Result<(), Trouble> {
        let Step {
            action,
            outcome: expected,
            ..
        } = step;
        let call = self.is_told.then(|| action.to_string());
        let text = |what: fmt::Arguments<'_>| call.map(|call| format!("{call} {what}"));
        let made = panic::catch_unwind(AssertUnwindSafe(|| self.act(action, expected.as_ref())));
        let asked = self.script.close();
        let came = match made {
            Ok(came) => came?,
            Err(payload) => {
                let panic = panic_text(payload.as_ref());
                let Some(expected) = expected else {
                    replayed.text = text(format_args!("panics: {panic}"));
                    replayed.panic = Some(panic);
                    return Ok(());
                };
                let text = panic;
                return Err(DivergenceKind::Panicked { expected, text }.into());
            }
        };
        let Came {
            outcome: got,
            text: output,
        } = came;
        let output = output.unwrap_or_default();
        if let Some(expected) = expected {
            if let Some(asked) = asked {
                return Err(asked.into());
            }
            let is_translated = self.is_lenient() && lenient::is_same_halt(&got, &expected);
            if !got.agrees_with(&expected) && !is_translated {
                return Err(DivergenceKind::Outcome {
                    expected,
                    got,
                    output,
                }
                .into());
            }
        } else if !step.is_cut {
            return Err(DivergenceKind::Returned { got }.into());
        }
        replayed.text = text(format_args!("=> {output}"));
        self.compare_nodes(step.number, step.node)
    }

    fn compare_nodes(&mut self, step: u64, expected: Option<u64>) -> Result<(), Trouble> {
        let (Some(expected), Some(node)) = (expected, &self.node) else {
            return Ok(());
        };
        let got = Digest::of(node);
        if got != expected {
            let agreed = self.agreed;
            return Err(DivergenceKind::Node {
                expected,
                got,
                agreed,
            }
            .into());
        }
        self.agreed = Some(step);
        Ok(())
    }

    fn act(&mut self, action: Action, expected: Option<&Outcome>) -> Result<Came, Trouble> {
        let is_lenient = self.is_lenient();
        match action {
            Action::Start(start) => {
                self.readies.clear();
                let is_translated = self.recording.version <= earlier::LAST_VERSION;
                self.earlier = is_translated.then(EarlierRules::default);
                self.known = start.names_entries.then(BTreeMap::new);
                self.agreed = None;
                self.release = Some(start.release);
                let storage = Witness::of_script(self.script.clone());
                let result = match is_lenient {
                    true => lenient::start(start.config, storage),
                    false => RawNode::new(start.config, storage),
                };
                let outcome = match &result {
                    Ok(_) => Outcome::Done,
                    Err(error) => Outcome::refused(error),
                };
                let text = format!("{:?}", result.as_ref().map(drop));
                self.node = result.ok();
                Ok(Came {
                    outcome,
                    text: Some(text),
                })
            }
            Action::Input(input) => {
                let node = self
                    .node
                    .as_mut()
                    .ok_or(Malformed("a call to a node that has not started"))?;
                let eye = Eye {
                    readies: &mut self.readies,
                    known: self.known.as_mut(),
                    expected,
                    is_told: self.is_told,
                    has_earlier_rules: self.earlier.is_some(),
                    is_lenient,
                    script: &self.script,
                };
                Ok(match &mut self.earlier {
                    Some(earlier) => earlier.call(input, expected, node, eye),
                    None if is_lenient => lenient::call(input, expected, node, eye),
                    None => input.call(node, eye),
                })
            }
        }
    }

    /// Replaces references to earlier entries with these entries.
    fn resolve(&self, answers: VecDeque<Answer>) -> Result<VecDeque<Answer>, Trouble> {
        let resolved = answers.into_iter().map(|mut answer| {
            if let Ok(Reply::Known(known)) = &answer.reply {
                answer.reply = Ok(Reply::Entries(self.known_entries(known)?));
            }
            Ok(answer)
        });
        resolved.collect()
    }

    fn known_entries(&self, named: &KnownEntries) -> Result<Entries, Trouble> {
        let known = self.known.as_ref();
        let found = named.ids.iter().map(|id| known?.get(id).cloned());
        let found = found.collect::<Option<Entries>>();
        found
            .filter(|entries| Digest::of(entries) == named.digest)
            .ok_or_else(|| {
                let first = named.ids.first().copied().unwrap_or_default();
                let last = named.ids.last().copied().unwrap_or_default();
                DivergenceKind::OtherEntries { first, last }.into()
            })
    }
}

enum Trouble {
    Malformed(Malformed),
    Differs(Box<DivergenceKind>),
}

impl From<DivergenceKind> for Trouble {
    fn from(kind: DivergenceKind) -> Self {
        Self::Differs(Box::new(kind))
    }
}

impl From<Malformed> for Trouble {
    fn from(reason: Malformed) -> Self {
        Self::Malformed(reason)
    }
}

impl From<Asked> for Trouble {
    fn from(Asked { now, then }: Asked) -> Self {
        let text = |question: Option<Question>| {
            question.map_or_else(|| "nothing more".into(), |it| format!("{it:?}"))
        };
        let (expected, got) = (text(then), text(now));
        DivergenceKind::Asked { expected, got }.into()
    }
}

/// The result of a replayed call.
struct Came {
    outcome: Outcome,
    /// A description of the complete result, if it is needed.
    text: Option<String>,
}

/// Processes the results of replayed calls, and keeps the data that later calls need.
struct Eye<'a> {
    readies: &'a mut BTreeMap<u64, Box<Ready>>,
    known: Option<&'a mut BTreeMap<LogId, Entry>>,
    expected: Option<&'a Outcome>,
    is_told: bool,
    has_earlier_rules: bool,
    is_lenient: bool,
    script: &'a Script,
}

impl Eye<'_> {
    /// Has the same effect as `advance`, but does not need the `Ready`. The replay does not always
    /// have the `Ready`. The node may have returned it before the recording began, or the recorded
    /// call may have received the `Ready` of another node.
    fn advance_without<S: Storage + Clone>(
        &self,
        node: &mut RawNode<Witness<S>>,
        advance: Advance,
    ) -> Result<(), AcknowledgeError> {
        let Advance { number, applies_to } = advance;
        let foreign = [
            AcknowledgeError::ForeignReady { number },
            AcknowledgeError::NoSuchReady(number),
        ];
        for refusal in foreign {
            let refused = Outcome::refused(&refusal);
            if self.expected.is_some_and(|it| it.agrees_with(&refused)) {
                return Err(refusal);
            }
        }
        node.advance_by_number(number, applies_to)
    }
}

impl<S: Storage + Clone> Visitor<Witness<S>> for Eye<'_> {
    type Seen = Came;

    fn see(self, output: impl Output) -> Came {
        let outcome = output.outcome();
        let is_wanted = self.is_told || Some(&outcome) != self.expected;
        let text = is_wanted.then(|| format!("{output:?}"));
        if let Some(mut ready) = output.into_ready() {
            if let Some(known) = self.known {
                let entries = ready.entries.iter().flatten();
                known.extend(entries.map(|entry| (entry.id, entry.clone())));
            }
            // The node uses only the identity of the `Ready`, not its content.
            ready.messages = Vec::new();
            ready.snapshot = None;
            ready.entries = Vec::new();
            ready.messages_after_persist = Vec::new();
            ready.committed_entries = Vec::new();
            self.readies.insert(ready.number, ready);
        }
        Came { outcome, text }
    }

    fn advance(self, node: &mut RawNode<Witness<S>>, advance: Advance) -> Came {
        let ready = self.readies.remove(&advance.number);
        let result = match ready.filter(|ready| ready.applies_to() == advance.applies_to) {
            // A lenient node neither checked the order of its `Ready`s, nor withheld work for them.
            Some(_) if self.is_lenient => node
                .persisted(advance.number)
                .and_then(|()| advance.applies_to.map_or(Ok(()), |it| node.applied(it))),
            Some(ready) => node.advance(ready),
            None => self.advance_without(node, advance),
        };
        Visitor::<Witness<S>>::see(self, result)
    }

    fn drive(self, node: &mut RawNode<Witness<S>>) -> Came {
        let mut duties = drive::Replayed::new(
            self.script.clone(),
            self.known,
            self.is_told,
            self.has_earlier_rules,
        );
        let result = node.drive(&mut duties);
        let text = duties.end();
        Came {
            outcome: result.outcome(),
            text: text.map(|text| format!("{text}{result:?}")),
        }
    }
}

//! Replays the formats 1 to 8, whose nodes accepted calls that a node now refuses.
//!
//! Owns the translation of their settings and calls. Those nodes differed in these points:
//!
//! * They took their membership from the storage, and used their seed without a factor.
//! * They returned reads before their index was applied, and continued behind the start of the log.
//! * They accepted empty commands, any membership change, and `Ready`s in any order.
//! * They kept their state after `request_snapshot`, and forgot that their log had lost entries.
//!
//! `earlier.rs` translates the further differences of the formats 1 to 5.

use almadia::{
    ChangeError, ConfState, Config, LogId, MemberChange, Membership, MembershipChange, RawNode,
    StartError, StepError, Storage,
};

use super::answer::{Answer, Question, Reply};
use super::call::{Input, Visitor};
use super::format::{Action, Step};
use super::lenient_settings::LenientSettings;
use super::outcome::Outcome;

/// Returns the settings of a start, and the recorded answer for the position before its log, if
/// `ready` would have continued from there.
fn gap(step: &Step) -> Option<(&LenientSettings, &Answer, LogId)> {
    let Action::Start(start) = &step.action else {
        return None;
    };
    let settings = start.lenient.as_deref()?;
    let (answer, id) = step.answers.iter().find_map(|answer| {
        let (&Question::Term(index), &Ok(Reply::Term(term))) = (&answer.question, &answer.reply)
        else {
            return None;
        };
        Some((answer, LogId { term, index }))
    })?;
    let is_behind = settings.applied.index < id.index && step.outcome == Some(Outcome::Done);
    (is_behind && !settings.halts_behind_log).then_some((settings, answer, id))
}

/// Returns whether the translation of this step depends on the run loop, which only later steps
/// show.
pub(super) fn depends_on_loop(step: &Step) -> bool {
    gap(step).is_some()
}

/// Adds the membership to the settings, if the step is the start of a lenient node. With
/// `uses_ready`, a state machine that is behind the start of its log counts as restored.
pub(super) fn complete_start(step: &mut Step, uses_ready: bool) {
    let gap = gap(step).filter(|_| uses_ready);
    let gap = gap.map(|(_, answer, id)| (answer.clone(), id));
    let Action::Start(start) = &mut step.action else {
        return;
    };
    let first = step.answers.front().map(|it| &it.reply);
    let (Some(settings), Some(Ok(Reply::InitialState(stored)))) = (&start.lenient, first) else {
        return;
    };
    let applied = gap.as_ref().map_or(settings.applied, |it| it.1);
    if let Ok(config) = settings.config(applied, stored.conf_state.clone()) {
        start.config = config;
        // The node compares this position with its log.
        step.answers.extend(gap.map(|it| it.0));
    }
}

/// Starts a node with the settings of [`complete_start`].
pub(super) fn start<S: Storage>(config: Config, storage: S) -> Result<RawNode<S>, StartError> {
    // A lenient node checked its membership before it read its log.
    if let Some(Err(error)) = config
        .applied()
        .map(|it| Membership::try_from(it.conf_state()))
    {
        storage.initial_state()?;
        return Err(error.into());
    }
    let mut node = RawNode::new(config, storage)?;
    node.expect_persisted();
    Ok(node)
}

/// Makes a recorded call with the effect that it had on a lenient node.
pub(super) fn call<S: Storage + Clone, V: Visitor<S>>(
    input: Input,
    expected: Option<&Outcome>,
    node: &mut RawNode<S>,
    visitor: V,
) -> V::Seen {
    #[allow(clippy::wildcard_enum_match_arm, reason = "the other calls are equal")]
    match input {
        Input::Propose(call) => visitor.see(node.propose_any(call.context, call.data)),
        Input::RequestSnapshot(_) => visitor.see(node.request_snapshot_keeping_state()),
        Input::ApplyConfChange(call) => visitor.see(apply_any_change(node, &call.change)),
        Input::Step(call) if matches!(expected, Some(Outcome::Refused { .. })) => {
            let before = node.clone();
            let result = node.step(call.message);
            if let Err(StepError::CommitBeyondLog { .. }) = result {
                *node = before;
            }
            visitor.see(result)
        }
        input => input.call(node, visitor),
    }
}

fn apply_any_change<S: Storage>(
    node: &mut RawNode<S>,
    change: &MembershipChange,
) -> Result<ConfState, ChangeError> {
    match node.apply_conf_change(change) {
        Err(ChangeError::NotNext | ChangeError::AmbiguousRejection) => {
            node.force_unsafe_conf_change(change)?;
            // The call has also taken the place of the next committed change, if there was one.
            drop(node.apply_conf_change(&MembershipChange::of([MemberChange::Nothing])));
        }
        result => drop(result?),
    }
    Ok(node.membership().to_conf_state())
}

/// Returns whether both results are the halt of a node behind its log, whose error has changed.
pub(super) fn is_same_halt(got: &Outcome, expected: &Outcome) -> bool {
    [got, expected].iter().all(|outcome| {
        matches!(outcome, Outcome::Refused { error, .. }
            if error.contains("the log begins after Config::applied"))
    })
}

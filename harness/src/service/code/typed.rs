//! A version of a [`Service`], without its type.

use std::any::Any;
use std::fmt::Debug;

use almadia_host::host_engine::{
    CallFormat, answer_of, decode_answer, decode_reply, encode_call, encode_query,
};
use almadia_host::{CallError, Placeable, Served, Service};
use bytes::Bytes;

use super::subject::Subject;
use crate::Dice;

/// One version of a service, of any type.
pub(crate) trait Program {
    fn version(&self) -> u32;
    fn open(&self) -> Box<dyn Subject>;
    /// Returns a random call for a state of this program, and its description.
    fn call(&self, state: &dyn Any, dice: &mut Dice, format: CallFormat<'_>) -> (Bytes, String);
    /// Returns the reason why a caller would get no reply from this result.
    fn lacks_reply(&self, result: &[u8]) -> Option<String>;
    /// Returns whether two states are equal. `None` if one of them belongs to another program.
    fn are_equal(&self, first: &dyn Any, second: &dyn Any) -> Option<bool>;
}

impl<S, N, C> Program for (N, C)
where
    S: Service<Command: Debug>,
    N: Fn() -> S,
    C: Fn(&S, &mut Dice) -> S::Command,
{
    fn version(&self) -> u32 {
        S::VERSION
    }

    fn open(&self) -> Box<dyn Subject> {
        Box::new(Served::new(self.0()))
    }

    fn call(&self, state: &dyn Any, dice: &mut Dice, format: CallFormat<'_>) -> (Bytes, String) {
        let command = self.1(served::<S>(state), dice);
        let text: String = format!("{command:?}").chars().take(200).collect();
        let bytes =
            encode_call::<S>(&command, format).unwrap_or_else(|error| panic!("{text} is {error}"));
        (bytes, text)
    }

    fn lacks_reply(&self, result: &[u8]) -> Option<String> {
        let error = decode_reply::<S>(result).err()?;
        matches!(error, CallError::Reply(_) | CallError::OtherCommand).then(|| error.to_string())
    }

    fn are_equal(&self, first: &dyn Any, second: &dyn Any) -> Option<bool> {
        Some(**first.downcast_ref::<Served<S>>()? == **second.downcast_ref::<Served<S>>()?)
    }
}

/// One version of a service that can be placed.
pub(crate) trait PlacedProgram: Send + Sync {
    fn program(&self) -> &dyn Program;
    fn is_new(&self) -> bool;
    fn copy(&self, state: &dyn Any) -> Box<dyn Any + Send>;
    /// Returns a random question for a state of this program.
    fn question(&self, state: &dyn Any, dice: &mut Dice) -> Bytes;
    /// Answers a question, and decodes the answer.
    fn answer(&self, state: &dyn Any, question: &[u8]) -> Result<(), String>;

    fn version(&self) -> u32 {
        self.program().version()
    }
}

/// The functions for the first state and for commands, the one for questions, and whether the
/// program is the new one.
pub(crate) struct Placeably<N, C, Q>(pub(crate) (N, C), pub(crate) Q, pub(crate) bool);

fn served<S: Service>(state: &dyn Any) -> &Served<S> {
    state.downcast_ref().expect("the host runs this program")
}

impl<S, N, C, Q> PlacedProgram for Placeably<N, C, Q>
where
    S: Service<Command: Debug> + Placeable,
    N: Fn() -> S + Send + Sync,
    C: Fn(&S, &mut Dice) -> S::Command + Send + Sync,
    Q: Fn(&S, &mut Dice) -> S::Question + Send + Sync,
{
    fn program(&self) -> &dyn Program {
        &self.0
    }

    fn is_new(&self) -> bool {
        self.2
    }

    fn copy(&self, state: &dyn Any) -> Box<dyn Any + Send> {
        Box::new(Served::new(S::clone(served::<S>(state))))
    }

    fn question(&self, state: &dyn Any, dice: &mut Dice) -> Bytes {
        let question = encode_query::<S>(&self.1(served::<S>(state), dice));
        question.unwrap_or_else(|error| panic!("a question cannot be encoded: {error}"))
    }

    fn answer(&self, state: &dyn Any, question: &[u8]) -> Result<(), String> {
        decode_answer::<S>(&answer_of(served::<S>(state), question)?).map(drop)
    }
}

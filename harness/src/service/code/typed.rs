//! A version of a [`Service`], without its type.

use std::any::Any;
use std::fmt::Debug;

use almadia_host::host_engine::{Key, decode_reply, encode_call};
use almadia_host::{CallError, Served, Service};
use bytes::Bytes;

use super::observed::Subject;
use crate::Dice;

/// One version of a service, of any type.
pub(crate) trait Program {
    fn version(&self) -> u32;
    fn open(&self) -> Box<dyn Subject>;
    /// Returns a random call for a state of this program, and its description.
    fn call(&self, state: &dyn Any, dice: &mut Dice, key: Option<&Key>) -> (Bytes, String);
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

    fn call(&self, state: &dyn Any, dice: &mut Dice, key: Option<&Key>) -> (Bytes, String) {
        let state: &Served<S> = state.downcast_ref().expect("the host runs this program");
        let command = self.1(state, dice);
        let text: String = format!("{command:?}").chars().take(200).collect();
        let bytes =
            encode_call::<S>(&command, key).unwrap_or_else(|error| panic!("{text} is {error}"));
        (bytes, text)
    }

    fn lacks_reply(&self, result: &[u8]) -> Option<String> {
        let error = decode_reply::<S>(result).err()?;
        matches!(error, CallError::Reply(_)).then(|| error.to_string())
    }

    fn are_equal(&self, first: &dyn Any, second: &dyn Any) -> Option<bool> {
        Some(**first.downcast_ref::<Served<S>>()? == **second.downcast_ref::<Served<S>>()?)
    }
}

//! The transactions of the simulator's state machines.
//!
//! An evaluation accepts, refuses or fails at random, so two evaluations of one request often
//! differ. Its command ends with the state that it has read. So the history can check what has come
//! in between.

use std::io;

use almadia_host::{Keys, Transactional};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::injector::Hook;
use super::observed::{Wrapped, with_point};
use crate::Dice;
use crate::service::history::Point;

#[derive(Serialize, Deserialize)]
pub(crate) struct Request {
    pub(crate) number: u64,
    /// One bit for each key. All bits stand for the whole group.
    pub(crate) keys: u8,
    /// Whether the caller has an old program that names no key. This field does not reach the
    /// leader.
    #[serde(skip)]
    pub(crate) omits_keys: bool,
    pub(crate) command: Bytes,
}

impl PartialEq for Request {
    fn eq(&self, other: &Self) -> bool {
        (self.number, self.keys, &self.command) == (other.number, other.keys, &other.command)
    }
}

#[derive(Serialize, Deserialize, PartialEq)]
pub(crate) struct Response {
    pub(crate) read: Point,
    pub(crate) is_accepted: bool,
}

impl<const DISK: bool> Transactional for Wrapped<DISK> {
    type Request = Request;
    type Response = Response;

    fn keys(request: &Request) -> Keys {
        match request.keys {
            u8::MAX => Keys::all(),
            keys => Keys::of(
                (0..8)
                    .filter(|it| keys >> it & 1 == 1 && !request.omits_keys)
                    .map(|it: u8| [it]),
            ),
        }
    }

    fn evaluate(&self, request: Request) -> io::Result<(Option<Bytes>, Response)> {
        let Self(it) = self;
        it.injector.call(Hook::Answer, it.group)?;
        let mut dice =
            Dice::new(request.number ^ it.point.hash ^ (it.injector.machine as u64) << 32);
        if dice.chance(50) {
            return Err(io::Error::other("simulated failure"));
        }
        let (read, is_accepted) = (it.point, dice.chance(650));
        let command = is_accepted.then(|| [request.command, with_point(read, &[])].concat().into());
        Ok((command, Response { read, is_accepted }))
    }
}

//! A place in a feed, and its text.

use std::cmp::Ordering;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use thiserror::Error;

use crate::service::History;

/// A place between two events of a [`Feed`](super::Feed), in one [`History`]. It works on all hosts,
/// and after their restarts.
///
/// Store it together with the data that you have derived from the events before it. Its text and
/// its encoding are those of an event id over HTTP, and later releases read them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Cursor {
    pub(crate) history: History,
    pub(crate) position: Position,
}

/// The index of a command, and the number of its events that precede a place.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct Position(pub(crate) u64, pub(crate) u64);

impl Cursor {
    /// Returns the history to which this cursor belongs.
    #[must_use]
    pub const fn history(&self) -> History {
        self.history
    }

    /// Returns whether the subscriber has all events of the last command. Its data then equals a
    /// state that the group has had. The text of such a cursor ends with `-0`.
    #[must_use]
    pub const fn is_between_commands(&self) -> bool {
        self.position.1 == 0
    }
}

/// Only the cursors of one history have an order.
impl PartialOrd for Cursor {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        (self.history == other.history).then(|| self.position.cmp(&other.position))
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Position(index, seen) = self.position;
        write!(f, "{:010x}-{index}-{seen}", self.history.0)
    }
}

/// The error for a text that is no [`Cursor`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("this is no cursor. Pass the unchanged cursor of an event or of a query")]
#[non_exhaustive]
pub struct ParseCursorError;

impl FromStr for Cursor {
    type Err = ParseCursorError;

    fn from_str(text: &str) -> Result<Self, ParseCursorError> {
        let mut parts = text.trim().splitn(3, '-');
        let mut number = |radix| {
            let number = parts.next().map(|it| u64::from_str_radix(it, radix));
            number.and_then(Result::ok).ok_or(ParseCursorError)
        };
        Ok(Self {
            history: History(number(16)?),
            position: Position(number(10)?, number(10)?),
        })
    }
}

impl Serialize for Cursor {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'a> Deserialize<'a> for Cursor {
    fn deserialize<D: Deserializer<'a>>(from: D) -> Result<Self, D::Error> {
        let text = String::deserialize(from)?;
        text.parse().map_err(de::Error::custom)
    }
}

#[cfg(test)]
#[test]
fn a_cursor_comes_back_from_its_text() {
    let cursor = Cursor {
        history: History(0xabc),
        position: Position(17, 2),
    };
    assert_eq!(cursor.to_string(), "0000000abc-17-2");
    assert_eq!("0000000ABC-17-2\r\n".parse(), Ok(cursor));
    for wrong in ["", "17", "abc-17", "abc-17-2-0", "abc--2", "ä-1-1"] {
        assert_eq!(wrong.parse::<Cursor>(), Err(ParseCursorError), "{wrong}");
    }
}

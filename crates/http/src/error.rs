//! The errors of the server and of the client.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Why a request has failed, or why a server or a client cannot start.
///
/// On the wire, this is a problem of RFC 9457 with the further fields `kind` and `may_be_applied`.
/// A command that was shed also has `is_overloaded`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Error {
    kind: ErrorKind,
    detail: String,
    may_be_applied: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_overloaded: bool,
}

/// The sort of an [`Error`]. JSON has it in snake case, such as `not_found`.
// A program can store the numbers, so a new kind gets the next free one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ErrorKind {
    /// The request or a setting is wrong. Status 400. Correct what the message names.
    Invalid = 0,
    /// The token is missing or wrong. Status 401. Send a token for this route.
    Unauthorized = 1,
    /// The program refuses this command or route, or the request comes from another site. Status
    /// 403. Check what the program allows, and the origin of your page.
    Forbidden = 2,
    /// There is no such group or route. Status 404. Correct the path, or create the group.
    NotFound = 3,
    /// The route has no such method. Status 405. Correct the method.
    WrongMethod = 4,
    /// The request has not arrived in time. Status 408. Send it again.
    TooSlow = 5,
    /// The cluster refuses the request in its current state. Status 409. Remove the cause that the
    /// message names.
    Conflict = 6,
    /// The group may have forgotten the idempotency key, so this attempt has no effect. Status 410.
    /// Query whether an earlier attempt was applied.
    KeyForgotten = 7,
    /// The group has dropped events that follow the cursor. Status 410. Read the state again, and
    /// subscribe with its cursor.
    CursorTooOld = 12,
    /// The cursor belongs to another group, or to the time before a restore or a recovery. Status
    /// 410. Read the state again, and subscribe with its cursor.
    OtherHistory = 13,
    /// The group has split after the cursor. Status 410. Read the states of both parts, and
    /// subscribe with their cursors.
    Split = 14,
    /// The request is too large. Status 413. Split it, or raise the limits of the server.
    TooLarge = 8,
    /// The content type is neither JSON nor MessagePack. Status 415. Set `Content-Type`.
    WrongFormat = 9,
    /// A command without a key may have been applied, so a retry could apply it twice. Status 424,
    /// because many clients and proxies repeat a request after a status from 500 on. Query whether
    /// it was applied, and send later commands with `Idempotency-Key`.
    OutcomeUnknown = 15,
    /// This host cannot serve the request now. Status 503. Use another host, or try again later.
    Unavailable = 10,
    /// The service has failed, or a reply cannot be encoded or decoded. Status 500. A client also
    /// reports an unknown kind in this way. Check the status of the host, and the types of the
    /// client.
    #[serde(other)]
    Failed = 11,
}

impl Error {
    pub(crate) fn new(kind: ErrorKind, detail: impl fmt::Display) -> Self {
        Self {
            kind,
            detail: detail.to_string(),
            may_be_applied: false,
            is_overloaded: false,
        }
    }

    pub(crate) fn invalid(detail: impl fmt::Display) -> Self {
        Self::new(ErrorKind::Invalid, detail)
    }

    pub(crate) fn unavailable(detail: impl fmt::Display) -> Self {
        Self::new(ErrorKind::Unavailable, detail)
    }

    pub(crate) fn maybe_applied(mut self, may_be_applied: bool) -> Self {
        self.may_be_applied |= may_be_applied;
        self
    }

    /// A query or a search changes nothing, whatever has happened to it.
    pub(crate) fn unapplied(mut self) -> Self {
        self.may_be_applied = false;
        self
    }

    /// Returns the sort of the error.
    #[must_use]
    pub const fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// Returns whether a feed cannot continue at its cursor. Then read the state again, and
    /// subscribe with the new cursor.
    #[must_use]
    pub const fn ends_feed(&self) -> bool {
        use ErrorKind::{CursorTooOld, OtherHistory, Split};
        matches!(self.kind, CursorTooOld | OtherHistory | Split)
    }

    /// Returns whether the command may have been applied, or may still be applied later.
    #[must_use]
    pub const fn may_be_applied(&self) -> bool {
        self.may_be_applied
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.detail)
    }
}

/// A `main` that returns an error prints this, so it is the same sentence. `{:#?}` adds the kind.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match f.alternate() {
            true => write!(f, "{} ({:?})", self.detail, self.kind),
            false => f.write_str(&self.detail),
        }
    }
}

impl std::error::Error for Error {}

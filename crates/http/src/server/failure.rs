//! The responses for errors.

use almadia_host::{
    BackupError, CallError, FeedError, PlacementError, ReadError, RecoveryError, WriteError,
};
use axum::http::StatusCode;
use axum::http::header::{CONTENT_TYPE, RETRY_AFTER, WWW_AUTHENTICATE};
use axum::response::{AppendHeaders, IntoResponse, Response};
use serde::Serialize;

use crate::error::{Error, ErrorKind};

pub(super) const PROBLEM: &str = "application/problem+json";
pub(super) const RETRY_SECONDS: &str = "1";

/// The calls that the messages of the host recommend, and what an operator has in their place.
const COMMANDS: &[(&str, &str)] = &[
    ("`skip_existing` or `group_as`", "--skip-existing or --as"),
    ("allow a partial backup", "pass --partial"),
    (
        "Continue that one, or give it up",
        "Continue that one, or run `almadiactl abandon-restore`",
    ),
    ("`Placement::report`", "`almadiactl groups`"),
    (
        "call `Placement::force_unsafe_reuse`",
        "run `almadiactl group force-unsafe-reuse`",
    ),
    ("`Placement::names`", "`almadiactl groups --json`"),
    ("`Placement::group`", "`almadiactl group show`"),
    ("`Status::notices`", "`almadiactl status`"),
    ("`BackupFile::extract`", "`almadiactl restore --group`"),
    ("`status`", "`almadiactl status`"),
    ("`add_member`", "`almadiactl member add`"),
    ("`replace_member`", "`almadiactl member replace`"),
    ("`Placement::enable`", "`almadiactl group create`"),
    ("`cluster_restore`", "the program with `--restore`"),
];

/// Replaces the calls that a message recommends. Names in quotes stay as they are.
pub(super) fn with_commands(message: impl ToString) -> String {
    with_commands_beside(message, &[])
}

/// Like [`with_commands`], for a message that shows these names without quotes. A call that is part
/// of one of them stays everywhere.
pub(super) fn with_commands_beside(message: impl ToString, names: &[&str]) -> String {
    let mut commands = COMMANDS.to_vec();
    commands.retain(|(call, _)| !names.iter().any(|name| name.contains(call)));
    let message = message.to_string();
    let mut rest = message.as_str();
    let mut result = String::new();
    while let Some(first) = rest.chars().next() {
        if let Some((call, command)) = commands.iter().find(|(call, _)| rest.starts_with(call)) {
            result.push_str(command);
            rest = &rest[call.len()..];
        } else {
            let (kept, after) = rest.split_at(quoted_length(rest).unwrap_or(first.len_utf8()));
            result.push_str(kept);
            rest = after;
        }
    }
    result
}

/// Returns the length of the string at the beginning of a text, as `{:?}` writes one.
fn quoted_length(text: &str) -> Option<usize> {
    let mut bytes = text.strip_prefix('"')?.bytes();
    loop {
        match bytes.next()? {
            b'"' => return Some(text.len() - bytes.len()),
            b'\\' => _ = bytes.next(),
            b'\n' => return None,
            _ => {}
        }
    }
}

#[derive(Serialize)]
struct Problem<'a> {
    title: Option<&'a str>,
    status: u16,
    #[serde(flatten)]
    error: &'a Error,
}

impl Error {
    pub(super) const fn status(&self) -> StatusCode {
        match self.kind() {
            ErrorKind::Invalid => StatusCode::BAD_REQUEST,
            ErrorKind::Unauthorized => StatusCode::UNAUTHORIZED,
            ErrorKind::Forbidden => StatusCode::FORBIDDEN,
            ErrorKind::NotFound => StatusCode::NOT_FOUND,
            ErrorKind::WrongMethod => StatusCode::METHOD_NOT_ALLOWED,
            ErrorKind::TooSlow => StatusCode::REQUEST_TIMEOUT,
            ErrorKind::Conflict => StatusCode::CONFLICT,
            ErrorKind::KeyForgotten
            | ErrorKind::CursorTooOld
            | ErrorKind::OtherHistory
            | ErrorKind::Split => StatusCode::GONE,
            ErrorKind::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            ErrorKind::WrongFormat => StatusCode::UNSUPPORTED_MEDIA_TYPE,
            ErrorKind::OutcomeUnknown => StatusCode::FAILED_DEPENDENCY,
            ErrorKind::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            ErrorKind::Failed => StatusCode::INTERNAL_SERVER_ERROR,
        }
    }

    /// Returns the error that replaces this one if a second application of the request would have
    /// a second effect. Invariant: such a request gets a status from 500 on only if it had none.
    pub(super) fn without_retry(&self) -> Option<Self> {
        let text = format!(
            "the request may have had its effect, so check that before you send it again. \
             Only a call with the header `Idempotency-Key` can be repeated safely. The cause: {self}"
        );
        (self.may_be_applied() && self.status().is_server_error())
            .then(|| Self::new(ErrorKind::OutcomeUnknown, text).maybe_applied(true))
    }

    pub(super) fn to_json(&self) -> String {
        self.to_json_with(self.status())
    }

    fn to_json_with(&self, status: StatusCode) -> String {
        let problem = Problem {
            title: status.canonical_reason(),
            status: status.as_u16(),
            error: self,
        };
        serde_json::to_string(&problem).unwrap_or_default()
    }

    pub(super) fn respond_with(&self, status: StatusCode) -> Response {
        let further: &[_] = match status {
            StatusCode::UNAUTHORIZED => &[
                (WWW_AUTHENTICATE, "Bearer"),
                (WWW_AUTHENTICATE, "Basic realm=\"almadia\""),
            ],
            StatusCode::SERVICE_UNAVAILABLE if !self.may_be_applied() => {
                &[(RETRY_AFTER, RETRY_SECONDS)]
            }
            _ => &[],
        };
        let headers = ([(CONTENT_TYPE, PROBLEM)], AppendHeaders(further.to_vec()));
        (status, headers, self.to_json_with(status) + "\n").into_response()
    }
}

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        let mut response = self.respond_with(self.status());
        // A handler of the user returns only this response, and `own` needs the error.
        response.extensions_mut().insert(self);
        response
    }
}

#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "the errors of the host can grow"
)]
impl From<WriteError> for Error {
    fn from(error: WriteError) -> Self {
        let kind = match error {
            WriteError::TooLarge(_) => ErrorKind::TooLarge,
            WriteError::GroupDeleted | WriteError::NoSuchGroup => ErrorKind::NotFound,
            WriteError::NoSuchMember
            | WriteError::AlreadyMember
            | WriteError::Cancelled
            | WriteError::NeedsUpgrade
            | WriteError::NotCompared
            | WriteError::Fenced
            | WriteError::MayFormCluster
            | WriteError::NoAddress
            | WriteError::TooFewHosts => ErrorKind::Conflict,
            _ => ErrorKind::Unavailable,
        };
        let mut result =
            Self::new(kind, with_commands(error)).maybe_applied(error.may_be_applied());
        result.is_overloaded = error == WriteError::Busy;
        result
    }
}

#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "the errors of the host can grow"
)]
impl From<CallError> for Error {
    fn from(error: CallError) -> Self {
        let kind = match error {
            CallError::Write(error) => return error.into(),
            CallError::TooManyKeys => {
                let mut result = Self::unavailable(error);
                // Another host would pass the call to the same group.
                result.is_overloaded = true;
                return result;
            }
            CallError::Command(_) | CallError::Key => ErrorKind::Invalid,
            CallError::NeedsVersion(_) | CallError::OtherCommand => ErrorKind::Conflict,
            CallError::KeyForgotten => ErrorKind::KeyForgotten,
            _ => ErrorKind::Failed,
        };
        Self::new(kind, shortened(&error)).maybe_applied(error.may_be_applied())
    }
}

impl From<ReadError> for Error {
    fn from(error: ReadError) -> Self {
        Self::unavailable(error)
    }
}

#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "the errors of the host can grow"
)]
impl From<PlacementError> for Error {
    fn from(error: PlacementError) -> Self {
        let (kind, may_be_applied) = match error {
            PlacementError::NoSuchGroup(name) => return no_group(&name),
            PlacementError::Recovery(error) => return Self::of_begun_recovery(error),
            PlacementError::NotEnabled => {
                let text = "this cluster has no placed groups yet. Create one with `almadiactl group create`";
                return Self::new(ErrorKind::NotFound, text);
            }
            PlacementError::Name | PlacementError::Backup(_) => (ErrorKind::Invalid, false),
            PlacementError::Stopped | PlacementError::TimedOut => (ErrorKind::Unavailable, true),
            PlacementError::Read(_) | PlacementError::Restoring(_) | PlacementError::NoMajority => {
                (ErrorKind::Unavailable, false)
            }
            PlacementError::Machine(_) => (ErrorKind::Failed, false),
            PlacementError::Superseded => (ErrorKind::Conflict, true),
            _ => (ErrorKind::Conflict, false),
        };
        let text = match kind == ErrorKind::Failed {
            true => shortened(&error),
            false => with_commands(&error),
        };
        Self::new(kind, text).maybe_applied(may_be_applied)
    }
}

impl From<FeedError> for Error {
    fn from(error: FeedError) -> Self {
        let kind = match error {
            FeedError::Group(error) => return error.into(),
            FeedError::TooOld => ErrorKind::CursorTooOld,
            FeedError::OtherHistory => ErrorKind::OtherHistory,
            FeedError::Split => ErrorKind::Split,
            _ => ErrorKind::Failed,
        };
        Self::new(kind, error)
    }
}

impl From<RecoveryError> for Error {
    fn from(error: RecoveryError) -> Self {
        match matches!(error, RecoveryError::Stopped | RecoveryError::TimedOut) {
            true => Self::unavailable(error),
            false => Self::new(ErrorKind::Conflict, with_commands(error)),
        }
    }
}

impl From<BackupError> for Error {
    fn from(error: BackupError) -> Self {
        match matches!(error, BackupError::Stopped) {
            true => Self::unavailable(error),
            false => Self::new(ErrorKind::Conflict, with_commands(error)),
        }
    }
}

/// Cuts a text that can quote the input of a caller. Its end often has the place of the mistake.
pub(super) fn shortened(text: impl ToString) -> String {
    const KEPT_CHARS: usize = 400;
    let text = text.to_string();
    let mut starts = text.char_indices().map(|it| it.0);
    match (starts.nth(KEPT_CHARS), starts.nth_back(KEPT_CHARS)) {
        (Some(end), Some(start)) => format!("{}...{}", &text[..end], &text[start..]),
        _ => text,
    }
}

pub(super) fn no_group(name: &str) -> Error {
    let name = shortened(name);
    let text = format!(
        "there is no group {name:?}. `almadiactl groups` lists the groups, and `almadiactl group create` adds one"
    );
    Error::new(ErrorKind::NotFound, text)
}

impl Error {
    /// Only the checks at the beginning of a recovery fail before it has changed anything.
    pub(super) fn of_begun_recovery(error: RecoveryError) -> Self {
        let is_refusal = matches!(
            error,
            RecoveryError::UnknownMember(_)
                | RecoveryError::StillAnswers(_)
                | RecoveryError::OutdatedPlan(_)
        );
        Self::from(error).maybe_applied(!is_refusal)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_become_commands_and_names_stay() {
        for &(call, command) in COMMANDS {
            let names = [call.to_owned(), format!("é\"{call}\\"), format!("\n{call}")];
            assert_eq!(
                with_commands(format!("{call}: {names:?}, one \" and\n{call} \"")),
                format!("{command}: {names:?}, one \" and\n{command} \"")
            );
            let name = format!("host {call}");
            assert_eq!(with_commands_beside(&name, &["other", &name]), name);
        }
    }
}

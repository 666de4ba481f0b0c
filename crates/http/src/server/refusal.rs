//! The reasons for which a server refuses a request, and their counter.

use crate::error::{Error, ErrorKind};

const NAME: &str = "almadia_http_refusals";

/// A limit that is reached now, and may not be on another host.
#[derive(Clone, Copy)]
pub(super) enum Refusal {
    Connections,
    Watches,
    Memory,
    Stopping,
}

impl Refusal {
    const fn reason(self) -> &'static str {
        match self {
            Self::Connections => "connections",
            Self::Watches => "watches",
            Self::Memory => "memory",
            Self::Stopping => "stopping",
        }
    }

    /// Counts a refusal, and returns its error.
    pub(super) fn error(self) -> Error {
        metrics::counter!(NAME, "reason" => self.reason()).increment(1);
        Error::unavailable(match self {
            Self::Connections => {
                "this host has too many connections. Use another host, or raise `limits.connections` and the limits of the process"
            }
            Self::Watches => {
                "this host has too many watches. Use another host, or raise `limits.watches` and the limits of the process"
            }
            Self::Memory => {
                "other large requests use all memory for callers. Try again, use another host, or raise `limits.memory_bytes`"
            }
            Self::Stopping => "this host is stopping. Use another host",
        })
    }
}

/// The refusals that each host would repeat.
const OF_REQUESTS: [(ErrorKind, &str); 4] = [
    (ErrorKind::Unauthorized, "unauthorized"),
    (ErrorKind::Forbidden, "forbidden"),
    (ErrorKind::TooLarge, "too_large"),
    (ErrorKind::TooSlow, "too_slow"),
];

/// Counts an error if its cause is the access or the size of the request.
pub(super) fn count(error: &Error) {
    if let Some(&(_, reason)) = OF_REQUESTS.iter().find(|it| it.0 == error.kind()) {
        metrics::counter!(NAME, "reason" => reason).increment(1);
    }
}

pub(super) fn register_counter() {
    use Refusal::{Connections, Memory, Stopping, Watches};
    let limits = [Connections, Watches, Memory, Stopping].map(Refusal::reason);
    for reason in limits.into_iter().chain(OF_REQUESTS.map(|it| it.1)) {
        metrics::counter!(NAME, "reason" => reason).increment(0);
    }
}

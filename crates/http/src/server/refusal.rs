//! The reasons for which a server refuses a request, and the counters of the requests.

use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use axum::http::StatusCode;
use metrics::{describe_counter, describe_gauge};
use parking_lot::Mutex;

use crate::error::{Error, ErrorKind};

const NAME: &str = "almadia_http_refusals";
const REQUESTS: &str = "almadia_http_requests";
/// Any stranger can cause a failed handshake, so at most one in this time is logged as a warning.
const WARNING_PERIOD: Duration = Duration::from_secs(10);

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

pub(super) fn count_response(status: StatusCode) {
    // A constant label needs no allocation.
    match status {
        StatusCode::OK => metrics::counter!(REQUESTS, "status" => "200"),
        _ => metrics::counter!(REQUESTS, "status" => status.as_str().to_owned()),
    }
    .increment(1);
}

pub(super) fn handshake_failed(from: SocketAddr, error: &io::Error) {
    static WARNED: Mutex<Option<Instant>> = Mutex::new(None);
    // The probes of load balancers only open and close a connection.
    if error.kind() != io::ErrorKind::InvalidData {
        return;
    }
    metrics::counter!(NAME, "reason" => "tls").increment(1);
    if WARNED
        .lock()
        .is_some_and(|it| it.elapsed() < WARNING_PERIOD)
    {
        return tracing::debug!(%from, %error, "the TLS handshake of a client has failed");
    }
    *WARNED.lock() = Some(Instant::now());
    tracing::warn!(%from, %error, "the TLS handshake of a client has failed. Check its URL and its CA");
}

pub(super) fn register_counter() {
    use Refusal::{Connections, Memory, Stopping, Watches};
    describe_counter!(NAME, "The refused requests and connections, by `reason`");
    describe_counter!(REQUESTS, "The answered requests, by `status`");
    describe_gauge!(
        "almadia_http_connections",
        "The open connections of clients"
    );
    describe_gauge!(
        "almadia_http_certificate_expiry_seconds",
        "The end of the TLS certificate for clients, as Unix time"
    );
    for status in ["200", "500", "503"] {
        metrics::counter!(REQUESTS, "status" => status).increment(0);
    }
    let limits = [Connections, Watches, Memory, Stopping].map(Refusal::reason);
    for reason in limits
        .into_iter()
        .chain(OF_REQUESTS.map(|it| it.1))
        .chain(["tls"])
    {
        metrics::counter!(NAME, "reason" => reason).increment(0);
    }
}

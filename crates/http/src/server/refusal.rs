//! The reasons for which a server refuses a request, their log messages, and the counters of the
//! requests.

use std::io;
use std::net::SocketAddr;
use std::time::Instant;

use axum::extract::ConnectInfo;
use axum::http::{Extensions, StatusCode};
use metrics::{describe_counter, describe_gauge};

use crate::error::{Error, ErrorKind};
use crate::throttle::Throttle;

const NAME: &str = "almadia_http_refusals";
const REQUESTS: &str = "almadia_http_requests";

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

    /// Counts and logs a refusal, and returns its error.
    pub(super) fn error(self) -> Error {
        static THROTTLES: [Throttle; 4] = [const { Throttle::new() }; 4];
        metrics::counter!(NAME, "reason" => self.reason()).increment(1);
        let error = Error::unavailable(match self {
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
        });
        // A stop is no problem, and has its own messages.
        if !matches!(self, Self::Stopping) {
            log(&THROTTLES[self as usize], self.reason(), &error, None);
        }
        error
    }
}

/// The refusals that each host would repeat.
const OF_REQUESTS: [(ErrorKind, &str); 4] = [
    (ErrorKind::Unauthorized, "unauthorized"),
    (ErrorKind::Forbidden, "forbidden"),
    (ErrorKind::TooLarge, "too_large"),
    (ErrorKind::TooSlow, "too_slow"),
];

/// Any stranger can cause refusals, so each reason has a throttle. One reason then hides no other.
fn log(throttle: &Throttle, reason: &str, error: &Error, from: Option<SocketAddr>) {
    if let Some(count) = throttle.admit(Instant::now()) {
        let from = from.map(tracing::field::display);
        let error = error.to_string();
        tracing::warn!(
            reason,
            count,
            from,
            error,
            "the HTTP server refuses requests"
        );
    }
}

/// Returns the address of the client. The own server of a user may not tell it.
pub(super) fn client_address(request: &Extensions) -> Option<SocketAddr> {
    request.get::<ConnectInfo<SocketAddr>>().map(|it| it.0)
}

/// Counts and logs an error if its cause is the access or the size of the request.
pub(super) fn record(error: &Error, from: Option<SocketAddr>) {
    static THROTTLES: [Throttle; OF_REQUESTS.len()] =
        [const { Throttle::new() }; OF_REQUESTS.len()];
    for ((kind, reason), throttle) in OF_REQUESTS.into_iter().zip(&THROTTLES) {
        if kind == error.kind() {
            metrics::counter!(NAME, "reason" => reason).increment(1);
            log(throttle, reason, error, from);
        }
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
    static THROTTLE: Throttle = Throttle::new();
    // The probes of load balancers only open and close a connection.
    if error.kind() != io::ErrorKind::InvalidData {
        return;
    }
    metrics::counter!(NAME, "reason" => "tls").increment(1);
    if let Some(count) = THROTTLE.admit(Instant::now()) {
        tracing::warn!(%from, %error, count, "the TLS handshake of a client has failed. Check its URL and its CA");
    } else {
        tracing::debug!(%from, %error, "the TLS handshake of a client has failed");
    }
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
        "The first end of a certificate in the TLS chain for clients, as Unix time"
    );
    describe_gauge!(
        "almadia_http_certificate_needs_renewal",
        "1 if a certificate in that chain has less than 14 days and a sixth of its lifetime left"
    );
    for status in ["200", "424", "500", "503"] {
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

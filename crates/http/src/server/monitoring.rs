//! The routes for probes, for Prometheus, and for a browser, and the log messages about the state.

use std::convert::Infallible;
use std::future::ready;
use std::mem::discriminant;
use std::sync::Arc;
use std::time::Duration;

use almadia_host::Admin;
use axum::http::Method;
use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS,
};
use axum::response::{IntoResponse, Response};
use futures_util::FutureExt;

use super::access::Role;
use super::catch_up::CatchUp;
use super::failure::with_commands;
use super::gate::Gate;
use super::routes::{Outcome, Route};
use super::stopping::Phase;
use crate::error::{Error, ErrorKind};
use crate::metrics::Metrics;

const TEXT: &str = "text/plain";
const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
/// The page loads nothing, calls only this host, and must not appear in a frame.
const POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; script-src 'unsafe-inline'; connect-src 'self'; \
                      img-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// The host counts its own limit in ticks. This one also holds if it is stuck, or has a long
/// election timeout.
const READY_TIME: Duration = Duration::from_secs(2);

/// A probe can be open to all, so it does not name its reasons.
fn verdict(is_good: bool) -> Outcome {
    match is_good {
        true => Ok("ok\n".into_response()),
        false => Err(Error::unavailable("no")),
    }
}

pub(super) fn probes(host: &Admin, gate: Arc<Gate>) -> Vec<Route> {
    let catch_up = Arc::new(CatchUp::new(host));
    let (live, host) = (host.clone(), host.with_timeout(READY_TIME));
    let can_serve = move || {
        let (host, is_leaving) = (host.clone(), gate.stop.has_reached(Phase::Leaving));
        async move { !is_leaving && host.can_serve().await.is_ok() }
    };
    let is_ready = can_serve.clone();
    vec![
        Route::new(
            (Method::GET, "/live", Role::Probe),
            ("live", "Fails if this host has stopped, or is stuck"),
            move |_, _| ready(verdict(live.is_alive())),
        )
        .returns(TEXT),
        Route::new(
            (Method::GET, "/ready", Role::Probe),
            ("ready", "Fails unless calls through this host succeed"),
            move |_, _| is_ready().map(verdict),
        )
        .returns(TEXT),
        Route::new(
            (Method::GET, "/caught-up", Role::Probe),
            (
                "caughtUp",
                "Like `ready`, but also fails until the replicas of this host have caught up",
            ),
            move |_, _| {
                let (catch_up, can_serve) = (Arc::clone(&catch_up), can_serve());
                async move { verdict(catch_up.passes(can_serve.await).await) }
            },
        )
        .returns(TEXT),
    ]
}

/// Logs each new state of the host.
pub(super) async fn log_states(host: Admin) -> Infallible {
    let mut last = None;
    loop {
        let state = host.status().state;
        if last.replace(discriminant(&state)) != Some(discriminant(&state)) {
            tracing::info!("this host is {}", with_commands(state));
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

fn metrics() -> Outcome {
    let other = || {
        Error::new(
            ErrorKind::NotFound,
            "this program has its own recorder for metrics",
        )
    };
    let text = Metrics::global()
        .ok_or_else(other)?
        .with_process()
        .to_string();
    Ok(([(CONTENT_TYPE, OPEN_METRICS)], text).into_response())
}

/// Returns a page, with the script that draws the groups in place of its comment `MAP`. The example
/// database uses this too, but it is not part of the API.
#[must_use]
pub fn page_with_map(html: &str) -> Response {
    let headers = [
        (CONTENT_TYPE, "text/html; charset=utf-8"),
        (CONTENT_SECURITY_POLICY, POLICY),
        (CACHE_CONTROL, "no-cache"),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    let page = html.replace("/* MAP */", include_str!("map.js"));
    (headers, page).into_response()
}

fn page() -> Outcome {
    Ok(page_with_map(include_str!("page.html")))
}

pub(super) fn pages() -> Vec<Route> {
    let get = |path| (Method::GET, path, Role::Monitor);
    vec![
        Route::new(
            get("/"),
            ("page", "Shows the hosts, the groups and the problems"),
            |_, _| ready(page()),
        )
        .returns("text/html"),
        Route::new(
            get("/metrics"),
            ("metrics", "Returns the metrics for Prometheus"),
            |_, _| ready(metrics()),
        )
        .returns(TEXT),
    ]
}

//! The routes for clients: JSON-RPC, the dashboard, the probes and the metrics.
//!
//! `almadia-http` serves them. It limits the connections, and refuses the pages of other sites.

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use almadia_http::axum::http::header::{ALLOW, CONTENT_TYPE};
use almadia_http::axum::http::request::Parts;
use almadia_http::axum::http::{Method, StatusCode};
use almadia_http::axum::response::{IntoResponse as _, Response};
use almadia_http::{Api, Error, ErrorKind, ServerConfig, page_with_map};
use bytes::Bytes;

use super::{RpcError, answer, encode, failed, refused};
use crate::database::Database;
use crate::metrics;
use crate::options::Options;
use crate::telemetry::continue_trace;

/// The maximum size of a request's body, in bytes.
const MAX_BODY_BYTES: usize = 8 << 20;
/// The time for the arrival of a request.
const ARRIVAL: Duration = Duration::from_secs(60);
/// A connection that is idle for this time is closed.
const IDLE: Duration = Duration::from_secs(300);
/// The dashboard, which becomes a single file with the script of the map.
const DASHBOARD: &str = include_str!("dashboard.html");

/// Returns the server for the clients of a node. It ends only if it cannot use its TLS files.
pub(crate) fn serve(
    options: &Options,
    listener: std::net::TcpListener,
    database: Arc<Database>,
) -> impl Future<Output = Result<Infallible, Error>> + use<> {
    let mut config = ServerConfig::new(&options.listen);
    if let Some(files) = options.tls() {
        (config.tls_certificate, config.tls_key) = (Some(files.cert), Some(files.key));
        config.tls_client_ca = files.client_ca;
    }
    config.insecure = options.insecure;
    config.limits.body_bytes = MAX_BODY_BYTES;
    // An import sends many large batches at once.
    config.limits.memory_bytes = 1 << 30;
    (config.limits.timeout, config.limits.idle_timeout) = (ARRIVAL, IDLE);
    config.limits.connections = 60_000;
    Api::new(&database.first)
        .own_protocol(
            move |head, body| route(Arc::clone(&database), head, body),
            refusal_as_json_rpc,
        )
        .listener(listener)
        .serve_until(config, pending())
}

async fn route(database: Arc<Database>, head: Parts, body: Bytes) -> Response {
    let allow = |methods| (StatusCode::METHOD_NOT_ALLOWED, [(ALLOW, methods)]).into_response();
    let is_get = matches!(head.method, Method::GET | Method::HEAD);
    match head.uri.path() {
        "/rpc" if head.method == Method::POST => {
            match continue_trace(&head.headers, answer(&database, &body)).await {
                Some(answer) => json(StatusCode::OK, answer),
                None => StatusCode::NO_CONTENT.into_response(),
            }
        }
        "/rpc" => allow("POST"),
        "/" | "/health" | "/ready" | "/metrics" if !is_get => allow("GET, HEAD"),
        "/" => page_with_map(DASHBOARD),
        "/health" => health(&database).await,
        "/ready" => ready(&database).await,
        "/metrics" => metrics(&database),
        #[cfg(feature = "pprof")]
        "/debug/pprof" if is_get => Box::pin(super::profile::profile(head.uri.clone())).await,
        _ => StatusCode::NOT_FOUND.into_response(),
    }
}

fn json(status: StatusCode, body: Vec<u8>) -> Response {
    (status, [(CONTENT_TYPE, "application/json")], body).into_response()
}

/// Tells a client of JSON-RPC that the server has refused its request at a limit.
fn refusal_as_json_rpc(error: &Error) -> Option<Response> {
    if error.kind() == ErrorKind::TooLarge {
        let text = format!("the request is too large; it can have at most {MAX_BODY_BYTES} bytes");
        return Some(json(StatusCode::PAYLOAD_TOO_LARGE, encode(&refused(text))));
    }
    (error.kind() == ErrorKind::Unavailable).then(|| {
        let text = "not done: this node has too many connections or large requests; close the unused connections, and try again";
        let answer = failed(None, RpcError::new(-32000, text));
        json(StatusCode::SERVICE_UNAVAILABLE, encode(&answer))
    })
}

/// A node that cannot serve is not healthy either.
async fn health(node: &Database) -> Response {
    match node.problems() {
        problems if problems.is_empty() => ready(node).await,
        problems => verdict(&problems),
    }
}

async fn ready(node: &Database) -> Response {
    verdict(&node.why_not_ready().await)
}

fn verdict(reasons: &[String]) -> Response {
    match reasons.is_empty() {
        true => "ok\n".into_response(),
        false => (StatusCode::SERVICE_UNAVAILABLE, reasons.join("\n") + "\n").into_response(),
    }
}

fn metrics(node: &Database) -> Response {
    node.metrics.problems.set(node.problems().len() as i64);
    match node.metrics.text(node.region_metrics()) {
        Ok(text) => ([(CONTENT_TYPE, metrics::CONTENT_TYPE)], text).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}

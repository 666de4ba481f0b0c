//! The web pages of a node: the dashboard, its health and readiness, and the metrics for
//! Prometheus.

use hyper::StatusCode;
use hyper::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};

use super::Api;
use crate::Database;
use crate::http::{Response, respond};
use crate::metrics;

/// The dashboard, which becomes a single file with the script of the map.
const DASHBOARD: &str = include_str!("dashboard.html");
/// The security policy of the dashboard: it loads nothing, calls only this node, and must not
/// appear in a frame.
const POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; script-src 'unsafe-inline'; connect-src 'self'; \
                      img-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

impl<D: Database> Api<D> {
    pub(crate) fn has_page(&self, path: &str) -> bool {
        matches!(path, "/" | "/rpc" | "/health" | "/ready" | "/metrics")
    }

    /// Returns the page at this path, or `None` if there is no such page.
    pub(crate) async fn page(&self, path: &str, query: Option<&str>) -> Option<Response> {
        match path {
            "/" => Some(dashboard()),
            "/health" => Some(verdict(&self.problems().await)),
            "/ready" => Some(verdict(&self.database.why_not_ready().await)),
            "/metrics" => Some(self.metrics_page()),
            #[cfg(feature = "pprof")]
            "/debug/pprof" => Some(super::profile::profile(query).await),
            _ => {
                // Only a profile has settings.
                let _ = query;
                None
            }
        }
    }

    /// A node that cannot serve is not healthy either.
    async fn problems(&self) -> Vec<String> {
        match self.database.problems() {
            problems if problems.is_empty() => self.database.why_not_ready().await,
            problems => problems,
        }
    }

    fn metrics_page(&self) -> Response {
        self.metrics
            .problems
            .set(self.database.problems().len() as i64);
        match self.metrics.text(self.database.regions()) {
            Ok(text) => respond(
                StatusCode::OK,
                &[(CONTENT_TYPE, metrics::CONTENT_TYPE)],
                text,
            ),
            Err(error) => respond(StatusCode::INTERNAL_SERVER_ERROR, &[], error.to_string()),
        }
    }
}

fn verdict(reasons: &[String]) -> Response {
    match reasons.is_empty() {
        true => respond(StatusCode::OK, &[], "ok\n"),
        false => respond(
            StatusCode::SERVICE_UNAVAILABLE,
            &[],
            reasons.join("\n") + "\n",
        ),
    }
}

fn dashboard() -> Response {
    let headers = [
        (CONTENT_TYPE, "text/html; charset=utf-8"),
        (CONTENT_SECURITY_POLICY, POLICY),
        (CACHE_CONTROL, "no-cache"),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    let page = DASHBOARD.replace("/* MAP */", almadia_http::MAP_SCRIPT);
    respond(StatusCode::OK, &headers, page)
}

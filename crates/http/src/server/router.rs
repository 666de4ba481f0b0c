//! Turns the table of the routes into a router, which passes each request through the gate.

use std::future::ready;
use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE, RETRY_AFTER, X_CONTENT_TYPE_OPTIONS};
use axum::http::{HeaderValue, Method};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, on};

use super::access::Role;
use super::failure::RETRY_SECONDS;
use super::gate::Gate;
use super::openapi::{Schemas, document};
use super::routes::{Route, caught, changes_nothing, failed};
use super::{refusal, watches};
use crate::error::{Error, ErrorKind};
use crate::protocol::{JSON, KEY};

async fn serve(route: &Route, gate: &Gate, request: Request) -> Response {
    let (request, body) = request.into_parts();
    let from = refusal::client_address(&request.extensions);
    let is_browser = ["listen", "follow"].contains(&route.id) && watches::is_event_source(&request);
    // An EventSource shows no status, and gives up. A page has to learn of the end of its feed, also
    // if a deleted group comes back.
    let is_event = |error: &Error| {
        let awaits_group = route.id == "follow" && error.kind() == ErrorKind::NotFound;
        is_browser && (error.kind() == ErrorKind::Unavailable || error.ends_feed() || awaits_group)
    };
    let (is_call, has_key) = (route.id == "call", request.headers.contains_key(KEY));
    let work = async {
        let _call = gate.enter(route.role, &request)?;
        route.check_parameters(&request)?;
        (route.handler)(request, body).await
    };
    finish(match caught(work).await {
        Ok(response) => response,
        Err(error) if is_event(&error) => watches::respond(watches::problem(error).into()),
        Err(error) if changes_nothing(&route.method, route.id) => failed(error.unapplied(), from),
        Err(error) if is_call && !has_key => failed(error.without_retry().unwrap_or(error), from),
        Err(error) if is_call && error.kind() == ErrorKind::Unavailable => {
            ([(RETRY_AFTER, RETRY_SECONDS)], failed(error, from)).into_response()
        }
        Err(error) => failed(error, from),
    })
}

fn finish(mut response: Response) -> Response {
    refusal::count_response(response.status());
    let headers = response.headers_mut();
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

pub(super) fn router(mut routes: Vec<Route>, schemas: Schemas, gate: &Arc<Gate>) -> Router {
    let text = bytes::Bytes::from(format!("{:#}\n", document(&routes, schemas)));
    let describe = move |_, _| ready(Ok(([(CONTENT_TYPE, JSON)], text.clone()).into_response()));
    routes.push(Route::new(
        (Method::GET, "/openapi.json", Role::Any),
        ("", ""),
        describe,
    ));
    let mut router = Router::new();
    for route in routes {
        let filter = MethodFilter::try_from(route.method.clone());
        let filter = filter.expect("the table has only usual methods");
        let (path, own) = (route.path, Arc::new((route, Arc::clone(gate))));
        router = router.route(
            path,
            on(filter, move |request| async move {
                let (route, gate) = &*own;
                serve(route, gate, request).await
            }),
        );
    }
    let text = "this route has no such method. `/openapi.json` lists all";
    router.method_not_allowed_fallback(async move || {
        finish(Error::new(ErrorKind::WrongMethod, text).into_response())
    })
}

pub(super) async fn unknown() -> Response {
    let text = "there is no such route. `/openapi.json` lists all";
    finish(Error::new(ErrorKind::NotFound, text).into_response())
}

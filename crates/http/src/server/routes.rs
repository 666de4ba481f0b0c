//! The table of the routes. It becomes the router, and the OpenAPI document.

use std::future::ready;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use axum::Router;
use axum::extract::{FromRequestParts, Path, Query, Request};
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, on};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::access::Role;
use super::failure::PROBLEM;
use super::gate::Gate;
use super::openapi::{Schemas, document};
use super::{refusal, watches};
use crate::error::{Error, ErrorKind};
use crate::protocol::JSON;

/// The routes that change nothing, although their method is POST.
const READERS: [&str; 6] = [
    "query",
    "watch",
    "canStop",
    "verifyAll",
    "verifyGroup",
    "planRecovery",
];

pub(super) fn changes_nothing(method: &Method, id: &str) -> bool {
    method == Method::GET || READERS.contains(&id)
}

pub(super) type Outcome = Result<Response, Error>;
type Handler = Arc<dyn Fn(Parts, axum::body::Body) -> BoxFuture<'static, Outcome> + Send + Sync>;

/// Gets the id of a route, and returns the reason to refuse it.
pub(super) type Guard = Arc<dyn Fn(&str) -> Result<(), String> + Send + Sync>;

pub(super) struct Route {
    pub(super) method: Method,
    pub(super) path: &'static str,
    role: Role,
    id: &'static str,
    /// The operation in the OpenAPI document.
    pub(super) operation: Value,
    handler: Handler,
}

impl Route {
    /// `id` becomes the name of a method in generated clients.
    pub(super) fn new<F: Future<Output = Outcome> + Send + 'static>(
        (method, path, role): (Method, &'static str, Role),
        (id, summary): (&'static str, &str),
        handler: impl Fn(Parts, axum::body::Body) -> F + Send + Sync + 'static,
    ) -> Self {
        let failure = json!({ "schema": { "$ref": "#/components/schemas/Problem" } });
        let operation = json!({
            "operationId": id,
            "summary": summary,
            "tags": [if matches!(role, Role::Operator | Role::Monitor) { "operators" } else { "callers" }],
            "parameters": [],
            "responses": { "default": { "description": "An error", "content": { PROBLEM: failure } } },
        });
        let route = Self {
            method,
            path,
            role,
            id,
            operation,
            handler: Arc::new(move |request, body| handler(request, body).boxed()),
        };
        match path.contains("{name}") {
            true => route.parameter(("path", "name", true), "string", "The name of the group"),
            false => route,
        }
        .returns(JSON)
    }

    pub(super) fn guarded(mut self, guard: Guard) -> Self {
        let (handler, id) = (self.handler, self.id);
        self.handler = Arc::new(move |request, body| match guard(id) {
            Ok(()) => handler(request, body),
            Err(reason) => ready(Err(Error::new(ErrorKind::Forbidden, reason))).boxed(),
        });
        self
    }

    pub(super) fn parameter(
        mut self,
        (place, name, is_required): (&str, &str, bool),
        of: &str,
        text: &str,
    ) -> Self {
        let parameter = json!({
            "in": place, "name": name, "required": is_required, "description": text, "schema": { "type": of },
        });
        let all = self.operation["parameters"].as_array_mut();
        all.into_iter().for_each(|it| it.push(parameter.clone()));
        self
    }

    pub(super) fn takes(mut self, content_type: &str, schema: Value) -> Self {
        self.operation["requestBody"] =
            json!({ "required": true, "content": { content_type: { "schema": schema } } });
        self
    }

    pub(super) fn returns(mut self, content_type: &str) -> Self {
        self.operation["responses"]["200"] =
            json!({ "description": "Success", "content": { content_type: { "schema": {} } } });
        self
    }

    pub(super) fn returns_json(mut self, schema: Value) -> Self {
        self.operation["responses"]["200"]["content"][JSON]["schema"] = schema;
        self
    }

    /// A parameter such as `dry_run` must not be ignored. Tools add their own parameters to a GET.
    fn check_parameters(&self, request: &Parts) -> Result<(), Error> {
        if request.uri.query().is_none() || self.method == Method::GET {
            return Ok(());
        }
        let known = self.operation["parameters"]
            .as_array()
            .into_iter()
            .flatten();
        let is_known = |name: &str| {
            known
                .clone()
                .any(|it| it["in"] == "query" && it["name"] == name)
        };
        let given: Vec<(String, String)> = query(request)?;
        match given.iter().find(|it| !is_known(&it.0)) {
            Some((name, _)) => Err(Error::invalid(format!("unknown parameter {name:?}"))),
            None => Ok(()),
        }
    }

    async fn serve(&self, gate: &Gate, request: Request) -> Response {
        let (request, body) = request.into_parts();
        let wants_events = self.id == "listen" && watches::is_event_source(&request);
        let work = async {
            let _call = gate.enter(self.role, &request)?;
            self.check_parameters(&request)?;
            (self.handler)(request, body).await
        };
        finish(match caught(work).await {
            Ok(response) => response,
            Err(error) if wants_events && error.kind() == ErrorKind::Unavailable => {
                watches::respond(watches::problem(error).into())
            }
            Err(error) if changes_nothing(&self.method, self.id) => failed(error.unapplied()),
            Err(error) => failed(error),
        })
    }
}

/// Turns a panic in the code of the user into an error. Otherwise the connection would break.
pub(super) async fn caught<T>(work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    AssertUnwindSafe(work)
        .catch_unwind()
        .await
        .unwrap_or_else(|_| {
            let text = "the program has panicked. Its messages show where";
            Err(Error::new(ErrorKind::Failed, text).maybe_applied(true))
        })
}

pub(super) fn query<T: DeserializeOwned>(request: &Parts) -> Result<T, Error> {
    let given = Query::try_from_uri(&request.uri);
    given
        .map(|it| it.0)
        .map_err(|it| Error::invalid(it.body_text()))
}

/// Returns the name of the group in the path, or an empty text if the route has none.
pub(super) async fn group_name(request: &mut Parts) -> Result<String, Error> {
    #[derive(serde::Deserialize)]
    struct Named {
        #[serde(default)]
        name: String,
    }
    let path = Path::<Named>::from_request_parts(request, &()).await;
    path.map(|it| it.0.name)
        .map_err(|it| Error::invalid(it.body_text()))
}

pub(super) fn failed(error: Error) -> Response {
    refusal::count(&error);
    error.into_response()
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
                own.0.serve(&own.1, request).await
            }),
        );
    }
    let text = "this route has no such method. `/openapi.json` lists all";
    router.method_not_allowed_fallback(async move || {
        finish(failed(Error::new(ErrorKind::WrongMethod, text)))
    })
}

pub(super) async fn unknown() -> Response {
    let text = "there is no such route. `/openapi.json` lists all";
    finish(failed(Error::new(ErrorKind::NotFound, text)))
}

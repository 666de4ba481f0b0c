//! The table of the routes. It becomes the router, and the OpenAPI document.

use std::future::ready;
use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use tokio::time::{Instant, timeout_at};

use axum::extract::Query;
use axum::http::Method;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::access::Role;
use super::failure::PROBLEM;
use super::refusal;
use crate::error::{Error, ErrorKind};
use crate::protocol::JSON;

/// The routes that change nothing, although their method is POST.
const READERS: [&str; 7] = [
    "query",
    "watch",
    "subscribe",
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
    pub(super) role: Role,
    pub(super) id: &'static str,
    /// The operation in the OpenAPI document.
    pub(super) operation: Value,
    pub(super) handler: Handler,
}

impl Route {
    /// `names` are the id and the summary. The id becomes the name of a method in generated
    /// clients.
    pub(super) fn new<F: Future<Output = Outcome> + Send + 'static>(
        place: (Method, &'static str, Role),
        names: (&'static str, &str),
        handler: impl Fn(Parts, axum::body::Body) -> F + Send + Sync + 'static,
    ) -> Self {
        Self::with_handler(
            place,
            names,
            Arc::new(move |request, body| handler(request, body).boxed()),
        )
    }

    /// This is not generic, so all routes share its code.
    fn with_handler(
        (method, path, role): (Method, &'static str, Role),
        (id, summary): (&'static str, &str),
        handler: Handler,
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
            handler,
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
    pub(super) fn check_parameters(&self, request: &Parts) -> Result<(), Error> {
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

pub(super) async fn until<T>(
    deadline: Instant,
    work: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let late = |_| {
        let text = "the group has not answered in time. `almadiactl health` shows why";
        Error::unavailable(text).maybe_applied(true)
    };
    timeout_at(deadline, work).await.map_err(late)?
}

pub(super) fn query<T: DeserializeOwned>(request: &Parts) -> Result<T, Error> {
    let given = Query::try_from_uri(&request.uri);
    given
        .map(|it| it.0)
        .map_err(|it| Error::invalid(it.body_text()))
}

pub(super) fn failed(error: Error, from: Option<SocketAddr>) -> Response {
    refusal::record(&error, from);
    error.into_response()
}

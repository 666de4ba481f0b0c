//! The table of the routes. It becomes the router, and the OpenAPI document.

use std::future::ready;
use std::sync::Arc;

use axum::Router;
use axum::extract::{FromRequestParts, Path, Request};
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, on};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use serde_json::{Value, json};

use super::access::{Access, Role};
use super::failure::PROBLEM;
use crate::error::{Error, ErrorKind};
use crate::protocol::JSON;

pub(super) type Outcome = Result<Response, Error>;
type Handler = Arc<dyn Fn(Parts, axum::body::Body) -> BoxFuture<'static, Outcome> + Send + Sync>;

/// Gets the id of a route, and returns the reason to refuse it.
pub(super) type Guard = Arc<dyn Fn(&str) -> Result<(), String> + Send + Sync>;

pub(super) struct Route {
    method: Method,
    path: &'static str,
    role: Role,
    /// The operation in the OpenAPI document.
    operation: Value,
    handler: Handler,
}

impl Route {
    /// `id` becomes the name of a method in generated clients.
    pub(super) fn new<F: Future<Output = Outcome> + Send + 'static>(
        (method, path, role): (Method, &'static str, Role),
        (id, summary): (&str, &str),
        handler: impl Fn(Parts, axum::body::Body) -> F + Send + Sync + 'static,
    ) -> Self {
        let failure = json!({ "schema": { "$ref": "#/components/schemas/Problem" } });
        let operation = json!({
            "operationId": id,
            "summary": summary,
            "tags": [if role == Role::Operator { "operators" } else { "callers" }],
            "parameters": [],
            "responses": { "default": { "description": "An error", "content": { PROBLEM: failure } } },
        });
        let route = Self {
            method,
            path,
            role,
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
        let (handler, id) = (self.handler, self.operation["operationId"].clone());
        self.handler =
            Arc::new(
                move |request, body| match guard(id.as_str().unwrap_or_default()) {
                    Ok(()) => handler(request, body),
                    Err(reason) => ready(Err(Error::new(ErrorKind::Forbidden, reason))).boxed(),
                },
            );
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
}

/// Returns the name of the group in the path.
pub(super) async fn group_name(request: &mut Parts) -> Result<String, Error> {
    #[derive(serde::Deserialize)]
    struct Named {
        name: String,
    }
    let path = Path::<Named>::from_request_parts(request, &()).await;
    path.map(|it| it.0.name)
        .map_err(|it| Error::invalid(it.body_text()))
}

fn document(routes: &[Route]) -> Value {
    let mut paths = json!({});
    for route in routes {
        paths[route.path][route.method.as_str().to_lowercase()] = route.operation.clone();
    }
    let of = |kind, text| json!({ "type": kind, "description": text });
    let problem = json!({
        "type": "object",
        "required": ["title", "status", "kind", "detail", "may_be_applied"],
        "properties": {
            "title": of("string", "The text of the status"),
            "status": of("integer", "The status of the response"),
            "kind": of("string", "The sort of the error. After `unavailable`, try another host."),
            "detail": of("string", "The cause, and what to do"),
            "may_be_applied": of("boolean", "Whether the command may have been applied. Then repeat it only with the same key."),
        },
    });
    json!({
        "openapi": "3.0.3",
        "info": { "title": "almadia-http", "version": env!("CARGO_PKG_VERSION") },
        "paths": paths,
        "security": [{ "token": [] }],
        "components": {
            "schemas": { "Problem": problem },
            "securitySchemes": { "token": { "type": "http", "scheme": "bearer" } },
        },
    })
}

fn finish(outcome: Outcome) -> Response {
    let mut response = outcome.unwrap_or_else(IntoResponse::into_response);
    let headers = response.headers_mut();
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

pub(super) fn router(mut routes: Vec<Route>, access: Access) -> Router {
    let text = bytes::Bytes::from(format!("{:#}\n", document(&routes)));
    let describe = move |_, _| ready(Ok(([(CONTENT_TYPE, JSON)], text.clone()).into_response()));
    routes.push(Route::new(
        (Method::GET, "/openapi.json", Role::Either),
        ("", ""),
        describe,
    ));
    let (mut router, access) = (Router::new(), Arc::new(access));
    for Route {
        method,
        path,
        role,
        handler,
        ..
    } in routes
    {
        let access = Arc::clone(&access);
        let handle = move |request: Request| {
            let (request, body) = request.into_parts();
            let work = access
                .check(role, &request)
                .map(|()| handler(request, body));
            async { finish(async { work?.await }.await) }
        };
        let filter = MethodFilter::try_from(method).expect("the table has only usual methods");
        router = router.route(path, on(filter, handle));
    }
    let wrong = || {
        Error::new(
            ErrorKind::WrongMethod,
            "this route has no such method. `/openapi.json` lists all",
        )
    };
    router.method_not_allowed_fallback(async move || finish(Err(wrong())))
}

pub(super) async fn unknown() -> Response {
    finish(Err(Error::new(
        ErrorKind::NotFound,
        "there is no such route. `/openapi.json` lists all",
    )))
}

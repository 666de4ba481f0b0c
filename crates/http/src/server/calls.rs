//! The routes for callers: commands, queries, watches, feeds and new groups.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use almadia_host::Admin;
use axum::body::Body;
use axum::http::header::CONTENT_TYPE;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, Method};
use axum::response::IntoResponse;
use bytes::Bytes;
use serde::Deserialize;
use serde_json::json;
use tokio::time::Instant;

use super::access::Role;
use super::body;
use super::format::{Encoded, Format};
use super::gate::Gate;
use super::openapi::{Part, Schemas};
use super::routes::{Outcome, Route, query, until};
use super::services::{Key, Services};
use super::tenants::Operation;
use super::watches::{EVENTS, LAST_EVENT, Subject, Watches};
use crate::error::{Error, ErrorKind};
use crate::protocol::TIMEOUT;
use crate::protocol::{AGE, CURSOR, HOST_ID, JSON, KEY, LEADER, RELEASED};

/// A call with a key may wait this long, even if keys are kept for a shorter time.
const MIN_KEY_TIME: Duration = Duration::from_secs(1);

const NO_FILTER: &str = "the program has not chosen the commands that tenants may send, so they could send those of timers and effects. \
                         With `authorize`, it must call `kind_with` or `service_with` in place of `kind` or `service`";

struct Calls {
    host_id: u64,
    gate: Arc<Gate>,
    services: Arc<Services>,
    /// A call with a key gives up after this time. Otherwise it could be applied when the group has
    /// forgotten its retry.
    key_time: Duration,
}

pub(super) fn routes(
    host: &Admin,
    gate: &Arc<Gate>,
    services: Arc<Services>,
    schemas: &Schemas,
) -> Vec<Route> {
    let (host_id, watch) = (host.status().replica, Watches::new(gate, &services, host));
    let calls = Arc::new(Calls {
        host_id,
        gate: Arc::clone(gate),
        services,
        key_time: (host.key_lifetime() / 2)
            .clamp(MIN_KEY_TIME, (2 * gate.limits.timeout).max(MIN_KEY_TIME)),
    });
    let post = |path| (Method::POST, path, Role::Tenant);
    let (query, listen) = (Arc::clone(&calls), Arc::clone(&watch));
    let feeds = (!calls.services.feeds.is_empty()).then(|| feeds(&calls, &watch));
    let mut routes = vec![
        command(Arc::clone(&calls), schemas),
        Route::new(
            post("/groups/{name}/query"),
            ("query", "Returns the answer to a question"),
            move |request, body| Arc::clone(&query).query(request, body),
        )
        .takes(JSON, schemas.of(Part::Question))
        .parameter(
            ("query", "with_cursor", false),
            "boolean",
            "Returns the place of the state in its feed, in the header `Almadia-Cursor`",
        )
        .returns_json(schemas.of(Part::Answer)),
        Route::new(
            post("/groups/{name}/watch"),
            (
                "watch",
                "Sends the answer to a question whenever it changes",
            ),
            move |request, body| Arc::clone(&watch).watch(Subject::Answer, request, Some(body)),
        )
        .takes(JSON, schemas.of(Part::Question))
        .returns(EVENTS),
        Route::new(
            (Method::GET, "/groups/{name}/watch", Role::Tenant),
            ("listen", "Like `watch`, for an EventSource"),
            move |request, _| Arc::clone(&listen).watch(Subject::Answer, request, None),
        )
        .parameter(
            ("query", "question", false),
            "string",
            "The question as JSON. Default: null",
        )
        .returns(EVENTS),
        Route::new(
            (Method::GET, HOST_ID, Role::Caller),
            (
                "id",
                "Returns the id under which `Almadia-Leader` names this host",
            ),
            move |_, _| ready(Ok(host_id.to_string().into_response())),
        )
        .returns("text/plain"),
    ];
    routes.extend(feeds.into_iter().flatten());
    routes.extend((!calls.services.creatable.is_empty()).then(|| creation(calls)));
    routes
}

fn feeds(calls: &Arc<Calls>, watches: &Arc<Watches>) -> [Route; 3] {
    let (calls, subscribe, follow) = (Arc::clone(calls), Arc::clone(watches), Arc::clone(watches));
    let continued = |route: Route| {
        let after = "The cursor after which the events begin. Default: the current one";
        route
            .parameter(("query", "after", false), "string", after)
            .parameter(("header", LAST_EVENT, false), "string", "Replaces `after`")
            .returns(EVENTS)
    };
    [
        continued(Route::new(
            (Method::POST, "/groups/{name}/feed", Role::Tenant),
            ("subscribe", "Sends each event that matches a filter"),
            move |request, body| Arc::clone(&subscribe).watch(Subject::Feed, request, Some(body)),
        ))
        .takes(
            JSON,
            json!({ "description": "The filter", "nullable": true }),
        ),
        continued(Route::new(
            (Method::GET, "/groups/{name}/feed", Role::Tenant),
            ("follow", "Like `subscribe`, for an EventSource"),
            move |request, _| Arc::clone(&follow).watch(Subject::Feed, request, None),
        ))
        .parameter(
            ("query", "filter", false),
            "string",
            "The filter as JSON. Default: null",
        ),
        Route::new(
            (Method::GET, "/groups/{name}/cursor", Role::Tenant),
            ("cursor", "Returns the current cursor of the feed"),
            move |request, _| Arc::clone(&calls).cursor(request),
        )
        .returns("text/plain"),
    ]
}

fn command(calls: Arc<Calls>, schemas: &Schemas) -> Route {
    Route::new(
        (Method::POST, "/groups/{name}/call", Role::Tenant),
        ("call", "Applies a command, and returns its reply"),
        move |request, body| Arc::clone(&calls).call(request, body),
    )
    .takes(JSON, schemas.of(Part::Command))
    .returns_json(schemas.of(Part::Reply))
    .parameter(
        ("header", KEY, false),
        "string",
        "Only the first command with this key is applied",
    )
    .parameter(
        ("header", AGE, false),
        "integer",
        "In a repetition: the time since the first attempt",
    )
    .parameter(
        ("header", RELEASED, false),
        "string",
        "Earlier keys that the group can forget, separated by spaces. Their only attempt was \
         answered, and had this header too. `-` stands for none",
    )
    .parameter(
        ("header", TIMEOUT, false),
        "integer",
        "The time for which the caller waits. \
         An overloaded host does not send a command that would miss it",
    )
}

fn creation(calls: Arc<Calls>) -> Route {
    Route::new(
        (Method::PUT, "/groups/{name}", Role::Tenant),
        ("create", "Creates a group"),
        move |request, body| Arc::clone(&calls).create(request, body),
    )
    .parameter(
        ("query", "kind", false),
        "string",
        "The kind of the group. Default: the first one that callers can create",
    )
}

fn timeout_in(headers: &HeaderMap) -> Result<Option<Duration>, Error> {
    let parse = |value: &HeaderValue| value.to_str().ok()?.parse().ok().map(Duration::from_millis);
    let invalid = || Error::invalid(format!("`{TIMEOUT}` must be a number of milliseconds"));
    headers
        .get(TIMEOUT)
        .map(|it| parse(it).ok_or_else(invalid))
        .transpose()
}

fn key_in(headers: &HeaderMap) -> Result<Option<Key>, Error> {
    let first = headers.get(AGE).map(|age| {
        let age = age.to_str().ok().and_then(|it| it.parse().ok());
        let invalid = || Error::invalid(format!("`{AGE}` must be a number of milliseconds"));
        let age = Duration::from_millis(age.ok_or_else(invalid)?);
        // The clock of Windows begins with the start of the machine. A lower age would be unsafe.
        std::time::Instant::now().checked_sub(age).ok_or_else(|| {
            let text = "this machine has started after the first attempt. Try another host";
            Error::unavailable(text).maybe_applied(true)
        })
    });
    match (headers.get(KEY), first.transpose()?) {
        (Some(key), first) => Ok(Some(Key {
            name: Bytes::copy_from_slice(key.as_bytes()),
            first,
            arrival: std::time::Instant::now(),
            released: (headers.get(RELEASED)).and_then(|it| Some(it.to_str().ok()?.to_owned())),
        })),
        (None, Some(_)) => Err(Error::invalid(format!("a repetition needs `{KEY}`"))),
        (None, None) => Ok(None),
    }
}

impl Calls {
    /// Returns the name of the group, and the body.
    async fn receive(
        &self,
        request: &mut Parts,
        body: Body,
        operation: Operation,
    ) -> Result<(String, Encoded), Error> {
        let gate = &*self.gate;
        let attempt = gate.attempt(request, operation).await?;
        gate.permit(&attempt).await?;
        let format = Format::of(&request.headers)?;
        let body = Encoded::read(format, body, &gate.limits, Some(&gate.memory));
        Ok((attempt.group, body.await?))
    }

    fn respond(&self, format: Format, result: Vec<u8>) -> Outcome {
        let content_type = HeaderValue::from_static(format.content_type());
        let body = Body::from(self.gate.memory.for_result(result)?);
        Ok(([(CONTENT_TYPE, content_type)], body).into_response())
    }

    async fn call(self: Arc<Self>, mut request: Parts, body: Body) -> Outcome {
        let (arrival, key) = (Instant::now(), &key_in(&request.headers)?);
        let caller_timeout = timeout_in(&request.headers)?;
        let (name, command) = &self.receive(&mut request, body, Operation::Call).await?;
        let now = Instant::now();
        let deadline = match key {
            Some(_) => (now + self.gate.limits.timeout).min(arrival + self.key_time),
            None => now + self.gate.limits.timeout,
        };
        if deadline <= now {
            return Err(Error::new(
                ErrorKind::TooSlow,
                "the request has taken too long for its key",
            ));
        }
        let shed_at = caller_timeout
            .map_or(deadline, |it| arrival + it.min(deadline - arrival))
            .into_std();
        let has_tenants = self.gate.has_tenants();
        let call = self.services.with_group(name, |it| async move {
            if has_tenants && !it.has_filter() {
                return Err(Error::new(ErrorKind::Forbidden, NO_FILTER));
            }
            it.call(command, key.as_ref(), shed_at).await
        });
        let (reply, leader) = until(deadline, call).await?;
        let response = self.respond(command.format, reply);
        let mut response = response.map_err(|it| it.maybe_applied(true))?;
        if let Some(leader) = leader.filter(|&it| it != self.host_id) {
            response.headers_mut().insert(LEADER, leader.into());
        }
        Ok(response)
    }

    async fn query(self: Arc<Self>, mut request: Parts, body: Body) -> Outcome {
        #[derive(Deserialize)]
        struct Given {
            with_cursor: Option<bool>,
        }
        let with_cursor = query::<Given>(&request)?.with_cursor == Some(true);
        let (name, question) = &self.receive(&mut request, body, Operation::Query).await?;
        let services = &*self.services;
        let query = services.with_group(name, |group| async move {
            let mut cursor = None;
            let query = async {
                if !with_cursor {
                    return group.query(question).await;
                }
                let (answer, found) = services.feed_of(&*group)?.query(question).await?;
                cursor = Some(found);
                Ok(answer)
            };
            Ok((group.turns().take(query).await?, cursor))
        });
        let result = until(Instant::now() + self.gate.limits.timeout, query).await;
        let (answer, cursor) = result.map_err(Error::unapplied)?;
        let cursor = cursor.map(|it| [(CURSOR, it.to_string())]);
        Ok((cursor, self.respond(question.format, answer)?).into_response())
    }

    async fn cursor(self: Arc<Self>, mut request: Parts) -> Outcome {
        let (gate, services) = (&*self.gate, &*self.services);
        let attempt = gate.attempt(&mut request, Operation::Query).await?;
        gate.permit(&attempt).await?;
        let cursor = services.with_group(&attempt.group, |group| async move {
            services.feed_of(&*group)?.cursor().await
        });
        let cursor = until(Instant::now() + gate.limits.timeout, cursor).await?;
        Ok(format!("{cursor}\n").into_response())
    }

    async fn create(self: Arc<Self>, mut request: Parts, body: Body) -> Outcome {
        #[derive(Deserialize)]
        struct Given {
            kind: Option<String>,
        }
        let (gate, all) = (&*self.gate, &self.services.creatable);
        let mut attempt = gate.attempt(&mut request, Operation::Create).await?;
        let kind = query::<Given>(&request)?.kind;
        let kind = kind.unwrap_or_else(|| all[0].0.clone());
        attempt.kind = Some(kind.clone());
        gate.permit(&attempt).await?;
        body::receive_nothing(body, &gate.limits).await?;
        let refused = || {
            Error::new(
                ErrorKind::Forbidden,
                "callers cannot create groups of this kind",
            )
        };
        let (_, policy) = all.iter().find(|it| it.0 == kind).ok_or_else(refused)?;
        let done = json!({ "done": format!("{:?} is created", attempt.group) });
        let creation = (self.services).create((&kind, attempt.group), policy.clone(), None);
        until(Instant::now() + gate.limits.timeout, creation).await?;
        self.respond(Format::Json, Format::Json.encode(&done)?)
    }
}

//! The routes for operators. Each one makes a call of the host, and returns its result as JSON, or
//! as text for `Accept: text/plain`.
//!
//! `hosts` has those about members and their condition, `groups` those about placed groups,
//! `disasters` backups and recoveries, and `restores` the uploads.

mod disasters;
mod groups;
mod hosts;
mod restores;

use std::fmt::Display;
use std::sync::Arc;

use almadia_host::{Machine, Placement, Replicated, WriteError};
use axum::body::Body;
use axum::http::Method;
use axum::http::header::{ACCEPT, CONTENT_TYPE};
use axum::http::request::Parts;
use axum::response::{AppendHeaders, IntoResponse};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::access::Role;
use super::body;
use super::config::Limits;
use super::failure::shortened;
use super::format::{Encoded, Format, to_json};
use super::gate::{Gate, group_name};
use super::refusal::client_address;
use super::routes::{Outcome, Route, changes_nothing};
use super::services::Services;
use crate::error::Error;
use crate::protocol::{FAILED, JSON};

/// A plan for the recovery of 100,000 groups has less than this.
const MAX_BODY_BYTES: usize = 64 << 20;

struct Admin {
    host: almadia_host::Admin,
    /// Lets the member with this name lead the first group.
    transfer: Box<dyn Fn(String) -> BoxFuture<'static, Result<(), WriteError>> + Send + Sync>,
    placement: Placement,
    services: Arc<Services>,
    gate: Arc<Gate>,
}

/// The result of a call, for programs and for people.
struct Reply {
    json: Vec<u8>,
    text: String,
    /// Whether a check has found something wrong.
    has_failed: bool,
}

type Replied = Result<Reply, Error>;

impl Reply {
    fn new(value: &impl Serialize, text: impl Display) -> Replied {
        Ok(Self {
            json: to_json(value)?,
            text: text.to_string(),
            has_failed: false,
        })
    }

    fn of(value: &(impl Serialize + Display)) -> Replied {
        Self::new(value, value)
    }

    fn done(text: impl Display) -> Replied {
        Self::new(&json!({ "done": text.to_string() }), text)
    }

    fn check(is_good: bool, value: &impl Serialize, text: impl Display) -> Replied {
        let has_failed = !is_good;
        Self::new(value, text).map(|it| Self { has_failed, ..it })
    }

    fn respond(self, request: &Parts) -> Outcome {
        let accepted = request.headers.get(ACCEPT);
        let (content_type, mut body) = match accepted.is_some_and(|it| it == "text/plain") {
            true => ("text/plain; charset=utf-8", self.text.into_bytes()),
            false => (JSON, self.json),
        };
        body.push(b'\n');
        let failed = AppendHeaders(self.has_failed.then_some((FAILED, "true")));
        Ok(([(CONTENT_TYPE, content_type)], failed, body).into_response())
    }
}

/// The body of a request, with its schema.
trait Input: Serialize + DeserializeOwned + Send + 'static {
    fn schema() -> Option<Value>;
}

/// No body.
impl Input for () {
    fn schema() -> Option<Value> {
        None
    }
}

/// The type of a field of an [`Input`].
trait Field {
    const IS_REQUIRED: bool = true;

    fn schema() -> Value;
}

macro_rules! fields {
    ($($type:ty => $schema:tt,)*) => {$(
        impl Field for $type {
            fn schema() -> Value {
                json!($schema)
            }
        }
    )*};
}

fields! {
    String => { "type": "string" },
    bool => { "type": "boolean" },
    u32 => { "type": "integer" },
    usize => { "type": "integer" },
    Vec<String> => { "type": "array", "items": { "type": "string" } },
    almadia_host::RecoveryPlan => { "type": "object" },
}

impl<T: Field> Field for Option<T> {
    const IS_REQUIRED: bool = false;

    fn schema() -> Value {
        T::schema()
    }
}

/// Defines the bodies of requests.
macro_rules! inputs {
    ($($name:ident { $($field:ident: $type:ty),* })*) => {$(
        #[derive(serde::Serialize, serde::Deserialize)]
        struct $name {
            $($field: $type),*
        }

        impl super::Input for $name {
            fn schema() -> Option<serde_json::Value> {
                let fields = [$((stringify!($field), <$type as super::Field>::IS_REQUIRED, <$type as super::Field>::schema())),*];
                Some(super::object_schema(&fields))
            }
        }
    )*};
}

use inputs;

fn object_schema(fields: &[(&str, bool, Value)]) -> Value {
    let properties = fields.iter().map(|it| (it.0, it.2.clone()));
    let mut schema = json!({ "type": "object", "properties": Value::from_iter(properties) });
    let required = Vec::from_iter(fields.iter().filter(|it| it.1).map(|it| it.0));
    if !required.is_empty() {
        schema["required"] = required.into();
    }
    schema
}

/// Decodes the body of a request, and returns the work of its route with the input as a text for
/// the log.
type Begin = Arc<
    dyn Fn(Arc<Admin>, String, Encoded) -> Result<(BoxFuture<'static, Replied>, String), Error>
        + Send
        + Sync,
>;

/// Returns the input of a route, also as JSON. All routes with this type of input share this code.
fn decode<I: Input>(body: Encoded) -> Result<(I, String), Error> {
    let input: I = body.decode_unmetered()?;
    let text = json!(input).to_string();
    Ok((input, text))
}

/// Logs a change before it begins, because it can continue after its connection has broken. Then
/// logs its result.
async fn logged(
    (operation, group, input): (&str, &str, Option<String>),
    request: &Parts,
    change: BoxFuture<'_, Replied>,
) -> Replied {
    let group = Some(group).filter(|it| !it.is_empty()).map(shortened);
    let input = input
        .or(request.uri.query().map(str::to_owned))
        .map(shortened);
    let from = client_address(&request.extensions).map(tracing::field::display);
    tracing::info!(
        operation,
        group,
        input,
        from,
        "an operator has requested a change"
    );
    let replied = change.await;
    match &replied {
        Ok(reply) => tracing::info!(
            operation,
            group,
            result = shortened(&reply.text),
            "the change has ended"
        ),
        Err(error) => tracing::warn!(
            operation,
            group,
            error = error.to_string(),
            "the change has failed"
        ),
    }
    replied
}

impl Admin {
    /// `work` gets the name of the group in the path, if there is one, and the body.
    fn route<I: Input, F: Future<Output = Replied> + Send + 'static>(
        self: &Arc<Self>,
        place: (Method, &'static str),
        about: (&'static str, &str),
        work: fn(Arc<Self>, String, I) -> F,
    ) -> Route {
        let begin: Begin = Arc::new(move |admin, name, body| {
            let (input, text) = decode(body)?;
            Ok((work(admin, name, input).boxed(), text))
        });
        self.route_with(place, about, I::schema(), begin)
    }

    /// This is not generic, so all routes share its code. `schema` is `None` for a route without a
    /// body.
    fn route_with(
        self: &Arc<Self>,
        (method, path): (Method, &'static str),
        (id, summary): (&'static str, &str),
        schema: Option<Value>,
        begin: Begin,
    ) -> Route {
        let (admin, has_body) = (Arc::clone(self), schema.is_some());
        let is_change = !changes_nothing(&method, id);
        let role = match method == Method::GET {
            true => Role::Monitor,
            false => Role::Operator,
        };
        let handler = move |mut request: Parts, body: Body| {
            let (admin, begin) = (Arc::clone(&admin), Arc::clone(&begin));
            async move {
                let name = group_name(&mut request).await?;
                let limits = Limits {
                    body_bytes: MAX_BODY_BYTES,
                    ..admin.gate.limits
                };
                let input = match has_body {
                    true => {
                        Encoded::read(Format::of(&request.headers)?, body, &limits, None).await?
                    }
                    false => body::receive_nothing(body, &limits)
                        .await
                        .map(|()| Encoded::nothing())?,
                };
                let (work, text) = begin(admin, name.clone(), input)?;
                match is_change {
                    true => logged((id, &name, has_body.then_some(text)), &request, work).await,
                    false => work.await,
                }?
                .respond(&request)
            }
        };
        let route = Route::new((method, path, role), (id, summary), handler);
        match schema {
            Some(schema) => route.takes(JSON, schema),
            None => route,
        }
    }

    /// A stop continues if its connection breaks, because the host is no longer ready.
    async fn stop(self: Arc<Self>) -> Result<(), Error> {
        let stop = tokio::spawn(async move { self.gate.stop.run(&self.host, true).await });
        stop.await.map_err(disasters::failed)?
    }

    /// Returns the handle for calls that only look, and so must not wait for long.
    fn with_request_timeout(&self) -> almadia_host::Admin {
        self.host.with_timeout(self.gate.limits.timeout)
    }
}

pub(super) fn routes<M: Machine>(
    host: Replicated<M>,
    services: Arc<Services>,
    gate: Arc<Gate>,
) -> Vec<Route> {
    let admin = Arc::new(Admin {
        placement: host.placement(),
        host: host.admin(),
        transfer: Box::new(move |name| {
            let first = host.clone();
            Box::pin(async move { first.transfer_leader(name).await })
        }),
        services,
        gate,
    });
    let parts = [
        hosts::checks,
        hosts::members,
        hosts::upkeep,
        groups::checks,
        groups::changes,
        disasters::backups,
        restores::routes,
        disasters::recoveries,
    ];
    parts.into_iter().flat_map(|it| it(&admin)).collect()
}

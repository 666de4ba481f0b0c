//! JSON-RPC 2.0 over HTTP, and the pages of a node.
//!
//! Owns the format of calls and answers, and the error codes. The methods for keys are in
//! `api/methods.rs`, those for operators in `api/operators.rs`, and the routes in `api/routes.rs`.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::RawValue;
use tracing::Instrument as _;
use tracing::field::Empty;

use crate::database::Database;
use crate::keys::ServiceError;
use crate::metrics::Ended;
use crate::telemetry::TRACED;

mod encoding;
mod methods;
mod operators;
#[cfg(feature = "pprof")]
mod profile;
mod routes;

pub(crate) use self::routes::serve;

/// The maximum number of calls in a batch.
const MAX_CALLS: usize = 1_000;
/// When the answers to a batch are larger than this number of bytes, the remaining calls that want
/// an answer are refused. The answers can be much longer than the calls, and the node keeps all of
/// them in memory.
const MAX_ANSWER_BYTES: usize = 64 << 20;
/// When a batch has taken this time, its remaining calls are refused. The client has probably given
/// up, and may have written newer values through another node.
const MAX_BATCH_TIME: Duration = Duration::from_secs(60);
/// The reason why the remaining calls of a batch are refused after [`MAX_BATCH_TIME`].
const TOO_LATE: &str = "the earlier calls in this batch have taken too long";

#[derive(Deserialize)]
struct Call<'a> {
    jsonrpc: Option<&'a str>,
    /// The id of the call. If there is no id, the client wants no answer.
    #[serde(borrow, default, deserialize_with = "present")]
    id: Option<&'a RawValue>,
    #[serde(borrow)]
    method: Cow<'a, str>,
    #[serde(borrow)]
    params: Option<&'a RawValue>,
}

/// Reads the field `id` of a call that has this field. Returns `Some` even if the id is `null`,
/// because such a call wants an answer. Only a call without the field wants no answer.
fn present<'de: 'a, 'a, D: serde::Deserializer<'de>>(
    value: D,
) -> Result<Option<&'a RawValue>, D::Error> {
    Deserialize::deserialize(value).map(Some)
}

#[derive(Serialize)]
struct Answer<'a> {
    jsonrpc: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    result: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<RpcError>,
    id: Option<&'a RawValue>,
}

/// The error of a JSON-RPC call.
#[derive(Debug, Serialize)]
struct RpcError {
    code: i32,
    message: String,
}

impl RpcError {
    /// Creates an error with this JSON-RPC code.
    fn new(code: i32, message: impl Into<String>) -> Self {
        let message = message.into();
        Self { code, message }
    }

    /// Creates the error for invalid parameters.
    fn params(message: impl Into<String>) -> Self {
        Self::new(-32602, message)
    }

    const fn ended(&self) -> Ended {
        match self.code {
            -32601 | -32602 => Ended::Invalid,
            -32000 => Ended::Unavailable,
            -32001 => Ended::Unknown,
            _ => Ended::Failed,
        }
    }
}

impl From<ServiceError> for RpcError {
    fn from(error: ServiceError) -> Self {
        let code = match error {
            ServiceError::Invalid(_) => -32602,
            ServiceError::Unavailable(_) => -32000,
            ServiceError::OutcomeUnknown(_) | ServiceError::Incomplete(_) => -32001,
            ServiceError::Full(_) => -32004,
            ServiceError::State(_) => -32603,
        };
        Self::new(code, error.to_string())
    }
}

/// Reads the parameters of a method from JSON.
fn params<T: DeserializeOwned>(params: &str) -> Result<T, RpcError> {
    serde_json::from_str(params).map_err(|error| RpcError::params(error.to_string()))
}

const fn failed(id: Option<&RawValue>, error: RpcError) -> Answer<'_> {
    Answer {
        jsonrpc: "2.0",
        result: None,
        error: Some(error),
        id,
    }
}

fn parse_error(error: &serde_json::Error, body: &[u8]) -> Answer<'static> {
    let mistake = almadia_http::json_mistake(body, error.line(), error.column());
    let cause = mistake.map(|it| format!(". {it}")).unwrap_or_default();
    failed(
        None,
        RpcError::new(
            -32700,
            format!("the request is no JSON text: {error}{cause}"),
        ),
    )
}

fn refused(reason: impl Into<String>) -> Answer<'static> {
    failed(None, RpcError::new(-32600, reason))
}

fn encode(answer: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(answer).expect("all keys are text")
}

fn first_byte(json: &[u8]) -> Option<u8> {
    json.iter()
        .copied()
        .find(|byte| !byte.is_ascii_whitespace())
}

/// Answers one call or a batch of calls. Returns `None` if the client wants no answer.
async fn answer(database: &Arc<Database>, body: &[u8]) -> Option<Vec<u8>> {
    match first_byte(body) {
        Some(b'[') => batch(database, body).await,
        _ => single(database, body, None)
            .await
            .map(|answer| encode(&answer)),
    }
}

async fn batch(database: &Arc<Database>, body: &[u8]) -> Option<Vec<u8>> {
    let calls: Vec<&RawValue> = match serde_json::from_slice(body) {
        Ok(calls) => calls,
        Err(error) => return Some(encode(&parse_error(&error, body))),
    };
    if calls.is_empty() {
        return Some(encode(&refused(
            "the batch is empty; it must contain at least one call",
        )));
    }
    if calls.len() > MAX_CALLS {
        let reason = format!("the batch is too large; it can have at most {MAX_CALLS} calls");
        return Some(encode(&refused(reason)));
    }
    let (mut answers, start) = (vec![b'['], Instant::now());
    for call in calls {
        let refusal = if start.elapsed() > MAX_BATCH_TIME {
            Some(TOO_LATE)
        } else if answers.len() > MAX_ANSWER_BYTES {
            Some("the results of the earlier calls in this batch are too large")
        } else {
            None
        };
        let answer = single(database, call.get().as_bytes(), refusal).await;
        if let Some(answer) = answer {
            if answers.len() > 1 {
                answers.push(b',');
            }
            answers.extend(encode(&answer));
        }
    }
    answers.push(b']');
    (answers.len() > 2).then_some(answers)
}

/// Answers one call. If there is a `refusal`, refuses the call for this reason. But if only the
/// answers are too large, still carries out a call that wants no answer.
async fn single<'a>(
    database: &Arc<Database>,
    body: &'a [u8],
    refusal: Option<&str>,
) -> Option<Answer<'a>> {
    let call: Call<'_> = match serde_json::from_slice(body) {
        // Without this check, a list with the fields in order would count as a call too.
        Ok(_) if first_byte(body) != Some(b'{') => {
            return Some(refused(
                "the request is no JSON-RPC call: it must be a JSON object",
            ));
        }
        Ok(call) => call,
        Err(error) if error.is_data() => {
            return Some(refused(format!("the request is no JSON-RPC call: {error}")));
        }
        Err(error) => return Some(parse_error(&error, body)),
    };
    let is_id = |id: &RawValue| !id.get().starts_with(['{', '[', 't', 'f']);
    if !call.id.is_none_or(is_id) {
        let reason = "the `id` of a call must be a string, a number or null";
        return Some(refused(reason));
    }
    if call.jsonrpc != Some("2.0") {
        let error = RpcError::new(-32600, "a call must contain `\"jsonrpc\": \"2.0\"`");
        return Some(failed(call.id, error));
    }
    if let Some(refusal) = refusal.filter(|it| call.id.is_some() || *it == TOO_LATE) {
        let reason = format!("not done: {refusal}; send this call again");
        return call
            .id
            .map(|id| failed(Some(id), RpcError::new(-32000, reason)));
    }
    let result = run(database, &call).await;
    let id = call.id?;
    Some(match result {
        Ok(result) => Answer {
            jsonrpc: "2.0",
            result: Some(result),
            error: None,
            id: Some(id),
        },
        Err(error) => failed(Some(id), error),
    })
}

/// Calls the method, and adds the request to the metrics and the traces.
async fn run(database: &Arc<Database>, call: &Call<'_>) -> Result<Value, RpcError> {
    let params = call.params.map_or("{}", RawValue::get);
    let node = database.node;
    let span = tracing::debug_span!(
        target: TRACED, "request", node, method = &*call.method, region = Empty, error = Empty,
        otel.kind = "server", otel.status_description = Empty
    );
    let start = Instant::now();
    let calling = methods::call(database, &call.method, params);
    let result = calling.instrument(span.clone()).await;
    if let Err(error) = &result {
        span.record("error", &error.message);
        // This also sets the status of the span to "error".
        span.record("otel.status_description", error.message.as_str());
    }
    let ended = result
        .as_ref()
        .map_or_else(RpcError::ended, |_| Ended::Answered);
    let method = methods::counted_as(&call.method);
    database
        .metrics
        .request_ended(method, ended, start.elapsed());
    result
}

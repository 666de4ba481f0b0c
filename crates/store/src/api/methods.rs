//! The methods that read and write keys.
//!
//! Owns their parameters and the form of their results. The database carries out the methods.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde::Deserialize;
use serde_json::{Value, json};

use super::encoding::Encoding;
use super::{RpcError, operators, params};
use crate::database::Database;
use crate::keys::{Consistency, Outcome, Session, Write, check_key};

/// The maximum number of pairs that a scan returns.
const MAX_LIMIT: usize = 10_000;
/// The maximum length of a client's name, in bytes.
const MAX_CLIENT: usize = 64;

const METHODS: [&str; 6] = ["get", "scan", "put", "delete", "cas", "batch"];

fn all() -> impl Iterator<Item = &'static str> {
    METHODS
        .into_iter()
        .chain(operators::METHODS.iter().copied())
}

/// Returns the name under which the metrics count a method. All unknown methods are counted as
/// `none`.
pub(super) fn counted_as(method: &str) -> &'static str {
    all().find(|known| *known == method).unwrap_or("none")
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Get {
    key: String,
    #[serde(default)]
    consistency: Consistency,
    #[serde(default)]
    encoding: Encoding,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Scan {
    #[serde(default)]
    start: String,
    end: Option<String>,
    limit: Option<usize>,
    #[serde(default)]
    consistency: Consistency,
    #[serde(default)]
    encoding: Encoding,
}

/// The parameters of a `put`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Put {
    key: String,
    value: String,
    client: Option<String>,
    sequence: Option<u64>,
    #[serde(default)]
    encoding: Encoding,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Delete {
    key: String,
    client: Option<String>,
    sequence: Option<u64>,
    #[serde(default)]
    encoding: Encoding,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Cas {
    key: String,
    expected: Option<String>,
    value: Option<String>,
    client: Option<String>,
    sequence: Option<u64>,
    #[serde(default)]
    encoding: Encoding,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Batch {
    writes: Vec<Part>,
    client: Option<String>,
    sequence: Option<u64>,
    #[serde(default)]
    encoding: Encoding,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase", deny_unknown_fields)]
enum Part {
    Put {
        key: String,
        value: String,
    },
    Delete {
        key: String,
    },
    Cas {
        key: String,
        expected: Option<String>,
        value: Option<String>,
    },
}

impl Part {
    fn read(self, encoding: Encoding) -> Result<Write, RpcError> {
        let read = |text: Option<String>| text.map(|text| encoding.read(text)).transpose();
        Ok(match self {
            Self::Put { key, value } => Write::Put {
                key: encoding.read(key)?,
                value: encoding.read(value)?,
            },
            Self::Delete { key } => Write::Delete {
                key: encoding.read(key)?,
            },
            Self::Cas {
                key,
                expected,
                value,
            } => Write::Cas {
                key: encoding.read(key)?,
                expected: read(expected)?,
                value: read(value)?,
            },
        })
    }
}

fn session(client: Option<String>, sequence: Option<u64>) -> Result<Option<Session>, RpcError> {
    match (client, sequence) {
        (None, None) => Ok(None),
        (Some(client), Some(sequence)) if client.len() <= MAX_CLIENT && sequence > 0 => {
            Ok(Some(Session { client, sequence }))
        }
        (Some(_), Some(_)) => Err(RpcError::params(format!(
            "`client` must have at most {MAX_CLIENT} bytes, and `sequence` must be at least 1"
        ))),
        (Some(_), None) | (None, Some(_)) => Err(RpcError::params(
            "`client` and `sequence` belong together; use both or neither",
        )),
    }
}

/// Calls the method with this name. `text` contains its parameters in JSON.
pub(super) async fn call(
    database: &Arc<Database>,
    method: &str,
    text: &str,
) -> Result<Value, RpcError> {
    match method {
        "get" => get(database, params(text)?).await,
        "scan" => scan(database, params(text)?).await,
        "put" => {
            let Put {
                key,
                value,
                client,
                sequence,
                encoding,
            } = params(text)?;
            let writes = vec![Part::Put { key, value }];
            write(database, writes, client, sequence, encoding).await
        }
        "delete" => {
            let Delete {
                key,
                client,
                sequence,
                encoding,
            } = params(text)?;
            write(
                database,
                vec![Part::Delete { key }],
                client,
                sequence,
                encoding,
            )
            .await
        }
        "cas" => {
            let cas: Cas = params(text)?;
            let part = Part::Cas {
                key: cas.key,
                expected: cas.expected,
                value: cas.value,
            };
            write(database, vec![part], cas.client, cas.sequence, cas.encoding).await
        }
        "batch" => {
            let Batch {
                writes,
                client,
                sequence,
                encoding,
            } = params(text)?;
            write(database, writes, client, sequence, encoding).await
        }
        // Its future is large, and most calls do not need it.
        _ if operators::METHODS.contains(&method) => {
            Box::pin(operators::call(database, method, text)).await
        }
        _ => {
            let all = all().collect::<Vec<_>>().join(", ");
            let text = format!("there is no method {method:?}; there are {all}");
            Err(RpcError::new(-32601, text))
        }
    }
}

async fn write(
    database: &Arc<Database>,
    writes: Vec<Part>,
    client: Option<String>,
    sequence: Option<u64>,
    encoding: Encoding,
) -> Result<Value, RpcError> {
    let writes = writes.into_iter().map(|part| part.read(encoding));
    let writes = writes.collect::<Result<Vec<_>, _>>()?;
    let session = session(client, sequence)?;
    match database.write(session, writes).await? {
        Outcome::Done => Ok(json!({ "done": true })),
        Outcome::Unequal { key, current } => Ok(json!({
            "done": false,
            "key": encoding.write(key)?,
            "current": encoding.write_some(current)?,
        })),
        Outcome::OldSequence { last } => Err(RpcError::new(
            -32003,
            format!(
                "not done: the last write of this client has the number {last}; use a higher number"
            ),
        )),
        Outcome::UnequalLarge { .. } => Err(RpcError::new(
            -32003,
            "not done: the key had another value, but was changed meanwhile; send a new call, with the next number",
        )),
        Outcome::UnknownClient => Err(RpcError::new(
            -32003,
            "this call has changed nothing, because the region does not remember the client. If you are repeating a write, read \
             its keys first: the first attempt may have been applied. Then use a new client name, and begin with number 1",
        )),
        Outcome::OutsideOfRegion
        | Outcome::ImpossibleChange
        | Outcome::Unintelligible
        | Outcome::Held => Err(RpcError::new(
            -32603,
            "not done: a node of this cluster has an older version, which does not know this request; update all nodes",
        )),
    }
}

async fn get(database: &Arc<Database>, get: Get) -> Result<Value, RpcError> {
    let key = get.encoding.read(get.key)?;
    check_key(&key)?;
    let value = database.get(&key, get.consistency).await?;
    Ok(json!({ "value": get.encoding.write_some(value)? }))
}

async fn scan(database: &Arc<Database>, scan: Scan) -> Result<Value, RpcError> {
    let limit = scan.limit.unwrap_or(100);
    if limit == 0 || limit > MAX_LIMIT {
        let text = format!("`limit` must be from 1 to {MAX_LIMIT}");
        return Err(RpcError::params(text));
    }
    let encoding = scan.encoding;
    let end = scan.end.map(|end| encoding.read(end)).transpose()?;
    let start = encoding.read(scan.start)?;
    if end.as_ref().is_some_and(|end| *end <= start) {
        return Ok(json!({ "pairs": [], "next": null }));
    }
    let found = database.scan(start, end, limit, scan.consistency);
    let (found, next) = found.await?;
    let pairs = found
        .into_iter()
        .map(|(key, value)| pair(encoding, key, value));
    let pairs: Vec<Value> = pairs.collect();
    // A client that asks for text would take anything else for the text of another key.
    Ok(json!({ "pairs": pairs, "next": encoding.write_some(next)? }))
}

/// Returns a key and its value as JSON. If one of them is not text, both are in base64, and the
/// result contains the name of this encoding.
fn pair(encoding: Encoding, key: Vec<u8>, value: Vec<u8>) -> Value {
    let text = |bytes: &[u8]| std::str::from_utf8(bytes).ok().map(str::to_owned);
    match (encoding, text(&key), text(&value)) {
        (Encoding::Utf8, Some(key), Some(value)) => json!({ "key": key, "value": value }),
        (Encoding::Utf8, ..) => json!({
            "key": BASE64.encode(key),
            "value": BASE64.encode(value),
            "encoding": "base64",
        }),
        (Encoding::Base64, ..) => {
            json!({ "key": BASE64.encode(key), "value": BASE64.encode(value) })
        }
    }
}

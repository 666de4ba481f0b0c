//! A client of the JSON-RPC interface, with one connection and one call at a time.
//!
//! Owns the connection. After an error, the next call opens a new one.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::header::{CONTENT_TYPE, HOST};
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use thiserror::Error;
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::tls::{ClientTls, Stream};

/// Why a call of a node has no result.
#[derive(Debug, Error)]
pub enum CallError {
    /// The node has not answered in time. It may have carried out the request.
    #[error("{0} does not answer: {1}")]
    Unanswered(String, String),
    /// The node has answered with an error.
    #[error("{message} (error {code})")]
    Refused {
        /// The JSON-RPC error code.
        code: i64,
        /// The error message.
        message: String,
    },
}

/// The sender of requests, and the task that serves its connection.
type Connection = (SendRequest<Full<Bytes>>, JoinHandle<hyper::Result<()>>);

/// A client of one node.
pub struct Client {
    address: String,
    patience: Duration,
    tls: Option<ClientTls>,
    connection: Option<Connection>,
}

impl Client {
    /// Creates a client of the node at this address, which waits for each answer for at most this
    /// time.
    #[must_use]
    pub const fn new(address: String, patience: Duration) -> Self {
        Self {
            address,
            patience,
            tls: None,
            connection: None,
        }
    }

    /// Makes the client use TLS with these settings. `None` means no encryption.
    #[must_use]
    pub fn secured(self, tls: Option<ClientTls>) -> Self {
        Self { tls, ..self }
    }

    /// Returns the address of the node.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Calls a method, and returns its result.
    ///
    /// # Errors
    ///
    /// If the node answers with an error, or does not answer in time.
    pub async fn call(&mut self, method: &str, params: Value) -> Result<Value, CallError> {
        let body = json!({ "jsonrpc": "2.0", "id": 1, "method": method, "params": params });
        let (status, bytes) = self.send("/rpc", body.to_string().into()).await?;
        outcome_of(status, &bytes).unwrap_or_else(|| {
            // For example, a gateway has answered in place of the node.
            let text: String = String::from_utf8_lossy(&bytes).chars().take(200).collect();
            let reason = format!(
                "the answer with the status {status} is no JSON-RPC result: {:?}",
                text.trim()
            );
            Err(CallError::Unanswered(self.address.clone(), reason))
        })
    }

    /// Sends a POST request with this body, and returns the body of the answer.
    ///
    /// # Errors
    ///
    /// [`CallError::Unanswered`] if the node does not answer in time.
    pub async fn post(&mut self, path: &str, body: Bytes) -> Result<Bytes, CallError> {
        Ok(self.send(path, body).await?.1)
    }

    async fn send(&mut self, path: &str, body: Bytes) -> Result<(StatusCode, Bytes), CallError> {
        let error = match timeout(self.patience, self.exchange(path, body)).await {
            Ok(Ok(answer)) => return Ok(answer),
            Ok(Err(error)) => error,
            Err(_) => "the time limit was exceeded".into(),
        };
        let mut reason = reason_of(&*error);
        // If the connection fails before the request, only its task knows why.
        let is_closed = error
            .downcast_ref::<hyper::Error>()
            .is_some_and(|it| it.is_closed() || it.is_canceled());
        if let Some((_, task)) = self.connection.take().filter(|_| is_closed)
            && let Ok(Ok(Err(cause))) = timeout(self.patience, task).await
        {
            reason = reason_of(&cause);
        }
        Err(CallError::Unanswered(self.address.clone(), reason))
    }

    async fn exchange(
        &mut self,
        path: &str,
        body: Bytes,
    ) -> Result<(StatusCode, Bytes), Box<dyn std::error::Error + Send + Sync>> {
        let connection = match self.connection.take().filter(|open| !open.0.is_closed()) {
            Some(open) => open,
            None => connect(&self.address, self.tls.as_ref()).await?,
        };
        let (connection, _) = self.connection.insert(connection);
        let request = Request::builder()
            .method(Method::POST)
            .uri(path)
            .header(HOST, &self.address)
            .header(CONTENT_TYPE, "application/json")
            .body(Full::new(body))?;
        connection.ready().await?;
        let response = connection.send_request(request).await?;
        Ok((
            response.status(),
            response.into_body().collect().await?.to_bytes(),
        ))
    }
}

/// Returns the result or the error in an answer, if this is the JSON-RPC answer to the call with
/// the id 1.
fn outcome_of(status: StatusCode, body: &[u8]) -> Option<Result<Value, CallError>> {
    let mut answer: Value = serde_json::from_slice(body).ok()?;
    let answer = answer
        .as_object_mut()
        .filter(|it| it.get("jsonrpc") == Some(&json!("2.0")))?;
    match (
        answer.remove("id")?,
        answer.remove("result"),
        answer.remove("error"),
    ) {
        (id, Some(result), None) if id == 1 && status == StatusCode::OK => Some(Ok(result)),
        // A node that cannot read a call does not know its id.
        (id, None, Some(error)) if id == 1 || id.is_null() => Some(Err(CallError::Refused {
            code: error["code"].as_i64()?,
            message: error["message"].as_str()?.to_owned(),
        })),
        _ => None,
    }
}

/// Returns the error message, with the messages of all errors that were its cause.
fn reason_of(error: &(dyn std::error::Error + 'static)) -> String {
    let is_parse_error = |it: &hyper::Error| it.is_parse();
    if error.downcast_ref().is_some_and(is_parse_error) {
        return "the answer is not HTTP; if the node uses TLS, use `--tls-ca`".to_owned();
    }
    let causes = std::iter::successors(Some(error), |error| error.source());
    let causes: Vec<String> = causes.map(ToString::to_string).collect();
    match causes.join(": ") {
        text if text.contains("CertificateRequired") => {
            "it accepts only clients with a certificate; use `--tls-cert` and `--tls-key`"
                .to_owned()
        }
        text if text.contains("InvalidContentType") => {
            "the node does not use TLS; remove `--tls-ca`".to_owned()
        }
        text => text,
    }
}

async fn connect(
    address: &str,
    tls: Option<&ClientTls>,
) -> Result<Connection, Box<dyn std::error::Error + Send + Sync>> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    let stream: Stream = match tls {
        Some(tls) => tls.secure(address, stream).await?,
        None => Box::new(stream),
    };
    let (sender, connection) = handshake(TokioIo::new(stream)).await?;
    Ok((sender, tokio::spawn(connection)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_result_of_the_call_is_a_success() {
        let outcome =
            |status, body: &str| outcome_of(StatusCode::from_u16(status).unwrap(), body.as_bytes());
        let result = r#"{"jsonrpc": "2.0", "id": 1, "result": 7}"#;
        assert_eq!(outcome(200, result).unwrap().unwrap(), 7);
        let refusal =
            r#"{"jsonrpc": "2.0", "id": null, "error": {"code": -32600, "message": "too large"}}"#;
        assert!(matches!(
            outcome(413, refusal),
            Some(Err(CallError::Refused { code: -32600, .. }))
        ));
        for (status, body) in [
            (503, result),
            (503, r#"{"message": "Service Unavailable"}"#),
            (200, r#"{"id": 1, "result": 7}"#),
            (200, r#"{"jsonrpc": "2.0", "id": 2, "result": 7}"#),
            (200, r#"{"jsonrpc": "2.0", "id": 1}"#),
            (200, r#"{"jsonrpc": "2.0", "id": 1, "error": "no"}"#),
            (200, "[]"),
        ] {
            assert!(outcome(status, body).is_none(), "{body}");
        }
    }
}

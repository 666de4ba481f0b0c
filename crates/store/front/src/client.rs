//! A client of the JSON-RPC interface, with one connection and one call at a time.
//!
//! Owns the connection. After an error, the next call opens a new one.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::header::{CONTENT_TYPE, HOST};
use hyper::{Method, Request};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use thiserror::Error;
use tokio::net::TcpStream;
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

/// A client of one node.
pub struct Client {
    address: String,
    patience: Duration,
    tls: Option<ClientTls>,
    connection: Option<SendRequest<Full<Bytes>>>,
}

impl Client {
    /// Creates a client of the node at this address, which waits for each answer for at most this time.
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
        let bytes = self.post("/rpc", body.to_string().into()).await?;
        let mut answer: Value = serde_json::from_slice(&bytes)
            .map_err(|error| CallError::Unanswered(self.address.clone(), error.to_string()))?;
        let error = &answer["error"];
        if error.is_null() {
            return Ok(answer["result"].take());
        }
        Err(CallError::Refused {
            code: error["code"].as_i64().unwrap_or_default(),
            message: error["message"].as_str().unwrap_or_default().to_owned(),
        })
    }

    /// Sends a POST request with this body, and returns the body of the answer.
    ///
    /// # Errors
    ///
    /// [`CallError::Unanswered`] if the node does not answer in time.
    pub async fn post(&mut self, path: &str, body: Bytes) -> Result<Bytes, CallError> {
        let answer = timeout(self.patience, self.exchange(path, body)).await;
        let reason = match answer {
            Ok(Ok(answer)) => return Ok(answer),
            Ok(Err(error)) => reason_of(&*error),
            Err(_) => "the time limit was exceeded".to_owned(),
        };
        self.connection = None;
        Err(CallError::Unanswered(self.address.clone(), reason))
    }

    async fn exchange(
        &mut self,
        path: &str,
        body: Bytes,
    ) -> Result<Bytes, Box<dyn std::error::Error + Send + Sync>> {
        let connection = match self.connection.take().filter(|open| !open.is_closed()) {
            Some(open) => open,
            None => connect(&self.address, self.tls.as_ref()).await?,
        };
        let connection = self.connection.insert(connection);
        let request = Request::builder()
            .method(Method::POST)
            .uri(path)
            .header(HOST, &self.address)
            .header(CONTENT_TYPE, "application/json")
            .body(Full::new(body))?;
        connection.ready().await?;
        let response = connection.send_request(request).await?;
        Ok(response.into_body().collect().await?.to_bytes())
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
    causes.join(": ")
}

async fn connect(
    address: &str,
    tls: Option<&ClientTls>,
) -> Result<SendRequest<Full<Bytes>>, Box<dyn std::error::Error + Send + Sync>> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    let stream: Stream = match tls {
        Some(tls) => tls.secure(address, stream).await?,
        None => Box::new(stream),
    };
    let (sender, connection) = handshake(TokioIo::new(stream)).await?;
    tokio::spawn(async move { drop(connection.await) });
    Ok(sender)
}

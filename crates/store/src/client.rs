//! A client of the JSON-RPC interface of one node.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::header::CONTENT_TYPE;
use hyper::{Request, StatusCode};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::{self, connect::HttpConnector};
use hyper_util::rt::TokioExecutor;
use serde_json::{Value, json};
use thiserror::Error;
use tokio::time::timeout;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

use crate::Failure;
use crate::tls::{ClientTls, client_builder};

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

type Pool = legacy::Client<HttpsConnector<HttpConnector>, Full<Bytes>>;

fn pool(tls: ClientConfig) -> Pool {
    let mut tcp = HttpConnector::new();
    tcp.set_nodelay(true);
    tcp.enforce_http(false);
    let connector = HttpsConnectorBuilder::new().with_tls_config(tls);
    let connector = connector.https_or_http().enable_http1().wrap_connector(tcp);
    legacy::Client::builder(TokioExecutor::new()).build(connector)
}

/// A client of one node. It makes one call at a time, so it needs one connection.
pub struct Client {
    address: String,
    patience: Duration,
    scheme: &'static str,
    pool: Pool,
}

impl Client {
    /// Creates a client of the node at this address, which waits for each answer for at most this
    /// time.
    #[must_use]
    pub fn new(address: String, patience: Duration) -> Self {
        let unused = client_builder().with_root_certificates(RootCertStore::empty());
        Self {
            address,
            patience,
            scheme: "http",
            pool: pool(unused.with_no_client_auth()),
        }
    }

    /// Makes the client use TLS with these settings. `None` means no encryption.
    #[must_use]
    pub fn secured(mut self, tls: Option<ClientTls>) -> Self {
        if let Some(tls) = tls {
            (self.scheme, self.pool) = ("https", pool(tls.0));
        }
        self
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
        let unanswered = |reason| CallError::Unanswered(self.address.clone(), reason);
        let (status, bytes) = timeout(self.patience, self.post(body.to_string()))
            .await
            .map_err(|_| unanswered("the time limit was exceeded".to_owned()))?
            .map_err(|error| unanswered(reason_of(&*error)))?;
        outcome_of(status, &bytes).unwrap_or_else(|| {
            // For example, a gateway has answered in place of the node.
            let text: String = String::from_utf8_lossy(&bytes).chars().take(200).collect();
            let reason = format!(
                "the answer with the status {status} is no JSON-RPC result: {:?}",
                text.trim()
            );
            Err(unanswered(reason))
        })
    }

    async fn post(&self, body: String) -> Result<(StatusCode, Bytes), Failure> {
        let request = Request::post(format!("{}://{}/rpc", self.scheme, self.address))
            .header(CONTENT_TYPE, "application/json")
            .body(body.into())?;
        let response = self.pool.request(request).await?;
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
    let causes = || std::iter::successors(Some(error), |error| error.source());
    if causes().any(|it| it.downcast_ref().is_some_and(hyper::Error::is_parse)) {
        return "the answer is not HTTP; if the node uses TLS, use `--tls-ca`".to_owned();
    }
    // The error of the pool only names its step.
    let causes = causes().filter(|it| !it.is::<legacy::Error>() || it.source().is_none());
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

//! One request to one host.

use std::error::Error as StdError;
use std::io;
use std::net::{IpAddr, UdpSocket};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HeaderValue};
use hyper::{Method, Response, StatusCode, Uri};
use hyper_rustls::{ConfigBuilderExt, HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use tokio_rustls::rustls::{ClientConfig, RootCertStore, crypto::ring};

use crate::error::{Error, ErrorKind};
use crate::files::read_authorities;

/// No host sends a larger result or event.
pub(super) const MAX_RESULT_BYTES: usize = 256 << 20;
const CONNECT_TIME: Duration = Duration::from_secs(3);
/// A host or a proxy can close an idle connection after only 10 seconds. A request could cross
/// that.
const IDLE_TIME: Duration = Duration::from_secs(5);

pub(crate) type Body = UnsyncBoxBody<Bytes, io::Error>;

pub(crate) fn escape(name: &str) -> String {
    utf8_percent_encode(name, NON_ALPHANUMERIC).to_string()
}

pub(crate) struct Request {
    head: hyper::http::request::Builder,
    path: String,
    pub(crate) body: Body,
}

impl Request {
    pub(crate) fn new(method: Method, path: impl Into<String>) -> Self {
        Self {
            head: hyper::Request::builder().method(method),
            path: path.into(),
            body: Body::default(),
        }
    }

    pub(crate) fn header(mut self, name: &'static str, value: impl ToString) -> Self {
        self.head = self.head.header(name, value.to_string());
        self
    }

    pub(crate) fn with(mut self, content_type: &'static str, body: Bytes) -> Self {
        self.head = self.head.header(CONTENT_TYPE, content_type);
        self.body = Full::new(body)
            .map_err(|never| match never {})
            .boxed_unsync();
        self
    }
}

pub(crate) struct Connector {
    pub(crate) urls: Vec<String>,
    token: Option<HeaderValue>,
    pool: Client<HttpsConnector<HttpConnector>, Body>,
}

/// Returns the URL without a final slash, and with its scheme in lower case.
fn check_url(url: &str) -> Result<String, Error> {
    let uri = url.trim().trim_end_matches('/').parse::<Uri>().ok();
    let uri =
        uri.filter(|it| matches!(it.scheme_str(), Some("http" | "https")) && it.query().is_none());
    let wrong = || {
        Error::invalid(format!(
            "{url:?} is no URL such as \"http://127.0.0.1:8001\""
        ))
    };
    Ok(uri
        .ok_or_else(wrong)?
        .to_string()
        .trim_end_matches('/')
        .to_owned())
}

/// Returns whether a request to this URL stays on this machine. A name other than `localhost` can
/// lead anywhere later.
pub(crate) fn is_on_this_machine(url: &str) -> bool {
    let uri = url.trim().parse::<Uri>().unwrap_or_default();
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    // The system reaches an address of its own from that same address. This sends no packet.
    let source = |to: IpAddr| {
        let any = if to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
        let socket = UdpSocket::bind(any)?;
        socket.connect((to, uri.port_u16().unwrap_or(80)))?;
        socket.local_addr()
    };
    match host.parse::<IpAddr>().map(|it| it.to_canonical()) {
        Ok(to) => {
            to.is_loopback() || to.is_unspecified() || source(to).is_ok_and(|it| it.ip() == to)
        }
        Err(_) => host.eq_ignore_ascii_case("localhost"),
    }
}

fn tls(authority: Option<&Path>, is_used: bool) -> Result<ClientConfig, Error> {
    let builder = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()));
    let builder = builder
        .with_safe_default_protocol_versions()
        .map_err(Error::invalid)?;
    let roots = match authority {
        Some(path) => read_authorities(path)?,
        None if is_used => {
            return Ok(builder
                .with_native_roots()
                .map_err(Error::invalid)?
                .with_no_client_auth());
        }
        None => RootCertStore::empty(),
    };
    Ok(builder.with_root_certificates(roots).with_no_client_auth())
}

fn causes<'a>(
    error: &'a (dyn StdError + 'static),
) -> impl Iterator<Item = &'a (dyn StdError + 'static)> {
    std::iter::successors(Some(error), |&it| it.source())
}

fn advice(failure: &str) -> &'static str {
    let has = |it| failure.contains(it);
    if has("CaUsedAsEndEntity") {
        ". The host needs a certificate that an authority has signed, and not that of the authority itself"
    } else if has("certificate") {
        ". Check the name in the URL, and name the authority of the certificate (--authority)"
    } else if has("HTTP version") || has("corrupt message") {
        ". Check whether the URL needs https or http, and the port"
    } else {
        ""
    }
}

/// The request may have reached the host.
pub(crate) fn broken(error: &(dyn StdError + 'static)) -> Error {
    let cause = causes(error).last().unwrap_or(error);
    Error::unavailable(format!("the connection has failed: {cause}")).maybe_applied(true)
}

pub(crate) async fn read_all(response: Response<Incoming>) -> Result<Bytes, Error> {
    let body = Limited::new(response.into_body(), MAX_RESULT_BYTES)
        .collect()
        .await;
    body.map(|it| it.to_bytes()).map_err(|it| broken(&*it))
}

impl Connector {
    pub(crate) fn new(
        urls: &[String],
        token: Option<&str>,
        authority: Option<&Path>,
        is_insecure: bool,
    ) -> Result<Self, Error> {
        let urls: Vec<String> = urls
            .iter()
            .map(|it| check_url(it))
            .collect::<Result<_, _>>()?;
        if urls.is_empty() {
            return Err(Error::invalid("name the URL of at least one host"));
        }
        let exposes = |url: &&String| {
            token.is_some() && !is_insecure && url.starts_with("http:") && !is_on_this_machine(url)
        };
        if let Some(url) = urls.iter().find(exposes) {
            return Err(Error::invalid(format!(
                "the token would cross the network to {url} without encryption. Use https, or `insecure` (--insecure) if you trust the network"
            )));
        }
        let token = token.map(|it| HeaderValue::try_from(format!("Bearer {}", it.trim())));
        let mut token = token
            .transpose()
            .map_err(|_| Error::invalid("a token has only visible ASCII characters"))?;
        token.iter_mut().for_each(|it| it.set_sensitive(true));
        let mut sockets = HttpConnector::new();
        sockets.enforce_http(false);
        sockets.set_nodelay(true);
        sockets.set_connect_timeout(Some(CONNECT_TIME));
        let tls = tls(authority, urls.iter().any(|it| it.starts_with("https")))?;
        let secure = HttpsConnectorBuilder::new()
            .with_tls_config(tls)
            .https_or_http()
            .enable_http1();
        let mut pool = Client::builder(TokioExecutor::new());
        pool.pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE_TIME);
        let pool = pool.build(secure.wrap_connector(sockets));
        Ok(Self { urls, token, pool })
    }

    /// Returns a response only if its status is a success.
    pub(crate) async fn send(
        &self,
        at: usize,
        request: Request,
    ) -> Result<Response<Incoming>, Error> {
        let url = &self.urls[at];
        let mut head = request.head.uri(format!("{url}{}", request.path));
        if let Some(token) = &self.token {
            head = head.header(AUTHORIZATION, token.clone());
        }
        let request = head.body(request.body);
        let request = request
            .map_err(|it| Error::invalid(format!("the name or the key cannot be sent: {it}")))?;
        let response = self.pool.request(request).await.map_err(|error| {
            let cause = causes(&error).last().unwrap_or(&error);
            let text = format!("{url} does not answer: {cause}");
            Error::unavailable(format!("{text}{}", advice(&text)))
                .maybe_applied(!error.is_connect())
        })?;
        let status = response.status();
        if status.is_success() {
            return Ok(response);
        }
        Err(
            serde_json::from_slice(&read_all(response).await?).unwrap_or_else(|_| {
                // A proxy sends these if it cannot reach the host.
                let gateways = [
                    StatusCode::BAD_GATEWAY,
                    StatusCode::SERVICE_UNAVAILABLE,
                    StatusCode::GATEWAY_TIMEOUT,
                ];
                let kind = if gateways.contains(&status) {
                    ErrorKind::Unavailable
                } else {
                    ErrorKind::Failed
                };
                Error::new(kind, format!("{url} has answered with {status}"))
                    .maybe_applied(!status.is_client_error())
            }),
        )
    }
}

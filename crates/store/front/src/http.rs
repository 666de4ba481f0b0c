//! The HTTP connections of clients.
//!
//! Owns the limits on the number of connections and on their idle time, and decides which requests of browsers are refused. The
//! answers come from `api`.

use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, LengthLimitError, Limited};
use hyper::body::Incoming;
use hyper::header::{self, HeaderMap, HeaderName, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, join, split};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tokio_io_timeout::TimeoutStream;
use tokio_rustls::TlsAcceptor;

use crate::Database;
use crate::api::Api;
use crate::tls::{Socket, Stream};

mod calls;

/// The maximum size of a request's body, in bytes.
pub(crate) const MAX_BODY_BYTES: usize = 8 << 20;
/// The time limit for receiving the headers of a request. A connection that is idle for this time is closed.
const IDLE: Duration = Duration::from_secs(300);
/// The time limit for a TLS handshake, and for the answer to a client that is refused.
const HANDSHAKE: Duration = Duration::from_secs(10);
/// The time limit for receiving the body of a request.
const BODY: Duration = Duration::from_secs(60);
/// The number of open files that a node needs for other purposes than connections of clients. These are the files of the log,
/// and the connections to other nodes.
const OTHER_FILES: u64 = 256;
/// The maximum number of connections, even if the system allows more open files.
const MAX_CONNECTIONS: u64 = 60_000;

type Served = Result<(), Box<dyn std::error::Error + Send + Sync>>;

/// The answer to an HTTP request.
pub(crate) type Response = hyper::Response<Full<Bytes>>;

/// Creates the answer to an HTTP request.
pub(crate) fn respond(
    status: StatusCode,
    headers: &[(HeaderName, &'static str)],
    body: impl Into<Bytes>,
) -> Response {
    let mut response = Response::new(Full::new(body.into()));
    *response.status_mut() = status;
    for (name, value) in headers {
        let value = HeaderValue::from_static(value);
        response.headers_mut().insert(name.clone(), value);
    }
    response
}

/// Returns the maximum number of connections. First raises the limit of the process for open files, as far as the system allows
/// that.
fn max_connections() -> usize {
    let limit = getrlimit(Resource::RLIMIT_NOFILE).map(|(soft, hard)| {
        let raised = setrlimit(Resource::RLIMIT_NOFILE, hard, hard);
        raised.map_or(soft, |()| hard)
    });
    let files = limit.unwrap_or(1024);
    let connections = files.saturating_sub(OTHER_FILES).max(files / 4);
    usize::try_from(connections.min(MAX_CONNECTIONS)).unwrap_or(usize::MAX)
}

/// Accepts the connections of clients and answers their requests, as long as the node runs.
pub async fn serve<D: Database>(
    listener: TcpListener,
    tls: Option<TlsAcceptor>,
    api: Arc<Api<D>>,
) -> Infallible {
    let free = Arc::new(Semaphore::new(max_connections()));
    loop {
        let stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) => {
                tracing::warn!(%error, "cannot accept connections from clients; the node tries again");
                sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        let Ok(permit) = Arc::clone(&free).try_acquire_owned() else {
            tokio::spawn(refuse(stream));
            continue;
        };
        let (tls, api) = (tls.clone(), Arc::clone(&api));
        tokio::spawn(async move {
            if let Err(error) = serve_one(stream, tls, &api).await {
                tracing::debug!(%error, "a connection from a client has failed");
            }
            drop(permit);
        });
    }
}

/// Informs a client that there are too many other connections, and closes its connection.
async fn refuse(mut stream: TcpStream) {
    let answer =
        b"HTTP/1.1 503 Service Unavailable\r\nconnection: close\r\ncontent-length: 50\r\n\r\n\
                   too many connections; close the unused connections";
    drop(timeout(HANDSHAKE, stream.write_all(answer)).await);
}

async fn serve_one<D: Database>(
    stream: TcpStream,
    tls: Option<TlsAcceptor>,
    api: &Arc<Api<D>>,
) -> Served {
    stream.set_nodelay(true)?;
    match tls {
        None => serve_requests(stream, api).await,
        Some(tls) => {
            let stream: Stream = Box::new(timeout(HANDSHAKE, tls.accept(stream)).await??);
            serve_requests(stream, api).await
        }
    }
}

async fn serve_requests<D: Database>(mut stream: impl Socket, api: &Arc<Api<D>>) -> Served {
    let Some(received) = calls::answer_calls(&mut stream, api).await? else {
        return Ok(());
    };
    // A client that stops reading must not keep the answer in memory.
    let mut stream = Box::pin(TimeoutStream::new(stream));
    stream.as_mut().set_write_timeout_pinned(Some(IDLE));
    let (read, write) = split(stream);
    let stream = join(received.chain(read), write);
    let name = api.own_host();
    let service = service_fn(move |request| {
        let (api, name) = (Arc::clone(api), Arc::clone(&name));
        async move { Ok::<_, Infallible>(answer(&api, &name, request).await) }
    });
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(IDLE);
    Ok(http.serve_connection(TokioIo::new(stream), service).await?)
}

async fn answer<D: Database>(
    api: &Arc<Api<D>>,
    own_host: &str,
    request: Request<Incoming>,
) -> Response {
    if !is_of_this_site(request.headers(), own_host) {
        let text = "this request comes from a page of another web site; open the dashboard with the IP address of this node\n";
        return respond(StatusCode::FORBIDDEN, &[], text);
    }
    let path = request.uri().path();
    match (path, request.method()) {
        ("/rpc", &Method::POST) => {
            let body = Limited::new(request.into_body(), MAX_BODY_BYTES).collect();
            match timeout(BODY, body).await {
                Ok(Ok(body)) => api.call(&body.to_bytes()).await,
                Ok(Err(error)) if error.is::<LengthLimitError>() => api.refuse_too_large(),
                Ok(Err(error)) => respond(StatusCode::BAD_REQUEST, &[], error.to_string()),
                Err(_) => respond(
                    StatusCode::REQUEST_TIMEOUT,
                    &[],
                    "the body of the request did not arrive in time\n",
                ),
            }
        }
        (_, &Method::GET | &Method::HEAD) => match api.page(path, request.uri().query()).await {
            Some(page) => page,
            None if path == "/rpc" => method_not_allowed(),
            None => not_found(),
        },
        (path, _) if api.has_page(path) => method_not_allowed(),
        _ => not_found(),
    }
}

fn not_found() -> Response {
    respond(StatusCode::NOT_FOUND, &[], "")
}

fn method_not_allowed() -> Response {
    respond(StatusCode::METHOD_NOT_ALLOWED, &[], "")
}

/// Returns false if the request comes from a web page of another site. Such a page can reach this node through the browser of an
/// operator.
///
/// The origin of the page must be the same as the host in the request. This check alone is not enough, because another site can
/// make its own domain name point to this machine (DNS rebinding). The origin and the host are then the same. So the host must
/// also be an IP address, `localhost`, or the configured name of this node.
fn is_of_this_site(headers: &HeaderMap, own_host: &str) -> bool {
    let Some(origin) = headers.get(header::ORIGIN) else {
        return true;
    };
    let host = headers.get(header::HOST).and_then(|it| it.to_str().ok());
    let origin = origin.to_str().ok().and_then(|it| it.split_once("://"));
    let (Some(host), Some((_, origin))) = (host, origin) else {
        return false;
    };
    let name = host_of(host);
    let is_known = name.parse::<IpAddr>().is_ok()
        || name.eq_ignore_ascii_case("localhost")
        || name.eq_ignore_ascii_case(own_host);
    origin.eq_ignore_ascii_case(host) && is_known
}

/// Returns the host in an address of the form `HOST:PORT`.
#[must_use]
pub fn host_of(address: &str) -> &str {
    let is_port = |port: &str| !port.contains(']') && port.parse::<u16>().is_ok();
    let host = address.rsplit_once(':').filter(|(_, port)| is_port(port));
    let host = host.map_or(address, |(host, _)| host);
    host.trim_start_matches('[').trim_end_matches(']')
}

#[cfg(test)]
mod tests {
    use hyper::header::{HOST, HeaderMap, HeaderValue, ORIGIN};

    use super::{host_of, is_of_this_site};

    #[test]
    fn pages_of_other_sites_are_refused() {
        let is_allowed = |origin: Option<&'static str>, host: &'static str| {
            let mut headers = HeaderMap::new();
            headers.insert(HOST, HeaderValue::from_static(host));
            if let Some(origin) = origin {
                headers.insert(ORIGIN, HeaderValue::from_static(origin));
            }
            is_of_this_site(&headers, "db1.example")
        };
        assert!(is_allowed(None, "a"));
        assert!(is_allowed(Some("http://127.0.0.1:7001"), "127.0.0.1:7001"));
        assert!(is_allowed(Some("http://[::1]:7001"), "[::1]:7001"));
        assert!(is_allowed(Some("https://localhost"), "localhost"));
        assert!(is_allowed(
            Some("http://DB1.example:7001"),
            "db1.example:7001"
        ));
        assert!(!is_allowed(Some("http://other.example"), "127.0.0.1:7001"));
        assert!(!is_allowed(Some("null"), "127.0.0.1:7001"));
        // The name of the other site leads to this machine.
        assert!(!is_allowed(
            Some("http://other.example:7001"),
            "other.example:7001"
        ));
    }

    #[test]
    fn hosts_are_found_in_addresses() {
        for (address, host) in [
            ("127.0.0.1:7001", "127.0.0.1"),
            ("[::1]:7001", "::1"),
            ("[::1]", "::1"),
            ("a.example", "a.example"),
        ] {
            assert_eq!(host_of(address), host);
        }
    }
}

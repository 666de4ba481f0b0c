//! The HTTP connections of clients.
//!
//! Owns the limits on the number of connections and on their idle time, and decides which requests
//! of browsers are refused. The answers come from `api`.

use std::convert::Infallible;
use std::io;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use almadia_http::Throttle;
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, LengthLimitError, Limited};
use hyper::body::{Body as _, Incoming};
use hyper::header::{self, HeaderMap, HeaderName, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tokio_io_timeout::TimeoutStream;

use self::refusal::Refusals;
use crate::Database;
use crate::api::Api;
use crate::telemetry::continue_trace;
use crate::tls::{Socket, TlsAcceptor};

mod refusal;
#[cfg(test)]
mod tests;

/// The maximum size of a request's body, in bytes.
pub(crate) const MAX_BODY_BYTES: usize = 8 << 20;
/// The time limit for receiving the headers of a request. A connection that is idle for this time
/// is closed.
const IDLE: Duration = Duration::from_secs(300);
/// The time limit for a TLS handshake, and for the answer to a client that is refused.
const HANDSHAKE: Duration = Duration::from_secs(10);
/// The time limit for receiving the body of a request.
const BODY: Duration = Duration::from_secs(60);
/// After its last answer, a connection stays open until the client has sent nothing for this time.
const LINGER: Duration = Duration::from_secs(2);
/// The maximum number of refused connections that stay open until their clients have read the
/// answer.
const MAX_REFUSALS: u64 = 64;
/// The number of open files that a node needs for other purposes than connections of clients. These
/// are the files of the log, and the connections to other nodes.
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

/// Raises the limit of this process for open files, as far as the system allows that. Returns the
/// new limit.
#[must_use]
pub fn raise_file_limit() -> u64 {
    let limit = getrlimit(Resource::RLIMIT_NOFILE).map(|(soft, hard)| {
        let raised = setrlimit(Resource::RLIMIT_NOFILE, hard, hard);
        raised.map_or(soft, |()| hard)
    });
    limit.unwrap_or(1024)
}

/// Accepts the connections of clients and answers their requests, as long as the node runs.
pub async fn serve<D: Database>(
    listener: TcpListener,
    tls: Option<TlsAcceptor>,
    api: Arc<Api<D>>,
) -> Infallible {
    serve_with_files(listener, tls, api, raise_file_limit()).await
}

/// `files` is the number of files that the process may open.
async fn serve_with_files<D: Database>(
    listener: TcpListener,
    tls: Option<TlsAcceptor>,
    api: Arc<Api<D>>,
    files: u64,
) -> Infallible {
    let connections = files.saturating_sub(OTHER_FILES).max(files / 4);
    let free = Arc::new(Semaphore::new(connections.min(MAX_CONNECTIONS) as usize));
    let refusals = Arc::new(Refusals::new((files / 8).clamp(1, MAX_REFUSALS) as usize));
    let failures = Throttle::new();
    let refused = Throttle::new();
    loop {
        let mut stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) => {
                if let Some(count) = failures.admit(Instant::now()) {
                    tracing::warn!(%error, count, "cannot accept connections from clients; the node tries again");
                }
                sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        // Further clients wait in the queue of the listener meanwhile.
        let (permit, is_refused) = tokio::select! {
            biased;
            Ok(permit) = Arc::clone(&free).acquire_owned() => (permit, false),
            permit = refusals.room() => (permit, true),
        };
        if is_refused && let Some(count) = refused.admit(Instant::now()) {
            tracing::warn!(
                count,
                "the node refuses clients, because it has too many connections"
            );
        }
        let (tls, api, refusals) = (tls.clone(), Arc::clone(&api), Arc::clone(&refusals));
        tokio::spawn(async move {
            let served = if is_refused {
                refusals.refuse(stream, tls.as_ref()).await
            } else {
                let served = serve_one(&mut stream, tls.as_ref(), &api).await;
                drop(timeout(BODY, linger(stream)).await);
                served
            };
            if let Err(error) = served {
                tracing::debug!(%error, "a connection from a client has failed");
            }
            drop(permit);
        });
    }
}

/// Reads what a client still sends. If the connection were closed with unread data, the client
/// would lose the last answer.
async fn linger(mut stream: TcpStream) -> io::Result<()> {
    drop(stream.shutdown().await);
    let mut buffer = vec![0; 16 << 10];
    while timeout(LINGER, stream.read(&mut buffer)).await?? > 0 {}
    Ok(())
}

async fn serve_one<D: Database>(
    stream: &mut TcpStream,
    tls: Option<&TlsAcceptor>,
    api: &Api<D>,
) -> Served {
    stream.set_nodelay(true)?;
    match tls {
        None => serve_requests(stream, tls, api).await,
        Some(it) => {
            serve_requests(
                timeout(HANDSHAKE, it.acceptor.accept(stream)).await??,
                tls,
                api,
            )
            .await
        }
    }
}

async fn serve_requests<D: Database>(
    stream: impl Socket,
    tls: Option<&TlsAcceptor>,
    api: &Api<D>,
) -> Served {
    // A client that stops reading must not keep the answer in memory.
    let mut stream = pin!(TimeoutStream::new(stream));
    stream.as_mut().set_write_timeout_pinned(Some(IDLE));
    let service = service_fn(async |request| Ok::<_, Infallible>(answer(api, tls, request).await));
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(IDLE);
    // Otherwise a client that disconnects would cancel its call in the middle.
    http.half_close(true);
    Ok(http.serve_connection(TokioIo::new(stream), service).await?)
}

async fn answer<D: Database>(
    api: &Api<D>,
    tls: Option<&TlsAcceptor>,
    request: Request<Incoming>,
) -> Response {
    let is_own =
        |name: &str| name.eq_ignore_ascii_case(&api.host) || tls.is_some_and(|it| it.is_for(name));
    if !is_of_this_site(request.headers(), is_own) {
        let text = "this request comes from a page of another web site; open the dashboard with the IP address of this node, or a name in its certificate\n";
        return respond(StatusCode::FORBIDDEN, &[], text);
    }
    let path = request.uri().path();
    match (path, request.method()) {
        // Reading the body would ask a client with `Expect` to send it.
        ("/rpc", &Method::POST) if request.body().size_hint().lower() > MAX_BODY_BYTES as u64 => {
            api.refuse_too_large()
        }
        ("/rpc", &Method::POST) => {
            let (head, body) = request.into_parts();
            let body = Limited::new(body, MAX_BODY_BYTES).collect();
            match timeout(BODY, body).await {
                Ok(Ok(body)) => continue_trace(&head.headers, api.call(&body.to_bytes())).await,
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
            None if path == "/rpc" => method_not_allowed(path),
            None => not_found(),
        },
        (path, _) if api.has_page(path) => method_not_allowed(path),
        _ => not_found(),
    }
}

fn not_found() -> Response {
    respond(StatusCode::NOT_FOUND, &[], "")
}

fn method_not_allowed(path: &str) -> Response {
    let allowed = if path == "/rpc" { "POST" } else { "GET, HEAD" };
    respond(
        StatusCode::METHOD_NOT_ALLOWED,
        &[(header::ALLOW, allowed)],
        "",
    )
}

/// Returns false if the request comes from a web page of another site. Such a page can reach this
/// node through the browser of an operator.
///
/// The origin of the page must be the same as the host in the request. This check alone is not
/// enough, because another site can make its own domain name point to this machine (DNS rebinding).
/// The origin and the host are then the same. So the host must also be an IP address, `localhost`,
/// or a name of this node.
fn is_of_this_site(headers: &HeaderMap, is_own: impl Fn(&str) -> bool) -> bool {
    let Some(origin) = headers.get(header::ORIGIN) else {
        return true;
    };
    let host = headers.get(header::HOST).and_then(|it| it.to_str().ok());
    let origin = origin.to_str().ok().and_then(|it| it.split_once("://"));
    let (Some(host), Some((_, origin))) = (host, origin) else {
        return false;
    };
    let name = host_of(host);
    let is_known =
        name.parse::<IpAddr>().is_ok() || name.eq_ignore_ascii_case("localhost") || is_own(name);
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

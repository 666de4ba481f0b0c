//! The connections between hosts, as upgrades of HTTP/1.1 on the port of an axum server.

use std::io;

use almadia_host::{Acceptor, HostBuilder};
use axum::Router;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::http::header::{CONNECTION, HOST, UPGRADE};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::serve::ListenerExt;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};

const PATH: &str = "/almadia";
const PROTOCOL: &str = "almadia";

/// Serves `app` on a port, and lets a host use the same port in place of its own.
///
/// The other hosts upgrade requests for `/almadia`, as WebSockets do. So give the builder the
/// addresses of the HTTP servers in [`cluster`](HostBuilder::cluster) and
/// [`advertise`](HostBuilder::advertise). The layers of `app` do not cover that route: the hosts
/// authenticate each other with [`tls`](HostBuilder::tls), inside the upgraded connection. **With
/// [`insecure`](HostBuilder::insecure), each client of the port can read and change all data.**
///
/// The server starts at once, before the host does. It ends when the host has stopped, or if you
/// drop the builder.
///
/// Pass the handle of the host to your routes afterwards, for example in a `OnceLock`, and answer
/// 503 until then. A proxy between the hosts must forward upgrades, and each address must lead to
/// exactly one host.
///
/// ```no_run
/// use almadia_host::Host;
/// use almadia_http::axum::{Router, routing::get};
///
/// # async fn start() -> Result<(), Box<dyn std::error::Error>> {
/// let builder = Host::builder("data")
///     .cluster(["a.example.com:8080", "b.example.com:8080", "c.example.com:8080"])
///     .advertise("a.example.com:8080")
///     .tls("a.pem", "a-key.pem", "ca.pem");
/// let listener = tokio::net::TcpListener::bind("0.0.0.0:8080").await?;
/// let app = Router::new().route("/", get(async || "hello"));
/// let host = almadia_http::share_port(builder, listener, app).open(())?;
/// # Ok(())
/// # }
/// ```
///
/// # Panics
///
/// Outside of a Tokio runtime, or if `app` has the route `GET /almadia`.
pub fn share_port(builder: HostBuilder, listener: TcpListener, app: Router) -> HostBuilder {
    let (builder, acceptor) = builder.connect_with(connect);
    let app = app.route(PATH, get(accept).with_state(acceptor.clone()));
    // Nagle's algorithm would delay small messages.
    let listener = listener.tap_io(|stream| drop(stream.set_nodelay(true)));
    let stopped = async move { acceptor.closed().await };
    let server = axum::serve(listener, app).with_graceful_shutdown(stopped);
    tokio::spawn(server.into_future());
    builder
}

/// Opens an HTTP connection to another host, and upgrades it.
async fn connect(address: String) -> io::Result<TokioIo<Upgraded>> {
    let stream = TcpStream::connect(&address).await?;
    stream.set_nodelay(true)?;
    let handshake = hyper::client::conn::http1::handshake(TokioIo::new(stream));
    let (mut sender, connection) = handshake.await.map_err(io::Error::other)?;
    tokio::spawn(connection.with_upgrades());

    let request = Request::get(PATH)
        .header(HOST, address)
        .header(CONNECTION, "upgrade")
        .header(UPGRADE, PROTOCOL)
        .body(String::new())
        .map_err(io::Error::other)?;
    let response = sender.send_request(request).await;
    let response = response.map_err(io::Error::other)?;
    let status = response.status();
    if status != StatusCode::SWITCHING_PROTOCOLS {
        return Err(io::Error::other(format!("the server answers {status}")));
    }
    let upgraded = hyper::upgrade::on(response).await;
    upgraded.map(TokioIo::new).map_err(io::Error::other)
}

/// Answers an upgrade request, and passes its connection to the host.
async fn accept(State(acceptor): State<Acceptor>, request: Request) -> Response {
    let headers = [(CONNECTION, "upgrade"), (UPGRADE, PROTOCOL)];
    let protocol = request.headers().get(UPGRADE);
    if protocol.is_none_or(|it| it != PROTOCOL) {
        return (StatusCode::UPGRADE_REQUIRED, headers).into_response();
    }
    // The upgrade completes only after the response has been sent.
    tokio::spawn(async move {
        if let Ok(upgraded) = hyper::upgrade::on(request).await {
            acceptor.accept(TokioIo::new(upgraded));
        }
    });
    (StatusCode::SWITCHING_PROTOCOLS, headers).into_response()
}

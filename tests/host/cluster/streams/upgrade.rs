//! A host on the port of an axum server. `docs/streams.md` shows all that follows this comment.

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

/// Serves `app` and the connections of the host on the same port.
pub(crate) fn share_port(builder: HostBuilder, listener: TcpListener, app: Router) -> HostBuilder {
    let (builder, acceptor) = builder.connect_with(connect);
    let app = app.route(PATH, get(accept).with_state(acceptor));
    // Nagle's algorithm would delay small messages.
    let listener = listener.tap_io(|stream| drop(stream.set_nodelay(true)));
    tokio::spawn(async move { axum::serve(listener, app).await });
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

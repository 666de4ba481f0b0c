//! One connection, from its handshake to its end.

use std::convert::Infallible;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::ConnectInfo;
use axum::http::header::CONNECTION;
use axum::http::{HeaderValue, Request, Response, StatusCode};
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{Either, select};
use hyper::body::{Body as _, Frame, Incoming, SizeHint};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tower_service::Service;

use super::failure::PROBLEM;
use super::gate::Gate;
use super::own;
use super::refusal::{self, Refusal};
use super::seat::{SPARE_TIME, Seat};
use super::socket::Socket;
use super::stopping::Phase;
use crate::error::{Error, ErrorKind};

const MAX_HEAD_BYTES: usize = 64 << 10;
/// Any stranger can begin a handshake, so a long timeout of requests does not apply to it.
const HANDSHAKE_TIME: Duration = Duration::from_secs(10);
const TLS_BUFFER_BYTES: usize = 32 << 10;

/// What all connections of a server share.
pub(super) struct Shared {
    pub(super) router: Router,
    pub(super) gate: Arc<Gate>,
    /// The permits of the connections that are not spare.
    pub(super) room: Arc<Semaphore>,
    /// Each connection has a receiver, and closes after its current response when this changes.
    pub(super) ending: watch::Sender<()>,
}

/// The body of a response. Its end makes the connection idle.
struct Tracked(Body, Arc<Seat>);

impl hyper::body::Body for Tracked {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.0).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.0.size_hint()
    }
}

impl Drop for Tracked {
    fn drop(&mut self) {
        self.1.end_response(Instant::now());
    }
}

/// The limit of hyper is not exact, because it applies only between two reads.
fn refuse_large_head(request: &Request<Incoming>, peer: SocketAddr) -> Option<Response<Body>> {
    let target = request.uri().path_and_query();
    let headers = request.headers().iter();
    let lines = headers.map(|(name, value)| name.as_str().len() + value.len() + ": \r\n".len());
    (lines.sum::<usize>() + target.map_or(0, |it| it.as_str().len()) > MAX_HEAD_BYTES).then(|| {
        let text = "the head of the request has more than 64 KiB. Send a long question with POST";
        let error = Error::new(ErrorKind::TooLarge, text);
        refusal::record(&error, Some(peer));
        error.respond_with(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE)
    })
}

/// Answers a spare connection that has sent nothing.
async fn refuse_silent(mut socket: Socket, has_time: bool) {
    let body = Refusal::Connections.error().to_json();
    let response = format!(
        "HTTP/1.1 503 Service Unavailable\r\ncontent-type: {PROBLEM}\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    if socket.write_all(response.as_bytes()).await.is_ok() && has_time {
        let seat = Arc::clone(&socket.seat);
        select(pin!(socket.shutdown()), pin!(seat.eviction.notified())).await;
    }
}

impl Shared {
    pub(super) async fn serve(
        self: Arc<Self>,
        (socket, peer): (Socket, SocketAddr),
        tls: Option<TlsAcceptor>,
        ending: watch::Receiver<()>,
    ) {
        let seat = Arc::clone(&socket.seat);
        if seat.is_spare && tls.is_none() {
            let mut byte = [0];
            let first = timeout(SPARE_TIME, socket.stream.peek(&mut byte)).map(|it| it.is_ok());
            let evicted = seat.eviction.notified();
            let has_time = match select(pin!(first), pin!(evicted)).await {
                Either::Left((has_begun, _)) => (!has_begun).then_some(true),
                Either::Right(_) => Some(false),
            };
            if let Some(has_time) = has_time {
                return refuse_silent(socket, has_time).await;
            }
        }
        let conversation = async {
            let Some(tls) = tls else {
                return self.converse(socket, (&seat, peer), ending).await;
            };
            let handshake =
                tls.accept_with(socket, |it| it.set_buffer_limit(Some(TLS_BUFFER_BYTES)));
            let Ok(result) = Box::pin(timeout(HANDSHAKE_TIME, handshake.into_fallible())).await
            else {
                return;
            };
            match result {
                Ok(stream) => self.converse(Box::new(stream), (&seat, peer), ending).await,
                Err((error, mut socket)) => {
                    refusal::handshake_failed(peer, &error);
                    // A reset would keep the client from reading the reason.
                    drop(socket.shutdown().await);
                }
            }
        };
        // Both are polled after each event of the connection, so the second one sees each change of
        // the seat.
        select(pin!(conversation), pin!(self.expiry(&seat))).await;
    }

    /// Returns when the connection has to end.
    async fn expiry(&self, seat: &Seat) {
        let limits = &self.gate.limits;
        let (mut timer, mut evicted) =
            (pin!(sleep(limits.timeout)), pin!(seat.eviction.notified()));
        poll_fn(|context| {
            while seat.is_spare && evicted.as_mut().poll(context).is_ready() {
                // The request of a probe can have arrived meanwhile.
                if seat.may_be_evicted(Instant::now()) {
                    return Poll::Ready(());
                }
                evicted.set(seat.eviction.notified());
            }
            loop {
                let is_full = || self.room.available_permits() == 0;
                match seat.deadline(limits, is_full, Instant::now) {
                    None => return Poll::Pending,
                    Some(deadline) if deadline <= Instant::now() => return Poll::Ready(()),
                    Some(deadline) if deadline < timer.deadline() || timer.is_elapsed() => {
                        timer.as_mut().reset(deadline);
                    }
                    Some(_) => {}
                }
                std::task::ready!(timer.as_mut().poll(context));
            }
        })
        .await;
    }

    async fn respond(
        &self,
        mut request: Request<Incoming>,
        (seat, peer): (&Arc<Seat>, SocketAddr),
    ) -> Result<Response<Tracked>, Infallible> {
        seat.begin_request();
        let has_body = !request.body().is_end_stream();
        let mut response = match (refuse_large_head(&request, peer), &self.gate.own_protocol) {
            (Some(refusal), _) => refusal,
            (None, Some(protocol)) => {
                let request = request.map(Body::new);
                own::answer((protocol, &self.gate), request, Some(peer), Some(seat)).await
            }
            (None, None) => {
                request.extensions_mut().insert(Arc::clone(seat));
                request.extensions_mut().insert(ConnectInfo(peer));
                self.router.clone().call(request).await?
            }
        };
        seat.begin_response(has_body && !response.status().is_success());
        // Otherwise a stranger could keep its place by repeating a wrong request.
        let is_stranger = (401..=405).contains(&response.status().as_u16());
        if is_stranger || seat.is_spare || self.gate.stop.has_reached(Phase::Leaving) {
            let close = HeaderValue::from_static("close");
            response.headers_mut().insert(CONNECTION, close);
        }
        Ok(response.map(|it| Tracked(it, Arc::clone(seat))))
    }

    async fn converse(
        &self,
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        own: (&Arc<Seat>, SocketAddr),
        mut ending: watch::Receiver<()>,
    ) {
        // The clients of an own protocol may connect long before their first request.
        if self.gate.own_protocol.is_some() && !own.0.is_spare {
            own.0.allow_pauses();
        }
        let mut builder = http1::Builder::new();
        builder
            .half_close(self.gate.own_protocol.is_some())
            .header_read_timeout(None)
            .max_buf_size(MAX_HEAD_BYTES);
        let service = service_fn(|request| self.respond(request, own));
        let connection = builder.serve_connection(TokioIo::new(stream), service);
        let mut connection = pin!(connection.with_upgrades());
        if let Either::Right(_) = select(connection.as_mut(), pin!(ending.changed())).await {
            connection.as_mut().graceful_shutdown();
            drop(connection.await);
        }
    }
}

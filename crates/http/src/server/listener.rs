//! The socket of the server, its connections, and its end.

use std::convert::Infallible;
use std::io;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use almadia_host::{Machine, Replicated, State};
use axum::Router;
use futures_util::future::{Either, select};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{Semaphore, watch};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::{self, crypto::ring};
use tower_service::Service;

use super::access::Access;
use super::config::{Limits, ServerConfig};
use super::routes::unknown;
use crate::error::{Error, ErrorKind};
use crate::files::{failure, read_certificates, read_key, read_tokens};

const MAX_HEAD_BYTES: usize = 64 << 10;
/// The time for the last responses after the end of the host.
const LAST_TIME: Duration = Duration::from_secs(1);

pub(super) struct Listener {
    socket: TcpListener,
    tls: Option<TlsAcceptor>,
    limits: Limits,
}

fn acceptor(config: &ServerConfig) -> Result<Option<TlsAcceptor>, Error> {
    let (certificate, key) = match (&config.tls_certificate, &config.tls_key) {
        (Some(certificate), Some(key)) => (certificate, key),
        (None, None) => return Ok(None),
        (Some(_), None) | (None, Some(_)) => {
            return Err(Error::invalid("set both `tls_certificate` and `tls_key`"));
        }
    };
    let (chain, secret) = (read_certificates(certificate)?, read_key(key)?);
    let builder = rustls::ServerConfig::builder_with_provider(Arc::new(ring::default_provider()));
    let builder = builder.with_safe_default_protocol_versions();
    let tls = builder.and_then(|it| it.with_no_client_auth().with_single_cert(chain, secret));
    Ok(Some(Arc::new(tls.map_err(|it| failure(key, it))?).into()))
}

fn tokens(file: &Option<PathBuf>) -> Result<Vec<String>, Error> {
    file.as_deref().map_or(Ok(Vec::new()), read_tokens)
}

/// Returns the future that ends with the host, and stops the host at a signal.
pub(super) fn end_of<M: Machine>(
    host: Replicated<M>,
) -> Result<impl Future<Output = Result<(), Error>>, Error> {
    let failed =
        |it: io::Error| Error::new(ErrorKind::Failed, format!("cannot wait for signals: {it}"));
    let mut terminate = signal(SignalKind::terminate()).map_err(failed)?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(failed)?;
    Ok(async move {
        let (terminate, interrupt) = (pin!(terminate.recv()), pin!(interrupt.recv()));
        let state = match select(select(terminate, interrupt), pin!(host.stopped())).await {
            Either::Left(_) => State::Closed,
            Either::Right((state, _)) => state,
        };
        // This ends the calls that wait.
        host.shutdown().await;
        match matches!(state, State::Closed | State::Removed) {
            true => Ok(()),
            false => Err(Error::new(ErrorKind::Failed, state)),
        }
    })
}

impl Listener {
    pub(super) async fn open(config: &ServerConfig) -> Result<(Self, Access), Error> {
        let unusable = |it| Error::invalid(format!("cannot listen on {:?}: {it}", config.listen));
        let (callers, operators) = (
            tokens(&config.caller_tokens)?,
            tokens(&config.operator_tokens)?,
        );
        let (tls, has_tokens) = (acceptor(config)?, callers.len() + operators.len() > 0);
        let socket = TcpListener::bind(config.listen.trim())
            .await
            .map_err(unusable)?;
        let address = socket.local_addr().map_err(unusable)?;
        let is_local = address.ip().is_loopback();
        if !(is_local || config.insecure || tls.is_some() && has_tokens) {
            return Err(Error::invalid(format!(
                "other machines can reach {address}. Set `tls_certificate`, `tls_key`, `caller_tokens` and `operator_tokens`, \
                 or set `insecure` if you trust the network"
            )));
        }
        let access = match has_tokens {
            true if config.open_probes => Access::tokens(callers, operators)?.open_probes(),
            true => Access::tokens(callers, operators)?,
            false if is_local => Access::local(),
            false => Access::open(),
        };
        let limits = config.limits;
        Ok((
            Self {
                socket,
                tls,
                limits,
            },
            access,
        ))
    }

    pub(super) async fn serve<T>(self, router: Router, end: impl Future<Output = T>) -> T {
        let (ending, connections) = watch::channel(());
        let accepting = self.accept(router.fallback(unknown), connections);
        let result = match select(pin!(end), pin!(accepting)).await {
            Either::Left((result, _)) => result,
            Either::Right((never, _)) => match never {},
        };
        ending.send_replace(());
        drop(timeout(LAST_TIME, ending.closed()).await);
        result
    }

    async fn accept(self, router: Router, ending: watch::Receiver<()>) -> Infallible {
        let room = Arc::new(Semaphore::new(
            self.limits.connections.min(Semaphore::MAX_PERMITS),
        ));
        // Otherwise each request would prepare the routes again.
        let router: Router = router.with_state(());
        loop {
            let stream = match self.socket.accept().await {
                Ok((stream, _)) => stream,
                Err(error) => {
                    tracing::warn!(%error, "a connection cannot be accepted. Check the limit of open files");
                    sleep(Duration::from_millis(100)).await;
                    continue;
                }
            };
            let Ok(permit) = Arc::clone(&room).try_acquire_owned() else {
                self.refuse(stream);
                continue;
            };
            let (tls, time) = (self.tls.clone(), self.limits.timeout);
            let own = (router.clone(), ending.clone(), time);
            tokio::spawn(async move {
                drop(stream.set_nodelay(true));
                match tls {
                    Some(tls) => {
                        if let Ok(Ok(stream)) = timeout(time, tls.accept(stream)).await {
                            converse(stream, own).await;
                        }
                    }
                    None => converse(stream, own).await,
                }
                drop(permit);
            });
        }
    }

    /// Closes a connection at once. Only without TLS, it can name the reason.
    fn refuse(&self, stream: TcpStream) {
        let body = Error::unavailable(
            "this host has too many connections. Use another host, or raise `limits.connections`",
        )
        .to_json();
        let head = "HTTP/1.1 503 Service Unavailable\r\ncontent-type: application/problem+json\r\nconnection: close";
        if let Some(mut stream) = stream.into_std().ok().filter(|_| self.tls.is_none()) {
            let response = format!("{head}\r\ncontent-length: {}\r\n\r\n{body}", body.len());
            drop(io::Write::write(&mut stream, response.as_bytes()));
        }
    }
}

/// Serves one connection. It ends if the head of its next request does not arrive in time.
async fn converse(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    (router, mut ending, time): (Router, watch::Receiver<()>, Duration),
) {
    let mut builder = http1::Builder::new();
    builder
        .timer(TokioTimer::new())
        .header_read_timeout(time)
        .max_buf_size(MAX_HEAD_BYTES);
    let service = service_fn(move |request| router.clone().call(request));
    let mut connection = pin!(builder.serve_connection(TokioIo::new(stream), service));
    if let Either::Right(_) = select(connection.as_mut(), pin!(ending.changed())).await {
        connection.as_mut().graceful_shutdown();
        drop(connection.await);
    }
}

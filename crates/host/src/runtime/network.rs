//! Sockets and DNS.
//!
//! Each connection has a task that reads it. The engine's task writes directly, and leaves to the
//! connection's task only what the system does not accept at once.

mod streams;

use std::collections::{HashMap, VecDeque};
use std::future::poll_fn;
use std::net::{SocketAddr, ToSocketAddrs};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::{Duration, Instant};
use std::{io, thread};

use bytes::{Buf, Bytes, BytesMut};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::mpsc::UnboundedSender;
use tokio::task::AbortHandle;

use super::connector::Connector;
use super::tls::{PeerStream, Socket, Tls, is_tls_error};
use crate::host_engine::event::Event;
use crate::transport::{ConnectionId, NetAction, NetEvent};

/// The size of the blocks into which connections are read, in bytes.
const READ_BYTES: usize = 64 << 10;
/// The pause after an error of `accept`, for example because the process has too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(200);
/// Such an error recurs after each pause, so it is logged only once in this time.
const ACCEPT_WARNING_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Clone)]
pub(super) struct Sockets {
    runtime: Handle,
    events: UnboundedSender<Event>,
    tls: Option<Tls>,
    /// Replaces TCP and DNS.
    connector: Option<Connector>,
    connections: Arc<Mutex<HashMap<ConnectionId, ServedConnection>>>,
}

/// A connection and its task.
type ServedConnection = (Arc<Mutex<SocketTask>>, AbortHandle);

struct SocketTask {
    id: ConnectionId,
    events: UnboundedSender<Event>,
    /// `None` until the connection is open.
    stream: Option<PeerStream>,
    /// The bytes to write. If they have a number, it is reported to the engine when they are
    /// written.
    unwritten: VecDeque<(Bytes, Option<u64>)>,
    buffer: BytesMut,
    is_reading: bool,
    /// An error that the engine's task has received while it wrote.
    error: Option<io::Error>,
    task: Waker,
}

fn report(events: &UnboundedSender<Event>, event: NetEvent) {
    // The engine may have ended.
    drop(events.send(Event::Net(event)));
}

impl SocketTask {
    /// Writes the queued bytes as far as the socket takes them, and reports those for which the
    /// engine has asked. Ready when all are written, or on an error.
    fn poll_write(&mut self) -> Poll<io::Result<()>> {
        let Some(stream) = &mut self.stream else {
            return Poll::Pending;
        };
        let context = &mut Context::from_waker(&self.task);
        while let Some((bytes, number)) = self.unwritten.front_mut() {
            while !bytes.is_empty() {
                match ready!(Pin::new(&mut *stream).poll_write(context, bytes))? {
                    0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                    written => bytes.advance(written),
                }
            }
            ready!(Pin::new(&mut *stream).poll_flush(context))?;
            if let Some(number) = *number {
                report(&self.events, NetEvent::Sent(self.id, number));
            }
            self.unwritten.pop_front();
        }
        Poll::Ready(Ok(()))
    }

    /// Reads and writes until the connection fails, or the other host closes it. Reads nothing
    /// while the engine has paused that.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.task.clone_from(context.waker());
        // Reading comes first, because the other host may have sent the reason for an error.
        while let (true, Some(stream)) = (self.is_reading, &mut self.stream) {
            // The received bytes are split off without a copy, so the block shrinks until a new one
            // is needed.
            if self.buffer.capacity() < READ_BYTES / 8 {
                self.buffer = BytesMut::with_capacity(READ_BYTES);
            }
            let read = pin!(stream.read_buf(&mut self.buffer)).poll(context)?;
            match read {
                Poll::Ready(0) => return Poll::Ready(Ok(())),
                Poll::Ready(_) => report(
                    &self.events,
                    NetEvent::Received(self.id, self.buffer.split()),
                ),
                Poll::Pending => break,
            }
        }
        if let Some(error) = self.error.take() {
            return Poll::Ready(Err(error));
        }
        ready!(self.poll_write())?;
        Poll::Pending
    }
}

impl Sockets {
    pub(super) fn new(
        runtime: Handle,
        events: UnboundedSender<Event>,
        tls: Option<Tls>,
        connector: Option<Connector>,
    ) -> Self {
        Self {
            runtime,
            events,
            tls,
            connector,
            connections: Arc::default(),
        }
    }

    /// Spawns the task that accepts the connections of other hosts, and numbers them.
    pub(super) fn listen(&self, listener: std::net::TcpListener) -> io::Result<()> {
        listener.set_nonblocking(true)?;
        let _entered = self.runtime.enter();
        let listener = TcpListener::from_std(listener)?;
        let network = self.clone();
        self.runtime.spawn(async move {
            let mut next_warning = Instant::now();
            for number in 0.. {
                match listener.accept().await {
                    Ok((stream, caller)) => {
                        network.accept(ConnectionId::accepted(number), stream, caller)
                    }
                    Err(error) => {
                        if Instant::now() >= next_warning {
                            next_warning = Instant::now() + ACCEPT_WARNING_INTERVAL;
                            tracing::warn!(%error, "cannot accept connections. The host tries again");
                        }
                        tokio::time::sleep(ACCEPT_PAUSE).await;
                    }
                }
            }
        });
        Ok(())
    }

    /// Reports an incoming connection to the engine, and starts its task, which first does the TLS
    /// handshake if TLS is on.
    fn accept(&self, id: ConnectionId, stream: TcpStream, caller: SocketAddr) {
        report(&self.events, NetEvent::Accepted(id));
        let network = self.clone();
        self.serve(id, Some(caller), async move {
            stream.set_nodelay(true)?;
            network.secure_incoming(id, stream).await
        });
    }

    /// Does the TLS handshake of an incoming connection if TLS is on, and reports the certificate.
    async fn secure_incoming(
        self,
        id: ConnectionId,
        stream: impl Socket + 'static,
    ) -> io::Result<PeerStream> {
        let Some(tls) = &self.tls else {
            return Ok(Box::new(stream));
        };
        let (stream, certificate) = tls.accept(stream).await?;
        report(&self.events, NetEvent::Certified(id, certificate));
        Ok(stream)
    }

    /// Starts the task of an outgoing connection, which tries the resolved `sockets` in order. TLS
    /// needs the original `address`.
    fn connect(&self, id: ConnectionId, address: String, sockets: Vec<SocketAddr>) {
        let tls = self.tls.clone();
        self.serve(id, None, async move {
            let stream = TcpStream::connect(&sockets[..]).await?;
            stream.set_nodelay(true)?;
            match tls {
                Some(tls) => tls.connect(&address, stream).await,
                None => Ok(Box::new(stream) as PeerStream),
            }
        });
    }

    /// Spawns the task that opens a connection with `open`, serves it, and reports its end.
    /// `caller` is the remote address of an incoming one, for TLS errors.
    fn serve(
        &self,
        id: ConnectionId,
        caller: Option<SocketAddr>,
        open: impl Future<Output = io::Result<PeerStream>> + Send + 'static,
    ) {
        let connection = Arc::new(Mutex::new(SocketTask {
            id,
            events: self.events.clone(),
            stream: None,
            unwritten: VecDeque::new(),
            buffer: BytesMut::new(),
            is_reading: true,
            error: None,
            task: Waker::noop().clone(),
        }));
        let (shared, events) = (Arc::clone(&connection), self.events.clone());
        let task = self.runtime.spawn(async move {
            let served = async {
                let stream = open.await?;
                shared.lock().stream = Some(stream);
                poll_fn(|context| shared.lock().poll(context)).await
            };
            let error = served.await.err();
            let was_opened = caller.is_some() || shared.lock().stream.is_some();
            if let Some(error) = error.as_ref().filter(|it| !was_opened && !is_tls_error(it)) {
                return report(&events, NetEvent::ConnectFailed(id, error.to_string()));
            }
            let error = error.filter(is_tls_error);
            let tls_error = error.map(|it| {
                caller.map_or_else(
                    || it.to_string(),
                    |from| format!("{it} (from {})", from.ip()),
                )
            });
            report(&events, NetEvent::Closed(id, tls_error));
        });
        let served = (connection, task.abort_handle());
        self.connections.lock().insert(id, served);
    }

    /// Runs `change` on the locked state of a connection. Does nothing if the engine has closed it.
    fn with(&self, id: ConnectionId, change: impl FnOnce(&mut SocketTask)) {
        if let Some((connection, _)) = self.connections.lock().get(&id) {
            change(&mut connection.lock());
        }
    }

    /// Carries out a network request of the engine without blocking. Its results, including the
    /// errors of writes, arrive as events.
    pub(super) fn carry_out(&self, action: NetAction) {
        match action {
            NetAction::Resolve(address) if self.connector.is_some() => self.skip_lookup(address),
            NetAction::Resolve(address) => self.resolve(address),
            NetAction::Connect(id, address, sockets) => match &self.connector {
                Some(connector) => self.connect_with(connector.clone(), id, address),
                None => self.connect(id, address, sockets),
            },
            NetAction::Send(id, bytes, number) => self.with(id, |connection| {
                connection.unwritten.push_back((bytes, number));
                if let Poll::Ready(Err(error)) = connection.poll_write() {
                    connection.error = Some(error);
                    connection.task.wake_by_ref();
                }
            }),
            NetAction::Read(id, is_reading) => self.with(id, |connection| {
                connection.is_reading = is_reading;
                connection.task.wake_by_ref();
            }),
            NetAction::Close(id) => {
                if let Some((_, task)) = self.connections.lock().remove(&id) {
                    task.abort();
                }
            }
            NetAction::ReloadCertificates => {
                let (tls, events) = (self.tls.clone(), self.events.clone());
                self.runtime.spawn_blocking(move || {
                    // `check` also reloads the files.
                    let checked = tls.as_ref().map_or(Ok(()), Tls::check);
                    report(&events, NetEvent::Certificates(checked));
                });
            }
        }
    }

    /// Looks up an address on a thread of its own, because the end of the host must not wait for a
    /// lookup.
    fn resolve(&self, address: String) {
        let (name, events) = (address.clone(), self.events.clone());
        let look_up = move || {
            let sockets = name.to_socket_addrs().map(Iterator::collect);
            let sockets = sockets.map_err(|it| it.to_string());
            report(&events, NetEvent::Resolved(name, sockets));
        };
        let thread = thread::Builder::new().name("almadia-dns".to_owned());
        if let Err(error) = thread.spawn(look_up) {
            let failed = NetEvent::Resolved(address, Err(error.to_string()));
            report(&self.events, failed);
        }
    }
}

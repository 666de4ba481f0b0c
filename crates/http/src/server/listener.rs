//! The socket of the server. It gives each connection a place in the budget, and closes without
//! resetting one.

use std::collections::VecDeque;
use std::future::pending;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use axum::Router;
use futures_util::future::{Either, join, select};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::{Instant, sleep, timeout};

use super::budget::Process;
use super::config::ServerConfig;
use super::connection::Shared;
use super::credentials::Credentials;
use super::gate::Gate;
use super::seat::Seat;
use super::socket::Socket;
use super::stopping::Phase;
use crate::error::Error;
use crate::throttle::Throttle;

/// The time for the last responses after the end of the host.
const LAST_TIME: Duration = Duration::from_secs(1);
/// The time for the handshakes of TCP that have begun when the socket is about to close.
const HANDSHAKE_TIME: Duration = Duration::from_millis(100);

pub(super) struct Listener {
    socket: TcpListener,
    pub(super) address: SocketAddr,
    /// A lack of files makes each attempt to accept a connection fail.
    failures: Throttle,
}

/// The connections beyond the limit for callers. Only its request shows whether one is from a probe
/// or an operator.
struct Spare {
    room: Arc<Semaphore>,
    /// From the oldest to the newest.
    seats: VecDeque<Weak<Seat>>,
}

impl Spare {
    /// Ends the oldest connection of a caller, if no place is free.
    async fn take(&mut self) -> (Arc<Seat>, OwnedSemaphorePermit) {
        loop {
            self.seats.retain(|it| it.strong_count() > 0);
            if self.room.available_permits() == 0 {
                let mut seats = self.seats.iter().filter_map(Weak::upgrade);
                let oldest = seats.find(|it| it.may_be_evicted(Instant::now()));
                oldest.inspect(|it| it.eviction.notify_one());
            }
            let freed = Arc::clone(&self.room).acquire_owned();
            if let Ok(Ok(permit)) = timeout(Duration::from_millis(5), freed).await {
                let seat = Arc::new(Seat::new(true, Instant::now()));
                self.seats.push_back(Arc::downgrade(&seat));
                return (seat, permit);
            }
        }
    }
}

/// Lets the system ignore new connections. Closing the socket resets those that it has queued, and
/// their callers would be in doubt.
#[cfg(target_os = "linux")]
fn ignore_new_connections(socket: &TcpListener) {
    use socket2::{SockFilter, SockRef};
    // This program of classic BPF drops a segment if SYN is set and ACK is not.
    let program = [
        SockFilter::new(0x30, 0, 0, 13),
        SockFilter::new(0x54, 0, 0, 0x12),
        SockFilter::new(0x15, 0, 1, 0x02),
        SockFilter::new(0x06, 0, 0, 0),
        SockFilter::new(0x06, 0, 0, u32::MAX),
    ];
    drop(SockRef::from(socket).attach_filter(&program));
}

#[cfg(not(target_os = "linux"))]
const fn ignore_new_connections(_: &TcpListener) {}

impl Listener {
    pub(super) async fn open(
        config: &ServerConfig,
        bound: Option<std::net::TcpListener>,
    ) -> Result<Self, Error> {
        let unusable = |it| Error::invalid(format!("cannot listen on {:?}: {it}", config.listen));
        let socket = match bound {
            Some(it) => it
                .set_nonblocking(true)
                .and_then(|()| TcpListener::from_std(it)),
            None => TcpListener::bind(config.listen.trim()).await,
        };
        let socket = socket.map_err(unusable)?;
        let address = socket.local_addr().map_err(unusable)?;
        Ok(Self {
            socket,
            address,
            failures: Throttle::new(),
        })
    }

    pub(super) async fn serve<T>(
        self,
        (router, gate): (Router, Arc<Gate>),
        credentials: &Credentials,
        end: impl Future<Output = T>,
    ) -> T {
        let room = gate.limits.connections.min(Semaphore::MAX_PERMITS);
        let shared = Arc::new(Shared {
            // Otherwise each request would prepare the routes again.
            router: router.with_state(()),
            gate,
            room: Arc::new(Semaphore::new(room)),
            ending: watch::Sender::new(()),
        });
        let work = async {
            join(self.accept(&shared, credentials), credentials.renew()).await;
            pending().await
        };
        let result = select(pin!(end), pin!(work)).await.factor_first().0;
        shared.ending.send_replace(());
        _ = timeout(LAST_TIME, shared.ending.closed()).await;
        result
    }

    /// Returns when a stop has closed the socket.
    async fn accept(self, shared: &Arc<Shared>, credentials: &Credentials) {
        let mut spare = Spare {
            room: Arc::new(Semaphore::new(Process::own().spare_connections())),
            seats: VecDeque::new(),
        };
        let mut closing = pin!(async {
            shared.gate.stop.reached(Phase::Closed).await;
            ignore_new_connections(&self.socket);
            sleep(HANDSHAKE_TIME).await;
        });
        while let Either::Left(((stream, peer), _)) = select(pin!(self.next()), &mut closing).await
        {
            let (seat, permit) = match Arc::clone(&shared.room).try_acquire_owned() {
                Ok(permit) => (Arc::new(Seat::new(false, Instant::now())), permit),
                Err(_) => spare.take().await,
            };
            let (socket, ending) = (Socket::new(stream, seat, permit), shared.ending.subscribe());
            tokio::spawn(Arc::clone(shared).serve((socket, peer), credentials.tls(), ending));
        }
    }

    async fn next(&self) -> (TcpStream, SocketAddr) {
        loop {
            match self.socket.accept().await {
                Ok(accepted) => return accepted,
                Err(error) => {
                    if let Some(count) = self.failures.admit(Instant::now().into_std()) {
                        tracing::warn!(%error, count, "the HTTP server cannot accept a connection. Check the limit of open files");
                    }
                    sleep(Duration::from_millis(100)).await;
                }
            }
        }
    }
}

//! The answer to clients beyond the limit on connections.
//!
//! A client can read the answer only if its connection stays open until it has sent its request. So
//! refused connections need files too, and their number is limited. At that limit, a silent one
//! makes room for the next client.

use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::{sleep, timeout};

use super::{BODY, HANDSHAKE, LINGER, Served};
use crate::tls::{Socket, TlsAcceptor};

/// A new connection has this time for its first byte, before it may have to make room.
const GRACE: Duration = Duration::from_millis(100);
/// A silent client receives the answer after this time. Some clients reject an answer that arrives
/// before their request.
const UNASKED: Duration = Duration::from_millis(500);

const TOO_MANY: &[u8] =
    b"HTTP/1.1 503 Service Unavailable\r\nconnection: close\r\ncontent-length: 50\r\n\r\n\
                          too many connections; close the unused connections";

/// The refused connections that are still open.
pub(super) struct Refusals {
    free: Arc<Semaphore>,
    /// Signals that a new connection waits.
    crowded: Notify,
}

impl Refusals {
    pub(super) fn new(limit: usize) -> Self {
        Self {
            free: Arc::new(Semaphore::new(limit)),
            crowded: Notify::new(),
        }
    }

    /// Waits until a further connection can be refused.
    pub(super) async fn room(&self) -> OwnedSemaphorePermit {
        if self.free.available_permits() == 0 {
            self.crowded.notify_one();
        }
        let permit = Arc::clone(&self.free).acquire_owned().await;
        permit.expect("the semaphore is never closed")
    }

    /// Returns when a connection that stays silent has to make room.
    async fn displaced_after(&self, silence: Duration) {
        sleep(silence).await;
        self.crowded.notified().await;
    }

    /// Sends the answer, and reads what the client still sends.
    pub(super) async fn refuse(&self, mut stream: TcpStream, tls: Option<&TlsAcceptor>) -> Served {
        let mut buffer = vec![0; 16 << 10];
        let patience = if tls.is_some() { HANDSHAKE } else { UNASKED };
        let has_spoken = tokio::select! {
            biased;
            peeked = timeout(patience, stream.peek(&mut buffer)) => peeked.is_ok(),
            () = self.displaced_after(GRACE) => {
                return match tls {
                    None => answer(&mut stream).await,
                    Some(_) => Ok(()),
                };
            }
        };
        match tls {
            None => answer(&mut stream).await?,
            Some(_) if !has_spoken => return Ok(()),
            Some(tls) => {
                answer(timeout(HANDSHAKE, tls.acceptor.accept(&mut stream)).await??).await?
            }
        }
        let mut silence = if has_spoken { LINGER } else { Duration::ZERO };
        let drain = async {
            loop {
                tokio::select! {
                    biased;
                    read = stream.read(&mut buffer) => match read? {
                        0 => return Ok(()),
                        _ => silence = LINGER,
                    },
                    () = self.displaced_after(silence) => return Ok(()),
                }
            }
        };
        timeout(BODY, drain).await?
    }
}

async fn answer(mut stream: impl Socket) -> Served {
    timeout(HANDSHAKE, stream.write_all(TOO_MANY)).await??;
    Ok(timeout(HANDSHAKE, stream.shutdown()).await??)
}

//! The pipe between a connection of the host and a stream of the user.
//!
//! **Invariant:** only a task on the user's runtime polls or drops the stream. So a stream that
//! blocks or panics cannot stop the engine, and it finds the runtime that it was made for.
//!
//! The pipe takes the place of the buffers of a socket. It accepts a write at once while it has
//! room, and still delivers these bytes after the host has closed the connection.

use std::future::pending;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_timer::Delay;
use futures_util::future::select;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream, ReadBuf};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

/// The capacity of a pipe in each direction, in bytes.
const PIPE_BYTES: usize = 256 << 10;
/// The largest read or write on a stream, in bytes.
const COPY_BYTES: usize = 64 << 10;
/// How long a stream may take to accept the last bytes of a closed connection.
const LINGER_TIME: Duration = Duration::from_secs(10);

/// The host's end of a pipe.
#[derive(Debug)]
pub(crate) struct Pipe {
    bytes: DuplexStream,
    /// A task that waits for a stalled stream does not read the pipe, and so would not see its end.
    /// It notices when this is dropped.
    _open: oneshot::Receiver<()>,
}

impl Pipe {
    /// Spawns the task that copies between the returned pipe and `stream`.
    pub(super) fn spawn(
        runtime: &Handle,
        stream: impl AsyncRead + AsyncWrite + Send + 'static,
    ) -> Self {
        let (bytes, other_end) = tokio::io::duplex(PIPE_BYTES);
        let (host, open) = oneshot::channel();
        runtime.spawn(relay(stream, other_end, host));
        Self { bytes, _open: open }
    }
}

/// Copies in both directions, until the host has closed the connection or a write fails.
async fn relay(
    stream: impl AsyncRead + AsyncWrite,
    pipe: DuplexStream,
    mut host: oneshot::Sender<()>,
) {
    let (mut from_peer, mut to_peer) = tokio::io::split(stream);
    let (mut from_host, mut to_host) = tokio::io::split(pipe);
    let receiving = pin!(async {
        copy(&mut from_peer, &mut to_host).await;
        // The host now reads the end, and closes the connection. Its last bytes are still sent.
        pending::<()>().await;
    });
    let sending = pin!(copy(&mut from_host, &mut to_peer));
    let lingering = pin!(async {
        host.closed().await;
        // The user's runtime may have no timers.
        Delay::new(LINGER_TIME).await;
    });
    // Receiving comes first, because the other host may have sent the reason for a failed write.
    select(receiving, select(sending, lingering)).await;
}

/// Copies until the end of `from` or an error, and then shuts `to` down.
async fn copy(from: &mut (impl AsyncRead + Unpin), to: &mut (impl AsyncWrite + Unpin)) {
    let mut buffer = Vec::with_capacity(COPY_BYTES);
    let copied: io::Result<()> = async {
        while from.read_buf(&mut buffer).await? > 0 {
            to.write_all(&buffer).await?;
            // A stream with a buffer of its own would hold a heartbeat back.
            to.flush().await?;
            buffer.clear();
        }
        Ok(())
    }
    .await;
    if let Err(error) = copied {
        tracing::debug!(%error, "a stream to another host has ended");
    }
    // Some streams discard their unsent bytes if they are only dropped.
    drop(to.shutdown().await);
}

impl AsyncRead for Pipe {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.bytes).poll_read(context, buffer)
    }
}

impl AsyncWrite for Pipe {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.bytes).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.bytes).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.bytes).poll_shutdown(context)
    }
}

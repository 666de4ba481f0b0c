//! The socket of one connection. It reports its progress to its `seat`, and closes without losing
//! the last response.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, Sleep, sleep};

use super::seat::Seat;

/// Larger reads would let the buffer of hyper grow to twice its limit.
const READ_BYTES: usize = 16 << 10;
/// A closing connection waits this long for further bytes, and at most the second time in total.
const LINGER_TIMES: [Duration; 2] = [Duration::from_millis(500), Duration::from_secs(10)];

pub(super) struct Socket {
    pub(super) stream: TcpStream,
    pub(super) seat: Arc<Seat>,
    /// The timer for the next bytes, and the last deadline.
    lingering: Option<(Pin<Box<Sleep>>, Instant)>,
    /// It also stays with a connection that a route of the user has upgraded.
    _permit: OwnedSemaphorePermit,
}

impl Socket {
    pub(super) fn new(stream: TcpStream, seat: Arc<Seat>, permit: OwnedSemaphorePermit) -> Self {
        drop(stream.set_nodelay(true));
        // Otherwise the system takes megabytes, and reports no progress of a slow reader until it
        // has sent a third of them.
        #[cfg(target_os = "linux")]
        drop(socket2::SockRef::from(&stream).set_tcp_notsent_lowat(64 << 10));
        metrics::gauge!("almadia_http_connections").increment(1);
        Self {
            stream,
            seat,
            lingering: None,
            _permit: permit,
        }
    }

    fn written(&self, result: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        self.seat.note_write(result.is_pending(), Instant::now());
        result
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        metrics::gauge!("almadia_http_connections").decrement(1);
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let stream = Pin::new(&mut self.stream);
        if buffer.remaining() <= READ_BYTES {
            ready!(stream.poll_read(context, buffer))?;
        } else {
            let mut part = ReadBuf::new(buffer.initialize_unfilled_to(READ_BYTES));
            ready!(stream.poll_read(context, &mut part))?;
            let length = part.filled().len();
            buffer.advance(length);
        }
        self.seat.note_read(Instant::now());
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.written(result)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.stream).poll_write_vectored(context, slices);
        self.written(result)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    /// Drops the rest of a refused request. Unread bytes would reset the connection, and the caller
    /// would not get the status.
    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self {
            stream,
            seat,
            lingering,
            ..
        } = &mut *self;
        if lingering.is_none() {
            ready!(Pin::new(&mut *stream).poll_shutdown(context))?;
        }
        let [pause, total] = LINGER_TIMES;
        let (timer, end) =
            lingering.get_or_insert_with(|| (Box::pin(sleep(pause)), Instant::now() + total));
        let mut dropped = [0; READ_BYTES];
        loop {
            let mut buffer = ReadBuf::new(&mut dropped);
            match Pin::new(&mut *stream).poll_read(context, &mut buffer) {
                Poll::Ready(Ok(())) if !buffer.filled().is_empty() && Instant::now() < *end => {
                    timer.as_mut().reset(Instant::now() + pause);
                    seat.note_read(Instant::now());
                }
                Poll::Pending if seat.expects_bytes() => {
                    return timer.as_mut().poll(context).map(Ok);
                }
                Poll::Ready(_) | Poll::Pending => return Poll::Ready(Ok(())),
            }
        }
    }
}

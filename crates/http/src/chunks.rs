//! Turns code that writes a backup into the body of a request or of a response.

use std::io::{self, BufWriter, Write};

use bytes::Bytes;
use futures_util::{Stream, stream};
use tokio::sync::mpsc;

const CHUNK_BYTES: usize = 1 << 20;

/// It waits for a slow receiver.
struct ChunkWriter<E>(mpsc::Sender<Result<Bytes, E>>);

impl<E> Write for ChunkWriter<E> {
    fn write(&mut self, chunk: &[u8]) -> io::Result<usize> {
        let sent = self.0.blocking_send(Ok(Bytes::copy_from_slice(chunk)));
        sent.map(|()| chunk.len())
            .map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Runs `write` on a thread, and returns its output. An early error is the first item, so it can
/// still become a status.
pub(crate) fn of<E: Send + 'static>(
    write: impl FnOnce(&mut dyn Write) -> Result<(), E> + Send + 'static,
) -> impl Stream<Item = Result<Bytes, E>> {
    let (sender, mut chunks) = mpsc::channel(2);
    tokio::task::spawn_blocking(move || {
        let mut out = BufWriter::with_capacity(CHUNK_BYTES, ChunkWriter(sender));
        if let Err(error) = write(&mut out) {
            drop(out.into_parts().0.0.blocking_send(Err(error)));
        }
    });
    stream::poll_fn(move |it| chunks.poll_recv(it))
}

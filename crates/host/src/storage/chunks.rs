//! A reader for data that arrives in chunks.

use std::io::{self, Read};

use bytes::{Buf, Bytes};

pub(crate) struct ChunkReader<I> {
    /// The rest of the current chunk.
    unread: Bytes,
    chunks: I,
}

impl<I> ChunkReader<I> {
    pub(crate) const fn new(chunks: I) -> Self {
        Self {
            unread: Bytes::new(),
            chunks,
        }
    }
}

impl<I: Iterator<Item = io::Result<Bytes>>> Read for ChunkReader<I> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.unread.is_empty() {
            match self.chunks.next() {
                Some(chunk) => self.unread = chunk?,
                None => return Ok(0),
            }
        }
        (&mut self.unread).reader().read(buffer)
    }
}

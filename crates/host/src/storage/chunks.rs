//! A reader for data that arrives in pieces.

use std::io::{self, Read};

use bytes::{Buf, Bytes};

/// Reads one piece after the other.
pub(crate) struct ChunkReader<I>(Bytes, I);

impl<I> ChunkReader<I> {
    pub(crate) const fn new(chunks: I) -> Self {
        Self(Bytes::new(), chunks)
    }
}

impl<I: Iterator<Item = io::Result<Bytes>>> Read for ChunkReader<I> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.0.is_empty() {
            match self.1.next() {
                Some(chunk) => self.0 = chunk?,
                None => return Ok(0),
            }
        }
        (&mut self.0).reader().read(buffer)
    }
}

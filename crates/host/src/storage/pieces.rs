//! A reader for data that arrives in pieces.

use std::io::{self, Read};

use bytes::{Buf, Bytes};

/// Reads one piece after the other.
pub(crate) struct Joined<I>(Bytes, I);

impl<I> Joined<I> {
    pub(crate) const fn new(pieces: I) -> Self {
        Self(Bytes::new(), pieces)
    }
}

impl<I: Iterator<Item = io::Result<Bytes>>> Read for Joined<I> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.0.is_empty() {
            match self.1.next() {
                Some(piece) => self.0 = piece?,
                None => return Ok(0),
            }
        }
        (&mut self.0).reader().read(buffer)
    }
}

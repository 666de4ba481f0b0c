//! The files and the memory that all callers share. Both follow from the limits of the process, so
//! that the host keeps what it needs.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use super::config::{Limits, MAX_TIME};
use super::refusal::Refusal;
use super::resources;
use crate::error::Error;

/// The most that a connection needs: for its head, for TLS, and for a small body and result.
const CONNECTION_BYTES: u64 = 160 << 10;
/// A body or a result of this size is part of the memory of its connection. So large ones cannot
/// keep out small ones.
pub(super) const SMALL_BYTES: usize = 8 << 10;
/// A body is copied into a command, and then into the log.
const COPIES: usize = 3;
/// A body or its value waits this long for memory before it is refused.
const MEMORY_TIME: Duration = Duration::from_secs(1);
/// A value counts only after it is decoded. So one large body is decoded at a time for each amount
/// of this size.
const DECODER_BYTES: usize = 128 << 20;
const MAX_SPARE_CONNECTIONS: u64 = 64;

/// The limits of a process.
#[derive(Clone, Copy, Debug)]
pub(super) struct Process {
    files: u64,
    memory_bytes: u64,
}

impl Process {
    pub(super) fn own() -> Self {
        Self {
            memory_bytes: resources::max_memory_bytes().unwrap_or(u64::MAX),
            files: resources::max_files().unwrap_or(u64::MAX),
        }
    }

    /// Returns the number of the files that the log, the snapshots and the other hosts do not need.
    fn files_for_http(self) -> u64 {
        self.files - (384 + self.files / 8).min(self.files / 2)
    }

    /// Returns the number of the further connections for probes, for operators and for refusals.
    pub(super) fn spare_connections(self) -> usize {
        (self.files_for_http() / 8).clamp(2, MAX_SPARE_CONNECTIONS) as usize
    }

    /// Lowers the limits, so that connections take at most a quarter of the memory, and bodies and
    /// results another quarter.
    pub(super) fn fit(self, limits: Limits) -> Limits {
        let lowered = |limit: usize, max: u64| (limit as u64).min(max.max(1)) as usize;
        let spare = self.spare_connections() as u64;
        let room = (self.files_for_http()).min(self.memory_bytes / 4 / CONNECTION_BYTES);
        let connections = lowered(limits.connections, room - spare.min(room / 2));
        // Otherwise watches could keep out all calls.
        let watches = match limits.watches > connections {
            true => lowered(limits.watches, connections as u64 * 3 / 4),
            false => limits.watches,
        };
        Limits {
            connections,
            watches,
            memory_bytes: lowered(limits.memory_bytes, self.memory_bytes / 4),
            timeout: limits.timeout.min(MAX_TIME),
            ..limits
        }
    }
}

/// Memory, in KiB.
pub(super) struct Pool {
    free: Arc<Semaphore>,
    total: u32,
}

impl Pool {
    fn new(bytes: usize) -> Self {
        let total = u32::try_from(bytes >> 10).unwrap_or(u32::MAX).max(1);
        let free = Arc::new(Semaphore::new(total as usize));
        Self { free, total }
    }

    /// A value that is larger than the pool takes all of it.
    fn units(&self, bytes: usize) -> u32 {
        u32::try_from(bytes.div_ceil(1 << 10)).map_or(self.total, |it| it.min(self.total))
    }

    pub(super) const fn bytes(&self) -> usize {
        (self.total as usize).saturating_mul(1 << 10)
    }

    pub(super) async fn wait_for(&self, bytes: usize) -> Result<OwnedSemaphorePermit, Error> {
        let reserved = Arc::clone(&self.free).acquire_many_owned(self.units(bytes));
        let reserved = timeout(MEMORY_TIME, reserved).await;
        (reserved.ok().and_then(Result::ok)).ok_or_else(|| Refusal::Memory.error())
    }
}

/// The memory for large requests. Each stage has its own part, so that slow senders cannot take the
/// memory for a reply.
pub(super) struct Memory {
    bodies: Pool,
    values: Arc<Values>,
    results: Pool,
}

/// The memory for decoded bodies. A value can need a hundred times the size of its body.
pub(super) struct Values {
    pub(super) pool: Pool,
    pub(super) turns: Semaphore,
}

/// The memory of one large body.
pub(super) struct Share {
    _memory: OwnedSemaphorePermit,
    pub(super) values: Arc<Values>,
}

/// A result that keeps its memory until it is sent.
struct Counted {
    bytes: Vec<u8>,
    _memory: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Memory for a result that does not exist yet.
pub(super) struct Reserved(OwnedSemaphorePermit);

impl Reserved {
    /// Keeps as much of the memory as a result needs, until its last byte is sent.
    pub(super) fn keep_for(mut self, mut bytes: Vec<u8>) -> Bytes {
        bytes.shrink_to_fit();
        let needed = self.0.split(bytes.len().div_ceil(1 << 10));
        let _memory = needed.unwrap_or(self.0);
        Bytes::from_owner(Counted { bytes, _memory })
    }
}

impl Memory {
    pub(super) fn new(bytes: usize) -> Self {
        Self {
            bodies: Pool::new(bytes / 4),
            values: Arc::new(Values {
                pool: Pool::new(bytes / 2),
                turns: Semaphore::new((bytes / DECODER_BYTES).max(1)),
            }),
            results: Pool::new(bytes / 4),
        }
    }

    /// Reserves the memory for a body of this size, unless it is small.
    pub(super) async fn for_body(&self, bytes: usize) -> Result<Option<Share>, Error> {
        if bytes <= SMALL_BYTES {
            return Ok(None);
        }
        Ok(Some(Share {
            _memory: self.bodies.wait_for(bytes.saturating_mul(COPIES)).await?,
            values: Arc::clone(&self.values),
        }))
    }

    /// Counts a result until its last byte is sent. It already exists, so waiting would not save
    /// its memory.
    pub(super) fn for_result(&self, bytes: Vec<u8>) -> Result<Bytes, Error> {
        if bytes.len() <= SMALL_BYTES {
            return Ok(bytes.into());
        }
        let reserved = self.reserve(bytes.len());
        Ok(reserved
            .ok_or_else(|| Refusal::Memory.error())?
            .keep_for(bytes))
    }

    /// Reserves the memory for a result that could also be smaller. Such results leave half of the
    /// memory to the others.
    pub(super) fn spare(&self, bytes: usize) -> Option<Reserved> {
        let Pool { free, total } = &self.results;
        let needed = self.results.units(bytes) as usize + *total as usize / 2;
        (free.available_permits() >= needed).then(|| self.reserve(bytes))?
    }

    fn reserve(&self, bytes: usize) -> Option<Reserved> {
        let units = self.results.units(bytes);
        let reserved = Arc::clone(&self.results.free).try_acquire_many_owned(units);
        reserved.ok().map(Reserved)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fitted(files: u64, memory_bytes: u64) -> (usize, usize, usize, usize) {
        let process = Process {
            files,
            memory_bytes,
        };
        let limits = process.fit(Limits::default());
        let spare = process.spare_connections();
        let mebibytes = limits.memory_bytes >> 20;
        (limits.connections, limits.watches, spare, mebibytes)
    }

    #[test]
    fn the_limits_follow_from_those_of_the_process() {
        assert_eq!(fitted(1024, 512 << 20), (448, 336, 64, 128));
        assert_eq!(fitted(1 << 20, 512 << 20), (755, 566, 64, 128));
        assert_eq!(fitted(256, 16 << 30), (112, 84, 16, 256));
        assert_eq!(fitted(u64::MAX, u64::MAX), (16_384, 12_288, 64, 256));
        assert_eq!(fitted(0, 0).0, 1);
    }

    #[test]
    fn a_result_counts_until_its_last_piece_is_dropped() {
        let memory = Memory::new(2 << 20);
        let chunk = memory.for_result(vec![0; 5 << 20]).unwrap().slice(..1);
        assert!(memory.for_result(vec![0; SMALL_BYTES + 1]).is_err());
        assert!(memory.for_result(vec![0; SMALL_BYTES]).is_ok());
        drop(chunk);
        assert!(memory.for_result(vec![0; 1 << 20]).is_ok());
    }
}

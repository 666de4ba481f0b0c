//! Ports that no other test gets, not even in another process.
//!
//! They are below the range for outgoing connections. Otherwise such a connection could take a port
//! while its host restarts.

use std::hash::{BuildHasher, RandomState};
use std::io;
use std::net::{TcpListener, UdpSocket};
use std::ops::Range;
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};

/// A process claims this number of ports at once.
const BLOCK: u16 = 50;

/// The released directories in `crates/http/tests/` contain ports of the block that begins here.
const RELEASED_BLOCK: u16 = 22_600;

/// The ports of this process. A UDP socket on the first port of a block shows other processes that
/// the block is taken.
#[derive(Default)]
struct Ports {
    claims: Vec<UdpSocket>,
    unused: Range<u16>,
}

fn ports() -> MutexGuard<'static, Ports> {
    static PORTS: LazyLock<Mutex<Ports>> = LazyLock::new(Mutex::default);
    PORTS.lock().unwrap_or_else(PoisonError::into_inner)
}

fn retry<T>(mut attempt: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    (0..100)
        .find_map(|_| attempt().ok())
        .map_or_else(attempt, Ok)
}

impl Ports {
    /// Claims the blocks at these distances from a random one, and returns its first port.
    fn claim(&mut self, distances: &[u16]) -> io::Result<u16> {
        let first = 10_000 + RandomState::new().hash_one(()) as u16 % 420 * BLOCK;
        let claim = |distance| match first + distance {
            RELEASED_BLOCK => Err(io::ErrorKind::AddrInUse.into()),
            port => UdpSocket::bind(("127.0.0.1", port)),
        };
        let claims: io::Result<Vec<_>> = distances.iter().map(claim).collect();
        self.claims.extend(claims?);
        Ok(first)
    }

    fn take(&mut self) -> io::Result<String> {
        if self.unused.is_empty() {
            let first = self.claim(&[0])?;
            self.unused = first..first + BLOCK;
        }
        self.unused.end -= 1;
        let socket = TcpListener::bind(("127.0.0.1", self.unused.end))?;
        Ok(socket.local_addr()?.to_string())
    }
}

/// Returns a free address of this machine.
pub fn free_address() -> io::Result<String> {
    retry(|| ports().take())
}

/// Returns the variable `PORT` for an example with three hosts. Host N uses this port plus N, and
/// plus 1000 + N.
pub fn free_ports() -> io::Result<u16> {
    retry(|| {
        let first = ports().claim(&[0, 1000])?;
        for distance in (1..=3).chain(1001..=1003) {
            TcpListener::bind(("127.0.0.1", first + distance))?;
        }
        Ok(first)
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::{Ports, free_address, retry};

    #[test]
    fn no_address_is_returned_to_two_processes() {
        let mut processes: Vec<_> = (0..100).map(|_| Ports::default()).collect();
        let addresses = processes.iter_mut().map(|it| retry(|| it.take()).unwrap());
        assert_eq!(addresses.collect::<BTreeSet<_>>().len(), 100);
    }

    #[test]
    fn no_address_is_returned_twice() {
        let addresses = (0..1000).map(|_| free_address().unwrap());
        assert_eq!(addresses.collect::<BTreeSet<_>>().len(), 1000);
    }
}

//! The socket addresses behind the configured addresses of hosts.
//!
//! A lookup can take many seconds. So its result is kept, also while the next lookup runs or fails,
//! and each name has at most one lookup at a time.

use core::net::SocketAddr;
use std::time::Duration;

use crate::small::SortedMap;
use crate::tuning::LOOKUP_INTERVAL;

#[derive(Default)]
pub(super) struct Names(SortedMap<String, ResolvedName>);

#[derive(Default)]
struct ResolvedName {
    sockets: Vec<SocketAddr>,
    is_looked_up: bool,
    next_lookup: Duration,
}

impl Names {
    /// Returns the known socket addresses for an address, in the order in which they should be
    /// tried.
    pub(super) fn sockets(&self, address: &str) -> Vec<SocketAddr> {
        match (address.parse(), self.0.get(address)) {
            (Ok(socket), _) => vec![socket],
            (Err(_), name) => name.map(|it| it.sockets.clone()).unwrap_or_default(),
        }
    }

    /// Records that the wanted host was not found at the known socket addresses. Returns whether a
    /// lookup has to begin. The caller must then start it. The first socket address moves to the
    /// end.
    pub(super) fn note_miss(&mut self, address: &str, now: Duration) -> bool {
        if address.parse::<SocketAddr>().is_ok() {
            return false;
        }
        let name = self.0.entry(address.to_owned()).or_default();
        // The first address may swallow connections without an answer.
        let first = name.sockets.len().min(1);
        name.sockets.rotate_left(first);
        let begins = !name.is_looked_up && now >= name.next_lookup;
        name.is_looked_up |= begins;
        begins
    }

    /// Forgets the result of the last lookup.
    pub(super) fn forget(&mut self, address: &str) {
        if let Some(name) = self.0.get_mut(address) {
            name.sockets.clear();
        }
    }

    /// Records the end of a lookup. `sockets` is empty if the lookup has failed.
    pub(super) fn resolved(&mut self, address: &str, sockets: &[SocketAddr], now: Duration) {
        let name = self.0.entry(address.to_owned()).or_default();
        name.is_looked_up = false;
        name.next_lookup = now + LOOKUP_INTERVAL;
        // The same result keeps the order that `note_miss` has produced, and a failure keeps the
        // old addresses.
        let is_same = sockets.len() == name.sockets.len()
            && sockets.iter().all(|it| name.sockets.contains(it));
        if !sockets.is_empty() && !is_same {
            name.sockets = sockets.to_vec();
        }
    }

    /// Returns whether a lookup runs for this address, and no socket address is known yet.
    pub(super) fn is_awaited(&self, address: &str) -> bool {
        let name = self.0.get(address);
        name.is_some_and(|it| it.is_looked_up && it.sockets.is_empty())
    }
}

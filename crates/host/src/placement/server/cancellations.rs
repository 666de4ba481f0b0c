//! The read requests whose callers have given up. The jobs that answer requests share this list
//! with the engine, because a request can wait in a job for long.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use super::watches::ClientRpc;
use crate::clock::Tick;
use crate::tuning::{CLIENT_IDLE_TICKS, ELECTION_TICKS};

#[derive(Clone, Default)]
pub(super) struct Cancellations(Arc<Mutex<BTreeMap<ClientRpc, Tick>>>);

impl Cancellations {
    pub(super) fn add(&self, client: ClientRpc, now: Tick) {
        self.0.lock().insert(client, now);
    }

    pub(super) fn contains(&self, client: ClientRpc) -> bool {
        self.0.lock().contains_key(&client)
    }

    /// Forgets old cancellations. Their requests have probably ended.
    pub(super) fn tick(&self, now: Tick) {
        if now % ELECTION_TICKS == 0 {
            let mut all = self.0.lock();
            all.retain(|_, &mut added| now - added < CLIENT_IDLE_TICKS);
        }
    }
}

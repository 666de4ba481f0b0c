//! The leases that rely on the last process of this host.

use std::time::{Duration, Instant};

use almadia::{Body, Message};

use crate::settings::Settings;
use crate::storage::{Storage, Written};

/// After a start, a Raft node waits for its own election timeout before it votes. If the last
/// process has promised a longer time, the host takes part in no election until that time has
/// passed.
pub(crate) struct InheritedLease {
    until: Option<Instant>,
}

impl InheritedLease {
    /// Compares the lease time that the last process has stored with the configured one. Only a
    /// longer stored time blocks elections, counted from `now`.
    pub(crate) fn new(settings: &Settings, storage: &Storage, now: Instant) -> Self {
        let longer = storage
            .metadata
            .lease_millis
            .filter(|&it| Some(it) > settings.lease_millis());
        let until = longer.map(|millis| now + Duration::from_millis(millis));
        Self { until }
    }

    /// Returns whether a message has to be dropped, because it belongs to an election while a lease
    /// from before the restart may still last.
    pub(crate) const fn forbids(&self, message: &Message) -> bool {
        self.until.is_some()
            && matches!(
                message.body,
                Body::PreVote(_)
                    | Body::PreVoteResponse(_)
                    | Body::RequestVote(_)
                    | Body::RequestVoteResponse(_)
            )
    }

    /// Allows elections again when the old lease has expired, and only then persists the shorter
    /// lease time of this process.
    pub(crate) fn tick(&mut self, settings: &Settings, storage: &mut Storage, now: Instant) {
        if self.until.take_if(|until| *until <= now).is_some() {
            storage.metadata.lease_millis = settings.lease_millis();
            storage.store_metadata(Written::Nothing);
        }
    }
}

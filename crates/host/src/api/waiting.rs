//! The calls that wait for a condition.

use std::pin::pin;
use std::time::Duration;

use super::replicated::Replicated;
use super::timeout::within;
use crate::error::ReadError;
use crate::machine::{Machine, Replica};
use crate::status::{State, Status};

impl<M: Machine> Replicated<M> {
    /// Returns a handle whose calls end with an error after this time. This needs no particular
    /// runtime.
    ///
    /// The limit applies to each write, call, read, verification, check and wait, except for
    /// [`stopped`](Self::stopped). It does not apply to changes of the members and of the groups.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        let mut handle = self.clone();
        handle.timeout = Some(timeout);
        handle
    }

    /// Returns a handle for callers that have a timer of their own, and give up after this time. It
    /// starts no timer.
    ///
    /// Under overload, the host does not send a waiting write whose result would come too late.
    /// With [`with_timeout`](Self::with_timeout), such a write ends at its timeout. With this
    /// handle, it returns [`Busy`](crate::WriteError::Busy) earlier, so its caller learns that it
    /// was not applied. If the group has no leader, a waiting write returns `TimedOut` after this
    /// time.
    #[must_use]
    pub fn with_load_shedding(&self, timeout: Duration) -> Self {
        let mut handle = self.clone();
        handle.writes.shedding = Some(timeout);
        handle
    }

    /// Runs a call within the timeout of this handle.
    ///
    /// The call is pinned by the caller, because a future that is moved into another one takes its
    /// memory twice.
    pub(super) fn within_timeout<T, E: Copy + Unpin, F: Future<Output = Result<T, E>> + Unpin>(
        &self,
        call: F,
        late: E,
    ) -> impl Future<Output = Result<T, E>> + Unpin + use<M, T, E, F> {
        within(self.timeout, call, late)
    }

    /// Waits until `condition` returns a value for the state, and returns this value. Use this for
    /// long polling.
    ///
    /// The first state is that of a [`read`](Self::read). The call then tests the state of this
    /// host again after each batch of commands, so it can miss a state that lasts only for a
    /// moment.
    ///
    /// # Errors
    ///
    /// The same errors as [`read`](Self::read).
    pub async fn wait_until<R>(
        &self,
        mut condition: impl FnMut(&M) -> Option<R>,
    ) -> Result<R, ReadError> {
        let needs_read = true;
        let wait = self.wait_for_replica(needs_read, |it| condition(it.machine()));
        wait.await
    }

    /// Like [`wait_until`](Self::wait_until), with the data beside the state machine. Without
    /// `needs_read`, the first state can be stale.
    pub(super) async fn wait_for_replica<R>(
        &self,
        needs_read: bool,
        mut condition: impl FnMut(&Replica<M>) -> Option<R>,
    ) -> Result<R, ReadError> {
        let wait = async {
            if needs_read {
                let needs_majority = false;
                self.await_read_index(needs_majority).await?;
            }
            loop {
                // The subscription comes before the read, so that no change between the two is
                // missed.
                let changed = self.replica.changed.notified();
                let found = self.replica.read_whole(&mut condition).await;
                if let Some(found) = found.ok_or_else(|| self.unreadable())? {
                    return Ok(found);
                }
                if self.status_is(|it| it.state.has_ended() || matches!(it.state, State::Paused(_)))
                {
                    return Err(self.unreadable());
                }
                changed.await;
            }
        };
        self.within_timeout(pin!(wait), ReadError::TIMED_OUT).await
    }

    /// Waits until `condition` is true for the [status](Self::status), and returns this status. For
    /// example, wait for a change of the leader. The call tests the status 20 times in each
    /// election timeout.
    ///
    /// # Errors
    ///
    /// If the group ends on this host first.
    pub async fn wait_for_status(
        &self,
        condition: impl FnMut(&Status) -> bool,
    ) -> Result<Status, ReadError> {
        self.within_timeout(pin!(self.follow_status(condition)), ReadError::TIMED_OUT)
            .await
    }

    /// Checks the status at each tick, and returns the first one that meets `condition`. Fails if
    /// the group ends first.
    async fn follow_status(
        &self,
        mut condition: impl FnMut(&Status) -> bool,
    ) -> Result<Status, ReadError> {
        loop {
            let ticked = self.host.published.ticked.notified();
            let status = self.status();
            if condition(&status) {
                return Ok(status);
            }
            if status.state.has_ended() {
                return Err(ReadError::STOPPED);
            }
            ticked.await;
        }
    }

    /// Waits until this host takes part in the group, and has applied everything that was committed
    /// before the call. For a load balancer, use [`Admin::can_serve`](crate::Admin::can_serve).
    ///
    /// # Errors
    ///
    /// The same errors as [`read`](Self::read).
    pub async fn ready(&self) -> Result<(), ReadError> {
        let wait = async {
            self.follow_status(|it| !matches!(it.state, State::Waiting(_)))
                .await?;
            let needs_majority = false;
            self.await_read_index(needs_majority).await
        };
        self.within_timeout(pin!(wait), ReadError::TIMED_OUT).await
    }

    /// Waits until the group has ended on this host, and returns the reason. A
    /// [paused](State::Paused) replica has not ended, because it still votes.
    pub async fn stopped(&self) -> State {
        let ended = self.follow_status(|it| it.state.has_ended()).await;
        ended.map_or(State::Closed, |it| it.state)
    }
}

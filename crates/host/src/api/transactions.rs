//! The caller's part of a transaction. `placement/transactions.rs` has the leader's part.

use std::time::Instant;

use bytes::Bytes;

use super::placed::Placed;
use super::timeout::within;
use crate::error::{CallError, WriteError};
use crate::machine::{Guard, Machine};
use crate::placement::transactional::{Transactional, decode_response, encode_request};

impl<M: Machine + Transactional> Placed<M> {
    /// Runs a transaction on the leader, and returns its response when its command is applied. This
    /// works on any host.
    ///
    /// Transactions are linearizable. Those with different [keys](Transactional::keys) share their
    /// round trips and fsyncs. A transaction takes effect at most once, even if hosts fail, or the
    /// group moves or splits. If you drop the future, the transaction can still take effect, and
    /// the leader keeps its latches until then.
    ///
    /// Each transaction writes a log entry, even without a command. Use [`query`](Self::query) for
    /// pure reads. Under overload, only a handle [with a timeout](Self::with_timeout) lets the host
    /// drop the requests that would end too late.
    ///
    /// A request can have 16 MiB, including 8 bytes for each key. A leader queues 64 MiB of
    /// requests for a group, and further ones wait on the hosts of their callers.
    ///
    /// # Errors
    ///
    /// [`CallError::Evaluation`] if `evaluate` fails or panics, [`WriteError::NeedsUpgrade`] before
    /// the cluster has ended its upgrade, and the errors of [`write`](Self::write).
    /// [`CallError::may_be_applied`] returns whether the transaction may have had an effect.
    ///
    /// A second call is a new request, so both can take effect. To retry safely, latch and store an
    /// idempotency key of your own. Let it sort with its data, so that no split separates them.
    #[doc(alias = "transaction")]
    pub async fn execute(&self, request: M::Request) -> Result<M::Response, CallError> {
        let encoded = encode_request::<M>(&request).map_err(CallError::Command)?;
        drop(request);
        let limit = self.client.timeout.map(|it| (Instant::now(), it));
        let mut has_synced = false;
        loop {
            let timeout = limit.map(|(start, total)| total.saturating_sub(start.elapsed()));
            // `Latches` marks the write as a transaction: the leader locks its keys, evaluates it,
            // and fences the resulting command.
            match self
                .write_within::<Bytes>(timeout, encoded.clone(), Some(Guard::Latches))
                .await
            {
                // The log has refused this id for good, so another id cannot cause a second effect.
                Err(WriteError::Fenced) => {}
                // This host may not have applied the end of the upgrade yet.
                Err(WriteError::NeedsUpgrade) if !has_synced => {
                    let refusal = WriteError::NeedsUpgrade;
                    let read = async { self.client.sync_first_group().await.or(Err(refusal)) };
                    within(timeout, Box::pin(read), refusal).await?;
                    has_synced = true;
                }
                result => return decode_response::<M>(&result?),
            }
        }
    }
}

//! Passes the work to other nodes when the disk of this one hangs, and when it shuts down.

use std::time::Duration;

use almadia::RoleKind;
use anyhow::{Context, Result, ensure};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::requests::answer;
use super::{Input, Node, TICK};
use crate::rpc::Outcome::{Retry, Unknown};
use crate::rpc::Reply;

/// After this time without a finished write, a node refuses requests and gives up its office.
const STALL_TIME: Duration = Duration::from_secs(2);
/// A shutdown waits this long for a new leader and for the replies to accepted requests.
const SHUTDOWN_TIME: Duration = Duration::from_secs(3);
const SHUTS_DOWN: &str = "the node shuts down";

impl Node {
    /// Returns the reason why this node takes no new requests, if there is one.
    pub(super) fn refusal(&self) -> Option<&'static str> {
        let is_stalled = self.disk_wait >= STALL_TIME;
        let reason = self.shutdown_wait.map(|_| SHUTS_DOWN);
        reason.or(is_stalled.then_some("the disk does not respond"))
    }

    /// Counts one tick of the waits for the disk and for a shutdown.
    pub(super) fn watch(&mut self) -> Result<()> {
        self.shutdown_wait = self.shutdown_wait.map(|it| it + TICK);
        if self.unwritten > 0 {
            self.disk_wait += TICK;
        }
        if self.disk_wait == STALL_TIME {
            eprintln!("no write has ended for {STALL_TIME:?}; refusing requests");
        }
        let has_patience = self.disk_wait < self.limits.write_timeout;
        ensure!(has_patience, "the disk does not respond");
        if self.refusal().is_some() {
            self.hand_over();
        }
        Ok(())
    }

    /// Asks the voter with the longest log to lead. Only a leader knows the logs.
    fn hand_over(&mut self) {
        let voters = self.raft.membership().voters().into_iter();
        let peers = voters.filter(|&it| it != self.raft.id());
        let rank = |peer| {
            let progress = self.raft.progress(peer)?;
            Some((progress.match_index(), progress.recently_active(), peer))
        };
        if let Some((.., successor)) = peers.filter_map(rank).max() {
            // After an error, the next tick tries again.
            self.raft.transfer_leader(successor).unwrap_or_default();
        }
    }

    /// Returns whether a shutdown has nothing left to wait for.
    pub(super) fn has_ended(&self) -> bool {
        self.shutdown_wait.is_some_and(|waited| {
            let is_needed = self.raft.membership().voters().len() > 1
                && (self.raft.role() == RoleKind::Leader || self.raft.leader().is_none());
            waited >= SHUTDOWN_TIME || self.replies.is_empty() && !is_needed
        })
    }

    /// Answers all callers that are left, and waits until the queued writes are stored.
    pub(super) async fn close(mut self, mut queue: mpsc::Receiver<Input>) -> Result<()> {
        let (proposals, reads) = self.replies.close();
        proposals.for_each(|caller| answer(caller, Reply::failed(Unknown, SHUTS_DOWN)));
        reads.for_each(|(_, caller)| answer(caller, Reply::failed(Retry, SHUTS_DOWN)));
        queue.close();
        while let Some(input) = queue.recv().await {
            if let Input::Request(_, caller) = input {
                answer(caller, Reply::failed(Retry, SHUTS_DOWN));
            }
        }
        drop((self.raft, self.writes));
        let limit = self.limits.write_timeout;
        while let Some(result) = timeout(limit, self.written.recv())
            .await
            .context("the disk does not respond")?
        {
            result?;
        }
        Ok(())
    }
}

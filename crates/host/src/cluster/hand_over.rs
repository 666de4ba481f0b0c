//! The callers that wait until other hosts lead the groups of this one.

use std::mem;

use tokio::sync::oneshot::Sender;

use crate::clock::Tick;
use crate::group::{Groups, GroupsView};
use crate::jobs::reply;
use crate::membership::Liveness;
use crate::tuning::HAND_OVER_TICKS;

#[derive(Default)]
pub(crate) struct HandOver {
    /// Each caller, with the tick at which it began to wait. `None` stops the host afterwards.
    callers: Vec<(Option<Sender<()>>, Tick)>,
}

impl HandOver {
    /// Starts to transfer the leadership of all groups to other hosts. Without a caller, the host
    /// stops afterwards.
    pub(crate) fn begin(&mut self, caller: Option<Sender<()>>, groups: &mut Groups) {
        groups.leave();
        self.callers.push((caller, groups.now()));
    }

    /// Answers the callers that need not wait any longer. Returns whether the host has to stop now.
    pub(crate) fn tick(&mut self, groups: &GroupsView, hosts: &Liveness) -> bool {
        // A group has handed over when this host can stop without an election. A caller waits for
        // that at most `HAND_OVER_TICKS`.
        let is_done = self.callers.is_empty() || groups.all().all(|it| it.has_handed_over(hosts));
        let mut stops = false;
        for (caller, since) in mem::take(&mut self.callers) {
            match caller {
                _ if !is_done && groups.now() - since <= HAND_OVER_TICKS => {
                    self.callers.push((caller, since))
                }
                Some(caller) => reply(caller, ()),
                None => stops = true,
            }
        }
        stops
    }
}

//! How often a leader repeats the writes that a sick follower does not take.
//!
//! A follower without space drops entries, but answers heartbeats. The Raft node would read and send them again after each answer. So it
//! gets only the first of these writes, after growing pauses. The repetitions never end, because the news of its recovery can be lost.

use std::collections::BTreeMap;

use almadia::{Body, EntriesRequest, LogIndex, Message, NodeId, Purpose};

use crate::group::raft::write_size;
use crate::group::running::RunningGroup;
use crate::log::GroupId;
use crate::membership::{CATALOG, Liveness};
use crate::tuning::{ELECTION_TICKS, FUTILE_REPEAT_TICKS, REPEAT_TICKS};

/// The attempts to send the entries from the index `first` on.
struct Repeat {
    first: LogIndex,
    /// The ticks of the first and of the last attempt.
    since: u64,
    last: u64,
}

#[derive(Default)]
pub(super) struct Repeats {
    now: u64,
    all: BTreeMap<(GroupId, NodeId), Repeat>,
}

impl Repeats {
    pub(super) fn tick(&mut self, now: u64) {
        self.now = now;
        self.all
            .retain(|_, it| now - it.last < 2 * FUTILE_REPEAT_TICKS);
    }

    fn is_paused(
        &self,
        group: &RunningGroup,
        to: NodeId,
        first: LogIndex,
        hosts: &Liveness,
    ) -> bool {
        let repeat = self.all.get(&(group.id(), to));
        repeat.is_some_and(|it| {
            let is_futile =
                hosts.is_full(to) && !group.raft.is_disk_full() && group.id() != CATALOG;
            let longest = if is_futile {
                FUTILE_REPEAT_TICKS
            } else {
                REPEAT_TICKS
            };
            let pause = (it.last - it.since)
                .saturating_sub(ELECTION_TICKS)
                .min(longest);
            it.first == first && !group.raft.can_lead(to) && self.now - it.last < pause
        })
    }

    /// Returns whether these entries would not be sent now, and so need not be read.
    pub(super) fn skips(
        &self,
        group: &RunningGroup,
        request: &EntriesRequest,
        hosts: &Liveness,
    ) -> bool {
        matches!(request.purpose, Purpose::Send(to) if self.is_paused(group, to, request.first, hosts))
    }

    /// Returns whether to send a message, and shortens a repetition.
    pub(super) fn admit(
        &mut self,
        group: &RunningGroup,
        message: &mut Message,
        hosts: &Liveness,
    ) -> bool {
        let (to, now) = (message.to, self.now);
        let (Body::AppendEntries(append), false) = (&mut message.body, group.raft.can_lead(to))
        else {
            return true;
        };
        let Some(write) = append.entries.iter().position(|it| write_size(it) > 0) else {
            return true;
        };
        let (key, first) = ((group.id(), to), append.prev_log.index.next());
        if self.is_paused(group, to, first, hosts) {
            return false;
        }
        let earlier = self.all.get(&key).filter(|it| it.first == first);
        let since = earlier.map_or(now, |it| it.since);
        self.all.insert(
            key,
            Repeat {
                first,
                since,
                last: now,
            },
        );
        if now - since > ELECTION_TICKS {
            append.entries = append.entries.slice(0, write + 1);
        }
        true
    }
}

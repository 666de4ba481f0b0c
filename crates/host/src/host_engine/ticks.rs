//! The order in which the parts get a tick.

use std::time::Instant;

use super::Engine;
use crate::clock::Tick;
use crate::cluster::Bootstrap;
use crate::event_log::LogLine;
use crate::group::{HostHealth, RunningGroup};
use crate::log::GroupId;
use crate::membership::{CATALOG, FIRST_GROUP};
use crate::status::State;
use crate::tuning::{DETAILS_TICKS, LOGGED_PAUSE};

impl Engine {
    /// Sets the time of the engine to `now`, and runs the ticks that are due.
    ///
    /// Call this before each event: the lease of another host begins when that host sends a
    /// message, so the clock must be current when the message is processed. Also call it before
    /// each round, so that reads use only a lease that is still valid.
    pub(super) fn advance_time(&mut self, now: Instant) {
        if self.is_stopped {
            return;
        }
        self.groups.set_instant(now);
        self.transport.instant = Some(now);
        if now > self.clock.next {
            self.note_pause(now);
        }
        let ticks = self.clock.ticks(now);
        let transport_tick = match &mut self.transport_clock {
            Some(clock) => (clock.ticks(now) > 0).then_some(clock.tick),
            None => (ticks > 0).then_some(self.clock.tick),
        };
        if let Some(elapsed) = transport_tick {
            if self.life_cycle.failure().is_some() {
                self.transport.give_way();
            }
            self.transport.tick(elapsed, &|id| self.groups.contains(id));
            self.handle_transport_events();
            self.follow_up();
            self.needs_round = true;
        }
        if ticks > 0 {
            self.needs_round = true;
            self.note_suspension(now);
            self.tick(ticks);
            // Callers that wait for a status check it again at each tick.
            self.reporter.published.ticked.notify_waiters();
        }
    }

    /// Logs a warning if the tick comes very late. Without this message, a frozen machine would
    /// look like a broken network. Also counts the pause in a metric. The first tick after the
    /// start is exempt.
    fn note_pause(&self, now: Instant) {
        let late = now - self.clock.next;
        if late >= LOGGED_PAUSE && self.groups.now() > Tick::START {
            metrics::counter!("almadia_pauses").increment(1);
            let line = LogLine::warn("this host has paused")
                .because("its process was suspended, or has lacked processor time or memory");
            self.settings
                .event_log
                .record_with(line, &format_args!("for {late:.1?}"));
        }
    }

    /// Like `note_pause`, for a pause that the monotonic clock does not show. A step of the wall
    /// clock looks the same.
    fn note_suspension(&mut self, now: Instant) {
        let unix_millis = (self.settings.clock.0)(now);
        let gap = self.suspend_detector.gap(now, unix_millis);
        if gap >= LOGGED_PAUSE {
            metrics::counter!("almadia_pauses").increment(1);
            let line = LogLine::warn("this host has paused, or its clock was set ahead").because(
                "the clock has jumped, as after a suspension or a migration of the machine",
            );
            self.settings
                .event_log
                .record_with(line, &format_args!("by {gap:.1?}"));
        }
    }

    /// Runs the periodic work of all parts, and publishes the status. `ticks` is the number of
    /// ticks that have elapsed.
    fn tick(&mut self, ticks: u32) {
        // The storage probes its log only while other hosts rely on it.
        let takes_part = |it: &RunningGroup| it.takes_part(it.replica());
        self.storage.tick(self.groups.all().any(takes_part));
        // These groups have read or written parts of a snapshot, so they do not count as hanging.
        for id in self.storage.snapshots.progress.take() {
            self.life_cycle.note_progress(id, &mut self.groups);
        }
        self.tick_groups(ticks);
        let now = self.groups.now();
        self.life_cycle.tick(now, &self.storage, &self.transport);
        self.follow_up();
        self.tick_health_checks();
        self.tick_placement();
        self.tick_flow();
        self.tick_members();
        self.end_upgrade();
        self.with_agent(|agent, host, _| agent.tick(host));
        let (groups, storage, transport) =
            (&mut self.groups, &mut self.storage, &mut self.transport);
        self.compaction.tick(groups, storage, transport);
        self.scrubber.tick(groups, storage);
        self.inherited_lease
            .tick(&self.settings, storage, groups.instant);
        // The neighbors send the keepalives, which mark this host as ineligible to lead if its
        // catalog has failed.
        let stage = (self.bootstrap.is_some(), self.life_cycle.has_placement());
        self.neighbors.lacks_catalog = self.placement.catalog.has_failed(groups);
        self.neighbors.tick(stage, groups, storage, transport);
        self.bootstrap.iter_mut().for_each(Bootstrap::tick);
        self.advance_bootstrap();
        if let Some(early_calls) = &mut self.early_calls {
            early_calls.retain(|it| !it.is_abandoned());
        }
        self.follow_up();
        let is_ready_to_stop = self.hand_over.tick(&self.groups, &self.neighbors.hosts);
        if is_ready_to_stop {
            return self.stop();
        }
        self.publish_hosts();
        if now % DETAILS_TICKS == 1 {
            self.publish_host();
        }
        // These metrics visit all groups, so their interval grows with the number of groups.
        if now == Tick::after_start(1) || self.groups.is_time_for_all(DETAILS_TICKS) {
            self.groups.record_leaders();
        }
    }

    /// Decides whether this host is healthy enough to lead, and ticks the groups that are due. Then
    /// reacts to hosts that have fallen silent or come back.
    fn tick_groups(&mut self, ticks: u32) {
        self.neighbors.hosts.tick();
        self.review_probations();
        let first = self.groups.get(FIRST_GROUP);
        if first.is_some_and(|it| it.is_removed()) {
            // A removed host gets no keepalives, but must still pass its groups to the others.
            self.neighbors.hosts.forget_conditions();
        }
        // Without the first group and the catalog, this host learns of no changes of the members.
        // As a leader, it could not carry them out.
        let catalog = &self.placement.catalog;
        let knows_members = first.is_some_and(|it| !it.is_removed() && it.makes_progress())
            && !catalog.has_failed(&self.groups);
        let is_troubled =
            !knows_members || self.storage.is_disk_full() || self.storage.is_hanging();
        let health = if self.storage.is_blocked() {
            HostHealth::Blocked
        } else if is_troubled {
            HostHealth::Troubled
        } else {
            HostHealth::Good
        };
        let has_placement = catalog.is_enabled();
        for id in self.groups.begin_tick(health, has_placement) {
            self.tick_group(id, ticks, knows_members);
        }
        // `suspect` advances the clocks of all groups, so they must have had their tick.
        for host in self.neighbors.changes(self.groups.watched_hosts()) {
            self.suspect(host);
        }
    }

    /// Ticks one group, and starts the snapshot or the sleep that it asks for. `knows_members` is
    /// false if this host no longer learns of membership changes, and so must not lead.
    fn tick_group(&mut self, id: GroupId, ticks: u32, knows_members: bool) {
        let (groups, storage) = (&mut self.groups, &mut self.storage);
        let (transport, compaction) = (&mut self.transport, &mut self.compaction);
        // A group notices a full disk by itself, and a hanging one if it writes. Only the catalog
        // goes on writing to a full one.
        let is_blocked = storage.is_blocked() || id == CATALOG && storage.is_disk_full();
        let may_lead = knows_members && !is_blocked && !compaction.is_hanging(id, groups.now());
        let hosts = &self.neighbors.hosts;
        let Some(ticked) = groups.tick(id, (ticks, may_lead), hosts, storage, transport) else {
            return;
        };
        if let Some((purpose, group)) = ticked.unsaved.and_then(|it| Some((it, groups.get(id)?))) {
            compaction.request_save(group, purpose);
        }
        // The leader of an idle group has fallen asleep. Its last messages must precede the
        // announcement.
        if let Some(sleep_point) = ticked.sleep_point {
            self.process_group(id);
            self.groups
                .announce_sleep(id, sleep_point, &mut self.transport);
        }
        let has_urgent_output = self.groups.end_tick(id, &ticked, &self.neighbors.hosts);
        if has_urgent_output {
            self.process_group(id);
        }
    }

    /// Advances the pending changes of the members.
    ///
    /// Also compares the name in the settings of this host with the name that the cluster has
    /// recorded for it. If they differ and a rename is not allowed, this stops all groups of the
    /// host with an error.
    fn tick_members(&mut self) {
        self.review_member_calls(true);
        let name = self.settings.name.as_ref();
        let groups = &mut self.groups;
        if let Some(error) = self.members.check_name(name, groups, &self.transport) {
            self.life_cycle.fail_all(&State::Failed(error), groups);
        }
        self.members.store_name(groups, &mut self.storage);
    }
}

//! The promises about snapshots that are written in many steps.

use super::FOREVER;
use crate::service::network::SECOND;
use crate::service::world::{FIRST, SMALL_LOG_BYTES, World};

impl<const DISK: bool> World<'_, DISK> {
    /// Makes each snapshot take about this number of steps. A step takes 10 ms on average.
    fn use_steps(&mut self, steps: u64) {
        self.climate.limits.step_bytes = 256;
        self.climate.snapshot_padding = steps * 256;
    }

    fn is_writing_snapshot(&self) -> bool {
        let names = self.machines[0].disk.names().expect("reads do not fail");
        let mut extensions = names.iter().filter_map(|it| it.extension());
        extensions.any(|it| it == "incomplete")
    }

    /// Writes until the log is above its limit, so that the group writes a snapshot.
    fn cause_snapshot(&mut self, group: u64) {
        let limit = self.now + 20 * SECOND;
        while !self.is_writing_snapshot() {
            assert!(self.now < limit, "no snapshot is written");
            self.write(0, group, SMALL_LOG_BYTES / 64);
            self.pass(SECOND / 20);
        }
    }

    fn keep_writing(&mut self) {
        for _ in 0..10 {
            self.write(0, FIRST, 0);
            self.pass(SECOND / 20);
        }
    }

    fn has_kept_files(&self) -> bool {
        self.machines[0]
            .running
            .as_ref()
            .is_some_and(|it| it.has_kept_files)
    }

    pub(super) fn a_large_snapshot_leaves_the_disk_to_writers(&mut self) {
        self.use_steps(800);
        self.calm();
        if DISK {
            // Such a state machine writes snapshots only for other hosts.
            return;
        }
        self.cause_snapshot(FIRST);
        self.keep_writing();
        assert!(
            self.totals.snapshot_pauses > 0,
            "a large snapshot makes no pauses"
        );
        self.pass(SECOND / 2);
        let pauses = self.totals.snapshot_pauses;
        self.wait_until("a large snapshot does not end", 30 * SECOND, |world| {
            assert!(
                !world.has_kept_files(),
                "the log does not wait for a large snapshot"
            );
            assert_eq!(
                world.status(0, FIRST).problems,
                [],
                "a large snapshot counts as hanging"
            );
            !world.is_writing_snapshot()
        });
        assert_eq!(
            self.totals.snapshot_pauses, pauses,
            "a snapshot pauses without writers"
        );
    }

    /// The entries that a new host has needed stay in kept files until the next snapshot is complete.
    pub(super) fn held_entries_stop_no_writer(&mut self) {
        if DISK {
            return;
        }
        self.network.slow_until[1] = (20 << 10, FOREVER);
        self.begin_change(Some(1), None);
        self.wait_until("no transfer is reported", 30 * SECOND, |it| {
            !it.status(0, FIRST).transfers.is_empty()
        });
        self.fill_log(0, FIRST);
        self.network.slow_until[1].1 = 0;
        self.wait_until("the held entries stay", 90 * SECOND, |it| {
            it.is_writing_snapshot()
        });
        self.pass(3 * SECOND);
        assert!(self.has_kept_files() && self.is_writing_snapshot());
        let before = self.status(0, FIRST).last_entry;
        self.write(0, FIRST, 0);
        self.wait_until("held entries stop the writers", SECOND, |it| {
            it.status(0, FIRST).last_entry > before
        });
    }

    pub(super) fn a_large_snapshot_stops_no_other_group(&mut self) {
        self.use_steps(0);
        self.calm();
        // The first group keeps its small snapshots.
        self.use_steps(1500);
        self.create_group();
        self.groups.values_mut().for_each(|it| it.founders = None);
        self.calm();
        let group = self.group_ids()[1];
        if DISK {
            return;
        }
        self.cause_snapshot(group);
        (0..32).for_each(|_| self.write(0, FIRST, SMALL_LOG_BYTES / 32));
        self.wait_until(
            "other groups wait for a large snapshot",
            8 * SECOND,
            |world| !world.is_calling("write"),
        );
        // The kept entries leave the group no room for its own writes. The small snapshot of the first group can pause, but ends soon.
        let has_no_pause = (0..3).any(|_| {
            let pauses = self.totals.snapshot_pauses;
            self.keep_writing();
            self.totals.snapshot_pauses == pauses
        });
        assert!(has_no_pause, "a snapshot pauses although the log needs it");
        self.close_for_long(0, group);
    }

    pub(super) fn a_large_snapshot_delays_no_shutdown(&mut self) {
        self.use_steps(300);
        self.calm();
        if !DISK {
            self.cause_snapshot(FIRST);
            self.shut_down(0, FOREVER);
            self.wait_until("a host does not stop", SECOND, |it| {
                it.machines[0].running.is_none()
            });
            assert!(!self.is_writing_snapshot(), "an incomplete snapshot stays");
        }
    }
}

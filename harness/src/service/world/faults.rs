//! The faults that end by themselves, and that destroy no durable data.

use std::sync::atomic::Ordering::Relaxed;

use almadia_host::host_engine::{Features, Limits};

use super::clients::Outcome;
use super::{FIRST, World, name};
use crate::service::network::{SECOND, Time};
use crate::storage::Place;

impl<const DISK: bool> World<'_, DISK> {
    /// Lets the hosts begin without the features of this release. Each of them is upgraded at one of its later starts.
    pub(super) fn begin_with_older_release(&mut self) {
        self.climate.is_upgraded = false;
        // Without confirmations, a dead connection keeps its place for ten minutes.
        self.climate.limits.accepted = Limits::default().accepted;
        for machine in &mut self.machines {
            machine.features = Features::NONE;
        }
    }

    /// Returns the machine that leads the first group, if there is one.
    pub(super) fn leader(&self) -> Option<usize> {
        let statuses =
            (0..self.machines.len()).filter_map(|at| Some((at, self.handle(at, FIRST)?.status())));
        statuses
            .filter(|it| it.1.is_leader)
            .max_by_key(|it| it.1.term)
            .map(|it| it.0)
    }

    pub(super) fn break_something(&mut self) {
        let used: Vec<usize> = (0..self.machines.len())
            .filter(|&at| self.machines[at].starts_at.is_some())
            .collect();
        let at = used[self.dice.position(used.len())];
        let at = if self.dice.chance(300) {
            self.leader().unwrap_or(at)
        } else {
            at
        };
        let longest = if self.dice.chance(250) {
            8 * SECOND
        } else {
            3 * SECOND
        };
        let until = self.now + self.dice.below(longest);
        // An old copy could be restarted until it looks new.
        let may_restart = !self.machines[at].is_old_copy;
        let fault = match self.dice.below(21) {
            0 | 1 if may_restart => return self.crash(at),
            2 if may_restart => self.take_down(at, until + 3 * SECOND),
            3 => self.leave_together(at, until),
            4 if may_restart => self.restart_differently(at),
            5 if self.climate.is_cramped => {
                self.machines[at].expired_until = until;
                self.totals.expired_certificates += 1;
                self.break_network(at, until);
                "has an expired certificate, and a bad network"
            }
            12 | 13 if self.climate.is_cramped => {
                self.machines[at].breakdown.apply_panic.store(true, Relaxed);
                self.machines[at].broken_until = until;
                self.totals.panics += 1;
                "has a state machine that panics"
            }
            5..12 => self.break_network(at, until),
            _ => self.break_machine(at, until),
        };
        self.note(format_args!(
            "{} {fault}, until {:.3} s",
            name(at),
            until as f64 / SECOND as f64
        ));
    }

    fn take_down(&mut self, at: usize, until: Time) -> &'static str {
        self.crash(at);
        self.machines[at].starts_at = self.machines[at].starts_at.map(|_| until);
        self.totals.outages += 1;
        "stays down for 3 s more"
    }

    fn leave_together(&mut self, at: usize, until: Time) -> &'static str {
        let other = self.dice.position(self.machines.len());
        let count = [at, other]
            .into_iter()
            .filter(|&it| self.shut_down(it, until))
            .count();
        self.totals.departures += u64::from(count > 1);
        "shuts down, perhaps with another host"
    }

    /// Calls `shutdown` on a machine, whose host then starts again at the time `until`. Returns false if this is not possible.
    pub(super) fn shut_down(&mut self, at: usize, until: Time) -> bool {
        let machine = &mut self.machines[at];
        let Some(running) = machine
            .running
            .as_mut()
            .filter(|it| !it.is_leaving && !machine.is_old_copy)
        else {
            return false;
        };
        running.is_leaving = true;
        machine.starts_at = machine.starts_at.map(|_| until);
        let handle = running.first.clone();
        self.call(at, ("shutdown", FIRST), async move {
            handle.shutdown().await;
            Outcome::Nothing
        });
        true
    }

    fn restart_differently(&mut self, at: usize) -> &'static str {
        self.crash(at);
        if !self.climate.has_names {
            return "restarts";
        }
        let other = self.dice.position(self.machines.len());
        if other != at && !self.machines[other].is_old_copy && self.dice.chance(500) {
            self.crash(other);
            (self.machines[at].socket, self.machines[other].socket) =
                (self.machines[other].socket, self.machines[at].socket);
            self.totals.swaps += 1;
            return "swaps its address with another host";
        }
        let socket = &mut self.machines[at].socket;
        socket.set_port(socket.port() + 1);
        self.totals.moves += 1;
        "moves to another address"
    }

    fn break_network(&mut self, at: usize, until: Time) -> &'static str {
        let (other, kind) = (self.dice.position(self.machines.len()), self.dice.below(9));
        let mut directions = self.network.directions_to(at);
        if self.dice.chance(500) {
            directions.retain(|_| self.dice.chance(300));
        }
        let (network, totals, count) =
            (&mut self.network, &mut self.totals, directions.len() as u64);
        match kind {
            0 | 1 => {
                let is_inside = |it| it == at || it == other && kind == 1;
                for (from, to) in (0..self.machines.len() * self.machines.len())
                    .map(|it| (it / self.machines.len(), it % self.machines.len()))
                {
                    if is_inside(from) != is_inside(to) {
                        network.cut_until[from][to] = until;
                    }
                }
                totals.partitions += 1;
                "is cut off"
            }
            2 => {
                network.cut_until[at][other] = until;
                if self.dice.chance(500) {
                    network.cut_until[other][at] = until;
                }
                totals.partial_partitions += 1;
                "does not reach one other host"
            }
            3 => {
                directions
                    .into_iter()
                    .for_each(|it| network.stall(it, until));
                totals.stalls += count;
                "has stalled connections"
            }
            4 => {
                directions
                    .into_iter()
                    .for_each(|(stream, _)| network.reset(stream));
                totals.resets += count;
                "has its connections reset"
            }
            5 | 6 => {
                for (stream, side) in directions {
                    network.stall((stream, side), Time::MAX);
                    network.stall((stream, 1 - side), if kind == 6 { Time::MAX } else { 0 });
                }
                totals.dead_connections += count;
                "has connections that are dead for good"
            }
            7 => {
                network.slow_until[at] = (8 << 10 << self.dice.below(4), until);
                totals.slow_links += 1;
                "has slow links"
            }
            _ => {
                self.dns_fault = (until, self.dice.chance(500));
                totals.dns_faults += u64::from(self.climate.has_names);
                "and all other hosts have a bad DNS"
            }
        }
    }

    fn break_machine(&mut self, at: usize, until: Time) -> &'static str {
        let count = self.machines.len();
        let (machine, totals) = (&mut self.machines[at], &mut self.totals);
        match self.dice.below(9) {
            8 => {
                machine.breakdown.reads.store(true, Relaxed);
                machine.broken_until = until;
                totals.unreadable_disks += 1;
                "cannot read its disk"
            }
            0 | 1 => {
                machine.paused_until = until;
                totals.pauses += 1;
                "is paused"
            }
            2 => {
                machine.hangs_until = until;
                totals.hanging_disks += 1;
                "has a hanging disk"
            }
            3 => {
                let last = if self.dice.chance(300) { count } else { at + 1 };
                (at..last).for_each(|it| self.fill_disk(it, until));
                "has a full disk, perhaps with other hosts"
            }
            4 => {
                machine.fails_until = until;
                machine
                    .disk
                    .faults()
                    .inspect(|it| it.fail_writes_after(self.dice.below(10)));
                totals.failing_disks += 1;
                "has a failing disk"
            }
            5 => {
                machine.slow_until = until;
                totals.slow_machines += 1;
                "has slow state machines"
            }
            _ => {
                let all = &machine.breakdown;
                let flags = [
                    &all.snapshot_error,
                    &all.snapshot_panic,
                    &all.disk,
                    &all.disk,
                ];
                flags[self.dice.position(if DISK { 4 } else { 2 })].store(true, Relaxed);
                machine.broken_until = until;
                totals.failing_machines += 1;
                "has failing state machines"
            }
        }
    }

    pub(super) fn fill_disk(&mut self, at: usize, until: Time) {
        let machine = &mut self.machines[at];
        machine.full_until = until;
        machine.disk.set_capacity(Some(machine.disk.used_bytes()));
        self.totals.filled += 1;
    }

    /// Ends the faults of the machines whose time is over.
    pub(super) fn repair(&mut self) {
        for machine in &self.machines {
            if self.now >= machine.full_until {
                machine.disk.set_capacity(None);
            }
            if self.now >= machine.fails_until {
                machine.disk.faults().map(|it| it.end());
            }
            if self.now >= machine.broken_until {
                machine.breakdown.end();
            }
        }
    }

    /// Ends all faults now. Dead connections stay dead, because the hosts have to notice them.
    pub(super) fn end_faults(&mut self) {
        self.note("all faults end");
        (self.is_stormy, self.is_patient) = (false, false);
        let now = self.now;
        for it in &mut self.machines {
            it.hanging_jobs = 0..0;
            let ends = [
                &mut it.paused_until,
                &mut it.hangs_until,
                &mut it.full_until,
                &mut it.fails_until,
            ];
            for end in ends
                .into_iter()
                .chain([
                    &mut it.slow_until,
                    &mut it.broken_until,
                    &mut it.expired_until,
                ])
                .chain(&mut it.starts_at)
            {
                *end = now.min(*end);
            }
        }
        self.network.cut_all(0);
        self.network.end_slowness(now);
        self.dns_fault.0 = 0;
        self.reset_clocks_and_keys();
        self.repair();
    }
}

//! The parts of a run that concern services: typed calls and their keys, clocks, upgrades, and the comparison of replicas.

mod keys;
mod promises;

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

use almadia_host::host_engine::{Agenda, REPEATED, WallClock};
use almadia_host::{OpenError, Problem, ReplicaError, Status, Verification, WriteError};
use bytes::Bytes;

use super::clients::Outcome;
use super::{FIRST, World, name};
use crate::service::history::ADVICE;
use crate::service::network::{MACHINES, MILLISECOND, SECOND, Time};
use crate::service::typed::Program;

/// The true time at the beginning of a run, in milliseconds since 1970.
const BEGINNING: i64 = 1_800_000_000_000;
/// The default of `max_clock_offset`, and the error that the drift of the clocks adds to the estimates of a leader, in milliseconds.
const MAX_OFFSET: u64 = 1000 + 1000;

#[derive(Default)]
pub(super) struct Services {
    /// The milliseconds by which the true time has jumped, and by which each clock is wrong.
    jumps: Arc<AtomicI64>,
    errors: [Arc<AtomicI64>; MACHINES],
    /// Whether each machine has the new program.
    is_new: [bool; MACHINES],
    /// While this machine keeps the old program, the version cannot rise, and the others can go back.
    pinned: Option<usize>,
    /// The last calls with keys: their group, their bytes and their description.
    keyed: Vec<(u64, Bytes, String)>,
    /// Whether keys have little time and memory. A repeated key then comes with a new command, which may be applied.
    forgets_keys: bool,
    /// The machine whose replica the world has made diverge.
    skewed: Option<usize>,
}

impl Services {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            forgets_keys: seed % 7 == 5,
            ..Self::default()
        }
    }
}

impl<'a, const DISK: bool> World<'a, DISK> {
    /// Returns the program that a machine has, if the state machine is a service.
    pub(super) fn program(&self, at: usize) -> Option<&'a dyn Program> {
        let (old, new) = self.service.programs?;
        Some(old.filter(|_| !self.services.is_new[at]).unwrap_or(new))
    }

    /// Returns whether the old program may pause, because the new one has not declared a version.
    pub(super) fn may_pause(&self) -> bool {
        let programs = self.service.programs;
        programs.is_some_and(|(old, new)| old.is_some_and(|it| it.version() == new.version()))
    }

    pub(super) const fn is_pinned(&self) -> bool {
        self.services.pinned.is_some()
    }

    fn true_time(&self) -> u64 {
        (BEGINNING + (self.now / MILLISECOND) as i64 + self.services.jumps.load(Relaxed)) as u64
    }

    /// Returns the clock of a machine. Unlike its monotonic clock, it does not drift.
    pub(super) fn wall_clock(&self, at: usize) -> WallClock {
        let (epoch, speed) = (self.epoch, self.machines[at].clock_speed);
        let offsets = [&self.services.jumps, &self.services.errors[at % MACHINES]].map(Arc::clone);
        WallClock(Arc::new(move |now| {
            let passed = (now - epoch).as_micros() as u64 / speed;
            (BEGINNING + passed as i64 + offsets.iter().map(|it| it.load(Relaxed)).sum::<i64>())
                as u64
        }))
    }

    /// Corrects all clocks, and forgets the keys. In a cluster of one member, or in a new cluster, neither is under control.
    pub(super) fn reset_clocks_and_keys(&mut self) {
        self.services
            .errors
            .iter()
            .for_each(|it| it.store(0, Relaxed));
        self.services.keyed.clear();
    }

    /// Checks that a caller can decode its reply. During an upgrade, the other program may have encoded it for an earlier call with the key.
    pub(super) fn check_reply(&self, number: u64, result: &[u8]) {
        let is_dropped = self.services.forgets_keys && result == [REPEATED];
        let Some((old, new)) = self.service.programs.filter(|_| !is_dropped) else {
            return;
        };
        if let Some(error) = new
            .lacks_reply(result)
            .filter(|_| old.is_none_or(|it| it.lacks_reply(result).is_some()))
        {
            let command = self
                .history
                .lock()
                .texts
                .get(&number)
                .cloned()
                .unwrap_or_default();
            panic!("{command} is {error}");
        }
    }

    /// Causes an event that concerns only services, or the comparison of replicas.
    pub(super) fn disturb_services(&mut self) {
        let (Some(at), group) = (self.any_member(), self.any_group()) else {
            return;
        };
        match self.dice.below(40) {
            0 | 1 => self.verify(at, group),
            _ if self.service.programs.is_none() => {}
            2 => {
                let jump = [SECOND, 30 * SECOND, 600 * SECOND][self.dice.position(3)];
                let jump = self.dice.below(jump);
                self.jump(jump);
            }
            // Only one machine ever has a wrong clock, so every majority of several members contains a correct one.
            3 | 4 if self.members.len() > 2 && self.is_whole() => {
                let error = [-86_400_000, -3000, 0, 3000, 3_600_000][self.dice.position(5)];
                self.note(format_args!("the clock of a is wrong by {error} ms"));
                self.services.errors[0].store(error, Relaxed);
                self.totals.wrong_clocks += 1;
            }
            5..8 if self.service.programs.is_some_and(|it| it.0.is_some())
                && !self.services.is_new.iter().all(|&it| it) =>
            {
                self.shut_down(at, self.now);
            }
            _ => {}
        }
    }

    fn jump(&mut self, time: Time) {
        self.note(format_args!(
            "all clocks jump ahead by {} ms",
            time / MILLISECOND
        ));
        self.services
            .jumps
            .fetch_add((time / MILLISECOND) as i64, Relaxed);
    }

    fn verify(&mut self, at: usize, group: u64) {
        if let Some(handle) = self.handle(at, group).cloned() {
            self.call(at, ("verify", group), async move {
                Outcome::Verified(group, handle.verify().await)
            });
        }
    }

    pub(super) fn verified(&mut self, group: u64, result: Result<Verification, WriteError>) {
        if let Ok(verification) = result {
            assert!(
                verification.different.is_empty() || self.services.skewed.is_some(),
                "group {group}: two hosts have different states: {verification:?}. {ADVICE}{}",
                self.history.lock().last_commands(group, u64::MAX)
            );
            self.totals.verified += u64::from(verification.is_confirmed());
            self.last_verification = Some(verification);
        }
    }

    /// Compares the states through a call, and returns its result.
    fn verify_now(&mut self, at: usize, group: u64) -> Verification {
        self.last_verification = None;
        self.verify(at, group);
        self.wait_until("`verify` does not return", 30 * SECOND, |world| {
            !world.is_calling("verify")
        });
        self.last_verification.take().expect("`verify` has failed")
    }

    /// Chooses the program with which a host starts during an upgrade.
    pub(super) fn choose_program(&mut self, at: usize) {
        let is_new = match self.services.pinned {
            _ if self.now == 0 || self.service.programs.is_none_or(|it| it.0.is_none()) => return,
            Some(pinned) => at != pinned && self.dice.chance(700),
            None => true,
        };
        if std::mem::replace(&mut self.services.is_new[at], is_new) != is_new {
            self.note(format_args!(
                "{} gets the {} program",
                name(at),
                if is_new { "new" } else { "old" }
            ));
            self.totals.programs_changed += 1;
        }
    }

    /// Returns whether an old program may refuse the directory of a machine in this way.
    pub(super) fn may_refuse(&self, at: usize, error: &OpenError) -> bool {
        matches!(error, OpenError::State(ReplicaError::NeedsUpgrade(_)))
            && self.may_pause()
            && !self.services.is_new[at]
    }

    /// Runs both programs side by side, and then upgrades the remaining hosts.
    pub(super) fn upgrade_programs(&mut self) {
        self.services.pinned = self
            .members
            .first()
            .copied()
            .map(|it| it + self.dice.position(self.members.len()));
        self.begin_calmly();
        self.storm(4 * SECOND);
        if !self.may_pause() {
            self.heal();
        }
        self.services.pinned = None;
        for at in 0..MACHINES {
            while !self.services.is_new[at] {
                if self.machines[at].running.is_none() {
                    self.choose_program(at);
                } else if !self.shut_down(at, self.now) && self.dice.chance(300) {
                    self.end_process(at, false);
                }
                self.storm(SECOND / 4);
            }
        }
    }

    /// Checks the status of a group on a running host.
    pub(super) fn check_service(&mut self, at: usize, group: u64, status: &Status) {
        if self.services.skewed.is_some() {
            return;
        }
        for problem in status.problems.iter().filter(|_| group == FIRST) {
            let needs_upgrade = matches!(problem, Problem::NeedsUpgrade { .. });
            let advice = if needs_upgrade && self.may_pause() && !self.services.is_new[at] {
                self.totals.paused += 1;
                continue;
            } else if needs_upgrade {
                "Return the new version from `needs_version` for each new command"
            } else if matches!(
                problem,
                Problem::Diverged { .. } | Problem::MemberDiffers { .. }
            ) {
                ADVICE
            } else {
                continue;
            };
            panic!(
                "{} reports: {problem}. {advice}{}",
                name(at),
                self.history.lock().last_commands(group, u64::MAX)
            );
        }
        let time = self.history.lock().latest_time;
        assert!(
            time <= self.true_time() + MAX_OFFSET,
            "a leader has stamped a time that is {} ms ahead",
            time - self.true_time()
        );
    }

    fn agenda(&self, at: usize, group: u64) -> Option<Agenda> {
        let handle = self.handle(at, group)?;
        handle.read_stale(almadia_host::Machine::agenda).ok()
    }

    /// Returns what keeps a service on a host from being healed.
    pub(super) fn illness_of_service(
        &self,
        at: usize,
        group: u64,
        status: &Status,
    ) -> Option<String> {
        let lowest = self
            .members
            .iter()
            .map(|&it| Some(self.program(it)?.version()))
            .min()??;
        let Agenda { passed, timer, .. } = self.agenda(at, group)?;
        assert!(
            passed <= self.now / MILLISECOND * 1020 / 1000 + 1,
            "keys age faster than the fastest clock runs"
        );
        if timer.is_some_and(|it| it.0 < self.true_time() - MAX_OFFSET) {
            return Some("a timer stays due. Its command must remove or postpone it".to_owned());
        }
        (status.version != Some(lowest))
            .then(|| format!("the version is {:?}, and not {lowest}", status.version))
    }

    /// Ends a run with a comparison that has to include all members.
    pub(super) fn verify_at_the_end(&mut self) {
        let (Some(at), group) = (self.any_member(), self.any_group()) else {
            return;
        };
        // A replica that has just restored a snapshot can miss a comparison.
        let is_confirmed = (0..3).any(|_| self.verify_now(at, group).is_confirmed()) || {
            // The group also heals while two followers have yet to replace a dead connection.
            self.pass(5 * SECOND);
            self.verify_now(at, group).is_confirmed()
        };
        assert!(
            is_confirmed,
            "`verify` does not compare all members\n{}",
            self.describe()
        );
    }
}

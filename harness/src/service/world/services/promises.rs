//! Runs of a service with a fixed course. Each checks a promise that holds only while there are no other faults.

use std::sync::atomic::Ordering::Relaxed;

use almadia_host::host_engine;
use almadia_host::{OpenError, Problem, ReplicaError, State};

use super::super::clients::Outcome;
use super::super::{FIRST, World};
use super::MAX_OFFSET;
use crate::service::ledger::Skew;
use crate::service::network::SECOND;

impl<const DISK: bool> World<'_, DISK> {
    /// Runs the course with this number. The cluster has three members, and begins with the old program if there is one.
    pub(in crate::service) fn check_promise_of_services(&mut self, number: usize) {
        match number {
            _ if self.service.programs.is_some_and(|it| it.0.is_some()) => {
                self.old_program_is_refused()
            }
            0 => self.diverged_replica_stops(Skew::Reply),
            1 => self.diverged_replica_stops(Skew::State),
            2 => self.one_of_two_witnesses_stops_no_replica(),
            3 => self.late_clock_does_not_stop_the_time(),
            4 => self.first_command_has_the_version_of_the_programs(),
            5 => self.replicas_that_all_differ_continue(),
            7 => self.keys_are_kept_for_their_time(),
            8 => self.keys_stay_within_their_memory(),
            9 => self.stuck_timer_is_reported(),
            10 => self.idle_state_machine_reports_divergence(),
            12 => self.idle_services_outlive_a_host(),
            _ => self.unknown_command_pauses_state_machine(),
        }
    }

    /// Writes need the standings of a majority, which has to go on sending them while its Raft nodes sleep.
    fn idle_services_outlive_a_host(&mut self) {
        (0..4).for_each(|_| self.create_group());
        for lost in 0..3 {
            self.calm();
            let pause = self.dice.below(SECOND);
            self.pass(pause);
            self.end_process(lost, false);
            self.machines[lost].starts_at = Some(self.now + 60 * SECOND);
            self.pass(6 * SECOND);
            for group in self.group_ids() {
                let leads = |&at: &usize| self.handle(at, group).is_some_and(|it| it.is_leader());
                self.write((0..3).find(leads).unwrap_or((lost + 1) % 3), group, 0);
            }
            self.wait_until("an idle service takes no write", 15 * SECOND, |world| {
                !world.is_calling("write")
            });
        }
        self.heal();
    }

    fn state_of(&self, at: usize) -> Option<State> {
        Some(self.handle(at, FIRST)?.status().state)
    }

    fn reports(&self, at: usize, is_wanted: fn(&Problem) -> bool) -> bool {
        self.handle(at, FIRST)
            .is_some_and(|it| it.status().problems.iter().any(is_wanted))
    }

    fn write_for(&mut self, at: usize, tenths: u64) {
        for _ in 0..tenths {
            self.write(at, FIRST, 1000);
            self.pass(SECOND / 10);
        }
    }

    fn skew(&mut self, at: usize, skew: Skew) {
        self.note(format_args!(
            "the program on {} changes: {skew:?}",
            super::name(at)
        ));
        self.services.skewed = Some(at);
        *self.machines[at]
            .breakdown
            .skew
            .lock()
            .expect("it never panics") = skew;
    }

    fn open_now(&mut self, at: usize) -> Option<OpenError> {
        let (settings, machine) = (self.settings(at), self.state_machine(at, FIRST));
        host_engine::open(settings, self.files(at), machine, self.clock(at)).err()
    }

    fn diverged_replica_stops(&mut self, skew: Skew) {
        let leader = self.calm();
        let victim = (leader + self.dice.position(2)) % 3;
        let (good, late) = ((victim + 1) % 3, (victim + 2) % 3);
        self.write_for(good, 5);
        self.skew(victim, skew);
        let since = self.now;
        self.write_for(good, 10);
        if skew == Skew::State {
            let verification = self.verify_now(good, FIRST);
            assert_eq!(
                verification.different,
                [super::name(victim)],
                "`verify` misses a difference"
            );
        }
        let limit = if skew == Skew::State {
            5 * SECOND
        } else {
            since + 5 * SECOND - self.now
        };
        self.wait_until("a diverged replica does not report it", limit, |it| {
            it.reports(victim, |it| matches!(it, Problem::Diverged { .. }))
        });
        self.totals.divergences += 1;
        self.pass(2 * SECOND);
        assert!(
            self.leader().is_some_and(|it| it != victim),
            "a diverged replica leads"
        );
        let handle = self.handle(victim, FIRST).expect("it runs").clone();
        assert!(
            handle.read_stale(|_| ()).is_err(),
            "a diverged replica can be read"
        );
        // It still votes, so the others can lose a member.
        self.end_process(late, false);
        self.machines[late].starts_at = Some(self.now + 15 * SECOND);
        self.pass(6 * SECOND);
        let (writes, reads) = (self.totals.writes, self.totals.reads);
        self.write(victim, FIRST, 0);
        self.read(victim, FIRST);
        self.pass(SECOND);
        assert!(
            !self.is_calling("write") && !self.is_calling("read"),
            "a call on a diverged replica waits"
        );
        assert_eq!(
            (self.totals.writes, self.totals.reads),
            (writes, reads),
            "a diverged replica answers"
        );
        self.write_for(good, 3);
        self.wait_until("the others do not continue", 5 * SECOND, |it| {
            it.totals.writes > writes
        });
        self.end_process(victim, false);
        let error = self.open_now(victim);
        assert!(
            matches!(error, Some(OpenError::State(ReplicaError::Diverged(..)))),
            "a diverged replica starts again: {error:?}"
        );
        self.skew(victim, Skew::None);
        self.wipe(victim);
        self.heal();
        self.services.skewed = None;
    }

    /// While only one other replica runs, nothing shows which of the two is wrong.
    fn one_of_two_witnesses_stops_no_replica(&mut self) {
        let leader = self.calm();
        let (victim, away) = ((leader + 1) % 3, (leader + 2) % 3);
        self.end_process(away, false);
        self.machines[away].starts_at = Some(self.now + 6 * SECOND);
        self.skew(victim, Skew::Reply);
        self.write_for(leader, 3);
        self.pass(4 * SECOND);
        for at in [leader, victim] {
            assert_eq!(
                self.state_of(at),
                Some(State::Running),
                "one witness stops a replica"
            );
            assert!(
                self.reports(at, |it| matches!(it, Problem::MemberDiffers { .. })),
                "a difference is not reported"
            );
        }
        self.wait_until("the second witness does not decide", 10 * SECOND, |it| {
            matches!(it.state_of(victim), Some(State::Paused(_)))
        });
        self.totals.divergences += 1;
        assert!(
            [leader, away]
                .iter()
                .all(|&at| self.state_of(at) == Some(State::Running)),
            "a correct replica stops"
        );
    }

    fn replicas_that_all_differ_continue(&mut self) {
        self.calm();
        self.skew(0, Skew::Reply);
        self.skew(1, Skew::OtherReply);
        self.write_for(2, 3);
        self.pass(4 * SECOND);
        assert!(
            (0..3).all(|at| self.state_of(at) == Some(State::Running)),
            "a replica stops, although no majority agrees"
        );
    }

    /// By default, a state machine only reports. Its replicas are silent while the group is idle, and one command has to be enough.
    fn idle_state_machine_reports_divergence(&mut self) {
        self.create_group();
        self.calm();
        let (group, victim) = (self.group_ids()[1], self.dice.position(3));
        self.machines[victim]
            .breakdown
            .interrupts
            .store(true, Relaxed);
        self.write(victim, group, 0);
        self.pass(8 * SECOND);
        assert!(
            self.verify_now(victim, group).is_confirmed(),
            "`verify` skips a silent replica"
        );
        self.closing_waits_for_a_comparison(victim, group);
        self.pass(8 * SECOND);
        self.skew(victim, Skew::Reply);
        self.write((victim + 1) % 3, group, 0);
        self.wait_until("a diverged replica does not report it", 5 * SECOND, |it| {
            it.reports(victim, |it| matches!(it, Problem::Diverged { .. }))
        });
        self.totals.divergences += 1;
        self.pass(5 * SECOND);
        let state = self.handle(victim, group).map(|it| it.status().state);
        assert_eq!(
            state,
            Some(State::Running),
            "a state machine stops by default"
        );
        for at in 0..3 {
            let is_reported = self.reports(at, |it| matches!(it, Problem::Diverged { .. }));
            assert_eq!(
                is_reported,
                at == victim,
                "the wrong replicas report a divergence"
            );
        }
    }

    /// A copy of a state can hold a transaction, so it must be gone before the data is opened again.
    fn closing_waits_for_a_comparison(&mut self, at: usize, group: u64) {
        self.machines[at].hanging_jobs = self.counter..u64::MAX;
        self.verify(at, group);
        self.pass(SECOND);
        self.close_group(at, group, None);
        self.pass(3 * SECOND);
        assert!(
            self.is_calling("close"),
            "a group is closed while its state is read"
        );
        self.calm();
    }

    /// The disk of the state machine fails at the commands before the unknown one.
    fn unknown_command_pauses_state_machine(&mut self) {
        let leader = self.calm();
        let victim = (leader + self.dice.position(2)) % 3;
        self.skew(victim, Skew::Old);
        self.machines[victim].broken_until = self.now + SECOND;
        self.machines[victim].breakdown.disk.store(DISK, Relaxed);
        (0..40).for_each(|_| self.write((victim + 1) % 3, FIRST, 0));
        self.wait_until("an unknown command pauses no replica", 5 * SECOND, |it| {
            it.reports(victim, |it| matches!(it, Problem::NeedsUpgrade { .. }))
        });
        self.totals.paused += 1;
        self.pass(3 * SECOND);
        assert!(
            matches!(self.state_of(victim), Some(State::Paused(_))),
            "a paused replica stops"
        );
        assert!(
            self.leader().is_some_and(|it| it != victim),
            "a paused replica leads"
        );
        self.end_process(victim, false);
        self.skew(victim, Skew::None);
        self.heal();
    }

    fn late_clock_does_not_stop_the_time(&mut self) {
        let leader = self.calm();
        self.services.errors[leader].store(-3_600_000, Relaxed);
        self.pass(6 * SECOND);
        self.write_for(leader, 5);
        let time = self.agenda(leader, FIRST).map(|it| it.time);
        assert!(
            time.is_some_and(|it| it + MAX_OFFSET > self.true_time()),
            "a late clock stops the time"
        );
        assert!(
            self.reports(leader, |it| *it == Problem::Clock),
            "a wrong clock is not reported"
        );
        self.totals.wrong_clocks += 1;
        self.removed_host_reports_no_clock((leader + 1) % 3);
    }

    fn removed_host_reports_no_clock(&mut self, at: usize) {
        let host = self.handle(at, FIRST).cloned().expect("the host runs");
        // The operator would take the machine out of service.
        self.next_look = self.now + 10 * SECOND;
        self.reset_clocks_and_keys();
        self.call(at, ("change", FIRST), async move {
            let _stopped = host.remove_member(super::name(at)).await;
            Outcome::Nothing
        });
        self.pass(8 * SECOND);
        assert_eq!(self.state_of(at), Some(State::Removed));
        assert!(
            !self.reports(at, |it| *it == Problem::Clock),
            "a correct clock is reported"
        );
        self.members.remove(&at);
        self.retire(at);
    }

    fn stuck_timer_is_reported(&mut self) {
        let leader = self.calm();
        let timer = |world: &Self| Some(world.agenda(leader, FIRST)?.timer?.0);
        while timer(self).is_none_or(|it| it < self.true_time() + 10_000) {
            self.write_for(leader, 1);
            self.pass(SECOND / 5);
        }
        (0..3).for_each(|at| self.skew(at, Skew::StuckTimer));
        let (duties, since) = (self.history.lock().duties, self.now);
        self.jump(60 * SECOND);
        self.wait_until(
            "a timer that stays due is not reported",
            15 * SECOND,
            |it| {
                let commands = it.history.lock().duties - duties;
                assert!(
                    commands <= 2 + (it.now - since) * 21 / SECOND,
                    "a timer floods the log"
                );
                (0..3).all(|at| it.reports(at, |it| matches!(it, Problem::Timer { .. })))
            },
        );
        self.totals.stuck_timers += 1;
        self.write((leader + 1) % 3, FIRST, 0);
        self.wait_until("a timer keeps calls waiting", SECOND, |it| {
            !it.is_calling("write")
        });
    }

    fn first_command_has_the_version_of_the_programs(&mut self) {
        self.pass(SECOND / 100);
        (0..3).for_each(|at| self.write(at, FIRST, 0));
        self.heal();
        let (lowest, own) = (
            self.history.lock().lowest_version,
            self.program(0).map(|it| it.version()),
        );
        assert_eq!(lowest, own, "a new group begins with an old version");
    }

    fn old_program_is_refused(&mut self) {
        let leader = self.calm();
        self.write_for(leader, 3);
        for at in 0..3 {
            self.shut_down(at, self.now);
            self.pass(SECOND);
            self.heal();
        }
        self.pass(SECOND);
        self.end_process(leader, false);
        self.services.is_new[leader] = false;
        let error = self.open_now(leader);
        assert!(
            matches!(error, Some(OpenError::State(ReplicaError::NeedsUpgrade(_)))),
            "an old program starts: {error:?}"
        );
    }
}

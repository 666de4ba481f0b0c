//! The promises about the short waits of an engine: when it polls, and when it pauses for further writes.

use crate::service::network::{MILLISECOND, SECOND, Time};
use crate::service::world::process::Activity;
use crate::service::world::{FIRST, World};

/// The time between two writes of a busy caller.
const BUSY: Time = 300;

impl<const DISK: bool> World<'_, DISK> {
    /// Runs a load on the leader, with a fast disk and network. Returns the activity of the leader, and then of the followers.
    fn activity_during(&mut self, load: impl FnOnce(&mut Self, usize)) -> [Activity; 3] {
        let leader = self.calm();
        let usual = (self.climate.job_time, self.network.latency);
        (self.climate.job_time, self.network.latency) = (50, 50);
        self.pass(SECOND);
        let take = |world: &mut Self| {
            [0, 1, 2].map(|at| {
                let running = world.machines[(leader + at) % 3].running.as_mut();
                std::mem::take(&mut running.expect("the host runs").activity)
            })
        };
        take(self);
        load(self, leader);
        (self.climate.job_time, self.network.latency) = usual;
        take(self)
    }

    fn write_with_pauses(&mut self, at: usize, writes: usize, pause: Time) {
        for _ in 0..writes {
            self.write(at, FIRST, 0);
            self.pass(pause);
        }
    }

    /// Returns at the moment at which the last of these writes has its result.
    fn write_together(&mut self, at: usize, writes: usize) {
        (0..writes).for_each(|_| self.write(at, FIRST, 0));
        let limit = self.now + 10 * SECOND;
        while self.is_calling("write") {
            assert!(self.step(limit), "a write does not end");
        }
    }

    fn polls_with_pause(&mut self, pause: Time) -> [u64; 3] {
        self.activity_during(|world, at| world.write_with_pauses(at, 100, pause))
            .map(|it| it.polls)
    }

    pub(super) fn only_a_busy_host_with_one_group_polls(&mut self) {
        let polls = self.polls_with_pause(BUSY);
        assert!(
            polls.iter().all(|&it| it > 50),
            "busy hosts poll only {polls:?} times"
        );
        // The messages of a tick can follow those of a write.
        let polls = self.polls_with_pause(SECOND / 37);
        assert!(
            polls.iter().all(|&it| it < 50),
            "almost idle hosts poll {polls:?} times"
        );
        self.second_group();
        assert_eq!(
            self.polls_with_pause(BUSY),
            [0; 3],
            "hosts with several groups poll"
        );
    }

    pub(super) fn polling_gives_way_to_a_rival(&mut self) {
        let [leader, ..] = self.activity_during(|world, at| {
            world.machines[at].has_rival = true;
            world.write_with_pauses(at, 400, BUSY);
            world.machines[at].has_rival = false;
        });
        assert!(
            (1..12).contains(&leader.polls),
            "a rival takes the processor {} times",
            leader.polls
        );
    }

    pub(super) fn polling_can_be_forbidden(&mut self) {
        self.calm();
        for at in 0..3 {
            self.machines[at].adjust = |it| it.polling(false);
            self.crash(at);
        }
        assert!(
            self.polls_with_pause(BUSY) == [0; 3],
            "hosts poll against their settings"
        );
        self.callers_that_were_answered_together_share_a_write();
    }

    pub(super) fn callers_that_were_answered_together_share_a_write(&mut self) {
        let [leader, ..] = self.activity_during(|world, at| {
            world.write_together(at, 4);
            for _ in 0..20 {
                world.write_with_pauses(at, 3, 20);
                world.write_together(at, 1);
            }
        });
        assert!(leader.log_jobs < 35, "callers share no write: {leader:?}");
        let [leader, ..] = self.activity_during(|world, at| {
            world.write_together(at, 4);
            world.pass(MILLISECOND);
            (0..10).for_each(|_| world.write_together(at, 1));
        });
        assert!(leader.pauses == 0, "a single caller waits for others");
    }
}

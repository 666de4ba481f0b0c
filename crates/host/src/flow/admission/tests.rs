//! The admission of writes to groups that answer only when the test says so.

use std::cell::Cell;
use std::ops::Range;
use std::rc::Rc;

use super::*;

const UNIT: u64 = 1000;
const FIRST: u8 = 0;

type Refusal = Rc<Cell<Option<WriteError>>>;

struct Command {
    timeout_millis: u32,
    refusal: Refusal,
}

impl QueuedWrite for Command {
    fn cost_bytes(&self) -> u64 {
        2 * UNIT
    }

    fn deadline(&self) -> Deadline {
        Deadline {
            timeout_millis: NonZeroU32::new(self.timeout_millis),
            ..Deadline::default()
        }
    }

    fn is_abandoned(&self) -> bool {
        false
    }

    fn refuse(self, error: WriteError) {
        self.refusal.set(Some(error));
    }
}

/// The numbers of the writes in flight, for each group.
type InFlight = [Range<u64>; 8];

impl WriteSink<u8, Command> for InFlight {
    fn goes_first(&self, key: u8) -> bool {
        key == FIRST
    }

    fn state(&self, key: u8) -> Option<GroupState> {
        Some(GroupState {
            leader: Some(HostId(1)),
            oldest: self[usize::from(key)].start,
        })
    }

    fn send(&mut self, key: u8, _: Command) -> u64 {
        self[usize::from(key)].end += 1;
        self[usize::from(key)].end
    }
}

struct Host {
    admission: AdmissionControl<u8, Command>,
    groups: InFlight,
    now: Instant,
}

impl Host {
    /// The groups 1 to 4 fill their windows, and that of their pool.
    fn full() -> Self {
        let mut host = Self {
            admission: AdmissionControl::new(UNIT, Duration::from_secs(1)),
            groups: InFlight::default(),
            now: Instant::now(),
        };
        (1..=4).for_each(|key| drop(host.write(key, 0)));
        host
    }

    fn write(&mut self, key: u8, timeout_millis: u32) -> Refusal {
        let refusal = Refusal::default();
        self.admission.add(
            key,
            Command {
                timeout_millis,
                refusal: Rc::clone(&refusal),
            },
            &mut self.groups,
            self.now,
        );
        refusal
    }

    fn pass(&mut self, seconds: u64) {
        self.now += Duration::from_secs(seconds);
        self.admission
            .tick(Duration::ZERO, &mut self.groups, self.now);
        self.admission.check_invariants();
    }
}

#[test]
fn a_short_timeout_is_shed_behind_a_long_one() {
    let mut host = Host::full();
    let refusals = [0, 9000, 500, 9000].map(|it| host.write(1, it));
    host.pass(1);
    assert_eq!(
        refusals.map(|it| it.get()),
        [None, None, Some(WriteError::Busy), None]
    );
}

#[test]
fn the_first_group_needs_no_turn() {
    let mut host = Host::full();
    host.write(5, 0);
    host.write(FIRST, 0);
    assert_eq!([host.groups[5].end, host.groups[0].end], [0, 1]);
}

#[test]
fn groups_whose_callers_give_up_leave_the_pool() {
    let mut host = Host::full();
    host.pass(1);
    host.write(FIRST, 0);
    host.groups[0].start = 1;
    host.admission.finished(FIRST, &mut host.groups, host.now);
    for key in 1..=4 {
        host.groups[usize::from(key)].start = 1;
        host.write(key, 0);
    }
    host.pass(1);
    assert_eq!(host.admission.waiting_writes(), 0);
    assert!(
        host.admission
            .pools
            .values()
            .all(|it| it.limit.in_flight == 0)
    );
}

#[test]
fn groups_that_lose_their_leaders_in_an_outage_stay_in_a_pool() {
    struct Leaderless;

    impl WriteSink<u8, Command> for Leaderless {
        fn goes_first(&self, _: u8) -> bool {
            false
        }

        fn state(&self, _: u8) -> Option<GroupState> {
            Some(GroupState {
                leader: None,
                oldest: 0,
            })
        }

        fn send(&mut self, _: u8, _: Command) -> u64 {
            unreachable!("no write waits")
        }
    }

    let Host {
        mut admission, now, ..
    } = Host::full();
    for seconds in [1, 4] {
        admission.tick(
            Duration::ZERO,
            &mut Leaderless,
            now + Duration::from_secs(seconds),
        );
    }
    let stalled = admission.flows.values().map(|it| it.is_stalled);
    assert_eq!(Vec::from_iter(stalled), [false; 4]);
}

//! Tests of the exchange of notes.

use std::sync::Arc;

use almadia::ConfState;

use super::*;

const NODES: [NodeId; 2] = [NodeId::new(1).unwrap(), NodeId::new(2).unwrap()];

/// Returns the checks of a replica whose state needs two answers.
fn with_state(at: usize, start: u32, byte: u8) -> Checks {
    let hooks = ServiceHooks {
        version: 1,
        noop_command: Bytes::new(),
        needs: Arc::new(|_| 0),
        has_key: Arc::new(|_| false),
        is_same: Arc::new(|_, _, other, _| Some(other.iter().all(|&it| it == other[0]))),
        program: 0,
        losses: Arc::default(),
    };
    let mut checks = Checks::new(
        (NODES[at], start),
        Some(hooks),
        (&Settings::new("".into()), None),
        0,
    )
    .unwrap();
    checks.max_note_bytes = 100;
    checks.add(
        CheckKind::States,
        Some(Items::single(1, vec![byte; 150])),
        1,
        Tick::START,
    );
    checks
}

fn members() -> Membership {
    Membership::try_from(&ConfState::of_voters(NODES)).unwrap()
}

fn deliver(from: &mut Checks, to: &mut Checks) -> Option<DecodedCheck> {
    let (_, note) = from.outbox.pop().expect("there is a note");
    to.receive(
        (from.me, &note),
        (&members(), false),
        (Tick::START, false),
        drop,
    )
}

#[test]
fn pieces_from_two_starts_of_a_replica_are_not_joined() {
    let members = members();
    let own = LocalStatus {
        is_placed: true,
        is_idle: false,
        is_paused: false,
        is_verifying: false,
        may_be_quiet: true,
        has_read: true,
    };
    let (mut asking, mut first, mut second) = (
        with_state(0, 1, 0),
        with_state(1, 1, 1),
        with_state(1, 2, 2),
    );
    first.tick(&members, (0, Tick::START), own, &|_| false);
    deliver(&mut first, &mut asking);
    deliver(&mut asking, &mut first);
    deliver(&mut first, &mut asking);
    deliver(&mut asking, &mut second);
    assert!(deliver(&mut second, &mut asking).is_none());

    second.tick(&members, (0, Tick::START), own, &|_| false);
    let mut check = deliver(&mut second, &mut asking);
    while check.is_none() {
        deliver(&mut asking, &mut second);
        check = deliver(&mut second, &mut asking);
    }
    assert_eq!(check.unwrap().run().difference, None);
}

#[test]
fn only_a_service_needs_memory_for_its_agenda() {
    for is_service in [false, true] {
        let mut checks = with_state(0, 1, 7);
        checks.hooks.take_if(|_| !is_service);
        checks.set_schedule(crate::machine::ServiceSchedule::default(), Tick::START);
        assert_eq!(checks.service.is_some(), is_service);
    }
}

#[test]
fn a_returning_host_is_asked_once_and_then_rarely() {
    let mut checks = with_state(0, 1, 7);
    checks.hooks = None;
    let members = members();
    let own = LocalStatus {
        is_placed: true,
        is_idle: true,
        is_paused: false,
        is_verifying: false,
        may_be_quiet: true,
        has_read: true,
    };
    let at = |tick| (0, Tick::after_start(tick));
    assert!(!checks.tick(&members, at(0), own, &|_| true));
    assert!(checks.ask_once(false));
    let mut tick = IDLE_REPORT_TICKS;
    for (wait, can_be_shortened) in [(8, false), (24, true)] {
        assert!(checks.tick(&members, at(tick), own, &|_| false));
        assert_eq!(checks.outbox.drain(..).count(), 1);
        assert_eq!(
            checks.until_due(Tick::after_start(tick)),
            wait * IDLE_REPORT_TICKS
        );
        assert_eq!(checks.ask_once(true), can_be_shortened);
        tick += wait * IDLE_REPORT_TICKS;
    }
}

fn apply(checks: &mut Checks, index: u64, result: &[u8], tick: u64) {
    let tick = Tick::after_start(tick);
    checks.begin_settling(tick);
    checks.add(
        CheckKind::Results,
        Some(Items::single(index, result.to_vec())),
        index,
        tick,
    );
}

/// Returns whether the follower has offered its results to a leader on a busy host.
fn settle(both: &mut [Checks; 2], tick: Tick) -> bool {
    settle_on(true, both, tick)
}

fn settle_on(is_busy: bool, [leader, follower]: &mut [Checks; 2], tick: Tick) -> bool {
    follower.offer_results(leader.me, tick);
    let Some((_, digest)) = follower.outbox.pop() else {
        return false;
    };
    leader.receive(
        (follower.me, &digest),
        (&members(), false),
        (tick, is_busy),
        drop,
    );
    for (_, note) in leader.outbox.drain(..) {
        follower.receive((leader.me, &note), (&members(), false), (tick, false), drop);
    }
    true
}

fn in_pause() -> [Checks; 2] {
    in_pause_on(true)
}

fn in_pause_on(is_busy: bool) -> [Checks; 2] {
    let mut both = [0, 1].map(|at| {
        let mut checks = with_state(at, 1, 0);
        checks.add(CheckKind::States, None, 2, Tick::START);
        apply(&mut checks, 1, b"first", 0);
        checks
    });
    assert!(settle_on(is_busy, &mut both, Tick::START) && both.iter().all(Checks::is_done));
    both
}

#[test]
fn results_from_a_pause_are_compared_at_its_end() {
    for other in [b"a", b"b"] {
        let mut both = in_pause();
        apply(&mut both[0], 2, b"a", 1);
        apply(&mut both[1], 2, other, 1);
        both.iter_mut().for_each(|it| apply(it, 3, b"c", 50));
        let end = both[1].pause_end(Tick::after_start(50)).unwrap();
        assert!(!settle(&mut both, end.earlier_by(1)) && settle(&mut both, end));
        for checks in both {
            assert_eq!(checks.is_done(), other == b"a");
            assert!(checks.is_done() || checks.until_due(end) <= ELECTION_TICKS);
        }
    }
}

#[test]
fn a_quiet_host_compares_the_results_of_one_election_timeout_together() {
    for other in [b"a", b"b"] {
        let mut both = in_pause_on(false);
        apply(&mut both[0], 2, b"a", 1);
        apply(&mut both[1], 2, other, 1);
        both.iter_mut().for_each(|it| apply(it, 3, b"c", 5));
        let end = Tick::after_start(ELECTION_TICKS);
        assert!(!settle_on(false, &mut both, end.earlier_by(1)));
        assert!(settle_on(false, &mut both, end));
        for checks in both {
            assert_eq!(checks.is_done(), other == b"a");
            assert!(checks.is_done() || checks.until_due(end) <= ELECTION_TICKS / 2);
        }
    }
}

#[test]
fn large_results_end_a_pause() {
    let mut both = in_pause();
    both.iter_mut().for_each(|it| apply(it, 2, &[0; 4096], 1));
    assert!(settle(&mut both, Tick::START + 1) && both.iter().all(Checks::is_done));
}

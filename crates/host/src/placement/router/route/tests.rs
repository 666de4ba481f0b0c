use tokio::sync::oneshot::{Receiver, channel, error::TryRecvError};

use super::*;
use crate::machine::Origin;

const LEADER: ReplicaId = ReplicaId(2);
const WATCH: u64 = 0;
const QUERY: u64 = 1;

type Answer = Receiver<Option<Result<Bytes, String>>>;

fn new_route() -> Route {
    let origin = Origin {
        replica: 1,
        start: 1,
    };
    Route::new(Writes::new(origin, 0), Some(LEADER), Tick::START)
}

fn ask(route: &mut Route, number: u64, request: ReadRequest) -> Answer {
    let (caller, answer) = channel();
    route.ask(ReadNumber(number), request, caller);
    answer
}

/// A route whose calls another host relays, with a watch that the leader keeps open.
struct Relayed {
    route: Route,
    now: u64,
    watch: Answer,
    lane_bytes: u64,
}

impl Relayed {
    fn new() -> Self {
        let mut route = new_route();
        let watch = ask(&mut route, WATCH, ReadRequest::Watch(Bytes::new(), None));
        let mut this = Self {
            route,
            now: 0,
            watch,
            lane_bytes: u64::MAX,
        };
        assert_eq!(this.tick(), [WATCH]);
        this.confirm();
        this
    }

    fn confirm(&mut self) {
        let now = Tick::after_start(self.now);
        self.route.begin_long_poll(LEADER, ReadNumber(WATCH), now);
    }

    /// Does what a router with an outdated catalog does in a tick. Returns the reads that it sends.
    fn tick(&mut self) -> Vec<u64> {
        self.now += 1;
        let now = Tick::after_start(self.now);
        self.route.tick(now, false);
        self.route.end_lost_watches(now);
        if now % ROUTE_IDLE_TICKS == 0 {
            self.route.renew(now, true);
        }
        let mut room = SendLimits {
            message_bytes: u64::MAX,
            lane_bytes: self.lane_bytes,
            allowance: u64::MAX,
            spent: 0,
        };
        let mut sent = Vec::new();
        self.route.send(&[LEADER], &mut room, now, |_, relay| {
            if let Relay::Calls(_, _, reads) = relay {
                sent.extend(reads.iter().map(|it| it.0.number));
            }
        });
        sent
    }

    /// Returns the number of ticks until the route gives up a leader that confirms nothing.
    fn lose_leader(&mut self) -> u64 {
        let start = self.now;
        while self.route.leader.is_some() {
            assert!(self.now < start + 1000, "the route keeps a silent leader");
            self.tick();
        }
        self.now - start
    }
}

#[test]
fn a_leader_gets_more_time_behind_many_groups_but_not_forever() {
    let timeout = |routes| {
        let mut route = new_route();
        route.queue_behind(routes, Tick::START);
        let _answer = ask(&mut route, 0, ReadRequest::Ready);
        (0..1000).find(|&now| {
            route.tick(Tick::after_start(now), false);
            route.leader.is_none()
        })
    };
    assert_eq!([10, 6400, 1_000_000].map(timeout), [50, 150, 450].map(Some));
}

#[test]
fn a_renewal_neither_repeats_a_query_nor_delays_its_timeout() {
    // The late confirmation comes when the watch has become an ordinary read.
    for (asked_at, confirmed_at) in [(1, 45), (60, 85)] {
        let mut relayed = Relayed::new();
        while relayed.now < asked_at {
            relayed.tick();
        }
        let _answer = ask(&mut relayed.route, QUERY, ReadRequest::Query(Bytes::new()));
        let mut queries = 0;
        while relayed.route.leader.is_some() && relayed.now < 1000 {
            queries += relayed.tick().iter().filter(|&&it| it == QUERY).count();
            if relayed.now == confirmed_at {
                relayed.confirm();
            }
        }
        assert_eq!((queries, relayed.now - asked_at), (1, 51));
    }
}

#[test]
fn a_renewal_waits_for_room_in_the_send_queue() {
    let mut relayed = Relayed::new();
    relayed.lane_bytes = 0;
    while relayed.now < ROUTE_IDLE_TICKS + 5 {
        assert!(relayed.tick().is_empty());
    }
    assert!(relayed.route.needs_ticks());
    relayed.lane_bytes = u64::MAX;
    assert_eq!(relayed.tick(), [WATCH]);
    assert!(!relayed.route.needs_ticks());
}

#[test]
fn a_watch_with_confirmed_renewals_is_no_waiting_call() {
    let mut relayed = Relayed::new();
    let mut renewals = 0;
    for _ in 0..10 * ROUTE_IDLE_TICKS {
        renewals += relayed.tick().len();
        assert!(relayed.route.is_empty() && relayed.route.leader.is_some());
        if relayed.now % ROUTE_IDLE_TICKS == 5 {
            relayed.confirm();
        }
    }
    assert_eq!(renewals, 10);
}

#[test]
fn each_lost_renewal_is_noticed_equally_fast() {
    let mut relayed = Relayed::new();
    for _ in 0..4 {
        assert!(relayed.lose_leader() <= 7 * ELECTION_TICKS);
        relayed.route.follow(LEADER, Tick::after_start(relayed.now));
        assert_eq!(relayed.tick(), [WATCH]);
        for _ in 0..2 * ROUTE_IDLE_TICKS {
            relayed.confirm();
            relayed.tick();
        }
    }
}

#[test]
fn a_watch_ends_only_after_a_search_of_two_election_timeouts() {
    let mut relayed = Relayed::new();
    relayed.lose_leader();
    for _ in 0..CALL_WAITING_TICKS {
        relayed.tick();
    }
    assert_eq!(relayed.watch.try_recv(), Err(TryRecvError::Empty));
    relayed.tick();
    assert_eq!(relayed.watch.try_recv(), Err(TryRecvError::Closed));
}

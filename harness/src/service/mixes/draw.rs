//! Draws a random mix. A third of them are below the capacity.

use super::model::{Model, largest, seconds};
use super::verdict::MAX_LIGHT_LOAD;
use super::{CallSort, Caller, Group, HOSTS, Mix, Pace};
use crate::Dice;
use crate::service::units::{MILLISECOND, SECOND, Time};

/// The limit of the rate of a caller keeps the runs cheap.
const MAX_RATE: f64 = 120.0;

fn pick<T: Copy>(dice: &mut Dice, values: &[T]) -> T {
    values[dice.position(values.len())]
}

pub(super) fn draw(dice: &mut Dice) -> Mix {
    let mut mix = Mix {
        round_trip: pick(dice, &[1, 10, 50, 50, 100, 200]) * MILLISECOND,
        bandwidth: pick(dice, &[256, 512, 1024, 2048]) << 10,
        groups: Vec::new(),
        callers: Vec::new(),
        disturbance: None,
    };
    let (has_first, has_one_leader) = (dice.chance(250), dice.chance(600));
    // A host has up to four threads for state machines.
    for at in 0..=dice.below(4) {
        mix.groups.push(Group {
            is_first: has_first && at == 0,
            leader: dice.position(if has_one_leader { 1 } else { HOSTS }),
            commit_time: pick(dice, &[0, 0, 0, 0, 0, 5, 50, 200]) * MILLISECOND,
        });
    }
    for at in 0..2 + dice.below(5) {
        let is_heavy = at == 0 || dice.chance(500);
        mix.add_callers(dice, is_heavy);
    }
    let is_below_capacity = dice.chance(333);
    if is_below_capacity {
        mix.reduce_load(pick(dice, &[0.4, 0.7, 0.9]) * MAX_LIGHT_LOAD);
    }
    mix.extend_timeouts(is_below_capacity);
    mix
}

impl Mix {
    fn add(&mut self, caller: Caller) {
        // The writes of one host to one group keep their order, with and without effects.
        let flow = |sort| {
            if sort == CallSort::Order {
                CallSort::Write
            } else {
                sort
            }
        };
        let identity = |it: &Caller| (it.host, it.group, flow(it.sort));
        if !self
            .callers
            .iter()
            .any(|it| identity(it) == identity(&caller))
        {
            self.callers.push(caller);
        }
    }

    /// Adds one caller, or the same one on several hosts.
    fn add_callers(&mut self, dice: &mut Dice, is_heavy: bool) {
        use CallSort::{ColdKey, HotKey, Order, Query, Watch, Write};
        let group = dice.position(self.groups.len());
        let hot = HotKey(dice.below(2));
        let sort = match self.groups[group].is_first {
            // A read of the first group runs on the thread of its caller, and costs nothing here.
            true if is_heavy => Write,
            true => pick(dice, &[Write, Query]),
            false => pick(
                dice,
                &[
                    Write, Write, Write, Query, Query, Watch, Order, ColdKey, hot,
                ],
            ),
        };
        let light = Caller {
            host: dice.position(HOSTS),
            group,
            sort,
            bytes: 100,
            duration: 0,
            result_bytes: 0,
            timeout: pick(dice, &[1, 2, 5, 5, 10]) * SECOND,
            pace: Pace::Open(pick(dice, &[2.0, 5.0, 10.0, 20.0])),
        };
        let mut caller = light;
        if is_heavy {
            self.draw_costs(dice, &mut caller);
        }
        caller.pace = self.draw_pace(dice, &caller, is_heavy);
        for next in 0..pick(dice, &[1, 1, 1, 2, HOSTS]) {
            let host = (light.host + next) % HOSTS;
            self.add(Caller { host, ..caller });
        }
        // A watch needs changes. The model needs cold keys to measure the queues for a hot key.
        let companion = match sort {
            Watch => Some(Write),
            HotKey(_) => Some(ColdKey),
            Write | Order | Query | ColdKey => None,
        };
        if let Some(sort) = companion {
            let (host, pace) = (self.groups[group].leader, Pace::Open(4.0));
            self.add(Caller {
                host,
                sort,
                pace,
                ..light
            });
        }
    }

    fn draw_costs(&self, dice: &mut Dice, caller: &mut Caller) {
        // The writes of the first group go before those of others. Equal watches share their work.
        let is_first = self.groups[caller.group].is_first;
        let may_be_large = !is_first || self.groups.len() == 1;
        let may_be_slow = caller.sort != CallSort::Watch;
        let (is_large, is_slow) = pick(dice, &[(true, false), (false, true), (true, true)]);
        if may_be_large && (is_large || !may_be_slow) {
            caller.bytes = self.bandwidth * pick(dice, &[10, 30, 100, 300]) / 1000;
        }
        if may_be_slow && (is_slow || !may_be_large) {
            caller.duration = pick(dice, &[5, 20, 50, 200]) * MILLISECOND;
        }
    }

    fn draw_pace(&self, dice: &mut Dice, caller: &Caller, is_heavy: bool) -> Pace {
        let mut work = seconds(caller.duration).max(caller.bytes as f64 / self.bandwidth as f64);
        if matches!(caller.sort, CallSort::HotKey(_)) {
            work = self.leader_latency(caller);
        }
        let rate = pick(dice, &[0.3, 0.8, 1.5, 3.0]) / work;
        let pace = match caller.sort {
            CallSort::Watch => return Pace::Closed(rate.clamp(1.0, MAX_RATE) as u64),
            CallSort::Order if is_heavy => return Pace::Open(rate.min(MAX_RATE)),
            CallSort::Order => return caller.pace,
            CallSort::Write | CallSort::Query | CallSort::ColdKey | CallSort::HotKey(_) => {
                Pace::Open(rate.min(MAX_RATE))
            }
        };
        match (is_heavy && work >= 0.005, dice.chance(250)) {
            (true, true) => Pace::Closed(pick(dice, &[2, 4, 16, 32])),
            (true, false) => pace,
            (false, true) => Pace::Closed(1),
            (false, false) => caller.pace,
        }
    }

    /// Slows the callers of each resource down until its load is at most `limit`.
    fn reduce_load(&mut self, limit: f64) {
        let model = Model::new(self);
        let demands = model.idle_demands();
        let loads = model.loads(&demands);
        let rates = Vec::from_iter(model.costs.iter().zip(demands).map(|(costs, demand)| {
            let needed = costs.iter().filter(|it| *it.1 > 0.001);
            (
                demand,
                (limit / largest(needed.map(|it| loads[it.0]))).min(1.0),
            )
        }));
        for (caller, (demand, factor)) in self.callers.iter_mut().zip(rates) {
            if factor < 1.0 {
                caller.pace = match caller.sort == CallSort::Watch {
                    true => Pace::Closed((demand * factor).max(1.0) as u64),
                    false => Pace::Open(demand * factor),
                };
            }
        }
    }

    /// Lets no call need more than half of its timeout in an idle cluster. Below the capacity, no
    /// call may be late, so this includes the wait for the others.
    fn extend_timeouts(&mut self, is_below_capacity: bool) {
        let model = Model::new(self);
        let needs = Vec::from_iter(self.callers.iter().enumerate().map(|(at, it)| {
            let wait = match is_below_capacity {
                true => model.burst_time(at).max(model.blocking_time(at)),
                false => 0.0,
            };
            self.idle_latency(it) + wait
        }));
        for (caller, need) in self.callers.iter_mut().zip(needs) {
            let tenths = (20.0 * need).ceil() as Time;
            caller.timeout = caller.timeout.max(tenths * SECOND / 10);
        }
    }
}

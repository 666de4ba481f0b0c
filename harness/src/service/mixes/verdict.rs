//! The check of all mixes. It compares the measurements with the model, and prints both.
//!
//! * Each caller gets `MIN_SHARE` of its max-min fair share of its dominant resource.
//! * A caller that asks for more has a resource that does useful work for `MIN_USE` of the time.
//! * No call is shed or late in a run below the capacity.
//! * Pending effects stay within those of one timeout, plus `SPARE_EFFECTS`.
//! * No host becomes unready, and no leader changes.

use std::collections::BTreeSet;
use std::fmt;

use super::model::{Costs, LOOP_PERIOD, Model, Resource, largest, seconds};
use super::run::{Counts, Measured};
use super::{CallSort, Mix, Pace};
use crate::service::units::{MILLISECOND, SECOND, Time};

/// The part of its fair share that each caller must get.
const MIN_SHARE: f64 = 0.6;
/// The part of the capacity of a bottleneck that successful calls must use.
const MIN_USE: f64 = 0.8;
/// A run is below the capacity if no resource has a higher load.
pub(super) const MAX_LIGHT_LOAD: f64 = 0.7;
/// The effects that may be pending in addition to those of one timeout. A runner carries out half
/// as many at once.
const SPARE_EFFECTS: f64 = 32.0;
/// The time for which the queues of a correct host may delay each call of a closed loop.
const SHORT_QUEUE_SECONDS: f64 = 1.0;

pub(super) struct Verdict<'a> {
    mix: &'a Mix,
    measured: &'a Measured,
    model: Model<'a>,
    demands: Vec<f64>,
    goodputs: Vec<f64>,
    shares: Vec<f64>,
    /// The loads of the resources by all calls, and by the successful ones.
    offered: Costs,
    useful: Costs,
}

fn mean_latency(counts: &Counts) -> Time {
    counts.latencies.iter().sum::<Time>() / counts.latencies.len().max(1) as Time
}

/// Returns the calls in a second that a caller has asked for.
///
/// A closed loop asks for less when its calls take longer. A short queue is no fault, so the loop
/// can insist only on the rate that this leaves. A watch gets no answer while nothing changes.
fn demand(mix: &Mix, measured: &Measured, model: &Model<'_>, at: usize) -> f64 {
    let (caller, counts, window) = (&mix.callers[at], &measured.callers[at], measured.window);
    let ended = (counts.latencies.len() as u64 + counts.shed + counts.late) as f64;
    let ended = ended / seconds(window);
    let Pace::Closed(loops) = caller.pace else {
        return ended;
    };
    let latency = 2.0 * (mix.idle_latency(caller) + model.blocking_time(at)) + SHORT_QUEUE_SECONDS;
    let mut least = 1.0 / latency.min(seconds(caller.timeout));
    if caller.sort == CallSort::Watch {
        let all = mix.callers.iter().zip(&measured.callers);
        let writers = all.filter(|(it, _)| it.group == caller.group && it.sort.has_command());
        let changes = BTreeSet::from_iter(writers.flat_map(|it| &it.1.seconds));
        least = least.min(changes.len() as f64 / seconds(window));
    }
    // The attempts after errors are no further demand.
    ended
        .max(loops as f64 * least)
        .min(model.idle_demands()[at])
}

/// Lets each hot key stay latched for longer if other callers fill the queues on its way. The
/// transactions with cold keys on the leader show how long these queues are.
fn add_queues_to_latches(mix: &Mix, measured: &Measured, model: &mut Model<'_>, demands: &[f64]) {
    for (at, caller) in mix.callers.iter().enumerate() {
        let (CallSort::HotKey(key), group) = (caller.sort, caller.group) else {
            continue;
        };
        let rivals = mix.callers.iter().zip(demands);
        let rivals = rivals.map(
            |(it, &rate)| match (it.group, it.sort) == (group, caller.sort) {
                true => 0.0,
                false => rate,
            },
        );
        let loads = model.loads(&Vec::from_iter(rivals));
        let load = largest(model.costs[at].keys().map(|it| loads[it]));
        if load < 0.1 && mix.groups[group].commit_time == 0 {
            continue;
        }
        let witness = (mix.groups[group].leader, group, CallSort::ColdKey);
        let mut all = mix.callers.iter().zip(&measured.callers);
        let cold = all.find(|(it, _)| (it.host, it.group, it.sort) == witness);
        let queue = cold.map_or(0.0, |(it, counts)| {
            seconds(mean_latency(counts)) - mix.leader_latency(it)
        });
        let longer = queue.max(0.0) + model.blocking_time(at).min(mix.leader_latency(caller));
        let latch = model.costs[at].entry(Resource::Key { group, key });
        *latch.or_default() += longer;
    }
}

impl<'a> Verdict<'a> {
    pub(super) fn new(mix: &'a Mix, measured: &'a Measured) -> Self {
        let rate = |it: &Counts| it.latencies.len() as f64 / seconds(measured.window);
        let goodputs = Vec::from_iter(measured.callers.iter().map(rate));
        let mut model = Model::new(mix);
        let demands =
            Vec::from_iter((0..goodputs.len()).map(|at| demand(mix, measured, &model, at)));
        add_queues_to_latches(mix, measured, &mut model, &demands);
        // The capacities of batches and of keys are estimates, and a host may do better.
        for (resource, load) in model.loads(&goodputs) {
            if load > 1.0 && !matches!(resource, Resource::Link { .. }) {
                *model.capacities.entry(resource).or_insert(1.0) *= load;
            }
        }
        Self {
            mix,
            measured,
            shares: model.fair_shares(&demands),
            offered: model.loads(&demands),
            useful: model.loads(&goodputs),
            model,
            demands,
            goodputs,
        }
    }

    /// Returns whether no resource is near its capacity, and even a burst of all callers fits into
    /// each timeout.
    fn is_below_capacity(&self) -> bool {
        let mut loads = self.model.loads(&self.model.idle_demands()).into_values();
        let mut callers = self.mix.callers.iter().enumerate();
        loads.all(|it| it <= MAX_LIGHT_LOAD)
            && callers.all(|(at, it)| {
                self.mix.idle_latency(it) + self.model.burst_time(at) <= seconds(it.timeout) / 2.0
            })
    }

    /// Returns whether a caller asks for more than it can get, so that one of its resources has to
    /// be busy. A closed loop does so if it has enough calls to fill one.
    fn wants_more(&self, at: usize) -> bool {
        let caller = &self.mix.callers[at];
        let latency = self.mix.idle_latency(caller) + self.model.blocking_time(at);
        let work = largest(self.model.costs[at].values().copied());
        let has_enough_loops = |it| it as f64 * work >= 2.0 * latency.max(seconds(LOOP_PERIOD));
        self.demands[at] > 1.1 * self.shares[at] && self.demands[at] > 1.1 * self.goodputs[at]
            || caller.sort != CallSort::Watch && caller.pace.loops().is_some_and(has_enough_loops)
    }

    fn faults_of_caller(&self, at: usize, faults: &mut Vec<String>) {
        let (caller, counts) = (&self.mix.callers[at], &self.measured.callers[at]);
        // The edges of the window can cut off a call.
        let goodput = self.goodputs[at] + 1.0 / seconds(self.measured.window);
        if goodput < MIN_SHARE * self.shares[at] {
            let percent = 100.0 * self.goodputs[at] / self.shares[at];
            faults.push(format!("`{caller}` gets {percent:.0}% of its fair share"));
        }
        let needed = self.model.costs[at].iter().filter(|it| *it.1 > 0.0);
        let busiest = largest(needed.map(|it| self.useful[it.0]));
        if self.wants_more(at) && busiest < MIN_USE {
            faults.push(format!(
                "the bottleneck of `{caller}` does useful work for {:.0}% of the time",
                100.0 * busiest
            ));
        }
        if counts.shed + counts.late > 0 && self.is_below_capacity() {
            faults.push(format!(
                "below the capacity, {} calls of `{caller}` are shed, and {} are late{}",
                counts.shed,
                counts.late,
                String::from_iter(counts.last_error.iter().map(|it| format!(": {it}")))
            ));
        }
    }

    pub(super) fn faults(&self) -> Vec<String> {
        let mut faults = Vec::from_iter(self.measured.incidents.iter().cloned());
        (0..self.shares.len()).for_each(|at| self.faults_of_caller(at, &mut faults));
        for (group, &pending) in self.measured.pending_effects.iter().enumerate() {
            let all = self.mix.callers.iter().zip(&self.goodputs);
            let causes = all.filter(|(it, _)| it.group == group && it.sort == CallSort::Order);
            let recent = causes.map(|(it, rate)| rate * seconds(it.timeout));
            let bound = SPARE_EFFECTS + recent.sum::<f64>();
            if pending as f64 > bound {
                faults.push(format!(
                    "g{group} has {pending} pending effects, but may have {bound:.0}"
                ));
            }
        }
        faults
    }

    fn write_caller(&self, at: usize, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (caller, counts) = (&self.mix.callers[at], &self.measured.callers[at]);
        let pace = match caller.pace {
            Pace::Open(rate) => format!("{rate:.1}/s"),
            Pace::Closed(count) => format!("{count} loops"),
            Pace::Bursts(count) => format!("{count} burst"),
        };
        let [duration, timeout, latency] =
            [caller.duration, caller.timeout, mean_latency(counts)].map(|it| it / MILLISECOND);
        let [demand, share, goodput] =
            [&self.demands, &self.shares, &self.goodputs].map(|it| it[at]);
        let (bytes, idle) = (caller.bytes, 1000.0 * self.mix.idle_latency(caller));
        write!(f, "{caller:15}{bytes:8}{duration:5}{timeout:8}{pace:>11}")?;
        write!(f, "{demand:8.2}{share:8.2}{goodput:8.2}{idle:6.0}")?;
        writeln!(f, "{latency:8}{:6}{:6}", counts.shed, counts.late)
    }
}

impl fmt::Display for Verdict<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let load = ["not below", "below"][usize::from(self.is_below_capacity())];
        let window = self.measured.window / SECOND;
        writeln!(f, "{load} the capacity; window {window} s; times in ms")?;
        write!(f, "caller            bytes time timeout       pace")?;
        writeln!(f, "  demand    fair goodput  idle latency  shed  late")?;
        (0..self.shares.len()).try_for_each(|at| self.write_caller(at, f))?;
        writeln!(f, "resource           capacity offered  useful")?;
        for (&resource, offered) in self.offered.iter().filter(|it| *it.1 >= 0.05) {
            let [capacity, offered, useful] = [
                self.model.capacity(resource),
                *offered,
                self.useful[&resource],
            ]
            .map(|it| 100.0 * it);
            writeln!(f, "{resource:19}{capacity:7.0}%{offered:7.0}%{useful:7.0}%")?;
        }
        let mut pending = self.measured.pending_effects.iter().enumerate();
        pending.try_for_each(|(group, &count)| match count {
            0 => Ok(()),
            _ => writeln!(f, "g{group}: up to {count} pending effects"),
        })
    }
}

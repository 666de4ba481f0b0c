//! Forms the cluster of a mix, lets its callers run, and measures them after a warm-up.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::fmt::Display;
use std::rc::Rc;
use std::time::Duration;

use almadia_host::{OnDisk, Placed, Policy};
use bytes::Bytes;

use super::model::{BURST_PERIOD, LOOP_PERIOD, Model};
use super::tasks::{Call, Outcome, Tasks};
use super::{CallSort, Caller, Disturbance, HOSTS, Mix, Pace};
use crate::Dice;
use crate::service::Totals;
use crate::service::cluster::{Cluster, ClusterConfig, Handle, either};
use crate::service::code::{
    AnyCostly, Code, CommitTimes, Costly, CostlyCommand, InstantHandler, Sort, encode,
};
use crate::service::units::{FIRST, MILLISECOND, SECOND, Time, name};

const WARM_UP: Time = 20 * SECOND;
/// The pause of a closed loop after an error.
const BACKOFF: Time = 100 * MILLISECOND;
const PROBE_PERIOD: Time = SECOND;

/// The calls of one caller that have ended in the window.
#[derive(Default)]
pub(super) struct Counts {
    pub(super) latencies: Vec<Time>,
    pub(super) shed: u64,
    pub(super) late: u64,
    pub(super) last_error: Option<String>,
    /// The seconds in which the successful calls have begun.
    pub(super) seconds: BTreeSet<u64>,
}

#[derive(Default)]
pub(super) struct Measured {
    pub(super) window: Time,
    pub(super) callers: Vec<Counts>,
    /// The highest number of pending effects of each group.
    pub(super) pending_effects: Vec<usize>,
    /// The hosts that were unready, and the leaders that have changed.
    pub(super) incidents: BTreeSet<String>,
    pub(super) totals: Totals,
}

#[derive(Clone, Copy)]
enum Owner {
    Setup,
    Runner,
    Caller(usize),
    Probe(usize),
}

/// Begins a call with a unique number, at the given time.
type Begin = Box<dyn Fn(u64, Time) -> Call>;

struct Run<'a> {
    mix: &'a Mix,
    dice: Dice,
    tasks: Tasks<'a, Owner>,
    ids: Vec<u64>,
    begins: Vec<Begin>,
    measured: Measured,
}

fn outcome<T>(result: Result<T, impl Display>) -> Result<(), String> {
    result.map(drop).map_err(|it| it.to_string())
}

fn command(caller: &Caller, now: Time) -> Bytes {
    let command = CostlyCommand::Write {
        duration: caller.duration,
        second: now / SECOND,
        has_effect: caller.sort == CallSort::Order,
        result_bytes: caller.result_bytes,
    };
    command.encode(caller.bytes)
}

fn calls_of_first(host: &Handle, caller: Caller) -> Begin {
    let timeout = Duration::from_micros(caller.timeout);
    either!(host, host => {
        let host = host.with_load_shedding(timeout);
        Box::new(move |number, now| {
            let host = host.clone();
            Box::pin(async move {
                match caller.sort.has_command() {
                    true => outcome(host.write(encode(number, &command(&caller, now), 0)).await),
                    false => outcome(host.query(None).await),
                }
            })
        })
    })
}

fn calls_of_placed<M: AnyCostly>(group: &Placed<M>, caller: Caller) -> Begin {
    let idle_watches = Rc::new(RefCell::new(Vec::new()));
    let group = match caller.sort {
        CallSort::Watch => group.clone(),
        CallSort::Write
        | CallSort::Order
        | CallSort::Query
        | CallSort::ColdKey
        | CallSort::HotKey(_) => group.with_load_shedding(Duration::from_micros(caller.timeout)),
    };
    Box::new(move |number, now| {
        let (group, idle_watches) = (group.clone(), Rc::clone(&idle_watches));
        let question = (caller.duration, caller.bytes);
        let command = move || command(&caller, now);
        Box::pin(async move {
            match caller.sort {
                CallSort::Write | CallSort::Order => outcome(group.write(command()).await),
                CallSort::Query => outcome(group.query(question).await),
                CallSort::ColdKey => outcome(group.execute((!number, command())).await),
                CallSort::HotKey(key) => outcome(group.execute((key, command())).await),
                CallSort::Watch => {
                    let idle = idle_watches.borrow_mut().pop();
                    let mut watch = idle.unwrap_or_else(|| group.watch(question));
                    let answer = watch.next().await;
                    idle_watches.borrow_mut().push(watch);
                    outcome(answer)
                }
            }
        })
    })
}

fn group_name(mix: &Mix, group: usize) -> String {
    match mix.groups[group].is_first {
        true => String::new(),
        false => format!("g{group}"),
    }
}

/// Returns hosts with the default limits, whose jobs cost only what the mix says.
fn start_cluster<'a>(mix: &Mix, dice: &mut Dice, times: &'a CommitTimes) -> Cluster<'a> {
    let first = Costly::sort(times.get("").copied().unwrap_or(0));
    let mut config = ClusterConfig::draw(dice, HOSTS, first);
    (config.is_loaded, config.has_kinds, config.has_weights) = (true, true, true);
    (config.has_leases, config.has_apply_threads) = (false, true);
    (config.max_log_bytes, config.repair_after) = (Some(1 << 30), 300 * SECOND);
    (config.snapshot_padding, config.job_time) = (0, MILLISECOND / 10);
    let dice = Dice::new(dice.below(u64::MAX));
    let mut cluster = Cluster::new(dice, config, HOSTS, Code::Costly(times));
    cluster.network.latency = mix.round_trip / 2;
    cluster.network.bandwidth = Some(mix.bandwidth);
    for at in 0..HOSTS {
        let started = cluster.open(at).expect("the directory is empty");
        cluster.launch(at, started);
    }
    cluster
}

pub(super) fn run(mix: &Mix, mut dice: Dice) -> Measured {
    let groups = mix.groups.iter().enumerate();
    let times = groups.map(|(at, it)| (group_name(mix, at), it.commit_time));
    let times = CommitTimes::from_iter(times);
    let mut run = Run {
        mix,
        tasks: Tasks::new(start_cluster(mix, &mut dice, &times)),
        dice,
        ids: Vec::new(),
        begins: Vec::new(),
        measured: Measured::default(),
    };
    run.create_groups();
    run.start_callers();
    mix.disturbance.into_iter().for_each(|it| run.disturb(it));
    run.measure(WARM_UP);
    run.measure(Model::new(mix).window());
    let violation = run.tasks.cluster.history.lock().violation.take();
    run.measured.incidents.extend(violation);
    run.measured.totals = run.tasks.cluster.finish();
    for (caller, counts) in mix.callers.iter().zip(&run.measured.callers) {
        let totals = &mut run.measured.totals;
        *match caller.sort.has_command() {
            true => &mut totals.writes,
            false => &mut totals.reads,
        } += counts.latencies.len() as u64;
    }
    run.measured
}

impl Run<'_> {
    fn host(&self, at: usize) -> Handle {
        let host = self.tasks.cluster.handle(at, FIRST);
        host.expect("the host runs").clone()
    }

    fn pass(&mut self, time: Time) {
        let end = self.tasks.cluster.now + time;
        while self.tasks.next(end).is_some() {}
    }

    /// Makes a call before the callers start, and returns its result.
    fn complete<T: 'static, E: Display>(
        &mut self,
        at: usize,
        call: impl Future<Output = Result<T, E>> + 'static,
    ) -> T {
        let result = Rc::new(Cell::new(None));
        let slot = Rc::clone(&result);
        let call = Box::pin(async move { outcome(call.await.map(|it| slot.set(Some(it)))) });
        self.tasks.spawn(Owner::Setup, at, Some(60 * SECOND), call);
        if let Some((_, Outcome::Refused(error))) = self.tasks.next(Time::MAX) {
            panic!("a call fails in an idle cluster: {error}");
        }
        result.take().expect("a call hangs in an idle cluster")
    }

    fn create_groups(&mut self) {
        self.pass(5 * SECOND);
        let placement = self.host(0).placement();
        self.complete(0, async move { placement.enable().await });
        self.pass(3 * SECOND);
        for (at, &group) in self.mix.groups.iter().enumerate() {
            let (host, own_name) = (self.host(0), group_name(self.mix, at));
            let zone = self.tasks.cluster.config.zone(group.leader);
            let id = self.complete(0, async move {
                if group.is_first {
                    let moved = host.transfer_leader(name(group.leader)).await;
                    return outcome(moved).map(|()| FIRST);
                }
                let (placement, policy) = (host.placement(), Policy::replicas(3).leader_zone(zone));
                let kind = Costly::sort(group.commit_time).kind();
                let created = if group.commit_time > 0 {
                    let created = placement.create::<OnDisk<Costly>>(kind, &own_name, policy);
                    created.await.map(|it| it.id())
                } else {
                    let created = placement.create::<Costly>(kind, &own_name, policy);
                    created.await.map(|it| it.id())
                };
                created.map_err(|it| it.to_string())
            });
            self.ids.push(id);
        }
        let limit = self.tasks.cluster.now + 60 * SECOND;
        while (0..self.ids.len()).any(|it| !self.has_its_leader(it)) {
            assert!(self.tasks.cluster.now < limit, "a group lacks its leader");
            self.pass(SECOND);
        }
    }

    fn has_its_leader(&self, group: usize) -> bool {
        let (id, leader) = (self.ids[group], self.mix.groups[group].leader);
        if id == FIRST {
            return self.host(leader).is_leader();
        }
        let running = self.tasks.cluster.machines[leader].running.iter();
        let mut replicas = running.flat_map(|it| it.engine.placed_replicas(None));
        replicas.any(|it| it.group == id && it.is_leader)
    }

    fn connect<M: AnyCostly>(&mut self, caller: Caller) -> Begin {
        let placement = self.host(caller.host).placement();
        let name = group_name(self.mix, caller.group);
        let group = self.complete(caller.host, async move {
            let group = placement.group::<M>(&name).await?;
            group.ready().await.map(|()| group)
        });
        calls_of_placed(&group, caller)
    }

    fn run_effects<M: AnyCostly>(&mut self, at: usize, sort: Sort) {
        let runner = self.host(at).placement().effects::<M>(sort.kind());
        let call = Box::pin(async move { outcome(runner.run_errands(InstantHandler).await) });
        self.tasks.spawn(Owner::Runner, at, None, call);
    }

    fn start_callers(&mut self) {
        for &caller in &self.mix.callers {
            let begin = match self.mix.groups[caller.group] {
                group if group.is_first => calls_of_first(&self.host(caller.host), caller),
                group if group.commit_time > 0 => self.connect::<OnDisk<Costly>>(caller),
                _ => self.connect::<Costly>(caller),
            };
            self.begins.push(begin);
        }
        for at in 0..HOSTS {
            if self.mix.callers.iter().any(|it| it.sort == CallSort::Order) {
                self.run_effects::<Costly>(at, Sort::Memory);
                self.run_effects::<OnDisk<Costly>>(at, Sort::Disk);
            }
            self.tasks.set_timer(Owner::Probe(at), PROBE_PERIOD);
        }
        for (at, caller) in self.mix.callers.iter().enumerate() {
            let is_burst = matches!(caller.pace, Pace::Bursts(_));
            for _ in 0..caller.pace.width() {
                let delay = if is_burst { 0 } else { self.dice.below(SECOND) };
                self.tasks.set_timer(Owner::Caller(at), delay);
            }
        }
    }

    /// Lets the callers suffer a disturbance, and gives the hosts time to report its end.
    fn disturb(&mut self, disturbance: Disturbance) {
        self.measure(5 * SECOND);
        let cluster = &mut self.tasks.cluster;
        match disturbance {
            Disturbance::SlowPhase => {
                cluster.network.bandwidth = Some(self.mix.bandwidth / 20);
                self.measure(30 * SECOND);
                self.tasks.cluster.network.bandwidth = Some(self.mix.bandwidth);
            }
            Disturbance::LeaderChange => {
                cluster.network.isolate(0, cluster.now + 4 * SECOND);
                self.measure(4 * SECOND);
            }
        }
        self.measure(WARM_UP);
        self.measured.incidents.clear();
    }

    /// Replaces the measurements by those of a new window.
    fn measure(&mut self, window: Time) {
        self.measured.window = window;
        self.measured.callers = self.begins.iter().map(|_| Counts::default()).collect();
        self.measured.pending_effects = vec![0; self.ids.len()];
        let end = self.tasks.cluster.now + window;
        while let Some((owner, outcome)) = self.tasks.next(end) {
            match owner {
                Owner::Caller(at) => self.continue_caller(at, outcome),
                Owner::Probe(at) => self.continue_probe(at, outcome),
                Owner::Setup | Owner::Runner => panic!("a runner of effects has ended"),
            }
        }
    }

    fn continue_caller(&mut self, at: usize, outcome: Outcome) {
        let (caller, counts) = (&self.mix.callers[at], &mut self.measured.callers[at]);
        let (owner, now) = (Owner::Caller(at), self.tasks.cluster.now);
        let pause = match outcome {
            Outcome::Due => {
                let call = self.begins[at](self.tasks.cluster.next_number(), now);
                let timeout = Some(caller.timeout).filter(|_| caller.sort != CallSort::Watch);
                self.tasks.spawn(owner, caller.host, timeout, call);
                let delay = match caller.pace {
                    Pace::Open(rate) => {
                        let period = (SECOND as f64 / rate) as Time;
                        period / 2 + self.dice.below(period)
                    }
                    Pace::Bursts(_) => BURST_PERIOD,
                    Pace::Closed(_) => return,
                };
                return self.tasks.set_timer(owner, delay);
            }
            Outcome::Succeeded { latency } => {
                counts.latencies.push(latency);
                counts.seconds.insert((now - latency) / SECOND);
                LOOP_PERIOD.saturating_sub(latency)
            }
            Outcome::Refused(error) => {
                (counts.shed, counts.last_error) = (counts.shed + 1, Some(error));
                BACKOFF
            }
            Outcome::TimedOut => {
                counts.late += 1;
                0
            }
        };
        if caller.pace.loops().is_some() {
            self.tasks.set_timer(owner, pause);
        }
    }

    fn continue_probe(&mut self, at: usize, ended: Outcome) {
        let incident = match ended {
            Outcome::Due => {
                self.look_at_groups(at);
                let host = self.host(at);
                let call = Box::pin(async move { outcome(host.can_serve().await) });
                let timeout = Some(10 * SECOND);
                return self.tasks.spawn(Owner::Probe(at), at, timeout, call);
            }
            Outcome::Succeeded { .. } => None,
            Outcome::Refused(error) => Some(error),
            Outcome::TimedOut => Some("its probe does not end".to_owned()),
        };
        let incident = incident.map(|it| format!("{} has become unready: {it}", name(at)));
        self.measured.incidents.extend(incident);
        self.tasks.set_timer(Owner::Probe(at), PROBE_PERIOD);
    }

    /// Looks at the groups that a host is to lead.
    fn look_at_groups(&mut self, at: usize) {
        for group in (0..self.ids.len()).filter(|&it| self.mix.groups[it].leader == at) {
            if !self.has_its_leader(group) {
                let incident = format!("g{group} has lost its leader");
                self.measured.incidents.insert(incident);
            }
            let effects = self.tasks.cluster.machines[at].injector.effects();
            let pending = effects.get(&self.ids[group]).copied().unwrap_or(0);
            let highest = &mut self.measured.pending_effects[group];
            *highest = pending.max(*highest);
        }
    }
}

//! The groups and the writers of three real hosts.

use std::cell::{Cell, RefCell};
use std::path::Path;
use std::rc::Rc;

use almadia_host::{Bytes, HostBuilder, Placed, Policy, Replicated, Served};
use almadia_host_bench::{COMMAND, HOSTS, LastValue, Outcome, Tenant};
use futures_executor::LocalPool;
use futures_util::task::LocalSpawnExt;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};

use crate::engines::{Engines, address};
use crate::{Size, Totals, Workload};

/// The setup fails if one of its stages takes more steps.
const MAX_STEPS: usize = 120_000;
/// After this number of steps, new groups have their leaders, and sleep.
const CALM_STEPS: usize = 3000;

pub(crate) struct Hosts {
    engines: Engines,
    tasks: LocalPool,
    writes: Rc<Cell<u64>>,
    /// The handle of the first group on each host.
    first: Vec<Replicated<LastValue>>,
}

impl Hosts {
    fn start(directory: &Path, configure: fn(HostBuilder) -> HostBuilder) -> Outcome<Self> {
        let (engines, first) = Engines::start(directory, configure)?;
        let mut hosts = Self {
            engines,
            tasks: LocalPool::new(),
            writes: Rc::default(),
            first,
        };
        hosts.calm_down()?;
        Ok(hosts)
    }

    /// Starts groups on all hosts. Each host has the writers of the groups that it leads.
    pub(crate) fn start_plain(directory: &Path, size: Size) -> Outcome<Box<dyn Workload>> {
        let mut hosts = Self::start(directory, |builder| builder)?;
        let replicas = (0..size.groups).flat_map(|group| (0..HOSTS).map(move |at| (group, at)));
        let first = hosts.first.clone();
        let open = |(group, at): (usize, usize)| {
            let first = first[at].clone();
            async move { first.group(group as u64 + 2, LastValue::default()).await }
        };
        let opened = hosts.complete(replicas.map(open))?;
        hosts.calm_down()?;
        let led_by = |at: usize| {
            let led = opened.chunks(HOSTS).skip(at).step_by(HOSTS);
            led.map(move |replicas| replicas[at].clone())
        };
        for at in 0..HOSTS {
            let to = move || address(at).to_string();
            hosts.complete(led_by(at).map(|it| async move { it.transfer_leader(to()).await }))?;
        }
        hosts.calm_down()?;
        let write = async |group: &Replicated<LastValue>, command: Bytes| {
            group.write(command).await.expect("no host fails");
        };
        for at in 0..HOSTS {
            hosts.add_writers(size.writers / HOSTS, &led_by(at).collect(), write)?;
        }
        Ok(Box::new(hosts))
    }

    /// Starts placed services. All writers are on one host, which routes their writes.
    pub(crate) fn start_placed(directory: &Path, size: Size) -> Outcome<Box<dyn Workload>> {
        let with_kind = |it: HostBuilder| it.kind("tenant", |_| Served::new(Tenant::default()));
        let mut hosts = Self::start(directory, with_kind)?;
        let placement = hosts.first[0].placement();
        hosts.complete([placement.clone()].map(|it| async move { it.enable().await }))?;
        hosts.calm_down()?;
        let tenants = hosts.complete((0..size.groups).map(|number| {
            let (placement, name) = (placement.clone(), number.to_string());
            async move { placement.create("tenant", &name, Policy::replicas(3)).await }
        }))?;
        hosts.calm_down()?;
        let call = async |tenant: &Placed<Served<Tenant>>, command| {
            tenant.call(command).await.expect("no host fails");
        };
        hosts.add_writers(size.writers, &tenants.into(), call)?;
        Ok(Box::new(hosts))
    }

    fn calm_down(&mut self) -> Outcome {
        (0..CALM_STEPS).try_for_each(|_| self.step())
    }

    /// Makes all calls at once, and returns their results in the same order.
    fn complete<T: 'static, E: std::error::Error + 'static>(
        &mut self,
        calls: impl IntoIterator<Item: Future<Output = Result<T, E>> + 'static>,
    ) -> Outcome<Vec<T>> {
        let results = Rc::new(RefCell::new(Vec::new()));
        for (at, call) in calls.into_iter().enumerate() {
            let results = Rc::clone(&results);
            self.tasks.spawner().spawn_local(async move {
                let result = call.await;
                results.borrow_mut().push((at, result));
            })?;
        }
        for _ in 0..MAX_STEPS {
            if Rc::strong_count(&results) == 1 {
                let mut results = results.take();
                results.sort_by_key(|&(at, _)| at);
                return results.into_iter().map(|(_, it)| Ok(it?)).collect();
            }
            self.step()?;
        }
        Err("a call has no result".into())
    }

    /// Adds writers that write to these groups for ever. They begin with the next step.
    fn add_writers<G: 'static>(
        &self,
        count: usize,
        groups: &Rc<[G]>,
        write: impl AsyncFn(&G, Bytes) + Copy + 'static,
    ) -> Outcome {
        for seed in 0..count as u64 {
            let (groups, writes) = (Rc::clone(groups), Rc::clone(&self.writes));
            let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
            self.tasks.spawner().spawn_local(async move {
                loop {
                    let group = &groups[random.random_range(0..groups.len())];
                    write(group, Bytes::from_static(&COMMAND)).await;
                    writes.set(writes.get() + 1);
                }
            })?;
        }
        Ok(())
    }
}

impl Workload for Hosts {
    fn step(&mut self) -> Outcome {
        self.tasks.run_until_stalled();
        self.engines.step();
        Ok(())
    }

    fn totals(&self) -> Totals {
        Totals {
            writes: self.writes.get(),
            ..self.engines.totals()
        }
    }
}

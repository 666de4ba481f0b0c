//! One of the hosts of a cluster with a placed service for each tenant. Each service has a timer
//! that is never due during the benchmark.

use std::error::Error;
use std::io;
use std::rc::Rc;
use std::thread::sleep;
use std::time::{Duration, SystemTime};

use almadia_host::{
    Bytes, Context, HostBuilder, Placeable, Placed, Placement, Policy, Served, Service,
};
use pollster::block_on;
use serde::{Deserialize, Serialize};

use crate::service::{all, measure};
use crate::writers;

const NOTE: Bytes = Bytes::from_static(&[7; 16]);

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Tenant {
    uses: u64,
    expires: Option<SystemTime>,
}

#[derive(PartialEq, Serialize, Deserialize)]
enum Change {
    Use(Bytes),
    Expire,
}

impl Service for Tenant {
    type Command = Change;
    type Reply = u64;

    fn apply(&mut self, change: Change, context: &Context) -> u64 {
        let is_used = matches!(change, Change::Use(_));
        self.uses += u64::from(is_used);
        self.expires = is_used.then(|| context.time + Duration::from_secs(3600));
        self.uses
    }

    fn next_timer(&self) -> Option<(SystemTime, Change)> {
        Some((self.expires?, Change::Expire))
    }
}

impl Placeable for Tenant {
    type Question = ();
    type Answer = u64;

    fn answer(&self, (): ()) -> u64 {
        self.uses
    }
}

type Tenants = Rc<[Placed<Served<Tenant>>]>;

/// Creates the tenants, or finds them.
fn open(placement: &Placement, count: usize, creates: bool) -> Result<Tenants, Box<dyn Error>> {
    let each = (0..count).map(|it| (placement.clone(), it.to_string()));
    let opened = all(each.map(|(it, name)| async move {
        match creates {
            true => it.create("tenant", &name, Policy::replicas(3)).await,
            false => it.group(&name).await,
        }
    }))?;
    Ok(opened.into_iter().collect::<Result<_, _>>()?)
}

fn wait_for_replicas(placement: &Placement, count: usize) {
    while block_on(placement.local_replicas()).len() < count {
        // A long list takes the time of the host.
        sleep(Duration::from_micros(3 * count as u64));
    }
}

/// Answers each line of the input with one line. It knows the commands of
/// [`many::serve`](crate::many::serve), and these:
///
/// * `enable` enables placement. `create N` creates N tenants. `open N` only finds them, and
///   continues like `replicas N`.
/// * `replicas N` waits until this host has opened N replicas, as the creation of plain groups
///   does.
/// * `read N` also waits until these replicas have caught up, because a query needs only the
///   leader.
/// * `spread N` lets 256 writers choose among the first N tenants at random, on the first host.
/// * `first N` lets N writers write to the first group, on its leader.
pub(crate) fn serve(builder: HostBuilder, is_first: bool) -> Result<(), Box<dyn Error>> {
    let builder = builder.min_free_bytes(0);
    let builder = builder.kind("tenant", |_| Served::new(Tenant::default()));
    let host = builder.serve(Tenant::default())?;
    let (placement, mut tenants) = (host.placement(), Tenants::from([]));
    for line in io::stdin().lines() {
        let (line, mut answer) = (line?, String::new());
        let (command, number) = line.split_once(' ').unwrap_or((&line, "0"));
        let (number, each) = (number.parse()?, tenants.iter().cloned());
        match command {
            "enable" => block_on(placement.enable())?,
            "create" => tenants = open(&placement, number, true)?,
            "open" => {
                tenants = open(&placement, number, false)?;
                wait_for_replicas(&placement, number);
            }
            "replicas" => wait_for_replicas(&placement, number),
            "read" => {
                block_on(host.ready())?;
                for uses in all(each.map(|it| async move { it.query(()).await }))? {
                    assert_eq!(uses?, number as u64, "a write is lost or repeated");
                }
                block_on(host.ready_all())?;
            }
            "write" => {
                let uses = all(each.map(|it| async move { it.call(Change::Use(NOTE)).await }))?;
                uses.into_iter().try_for_each(|it| it.map(drop))?;
            }
            "spread" => {
                let writer = |_| {
                    let tenants = Rc::clone(&tenants);
                    async move || {
                        let tenant = &tenants[rand::random_range(0..number)];
                        tenant.call(Change::Use(NOTE)).await.expect("the host runs");
                    }
                };
                let count = if is_first { 256 } else { 0 };
                answer = measure(writers::run((0..count).map(writer).collect()))?;
            }
            _ => {
                let writer = |_| {
                    let host = host.clone();
                    async move || _ = host.call(Change::Use(NOTE)).await.expect("the host runs")
                };
                let count = if host.is_leader() { number } else { 0 };
                answer = measure(writers::run((0..count).map(writer).collect()))?;
            }
        }
        println!("{answer}");
    }
    Ok(())
}

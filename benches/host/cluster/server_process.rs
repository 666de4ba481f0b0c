//! One of three servers, which runs every third host of the cluster. It answers the lines of
//! [`servers`](crate::servers) with a number.

use std::io;
use std::path::Path;
use std::rc::Rc;
use std::thread::sleep;
use std::time::Duration;

use almadia_host::{Bytes, Host, Placed, Policy, Replicated, Served};
use almadia_host_bench::{COMMAND, Outcome, Tenant};
use pollster::block_on;

use crate::floor::WRITING;
use crate::processes::HOSTS;
use crate::service::all;
use crate::writers;

pub(crate) const GROUPS: usize = 1000;
/// A multiple of each number of hosts.
pub(crate) const WRITERS: usize = 264;

type Tenants = Rc<[Placed<Served<Tenant>>]>;

/// Opens the host with this position in `cluster`. The first host of each server forms the cluster.
fn open(directory: &Path, at: usize, cluster: &[String]) -> Outcome<Replicated<()>> {
    let builder = Host::builder(directory.join(at.to_string()))
        .listen(&*cluster[at])
        .cluster(&cluster[..HOSTS])
        .zone(format!("server-{}", at % HOSTS))
        .min_free_bytes(0)
        .kind("tenant", |_| Served::new(Tenant::default()));
    Ok(builder.open(())?)
}

/// Adds the further hosts as learners, and waits until the planner knows the zones of all.
fn form(host: &Replicated<()>, cluster: &[String]) -> Outcome {
    block_on(host.ready())?;
    for address in &cluster[HOSTS..] {
        block_on(host.add_learner(address))?;
    }
    let placement = host.placement();
    block_on(placement.enable())?;
    loop {
        let hosts = block_on(placement.report())?.hosts;
        if hosts.iter().filter(|it| !it.zone.is_empty()).count() == cluster.len() {
            return Ok(());
        }
        sleep(Duration::from_millis(100));
    }
}

/// Returns the handles of all services on a host. With `creates`, it creates them first.
fn tenants(host: &Replicated<()>, creates: bool) -> Outcome<Tenants> {
    let found = all((0..GROUPS).map(|number| {
        let (placement, name) = (host.placement(), number.to_string());
        async move {
            match creates {
                true => placement.create("tenant", &name, Policy::replicas(3)).await,
                false => placement.group(&name).await,
            }
        }
    }))?;
    Ok(found.into_iter().collect::<Result<_, _>>()?)
}

/// Lets the writers of this server write for one round. Returns the number of their writes.
fn round(handles: &[Tenants]) -> Outcome<usize> {
    let writer = |number: usize| {
        let tenants = Rc::clone(&handles[number % handles.len()]);
        async move || {
            let call = tenants[rand::random_range(0..GROUPS)].call(Bytes::from_static(&COMMAND));
            call.await.expect("the host runs");
        }
    };
    let writers = writers::run_for(WRITING, (0..WRITERS / HOSTS).map(writer).collect());
    let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    Ok(runtime.block_on(writers).len())
}

/// Writes to the first group, to the catalog and to each service.
fn write_to_each(host: &Replicated<()>, tenants: &Tenants) -> Outcome {
    block_on(host.write(Bytes::new()))?;
    block_on(
        host.placement()
            .set_policy("0", Policy::replicas(3).leader_zone("server-0")),
    )?;
    let calls = tenants.iter().cloned();
    let results = all(calls.map(|it| async move { it.call(Bytes::from_static(&COMMAND)).await }))?;
    results.into_iter().try_for_each(|it| it.map(drop))?;
    Ok(())
}

pub(crate) fn serve(directory: &str, address: &str, cluster: &[String]) -> Outcome {
    let me = cluster.iter().position(|it| it == address);
    let own = (me.ok_or("the address is not listed")?..cluster.len()).step_by(HOSTS);
    let hosts = own.clone().map(|at| open(directory.as_ref(), at, cluster));
    let hosts = hosts.collect::<Outcome<Vec<_>>>()?;
    let mut handles = Vec::new();
    for line in io::stdin().lines() {
        let answer = match &*line? {
            "form" => form(&hosts[0], cluster).map(|()| 0)?,
            "create" => tenants(&hosts[0], true)?.len(),
            "find" => {
                let found = hosts.iter().map(|it| tenants(it, false));
                handles = found.collect::<Outcome<_>>()?;
                0
            }
            "write" => round(&handles)?,
            "groups at risk" => {
                let names = own.clone().map(|at| &*cluster[at]);
                block_on(hosts[0].can_stop(names))?.groups.len()
            }
            _ => write_to_each(&hosts[0], &handles[0]).map(|()| 0)?,
        };
        println!("{answer}");
    }
    Ok(())
}

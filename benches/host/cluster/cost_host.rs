//! One of the hosts that are compared with the floor. It answers the lines that
//! [`floor`](crate::floor) lists.

use std::io;
use std::rc::Rc;
use std::time::Duration;

use almadia_host::{Bytes, HostBuilder, Placed, Placement, Policy, Replicated, Served};
use almadia_host_bench::{COMMAND, HOSTS, LastValue, Outcome, Tenant};
use pollster::block_on;

use crate::floor::{WRITERS, WRITING};
use crate::service::{all, open};
use crate::writers;

/// Lets this number of writers write to random groups for one round. Returns the number of writes.
fn round<G: 'static>(
    count: usize,
    groups: &Rc<[G]>,
    write: impl AsyncFn(&G, Bytes) + Copy + 'static,
) -> usize {
    let writer = |_| {
        let groups = Rc::clone(groups);
        async move || {
            let group = &groups[rand::random_range(0..groups.len())];
            write(group, Bytes::from_static(&COMMAND)).await;
        }
    };
    let writers = writers::run_for(WRITING, (0..count).map(writer).collect());
    let runtime = tokio::runtime::Builder::new_current_thread().build();
    runtime.expect("it needs no thread").block_on(writers).len()
}

/// Runs groups on all hosts. The writers of each group are on its leader.
pub(crate) fn serve_plain(builder: HostBuilder, address: &str, me: Option<usize>) -> Outcome {
    let mut groups = vec![builder.open(LastValue::default())?];
    let me = me.ok_or("the address is not listed")?;
    for line in io::stdin().lines() {
        let line = line?;
        let own: Rc<[_]> = groups.iter().skip(me).step_by(HOSTS).cloned().collect();
        let answer = match line.split_once(' ') {
            Some((_, count)) => open(&mut groups, count.parse()?).map(|()| 0)?,
            None if line == "lead" => {
                let missing = own.iter().filter(|it| !it.is_leader());
                let transfers = missing.map(|group| {
                    let group = group.with_timeout(Duration::from_secs(3));
                    let to = address.to_owned();
                    async move { group.transfer_leader(to).await }
                });
                all(transfers)?.len()
            }
            None => {
                let write = async |group: &Replicated<LastValue>, command: Bytes| {
                    group.write(command).await.expect("the host runs");
                };
                round(WRITERS / HOSTS, &own, write)
            }
        };
        println!("{answer}");
    }
    Ok(())
}

/// Creates this number of services.
fn create(placement: &Placement, count: usize) -> Outcome<Rc<[Placed<Served<Tenant>>]>> {
    block_on(placement.enable())?;
    let created = all((0..count).map(|number| {
        let (placement, name) = (placement.clone(), number.to_string());
        async move { placement.create("tenant", &name, Policy::replicas(3)).await }
    }))?;
    Ok(created.into_iter().collect::<Result<_, _>>()?)
}

/// Runs placed services. All writers are on the first host, which routes their writes.
pub(crate) fn serve_placed(builder: HostBuilder, is_first: bool) -> Outcome {
    let builder = builder.min_free_bytes(0);
    let builder = builder.kind("tenant", |_| Served::new(Tenant::default()));
    let host = builder.open(LastValue::default())?;
    let placement = host.placement();
    let (mut tenants, mut count) = (Rc::from([]), 0);
    for line in io::stdin().lines() {
        let line = line?;
        let answer = match line.split_once(' ') {
            Some((_, number)) => {
                count = number.parse()?;
                block_on(host.ready())?;
                if is_first {
                    tenants = create(&placement, count)?;
                }
                0
            }
            // The catalog chooses the leaders, so only replicas can be missing.
            None if line == "lead" => count - block_on(placement.local_replicas()).len(),
            None => {
                let call = async |tenant: &Placed<Served<Tenant>>, command: Bytes| {
                    tenant.call(command).await.expect("the host runs");
                };
                round(if is_first { WRITERS } else { 0 }, &tenants, call)
            }
        };
        println!("{answer}");
    }
    Ok(())
}

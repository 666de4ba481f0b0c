//! What a `Service` costs compared with the same `StateMachine`, and what the comparison of its
//! replicas costs.
//!
//! Three clusters take turns. The name of the folder of a cluster says what its hosts run.

use std::collections::BTreeMap;
use std::error::Error;
use std::io::{self, Read};
use std::path::Path;
use std::thread::sleep;
use std::time::Duration;

use almadia_host::{
    Bytes, Command, Context, Divergence, HostBuilder, Machine, Replicated, Service, StateMachine,
};
use serde::{Deserialize, Serialize};

use crate::processes::{Hosts, Load, Report};
use crate::service::KEYS;
use crate::{median, writers};

const KINDS: [&str; 3] = ["state-machine", "service", "service-without-digests"];
/// The differences are small, so they need many rounds.
const ROUNDS: usize = 15;
/// The speed of a disk changes within seconds. So in each round, the clusters take this number of
/// short turns.
const TURNS: usize = 6;
/// A cluster can be slightly faster than an equal one for as long as it runs. So new ones begin
/// after this number of rounds.
const ROUNDS_OF_CLUSTER: usize = 3;

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Values(BTreeMap<u64, Bytes>);

#[derive(PartialEq, Serialize, Deserialize)]
enum Change {
    Put { value: Bytes },
}

impl Service for Values {
    type Command = Change;
    type Reply = bool;

    fn apply(&mut self, Change::Put { value }: Change, context: &Context) -> bool {
        self.0.insert(context.index.0 % KEYS, value).is_some()
    }
}

impl StateMachine for Values {
    type Output = bool;

    fn apply(&mut self, command: &Command<'_>) -> bool {
        self.0
            .insert(command.index.0 % KEYS, Bytes::copy_from_slice(command.data))
            .is_some()
    }

    fn snapshot(&self) -> io::Result<Box<dyn Read + Send>> {
        Ok(Box::new(io::Cursor::new(
            rmp_serde::to_vec(self).map_err(io::Error::other)?,
        )))
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        *self = rmp_serde::from_read(from).map_err(io::Error::other)?;
        Ok(())
    }
}

pub(crate) fn serve(builder: HostBuilder, directory: &str) -> Result<(), Box<dyn Error>> {
    let is = |kind: &str| {
        Path::new(directory)
            .parent()
            .is_some_and(|it| it.ends_with(kind))
    };
    if is(KINDS[0]) {
        return answer(&builder.open(Values::default())?, async |host, value| {
            host.write(value).await.is_ok()
        });
    }
    let divergence = if is(KINDS[1]) {
        Divergence::Stop
    } else {
        Divergence::Ignore
    };
    let host = builder.on_divergence(divergence).serve(Values::default())?;
    answer(&host, async |host, value| {
        host.call(Change::Put { value }).await.is_ok()
    })
}

/// Writes for one turn after each line of the input, if this host leads.
fn answer<M: Machine>(
    host: &Replicated<M>,
    write: impl AsyncFn(&Replicated<M>, Bytes) -> bool + Copy + 'static,
) -> Result<(), Box<dyn Error>> {
    let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    for line in io::stdin().lines() {
        let load = Load::parse(&line?).ok_or("an unknown load")?;
        while !host.has_leader() {
            sleep(Duration::from_millis(10));
        }
        let writer = |_| {
            let (host, value) = (host.clone(), Bytes::from(vec![7; load.bytes]));
            async move || assert!(write(&host, value.clone()).await, "the host runs")
        };
        let count = if host.is_leader() { load.writers } else { 0 };
        let (time, all) = (writers::ROUND / TURNS as u32, (0..count).map(writer));
        let latencies = runtime.block_on(writers::run_for(time, all.collect()));
        println!(
            "{}",
            latencies
                .iter()
                .map(u64::to_string)
                .collect::<Vec<_>>()
                .join(" ")
        );
    }
    Ok(())
}

/// Starts a new cluster of each kind, and adds its rounds to the reports.
fn measure(directory: &Path, reports: &mut [Vec<Report>]) -> Result<(), Box<dyn Error>> {
    let load = Load {
        groups: 1,
        writers: 64,
        bytes: 128,
    };
    let clusters = KINDS
        .iter()
        .map(|kind| Hosts::start_as("typed", &directory.join(kind)));
    let mut clusters = clusters.collect::<Result<Vec<_>, _>>()?;
    for cluster in &mut clusters {
        // The first turn includes the election.
        cluster.measure(load)?;
    }
    for _ in 0..ROUNDS_OF_CLUSTER {
        let mut turns = KINDS.map(|_| Vec::new());
        for turn in 0..TURNS {
            for at in (0..KINDS.len()).map(|it| (it + turn) % KINDS.len()) {
                turns[at].push(clusters[at].measure(load)?);
            }
        }
        for (reports, turns) in reports.iter_mut().zip(turns) {
            reports.push(Report::sum_of(turns));
        }
    }
    Ok(())
}

pub(crate) fn compare(directory: &Path) -> Result<(), Box<dyn Error>> {
    let mut reports = KINDS.map(|_| Vec::new());
    for number in 0..ROUNDS / ROUNDS_OF_CLUSTER {
        measure(&directory.join(number.to_string()), &mut reports)?;
    }
    println!("64 writers, 128 bytes");
    for (kind, reports) in KINDS.iter().zip(&reports) {
        println!("{kind}: {}", Report::median_of(reports.clone()));
    }
    for (name, other) in [("service_64", &reports[0]), ("digests_64", &reports[2])] {
        let ratios = reports[1]
            .iter()
            .zip(other)
            .map(|(own, other)| own.per_second() / other.per_second());
        println!("RATIO {name} {:.2}", median(ratios.collect()));
    }
    println!();
    Ok(())
}

//! One of the hosts. It measures writes to the groups that it leads.

use std::collections::BTreeMap;
use std::error::Error;
use std::io::{self, Read};
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::thread::sleep;
use std::time::Duration;

use almadia_host::{Bytes, Command, HostBuilder, Replicated, StateMachine};

use crate::processes::Load;
use crate::writers;

pub(crate) const KEYS: u64 = 10_000;

/// The number of spaces at the end of each snapshot of this process.
static BALLAST: AtomicU64 = AtomicU64::new(0);

/// The last values of as many keys as in etcd.
#[derive(Default)]
pub(crate) struct Values(BTreeMap<u64, Vec<u8>>);

impl StateMachine for Values {
    type Output = ();

    fn apply(&mut self, command: &Command<'_>) {
        self.0.insert(command.index.0 % KEYS, command.data.to_vec());
    }

    fn snapshot(&self) -> io::Result<Box<dyn Read + Send>> {
        let json = serde_json::to_vec(&self.0)?;
        let ballast = io::repeat(b' ').take(BALLAST.load(Relaxed));
        Ok(Box::new(io::Cursor::new(json).chain(ballast)))
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        let mut from = io::BufReader::new(from);
        let mut json = serde_json::Deserializer::from_reader(&mut from);
        self.0 = serde::Deserialize::deserialize(&mut json)?;
        io::copy(&mut from, &mut io::sink()).map(drop)
    }
}

/// Answers each line of the input with one line. `lead BYTES` makes this host the leader, with so
/// much ballast in its snapshots. `term` returns the term. `rate WRITES BYTES`
/// and a [`Load`] return the latencies of one round.
pub(crate) fn serve(builder: HostBuilder, address: &str) -> Result<(), Box<dyn Error>> {
    let host = builder.open(Values::default())?;
    let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    let mut groups = vec![host.clone()];
    for line in io::stdin().lines() {
        let line = line?;
        let numbers = match *line.split(' ').collect::<Vec<_>>() {
            ["lead", bytes] => {
                BALLAST.store(bytes.parse()?, Relaxed);
                runtime.block_on(host.ready())?;
                runtime.block_on(host.transfer_leader(address))?;
                Vec::new()
            }
            ["term"] => vec![host.status().term],
            ["rate", rate, bytes] => {
                runtime.block_on(host.ready())?;
                let rate = if host.is_leader() { rate.parse()? } else { 0 };
                let (host, command) = (host.clone(), Bytes::from(vec![7; bytes.parse()?]));
                let write = async move || host.write(command.clone()).await.expect("the host runs");
                runtime.block_on(writers::run_at(rate, write))
            }
            _ => {
                let load = Load::parse(&line).ok_or("an unknown load")?;
                runtime.block_on(writers::run(writers_for(&mut groups, load)?))
            }
        };
        let numbers: Vec<String> = numbers.iter().map(u64::to_string).collect();
        println!("{}", numbers.join(" "));
    }
    Ok(())
}

/// Opens the groups of a load, and returns the writers for those that this host leads.
fn writers_for(
    groups: &mut Vec<Replicated<Values>>,
    load: Load,
) -> Result<Vec<impl AsyncFn() + use<>>, Box<dyn Error>> {
    let known = groups.len();
    open(groups, load.groups)?;
    // A look at the idle groups in each round would count as a cost of the writes.
    let (new, groups) = (&groups[known..], &groups[..load.groups.min(load.writers)]);
    for group in new.iter().chain(groups) {
        while !group.has_leader() {
            sleep(Duration::from_millis(10));
        }
    }
    let led: Vec<_> = groups.iter().filter(|it| it.is_leader()).collect();
    // Each host gets a share of the writers that matches its share of the groups.
    let writers = (load.writers * led.len()).div_ceil(groups.len());
    let command = Bytes::from(vec![7; load.bytes]);
    let groups: Rc<[Replicated<Values>]> = led.into_iter().cloned().collect();
    let writer = |number: usize| {
        let (groups, command) = (Rc::clone(&groups), command.clone());
        async move || {
            let written = groups[number % groups.len()].write(command.clone()).await;
            written.expect("the host runs");
        }
    };
    Ok((0..writers).map(writer).collect())
}

/// Opens further groups. Many at once share the round trips.
pub(crate) fn open<M: StateMachine + Default>(
    groups: &mut Vec<Replicated<M>>,
    count: usize,
) -> Result<(), Box<dyn Error>> {
    let openings = (groups.len() + 1..=count).map(|id| {
        let first = groups[0].clone();
        async move { first.group(id as u64, M::default()).await }
    });
    for opened in all(openings)? {
        groups.push(opened?);
    }
    Ok(())
}

/// Makes all calls at once, and returns their results.
pub(crate) fn all<T: 'static>(
    calls: impl Iterator<Item: Future<Output = T> + 'static>,
) -> Result<Vec<T>, Box<dyn Error>> {
    let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    let local = tokio::task::LocalSet::new();
    runtime.block_on(local.run_until(async {
        let tasks: Vec<_> = calls.map(tokio::task::spawn_local).collect();
        let mut results = Vec::new();
        for task in tasks {
            results.push(task.await?);
        }
        Ok(results)
    }))
}

/// Runs a round, and returns its latencies as a line.
pub(crate) fn measure(round: impl Future<Output = writers::Latencies>) -> io::Result<String> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build()?;
    Ok(runtime
        .block_on(round)
        .iter()
        .map(u64::to_string)
        .collect::<Vec<_>>()
        .join(" "))
}

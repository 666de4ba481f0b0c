//! One of the hosts. It measures writes to the groups that it leads.

use std::collections::BTreeMap;
use std::error::Error;
use std::io::{self, Read};
use std::rc::Rc;
use std::thread::sleep;
use std::time::Duration;

use almadia_host::{Bytes, Command, Host, Replicated, StateMachine};

use crate::processes::Load;
use crate::writers;

pub(crate) const KEYS: u64 = 10_000;

/// The last values of as many keys as in etcd.
#[derive(Default)]
struct Values(BTreeMap<u64, Vec<u8>>);

impl StateMachine for Values {
    type Output = ();

    fn apply(&mut self, command: &Command<'_>) {
        self.0.insert(command.index.0 % KEYS, command.data.to_vec());
    }

    fn snapshot(&self) -> io::Result<Box<dyn Read + Send>> {
        let json = serde_json::to_vec(&self.0)?;
        Ok(Box::new(io::Cursor::new(json)))
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        self.0 = serde_json::from_reader(from)?;
        Ok(())
    }
}

pub(crate) fn serve(
    directory: &str,
    address: &str,
    cluster: &[String],
) -> Result<(), Box<dyn Error>> {
    let host = Host::builder(directory)
        .listen(address)
        .cluster(cluster)
        .open(Values::default())?;
    let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    let mut groups = vec![host.clone()];
    for line in io::stdin().lines() {
        let line = line?;
        let load = Load::parse(&line).ok_or("an unknown load")?;
        open(&mut groups, load.groups)?;
        while groups.iter().any(|group| group.status().leader.is_none()) {
            sleep(Duration::from_millis(10));
        }
        let led: Vec<&Replicated<Values>> =
            groups.iter().filter(|it| it.status().is_leader).collect();
        // All hosts together have about so many.
        let writers = (load.writers * led.len()).div_ceil(groups.len());
        let latencies = runtime.block_on(writers::run(writers_for(&led, writers, load.bytes)));
        let latencies: Vec<String> = latencies.iter().map(u64::to_string).collect();
        println!("{}", latencies.join(" "));
    }
    Ok(())
}

fn writers_for(
    groups: &[&Replicated<Values>],
    writers: usize,
    bytes: usize,
) -> Vec<impl AsyncFn() + use<>> {
    let command = Bytes::from(vec![7; bytes]);
    let groups: Rc<[Replicated<Values>]> = groups.iter().map(|&it| it.clone()).collect();
    let writer = |number: usize| {
        let (groups, command) = (Rc::clone(&groups), command.clone());
        async move || {
            let written = groups[number % groups.len()].write(command.clone()).await;
            written.expect("the host runs");
        }
    };
    (0..writers).map(writer).collect()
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

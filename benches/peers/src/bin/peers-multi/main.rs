//! `almadia::multi` with `almadia-wal`, beside raft-rs with raft-engine, in three processes on Linux.
//!
//! ```sh
//! cargo run --release -p almadia-peers --bin peers-multi -- [CASE]... [rounds=N] [seconds=N] [writes=N]
//! ```
//!
//! A case is `GROUPSxTHREADS`, such as `1000x2`, or `idle`. `writes` is the number of outstanding
//! writes in the cluster. `only=almadia` or `only=raft-rs` runs one side, for a profiler. The logs
//! are in `TMPDIR`, which should be on a disk.
//!
//! This file starts the processes, checks their results, and prints the table. `node` has all that
//! the two sides share.

mod almadia_side;
mod node;
mod raft_rs_side;

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};
use std::{env, thread};

use node::{MACHINES, Report};

type Result<T = (), E = Box<dyn std::error::Error + Send + Sync>> = std::result::Result<T, E>;

const SIDES: [&str; 2] = ["almadia", "raft-rs"];
const CASES: &str = "1x1 1x2 1000x1 1000x2 20000x1 20000x2 idle";
const IDLE_GROUPS: u64 = 100_000;
const WARM_UP: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_secs(5);
const PATIENCE: Duration = Duration::from_secs(120);

struct Process(Child, BufReader<ChildStdout>);

impl Process {
    fn send(&mut self, line: &str) -> Result {
        Ok(writeln!(self.0.stdin.as_ref().ok_or("no pipe")?, "{line}")?)
    }

    fn read(&mut self) -> Result<String> {
        let mut line = String::new();
        match self.1.read_line(&mut line)? {
            0 => Err("a node has ended".into()),
            _ => Ok(line.trim().to_owned()),
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

struct Cluster {
    processes: Vec<Process>,
    _directory: tempfile::TempDir,
}

fn sum(reports: &[Report], field: impl Fn(&Report) -> u64) -> u64 {
    reports.iter().map(field).fold(0, u64::wrapping_add)
}

impl Cluster {
    /// Starts the processes, and waits until each group has a leader.
    fn start(side: &str, groups: u64, threads: u64) -> Result<Self> {
        let (directory, mut processes) = (tempfile::tempdir()?, Vec::new());
        for machine in 1..=MACHINES {
            let mut child = Command::new(env::current_exe()?)
                .args(["node", side])
                .args([machine, groups, threads].map(|it| it.to_string()))
                .arg(directory.path().join(machine.to_string()))
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .spawn()?;
            let output = BufReader::new(child.stdout.take().ok_or("no pipe")?);
            processes.push(Process(child, output));
        }
        let ports: Vec<_> = Result::from_iter(processes.iter_mut().map(Process::read))?;
        (processes.iter_mut()).try_for_each(|it| it.send(&ports.join(" ")))?;
        let mut cluster = Self {
            processes,
            _directory: directory,
        };
        let leaders = |all: &[Report]| sum(all, |it| it.leaders) == groups;
        cluster.wait("leaders", "a leader for each group", leaders)?;
        Ok(cluster)
    }

    fn ask(&mut self, order: &str) -> Result<Vec<Report>> {
        (self.processes.iter_mut()).try_for_each(|it| it.send(order))?;
        let processes = self.processes.iter_mut();
        Result::from_iter(processes.map(|it| Report::parse(&it.read()?)))
    }

    fn wait(&mut self, order: &str, goal: &str, is_met: impl Fn(&[Report]) -> bool) -> Result {
        let start = Instant::now();
        while !is_met(&self.ask(order)?) {
            if start.elapsed() > PATIENCE {
                return Err(format!("waited in vain for {goal}").into());
            }
            thread::sleep(node::TICK);
        }
        Ok(())
    }

    /// Checks that each machine applies exactly the acknowledged writes, in the same order.
    fn verify(&mut self) -> Result {
        self.wait("report", "equal replicas", |all| {
            let acknowledged = (sum(all, |it| it.acked), sum(all, |it| it.acked_sum));
            all.iter().all(|it| {
                (it.applied, it.applied_sum) == acknowledged
                    && (it.unfinished, it.digest) == (0, all[0].digest)
            })
        })
    }
}

struct Options {
    sides: Vec<&'static str>,
    rounds: usize,
    seconds: u64,
    writes: u64,
}

/// Returns the writes per second, and the processor time of all processes for a write in µs.
fn busy(side: &str, groups: u64, threads: u64, options: &Options) -> Result<Vec<f64>> {
    let mut cluster = Cluster::start(side, groups, threads)?;
    let window = options.writes.div_ceil(groups.min(MACHINES * threads));
    cluster.ask(&format!("random {window}"))?;
    thread::sleep(WARM_UP);
    let (before, start) = (cluster.ask("report")?, Instant::now());
    thread::sleep(Duration::from_secs(options.seconds));
    let (after, time) = (cluster.ask("random 0")?, start.elapsed());
    cluster.verify()?;
    let rise = |field: fn(&Report) -> u64| (sum(&after, field) - sum(&before, field)) as f64;
    let writes = rise(|it| it.acked);
    Ok(vec![
        writes / time.as_secs_f64(),
        rise(|it| it.micros) / writes,
    ])
}

/// Returns the resident memory of a process, in MB.
fn idle(side: &str, options: &Options) -> Result<Vec<f64>> {
    let mut cluster = Cluster::start(side, IDLE_GROUPS, 1)?;
    cluster.ask(&format!("once {}", options.writes.div_ceil(MACHINES)))?;
    cluster.verify()?;
    thread::sleep(PAUSE);
    let reports = cluster.ask("report")?;
    if sum(&reports, |it| it.acked) != IDLE_GROUPS {
        return Err("some groups have had no write".into());
    }
    let bytes = sum(&reports, |it| it.resident_bytes) / MACHINES;
    Ok(vec![bytes as f64 / 1e6])
}

/// Returns the lowest value, the median and the highest value.
fn spread(values: impl Iterator<Item = f64>) -> [f64; 3] {
    let mut values = Vec::from_iter(values);
    values.sort_by(f64::total_cmp);
    let last = values.len() - 1;
    let median = values[last / 2].midpoint(values[last.div_ceil(2)]);
    [values[0], median, values[last]]
}

fn compare(case: &str, options: &Options) -> Result {
    let mut results = vec![Vec::new(); options.sides.len()];
    for round in 0..options.rounds {
        for turn in 0..options.sides.len() {
            let at = (round + turn) % options.sides.len();
            let side = options.sides[at];
            results[at].push(match case.split_once('x') {
                Some((groups, threads)) => busy(side, groups.parse()?, threads.parse()?, options)?,
                None => idle(side, options)?,
            });
        }
    }
    let units: &[_] = match case {
        "idle" => &["MB a process"],
        _ => &["writes/s", "µs a write"],
    };
    for (at, &unit) in units.iter().enumerate() {
        print!("{case:8} {unit:12}");
        for (side, rounds) in options.sides.iter().zip(&results) {
            print!(
                "  {side} {:10.2}",
                spread(rounds.iter().map(|it| it[at]))[1]
            );
        }
        if let [own, peer] = &results[..] {
            let ratios = own.iter().zip(peer).map(|(own, peer)| match unit {
                "writes/s" => own[at] / peer[at],
                _ => peer[at] / own[at],
            });
            let [low, median, high] = spread(ratios);
            print!("  ratio {median:.2} ({low:.2} to {high:.2})");
        }
        println!();
    }
    Ok(())
}

fn main() -> Result {
    let arguments = Vec::from_iter(env::args().skip(1));
    match &Vec::from_iter(arguments.iter().map(String::as_str))[..] {
        ["node", "almadia", rest @ ..] => return node::run::<almadia_side::Almadia>(rest),
        ["node", "raft-rs", rest @ ..] => return node::run::<raft_rs_side::RaftRs>(rest),
        _ => {}
    }
    let mut options = Options {
        sides: SIDES.into(),
        rounds: 5,
        seconds: 4,
        writes: 3072,
    };
    let is_count = |text: &str| text.parse::<u32>().is_ok_and(|it| it > 0);
    let is_busy = |(groups, threads)| is_count(groups) && is_count(threads);
    let mut cases = Vec::new();
    for argument in &arguments {
        match argument.split_once('=') {
            Some(("rounds", it)) if is_count(it) => options.rounds = it.parse()?,
            Some(("seconds", it)) if is_count(it) => options.seconds = it.parse()?,
            Some(("writes", it)) if is_count(it) => options.writes = it.parse()?,
            Some(("only", it)) if SIDES.contains(&it) => options.sides.retain(|&side| side == it),
            None if argument == "idle" || argument.split_once('x').is_some_and(is_busy) => {
                cases.push(argument.as_str());
            }
            _ => {
                let usage = "GROUPSxTHREADS, idle, rounds=N, seconds=N, writes=N or only=SIDE";
                return Err(format!("instead of `{argument}`, use {usage}").into());
            }
        }
    }
    if cases.is_empty() {
        cases.extend(CASES.split(' '));
    }
    cases.into_iter().try_for_each(|it| compare(it, &options))
}

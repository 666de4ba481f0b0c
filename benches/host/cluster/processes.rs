//! The processes of the hosts, and what they cost.

use std::collections::BTreeMap;
use std::error::Error;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::RecvTimeoutError;
use std::time::{Duration, Instant};
use std::{fmt, io};

use almadia_processes::{Dialogue, free_address, memory_bytes, thread_seconds, threads};

use crate::writers::{Latencies, ROUND};

pub(crate) const HOSTS: usize = 3;
const ENDED: &str = "a host has ended. Its error is above";

/// What is written at the same time.
#[derive(Clone, Copy)]
pub(crate) struct Load {
    pub(crate) groups: usize,
    pub(crate) writers: usize,
    pub(crate) bytes: usize,
}

impl Load {
    pub(crate) fn parse(line: &str) -> Option<Self> {
        let mut numbers = line.split(' ').map(|it| it.parse().ok());
        Some(Self {
            groups: numbers.next()??,
            writers: numbers.next()??,
            bytes: numbers.next()??,
        })
    }
}

/// What one round has shown.
#[derive(Clone)]
pub(crate) struct Report {
    latencies: Latencies,
    /// The processor time of the threads, in seconds, by their names.
    threads: BTreeMap<String, f64>,
}

impl Report {
    pub(crate) fn new(mut latencies: Latencies, threads: BTreeMap<String, f64>) -> Self {
        latencies.sort_unstable();
        Self { latencies, threads }
    }

    /// Returns the round that consists of these parts.
    pub(crate) fn sum_of(parts: Vec<Self>) -> Self {
        let (mut latencies, mut threads) = (Latencies::new(), BTreeMap::new());
        for part in parts {
            latencies.extend(part.latencies);
            for (name, time) in part.threads {
                *threads.entry(name).or_default() += time;
            }
        }
        Self::new(latencies, threads)
    }

    /// Returns the round with the median speed.
    pub(crate) fn median_of(mut reports: Vec<Self>) -> Self {
        reports.sort_by_key(|it| it.latencies.len());
        reports.swap_remove(reports.len() / 2)
    }

    /// Returns the latency in microseconds that this share of the calls stays within.
    pub(crate) fn latency(&self, percent: usize) -> u64 {
        let latency = self.latencies.get(self.latencies.len() * percent / 100);
        latency.copied().unwrap_or_default()
    }

    /// Returns the processor time for each call, in seconds.
    pub(crate) fn cpu_per_call(&self) -> f64 {
        self.threads.values().sum::<f64>() / self.latencies.len().max(1) as f64
    }

    pub(crate) fn per_second(&self) -> f64 {
        self.latencies.len() as f64 / ROUND.as_secs_f64()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [half, late] = [50, 99].map(|it| self.latency(it));
        let writes = self.latencies.len().max(1) as f64;
        let cpu: f64 = self.threads.values().sum();
        write!(
            f,
            "{:.0} writes/s, median latency {half} µs, 99 % within {late} µs, {:.1} µs CPU time a write",
            self.per_second(),
            self.cpu_per_call() * 1e6
        )?;
        let threads = self.threads.iter().filter(|(_, time)| **time > 0.02 * cpu);
        let threads: Vec<String> = threads
            .map(|(name, time)| format!("{name} {:.1}", time / writes * 1e6))
            .collect();
        write!(f, " ({})", threads.join(", "))
    }
}

/// Returns what the threads have used since then.
pub(crate) fn cpu_time_since(
    before: &BTreeMap<String, f64>,
    mut now: BTreeMap<String, f64>,
) -> BTreeMap<String, f64> {
    for (name, time) in &mut now {
        *time -= before.get(name).copied().unwrap_or_default();
    }
    now
}

/// Returns free addresses of this machine.
pub(crate) fn addresses(count: usize) -> Result<Vec<String>, Box<dyn Error>> {
    (0..count).map(|_| Ok(free_address()?)).collect()
}

/// Processes that run a host each.
pub(crate) struct Hosts {
    program: PathBuf,
    kind: &'static str,
    directory: PathBuf,
    addresses: Vec<String>,
    running: Vec<Dialogue>,
}

impl Hosts {
    pub(crate) fn start(directory: &Path) -> Result<Self, Box<dyn Error>> {
        Self::start_as("host", directory)
    }

    /// Starts the processes with `kind` as their first argument.
    pub(crate) fn start_as(kind: &'static str, directory: &Path) -> Result<Self, Box<dyn Error>> {
        Self::start_program(std::env::current_exe()?, kind, directory)
    }

    pub(crate) fn start_program(
        program: PathBuf,
        kind: &'static str,
        directory: &Path,
    ) -> Result<Self, Box<dyn Error>> {
        Self::start_some(program, kind, directory, HOSTS)
    }

    /// Starts three hosts, and chooses this number of addresses.
    pub(crate) fn start_some(
        program: PathBuf,
        kind: &'static str,
        directory: &Path,
        count: usize,
    ) -> Result<Self, Box<dyn Error>> {
        // A port can be chosen again, so each cluster needs its own directory.
        static CLUSTERS: AtomicUsize = AtomicUsize::new(0);
        let number = CLUSTERS.fetch_add(1, Ordering::Relaxed);
        let directory = directory.join(format!("cluster-{number}"));
        std::fs::create_dir_all(&directory)?;
        let mut hosts = Self {
            program,
            kind,
            directory,
            addresses: addresses(count)?,
            running: Vec::new(),
        };
        (0..HOSTS).try_for_each(|_| hosts.start_next())?;
        Ok(hosts)
    }

    /// Starts the first host that does not run.
    pub(crate) fn start_next(&mut self) -> Result<(), Box<dyn Error>> {
        let (at, mut command) = (self.running.len(), Command::new(&self.program));
        command.arg(self.kind).arg(self.directory_of(at));
        command.arg(&self.addresses[at]).args(&self.addresses);
        self.running.push(Dialogue::start(&mut command)?);
        Ok(())
    }

    pub(crate) fn directory_of(&self, at: usize) -> PathBuf {
        self.directory.join(&self.addresses[at])
    }

    /// Sends a line to one host, and returns its answer.
    pub(crate) fn answer(&mut self, at: usize, line: &str) -> Result<String, Box<dyn Error>> {
        self.running[at].send(line)?;
        Ok(self.running[at].receive(Duration::MAX).map_err(|_| ENDED)?)
    }

    /// Sends a line to all hosts, and returns the sum of the numbers that they answer.
    pub(crate) fn sum(&mut self, line: &str) -> Result<u64, Box<dyn Error>> {
        self.running.iter_mut().try_for_each(|it| it.send(line))?;
        let answers = self.running.iter_mut().map(|host| {
            let answer = host.receive(Duration::MAX).map_err(|_| ENDED)?;
            Ok(answer.trim().parse::<u64>()?)
        });
        answers.sum()
    }

    pub(crate) fn count(&self) -> usize {
        self.running.len()
    }

    pub(crate) fn kill_last(&mut self) {
        self.running.pop();
    }

    /// Sends a line to these hosts. Returns whether all of them have answered in time.
    pub(crate) fn ask(
        &mut self,
        hosts: Range<usize>,
        line: &str,
        limit: Duration,
    ) -> Result<bool, Box<dyn Error>> {
        let (hosts, end) = (&mut self.running[hosts], Instant::now() + limit);
        hosts.iter_mut().try_for_each(|it| it.send(line))?;
        for host in hosts {
            match host.receive(end.saturating_duration_since(Instant::now())) {
                Ok(_) => {}
                Err(RecvTimeoutError::Timeout) => return Ok(false),
                Err(RecvTimeoutError::Disconnected) => return Err(ENDED.into()),
            }
        }
        Ok(true)
    }

    fn ids(&self) -> impl Iterator<Item = u32> {
        self.running.iter().map(|host| host.process.id())
    }

    /// Returns the processor time of all hosts so far.
    pub(crate) fn cpu_seconds(&self) -> Result<f64, Box<dyn Error>> {
        Ok(thread_seconds(self.ids())?.values().sum())
    }

    /// Returns the processor time of each thread with this name, by its process and its id.
    pub(crate) fn seconds_of_each(&self, name: &str) -> io::Result<BTreeMap<(u32, u32), f64>> {
        let mut seconds = BTreeMap::new();
        for process in self.ids() {
            let named = threads([process])?.into_iter().filter(|it| it.name == name);
            seconds.extend(named.map(|it| ((process, it.id), it.seconds)));
        }
        Ok(seconds)
    }

    /// Returns the current and the largest resident memory of each process, in bytes.
    pub(crate) fn memory(&self) -> Result<Vec<[u64; 2]>, Box<dyn Error>> {
        self.ids().map(|id| Ok(memory_bytes(id)?)).collect()
    }

    /// Writes for one round, on all hosts at once.
    pub(crate) fn measure(&mut self, load: Load) -> Result<Report, Box<dyn Error>> {
        self.measure_line(&format!("{} {} {}", load.groups, load.writers, load.bytes))
    }

    /// Sends a line to all hosts, which answer with the latencies of one round.
    pub(crate) fn measure_line(&mut self, line: &str) -> Result<Report, Box<dyn Error>> {
        let mut latencies = Latencies::new();
        let before = thread_seconds(self.ids())?;
        for host in &mut self.running {
            host.send(line)?;
        }
        for host in &mut self.running {
            let line = host.receive(Duration::MAX).map_err(|_| ENDED)?;
            let numbers = line.split_whitespace().map(str::parse);
            latencies.extend(numbers.collect::<Result<Latencies, _>>()?);
        }
        let threads = cpu_time_since(&before, thread_seconds(self.ids())?);
        Ok(Report::new(latencies, threads))
    }
}

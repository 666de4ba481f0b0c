//! Starts the hosts on their disks, cuts their power, and compares what they find with what they
//! have acknowledged. Does not choose the faults.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::os::fd::OwnedFd;
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};
use std::{env, mem};

use almadia_harness::Dice;
use almadia_host_tests::{TIMEOUT, sockets};
use almadia_processes::Process;
use tempfile::TempDir;

use super::device::{Device, Power, run};
use super::program::{GROUPS, Report, SETUP, Setup};

/// The last acknowledged number of each group and writer.
type Writes = BTreeMap<(String, String), u64>;

/// What the current process of a host has reported.
#[derive(Clone, Debug, Default)]
pub(super) struct Progress {
    groups: usize,
    pub(super) writes: u64,
    status: String,
}

/// What all processes have reported.
#[derive(Default)]
pub(super) struct Ledger {
    acknowledged: Writes,
    pub(super) hosts: [Progress; 3],
    /// The lost writes and the duplicates.
    violations: Vec<String>,
    /// The errors with which processes have ended.
    pub(super) errors: Vec<String>,
}

impl Ledger {
    /// Records a report of a process. It must find all writes that were acknowledged `earlier`
    /// than its start.
    fn record(&mut self, at: usize, earlier: &Writes, report: Report) {
        match report {
            Report::Found(group, found) => {
                for ((_, writer), &last) in earlier.iter().filter(|it| it.0.0 == group) {
                    let kept = found.last.get(writer).copied().unwrap_or(0);
                    if kept < last {
                        let text = format!("{group} has {kept} of {last} writes of start {writer}");
                        self.violations.push(text);
                    }
                }
                self.violations.extend(found.wrong_steps);
                self.hosts[at].groups += 1;
            }
            Report::Acknowledged(group, writer, number) => {
                self.acknowledged.insert((group, writer), number);
                self.hosts[at].writes += 1;
            }
            Report::Status(status) => self.hosts[at].status = status,
            Report::Failed(error) => self.errors.push(error),
        }
    }
}

#[derive(Debug, PartialEq)]
pub(super) enum Failure {
    /// Acknowledged writes are lost, or were applied twice.
    Writes(Vec<String>),
    /// A host has ended with an error, or makes no progress.
    Start(String),
}

/// Returns whether the condition becomes true within this time.
fn within(limit: Duration, condition: impl Fn() -> bool) -> bool {
    let start = Instant::now();
    while !condition() {
        if start.elapsed() > limit {
            return false;
        }
        thread::sleep(Duration::from_millis(20));
    }
    true
}

/// One or three hosts, each with its own process and disk.
pub(super) struct Site {
    pub(super) devices: Vec<Device>,
    pub(super) power: Power,
    pub(super) dice: Dice,
    sockets: (Vec<TcpListener>, Vec<String>),
    /// The thread that reads the output of each running host.
    readers: BTreeMap<usize, JoinHandle<()>>,
    ledger: Arc<Mutex<Ledger>>,
    starts: u64,
    _folder: TempDir,
}

impl Site {
    /// Prepares the disks. Fails if this machine cannot.
    pub(super) fn new(hosts: usize, file_system: &str, seed: u64) -> Result<Self, String> {
        let (folder, power) = (TempDir::new().unwrap(), Power::new(Dice::new(seed)));
        let devices = (0..hosts).map(|_| Device::new(&power, folder.path(), file_system));
        Ok(Self {
            devices: devices.collect::<Result<_, _>>()?,
            power,
            dice: Dice::new(!seed),
            sockets: sockets(hosts),
            readers: BTreeMap::new(),
            ledger: Arc::default(),
            starts: 0,
            _folder: folder,
        })
    }

    pub(super) fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock().unwrap()
    }

    /// Starts a host, unless it runs.
    pub(super) fn start(&mut self, at: usize) {
        if self.readers.contains_key(&at) {
            return;
        }
        self.starts += 1;
        let setup = Setup {
            root: self.devices[at].root.clone(),
            at,
            cluster: self.sockets.1.clone(),
            start: self.starts,
        };
        let mut command = Command::new(env::current_exe().unwrap());
        command.args(["--exact", "power::program::run", "--ignored", "--nocapture"]);
        command.env(SETUP, serde_json::to_string(&setup).unwrap());
        command.stdin(OwnedFd::from(self.sockets.0[at].try_clone().unwrap()));
        let earlier = self.ledger().acknowledged.clone();
        self.ledger().hosts[at] = Progress::default();
        // The power must not fail before the disk knows the process.
        let output = self.devices[at].with(|medium| {
            let process = Process::start(command.stdout(Stdio::piped())).unwrap();
            medium.process.insert(process).stdout.take().unwrap()
        });
        let ledger = Arc::clone(&self.ledger);
        let reader = thread::spawn(move || {
            // The other lines are those of the test runner, or were cut off.
            let lines = BufReader::new(output).lines().map_while(Result::ok);
            for report in lines.filter_map(|it| serde_json::from_str(&it).ok()) {
                ledger.lock().unwrap().record(at, &earlier, report);
            }
        });
        self.readers.insert(at, reader);
    }

    /// Kills a host, and reads the rest of its output. Its unsynced data stays in the page cache.
    pub(super) fn kill(&mut self, at: usize) {
        // The process may need its disk in order to end, so the disk must not be locked meanwhile.
        drop(self.devices[at].with(|it| {
            drop(it.process.as_mut().map(|it| it.kill()));
            it.process.take()
        }));
        if let Some(reader) = self.readers.remove(&at) {
            reader.join().unwrap();
        }
    }

    /// Kills all hosts, and lets their next start form a new cluster on empty disks.
    pub(super) fn erase(&mut self) {
        for at in 0..self.devices.len() {
            self.kill(at);
            let mut command = Command::new("sh");
            command.args(["-c", r#"rm -r "${0:?}"/* && sync -f "$0""#]);
            run(command.arg(&self.devices[at].root)).unwrap();
        }
        self.sockets = sockets(self.devices.len());
        self.ledger().acknowledged.clear();
    }

    /// Cuts the power of these machines within this number of requests to their disks, and mounts
    /// the disks again.
    pub(super) fn lose_power(&mut self, hosts: &[usize], requests: u64) {
        for &at in hosts {
            let countdown = Some(self.dice.below(requests));
            self.devices[at].with(|it| it.countdown = countdown.filter(|_| !it.is_off));
        }
        // A host without a majority may not use its disk any more.
        let is_off = |&at: &usize| self.devices[at].with(|it| it.is_off);
        within(Duration::from_secs(5), || hosts.iter().all(is_off));
        hosts.iter().for_each(|&at| self.power.rack().cut(at));
        for &at in hosts {
            self.kill(at);
            self.devices[at].reboot();
        }
    }

    /// Starts all hosts. Waits until each has read all groups, and has acknowledged further writes.
    fn check(&mut self) -> Result<(), Failure> {
        let count = self.devices.len();
        (0..count).for_each(|at| self.start(at));
        let is_done = within(TIMEOUT, || {
            let ledger = self.ledger();
            let works = |it: &Progress| it.groups == GROUPS && it.writes > 5;
            let has_failed = !ledger.violations.is_empty() || !ledger.errors.is_empty();
            has_failed || ledger.hosts[..count].iter().all(works)
        });
        let mut ledger = self.ledger();
        if !ledger.violations.is_empty() {
            return Err(Failure::Writes(mem::take(&mut ledger.violations)));
        }
        match is_done && ledger.errors.is_empty() {
            true => Ok(()),
            false => Err(Failure::Start(format!(
                "start {}: {:?} {:?}",
                self.starts,
                ledger.errors,
                &ledger.hosts[..count]
            ))),
        }
    }

    /// Causes the fault in each round, and checks the hosts afterwards. Returns a summary.
    pub(super) fn run(mut self, rounds: u64, fault: fn(&mut Self)) -> Result<String, Failure> {
        self.check()?;
        for _ in 0..rounds {
            fault(&mut self);
            self.check()?;
        }
        let writes: u64 = self.ledger().acknowledged.values().sum();
        let lost = self.devices.iter().map(|it| it.with(|it| it.lost_sectors));
        let (starts, lost) = (self.starts, lost.sum::<usize>());
        Ok(format!(
            "{starts} starts, {writes} writes, {lost} lost sectors"
        ))
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        (0..self.devices.len()).for_each(|at| self.kill(at));
    }
}

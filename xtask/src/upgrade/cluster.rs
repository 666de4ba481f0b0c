//! The processes of an upgrade, and a client that writes the numbers from 0 on. It sends each write
//! to two hosts, with the same idempotency key.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use std::{fs, thread};

use almadia_processes::{Dialogue, free_address};
use serde_json::{Value, json};

use super::Outcome;

pub(super) const HOSTS: usize = 4;
const TIMEOUT: Duration = Duration::from_secs(90);
/// The number of writes between two restarts.
const WRITES: usize = 100;

pub(super) struct Cluster {
    folder: PathBuf,
    addresses: Vec<String>,
    hosts: [Mutex<Option<Dialogue>>; HOSTS],
    acknowledged: AtomicUsize,
}

fn exchange(host: &mut Option<Dialogue>, line: &str) -> Outcome<Value> {
    let host = host.as_mut().ok_or("the host does not run")?;
    host.send(line)?;
    let answer: Value = host.receive(TIMEOUT)?.parse()?;
    answer
        .get("Ok")
        .cloned()
        .ok_or_else(|| answer["Err"].to_string().into())
}

/// Checks that no number is there twice, and that none below `acknowledged` is missing.
fn check_numbers(numbers: Value, acknowledged: usize) -> Outcome<()> {
    let mut numbers: Vec<usize> = serde_json::from_value(numbers)?;
    numbers.sort_unstable();
    if let Some(pair) = numbers.windows(2).find(|it| it[0] == it[1]) {
        return Err(format!("write {} was applied twice", pair[0]).into());
    }
    match (0..acknowledged).find(|it| numbers.get(*it) != Some(it)) {
        Some(number) => Err(format!("write {number} is lost").into()),
        None => Ok(()),
    }
}

impl Cluster {
    /// Starts a new cluster, and takes the steps under load. Returns the number of writes.
    pub(super) fn run(
        folder: &Path,
        program: &Path,
        steps: impl FnOnce(&Self) -> Outcome<()>,
    ) -> Outcome<usize> {
        if folder.exists() {
            fs::remove_dir_all(folder)?;
        }
        fs::create_dir_all(folder)?;
        let cluster = Self {
            folder: folder.to_owned(),
            addresses: (0..HOSTS)
                .map(|_| free_address())
                .collect::<Result<_, _>>()?,
            hosts: Default::default(),
            acknowledged: AtomicUsize::new(0),
        };
        (0..HOSTS).try_for_each(|at| cluster.start(at, program, None))?;
        cluster.ask(0, "create")?;
        let is_over = AtomicBool::new(false);
        thread::scope(|scope| {
            scope.spawn(|| cluster.write_until(&is_over));
            let result = cluster.check_data(0).and_then(|()| steps(&cluster));
            is_over.store(true, Relaxed);
            result
        })?;
        Ok(cluster.acknowledged.into_inner())
    }

    fn write_until(&self, is_over: &AtomicBool) {
        let mut answers = 0;
        for host in self
            .hosts
            .iter()
            .cycle()
            .take_while(|_| !is_over.load(Relaxed))
        {
            let number = answers / 2;
            let answer = host
                .try_lock()
                .ok()
                .and_then(|mut it| exchange(&mut it, &format!("write {number}")).ok());
            if let Some(answer) = answer {
                assert_eq!(answer, number, "a write has the result of another one");
                self.acknowledged.store(number + 1, Relaxed);
                answers += 1;
            }
        }
    }

    fn host(&self, at: usize) -> MutexGuard<'_, Option<Dialogue>> {
        self.hosts[at]
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Kills the process of a host, and starts another one.
    pub(super) fn start(
        &self,
        at: usize,
        program: &Path,
        compatible_with: Option<&str>,
    ) -> Outcome<()> {
        let name = at.to_string();
        let mut config = json!({ "directory": self.folder.join(&name), "name": name, "listen": self.addresses[at], "cluster": self.addresses });
        if let Some(release) = compatible_with {
            config["compatible_with"] = release.into();
        }
        *self.host(at) = None;
        *self.host(at) = Some(Dialogue::start(
            Command::new(program).arg(config.to_string()),
        )?);
        Ok(())
    }

    pub(super) fn ask_once(&self, at: usize, line: &str) -> Outcome<Value> {
        exchange(&mut self.host(at), line)
    }

    /// Retries a request until it succeeds.
    pub(super) fn ask(&self, at: usize, line: &str) -> Outcome<Value> {
        self.ask_until(at, line, |_| true)
    }

    pub(super) fn ask_until(
        &self,
        at: usize,
        line: &str,
        is_right: impl Fn(&Value) -> bool,
    ) -> Outcome<Value> {
        let started = Instant::now();
        loop {
            match self.ask_once(at, line) {
                Ok(value) if is_right(&value) => return Ok(value),
                other if started.elapsed() > TIMEOUT => {
                    return Err(format!("host {at} answers `{line}` with {other:?}").into());
                }
                _ => thread::sleep(Duration::from_millis(200)),
            }
        }
    }

    /// Restarts one host after the other with this program.
    pub(super) fn replace(
        &self,
        mut hosts: Range<usize>,
        program: &Path,
        compatible_with: Option<&str>,
    ) -> Outcome<()> {
        hosts.try_for_each(|at| {
            self.start(at, program, compatible_with)?;
            self.check_data(at)
        })
    }

    /// Waits for further writes. Then checks that the groups have all writes, and that their
    /// replicas are equal.
    fn check_data(&self, at: usize) -> Outcome<()> {
        self.ask(at, "ready")?;
        let wanted = self.acknowledged.load(Relaxed) + WRITES;
        self.ask_until(at, "status", |_| self.acknowledged.load(Relaxed) >= wanted)?;
        self.ask_until(at, "verify", |it| it == true)?;
        let acknowledged = self.acknowledged.load(Relaxed);
        check_numbers(self.ask(at, "read")?, acknowledged)
    }

    /// Returns the number of writes that the backup must have.
    pub(super) fn back_up(&self, at: usize) -> Outcome<usize> {
        let acknowledged = self.acknowledged.load(Relaxed);
        self.ask(at, &format!("backup {}/backup", self.folder.display()))?;
        Ok(acknowledged)
    }

    pub(super) fn load_backup(&self, at: usize, writes: usize) -> Outcome<()> {
        check_numbers(
            self.ask_once(at, &format!("load {}/backup", self.folder.display()))?,
            writes,
        )
    }

    pub(super) fn check_backup(&self, writer: usize, reader: usize) -> Outcome<()> {
        self.load_backup(reader, self.back_up(writer)?)
    }
}

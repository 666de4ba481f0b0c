//! What a large state costs the writers of a placed service, and the memory of its hosts.

use std::collections::BTreeMap;
use std::error::Error;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::thread::sleep;
use std::time::{Duration, Instant};

use almadia_host::{Context, HostBuilder, Placeable, Placed, Policy, Served, Service};
use pollster::block_on;
use serde::{Deserialize, Serialize};

use crate::processes::{HOSTS, Hosts};
use crate::{median, writers};

/// A note of the filling takes about 170 bytes of memory.
const NOTES: u64 = 5_000_000;
const OVERWRITTEN: u64 = 10_000;
const RUNS: usize = 3;
/// In this time, the log passes its grown limit, so every host saves the state.
const SECONDS: u64 = 90;

/// The longest time that this process has needed for a clone, in microseconds.
static CLONE_TIME: AtomicU64 = AtomicU64::new(0);

#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Book(BTreeMap<u64, String>);

impl Clone for Book {
    fn clone(&self) -> Self {
        let (start, copy) = (Instant::now(), self.0.clone());
        CLONE_TIME.fetch_max(start.elapsed().as_micros() as u64, Relaxed);
        Self(copy)
    }
}

#[derive(PartialEq, Serialize, Deserialize)]
struct Notes {
    first: u64,
    count: u64,
    text: String,
}

impl Service for Book {
    type Command = Notes;
    type Reply = ();

    fn apply(&mut self, Notes { first, count, text }: Notes, _: &Context) {
        self.0
            .extend((first..first + count).map(|it| (it, text.clone())));
    }
}

impl Placeable for Book {
    type Question = ();
    type Answer = ();

    fn answer(&self, (): ()) {}
}

fn notes(first: u64, count: u64, bytes: usize) -> Notes {
    let text = "x".repeat(bytes);
    Notes { first, count, text }
}

/// Answers each line of the input with one line. `fill N` creates the service with N notes, and
/// lets this host lead it. `write SECONDS` returns the writes per second, the longest write and the
/// longest clone.
pub(crate) fn serve(builder: HostBuilder, address: &str) -> Result<(), Box<dyn Error>> {
    let builder = builder.min_free_bytes(0);
    let host = builder
        .kind("book", |_| Served::new(Book::default()))
        .open(())?;
    let placement = host.placement();
    for line in io::stdin().lines() {
        let line = line?;
        let (command, number) = line.split_once(' ').ok_or("an unknown command")?;
        let number: u64 = number.parse()?;
        if command == "fill" {
            block_on(placement.enable())?;
            let book: Placed<Served<Book>> =
                block_on(placement.create("book", "book", Policy::replicas(3)))?;
            block_on(placement.request_leader("book", address))?;
            for first in (0..number).step_by(OVERWRITTEN as usize) {
                block_on(book.call(notes(first, OVERWRITTEN, 100)))?;
            }
            println!();
            continue;
        }
        let book: Placed<Served<Book>> = block_on(placement.group("book"))?;
        let writer = |_| {
            let book = book.clone();
            async move || {
                let note = notes(rand::random_range(0..OVERWRITTEN), 1, 1000);
                book.call(note).await.expect("the host runs");
            }
        };
        CLONE_TIME.store(0, Relaxed);
        let round = writers::run_for(Duration::from_secs(number), (0..64).map(writer).collect());
        let latencies = block_on(round);
        let longest = latencies.iter().max().unwrap_or(&0);
        println!(
            "{} {longest} {}",
            latencies.len() as u64 / number,
            CLONE_TIME.load(Relaxed)
        );
    }
    Ok(())
}

/// Returns the answer to `write`, the memory of a host at rest, and its peak.
fn run(directory: &Path, notes: u64, seconds: u64) -> Result<[f64; 5], Box<dyn Error>> {
    eprintln!("writing to {notes} notes for {seconds} s");
    let mut hosts = Hosts::start_as("large-state", directory)?;
    hosts.answer(0, &format!("fill {notes}"))?;
    // The hosts can be encoding the new state, so this takes the lowest value.
    let mut at_rest = u64::MAX;
    for _ in 0..100 {
        sleep(Duration::from_millis(100));
        at_rest = hosts
            .memory()?
            .iter()
            .map(|it| it[0])
            .fold(at_rest, u64::min);
    }
    let answer = hosts.answer(0, &format!("write {seconds}"))?;
    let numbers: Result<Vec<f64>, _> = answer.split(' ').map(str::parse).collect();
    let [speed, longest, clone] = numbers?[..] else {
        return Err("an unknown answer".into());
    };
    let peak = hosts.memory()?.iter().map(|it| it[1]).fold(0, u64::max);
    let directories = Vec::from_iter((0..HOSTS).map(|at| hosts.directory_of(at)));
    drop(hosts);
    directories
        .into_iter()
        .try_for_each(std::fs::remove_dir_all)?;
    Ok([
        speed,
        longest / 1e3,
        clone / 1e3,
        at_rest as f64 / 1e6,
        peak as f64 / 1e6,
    ])
}

pub(crate) fn measure(directory: &Path) -> Result<(), Box<dyn Error>> {
    println!("64 writers on the leader overwrite notes of 1,000 bytes");
    let mut ratios = [const { Vec::new() }; 3];
    for _ in 0..RUNS {
        let [usual, ..] = run(directory, OVERWRITTEN, SECONDS / 3)?;
        let [speed, longest, clone, at_rest, peak] = run(directory, NOTES, SECONDS)?;
        println!(
            "small state: {usual} writes/s. Large state: {speed} writes/s, longest write {longest:.0} ms, longest clone on the leader \
             {clone:.0} ms, {at_rest:.0} MB at rest, {peak:.0} MB at most"
        );
        let values = [speed / usual, longest / (clone + 200.0), peak / at_rest];
        ratios
            .iter_mut()
            .zip(values)
            .for_each(|(all, it)| all.push(it));
    }
    for (name, values) in ["speed", "wait", "memory"].into_iter().zip(ratios) {
        println!("RATIO large_{name} {:.2}", median(values));
    }
    println!();
    Ok(())
}

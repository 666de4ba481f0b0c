//! Kills processes under load, during splits and moves, and checks that the history is linearizable.

use std::collections::HashSet;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use almadia_ranges::{Client, Failed};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;

use crate::cluster::{Cluster, TIMEOUT, eventually, succeed};
use crate::linearizable::Operation::{Read, Write};
use crate::linearizable::{Event, Verdict, check};

/// The new keys of `fill` lie around these, so that they pass through many splits.
const KEYS: [&str; 6] = ["c", "g", "k", "p", "t", "x"];
const MACHINES: u32 = 4;
const SPLIT_BYTES: u32 = 6000;
const ROUNDS: usize = 3;

#[derive(Default)]
struct History {
    events: [Vec<Event>; KEYS.len()],
    acknowledged_writes: usize,
    /// The acknowledged keys of `fill`.
    filled: Vec<String>,
    is_over: bool,
}

type Shared = Arc<Mutex<History>>;

/// Reads, writes and deletes until the test is over. Each write has a value of its own.
async fn load(mut client: Client, seed: u64, start: Instant, history: Shared) {
    let mut random = SmallRng::seed_from_u64(seed);
    for value in (seed << 32..).take_while(|_| !history.lock().unwrap().is_over) {
        let (key, began) = (random.random_range(0..KEYS.len()), start.elapsed());
        let (operation, result) = if random.random_bool(0.5) {
            let Ok(seen) = client.get(KEYS[key]).await else {
                continue;
            };
            (Read(seen.map(|it| it.parse().unwrap())), Ok(()))
        } else {
            let value = random.random_bool(0.95).then_some(value);
            let text = value.map(|it| it.to_string());
            (Write(value), client.put(KEYS[key], text.as_deref()).await)
        };
        let ended = match result {
            Ok(()) => Some(start.elapsed()),
            Err(Failed::Unknown) => None,
            // The check fails if a read returns the value of such a write.
            Err(Failed::Unavailable) => continue,
            Err(Failed::Invalid(reason)) => panic!("{reason}"),
        };
        {
            let mut history = history.lock().unwrap();
            history.events[key].push(Event {
                operation,
                began,
                ended,
            });
            history.acknowledged_writes +=
                usize::from(matches!((operation, ended), (Write(_), Some(_))));
        }
        sleep(Duration::from_millis(10)).await;
    }
}

fn filling(key: &str) -> String {
    format!("{key:>600}")
}

/// Writes new keys, so that ranges split.
async fn fill(mut client: Client, history: Shared) {
    let mut random = SmallRng::seed_from_u64(0);
    for number in (0..).take_while(|_| !history.lock().unwrap().is_over) {
        let key = format!("{}{number}", random.random_range('a'..='z'));
        if client.put(&key, Some(&filling(&key))).await.is_ok() {
            history.lock().unwrap().filled.push(key);
        }
        sleep(Duration::from_millis(15)).await;
    }
}

fn verdict(mut events: Vec<Event>) -> Verdict {
    // A write without a reply that no read has seen can count as lost. This keeps the search small.
    let all = Vec::from_iter(events.iter().map(|it| it.operation));
    events.retain(|it| {
        it.ended.is_some() || matches!(it.operation, Write(value) if all.contains(&Read(value)))
    });
    check(events, TIMEOUT)
}

struct Test {
    cluster: Cluster,
    history: Shared,
    random: SmallRng,
}

impl Test {
    /// Waits for further acknowledged writes.
    async fn progress(&self) {
        let writes = || self.history.lock().unwrap().acknowledged_writes;
        let goal = writes() + 20;
        eventually("writes", async || (writes() >= goal).then_some(())).await;
    }

    /// Waits for new output with these words, and returns its machines.
    async fn next(&self, words: &str) -> Vec<u32> {
        let printed = async || Some(self.cluster.printed(words)).filter(|it| !it.is_empty());
        eventually(words, printed).await
    }

    /// Kills a machine. It restarts at once, or after the others have continued without it.
    async fn crash(&mut self, machine: u32, is_long: bool) {
        println!("killing machine {machine}");
        self.cluster.kill(machine);
        if is_long {
            self.progress().await;
        }
        self.cluster.start(machine);
    }

    /// Kills a leader that has just begun to apply a split.
    async fn crash_in_split(&mut self, is_long: bool) {
        self.cluster.printed("");
        let leader = self.next("splits").await[0];
        sleep(Duration::from_millis(self.random.random_range(0..10))).await;
        self.crash(leader, is_long).await;
    }

    /// Moves a range. Kills the receiver, the leader or the old machine when the snapshot arrives.
    async fn crash_in_move(&mut self, round: usize) {
        let mut client = self.cluster.client();
        // A split during an earlier move can have left a range with a replica on each machine.
        let (key, route, to) = eventually("a range to move", async || {
            let key = KEYS[self.random.random_range(0..KEYS.len())];
            let route = client.locate(key).await.ok()?;
            let to = (1..=MACHINES).find(|it| !route.machines.contains(it))?;
            Some((key, route, to))
        })
        .await;
        let (leader, from) = (route.leader.unwrap(), route.machines[round % 3]);
        let victim = [to, leader, from][round % 3];
        println!("moving {key:?} from machine {from} to machine {to}");
        self.cluster.printed("");
        // A split can take the key to another group during the move.
        let moved = eventually("the move", async || {
            client.move_range(key, from, to).await.ok()?;
            let machines = client.locate(key).await.ok()?.machines;
            (machines.contains(&to) && !machines.contains(&from)).then_some(())
        });
        let crash = async {
            while !self.next("restoring").await.contains(&to) {}
            self.crash(victim, round == 1).await;
        };
        tokio::join!(moved, crash);
    }
}

#[tokio::test]
async fn clients_see_one_copy() {
    let (start, history) = (Instant::now(), Shared::default());
    let mut test = Test {
        cluster: Cluster::running(MACHINES, SPLIT_BYTES),
        history: history.clone(),
        random: SmallRng::seed_from_u64(100),
    };
    let mut tasks = tokio::task::JoinSet::new();
    tasks.spawn(fill(test.cluster.client(), history.clone()));
    for seed in 1..=4 {
        tasks.spawn(load(test.cluster.client(), seed, start, history.clone()));
    }
    for round in 0..ROUNDS {
        test.progress().await;
        test.crash_in_split(round != 1).await;
        test.progress().await;
        test.crash_in_move(round).await;
    }
    // All machines lose what their engines have not flushed.
    (1..=MACHINES).for_each(|it| test.cluster.kill(it));
    (1..=MACHINES).for_each(|it| test.cluster.start(it));
    test.progress().await;
    history.lock().unwrap().is_over = true;
    tasks.join_all().await;

    let History {
        mut events, filled, ..
    } = std::mem::take(&mut *history.lock().unwrap());
    let mut client = test.cluster.client();
    for key in &filled {
        assert_eq!(
            succeed(async || client.get(key).await).await,
            Some(filling(key))
        );
    }
    let mut starts = HashSet::new();
    for key in filled.iter().step_by(4) {
        starts.insert(succeed(async || client.locate(key).await).await.range.start);
    }
    assert!(starts.len() > 2, "no range has split");
    for (key, events) in KEYS.iter().zip(&mut events) {
        let began = start.elapsed();
        let last = succeed(async || client.get(key).await).await;
        let (operation, ended) = (
            Read(last.map(|it| it.parse().unwrap())),
            Some(start.elapsed()),
        );
        events.push(Event {
            operation,
            began,
            ended,
        });
    }
    (1..=MACHINES).for_each(|it| test.cluster.kill(it));
    events
        .into_iter()
        .for_each(|it| assert_linearizable(it, start));
    println!("{} keys in at least {} ranges", filled.len(), starts.len());
}

fn assert_linearizable(mut events: Vec<Event>, start: Instant) {
    assert_eq!(verdict(events.clone()), Verdict::Linearizable);
    println!("{} operations are linearizable", events.len());

    // The same history with one stale read shows that the check can fail.
    let first = events.iter().find_map(|it| match (it.operation, it.ended) {
        (Write(Some(value)), Some(_)) => Some(value),
        _ => None,
    });
    let (operation, began) = (Read(first), start.elapsed());
    events.push(Event {
        operation,
        began,
        ended: Some(began),
    });
    assert_eq!(verdict(events), Verdict::Impossible);
}

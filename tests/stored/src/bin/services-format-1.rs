//! One host of three, with a service in its first group and in placed groups.
//!
//! Usage: PROGRAM DIRECTORY NUMBER PORT. Host NUMBER listens on PORT + NUMBER. The others reach it at the variable PUBLIC_PORT + NUMBER,
//! if that is set. Each input line is a command and a count. Each output line has the seconds that it took, and its results.

use std::collections::BTreeMap;
use std::time::{Duration, Instant, SystemTime};

use almadia_host::{Context, Host, Placeable, Placed, Policy, Served, Service};
use futures::executor::block_on;
use futures::future::join_all;
use futures::{StreamExt, stream};
use serde::{Deserialize, Serialize};

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Book {
    sum: u64,
    notes: BTreeMap<u64, String>,
    alarm: Option<SystemTime>,
}

#[derive(PartialEq, Serialize, Deserialize)]
enum Command {
    Add(u64),
    Notes {
        first: u64,
        count: u64,
        text: String,
    },
    SetAlarm {
        seconds: u64,
    },
    Ring,
}

impl Service for Book {
    type Command = Command;
    type Reply = u64;
    const VERSION: u32 = 2;

    fn apply(&mut self, command: Command, context: &Context) -> u64 {
        match command {
            Command::Add(amount) => self.sum += amount,
            Command::Notes { first, count, text } => self
                .notes
                .extend((first..first + count).map(|it| (it, text.clone()))),
            Command::SetAlarm { seconds } => {
                self.alarm = Some(context.time + Duration::from_secs(seconds))
            }
            Command::Ring => (self.alarm, self.sum) = (None, self.sum + 1000),
        }
        self.sum
    }

    fn next_timer(&self) -> Option<(SystemTime, Command)> {
        Some((self.alarm?, Command::Ring))
    }
}

impl Placeable for Book {
    type Question = ();
    type Answer = u64;

    fn answer(&self, (): ()) -> u64 {
        self.sum + self.notes.len() as u64
    }
}

/// Runs `work` for the numbers below `count`, 1,000 at a time, and adds up the results.
fn each<F: Future<Output = u64>>(count: u64, work: impl Fn(u64) -> F) -> String {
    let results = stream::iter(0..count).map(work).buffer_unordered(1000);
    block_on(results.fold(0, async |sum, it| sum + it)).to_string()
}

/// Lets `callers` repeat `work` for some seconds. Returns the calls per second, and the median and the longest time in milliseconds.
fn load<F: Future>(callers: u64, seconds: u64, work: impl Fn(u64) -> F) -> String {
    let end = Instant::now() + Duration::from_secs(seconds);
    let caller = async |number| {
        let mut times = Vec::new();
        while Instant::now() < end {
            let start = Instant::now();
            work(number + callers * times.len() as u64).await;
            times.push(start.elapsed().as_secs_f64() * 1000.0);
        }
        times
    };
    let mut times = block_on(join_all((0..callers).map(caller))).concat();
    times.sort_by(f64::total_cmp);
    format!(
        "{} {:.2} {:.1}",
        times.len() as u64 / seconds,
        times[times.len() / 2],
        times[times.len() - 1]
    )
}

fn main() {
    let arguments: Vec<String> = std::env::args().collect();
    let [number, port]: [u64; 2] = [2, 3].map(|it| arguments[it].parse().unwrap());
    let variable = |name, default| std::env::var(name).map_or(default, |it| it.parse().unwrap());
    let public = |number| format!("127.0.0.1:{}", variable("PUBLIC_PORT", port) + number);
    let mut builder = Host::builder(&arguments[1])
        .name(number.to_string())
        .listen(format!("127.0.0.1:{}", port + number))
        .advertise(public(number))
        .cluster([1, 2, 3].map(public))
        .min_free_bytes(1 << 20)
        .kind("book", |_| Served::new(Book::default()));
    if let bytes @ 1.. = variable("LOG_BYTES", 0) {
        builder = builder.max_log_bytes(bytes);
    }
    let host = builder.serve(Book::default()).unwrap();
    let placement = host.placement();
    let book =
        async |it: u64| -> Placed<Served<Book>> { placement.group(&it.to_string()).await.unwrap() };
    let notes = |first, count, bytes| Command::Notes {
        first,
        count,
        text: "x".repeat(bytes),
    };
    for line in std::io::stdin().lines().map(Result::unwrap) {
        let (command, count) = line
            .split_once(' ')
            .map_or((&*line, 0), |it| (it.0, it.1.parse().unwrap()));
        let start = Instant::now();
        let result = match command {
            // The first group.
            "ready" => format!("{:?}", block_on(host.ready())),
            "leads" => host.is_leader().to_string(),
            "term" => format!("{:?}", host.status().term),
            "fill" => (0..count / 10_000)
                .inspect(|it| _ = host.call_blocking(notes(it * 10_000, 10_000, 100)).unwrap())
                .count()
                .to_string(),
            "size" => host.read_blocking(|it| it.notes.len()).unwrap().to_string(),
            "load" => load(count, 5, async |_| {
                host.call(Command::Add(0)).await.unwrap()
            }),
            "load-once" => load(count, 5, async |it| {
                host.call_once(format!("{start:?}{it}"), Command::Add(0))
                    .await
                    .unwrap()
            }),
            "load-reads" => load(count, 5, async |_| host.read(|it| it.sum).await.unwrap()),
            "overwrite" => load(64, count, async |it| {
                host.call(notes(it % 10_000, 1, 1000)).await.unwrap()
            }),
            "problems" => format!("{:?}", host.status().problems),
            // The placed groups below `count`.
            "create" => {
                block_on(placement.enable()).unwrap();
                each(count, async |it| {
                    placement
                        .create::<Served<Book>>("book", &it.to_string(), Policy::replicas(3))
                        .await
                        .map(|_| 1)
                        .unwrap()
                })
            }
            "write" => each(count, async |it| {
                book(it).await.call(Command::Add(1)).await.unwrap()
            }),
            "once" => each(count, async |it| {
                book(it)
                    .await
                    .call_once("key", Command::Add(7))
                    .await
                    .unwrap()
            }),
            "note" => each(count, async |it| {
                book(it).await.call(notes(it, 1, 100_000)).await.unwrap()
            }),
            "alarm" => each(count, async |it| {
                book(it)
                    .await
                    .call(Command::SetAlarm { seconds: 60 })
                    .await
                    .unwrap()
            }),
            "read" => each(count, async |it| book(it).await.query(()).await.unwrap()),
            "spread" => {
                let books = block_on(join_all((0..count).map(&book)));
                load(256, 5, async |it| {
                    books[(it * 7919 % count) as usize]
                        .call(Command::Add(0))
                        .await
                        .unwrap()
                })
            }
            _ => "unknown".to_owned(),
        };
        println!("{:.2} {result}", start.elapsed().as_secs_f64());
    }
}

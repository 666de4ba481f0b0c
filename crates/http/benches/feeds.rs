//! Compares the feed of the coordination example with the watches of etcd.
//!
//! Each system has three processes on this machine. Each subscriber has its own connection, and the
//! subscribers spread over the servers. The writers call the leader. Both systems take turns,
//! because a shared machine is faster at some times than at others.

#[path = "../examples/coordination/store.rs"]
mod store;

use std::process::{self, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};
use std::{env, thread};

use almadia_etcd::{Connection, Servers};
use almadia_host::{Host, Policy, Served};
use almadia_http::{Api, Client, RemoteGroup, RemoteSubscription, ServerConfig};
use almadia_processes::{Process, free_address};
use futures_util::future::join_all;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use store::{Command, Store};

const WRITERS: usize = 64;
const KEYS: usize = 10_000;
const TURNS: usize = 5;
const MANY: usize = 1000;
/// The second group is the control for the subscribers that slow the first one.
const GROUPS: [&str; 2] = ["main", "control"];

/// The arguments are the directory, the two own addresses, and the addresses of the cluster.
async fn host(arguments: &[String]) {
    let [directory, listen, http, cluster @ ..] = arguments else {
        panic!("too few arguments");
    };
    thread::spawn(|| process::exit(std::io::stdin().lines().count() as i32));
    let builder = Host::builder(directory).listen(listen).cluster(cluster);
    let builder = builder.kind("store", |_| Served::new(Store::default()));
    let host = builder.feed::<Served<Store>>().open(()).unwrap();
    let placement = host.placement();
    placement.enable().await.unwrap();
    for name in GROUPS.into_iter().filter(|_| *listen == cluster[0]) {
        let created = placement.create::<Served<Store>>("store", name, Policy::replicas(3));
        created.await.unwrap();
    }
    let mut config = ServerConfig::new(http);
    // Otherwise the server would close the connections that are not read.
    config.limits.timeout = Duration::from_secs(600);
    let api = Api::new(&host).kind_with::<Store>("store", Command::is_public);
    api.feed::<Store>().serve(config).await.unwrap();
}

#[derive(Clone)]
enum System {
    /// A client of all hosts, and their addresses.
    Almadia(RemoteGroup<Store>, Arc<[String]>),
    /// A connection to the leader, its address, and those of all servers.
    Etcd(Connection, Arc<str>, Arc<[String]>),
}

enum Subscriber {
    Almadia(Box<RemoteSubscription<Store>>),
    Etcd(Box<almadia_etcd::Watch>),
}

impl Subscriber {
    /// Returns the number of the next events.
    async fn next(&mut self) -> usize {
        match self {
            Self::Almadia(it) => it.next().await.map(|_| 1).unwrap(),
            Self::Etcd(it) => it.next().await.unwrap().len(),
        }
    }
}

fn group(addresses: &[String], name: &str) -> RemoteGroup<Store> {
    let client = Client::builder(addresses.iter().map(|it| format!("http://{it}")));
    let client = client.attempt_timeout(Duration::from_secs(60));
    let client = client.timeout(Duration::from_secs(120)).build();
    client.unwrap().group(name)
}

impl System {
    async fn put(&self, number: usize, value_bytes: usize) {
        let (key, value) = (format!("k/{}", number % KEYS), "v".repeat(value_bytes));
        match self {
            Self::Almadia(group, _) => {
                let put = Command::Put {
                    key,
                    value,
                    lease: None,
                    if_revision: None,
                };
                group.call(put).await.map(drop).unwrap();
            }
            Self::Etcd(leader, address, _) => {
                let put = almadia_etcd::put(leader, address, key.into(), value.into());
                put.await.unwrap();
            }
        }
    }

    /// Returns the seconds in which all writers together make this number of writes.
    async fn write(&self, count: usize, value_bytes: usize) -> f64 {
        let (start, next) = (Instant::now(), Arc::new(AtomicUsize::new(0)));
        let writers = JoinSet::from_iter((0..WRITERS).map(|_| {
            let (system, next) = (self.clone(), Arc::clone(&next));
            async move {
                while let Some(number) = Some(next.fetch_add(1, Relaxed)).filter(|&it| it < count) {
                    system.put(number, value_bytes).await;
                }
            }
        }));
        writers.join_all().await;
        start.elapsed().as_secs_f64()
    }

    async fn subscribe(&self, number: usize, prefix: &str) -> Subscriber {
        self.subscribe_before(number, prefix, async {}).await
    }

    /// Returns a subscriber of the changes from the start of `work` on, which connects after it.
    async fn subscribe_before(&self, number: usize, prefix: &str, work: impl Future) -> Subscriber {
        match self {
            Self::Almadia(_, addresses) => {
                let group = group(&addresses[number % 3..][..1], GROUPS[0]);
                let cursor = group.cursor().await.unwrap();
                work.await;
                Subscriber::Almadia(Box::new(group.subscribe(prefix.to_owned(), cursor)))
            }
            Self::Etcd(leader, of_leader, addresses) => {
                let next = almadia_etcd::revision(leader, of_leader).await.unwrap() + 1;
                work.await;
                let address = &addresses[number % 3];
                let client = almadia_etcd::connect(address).await.unwrap();
                let range = (prefix.to_owned().into(), format!("{prefix}~").into());
                let watch = almadia_etcd::Watch::begin(&client, address, range, next);
                Subscriber::Etcd(Box::new(watch.await.unwrap()))
            }
        }
    }

    /// Returns the events per second of a subscriber that has missed this number of writes.
    async fn catch_up(&self, writes: usize) -> f64 {
        let work = self.write(writes, 100);
        let mut subscriber = self.subscribe_before(0, "k/", work).await;
        let (start, mut events) = (Instant::now(), 0);
        while events < writes {
            events += subscriber.next().await;
        }
        writes as f64 / start.elapsed().as_secs_f64()
    }

    /// Returns subscribers of all keys that are connected, because they have had an event.
    async fn subscribers(&self, count: usize) -> Vec<Subscriber> {
        let mut all = Vec::new();
        for number in 0..count {
            all.push(self.subscribe(number, "k/").await);
        }
        self.put(0, 0).await;
        for some in all.chunks_mut(WRITERS) {
            join_all(some.iter_mut().map(Subscriber::next)).await;
        }
        all
    }

    /// Returns the events per second, from the first write until all subscribers have the last one.
    async fn events_per_second(&self, count: usize, writes: usize, value_bytes: usize) -> f64 {
        let all = self.subscribers(count).await.into_iter();
        let start = Instant::now();
        let readers = JoinSet::from_iter(all.map(|mut it| async move {
            let mut events = 0;
            while events < writes {
                events += it.next().await;
            }
            assert_eq!(events, writes);
            it
        }));
        self.write(writes, value_bytes).await;
        let _all = readers.join_all().await;
        (count * writes) as f64 / start.elapsed().as_secs_f64()
    }

    /// Returns the median of the milliseconds from the start of a single write to its events.
    async fn delay(&self, count: usize, writes: usize) -> f64 {
        let (sender, mut arrivals) = mpsc::unbounded_channel();
        let all = self.subscribers(count).await.into_iter();
        let _readers = JoinSet::from_iter(all.map(|mut it| {
            let sender = sender.clone();
            async move { while it.next().await == 0 || sender.send(Instant::now()).is_ok() {} }
        }));
        let mut delays = Vec::new();
        for number in 0..writes {
            tokio::time::sleep(Duration::from_millis(5 + count as u64 / 20)).await;
            let start = Instant::now();
            self.put(number, 100).await;
            for _ in 0..count {
                delays.push((arrivals.recv().await.unwrap() - start).as_secs_f64() * 1000.0);
            }
        }
        delays.sort_by(f64::total_cmp);
        delays[delays.len() / 2]
    }

    /// Returns the writes per second beside subscribers that wait for other keys.
    async fn writes_beside_others(&self, count: usize) -> f64 {
        let mut readers = JoinSet::new();
        for number in 0..count {
            let mut subscriber = self.subscribe(number, &format!("other/{number}/")).await;
            readers.spawn(async move { subscriber.next().await });
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
        20_000.0 / self.write(20_000, 100).await
    }
}

/// Prints the median of the ratios of two systems, with their figures in that turn.
async fn compare(title: &str, both: &[System; 2], turns: usize, run: impl AsyncFn(&System) -> f64) {
    let filters = Vec::from_iter(env::args().skip(1).filter(|it| !it.starts_with("--")));
    if !filters.iter().all(|it| title.contains(it)) {
        return;
    }
    let mut all = Vec::new();
    for _ in 0..turns {
        all.push((run(&both[0]).await, run(&both[1]).await));
    }
    all.sort_by(|first, second| (first.0 / first.1).total_cmp(&(second.0 / second.1)));
    let [least, median, most] = [0, turns / 2, turns - 1].map(|at| all[at].0 / all[at].1);
    let (own, other) = all[turns / 2];
    println!(
        "RATIO {title}: {median:.2} ({own:.2} against {other:.2}; from {least:.2} to {most:.2})"
    );
}

async fn against_etcd(both: &[System; 2]) {
    for (count, writes, bytes) in [
        (1, 20_000, 100),
        (1, 5000, 4000),
        (MANY, 2000, 100),
        (MANY, 200, 4000),
    ] {
        let title = format!("events per second, {count} subscribers, {bytes} bytes");
        compare(&title, both, TURNS, async |it| {
            it.events_per_second(count, writes, bytes).await
        })
        .await;
    }
    let title = "events per second, one subscriber that catches up";
    compare(title, both, TURNS, async |it| it.catch_up(9000).await).await;
    for (count, writes) in [(1, 200), (MANY, 30)] {
        let title = format!("milliseconds from a write to its event, {count} subscribers");
        compare(&title, both, TURNS, async |it| {
            it.delay(count, writes).await
        })
        .await;
    }
    let title = format!("writes per second beside {MANY} subscribers of other keys");
    compare(&title, both, TURNS, async |it| {
        it.writes_beside_others(MANY).await
    })
    .await;
}

/// Compares a group whose subscribers never read with one that has none.
async fn against_no_subscribers(addresses: &Arc<[String]>) {
    let both = GROUPS.map(|it| System::Almadia(group(addresses, it), Arc::clone(addresses)));
    let mut connections = Vec::new();
    for address in addresses.iter().cycle().take(MANY) {
        let request =
            format!("GET /groups/main/feed?filter=%22%22 HTTP/1.1\r\nhost: {address}\r\n\r\n");
        let mut connection = TcpStream::connect(address).await.unwrap();
        connection.write_all(request.as_bytes()).await.unwrap();
        connection.readable().await.unwrap();
        connections.push(connection);
    }
    let title = format!("writes per second beside {MANY} subscribers that never read");
    let rate = async |it: &System| 10_000.0 / it.write(10_000, 100).await;
    compare(
        &format!("{title}, while their buffers fill"),
        &both,
        1,
        rate,
    )
    .await;
    tokio::time::sleep(Duration::from_secs(5)).await;
    compare(&title, &both, 5 * TURNS, rate).await;
}

#[tokio::main]
async fn main() {
    let maximum = getrlimit(Resource::Nofile).maximum;
    let current = maximum;
    let _ = setrlimit(Resource::Nofile, Rlimit { current, maximum });
    let arguments = Vec::from_iter(env::args().skip(1));
    if arguments.first().is_some_and(|it| it == "--host") {
        return host(&arguments[1..]).await;
    } else if !arguments.iter().any(|it| it == "--bench") {
        return;
    }
    let three = || [(); 3].map(|()| free_address().unwrap());
    let (folder, cluster, http) = (tempfile::tempdir().unwrap(), three(), Arc::from(three()));
    let http: Arc<[String]> = http;
    let _hosts = [0, 1, 2].map(|at| {
        let mut command = process::Command::new(env::current_exe().unwrap());
        command
            .arg("--host")
            .arg(folder.path().join(at.to_string()));
        command.args([&cluster[at], &http[at]]).args(&cluster);
        Process::start(command.stdin(Stdio::piped())).unwrap()
    });
    while group(&http, GROUPS[1]).cursor().await.is_err() {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let addresses = three().into_iter().zip(three()).collect();
    if let Some(servers) = Servers::start(folder.path(), addresses).unwrap() {
        let leader = servers.leader().await.unwrap();
        let connection = almadia_etcd::connect(&leader).await.unwrap();
        let all = servers.addresses().map(str::to_owned).collect();
        let own = System::Almadia(group(&http, GROUPS[0]), Arc::clone(&http));
        against_etcd(&[own, System::Etcd(connection, leader.into(), all)]).await;
    }
    against_no_subscribers(&http).await;
}

//! Measures remote calls against a route that does nothing, and the cost of idle watches.
//!
//! Three hosts run as processes of this program, with 10,000 placed wallets. Like the example, all
//! processes have the default runtime of Tokio. Each caller has its own client, which knows all
//! hosts. The figures of processes need Linux.

#[path = "../examples/wallet/wallet.rs"]
#[expect(dead_code, reason = "the benchmark makes no transfers")]
mod wallet;

use std::env;
use std::process::{self, Stdio};
use std::time::{Duration, Instant};

use almadia_host::{Host, Policy, Served};
use almadia_http::{Access, Api, Client, Limits};
use almadia_processes::{Process, free_address, thread_seconds};
use axum::routing::post;
use axum::serve::ListenerExt;
use futures_util::{StreamExt, stream};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::task::JoinSet;

use wallet::{Command, Question, Reply, Wallet};

const CALLERS: usize = 64;
const WATCHES: usize = 10_000;
/// The routes take many turns, because a shared machine is faster at some times than at others.
const TURNS: usize = 15;
const CALLING_TIME: Duration = Duration::from_secs(1);
/// This contains one keepalive and one renewal of each watch.
const IDLE_TIME: Duration = Duration::from_secs(130);

/// The arguments are the directory, the two own addresses, and the addresses of the cluster.
async fn host(arguments: &[String]) {
    let [directory, listen, http, cluster @ ..] = arguments else {
        panic!("too few arguments");
    };
    std::thread::spawn(|| process::exit(std::io::stdin().lines().count() as i32));
    let builder = Host::builder(directory)
        .listen(listen)
        .cluster(cluster)
        .min_free_bytes(0);
    let host = builder
        .kind("wallet", |_| Served::new(Wallet::default()))
        .open(())
        .unwrap();
    let placement = host.placement();
    placement.enable().await.unwrap();
    if *listen == cluster[0] {
        let placement = &placement;
        let create = async |it: usize| {
            placement
                .create::<Served<Wallet>>("wallet", &it.to_string(), Policy::replicas(3))
                .await
        };
        stream::iter(0..WATCHES)
            .map(create)
            .buffer_unordered(256)
            .for_each(async |it| drop(it.unwrap()))
            .await;
    }
    let reply = bytes::Bytes::from(rmp_serde::to_vec_named(&Reply::Free(0)).unwrap());
    let nothing = post(move |_: bytes::Bytes| std::future::ready(reply.clone()));
    let routes = Api::new(&host)
        .kind::<Wallet>("wallet")
        .router(Access::local(), Limits::default());
    let socket = tokio::net::TcpListener::bind(http).await.unwrap();
    let socket = socket.tap_io(|it| it.set_nodelay(true).unwrap());
    axum::serve(socket, routes.route("/groups/nothing/call", nothing))
        .await
        .unwrap();
}

fn client(urls: &[String]) -> Client {
    let builder = Client::builder(urls).timeout(Duration::from_secs(120));
    builder.build().unwrap()
}

async fn calls_per_second(clients: &[Client], group: impl Fn(usize) -> String) -> f64 {
    let (mut callers, start) = (JoinSet::new(), Instant::now());
    for group in (0..CALLERS).map(|it| clients[it].group::<Wallet>(&group(it))) {
        callers.spawn(async move {
            let mut count = 0;
            while start.elapsed() < CALLING_TIME {
                count += group.call(Command::Deposit(1)).await.map(|_| 1).unwrap();
            }
            count
        });
    }
    f64::from(callers.join_all().await.into_iter().sum::<u32>()) / start.elapsed().as_secs_f64()
}

fn processor_seconds(process: &Process) -> f64 {
    thread_seconds([process.id()]).unwrap().values().sum()
}

/// Returns the share of a processor that each host uses, in percent.
async fn idle_use(hosts: &[Process]) -> Vec<f64> {
    eprintln!("waiting for {} s", IDLE_TIME.as_secs() + 10);
    tokio::time::sleep(Duration::from_secs(10)).await;
    let before = Vec::from_iter(hosts.iter().map(processor_seconds));
    tokio::time::sleep(IDLE_TIME).await;
    let used = hosts
        .iter()
        .zip(before)
        .map(|it| processor_seconds(it.0) - it.1);
    used.map(|it| 100.0 * it / IDLE_TIME.as_secs_f64())
        .collect()
}

async fn measure(urls: &[String], hosts: &[Process]) {
    let is_wanted = |name| {
        env::args().all(|it| it != "calls" && it != "watches") || env::args().any(|it| it == name)
    };
    let clients = Vec::from_iter((0..CALLERS).map(|_| client(urls)));
    let client = client(&urls[..1]);
    client
        .group::<Wallet>("0")
        .query(Question::Balance)
        .await
        .unwrap();
    for (name, groups) in [("one group", 1), ("a group each", CALLERS)]
        .into_iter()
        .filter(|_| is_wanted("calls"))
    {
        let mut runs = Vec::new();
        for _ in 0..TURNS {
            let nothing = calls_per_second(&clients, |_| "nothing".to_owned()).await;
            let calls = calls_per_second(&clients, |it| (it % groups).to_string()).await;
            runs.push((calls / nothing, calls, nothing));
        }
        runs.sort_by(|first, second| first.0.total_cmp(&second.0));
        let (ratio, calls, nothing) = runs[TURNS / 2];
        println!("RATIO calls, {name}: {ratio:.2} ({calls:.0} against {nothing:.0} per second)");
    }
    if is_wanted("watches") {
        let without = idle_use(hosts).await;
        let watch = async |it: usize| {
            let mut watch = client
                .group::<Wallet>(&it.to_string())
                .watch(Question::Balance);
            watch.next().await.map(|_| watch).unwrap()
        };
        let watches: Vec<_> = stream::iter(0..WATCHES)
            .map(watch)
            .buffer_unordered(64)
            .collect()
            .await;
        let with = idle_use(hosts).await;
        println!(
            "{} idle watches on the first host: {with:.2?} % of a processor, and {without:.2?} % without them",
            watches.len()
        );
    }
}

#[tokio::main]
async fn main() {
    let files = getrlimit(Resource::Nofile).maximum;
    let _ = setrlimit(
        Resource::Nofile,
        Rlimit {
            current: files,
            maximum: files,
        },
    );
    let arguments = Vec::from_iter(env::args().skip(1));
    if arguments.first().is_some_and(|it| it == "--host") {
        return host(&arguments[1..]).await;
    } else if !arguments.iter().any(|it| it == "--bench") {
        return;
    }
    let addresses = [(); 6].map(|()| free_address().unwrap());
    let (folder, (cluster, http)) = (tempfile::tempdir().unwrap(), addresses.split_at(3));
    let hosts = [0, 1, 2].map(|at| {
        let mut command = process::Command::new(env::current_exe().unwrap());
        command
            .arg("--host")
            .arg(folder.path().join(at.to_string()))
            .args([&cluster[at], &http[at]]);
        Process::start(command.args(cluster).stdin(Stdio::piped())).unwrap()
    });
    let urls = Vec::from_iter(http.iter().map(|it| format!("http://{it}")));
    measure(&urls, &hosts).await;
}

//! The client, while hosts are killed and replies are lost.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use almadia_http::Client;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{JoinSet, block_in_place};

use crate::processes::Cluster;
use crate::wallet::{Answer, Command, Question, Reply, Wallet};

const CALLERS: u64 = 50;
const GROUPS: [&str; 2] = ["one", "two"];

/// Returns the URL of a proxy that closes the connection in place of one reply in each `period`. It
/// counts all replies.
pub(crate) async fn proxy(url: String, replies: Arc<AtomicU64>, period: u64) -> String {
    let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let own = format!("http://{}", socket.local_addr().unwrap());
    let pass = async |caller: TcpStream, url: String, replies: Arc<AtomicU64>, period: u64| {
        let host = TcpStream::connect(url.trim_start_matches("http://")).await?;
        let ((mut from_caller, mut to_caller), (mut from_host, mut to_host)) =
            (caller.into_split(), host.into_split());
        let back = async {
            let mut piece = [0; 4096];
            loop {
                match from_host.read(&mut piece).await? {
                    length if length == 0 || (replies.fetch_add(1, Relaxed) + 1) % period == 0 => {
                        return Ok(0);
                    }
                    length => to_caller.write_all(&piece[..length]).await?,
                }
            }
        };
        tokio::select! {
            ended = copy(&mut from_caller, &mut to_host) => ended,
            ended = back => ended,
        }
    };
    tokio::spawn(async move {
        while let Ok((caller, _)) = socket.accept().await {
            tokio::spawn(pass(caller, url.clone(), Arc::clone(&replies), period));
        }
    });
    own
}

/// Each deposit is 1, so the replies of a group must be 1, 2, 3 and so on.
async fn check(commands: u64, kills: u64) {
    let mut cluster = block_in_place(|| Cluster::new("abc"));
    let (replies, done, mut urls) = (Arc::default(), Arc::new(AtomicU64::new(0)), Vec::new());
    for url in cluster.urls("abc") {
        urls.push(proxy(url, Arc::clone(&replies), 40).await);
    }
    GROUPS
        .iter()
        .for_each(|it| _ = cluster.ctl("a", &format!("group create wallet {it}")));
    let client = Client::builder(urls)
        .timeout(Duration::from_secs(120))
        .build()
        .unwrap();
    let mut callers = JoinSet::new();
    for caller in 0..CALLERS {
        let (group, done) = (
            client.group::<Wallet>(GROUPS[caller as usize % 2]),
            Arc::clone(&done),
        );
        callers.spawn(async move {
            let mut sums = Vec::new();
            for _ in 0..commands / CALLERS {
                let reply = group.call(Command::Deposit(1)).await;
                done.fetch_add(1, Relaxed);
                sums.push(reply.map(|it| if let Reply::Free(sum) = it { sum } else { 0 }));
            }
            sums
        });
    }
    let mut watch = client.group::<Wallet>(GROUPS[0]).watch(Question::Balance);
    let watcher = tokio::spawn(async move {
        let mut last = 0;
        while last < commands / 2 {
            let Answer::Balance { free, .. } = watch.next().await.unwrap() else {
                panic!("this is the answer to another question");
            };
            assert!(free >= last, "a watch has gone back");
            last = free;
        }
    });
    for (kill, name) in (1..=kills).zip("abc".chars().cycle()) {
        while done.load(Relaxed) < commands * kill / (kills + 1) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        cluster.kill(name);
        cluster.start(name, false);
    }
    let sums: Result<Vec<u64>, _> = callers.join_all().await.into_iter().flatten().collect();
    let mut sums = sums.unwrap();
    sums.sort_unstable();
    assert!(
        sums.into_iter()
            .eq((1..=commands / 2).flat_map(|it| [it, it]))
    );
    assert!(
        replies.load(Relaxed) > commands + commands / 50,
        "no reply was lost"
    );
    tokio::time::timeout(Duration::from_secs(120), watcher)
        .await
        .unwrap()
        .unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_command_is_applied_once() {
    check(2000, 3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "it takes minutes"]
async fn each_of_100_000_commands_is_applied_once() {
    check(100_000, 20).await;
}

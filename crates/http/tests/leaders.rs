//! Which host the client calls.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use almadia_http::Client;
use axum::Router;
use axum::http::StatusCode;
use axum::routing::{get, post};
use tokio::task::block_in_place;
use tokio::time::timeout;

use crate::exactly_once::proxy;
use crate::processes::Cluster;
use crate::single::Single;
use crate::wallet::{Command, Reply, Wallet};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_follow_the_leader_and_outlast_it() {
    let mut cluster = block_in_place(|| Cluster::new("abc"));
    let (replies, mut urls): ([Arc<AtomicU64>; 3], Vec<_>) = Default::default();
    for (url, replies) in cluster.urls("abc").into_iter().zip(&replies) {
        urls.push(proxy(url, Arc::clone(replies), u64::MAX).await);
    }
    cluster.ctl("a", "group create wallet acme");
    let patience = Duration::from_secs(120);
    let client = Client::builder(urls).timeout(patience).build().unwrap();
    // A new handle must not have to learn the leader again.
    let call = async || {
        client
            .group::<Wallet>("acme")
            .call(Command::Deposit(1))
            .await
            .unwrap()
    };
    for (name, replies) in "abc".chars().zip(&replies) {
        cluster.ctl("a", &format!("group lead acme {name}"));
        let (start, mut in_row) = (Instant::now(), 0);
        while in_row < 10 {
            assert!(start.elapsed() < patience, "{name} gets no calls");
            let before = replies.load(Relaxed);
            call().await;
            in_row = if replies.load(Relaxed) > before {
                in_row + 1
            } else {
                0
            };
        }
    }
    cluster.kill('c');
    call().await;
}

#[tokio::test]
async fn callers_that_give_up_early_leave_a_host_that_hangs() {
    let single = Single::start(|_, _| {}).await;
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let urls = [&silent.local_addr().unwrap().to_string(), &single.address]
        .map(|it| format!("http://{it}"));
    // Each client begins with a random host.
    for _ in 0..12 {
        let (group, start) = (
            Client::new(&urls).unwrap().group::<Wallet>("acme"),
            Instant::now(),
        );
        while !timeout(Duration::from_millis(300), group.call(Command::Deposit(1)))
            .await
            .is_ok_and(|it| it.is_ok())
        {
            assert!(
                start.elapsed().as_secs() < 60,
                "the client stays with the silent host"
            );
        }
    }
}

#[tokio::test]
async fn a_leader_that_refuses_the_caller_gets_few_calls() {
    // The first host to get a call passes all calls on, and names the other one.
    let (first, mut urls) = (Arc::new(std::sync::OnceLock::new()), Vec::new());
    for (own, other) in [("1", "2"), ("2", "1")] {
        let first = Arc::clone(&first);
        let reply = rmp_serde::to_vec_named(&Reply::Free(1)).unwrap();
        let call = async move |_: bytes::Bytes| match *first.get_or_init(|| own) == own {
            true => Ok(([("almadia-leader", other)], reply)),
            false => Err(StatusCode::UNAUTHORIZED),
        };
        let routes = Router::new().route("/id", get(own)).fallback(post(call));
        let socket = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        urls.push(format!("http://{}", socket.local_addr().unwrap()));
        tokio::spawn(axum::serve(socket, routes).into_future());
    }
    let group = Client::new(urls).unwrap().group::<Wallet>("acme");
    let until_refusal = async { while group.call(Command::Deposit(1)).await.is_ok() {} };
    timeout(Duration::from_secs(60), until_refusal)
        .await
        .unwrap();
    group.call(Command::Deposit(1)).await.unwrap();
}

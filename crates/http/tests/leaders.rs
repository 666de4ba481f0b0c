//! The client calls the host that leads a group.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use almadia_http::Client;
use tokio::task::block_in_place;

use crate::exactly_once::proxy;
use crate::processes::Cluster;
use crate::wallet::{Command, Wallet};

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

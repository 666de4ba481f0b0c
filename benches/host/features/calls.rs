//! Calls other than small writes: large commands, queries, watches, timers, effects and keys.

use std::time::{Duration, Instant, SystemTime};

use almadia_host::{Bytes, Served, Watch, Work};
use tokio::sync::{mpsc, oneshot};

use crate::cluster::Cluster;
use crate::floor;
use crate::store::{Order, Question, ROW_BYTES, Row, Serde, Store};
use crate::timing::{KIB, MIB, each_of, in_bytes, median, median_of, pause, report, sizes, time};

/// Four callers send large commands. The floor stores the same bytes three times, twice over TCP.
pub(crate) async fn commands() {
    const TOTAL: usize = 48 * MIB;
    let copies = floor::copies(TOTAL, 1, 2);
    for bytes in sizes(&[4 * KIB, 256 * KIB, 4 * MIB]) {
        let mut cluster = Cluster::running().await;
        let orders = [
            ("command-bytes", Order::Blob(Bytes::from(vec![7; bytes]))),
            ("command-string", Order::Text("x".repeat(bytes))),
            (
                "command-rows",
                Order::Rows((0..(bytes / ROW_BYTES) as u64).map(Row::new).collect()),
            ),
            ("command-vec-u8", Order::Numbers(vec![7; bytes])),
        ];
        for (case, order) in orders {
            let (calls, callers) = (TOTAL / bytes, (MIB / bytes).max(4));
            let call = async |_| cluster[0].call(order.clone()).await.unwrap();
            report(
                case,
                in_bytes(bytes),
                each_of(calls, callers, call).await,
                copies / calls as u32,
            );
        }
        cluster.stop_all().await;
    }
}

/// Returns the time for each request of 256 callers to another thread, which answers at once.
async fn ask_thread() -> Duration {
    let (requests, mut inbox) = mpsc::unbounded_channel::<oneshot::Sender<()>>();
    tokio::spawn(async move {
        while let Some(caller) = inbox.recv().await {
            caller.send(()).unwrap();
        }
    });
    let ask = async |_| {
        let (caller, answer) = oneshot::channel();
        requests.send(caller).unwrap();
        answer.await.unwrap();
    };
    each_of(200_000, 256, ask).await
}

async fn report_queries<T>(
    case: &str,
    query: impl AsyncFn(usize) -> T,
    (trips, ask): (Duration, Duration),
) {
    report(case, 1, median_of(2000, &query).await, trips);
    report(
        case,
        256,
        each_of(200_000, 256, &query).await,
        ask + trips / 256,
    );
}

/// Linearizable queries. The leader needs one round trip, and another host two. With 256 callers,
/// the time is that for each query. They share the round trips, but each one has to reach the host.
pub(crate) async fn queries() {
    let (trip, ask) = (floor::round_trip(), ask_thread().await);
    let mut cluster = Cluster::with_placement().await;
    let shards = cluster.shard("queried").await;
    for (host, role) in [(0, "leader"), (1, "follower")] {
        let floors = (trip * (host as u32 + 1), ask);
        let first = async |_| cluster[host].query(Question::Count).await.unwrap();
        report_queries(&format!("query-{role}"), first, floors).await;
        let placed = async |_| shards[host].query(Question::Count).await.unwrap();
        report_queries(&format!("query-placed-{role}"), placed, floors).await;
    }
    cluster.stop_all().await;
}

/// Queries with large answers, to a placed group on another host.
pub(crate) async fn answers() {
    let mut cluster = Cluster::with_placement().await;
    let [_, far] = cluster.shard("queried").await;
    far.call(Order::Grow(4 * MIB / ROW_BYTES)).await.unwrap();
    for bytes in sizes(&[40 * KIB, 400 * KIB, 4 * MIB]) {
        let rows = bytes / ROW_BYTES;
        let serde = Serde::of_rows(rows);
        let floor = serde.clone + serde.encode + floor::fetch(bytes) + serde.decode;
        let ours = median_of(21, async |_| far.query(Question::Rows(rows)).await.unwrap()).await;
        report("query-large-answer", in_bytes(bytes), ours, floor);
    }
    cluster.stop_all().await;
}

/// Returns the time from a call until its last watcher has the new answer.
async fn wake_up(watches: Vec<Watch<Served<Store>>>, call: impl AsyncFn() -> u64) -> Duration {
    let (sender, mut answers) = mpsc::unbounded_channel();
    let tasks = Vec::from_iter(watches.into_iter().map(|mut watch| {
        let sender = sender.clone();
        tokio::spawn(async move { while sender.send(watch.next().await.unwrap()).is_ok() {} })
    }));
    let mut all_answers = async || {
        for _ in &tasks {
            answers.recv().await;
        }
    };
    all_answers().await;
    let mut times = Vec::new();
    for _ in 0..11 {
        pause(60).await;
        times.push(time(async { (call().await, all_answers().await) }).await);
    }
    tasks.iter().for_each(|it| it.abort());
    median(times)
}

/// The floor of a wake-up is the call, and the wake-up of as many tasks by a channel of Tokio.
async fn wake_up_tasks(tasks: usize) -> Duration {
    let (change, changes) = tokio::sync::watch::channel(());
    let (sender, mut answers) = mpsc::unbounded_channel();
    for _ in 0..tasks {
        let (mut changes, sender) = (changes.clone(), sender.clone());
        tokio::spawn(
            async move { while changes.changed().await.is_ok() && sender.send(()).is_ok() {} },
        );
    }
    median_of(11, async |_| {
        change.send(()).unwrap();
        for _ in 0..tasks {
            answers.recv().await;
        }
    })
    .await
}

/// Watchers whose answers change, and the cost for writers of watchers whose answers do not.
pub(crate) async fn watches() {
    let commit = floor::commit();
    let mut cluster = Cluster::with_placement().await;
    for watchers in sizes(&[10, 1000, 10_000]) {
        let floor = commit + wake_up_tasks(watchers).await;
        let watches = (0..watchers)
            .map(|_| cluster[1].watch(Question::Count))
            .collect();
        let call = async || cluster[0].call(Order::Count).await.unwrap();
        report(
            "watch-wake-up",
            watchers,
            wake_up(watches, call).await,
            floor,
        );

        let [near, far] = cluster.shard(&format!("changing-{watchers}")).await;
        let watches = (0..watchers).map(|_| far.watch(Question::Count)).collect();
        let call = async || near.call(Order::Count).await.unwrap();
        report(
            "watch-placed-wake-up",
            watchers,
            wake_up(watches, call).await,
            floor,
        );

        // The floor is the same writer before the watchers come.
        let [near, far] = cluster.shard(&format!("quiet-{watchers}")).await;
        near.call(Order::Grow(watchers)).await.unwrap();
        let write = async |_| near.call(Order::Count).await.unwrap();
        let alone = each_of(500, 1, write).await;
        let tasks = Vec::from_iter((0..watchers as u64).map(|row| {
            let mut watch = far.watch(Question::Row(row));
            tokio::spawn(async move { while watch.next().await.is_ok() {} })
        }));
        pause(500).await;
        report(
            "write-beside-watchers",
            watchers,
            each_of(500, 1, write).await,
            alone,
        );
        tasks.iter().for_each(|it| it.abort());
    }
    cluster.stop_all().await;
}

/// The time from the moment at which timers are due until the last one is applied. The floor is as
/// many ordinary commands from 64 callers.
pub(crate) async fn timers() {
    let mut cluster = Cluster::running().await;
    let host = cluster[0].clone();
    for timers in sizes(&[1, 100, 1000, 10_000]) {
        let call = async |_| host.call(Order::Count).await.unwrap();
        let floor = each_of(timers * 5, timers.min(64), call).await * timers as u32;
        let mut times = Vec::new();
        for attempt in 0..if timers < 1000 { 7 } else { 1 } {
            let delay = Duration::from_millis(200 + 7 * attempt);
            let due = Instant::now() + delay;
            host.call(Order::SetTimers(SystemTime::now() + delay, timers as u32))
                .await
                .unwrap();
            host.wait_until(|it| it.timers.is_empty().then_some(()))
                .await
                .unwrap();
            times.push(due.elapsed());
        }
        report("timers", timers, median(times), floor);
    }
    cluster.stop_all().await;
}

/// The time until effects with an empty handler are done. The floor is one ordinary command that
/// adds them, and one for each of them from 64 callers.
pub(crate) async fn effects() {
    let mut cluster = Cluster::running().await;
    let host = cluster[0].clone();
    let handler = |work: Work<u32>| async move { Ok::<_, String>(Order::EndEffect(work.id)) };
    let runner = tokio::spawn(host.effects().run(handler));
    for effects in sizes(&[1, 1000, 10_000, 100_000]) {
        let call = async |_| host.call(Order::Count).await.unwrap();
        let each = each_of(effects.max(100), effects.min(64), call).await;
        let floor = each_of(100, 1, call).await + each * effects as u32;
        let ours = median_of(if effects < 10_000 { 7 } else { 1 }, async |_| {
            host.call(Order::AddEffects(effects as u32)).await.unwrap();
            host.wait_until(|it| it.outbox.is_empty().then_some(()))
                .await
                .unwrap();
        });
        report("effects", effects, ours.await, floor);
    }
    runner.abort();
    cluster.stop_all().await;
}

/// Calls with new idempotency keys from 256 callers. The floor is as many calls without keys.
pub(crate) async fn keys() {
    for calls in sizes(&[50_000, 500_000]) {
        let mut cluster = Cluster::running().await;
        let host = &cluster[0];
        let plain = each_of(calls, 256, async |_| host.call(Order::Count).await.unwrap()).await;
        let call = async |it| {
            host.call_once(format!("{it:036}"), Order::Count)
                .await
                .unwrap()
        };
        report(
            "call-with-key",
            calls,
            each_of(calls, 256, call).await,
            plain,
        );
        cluster.stop_all().await;
    }
}

/// Commands of four callers over TLS. The floor is the same cluster without it.
pub(crate) async fn tls() {
    for bytes in sizes(&[128, 256 * KIB]) {
        let order = Order::Blob(Bytes::from(vec![7; bytes]));
        let measure = async |mut cluster: Cluster| {
            let call = async |_| cluster[0].call(order.clone()).await.unwrap();
            let each = each_of((48 * MIB / bytes).min(5000), 4, call).await;
            cluster.stop_all().await;
            each
        };
        let floor = measure(Cluster::running().await).await;
        let ours = measure(Cluster::with_tls().await).await;
        report("command-tls", bytes, ours, floor);
    }
}

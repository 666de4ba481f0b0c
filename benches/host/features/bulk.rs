//! Long logs and large states: restarts, catching up, snapshots, moves, backups and checks.

use std::time::Duration;

use almadia_host::{BackupFile, Bytes, Policy, Served};
use tokio::task::spawn_blocking;

use crate::cluster::{Cluster, Handle, KIND, Shard, builder};
use crate::floor;
use crate::store::{Order, Question, ROW_BYTES, Serde, Store};
use crate::timing::{KIB, MIB, beside, each_of, in_bytes, pause, report, sizes, time};

/// A follower misses many entries, and receives them from the log. Later it restarts, and applies
/// them again.
pub(crate) async fn long_log() {
    for (entries, bytes) in [
        (50_000, 128),
        (500_000, 128),
        (300, 64 * KIB),
        (3000, 64 * KIB),
    ] {
        let mut cluster = Cluster::running().await;
        cluster.stop(2).await;
        let order = Order::Blob(Bytes::from(vec![7; bytes]));
        let callers = if bytes < KIB { 1024 } else { 16 };
        each_of(entries, callers, async |_| {
            cluster[0].call(order.clone()).await.unwrap()
        })
        .await;
        // The status lags behind the log.
        pause(700).await;
        let total = cluster[0].status().log_bytes as usize;
        let size = format!("{entries}x{bytes}");
        let ours = time(async { (cluster.start(2), cluster[2].ready().await.unwrap()) }).await;
        report("catch-up-by-log", &size, ours, floor::copies(total, 0, 1));
        cluster.stop(2).await;
        let ours = time(async { (cluster.start(2), cluster[2].ready().await.unwrap()) }).await;
        report("restart-with-log", &size, ours, floor::read(total));
        cluster.stop_all().await;
    }
}

/// Writes until the host has replaced the start of its log by a snapshot. Returns the longest write.
async fn write_until_snapshot(host: &Handle) -> Duration {
    let order = Order::Blob(Bytes::from(vec![7; 256 * KIB]));
    let removed = || {
        let status = host.status();
        status.last_entry - status.log_entries
    };
    let (last, mut longest) = (host.status().last_entry, Duration::ZERO);
    while removed() <= last {
        longest = longest.max(time(async { host.call(order.clone()).await.unwrap() }).await);
    }
    longest
}

/// The first group has a large state of small rows.
pub(crate) async fn large_state() {
    for bytes in sizes(&[16 * MIB, 160 * MIB]) {
        let (rows, size) = (bytes / ROW_BYTES, in_bytes(bytes));
        let serde = Serde::of_rows(rows);
        let mut cluster = Cluster::running().await;
        cluster.stop(2).await;
        for _ in 0..16 {
            cluster[0].call(Order::Grow(rows / 16)).await.unwrap();
        }
        pause(200).await;
        let longest = write_until_snapshot(&cluster[0]).await;
        report("write-during-snapshot", &size, longest, serde.clone);
        pause(2000).await;

        let ours = time(async { (cluster.start(2), cluster[2].ready().await.unwrap()) }).await;
        report(
            "catch-up-by-snapshot",
            &size,
            ours,
            floor::copies(bytes, 0, 1) + serde.decode,
        );
        pause(1000).await;
        let ours = time(cluster.stop(2)).await;
        report("shutdown-with-state", &size, ours, floor::sync());
        let ours = time(async { (cluster.start(2), cluster[2].ready().await.unwrap()) }).await;
        report(
            "restart-with-snapshot",
            &size,
            ours,
            floor::read(bytes) + serde.decode,
        );

        // Three replicas encode their states on one machine.
        let host = cluster[0].clone();
        let write = async || host.call(Order::Count).await.unwrap();
        let verify = async || assert_eq!(host.verify().await.unwrap().same.len(), 2);
        // A virtual machine can be very slow when it first touches its memory.
        verify().await;
        let (ours, longest) = beside(verify(), write).await;
        report("verify", &size, ours, 3 * serde.encode);
        report("write-during-verify", &size, longest, serde.clone);

        let (admin, path) = (host.admin(), cluster.root.path().join("backup"));
        let file = path.clone();
        let backup = spawn_blocking(move || admin.backup().save(file).unwrap());
        let (ours, longest) = beside(async { backup.await.unwrap() }, write).await;
        let stored = floor::copies(floor::size_of_file(&path), 1, 0);
        report("backup", &size, ours, serde.encode + stored);
        report("write-during-backup", &size, longest, serde.clone);
        cluster.stop_all().await;

        let (directory, mut restored) = (cluster.root.path().join("restored"), None);
        let restore = async {
            let file = BackupFile::open(&path).unwrap();
            let restore = builder(&directory).cluster_restore(&file);
            let host = restore.open(Served::new(Store::default()));
            restored
                .insert(host.unwrap())
                .call(Order::Count)
                .await
                .unwrap()
        };
        report(
            "restore-one-host",
            &size,
            time(restore).await,
            serde.decode + stored,
        );
        restored.unwrap().shutdown().await;
    }
}

/// A placed group has a large state, which is restored under a new name and then moved.
pub(crate) async fn large_group() {
    for bytes in sizes(&[16 * MIB, 160 * MIB]) {
        let (rows, size) = (bytes / ROW_BYTES, in_bytes(bytes));
        let serde = Serde::of_rows(rows);
        let mut cluster = Cluster::with_placement().await;
        let placement = cluster[0].placement();
        let [shard, far] = cluster.shard("original").await;
        for _ in 0..16 {
            shard.call(Order::Grow(rows / 16)).await.unwrap();
        }
        let path = cluster.root.path().join("backup");
        let ours = time(async { far.backup(&path).unwrap() }).await;
        report(
            "backup-remote-group",
            &size,
            ours,
            serde.encode + floor::copies(bytes, 0, 1),
        );
        placement.delete("original").await.unwrap();

        let restore = async {
            let copy: Shard = placement
                .restore(KIND, "copy", Policy::replicas(3), &path)
                .await
                .unwrap();
            copy.query(Question::Count).await.unwrap();
        };
        let floor = floor::copies(bytes, 1, 2) + 2 * serde.decode;
        report("restore-group", &size, time(restore).await, floor);

        cluster.start(3);
        cluster[0]
            .admin()
            .add_learner(&cluster.names[3])
            .await
            .unwrap();
        pause(3000).await;
        let (from, to) = (&cluster.names[2], &cluster.names[3]);
        let ours = time(async { placement.move_replica("copy", from, to).await.unwrap() }).await;
        report(
            "move-large-replica",
            &size,
            ours,
            floor::copies(bytes, 0, 1) + serde.decode,
        );
        cluster.stop_all().await;
    }
}

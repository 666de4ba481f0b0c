//! Single operations in a cluster with few and with many placed groups.

use almadia_host::{BackupFile, Policy};

use crate::cluster::{Cluster, KIND, Shard};
use crate::floor;
use crate::http::http;
use crate::store::Order;
use crate::timing::{each_of, median, median_of, pause, report, sizes, time, time_blocking, until};

pub(crate) async fn groups() {
    for groups in sizes(&[10, 1000, 10_000]) {
        let mut cluster = Cluster::with_placement().await;
        each_of(groups, 256, async |it| {
            create(&cluster, &format!("group-{it}")).await
        })
        .await;
        pause(2000).await;
        single_groups(&cluster, groups).await;
        http(&cluster, groups).await;
        all_groups(&cluster, groups).await;
        let file = backup(&cluster, groups);
        members(&mut cluster, groups).await;
        cluster.stop_all().await;
        restore(&file, groups).await;
    }
}

/// Creates a group, and makes its first call.
async fn create(cluster: &Cluster, name: &str) {
    let shard: Shard = cluster[0]
        .placement()
        .create(KIND, name, Policy::replicas(3))
        .await
        .unwrap();
    shard.call(Order::Count).await.unwrap();
}

/// Operations on one group, which should not depend on the number of the others.
async fn single_groups(cluster: &Cluster, groups: usize) {
    let (commit, trip) = (floor::commit(), floor::round_trip());
    let placement = cluster[0].placement();
    // A commit each for the catalog, the election and the call.
    let ours = median_of(11, async |it| create(cluster, &format!("new-{it}")).await).await;
    report("create-group", groups, ours, 3 * commit);
    let ours = median_of(11, async |it| {
        placement.delete(&format!("new-{it}")).await.unwrap()
    })
    .await;
    report("delete-group", groups, ours, 2 * commit);
    let find = async |it: usize| -> Shard {
        placement
            .group(&format!("group-{}", it % 10))
            .await
            .unwrap()
    };
    report("find-group", groups, median_of(101, find).await, 2 * trip);
    let shard = find(0).await;
    let ours = median_of(11, async |_| shard.status().await.unwrap()).await;
    report("group-status", groups, ours, 2 * trip);
    let ours = median_of(5, async |_| shard.verify().await.unwrap()).await;
    report("verify-group", groups, ours, commit + trip);
}

/// Operations on all groups. Their floors fetch or store 100 bytes for each group.
async fn all_groups(cluster: &Cluster, groups: usize) {
    let (admin, placement) = (cluster[0].admin(), cluster[0].placement());
    let fetch = floor::fetch(100 * groups);
    let ours = median_of(5, async |_| placement.report().await.unwrap()).await;
    report("placement-report", groups, ours, fetch);
    let ours = median_of(5, async |_| {
        admin.can_stop([&cluster.names[1]]).await.unwrap()
    })
    .await;
    report("can-stop", groups, ours, fetch);
    report(
        "ready-all",
        groups,
        median_of(3, async |_| admin.ready_all().await.unwrap()).await,
        fetch,
    );
    // A check needs one entry in each group, so its floor is one call to each.
    let mut shards: Vec<Shard> = Vec::new();
    for number in 0..groups {
        shards.push(placement.group(&format!("group-{number}")).await.unwrap());
    }
    let floor = each_of(groups, 256, async |it| {
        shards[it].call(Order::Count).await.unwrap()
    })
    .await;
    let ours = time(async { admin.verify_all().await.unwrap() }).await;
    report("verify-all", groups, ours, floor * groups as u32);
}

/// A fourth host joins, receives replicas, and leaves. Then a host restarts.
async fn members(cluster: &mut Cluster, groups: usize) {
    let commit = floor::commit();
    let (admin, placement) = (cluster[0].admin(), cluster[0].placement());
    let [_, _, old, new] = cluster.names.clone();
    // The new host needs the catalog, with about 165 bytes for each group.
    let floor = floor::new_file() + 2 * commit + floor::copies(165 * groups, 0, 1);
    let add = async {
        (
            cluster.start(3),
            admin.add_learner(&new).await.unwrap(),
            cluster[3].ready().await.unwrap(),
        )
    };
    report("add-host", groups, time(add).await, floor);
    pause(2000).await;

    // Two commits in the catalog, and four in the group.
    let move_one = async |it| {
        placement
            .move_replica(&format!("group-{it}"), &old, &new)
            .await
            .unwrap()
    };
    report(
        "move-replica",
        groups,
        median_of(5, move_one).await,
        6 * commit,
    );
    // The five replicas move back at the same time, and the host leaves the cluster-wide groups.
    let ours = time(async { admin.remove_member(&new).await.unwrap() }).await;
    report("remove-host", groups, ours, 8 * commit);
    cluster.stop(3).await;

    // The host leads a third of the groups, and each needs a vote and an entry of 100 bytes.
    let floor = 2 * commit + floor::copies(100 * groups, 1, 2);
    report("shutdown-host", groups, time(cluster.stop(1)).await, floor);
    let ours = time(async {
        (
            cluster.start(1),
            until(async || cluster[1].admin().ready_all().await.is_ok()).await,
        )
    });
    report("restart-host", groups, ours.await, floor);
}

/// The floor of a backup is one commit, and a copy of its file.
fn backup(cluster: &Cluster, groups: usize) -> BackupFile {
    let path = cluster.root.path().join("backup");
    let save = || cluster[0].admin().backup().overwrite().save(&path).unwrap();
    let ours = median((0..3).map(|_| time_blocking(save)));
    let floor = floor::commit() + floor::copies(floor::size_of_file(&path), 0, 1);
    report("backup-groups", groups, ours, floor);
    BackupFile::open(&path).unwrap()
}

/// The floor of a restore is the creation of as many empty groups, with a call to each.
async fn restore(file: &BackupFile, groups: usize) {
    let mut cluster = Cluster::with_placement().await;
    let ours = time(async { cluster[0].admin().restore(file).run().await.unwrap() }).await;
    let floor = each_of(groups, 256, async |it| {
        create(&cluster, &format!("empty-{it}")).await
    })
    .await;
    report("restore-groups", groups, ours, floor * groups as u32);
    cluster.stop_all().await;
}

/// Two of three hosts are lost. A recovery counts from its plan until each group has taken a call.
/// The floor is the creation of these groups, with a call to each.
pub(crate) async fn recovery() {
    for groups in sizes(&[10, 1000]) {
        let mut cluster = Cluster::with_placement().await;
        let name = |number: usize| format!("group-{number}");
        let floor = each_of(groups, 256, async |it| create(&cluster, &name(it)).await).await;
        cluster.stop_at_once(&[1, 2]).await;
        // The plan is refused while the lost hosts count as running.
        let (admin, lost) = (cluster[0].admin(), &cluster.names[1..3]);
        until(async || admin.plan_recovery(lost).await.is_ok()).await;
        let call = async |it| {
            let shard: Shard = cluster[0].placement().group(&name(it)).await.unwrap();
            shard.call(Order::Count).await.unwrap()
        };
        let recover = async {
            let plan = admin.plan_recovery(lost).await.unwrap();
            admin.apply_recovery(plan).await.unwrap();
            each_of(groups, 256, call).await
        };
        report(
            "recovery",
            groups,
            time(recover).await,
            floor * groups as u32,
        );
        cluster.stop_all().await;
    }
}

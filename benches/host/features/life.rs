//! Starts, stops and failovers of hosts that have almost no data.

use std::process::{Command, Stdio};
use std::time::Duration;

use crate::cluster::{Cluster, builder, serve};
use crate::floor;
use crate::store::Order;
use crate::timing::{beside, median, pause, report, time};

/// The argument with which this program runs one host, so that a case can kill it.
pub(crate) const CHILD: &str = "--host";

/// The default election timeout.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);

/// A start counts until the first reply. Its floor is a new file, and a commit each for the vote,
/// the first entry of the leader and the call.
pub(crate) async fn start() {
    let (file, sync, commit) = (floor::new_file(), floor::sync(), floor::commit());
    let mut times = [(); 6].map(|()| Vec::new());
    for _ in 0..5 {
        let directory = tempfile::tempdir().unwrap();
        for row in [0, 1] {
            let mut host = None;
            let start = async {
                host.insert(serve(builder(directory.path())))
                    .call(Order::Count)
                    .await
                    .unwrap()
            };
            times[row].push(time(start).await);
            times[2].push(time(host.unwrap().shutdown()).await);
        }
        let mut cluster = Cluster::planned();
        for row in [3, 4] {
            let start = async {
                (
                    cluster.start_together(3),
                    cluster[0].call(Order::Count).await.unwrap(),
                )
            };
            times[row].push(time(start).await);
            pause(300).await;
            times[5].push(time(cluster.stop_all()).await);
        }
    }
    let [fresh_one, again_one, stop_one, fresh, again, stop] = times.map(median);
    report("start-fresh", "1host", fresh_one, file + 3 * sync);
    report("start-fresh", "3hosts", fresh, file + 3 * commit);
    report("start-again", "1host", again_one, 3 * sync);
    report("start-again", "3hosts", again, 3 * commit);
    report("shutdown-all", "1host", stop_one, sync);
    report("shutdown-all", "3hosts", stop, sync);
}

/// A failover counts as the longest call on another host. A kill is not announced, so its floor is
/// the election timeout.
pub(crate) async fn failover() {
    let commit = floor::commit();
    let mut cluster = Cluster::running().await;
    let caller = cluster[0].clone();
    let call = async || caller.call(Order::Count).await.unwrap();
    let mut times = [(); 4].map(|()| Vec::new());
    for _ in 0..5 {
        cluster.let_lead(2).await;
        // A new leader watches its peers for half an election timeout before it hands over.
        pause(700).await;
        let (stop, longest) = beside(cluster.stop(2), call).await;
        times[0].push(stop);
        times[1].push(longest);
        times[2].push(time(async { (cluster.start(2), cluster[2].ready().await.unwrap()) }).await);
        pause(500).await;
    }
    cluster.stop(2).await;
    for _ in 0..5 {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command
            .arg(CHILD)
            .arg(cluster.directory(2))
            .args(&cluster.names[..3]);
        let mut child = command.stdin(Stdio::piped()).spawn().unwrap();
        pause(500).await;
        cluster.let_lead(2).await;
        call().await;
        child.kill().and_then(|()| child.wait()).unwrap();
        times[3].push(time(call()).await);
    }
    let [stop, clean, rejoin, killed] = times.map(median);
    report("shutdown-leader", "3hosts", stop, 2 * commit);
    report("failover-clean", "3hosts", clean, 3 * commit);
    report("rejoin", "3hosts", rejoin, 2 * commit);
    report("failover-kill", "3hosts", killed, ELECTION_TIMEOUT);
    cluster.stop_all().await;
}

/// Runs the last host of a cluster until the standard input ends.
pub(crate) fn run_child(arguments: &[String]) {
    let _host = serve(
        builder(&arguments[0])
            .listen(&*arguments[3])
            .cluster(&arguments[1..]),
    );
    std::io::stdin().lines().for_each(drop);
}

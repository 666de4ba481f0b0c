//! The probe by which Kubernetes decides whether it may evict a further pod.

use std::fs;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::sleep;

use crate::processes::Cluster;
use crate::single::{Address, until};
use crate::wallet::{Command, Wallet};

/// Returns the path of the readiness probe in the shipped file.
fn probe() -> &'static str {
    let file = include_str!("../deploy/kubernetes.yaml");
    let probe = file.split_once("readinessProbe:").unwrap().1;
    probe
        .split_once("path: ")
        .unwrap()
        .1
        .split(',')
        .next()
        .unwrap()
}

async fn passes(cluster: &Cluster, name: &str, path: &str) -> bool {
    let address = cluster.urls(name)[0].replace("http://", "");
    let (is_open, host) = (
        TcpStream::connect(&address).await.is_ok(),
        Address { address },
    );
    is_open && host.send(&format!("GET {path}"), &[], "").await.status == 200
}

/// Restarts a host with a line in its table `host`, in place of that of an earlier call.
fn restart(cluster: &mut Cluster, name: char, setting: &str) {
    cluster.kill(name);
    let path = cluster.path(&format!("{name}.toml"));
    let old = fs::read_to_string(&path).unwrap().replace("16MiB", "1MiB");
    let rest = &old[old.find("name = ").unwrap()..];
    fs::write(path, format!("[host]\n{setting}\n{rest}")).unwrap();
    cluster.start_with_its_file(name, false);
}

#[tokio::test]
async fn a_host_counts_only_when_its_replicas_have_caught_up() {
    // The low speed stands for a large state.
    let (mut cluster, slow) = (Cluster::new("abc"), "snapshot_bytes_per_second = '20KiB'");
    "abc".chars().for_each(|it| restart(&mut cluster, it, slow));
    cluster.wait_for_each("abc", "ready");
    cluster.ctl("abc", "group create wallet acme");
    cluster.wait_for("a", "can-stop b");
    cluster.kill('c');
    let wallet = cluster.client().group::<Wallet>("acme");
    wallet.call(Command::Deposit(100)).await.unwrap();
    for number in 0..40 {
        let name = format!("{number}{}", "x".repeat(200_000));
        let hold = Command::Hold {
            name,
            amount: 1,
            seconds: 6000,
        };
        wallet.call(hold).await.unwrap();
    }
    restart(&mut cluster, 'c', slow);
    until("c serves", async || passes(&cluster, "c", "/ready").await).await;
    // This outlasts a whole check of the groups.
    for _ in 0..13 {
        assert!(!passes(&cluster, "c", probe()).await);
        sleep(Duration::from_millis(500)).await;
    }
    until("a counts", async || passes(&cluster, "a", probe()).await).await;

    "abc".chars().for_each(|it| restart(&mut cluster, it, ""));
    until("c counts", async || passes(&cluster, "c", probe()).await).await;
    cluster.kill('b');
    wallet.call(Command::Deposit(1)).await.unwrap();
}

#[tokio::test]
async fn a_group_without_a_majority_keeps_no_host_out_of_service() {
    let mut cluster = Cluster::new("abc");
    cluster.ctl("abc", "group create wallet acme");
    cluster.ctl("abc", "pause");
    cluster.ctl("abc", "group create wallet pair --replicas 2");
    let group = cluster.json("abc", "group show pair");
    let [kept, lost] = [0, 1].map(|at| group["replicas"][at].as_str().unwrap());
    cluster.kill(lost.parse().unwrap());
    restart(&mut cluster, kept.parse().unwrap(), "");
    until("the host counts", async || {
        passes(&cluster, kept, probe()).await
    })
    .await;
    assert_eq!(cluster.try_ctl(kept, "ready").0, 1);
}

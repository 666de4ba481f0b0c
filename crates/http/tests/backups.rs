//! Scheduled backups, pipes and copies, with real processes.

use std::fs;
use std::os::unix::fs::MetadataExt as _;

use serde_json::json;
use tokio::runtime::Runtime;

use crate::processes::Cluster;
use crate::single::at_home;
use crate::wallet::{Command, Reply, Wallet};

fn deposit(cluster: &Cluster, name: &str, amount: u64) -> Reply {
    let group = cluster.client().group::<Wallet>(name);
    Runtime::new()
        .unwrap()
        .block_on(group.call(Command::Deposit(amount)))
        .unwrap()
}

fn with_group() -> Cluster {
    let cluster = Cluster::new("a");
    cluster.ctl("a", "group create wallet acme --replicas 1");
    deposit(&cluster, "acme", 5);
    cluster
}

/// Runs a line of the shell, in which `$CTL` is the tool. Returns whether it has succeeded.
fn shell(cluster: &Cluster, line: &str) -> bool {
    let mut shell = at_home("sh");
    shell.args(["-c", line]).current_dir(cluster.path("."));
    shell
        .env("CTL", env!("CARGO_BIN_EXE_almadiactl"))
        .env("ALMADIA_URL", &cluster.urls("a")[0]);
    shell.output().unwrap().status.success()
}

#[test]
fn a_backup_passes_through_pipes() {
    let cluster = with_group();
    let cut = r#""$CTL" backup - | head -c 200 | "$CTL" restore - --group acme --as cut"#;
    assert!(!shell(&cluster, cut));
    assert!(shell(
        &cluster,
        r#""$CTL" backup - --json | "$CTL" restore - --group acme --as first"#
    ));
    assert!(shell(
        &cluster,
        r#"mkfifo pipe; "$CTL" backup pipe & "$CTL" restore pipe --group first --as second"#
    ));
    assert_eq!(deposit(&cluster, "second", 0), Reply::Free(5));
    cluster.ctl("a", "group activate first --yes");
    let report = cluster.json("a", "groups");
    let groups = report["groups"].as_array().unwrap().iter();
    let groups = Vec::from_iter(groups.map(|it| json!([it["name"], it["is_inert"]])));
    assert_eq!(
        json!(groups),
        json!([["acme", false], ["first", false], ["second", true]])
    );
    assert_eq!(cluster.json("a", "abandon-restore")["abandoned"], 0);
}

#[test]
fn the_backup_of_another_cluster_is_replaced_only_on_request() {
    let (old, new) = (with_group(), Cluster::new("a"));
    old.ctl("a", "backup nightly");
    let saved = fs::read(old.path("nightly")).unwrap();
    fs::write(new.path("nightly"), &saved).unwrap();
    let (code, _, messages) = new.try_ctl("a", "backup nightly --yes");
    assert!(code == 3 && messages.contains("--overwrite"), "{messages}");
    for name in ["nightly", "-"] {
        assert!(!shell(&new, &format!(r#""$CTL" backup {name} >>nightly"#)));
    }
    assert_eq!(fs::read(new.path("nightly")).unwrap(), saved);

    new.ctl("a", "restore nightly");
    assert_eq!(
        new.json("a", "restore nightly --skip-existing")["skipped_groups"],
        json!(["acme"])
    );
    new.ctl("a", "backup nightly --overwrite");
    assert!(shell(
        &new,
        r#"chmod 664 nightly; umask 077; "$CTL" backup nightly"#
    ));
    assert_eq!(
        new.path("nightly").metadata().unwrap().mode() & 0o777,
        0o664
    );
}

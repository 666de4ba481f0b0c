//! The life of a cluster, with all operations whose code differs between Unix and Windows.
//! `CONTRIBUTING.md` has the command that runs it in Wine.

use std::fs;
use std::process::Stdio;

use tokio::runtime::Runtime;

use crate::processes::Cluster;
use crate::single::{Address, as_operator, at_home, free_address, until};
use crate::wallet::{Command, Reply, Wallet};

struct Life {
    cluster: Cluster,
    runtime: Runtime,
}

impl Life {
    /// Starts three processes of the example, with small logs.
    fn new() -> Self {
        let mut cluster = Cluster::new("abc");
        for name in "abc".chars() {
            cluster.kill(name);
            let path = cluster.path(&format!("{name}.toml"));
            let settings = fs::read_to_string(&path).unwrap();
            fs::write(path, settings.replace("16MiB", "1MiB")).unwrap();
            cluster.start_example(name, "");
        }
        cluster.wait_for("abc", "ready");
        cluster.ctl("abc", "group create wallet acme");
        let runtime = Runtime::new().unwrap();
        Self { cluster, runtime }
    }

    fn call(&self, group: &str, command: Command) -> Reply {
        let group = self.cluster.client().group::<Wallet>(group);
        self.runtime.block_on(group.call(command)).unwrap()
    }

    fn deposit(&self, amount: u64) -> Reply {
        self.call("acme", Command::Deposit(amount))
    }

    fn kill_leader(&mut self) -> char {
        let leader = self.runtime.block_on(async {
            let mut leader = None;
            until("the group has a leader", async || {
                let group = self.cluster.json("abc", "group show acme");
                leader = group["leader"].as_str().and_then(|it| it.chars().next());
                leader.is_some()
            })
            .await;
            leader.unwrap()
        });
        self.cluster.kill(leader);
        leader
    }

    /// Writes four times the limit of the log, without changing the state.
    fn overfill_log(&self) {
        for _ in 0..64 {
            let reply = self.call("acme", Command::Capture("x".repeat(64 << 10)));
            assert_eq!(reply, Reply::Refused("no such hold".to_owned()));
        }
    }

    fn wait_for_snapshot(&self, name: char) {
        let address = self.cluster.urls(&name.to_string())[0].replace("http://", "");
        let host = Address { address };
        self.runtime.block_on(until("a snapshot arrives", async || {
            let metrics = host.send("GET /metrics", &[&as_operator()], "").await.body;
            let is_count = |it: &str| it.starts_with("almadia_snapshots_restored");
            metrics
                .lines()
                .any(|it| is_count(it) && !it.ends_with(" 0"))
        }));
    }

    fn copy_through_pipe(&self) {
        let ctl = |line: &str| {
            let mut command = at_home(env!("CARGO_BIN_EXE_almadiactl"));
            let urls = self.cluster.urls("abc").join(",");
            command.args(line.split(' ')).env("ALMADIA_URL", urls);
            command
        };
        let mut backup = ctl("backup -").stdout(Stdio::piped()).spawn().unwrap();
        let restored = ctl("restore - --group acme --as copy")
            .stdin(backup.stdout.take().unwrap())
            .status();
        assert!(backup.wait().unwrap().success() && restored.unwrap().success());
    }
}

#[test]
#[cfg_attr(unix, ignore = "other tests check each step on Unix")]
fn a_cluster_survives_a_killed_leader_a_snapshot_a_restart_and_a_restore() {
    let mut life = Life::new();
    assert_eq!(life.deposit(5), Reply::Free(5));
    let mut second = life.cluster.example('a', "");
    let second = second.env("ALMADIA_HOST_LISTEN", free_address()).output();
    let messages = String::from_utf8(second.unwrap().stderr).unwrap();
    assert!(messages.contains("is in use"), "{messages}");

    let killed = life.kill_leader();
    assert_eq!(life.deposit(2), Reply::Free(7));
    life.overfill_log();
    life.cluster.start_example(killed, "");
    life.cluster.wait_for("abc", "ready");
    life.wait_for_snapshot(killed);
    life.cluster.wait_for("abc", "verify");

    "abc".chars().for_each(|it| life.cluster.kill(it));
    let stored = life.cluster.json("a", &format!("inspect {killed}"));
    let groups = stored["groups"].as_array().unwrap();
    let has_snapshot = |it: &serde_json::Value| it["name"] == "acme" && it["snapshot"].is_u64();
    assert!(groups.iter().any(has_snapshot), "{stored}");
    for name in "abc".chars() {
        life.cluster.start_example(name, "");
    }
    life.cluster.wait_for("abc", "ready");
    assert_eq!(life.deposit(0), Reply::Free(7));

    // The second backup replaces the first one.
    life.cluster.ctl("abc", "backup monday.backup");
    assert_eq!(life.deposit(1), Reply::Free(8));
    life.cluster.ctl("abc", "backup monday.backup");
    assert_eq!(life.deposit(1), Reply::Free(9));
    life.copy_through_pipe();
    assert_eq!(life.call("copy", Command::Deposit(0)), Reply::Free(9));

    for name in "abc".chars() {
        life.cluster.kill(name);
        fs::remove_dir_all(life.cluster.path(&name.to_string())).unwrap();
    }
    life.cluster.start_example('a', "--restore monday.backup");
    assert_eq!(life.deposit(0), Reply::Free(8));
}

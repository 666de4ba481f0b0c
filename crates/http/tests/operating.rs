//! The life of a cluster under load, with real processes and only `almadiactl`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};
use std::{fs, thread};

use almadia_http::Client;
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

use crate::access::OPERATOR;
use crate::processes::Cluster;
use crate::single::at_home;
use crate::wallet::{Answer, Command, Question, Reply, Transfer, Wallet};

const TENANTS: [&str; 4] = ["t0", "t1", "t2", "t3"];
const DEPOSIT: u64 = 1000;

/// Sends money around, and sets holds that expire. Returns the number of its commands.
async fn load(client: Client, is_over: Arc<AtomicBool>) -> usize {
    for number in 0.. {
        let (to, amount) = (TENANTS[number / 4 % 4].to_owned(), 1 + number as u64 % 7);
        let command = match number % 11 {
            0 => Command::Hold {
                name: number.to_string(),
                amount,
                seconds: 1,
            },
            _ => Command::Transfer(Transfer { to, amount }),
        };
        client
            .group::<Wallet>(TENANTS[number % 4])
            .call(command)
            .await
            .unwrap();
        tokio::time::sleep(Duration::from_millis(20)).await;
        if is_over.load(Relaxed) {
            return number;
        }
    }
    unreachable!("the load ends")
}

/// Waits until no money is held or on its way, and returns the sum.
async fn settled_money(client: &Client) -> u64 {
    let start = Instant::now();
    // Without new transfers, nothing changes after the first of two calm rounds.
    let (mut calm_rounds, mut sum) = (0, 0);
    while calm_rounds < 2 {
        assert!(
            start.elapsed() < Duration::from_secs(120),
            "money stays on its way"
        );
        (calm_rounds, sum) = (calm_rounds + 1, 0);
        for tenant in TENANTS {
            match client
                .group::<Wallet>(tenant)
                .query(Question::Balance)
                .await
                .unwrap()
            {
                Answer::Balance {
                    free,
                    held: 0,
                    on_its_way: 0,
                } => sum += free,
                Answer::Balance { .. } | Answer::Feed(_) => calm_rounds = 0,
            }
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    sum
}

struct Life {
    cluster: Cluster,
    runtime: Runtime,
}

impl Life {
    fn version(&self) -> u32 {
        let group = self.cluster.client().group::<Wallet>(TENANTS[0]);
        match self
            .runtime
            .block_on(group.call(Command::Deposit(0)))
            .unwrap()
        {
            Reply::Free(_) => 1,
            Reply::Refused(_) => 2,
        }
    }

    fn money(&self, cluster: &Cluster) -> u64 {
        self.runtime.block_on(settled_money(&cluster.client()))
    }

    fn begin_load(&self, is_over: &Arc<AtomicBool>) -> JoinHandle<usize> {
        let client = self.cluster.client();
        for tenant in TENANTS {
            self.cluster
                .ctl("ab", &format!("group create wallet {tenant}"));
            let group = client.group::<Wallet>(tenant);
            self.runtime
                .block_on(group.call(Command::Deposit(DEPOSIT)))
                .unwrap();
        }
        self.runtime.spawn(load(client, Arc::clone(is_over)))
    }

    fn replace_a_by_d(&mut self) {
        let cluster = &mut self.cluster;
        cluster.start('d', false);
        cluster.ctl("abc", "member add d");
        let (code, _, messages) = cluster.try_ctl("b", "member drain a");
        assert!(code == 3 && messages.contains("--yes"), "{messages}");
        cluster.ctl("b", "member drain a --yes");
        cluster.kill('a');
        cluster.wait_for_each("bcd", "health");
        assert_eq!(
            cluster.json("ab", "group show t0")["replicas"],
            serde_json::json!(["b", "c", "d"])
        );
        assert_eq!(cluster.try_ctl("b", "can-stop b,c").0, 1);
        let (code, _, said) = cluster.try_ctl("b", "can-stop b,x");
        assert!(code != 0 && said.contains("not that of a member"), "{said}");
        assert_eq!(cluster.try_ctl("a", "status").0, 4);
    }

    fn install(&mut self, is_new: bool) {
        for name in "bcd".chars() {
            let (cluster, own) = (&mut self.cluster, &name.to_string());
            cluster.wait_for(own, "stop --yes");
            cluster.wait_for_end(name);
            cluster.start(name, is_new);
            cluster.wait_for(own, "ready");
        }
    }

    fn upgrade(&mut self) {
        self.cluster.ctl("bcd", "upgrade hold 1");
        self.install(true);
        self.cluster.wait_for_text("b", "status", "notice: ");
        thread::sleep(Duration::from_secs(2));
        assert_eq!(self.version(), 1);
        self.install(false);
        self.install(true);
        assert_eq!(self.version(), 1);
        self.cluster.ctl("bcd", "upgrade finish --yes");
        let start = Instant::now();
        while self.version() == 1 {
            assert!(
                start.elapsed() < Duration::from_secs(120),
                "{}",
                self.cluster.ctl("bcd", "status")
            );
            thread::sleep(Duration::from_millis(100));
        }
    }

    fn restore_elsewhere(&self, backup: &Path) {
        let mut other = Cluster::new("xyz");
        for name in "xyz".chars() {
            other.kill(name);
            other.start(name, true);
        }
        other.wait_for_each("xyz", "health");
        let restore = format!("restore {}", backup.display());
        assert_eq!(other.json("x", &restore)["restored"], TENANTS.len());
        assert_eq!(other.try_ctl("x", &restore).0, 3);
        assert_eq!(self.money(&other), 4 * DEPOSIT);
    }

    fn lose_majority(&mut self) {
        self.cluster.kill('c');
        self.cluster.kill('d');
        let (code, _, plan) = self.cluster.try_ctl("b", "recover --lost c,d");
        assert!(
            code == 3 && plan.contains("group \"t0\" continues from host b"),
            "{plan}"
        );
        self.cluster.ctl("b", "recover --lost c,d --yes");
        assert_eq!(self.money(&self.cluster), 4 * DEPOSIT);
    }

    fn inspect_lost_host(&self) {
        let files = || {
            let all = fs::read_dir(self.cluster.path("c"))
                .unwrap()
                .map(|it| it.unwrap().path());
            BTreeMap::<PathBuf, _>::from_iter(all.map(|it| (it.clone(), fs::read(it).unwrap())))
        };
        let before = files();
        assert!(
            self.cluster
                .ctl("b", "inspect c")
                .contains("group \"t3\": term")
        );
        assert!(files() == before, "the directory has changed");
    }
}

#[test]
fn an_operator_runs_the_wallet_through_its_life() {
    let (cluster, runtime, is_over) = (
        Cluster::new("abcd"),
        Runtime::new().unwrap(),
        Arc::default(),
    );
    let mut life = Life { cluster, runtime };
    let load = life.begin_load(&is_over);
    life.replace_a_by_d();
    life.upgrade();
    life.cluster.ctl("b", "backup monday.backup");
    life.cluster.wait_for("bcd", "verify");
    is_over.store(true, Relaxed);
    assert!(life.runtime.block_on(load).unwrap() > 50);
    assert_eq!(life.money(&life.cluster), 4 * DEPOSIT);

    life.restore_elsewhere(&life.cluster.path("monday.backup"));
    life.lose_majority();
    life.inspect_lost_host();
}

#[test]
fn the_arguments_of_a_program_recover_its_host_and_restore_its_cluster() {
    let (mut cluster, runtime) = (Cluster::new("abc"), Runtime::new().unwrap());
    let group = cluster.client().group::<Wallet>("acme");
    let deposit = |amount| {
        runtime
            .block_on(group.call(Command::Deposit(amount)))
            .unwrap()
    };
    cluster.ctl("a", "group create wallet acme");
    deposit(5);
    cluster.ctl("a", "backup monday.backup");
    deposit(2);
    cluster.wait_for("a", "ready");
    "abc".chars().for_each(|it| cluster.kill(it));

    let run = |arguments| cluster.example('a', arguments).output().unwrap();
    assert!(!run("--recover b c").status.success());
    assert!(!run("--restore monday.backup").status.success());
    let recovered = run("--recover b c --yes");
    assert!(recovered.status.success(), "{recovered:?}");
    cluster.start('a', false);
    assert_eq!(deposit(0), Reply::Free(7));

    cluster.kill('a');
    fs::rename(cluster.path("a"), cluster.path("old")).unwrap();
    cluster.start_example('a', "--restore monday.backup --accept-missing-groups");
    assert_eq!(deposit(0), Reply::Free(5));
}

#[test]
fn a_host_without_its_majority_ends_its_watches_and_keeps_earlier_backups() {
    let (mut cluster, runtime) = (Cluster::new("abc"), Runtime::new().unwrap());
    cluster.ctl("a", "group create wallet acme");
    // A backup waits only briefly for the first leader of a group.
    cluster.wait_for("a", "backup monday.backup");
    cluster.ctl("a", "backup monday.backup");
    assert!(
        cluster
            .ctl("a", "inspect monday.backup")
            .contains("\"acme\"")
    );
    // All groups are available, so this backup lacks none.
    cluster.ctl("a", "backup monday.backup --partial");
    assert_eq!(cluster.try_ctl("a", "backup a.toml").0, 3);
    assert_eq!(cluster.try_ctl("ab", "stop --yes").0, 2);

    let client = Client::builder(cluster.urls("a")).timeout(Duration::from_secs(5));
    let group = client.build().unwrap().group::<Wallet>("acme");
    let mut watch = group.watch(Question::Balance);
    runtime.block_on(watch.next()).unwrap();
    "bc".chars().for_each(|it| cluster.kill(it));
    let next = async { tokio::time::timeout(Duration::from_secs(90), watch.next()).await };
    assert!(runtime.block_on(next).expect("the watch ends").is_err());
    let (code, _, messages) = cluster.try_ctl("a", "recover --group acme --lost b,c --yes");
    assert!(
        code == 4 && messages.contains("without --group"),
        "{messages}"
    );
}

#[tokio::test]
async fn a_slow_request_to_a_healthy_host_shows_its_progress() {
    let single = crate::single::Single::open().await;
    let api = almadia_http::Api::new(&single.host).admin();
    let access = almadia_http::Access::local().operators([OPERATOR]).unwrap();
    let routes = api.router(access, Default::default());
    let delay = async |request: axum::extract::Request| {
        if request.uri().path().ends_with("/verify") {
            tokio::time::sleep(std::time::Duration::from_secs(5)).await;
        }
        request
    };
    let socket = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut command = at_home(env!("CARGO_BIN_EXE_almadiactl"));
    command.arg("verify").env("ALMADIA_TOKEN", OPERATOR).env(
        "ALMADIA_URL",
        format!("http://{}", socket.local_addr().unwrap()),
    );
    tokio::spawn(
        axum::serve(socket, routes.layer(axum::middleware::map_request(delay))).into_future(),
    );
    let output = tokio::task::spawn_blocking(move || command.output())
        .await
        .unwrap()
        .unwrap();
    let messages = String::from_utf8(output.stderr).unwrap();
    assert!(
        output.status.success() && messages.contains("waiting for"),
        "{messages}"
    );
}

//! Follows each procedure of `docs/disasters.md`, with one process for each host.
//!
//! The ignored tests measure the limits of a recovery and of backups.

mod processes;
mod program;
mod unhealthy_hosts;

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use almadia_host::{BackupError, BackupFile};
use pollster::block_on;
use serde_json::{Value, json};
use tempfile::TempDir;

use self::processes::{Cluster, HostProcess, soon};
use self::program::{CHAIN, Change, Request, Tenant, with_accounts};
use super::files;

const ACCOUNTS: usize = 12;

/// Checks that these accounts have their first balances, and accept writes.
#[track_caller]
fn check(host: &HostProcess, accounts: impl IntoIterator<Item = usize>) {
    let accounts = Vec::from_iter(accounts);
    assert_eq!(
        host.ask(&Request::Call(accounts.clone(), Change::Add(0))),
        json!(accounts)
    );
}

fn names(hosts: &[usize]) -> Vec<String> {
    hosts.iter().map(ToString::to_string).collect()
}

/// Returns the accounts with a replica on a host that is not lost, and the other ones.
fn survivors(report: &Value, lost: &[usize]) -> (Vec<usize>, Vec<usize>) {
    let number = |name: &Value| name.as_str().unwrap().parse().unwrap();
    let groups = report["groups"].as_array().unwrap().iter();
    let (kept, gone): (Vec<_>, _) = groups.partition(|it| {
        it["replicas"]
            .as_array()
            .unwrap()
            .iter()
            .any(|it| !lost.contains(&number(it)))
    });
    [kept, gone]
        .map(|groups| groups.iter().map(|it| number(&it["name"])).collect())
        .into()
}

#[test]
fn a_lost_host() {
    let mut cluster = Cluster::new(3).start(ACCOUNTS);
    cluster.hosts[2].start_empty();
    soon("the replacement", || {
        (cluster.hosts[2].ask(&Request::Status)["state"]["kind"] == "running").then_some(())
    });
    cluster.wait_until_complete(2);
    cluster.hosts[0].kill();
    check(&cluster.hosts[2], 0..ACCOUNTS);
}

#[test]
fn a_lost_majority() {
    let mut cluster = Cluster::new(5).start(ACCOUNTS);
    let (lost, backup) = ([0, 1, 3], cluster.path("backup"));
    let (kept, gone) = survivors(&cluster.wait_until_complete(4), &lost);
    cluster.hosts[4].ask(&Request::Backup(backup.clone()));
    lost.iter().for_each(|&it| cluster.hosts[it].kill());
    for (listed, reason) in [
        (&[0, 1][..], "host 3 does not answer"),
        (&[0, 1, 2, 3], "host 2 still answers"),
        (&[0, 1, 3, 9], "no other member"),
    ] {
        let error = cluster.hosts[4]
            .try_ask(&Request::Recover(names(listed)))
            .unwrap_err();
        assert!(error.contains(reason), "{error}");
    }
    // A learner leads the recovery, and another host repeats it.
    for at in [4, 2] {
        cluster.hosts[at].ask(&Request::Recover(names(&lost)));
        check(&cluster.hosts[at], kept.clone());
    }
    cluster.hosts[0].start();
    soon("the end of a lost host", || {
        match cluster.hosts[0].try_ask(&Request::Status) {
            Ok(status) => (status["state"]["kind"] == "outdated").then_some(()),
            Err(error) => error.contains("a recovery has excluded it").then_some(()),
        }
    });
    for at in lost {
        cluster.hosts[at].start_empty();
    }
    for account in gone {
        soon("a restore", || {
            cluster.hosts[2]
                .try_ask(&Request::RestoreOne(backup.clone(), account))
                .ok()
        });
    }
    cluster.wait_until_complete(2);
    check(&cluster.hosts[1], 0..ACCOUNTS);
}

#[test]
fn replacements_can_start_before_the_recovery() {
    let mut cluster = Cluster::new(3).start(ACCOUNTS);
    (1..3).for_each(|at| cluster.hosts[at].kill());
    (1..3).for_each(|at| cluster.hosts[at].start_empty());
    soon("the recovery", || {
        let request = Request::Recover(names(&[1, 2]));
        cluster.hosts[0].try_ask(&request).ok()
    });
    check(&cluster.hosts[0], 0..ACCOUNTS);
}

/// Kills a host while its restore waits for the others. It must not start without the rest of the
/// backup.
fn interrupt_restore(host: &mut HostProcess) {
    host.start();
    soon("the first snapshot", || {
        let directory = &host.setup.directory;
        (directory.exists() && !files(directory, "snapshot").is_empty()).then_some(())
    });
    std::thread::sleep(Duration::from_secs(1));
    let restore = host.setup.restore.take();
    host.start();
    let error = host.try_ask(&Request::Status).unwrap_err();
    assert!(error.contains("is incomplete"), "{error}");
    host.setup.restore = restore;
}

#[test]
fn a_lost_cluster() {
    let old = Cluster::new(4).start(ACCOUNTS);
    let mut cluster = Cluster::new(3);
    let (backup, cut) = (cluster.path("backup"), cluster.path("cut"));
    old.hosts[3].ask(&Request::Backup(backup.clone()));
    drop(old);
    let bytes = fs::read(&backup).unwrap();
    fs::write(&cut, &bytes[..bytes.len() - 1]).unwrap();
    assert!(matches!(
        BackupFile::open(cut),
        Err(BackupError::Damaged(_))
    ));
    cluster.hosts[0].setup.restore = Some((backup.clone(), names(&[1, 2])));
    interrupt_restore(&mut cluster.hosts[0]);
    (1..3).for_each(|at| cluster.hosts[at].setup.joins = true);
    cluster.hosts.iter_mut().for_each(HostProcess::start);
    check(&cluster.hosts[0], 0..ACCOUNTS);
    cluster.wait_until_complete(0);
    cluster.hosts[0].setup.restore = None;
    cluster.hosts[0].start();
    cluster.hosts[0].ask(&Request::Call(vec![5], Change::Add(7)));
    cluster.hosts[0].ask(&Request::RestoreOne(backup, 5));
    check(&cluster.hosts[1], 0..ACCOUNTS);
}

#[test]
fn damaged_files() {
    let mut cluster = Cluster::new(3).start(ACCOUNTS);
    cluster.hosts[1].kill();
    let log = files(&cluster.hosts[1].setup.directory, "log").remove(0);
    let mut bytes = fs::read(&log).unwrap();
    bytes[100] ^= 1;
    fs::write(log, bytes).unwrap();
    cluster.hosts[1].start();
    let error = cluster.hosts[1].try_ask(&Request::Status).unwrap_err();
    assert!(
        error.contains("is damaged") && error.contains("keep the old one"),
        "{error}"
    );
    check(&cluster.hosts[0], 0..ACCOUNTS);
    cluster.hosts[1].start_empty();
    soon("the replacement", || {
        (cluster.hosts[1].ask(&Request::Status)["state"]["kind"] == "running").then_some(())
    });
    cluster.wait_until_complete(1);
    cluster.hosts[2].kill();
    check(&cluster.hosts[1], 0..ACCOUNTS);
}

#[test]
fn a_command_that_panics_everywhere() {
    let mut cluster = Cluster::new(3);
    cluster.hosts.iter_mut().for_each(|it| it.is_faulty = true);
    let mut cluster = cluster.start(ACCOUNTS);
    let _waiting = cluster.hosts[0].send(&Request::Call(vec![0], Change::Divide(0)));
    let has_panicked = |host: &HostProcess| {
        host.ask(&Request::Status)["problems"]
            .to_string()
            .contains("divide by zero")
    };
    soon("the panic", || {
        cluster.hosts.iter().all(has_panicked).then_some(())
    });
    for at in 0..3 {
        check(&cluster.hosts[at], 1..ACCOUNTS);
        cluster.hosts[at].is_faulty = false;
        cluster.hosts[at].start();
    }
    check(&cluster.hosts[0], 0..ACCOUNTS);
    cluster.wait_until_complete(0);
}

/// Restores a backup on one host, and checks that it shows the chain at one moment. Returns the
/// number of rounds of the chain.
fn rounds_in(backup: &Path) -> u64 {
    let (directory, backup) = (TempDir::new().unwrap(), BackupFile::open(backup).unwrap());
    let host = with_accounts(directory.path().to_owned())
        .cluster_restore(&backup)
        .open(())
        .unwrap();
    let writes = Vec::from_iter((0..CHAIN).map(|account| {
        let tenant: Tenant = block_on(host.placement().group(&account.to_string())).unwrap();
        block_on(tenant.query(())).unwrap() - account as u64
    }));
    assert!(
        writes.is_sorted_by(|a, b| a >= b) && writes[0] - writes[CHAIN - 1] <= 1,
        "{writes:?}"
    );
    writes[0]
}

fn back_up_under_load(count: usize) {
    let cluster = Cluster::new(4).start(2 * ACCOUNTS);
    cluster.hosts[0].ask(&Request::Load(2 * ACCOUNTS));
    let paths = Vec::from_iter((0..count).map(|it| cluster.path(&format!("{it}.backup"))));
    for (number, path) in paths.iter().enumerate() {
        let balance = || {
            cluster.hosts[0].ask(&Request::Balances(vec![0]))[0]
                .as_u64()
                .unwrap()
        };
        let before = balance();
        soon("the chain", || (balance() > before).then_some(()));
        cluster.hosts[number % 4].ask(&Request::Backup(path.clone()));
    }
    let rounds = Vec::from_iter(paths.iter().map(|it| rounds_in(it)));
    assert!(rounds.is_sorted_by(|a, b| a < b), "{rounds:?}");
}

#[test]
fn backups_under_load_show_one_moment() {
    back_up_under_load(3);
}

fn with_default_times(count: usize) -> Cluster {
    let mut cluster = Cluster::new(count);
    for host in &mut cluster.hosts {
        (host.setup.replace_after, host.setup.election_timeout) =
            (Duration::from_secs(30), Duration::from_secs(1));
    }
    cluster
}

#[test]
#[ignore = "a measurement"]
fn twenty_backups_under_load_show_one_moment() {
    back_up_under_load(20);
}

#[test]
#[ignore = "a measurement"]
fn a_thousand_services_work_again_within_30_seconds() {
    let mut cluster = with_default_times(6).start(1_000);
    let lost = [0, 1, 3];
    let (mut kept, _) = survivors(&cluster.wait_until_complete(2), &lost);
    cluster.hosts[4].ask(&Request::Load(1_000));
    std::thread::sleep(Duration::from_secs(3));
    lost.iter().for_each(|&it| cluster.hosts[it].kill());
    let start = Instant::now();
    cluster.hosts[5].ask(&Request::Recover(names(&lost)));
    let call = start.elapsed();
    cluster.hosts[2].ask(&Request::Call(kept.clone(), Change::Add(0)));
    let all = start.elapsed();
    println!(
        "the call took {call:.1?}; all {} remaining services had accepted a write after {all:.1?}",
        kept.len()
    );
    kept.retain(|it| *it >= CHAIN);
    check(&cluster.hosts[5], kept);
    assert!(all < Duration::from_secs(30));
}

#[test]
#[ignore = "a measurement"]
fn no_write_waits_a_second_for_the_backup_of_10_000_groups() {
    let cluster = with_default_times(3).start(10_000);
    cluster.hosts[0].ask(&Request::Load(10_000));
    let longest = || {
        cluster.hosts[0]
            .ask(&Request::LongestWait)
            .as_u64()
            .unwrap()
    };
    std::thread::sleep(Duration::from_secs(10));
    let (without, start) = (longest(), Instant::now());
    let groups = cluster.hosts[1].ask(&Request::Backup(cluster.path("backup")));
    let time = start.elapsed();
    std::thread::sleep(Duration::from_secs(2));
    let with = longest();
    println!(
        "{groups} groups in {time:.1?}; the longest write took {with} ms, and {without} ms before the backup"
    );
    assert!(with < 1_000);
}

#[test]
#[ignore = "a measurement"]
fn the_memory_of_a_backup_does_not_grow_with_the_data() {
    let [small, large] = [50, 400].map(|accounts| {
        let cluster = with_default_times(3).start(accounts);
        cluster.hosts[0].ask(&Request::Call(
            (0..accounts).collect(),
            Change::Fill(1 << 20),
        ));
        std::thread::sleep(Duration::from_secs(3));
        let before = Vec::from_iter(cluster.hosts.iter().map(|it| it.memory().1));
        cluster.hosts[0].ask(&Request::Backup(cluster.path("backup")));
        let added = cluster
            .hosts
            .iter()
            .zip(before)
            .map(|(host, before)| host.memory().0.saturating_sub(before) >> 10);
        let added = Vec::from_iter(added);
        println!("{accounts} groups of 1 MiB: the hosts needed {added:?} MiB more");
        added.into_iter().max().unwrap()
    });
    assert!(large <= 2 * small + 16);
}

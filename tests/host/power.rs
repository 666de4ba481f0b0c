//! Hosts in their own processes lose their power on real file systems. Each must start again, and
//! keep what it has acknowledged.
//!
//! This file chooses the faults. `docs/testing.md` lists what they need.
//!
//! | variable | meaning |
//! |---|---|
//! | `ALMADIA_POWER_ROUNDS` | the number of rounds, each with one or more losses of power |
//! | `ALMADIA_POWER_SEED` | the seed of the faults; the timing of the processes still differs |
//! | `ALMADIA_POWER_FILE_SYSTEMS` | the file systems, separated by spaces |
//! | `ALMADIA_POWER_MOUNT` | their mount options |

mod device;
mod program;
mod site;

use std::process::Command;
use std::time::Duration;
use std::{env, thread};

use almadia_host_tests::wait_until;
use almadia_processes::{is_in_own_namespace, skip};

use self::device::run;
use self::program::PADDING;
use self::site::{Failure, Site};

fn setting(name: &str, default: u64) -> u64 {
    env::var(name).map_or(default, |it| it.parse().expect("a number"))
}

/// Runs the body of the current test with new disks, once for each file system.
fn on_each_file_system(test: &str, hosts: usize, body: impl Fn(&str, Site)) {
    let names = env::var("ALMADIA_POWER_FILE_SYSTEMS").unwrap_or_else(|_| "ext4 xfs".to_owned());
    if names.trim().is_empty() || !is_in_own_namespace(&format!("power::{test}")) {
        return;
    }
    for name in names.split_whitespace() {
        match Site::new(hosts, name, setting("ALMADIA_POWER_SEED", 1)) {
            Ok(site) => body(name, site),
            Err(reason) => skip(&format!("{name} cannot lose its power here: {reason}")),
        }
    }
}

fn survive(test: &str, (hosts, rounds): (usize, u64), fault: fn(&mut Site)) {
    on_each_file_system(test, hosts, |name, site| {
        match site.run(setting("ALMADIA_POWER_ROUNDS", rounds), fault) {
            Ok(summary) => println!("{test} on {name}: {summary}"),
            Err(failure) => panic!("on {name}: {failure:?}"),
        }
    });
}

fn pause_up_to(site: &mut Site, milliseconds: u64) {
    thread::sleep(Duration::from_millis(site.dice.below(milliseconds)));
}

/// Stops a host while it writes, and often again during its start.
fn stop_one_host(site: &mut Site) {
    let requests = [100, 1000, 3000][site.dice.position(3)];
    let is_killed = site.dice.chance(333);
    if is_killed {
        pause_up_to(site, 300);
        site.kill(0);
    } else {
        site.lose_power(&[0], requests);
    }
    // After a kill, the next process reads data that is not durable.
    for _ in 0..site.dice.below(3).max(is_killed.into()) {
        site.start(0);
        site.lose_power(&[0], 60);
    }
}

#[test]
fn a_short_run_keeps_all_writes() {
    survive("a_short_run_keeps_all_writes", (1, 4), stop_one_host);
}

/// The control of the other tests: they would notice a missing fsync.
#[test]
fn a_disk_that_ignores_flushes_is_noticed() {
    on_each_file_system("a_disk_that_ignores_flushes_is_noticed", 1, |name, site| {
        let outcome = site.run(3, |site| {
            site.devices[0].with(|it| it.ignores_flushes = true);
            let writes = site.ledger().hosts[0].writes;
            wait_until(|| site.ledger().hosts[0].writes > writes + 30);
            site.lose_power(&[0], 1);
        });
        assert!(
            matches!(outcome, Err(Failure::Writes(_))),
            "on {name}: {outcome:?}"
        );
    });
}

#[test]
#[ignore = "a long run"]
fn one_host_keeps_all_writes() {
    survive("one_host_keeps_all_writes", (1, 30), stop_one_host);
}

/// Stops one, two or all hosts: at the same moment, or one after the other.
#[test]
#[ignore = "a long run"]
fn three_hosts_keep_all_writes() {
    survive("three_hosts_keep_all_writes", (3, 10), |site| {
        let (first, count) = (site.dice.position(3), [1, 2, 3, 3][site.dice.position(4)]);
        let hosts = Vec::from_iter((first..first + count).map(|it| it % 3));
        site.power.rack().is_shared = count == 3 && site.dice.chance(500);
        site.lose_power(&hosts, 1000);
        site.power.rack().is_shared = false;
        if count == 1 {
            // The others continue, so this host loses its power while it receives snapshots.
            thread::sleep(Duration::from_secs(3));
            site.start(first);
            site.lose_power(&hosts, 300);
        }
    });
}

/// Stops the hosts while they form their cluster, enable placement and create their first groups.
fn stop_the_first_start(site: &mut Site) {
    let hosts = Vec::from_iter(0..site.devices.len());
    site.erase();
    for _ in 0..2 {
        hosts.iter().for_each(|&at| site.start(at));
        site.power.rack().is_shared = site.dice.chance(500);
        let requests = [20, 60, 200, 600][site.dice.position(4)];
        site.lose_power(&hosts, requests);
    }
}

#[test]
#[ignore = "a long run"]
fn a_new_host_starts_again() {
    survive("a_new_host_starts_again", (1, 15), stop_the_first_start);
}

#[test]
#[ignore = "a long run"]
fn a_new_cluster_starts_again() {
    survive("a_new_cluster_starts_again", (3, 8), stop_the_first_start);
}

/// The disk fails to write entries. The system reports one error, and treats the pages as written.
#[test]
#[ignore = "a long run"]
fn a_failed_fsync_loses_no_write() {
    survive("a_failed_fsync_loses_no_write", (1, 15), |site| {
        let count = 1 + site.dice.below(3);
        site.devices[0].with(|it| it.errors = (count, PADDING));
        wait_until(|| site.devices[0].with(|it| it.errors.0 < count));
        if site.dice.chance(500) {
            site.kill(0);
            site.start(0);
        }
        pause_up_to(site, 1500);
        site.lose_power(&[0], 100);
        // A start may fail while its disk does.
        site.ledger().errors.clear();
    });
}

/// The host must start on a full disk, and must continue when there is space again.
#[test]
#[ignore = "a long run"]
fn a_full_disk_loses_no_write() {
    const FILL: &str = r#"touch "$0"
        for size in 64M 4M 256K 4K; do
            while fallocate -o "$(stat -c%s "$0")" -l $size "$0"; do :; done
        done
        sync "$0""#;
    survive("a_full_disk_loses_no_write", (1, 6), |site| {
        let filler = site.devices[0].root.join("filler");
        run(Command::new("sh").args(["-c", FILL]).arg(&filler)).unwrap();
        pause_up_to(site, 2000);
        for _ in 0..2 {
            site.lose_power(&[0], 100);
            site.start(0);
            pause_up_to(site, 1000);
        }
        run(Command::new("rm").arg(filler)).unwrap();
    });
}

//! State machines that keep their state on a disk: the one of the example `database`.

use std::future::Future;
use std::path::Path;
use std::time::Duration;

use almadia_harness::service::simulate_on_disk;
use almadia_host::{DiskStateMachine, OnDisk, OpenError, Replicated};
use almadia_host_tests::{Counter, builder, sockets, wait_until};
use tempfile::TempDir;

use crate::database::Database;

type Store = Replicated<OnDisk<Database>>;

fn get(store: &Store, key: &str) -> Option<String> {
    store.read_blocking(|it| it.get(key)).unwrap().unwrap()
}

#[test]
fn the_example_keeps_the_rules_for_state_machines() {
    let directory = TempDir::new().unwrap();
    simulate_on_disk(
        0..2,
        |disk| Database::open(&directory.path().join(disk.to_string())).unwrap(),
        |dice| format!("{}={}", dice.below(10), dice.below(1000)).into_bytes(),
    );
}

#[test]
fn a_database_continues_where_it_has_stopped() {
    let (sockets, addresses) = sockets(3);
    let mut directories = [(); 3].map(|()| TempDir::new().unwrap());
    let open = |directory: &Path, at: usize| -> Store {
        let host = builder(directory, &sockets[at], &addresses).max_log_bytes(1 << 20);
        host.open(OnDisk(Database::open(directory).unwrap()))
            .unwrap()
    };
    let mut hosts: Vec<_> = (0..3)
        .map(|at| Some(open(directories[at].path(), at)))
        .collect();
    let text = "x".repeat(100_000);
    for round in 0..3 {
        let host = hosts[0].as_ref().unwrap();
        for number in 0..20 {
            let command = format!("{number}={round} {text}");
            let old = host.write_blocking(command).unwrap();
            assert_eq!(
                old.is_some(),
                round > 0,
                "the state is that of the last round"
            );
        }
        let old = host.write_blocking(format!("round={round}")).unwrap();
        assert_eq!(old, (round > 0).then(|| (round - 1).to_string()));
        // One host comes back with its data, and another one without them.
        hosts[1] = None;
        hosts[1] = Some(open(directories[1].path(), 1));
        hosts[2] = None;
        directories[2] = TempDir::new().unwrap();
        hosts[2] = Some(open(directories[2].path(), 2));
        for host in hosts.iter().flatten() {
            assert_eq!(get(host, "round"), Some(round.to_string()));
            assert_eq!(get(host, "7"), Some(format!("{round} {text}")));
        }
    }
}

#[test]
fn a_database_of_another_directory_is_refused() {
    let [first, second] = [(); 2].map(|()| TempDir::new().unwrap());
    let open = |directory: &Path| {
        let database = Database::open(first.path()).unwrap();
        almadia_host::Host::builder(directory).open(OnDisk(database))
    };
    let host = open(first.path()).unwrap();
    host.write_blocking("a=1").unwrap();
    wait_until(|| host.status().last_applied > 0);
    drop(host);
    let error = open(second.path()).unwrap_err();
    assert!(matches!(error, OpenError::State(_)), "{error}");
    assert_eq!(get(&open(first.path()).unwrap(), "a"), Some("1".to_owned()));
}

/// Closes the other two hosts, then writes on the leader, so that only its log has the write. Returns
/// nothing if the host no longer led by then.
fn write_alone(open: impl Fn(usize) -> Store) -> Option<usize> {
    let hosts = [0, 1, 2].map(open);
    hosts[0].write_blocking("a=1").unwrap();
    for host in &hosts {
        wait_until(|| host.read_stale(|it| it.get("a").unwrap()) == Ok(Some("1".to_owned())));
    }
    let at = hosts.iter().position(|it| it.status().is_leader)?;
    let mut hosts = hosts.into_iter().enumerate().collect::<Vec<_>>();
    let (_, leader) = hosts.swap_remove(at);
    drop(hosts);
    let mut write = std::pin::pin!(leader.write("a=2"));
    let mut context = std::task::Context::from_waker(std::task::Waker::noop());
    assert!(write.as_mut().poll(&mut context).is_pending());
    std::thread::sleep(Duration::from_millis(200));
    leader.status().is_leader.then_some(at)
}

/// Only the log can contain a write that never happened.
#[test]
fn a_refused_recovery_applies_nothing() {
    let (sockets, addresses) = sockets(3);
    // On a busy machine, the leader can change in the wrong moment.
    let (directories, leader) = std::iter::repeat_with(|| {
        let directories = [(); 3].map(|()| TempDir::new().unwrap());
        let leader = write_alone(|at| {
            let database = Database::open(directories[at].path()).unwrap();
            let host = builder(directories[at].path(), &sockets[at], &addresses);
            host.open(OnDisk(database)).unwrap()
        });
        Some((directories, leader?))
    })
    .take(100)
    .flatten()
    .next()
    .unwrap();
    let host = || builder(directories[leader].path(), &sockets[leader], &addresses);
    let database = || Database::open(directories[leader].path()).unwrap();
    let lost: [&str; 0] = [];
    let error = host().recover(lost, OnDisk(database())).unwrap_err();
    assert!(matches!(error, OpenError::DoesNotAnswer(_)), "{error}");
    assert_eq!(database().get("a").unwrap(), Some("1".to_owned()));
    let others = (0..3).filter(|&at| at != leader);
    let others: Vec<&str> = others.map(|at| &*addresses[at]).collect();
    host().recover(others, OnDisk(database())).unwrap();
    let recovered = host().open(OnDisk(database())).unwrap();
    assert_eq!(get(&recovered, "a"), Some("2".to_owned()));
}

#[test]
fn a_transaction_does_not_store_the_list_of_groups() {
    let directory = TempDir::new().unwrap();
    let open = || {
        almadia_host::Host::builder(directory.path())
            .open(OnDisk(Database::open(directory.path()).unwrap()))
    };
    let host = open().unwrap();
    host.write_blocking("a=1").unwrap();
    let mut openings: Vec<_> = (2..500)
        .map(|id| Box::pin(host.group(id, Counter::default())))
        .collect();
    let mut context = std::task::Context::from_waker(std::task::Waker::noop());
    openings.retain_mut(|it| it.as_mut().poll(&mut context).is_pending());
    for opening in openings {
        pollster::block_on(opening).unwrap();
    }
    for id in [7, 8] {
        pollster::block_on(host.delete_group(id)).unwrap();
        host.write_blocking("a=2").unwrap();
        let position = host
            .read_stale(|it| it.position().unwrap().unwrap())
            .unwrap();
        assert!(position.len() < 1000, "{}", position.len());
    }
    drop(host);

    let path = directory.path().join("groups");
    let list = std::fs::read_to_string(&path).unwrap();
    for damaged in [&list.replace("[7,", "[9,"), &list[..100], ""] {
        std::fs::write(&path, damaged).unwrap();
        let error = open().unwrap_err().to_string();
        assert!(error.contains("the file `groups`"), "{error}");
    }
    std::fs::write(&path, list + "[12,\"Del").unwrap();
    let host = open().unwrap();
    assert_eq!(host.groups().len(), 496);
    let deleted = host.group_blocking(8, Counter::default());
    assert!(matches!(deleted, Err(OpenError::GroupDeleted(8))));
}

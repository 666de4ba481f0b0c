//! Groups are listed, closed, opened again and deleted. Hosts shut down.

use std::thread;

use almadia_host::{Obstacle, OpenError, State, WriteError};
use pollster::block_on;
use tempfile::TempDir;

use super::{Counter, MIB, alone, builder, files, fill, open, sockets, wait_until};

#[test]
fn a_closed_group_is_listed_and_continues_with_new_writes() {
    let directory = TempDir::new().unwrap();
    let host = alone(&directory).open(Counter::default()).unwrap();
    for round in 1..=3 {
        let group = host.group_blocking(2, Counter::default()).unwrap();
        // With the number of an earlier write, this one would get the old result.
        assert_eq!(group.write_blocking("x"), Ok(round));
        block_on(host.close_group(2)).unwrap();
        assert_eq!(group.status().state, State::Closed);
        assert_eq!(group.write_blocking("x"), Err(WriteError::Stopped));
        assert_eq!(host.groups(), [2]);
    }
    host.shutdown_blocking();
    let host = alone(&directory).open(Counter::default()).unwrap();
    assert_eq!(host.groups(), [2]);
}

#[test]
fn a_group_is_also_deleted_on_a_host_that_was_down() {
    let (sockets, addresses) = sockets(3);
    let directories = [(); 3].map(|()| TempDir::new().unwrap());
    let open = |at: usize| {
        builder(directories[at].path(), &sockets[at], &addresses)
            .max_log_bytes(MIB)
            .open(Counter::default())
            .unwrap()
    };
    let has_files = |at: usize| {
        files(&directories[at], "snapshot")
            .iter()
            .any(|it| it.to_string_lossy().contains("0000000000000002-0"))
    };
    let mut hosts = [0, 1, 2].map(open);
    let groups = hosts
        .each_ref()
        .map(|it| it.group_blocking(2, Counter::default()).unwrap());
    fill(&groups[0], 2);
    wait_until(|| (0..3).all(has_files));
    hosts[2].shutdown_blocking();
    assert_eq!(block_on(hosts[0].delete_group(2)), Ok(()));
    assert_eq!(
        block_on(hosts[0].delete_group(3)),
        Err(WriteError::NoSuchGroup)
    );
    hosts[2] = open(2);
    wait_until(|| (0..3).all(|at| hosts[at].groups().is_empty() && !has_files(at)));
    assert!(groups[1].write_blocking("x").is_err());
    let again = hosts[2].group_blocking(2, Counter::default());
    assert!(matches!(again, Err(OpenError::GroupDeleted(2))));
}

#[test]
fn a_removal_waits_for_a_closed_group() {
    let (sockets, addresses) = sockets(2);
    let directories = [(); 2].map(|()| TempDir::new().unwrap());
    let hosts = [0, 1].map(|at| open(directories[at].path(), &sockets[at], &addresses));
    let open_all = || {
        hosts
            .each_ref()
            .map(|it| it.group_blocking(2, Counter::default()).unwrap())
    };
    assert_eq!(open_all()[0].write_blocking("abc"), Ok(3));
    hosts
        .iter()
        .for_each(|it| block_on(it.close_group(2)).unwrap());
    let groups = thread::scope(|scope| {
        let removal = scope.spawn(|| block_on(hosts[0].remove_member(&addresses[1])));
        wait_until(|| {
            hosts[0]
                .status()
                .pending_changes
                .iter()
                .any(|it| it.obstacle == Obstacle::ClosedGroups(vec![2]))
        });
        let groups = open_all();
        assert_eq!(removal.join().unwrap(), Ok(()));
        groups
    });
    hosts[1].shutdown_blocking();
    assert_eq!(groups[0].write_blocking("x"), Ok(4));
}

#[test]
fn shutdown_ends_waiting_calls_and_releases_the_directory() {
    let (directory, (sockets, addresses)) = (TempDir::new().unwrap(), sockets(2));
    // The second host never runs, so all calls wait.
    let host = open(directory.path(), &sockets[0], &addresses);
    thread::scope(|scope| {
        let write = scope.spawn(|| host.write_blocking("x"));
        let read = scope.spawn(|| host.read_blocking(|it| it.0));
        let group = scope.spawn(|| host.group_blocking(2, Counter::default()));
        host.shutdown_blocking();
        assert_eq!(write.join().unwrap(), Err(WriteError::Stopped));
        assert!(read.join().unwrap().is_err());
        assert!(group.join().unwrap().is_err());
    });
    assert_eq!(host.status().state, State::Closed);
    let again = open(directory.path(), &sockets[0], &addresses);
    assert_eq!(again.status().replica, host.status().replica);
}

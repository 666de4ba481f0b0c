//! A member is reported as removed only when no group needs it any more.

use std::thread;

use almadia_host::State;
use pollster::block_on;
use tempfile::TempDir;

use super::{Counter, open, sockets};

/// Until the other host has stored the removal, it needs the vote of the leaving one after a crash.
fn remove_own_host() {
    let (sockets, addresses) = sockets(2);
    let directories = [(); 2].map(|()| TempDir::new().unwrap());
    let start = |at: usize| open(directories[at].path(), &sockets[at], &addresses);
    let hosts = [0, 1].map(start);
    assert_eq!(hosts[0].write_blocking("abc"), Ok(3));
    assert_eq!(block_on(hosts[0].remove_member(&addresses[0])), Ok(()));
    assert_eq!(hosts[0].status().state, State::Removed);
    drop(hosts);
    assert_eq!(start(1).write_blocking("x"), Ok(4));
}

/// In about half of all clusters, the confirmation arrives so early that the host need not wait for
/// it.
#[test]
fn a_host_reports_its_own_removal_only_after_the_confirmation() {
    thread::scope(|scope| {
        for _ in 0..12 {
            scope.spawn(remove_own_host);
        }
    });
}

/// A removal waits for all listed groups. The first group cannot supply this list while it has no
/// leader.
#[test]
fn a_restarted_host_lists_the_groups_in_its_directory() {
    let (sockets, addresses) = sockets(2);
    let directories = [(); 2].map(|()| TempDir::new().unwrap());
    let start = |at: usize| open(directories[at].path(), &sockets[at], &addresses);
    let hosts = [0, 1].map(start);
    let groups = hosts
        .each_ref()
        .map(|it| it.group_blocking(2, Counter::default()).unwrap());
    assert_eq!(groups[0].write_blocking("abc"), Ok(3));
    drop((groups, hosts));
    for at in [0, 1] {
        assert_eq!(start(at).groups(), [2]);
    }
}

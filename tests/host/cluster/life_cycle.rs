//! Groups are listed, closed, opened again and deleted. Hosts shut down.

use std::io::{self, Read};
use std::sync::{Arc, Mutex, mpsc};
use std::task::{Context, Waker};
use std::thread;
use std::time::Duration;

use almadia_host::{Command, Obstacle, OpenError, State, StateMachine, WriteError};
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

/// A counter that owns a value, and drops it with itself.
struct Owner<T>(Counter, T);

impl<T: Send + Sync + 'static> StateMachine for Owner<T> {
    type Output = u64;

    fn apply(&mut self, command: &Command<'_>) -> u64 {
        self.0.apply(command)
    }

    fn snapshot(&self) -> io::Result<Box<dyn Read + Send>> {
        self.0.snapshot()
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        self.0.restore(from)
    }
}

#[test]
fn cancelled_and_refused_openings_drop_their_state_machines() {
    let (sockets, addresses) = sockets(2);
    let directories = [(); 2].map(|()| TempDir::new().unwrap());
    let open = |at: usize| open(directories[at].path(), &sockets[at], &addresses);
    let (host, witness) = (open(0), Arc::new(()));
    let cancel = |closes: bool| {
        let mut opening = Box::pin(host.group(2, Owner(Counter(0), Arc::clone(&witness))));
        assert!(
            opening
                .as_mut()
                .poll(&mut Context::from_waker(Waker::noop()))
                .is_pending()
        );
        if closes {
            block_on(host.close_group(2)).unwrap();
            assert_eq!(Arc::strong_count(&witness), 1);
            assert!(matches!(block_on(opening), Err(OpenError::GroupClosed(2))));
        } else {
            drop(opening);
            wait_until(|| Arc::strong_count(&witness) == 1);
        }
    };
    // First there is no cluster, and then no majority.
    [false, true].into_iter().for_each(cancel);
    let other = open(1);
    other.write_blocking("x").unwrap();
    host.write_blocking("x").unwrap();
    drop(other);
    [false, false, true].into_iter().for_each(cancel);
    let _other = open(1);
    let _group = host.group_blocking(2, Counter::default()).unwrap();
    let refused = host.group_blocking(2, Owner(Counter(0), Arc::clone(&witness)));
    assert!(matches!(refused, Err(OpenError::GroupInUse(2))));
    assert_eq!(Arc::strong_count(&witness), 1);
}

/// Tells when it is being dropped, and takes long for that.
struct Slow(mpsc::Sender<()>);

impl Drop for Slow {
    fn drop(&mut self) {
        self.0.send(()).unwrap();
        thread::sleep(Duration::from_millis(300));
        self.0.send(()).unwrap();
    }
}

#[test]
fn closing_waits_until_the_state_machine_of_a_cancelled_opening_is_dropped() {
    let ((sockets, addresses), directory) = (sockets(2), TempDir::new().unwrap());
    let (host, (sender, steps)) = (
        open(directory.path(), &sockets[0], &addresses),
        mpsc::channel(),
    );
    let mut opening = Box::pin(host.group(2, Owner(Counter(0), Mutex::new(Slow(sender)))));
    assert!(
        opening
            .as_mut()
            .poll(&mut Context::from_waker(Waker::noop()))
            .is_pending()
    );
    drop(opening);
    steps.recv().unwrap();
    block_on(host.close_group(2)).unwrap();
    assert_eq!(steps.try_recv(), Ok(()));
}

#[test]
fn a_forgotten_opening_does_not_close_a_later_one() {
    let directory = TempDir::new().unwrap();
    let host = alone(&directory).open(Counter::default()).unwrap();
    let mut opening = Box::pin(host.group(2, Counter::default()));
    drop(
        opening
            .as_mut()
            .poll(&mut Context::from_waker(Waker::noop())),
    );
    // The groups are opened in order, and a write to the later one takes longer than an opening.
    let later = host.group_blocking(3, Counter::default()).unwrap();
    later.write_blocking("x").unwrap();
    block_on(host.close_group(2)).unwrap();
    let group = host.group_blocking(2, Counter::default()).unwrap();
    drop(opening);
    assert_eq!(group.write_blocking("x"), Ok(1));
}

#[test]
fn a_state_machine_can_own_the_last_handle() {
    let directory = TempDir::new().unwrap();
    let host = alone(&directory).open(Counter::default()).unwrap();
    let (sender, dropped) = mpsc::channel::<()>();
    // The state machine is dropped only when the test has no handle any more.
    let owned = (Gate(Mutex::new(dropped)), host.clone());
    drop(host.group_blocking(2, Owner(Counter(0), owned)).unwrap());
    let mut closing = Box::pin(host.close_group(2));
    assert!(
        closing
            .as_mut()
            .poll(&mut Context::from_waker(Waker::noop()))
            .is_pending()
    );
    drop(closing);
    drop(host);
    drop(sender);
    wait_until(|| alone(&directory).open(Counter::default()).is_ok());
}

/// Its `drop` waits until the sender is dropped.
struct Gate(Mutex<mpsc::Receiver<()>>);

impl Drop for Gate {
    fn drop(&mut self) {
        assert!(self.0.get_mut().unwrap().recv().is_err());
    }
}

#[test]
fn a_deleted_group_is_listed_until_its_state_machine_is_dropped() {
    let directory = TempDir::new().unwrap();
    let host = alone(&directory).open(Counter::default()).unwrap();
    let (sender, dropped) = mpsc::channel::<()>();
    let group = host
        .group_blocking(2, Owner(Counter(0), Gate(Mutex::new(dropped))))
        .unwrap();
    let listed = thread::scope(|scope| {
        scope.spawn(|| block_on(host.delete_group(2)).unwrap());
        wait_until(|| group.status().state == State::Closed);
        let listed = host.groups();
        drop(sender);
        listed
    });
    assert_eq!((listed, host.groups()), (vec![2], vec![]));
}

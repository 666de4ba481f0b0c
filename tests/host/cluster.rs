//! Whole hosts on this machine, with their threads, files and connections.

mod backups;
mod calls;
mod damage;
mod databases;
mod directory;
mod disasters;
mod encodings;
mod feeds;
mod groups;
mod life_cycle;
mod limits;
mod network;
mod placement;
mod problems;
mod promises;
mod removal;
mod services;
mod streams;
mod tls;
mod transactions;
mod upgrades;

use std::io::{self, Read};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::time::Duration;

use almadia_host::{
    Command, Host, HostBuilder, Machine, OpenError, Replicated, State, StateMachine, WriteError,
};
use almadia_host_tests::{Counter, TIMEOUT, builder, sockets, wait_until};
use tempfile::TempDir;

const MIB: u64 = 1 << 20;

fn open(directory: &Path, socket: &TcpListener, cluster: &[String]) -> Replicated<Counter> {
    builder(directory, socket, cluster)
        .open(Counter::default())
        .unwrap()
}

/// Returns the settings of a host that is its own cluster, with the smallest log.
fn alone(directory: impl AsRef<Path>) -> HostBuilder {
    let host = Host::builder(directory.as_ref()).max_log_bytes(MIB);
    host.election_timeout(Duration::from_millis(500))
}

/// Returns the files with this extension, sorted by their names.
fn files(directory: impl AsRef<Path>, extension: &str) -> Vec<PathBuf> {
    let paths = std::fs::read_dir(directory)
        .unwrap()
        .map(|it| it.unwrap().path());
    let mut paths: Vec<_> = paths
        .filter(|it| it.extension().is_some_and(|it| it == extension))
        .collect();
    paths.sort();
    paths
}

/// Writes this number of MiB in commands of 64 KiB.
fn fill(group: &Replicated<impl Machine>, mib: u64) {
    for _ in 0..mib * 16 {
        group.write_blocking(vec![1; 64 << 10]).unwrap();
    }
}

#[test]
fn one_host_keeps_its_data() {
    let directory = TempDir::new().unwrap();
    for start in 0..3 {
        let counter = Host::builder(directory.path())
            .open(Counter::default())
            .unwrap();
        assert_eq!(counter.read_blocking(|it| it.0), Ok(start * 10));
        for write in 1..=10 {
            assert_eq!(counter.write_blocking("x"), Ok(start * 10 + write));
        }
    }
}

#[test]
fn three_hosts_go_on_without_any_one_of_them() {
    let (sockets, addresses) = sockets(3);
    let directories = [(); 3].map(|()| TempDir::new().unwrap());
    let mut hosts: Vec<_> = sockets
        .iter()
        .zip(&directories)
        .map(|(socket, directory)| Some(open(directory.path(), socket, &addresses)))
        .collect();
    let mut expected = 0;
    for stopped in 0..3 {
        for host in hosts.iter().flatten() {
            expected += 1;
            assert_eq!(host.write_blocking("x"), Ok(expected));
        }
        hosts[stopped] = None;
        for host in hosts.iter().flatten() {
            expected += 2;
            assert_eq!(host.write_blocking("xx"), Ok(expected));
            assert_eq!(host.read_blocking(|it| it.0), Ok(expected));
        }
        let host = open(directories[stopped].path(), &sockets[stopped], &addresses);
        assert_eq!(host.read_blocking(|it| it.0), Ok(expected));
        hosts[stopped] = Some(host);
    }
    for host in hosts.iter().flatten() {
        wait_until(|| host.read_stale(|it| it.0) == Ok(expected));
    }
}

#[test]
fn a_host_comes_back_without_its_directory() {
    let (sockets, addresses) = sockets(3);
    let mut directories = [(); 3].map(|()| TempDir::new().unwrap());
    let mut hosts: Vec<_> = (0..3)
        .map(|at| Some(open(directories[at].path(), &sockets[at], &addresses)))
        .collect();
    let mut expected = 0;
    for lost in 0..3 {
        for host in hosts.iter().flatten() {
            expected += 1;
            assert_eq!(host.write_blocking("x"), Ok(expected));
        }
        hosts[lost] = None;
        directories[lost] = TempDir::new().unwrap();
        let host = open(directories[lost].path(), &sockets[lost], &addresses);
        // It is admitted, so the next one may be lost.
        assert_eq!(host.read_blocking(|it| it.0), Ok(expected));
        wait_until(|| host.status().state == State::Running);
        hosts[lost] = Some(host);
    }
}

#[test]
fn a_backup_starts_a_new_cluster() {
    let directory = TempDir::new().unwrap();
    let file = directory.path().join("counter.backup");
    let counter = Host::builder(directory.path().join("old"))
        .open(Counter::default())
        .unwrap();
    assert_eq!(counter.write_blocking("abc"), Ok(3));
    counter.backup(&file).unwrap();
    assert_eq!(counter.write_blocking("later"), Ok(8));

    let new = || Host::builder(directory.path().join("new"));
    let restored = new().restore(&file, Counter::default()).unwrap();
    assert_eq!(restored.write_blocking("x"), Ok(4));
    drop(restored);
    let error = new().restore(&file, Counter::default()).unwrap_err();
    assert!(matches!(error, OpenError::NotEmpty(_)), "{error}");
    assert_eq!(
        new()
            .open(Counter::default())
            .unwrap()
            .read_blocking(|it| it.0),
        Ok(4)
    );
}

#[test]
fn one_host_recovers_the_cluster() {
    let (sockets, addresses) = sockets(3);
    let mut directories = [(); 3].map(|()| TempDir::new().unwrap());
    let host = |directory: &TempDir, at: usize| builder(directory.path(), &sockets[at], &addresses);
    let hosts = [0, 1, 2].map(|at| host(&directories[at], at).open(Counter::default()).unwrap());
    assert_eq!(hosts[0].write_blocking("abc"), Ok(3));
    wait_until(|| hosts[2].read_stale(|it| it.0) == Ok(3));
    let [first, second, third] = hosts;
    drop(third);

    // Two hosts can go on without it.
    let recover = |lost: &[String]| host(&directories[2], 2).recover(lost, Counter::default());
    let error = recover(&addresses[..2]).unwrap_err();
    assert!(matches!(error, OpenError::StillRuns(_)), "{error}");
    drop([first, second]);

    let error = recover(&addresses[..1]).unwrap_err();
    assert!(
        matches!(&error, OpenError::DoesNotAnswer(it) if *it == addresses[1]),
        "{error}"
    );
    recover(&addresses[..2]).unwrap();
    let recovered = host(&directories[2], 2).open(Counter::default()).unwrap();
    assert_eq!(recovered.write_blocking("x"), Ok(4));
    let mut members = vec![recovered];
    for at in [0, 1] {
        directories[at] = TempDir::new().unwrap();
        let joining = host(&directories[at], at).open(Counter::default()).unwrap();
        wait_until(|| joining.status().state == State::Running);
        assert_eq!(joining.read_blocking(|it| it.0), Ok(4));
        members.push(joining);
    }
}

#[test]
fn errors_are_reported_within_an_async_program() {
    let directory = TempDir::new().unwrap();
    let host = || Host::builder(directory.path());
    let runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = { runtime }.build().unwrap();
    runtime.block_on(async {
        let alone = host().open(Counter::default()).unwrap();
        assert_eq!(alone.write("x").await, Ok(1));
        drop(alone);
        let cluster = ["127.0.0.1:1", "127.0.0.1:2"];
        let error = host().name("a").cluster(cluster).open(Counter::default());
        assert!(matches!(error, Err(OpenError::Alone(_))));
        let error = host().recover(["b"], Counter::default());
        assert!(matches!(error, Err(OpenError::UnknownMember(_))));
    });
}

/// Copies the files of a directory.
fn copy(from: &Path, to: &Path) {
    for file in std::fs::read_dir(from).unwrap() {
        let file = file.unwrap();
        std::fs::copy(file.path(), to.join(file.file_name())).unwrap();
    }
}

#[test]
fn a_host_with_an_old_copy_of_its_directory_does_not_take_part() {
    let (sockets, addresses) = sockets(3);
    let directories = [(); 3].map(|()| TempDir::new().unwrap());
    let open_at = |at: usize| open(directories[at].path(), &sockets[at], &addresses);
    let hosts = [0, 1].map(open_at);
    let last = open_at(2);
    assert_eq!(last.write_blocking("x"), Ok(1));
    drop(last);
    let [first, second] = [(); 2].map(|()| TempDir::new().unwrap());
    copy(directories[2].path(), first.path());
    let last = open_at(2);
    assert_eq!(last.write_blocking("x"), Ok(2));
    // Long enough for a keepalive message.
    std::thread::sleep(Duration::from_secs(1));
    drop(last);
    copy(directories[2].path(), second.path());

    let old = open(first.path(), &sockets[2], &addresses);
    wait_until(|| matches!(old.status().state, State::Outdated));
    assert!(old.read_blocking(|it| it.0).is_err());
    drop(old);
    // The others know it from its last start.
    let last = open(second.path(), &sockets[2], &addresses);
    assert_eq!(last.write_blocking("x"), Ok(3));
    drop(last);
    let new = open(TempDir::new().unwrap().path(), &sockets[2], &addresses);
    assert_eq!(new.read_blocking(|it| it.0), Ok(3));
    drop(hosts);
}

#[test]
fn hosts_find_each_other_when_all_addresses_change() {
    let directories = [(); 3].map(|()| TempDir::new().unwrap());
    let names = ["a", "b", "c"];
    for round in 0..2 {
        let (sockets, addresses) = sockets(3);
        let hosts = [0, 1, 2].map(|at| {
            let host = builder(directories[at].path(), &sockets[at], &addresses);
            host.name(names[at]).open(Counter::default()).unwrap()
        });
        for (host, write) in hosts.iter().zip(1..) {
            assert_eq!(host.write_blocking("x"), Ok(3 * round + write));
        }
        wait_until(|| hosts[0].status().members.keys().eq(names));
    }
}

#[test]
fn wrong_settings_change_nothing() {
    let directory = TempDir::new().unwrap();
    let new = || Host::builder(directory.path().join("data"));
    let zero = new()
        .election_timeout(Duration::ZERO)
        .open(Counter::default());
    assert!(matches!(zero.unwrap_err(), OpenError::Times));
    let public = new().listen("0.0.0.0:0").open(Counter::default());
    assert!(matches!(public.unwrap_err(), OpenError::Insecure(_)));
    assert!(!directory.path().join("data").exists());

    // It would never find the others.
    drop(new().open(Counter::default()).unwrap());
    let listed = new()
        .cluster(["127.0.0.1:1", "127.0.0.1:2"])
        .open(Counter::default());
    assert!(matches!(listed.unwrap_err(), OpenError::Alone(_)));
}

#[test]
fn a_member_that_does_not_exist_cannot_be_removed() {
    let directory = TempDir::new().unwrap();
    let host = Host::builder(directory.path()).name("a");
    let counter = host.open(Counter::default()).unwrap();
    for name in ["b", "a"] {
        let removed = pollster::block_on(counter.remove_member(name));
        assert_eq!(removed, Err(WriteError::NoSuchMember));
    }
}

/// Panics in the middle of a change.
#[derive(Default)]
struct Transfer {
    from: u64,
    to: u64,
}

impl StateMachine for Transfer {
    type Output = ();

    fn apply(&mut self, command: &Command<'_>) {
        self.from += 1;
        assert!(command.data.is_empty(), "this command cannot be applied");
        self.to += 1;
    }

    fn snapshot(&self) -> io::Result<Box<dyn Read + Send>> {
        Ok(Box::new(io::empty()))
    }

    fn restore(&mut self, _: &mut dyn Read) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn nobody_reads_a_state_that_is_half_changed() {
    let directory = TempDir::new().unwrap();
    let host = Host::builder(directory.path())
        .open(Transfer::default())
        .unwrap();
    assert_eq!(host.write_blocking(""), Ok(()));
    assert_eq!(host.read_stale(|it| (it.from, it.to)), Ok((1, 1)));
    assert_eq!(host.write_blocking("x"), Err(WriteError::Stopped));
    assert!(host.read_stale(|it| it.to).is_err());
    assert!(host.read_blocking(|it| it.to).is_err());
    wait_until(|| matches!(host.status().state, State::Failed(_)));
}

#[test]
fn a_cluster_grows_from_one_host() {
    let (sockets, addresses) = sockets(2);
    let directories = [(); 2].map(|()| TempDir::new().unwrap());
    let named = |at: usize, cluster: &[String]| {
        builder(directories[at].path(), &sockets[at], cluster).name(["a", "b"][at])
    };
    let host = |at, cluster| named(at, cluster).open(Counter::default()).unwrap();
    assert_eq!(host(0, &[]).write_blocking("abc"), Ok(3));
    let second = host(1, &addresses[..1]);
    for own_list in [&[], &addresses[..1]] {
        let first = host(0, own_list);
        let refusal = Err(WriteError::MayFormCluster);
        assert_eq!(pollster::block_on(first.add_member("b")), refusal);
        assert_eq!(pollster::block_on(first.add_learner("b")), refusal);
        assert_eq!(pollster::block_on(first.replace_member("a", "b")), refusal);
    }
    let first = named(0, &[]).join().open(Counter::default()).unwrap();
    assert_eq!(pollster::block_on(first.add_member("b")), Ok(()));
    assert_eq!(second.write_blocking("x"), Ok(4));
    drop(first);

    // Now it knows the others from its list.
    let first = host(0, &addresses);
    assert_eq!(first.write_blocking("x"), Ok(5));
    for _ in 0..2 {
        assert_eq!(pollster::block_on(second.remove_member("a")), Ok(()));
    }
    wait_until(|| first.status().state == State::Removed);
    assert_eq!(first.write_blocking("x"), Err(WriteError::Stopped));
    assert_eq!(second.write_blocking("x"), Ok(6));
}

#[test]
fn the_log_does_not_grow_without_limit() {
    const LIMIT: u64 = 1 << 20;
    let directory = TempDir::new().unwrap();
    let open = || {
        let host = Host::builder(directory.path()).max_log_bytes(LIMIT);
        host.open(Counter::default()).unwrap()
    };
    let counter = open();
    let command = vec![0; 64 << 10];
    let size = || {
        let files = std::fs::read_dir(directory.path()).unwrap();
        let sizes = files.map(|it| it.unwrap().metadata().map_or(0, |it| it.len()));
        sizes.sum::<u64>()
    };
    let mut written = 0;
    while written < 8 * LIMIT {
        written += command.len() as u64;
        assert_eq!(counter.write_blocking(command.clone()), Ok(written));
    }
    // Files are removed once a second, after a write.
    wait_until(|| {
        counter.write_blocking("").unwrap();
        size() < 2 * LIMIT
    });
    drop(counter);
    assert_eq!(open().read_blocking(|it| it.0), Ok(written));
}

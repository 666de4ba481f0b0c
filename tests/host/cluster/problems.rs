//! Failures of state machines appear in the status.

use std::io::{self, Read};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex};

use almadia_host::{
    BackupError, BackupFile, Bytes, Command, DiskStateMachine, OnDisk, OpenError, Operation,
    Problem, ReplicaError, State, Status,
};
use pollster::block_on;
use tempfile::TempDir;

use super::{MIB, alone, builder, files, sockets, wait_until};

#[derive(Default)]
struct Disk {
    position: Mutex<Option<Bytes>>,
    refuses_commands: AtomicBool,
    panics_in_snapshots: AtomicBool,
}

/// A database that stores only its position. It panics at the command "panic".
#[derive(Clone, Default)]
struct Database(Arc<Disk>);

impl Read for Database {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        assert!(!self.0.panics_in_snapshots.load(SeqCst), "out of order");
        Ok(0)
    }
}

impl DiskStateMachine for Database {
    type Output = ();

    fn apply(
        &mut self,
        commands: &[Command<'_>],
        finish: impl FnOnce(Vec<()>) -> Bytes,
    ) -> io::Result<()> {
        assert!(
            commands.iter().all(|it| it.data != b"panic"),
            "a bad command"
        );
        if self.0.refuses_commands.load(SeqCst) {
            return Err(io::Error::other("out of order"));
        }
        *self.0.position.lock().unwrap() = Some(finish(vec![(); commands.len()]));
        Ok(())
    }

    fn position(&self) -> io::Result<Option<Bytes>> {
        Ok(self.0.position.lock().unwrap().clone())
    }

    fn flush(&self) -> io::Result<()> {
        Ok(())
    }

    fn snapshot(&self) -> io::Result<Box<dyn Read + Send>> {
        Ok(Box::new(io::repeat(0).take(MIB).chain(self.clone())))
    }

    fn restore(&mut self, from: &mut dyn Read, position: &[u8]) -> io::Result<()> {
        io::copy(from, &mut io::sink())?;
        *self.0.position.lock().unwrap() = Some(position.to_vec().into());
        Ok(())
    }
}

fn fails_in(problems: &[Problem], expected: Operation) -> bool {
    problems.iter().any(|it| {
        matches!(it, Problem::Machine { operation, error, .. } if *operation == expected && error.contains("out of order"))
    })
}

#[test]
fn a_leader_whose_database_fails_reports_it_and_hands_over() {
    let (sockets, addresses) = sockets(3);
    let directories = [(); 3].map(|()| TempDir::new().unwrap());
    let databases = [(); 3].map(|()| Database::default());
    let hosts = [0, 1, 2].map(|at| {
        let host = builder(directories[at].path(), &sockets[at], &addresses);
        host.open(OnDisk(databases[at].clone())).unwrap()
    });
    block_on(hosts[0].transfer_leader(&addresses[0])).unwrap();
    databases[0].0.refuses_commands.store(true, SeqCst);
    hosts[1].write_blocking("x").unwrap();
    wait_until(|| fails_in(&hosts[0].status().problems, Operation::Apply));
    wait_until(|| hosts[1..].iter().any(|it| it.status().is_leader));
    databases[0].0.refuses_commands.store(false, SeqCst);
    hosts[0].write_blocking("x").unwrap();
    wait_until(|| hosts[0].status().problems.is_empty());
}

#[test]
fn a_panic_in_a_snapshot_is_reported_and_leaves_no_file() {
    let (root, (sockets, addresses)) = (TempDir::new().unwrap(), sockets(2));
    let database = Database::default();
    let host = |at: usize| {
        builder(
            &root.path().join(at.to_string()),
            &sockets[at],
            &addresses[..1],
        )
        .max_log_bytes(MIB)
    };
    let first = almadia_host_tests::founder(|adjust| {
        adjust(host(0)).open(OnDisk(database.clone())).unwrap()
    });
    database.0.panics_in_snapshots.store(true, SeqCst);
    super::fill(&first, 3);
    // Only another host needs a snapshot of a database.
    let _second = host(1)
        .name("second")
        .join()
        .open(OnDisk(Database::default()))
        .unwrap();
    std::thread::scope(|scope| {
        let adding = scope.spawn(|| block_on(first.add_member("second")));
        wait_until(|| fails_in(&first.status().problems, Operation::Snapshot));
        database.0.panics_in_snapshots.store(false, SeqCst);
        assert_eq!(adding.join().unwrap(), Ok(()));
    });
    wait_until(|| files(root.path().join("0"), "incomplete").is_empty());
}

#[test]
fn a_backup_copies_another_replica_or_names_the_group() {
    let (root, (sockets, addresses)) = (TempDir::new().unwrap(), sockets(3));
    let databases = [(); 3].map(|()| Database::default());
    let hosts = [0, 1, 2].map(|at| {
        let host = builder(&root.path().join(at.to_string()), &sockets[at], &addresses);
        let host = host.max_log_bytes(MIB);
        host.open(OnDisk(databases[at].clone())).unwrap()
    });
    // The log alone no longer gives the state.
    super::fill(&hosts[0], 3);
    block_on(hosts[0].transfer_leader(&addresses[0])).unwrap();
    // A host that has not compacted its log when its snapshots break has no room for the group 2.
    let end = hosts[0].status().last_entry;
    let has_compacted = |it: Status| it.last_applied >= end && it.log_entries < 40;
    wait_until(|| hosts.iter().all(|it| has_compacted(it.status())));
    let (file, breaks) = (root.path().join("backup"), |at: usize| {
        databases[at].0.panics_in_snapshots.store(true, SeqCst)
    });
    (0..2).for_each(breaks);
    hosts[0].cluster_backup().save(&file).unwrap();
    let loaded = BackupFile::open(&file)
        .unwrap()
        .load(1, OnDisk(Database::default()));
    assert!(loaded.unwrap().position().unwrap().is_some());

    breaks(2);
    let error = hosts[0].cluster_backup().save(&file).unwrap_err();
    assert!(
        matches!(&error, BackupError::Unavailable(it) if *it == ["group 1"]),
        "{error}"
    );
    let partial = || hosts[0].cluster_backup().allow_partial().save(&file);
    assert!(matches!(partial(), Err(BackupError::Unavailable(_))));
    let others = hosts.each_ref().map(|it| it.group_blocking(2, ()).unwrap());
    others[0].write_blocking("x").unwrap();
    assert!(matches!(partial(), Err(BackupError::Protected(_))));
    assert!(
        BackupFile::open(&file)
            .unwrap()
            .summary()
            .missing
            .is_empty()
    );
    let confirmed = hosts[0].cluster_backup().allow_partial().overwrite();
    assert_eq!(confirmed.save(&file).unwrap().missing, ["group 1"]);
    assert_eq!(partial().unwrap().missing, ["group 1"]);
}

#[test]
fn a_panic_in_a_command_is_reported_with_its_index_and_its_message() {
    let directory = TempDir::new().unwrap();
    let host = alone(&directory).open(OnDisk(Database::default())).unwrap();
    host.write_blocking("x").unwrap();
    assert!(host.write_blocking("panic").is_err());
    wait_until(|| matches!(host.status().state, State::Failed(_)));
    let reason = host.status().state.to_string();
    assert!(
        reason.contains("a bad command") && reason.contains("index"),
        "{reason}"
    );
}

#[test]
fn the_database_of_another_cluster_or_group_is_refused() {
    let root = TempDir::new().unwrap();
    let open = |name: &str, database: &Database| {
        alone(root.path().join(name)).open(OnDisk(database.clone()))
    };
    let is_refused = |error| {
        matches!(
            error,
            Some(OpenError::State(ReplicaError::OtherOwner { .. }))
        )
    };
    let [ours, theirs] = ["ours", "theirs"].map(|name| {
        let database = Database::default();
        let host = open(name, &database).unwrap();
        host.write_blocking("x").unwrap();
        host.shutdown_blocking();
        database
    });
    assert!(is_refused(open("ours", &theirs).err()));
    let host = open("ours", &ours).unwrap();
    assert!(is_refused(host.group_blocking(2, OnDisk(ours)).err()));
}

/// A state in memory that panics when it is saved, or else when it is restored.
struct Fragile {
    can_save: bool,
}

impl almadia_host::StateMachine for Fragile {
    type Output = ();

    fn apply(&mut self, _: &Command<'_>) {}

    fn snapshot(&self) -> io::Result<Box<dyn Read + Send>> {
        assert!(self.can_save, "out of order");
        Ok(Box::new(io::empty()))
    }

    fn restore(&mut self, _: &mut dyn Read) -> io::Result<()> {
        panic!("out of order")
    }
}

#[test]
fn a_panic_at_the_beginning_of_a_cluster_is_an_error() {
    let root = TempDir::new().unwrap();
    let host = |name: &str| almadia_host::Host::builder(root.path().join(name)).name("a");
    let backup = root.path().join("backup");
    let original = host("original").open(Fragile { can_save: true }).unwrap();
    original.write_blocking("x").unwrap();
    original.backup(&backup).unwrap();
    let members = [almadia_host::FirstMember {
        replica: 1,
        name: "a".to_owned(),
        address: String::new(),
    }];
    for result in [
        host("restored").restore(&backup, Fragile { can_save: true }),
        host("founded").found(7, 1, &members, Fragile { can_save: false }),
    ] {
        let error = result.err().unwrap().to_string();
        assert!(error.contains("out of order"), "{error}");
    }
}

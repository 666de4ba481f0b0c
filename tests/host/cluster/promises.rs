//! Calls whose keys expire, comparisons of data with its own checksums, and results that their
//! callers have received.

use std::io::{self, Cursor, Read};
use std::sync::{Arc, Barrier};
use std::thread;
use std::time::{Duration, Instant};

use almadia_host::{
    Bytes, CallError, Command, Context, DiskStateMachine, OnDisk, OpenError, Placeable, Placed,
    PlacementError, Policy, Replicated, Served, Service, State,
};
use pollster::block_on;
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

use super::{alone, builder, copy, open, sockets, wait_until};

/// Returns each command as its result. Its data ends with its own CRC-32.
#[derive(Default)]
struct Echo {
    byte: u8,
    position: Option<Bytes>,
    has_data_to_verify: bool,
    /// The command `wait` passes it twice.
    gate: Option<Arc<Barrier>>,
}

impl DiskStateMachine for Echo {
    type Output = Bytes;

    fn apply(
        &mut self,
        commands: &[Command<'_>],
        finish: impl FnOnce(Vec<Bytes>) -> Bytes,
    ) -> io::Result<()> {
        if let Some(gate) = self
            .gate
            .take_if(|_| commands.iter().any(|it| it.data == b"wait"))
        {
            gate.wait();
            gate.wait();
        }
        self.position = Some(finish(
            commands
                .iter()
                .map(|it| Bytes::copy_from_slice(it.data))
                .collect(),
        ));
        Ok(())
    }

    fn position(&self) -> io::Result<Option<Bytes>> {
        Ok(self.position.clone())
    }

    fn flush(&self) -> io::Result<()> {
        Ok(())
    }

    fn snapshot(&self) -> io::Result<Box<dyn Read + Send>> {
        let data = [self.byte; 100];
        Ok(Box::new(Cursor::new(
            [&data[..], &crc32fast::hash(&data).to_le_bytes()].concat(),
        )))
    }

    fn data_to_verify(&self) -> io::Result<Option<Box<dyn Read + Send>>> {
        self.has_data_to_verify.then(|| self.snapshot()).transpose()
    }

    fn restore(&mut self, from: &mut dyn Read, position: &[u8]) -> io::Result<()> {
        io::copy(from, &mut io::sink())?;
        self.position = Some(Bytes::copy_from_slice(position));
        Ok(())
    }
}

impl Placeable for Echo {
    type Question = ();
    type Answer = ();

    fn answer(&self, (): ()) {}
}

/// Returns two hosts with different data.
fn echoes(root: &TempDir, has_data_to_verify: bool) -> [Replicated<OnDisk<Echo>>; 2] {
    let (sockets, addresses) = sockets(2);
    [0, 1].map(|at| {
        let echo = Echo {
            byte: at as u8,
            has_data_to_verify,
            ..Echo::default()
        };
        builder(&root.path().join(at.to_string()), &sockets[at], &addresses)
            .open(OnDisk(echo))
            .unwrap()
    })
}

#[test]
fn data_that_contains_its_checksum_is_compared() {
    for has_data_to_verify in [false, true] {
        let root = TempDir::new().unwrap();
        let hosts = echoes(&root, has_data_to_verify);
        hosts[0].write_blocking("x").unwrap();
        wait_until(|| {
            let found = block_on(hosts[0].verify()).unwrap();
            assert!(!found.is_confirmed());
            found.different.len() == 1
        });
    }
}

#[test]
fn a_delivered_result_leaves_the_position() {
    let root = TempDir::new().unwrap();
    let hosts = echoes(&root, false);
    for [first, other] in [[0, 1], [1, 0]] {
        hosts[first].write_blocking(vec![0; 100_000]).unwrap();
        wait_until(|| {
            hosts[other].write_blocking("x").unwrap();
            hosts[other]
                .read_blocking(|it| it.0.position.as_ref().unwrap().len())
                .unwrap()
                < 10_000
        });
    }
}

#[test]
fn the_child_of_a_working_split_cannot_be_deleted() {
    let (root, gate) = (TempDir::new().unwrap(), Arc::new(Barrier::new(2)));
    let own = Some(Arc::clone(&gate));
    let host = alone(&root)
        .election_timeout(Duration::from_secs(3))
        .min_free_bytes(0);
    let host = host
        .kind_on_disk(
            "echo",
            move |_| {
                Ok(OnDisk(Echo {
                    gate: own.clone(),
                    ..Echo::default()
                }))
            },
            |_| Ok(()),
        )
        .open(())
        .unwrap();
    let placement = host.placement();
    block_on(placement.enable()).unwrap();
    let old: Placed<OnDisk<Echo>> =
        block_on(placement.create("echo", "old", Policy::replicas(1))).unwrap();
    thread::scope(|scope| {
        scope.spawn(|| block_on(old.split("new", "wait", "x")).unwrap());
        gate.wait();
        let deletion = block_on(placement.delete("new"));
        gate.wait();
        assert!(
            matches!(deletion, Err(PlacementError::Group(..))),
            "{deletion:?}"
        );
    });
}

#[test]
fn an_old_copy_is_known_after_a_restart_of_the_others() {
    let (sockets, addresses) = sockets(2);
    let [first, second, old] = [(); 3].map(|()| TempDir::new().unwrap());
    let start = |second: &TempDir| {
        [(&first, 0), (second, 1)].map(|(it, at)| open(it.path(), &sockets[at], &addresses))
    };
    let hosts = start(&second);
    hosts[1].write_blocking("x").unwrap();
    thread::sleep(Duration::from_secs(1));
    copy(second.path(), old.path());
    for _ in 0..20 {
        hosts[1].write_blocking("x").unwrap();
        thread::sleep(Duration::from_millis(100));
    }
    drop(hosts);
    let hosts = start(&old);
    wait_until(|| hosts[1].status().state == State::Outdated);
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Sum(pub(super) u64);

impl Service for Sum {
    type Command = u64;
    type Reply = u64;

    fn apply(&mut self, amount: u64, _: &Context) -> u64 {
        self.0 += amount;
        self.0
    }
}

impl Placeable for Sum {
    type Question = ();
    type Answer = u64;

    fn answer(&self, (): ()) -> u64 {
        self.0
    }
}

#[test]
fn a_retry_behind_a_burst_is_not_applied_again() {
    let root = TempDir::new().unwrap();
    let host = alone(&root).max_key_bytes(64 << 10).serve(Sum(0)).unwrap();
    wait_until(|| host.status().has_ended_upgrade);
    let others = (0..2000).map(|it| (it.to_string(), 0));
    let own = || [("own".to_owned(), 1)].into_iter();
    let mut calls = Vec::from_iter(
        own()
            .chain(others)
            .chain(own())
            .map(|(key, it)| Box::pin(host.call_once(key, it))),
    );
    // While the state is being read, no call is applied. So both attempts begin before the key is
    // added.
    let context = &mut std::task::Context::from_waker(std::task::Waker::noop());
    assert_eq!(
        host.read_stale(|_| calls
            .iter_mut()
            .all(|it| it.as_mut().poll(context).is_pending())),
        Ok(true)
    );
    assert_eq!(
        Vec::from_iter(calls.into_iter().map(block_on))
            .pop()
            .unwrap()
            .map_err(|it| it.may_be_applied()),
        Err(true),
        "the key stays, and its reply has made room for other keys"
    );
    assert_eq!(host.read_blocking(|it| it.0), Ok(1));
    assert_eq!(
        block_on(host.call_once("later", 0)),
        Err(CallError::TooManyKeys)
    );
    assert!(
        block_on(host.call_releasable("later", 0, std::time::Instant::now(), &["own"])).is_ok()
    );
}

#[test]
fn a_host_that_keeps_no_keys_refuses_no_first_attempt() {
    let root = TempDir::new().unwrap();
    // Keys are kept for whole milliseconds.
    for (name, time) in [("zero", 0), ("short", 999)] {
        let builder = alone(root.path().join(name)).keep_keys(Duration::from_micros(time));
        let host = builder.kind("sum", |_| Served::new(Sum(0)));
        let host = host.serve(Sum(0)).unwrap();
        wait_until(|| host.status().has_ended_upgrade);
        let placement = host.placement();
        block_on(placement.enable()).unwrap();
        let placed: Placed<Served<Sum>> =
            block_on(placement.create("sum", "sum", Policy::replicas(1))).unwrap();
        // A horizon would begin at the first call with a key, which is later than its bound.
        assert_eq!(block_on(host.call(0)), Ok(0));
        assert_eq!(block_on(placed.call(0)), Ok(0));
        for round in 0..10 {
            thread::sleep(Duration::from_millis(5));
            let [key, other] = ["key", "other"].map(|it| format!("{it} {round}"));
            assert_eq!(block_on(host.call_once(&key, 1)), Ok(2 * round + 1));
            let reply = block_on(host.call_once(other, 1));
            assert_eq!(reply, Ok(2 * round + 2));
            assert_eq!(block_on(placed.call_once(&key, 1)), Ok(round + 1));
        }
        // The caller knows of an earlier attempt, which the group cannot detect.
        let again = block_on(host.call_again("key 9", 1, Instant::now()));
        assert_eq!(again, Err(CallError::KeyForgotten));
        let again = block_on(placed.call_again("key 9", 1, Instant::now()));
        assert_eq!(again, Err(CallError::KeyForgotten));
    }
}

#[test]
fn a_restore_keeps_the_way_back() {
    let root = TempDir::new().unwrap();
    let path = |name| root.path().join(name);
    let has_horizon = |group: &Replicated<Served<Sum>>, name| {
        assert_eq!(block_on(group.call_once("key", 1)), Ok(1));
        group.backup_only_this_group(path(name)).unwrap();
        std::fs::read(path(name))
            .unwrap()
            .windows(7)
            .any(|it| it == b"horizon")
    };
    // A finalized cluster of 0.2 has keys that no earlier release reads.
    let new = alone(path("new")).compatible_with("0.1.4");
    let new = new.serve(Sum(0)).unwrap();
    wait_until(|| has_horizon(&new, "backup"));

    let held = |release| {
        alone(path("held"))
            .compatible_with(release)
            .restore(path("backup"), Served::new(Sum(0)))
    };
    assert!(matches!(
        held("39292e2f"),
        Err(OpenError::UnknownRelease(_))
    ));
    let first = held(" C0CD8D3B").unwrap();
    let second = block_on(first.restore_group(2, path("backup"), Served::new(Sum(0)))).unwrap();
    assert!(!has_horizon(&first, "copy") && !has_horizon(&second, "second"));
    assert!(!first.status().has_ended_upgrade);
}

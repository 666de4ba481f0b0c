//! The calls of a database that the simulator does not make: typed ones, wrong ones, and those that
//! need threads.

use std::sync::Barrier;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use almadia_host::{
    CallError, Context, Placed, Policy, Served, Service, ServiceHandle, WriteError,
};
use pollster::block_on;
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

use super::placement::{Edit, Words};
use super::{TIMEOUT, alone};

fn start(directory: &TempDir) -> (ServiceHandle<Words>, Placed<Served<Words>>) {
    let host = alone(directory)
        .min_free_bytes(0)
        .kind("words", |_| Served::new(Words::default()));
    let host = host.serve(Words::default()).unwrap().with_timeout(TIMEOUT);
    block_on(host.placement().enable()).unwrap();
    let placed = block_on(host.placement().create("words", "a", Policy::replicas(1))).unwrap();
    block_on(placed.ready()).unwrap();
    (host, placed)
}

/// Databases spawn these calls as tasks.
fn spawnable<T>(call: impl Future<Output = T> + Send) -> T {
    block_on(call)
}

#[test]
fn a_fence_is_valid_only_in_its_own_group_and_cluster() {
    let directories = [(); 2].map(|()| TempDir::new().unwrap());
    let [(first, placed), (other_first, other_placed)] = directories.each_ref().map(start);
    let ((), of_first) = spawnable(first.read_fenced(|_| ())).unwrap();
    let ((), of_placed) = spawnable(placed.read_fenced(|_| ())).unwrap();
    let (add, refused) = (
        |it: &str| Edit::Add(it.to_owned()),
        Err(CallError::Write(WriteError::Fenced)),
    );
    assert_eq!(spawnable(first.call_fenced(of_placed, add("a"))), refused);
    assert_eq!(spawnable(placed.call_fenced(of_first, add("a"))), refused);
    assert_eq!(
        block_on(other_first.call_fenced(of_first, add("a"))),
        refused
    );
    assert_eq!(
        block_on(other_placed.call_fenced(of_placed, add("a"))),
        refused
    );
    for (count, word) in [(1, "b"), (2, "c")] {
        assert_eq!(block_on(first.call_fenced(of_first, add(word))), Ok(count));
        assert_eq!(
            block_on(placed.call_fenced(of_placed, add(word))),
            Ok(count)
        );
    }
}

#[test]
fn local_reads_and_leaderships_end_with_their_group() {
    let directory = TempDir::new().unwrap();
    let (host, placed) = start(&directory);
    let reader = spawnable(placed.read_local(|_| thread::current().id()));
    assert_eq!(reader, Ok(thread::current().id()));
    let mut events = host.leadership_events();
    let mut next = || spawnable(events.next()).map(|it| (it.group, it.name, it.term.is_some()));
    assert_eq!(next(), Some((1, None, true)));
    assert_eq!(next(), Some((placed.id(), Some("a".to_owned()), true)));
    block_on(host.placement().delete("a")).unwrap();
    assert_eq!(next(), Some((placed.id(), Some("a".to_owned()), false)));
    assert!(
        block_on(placed.read_local(|_| ()))
            .unwrap_err()
            .is_without_replica()
    );
    assert!(
        block_on(placed.read_fenced(|_| ()))
            .unwrap_err()
            .is_not_leader()
    );
    drop((host, placed));
    assert_eq!([next(), next()], [Some((1, None, false)), None]);
}

/// Returns how many commands of all groups run at the same time. Each one is so short that its
/// thread is not replaced.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Crowd;

impl Service for Crowd {
    type Command = ();
    type Reply = usize;

    fn apply(&mut self, (): (), _: &Context) -> usize {
        static RUNNING: AtomicUsize = AtomicUsize::new(0);
        RUNNING.fetch_add(1, Ordering::SeqCst);
        thread::sleep(std::time::Duration::from_millis(20));
        RUNNING.fetch_sub(1, Ordering::SeqCst)
    }
}

#[test]
fn more_than_four_groups_apply_at_the_same_time() {
    let (directory, barrier) = (TempDir::new().unwrap(), Barrier::new(12));
    let host = alone(&directory).apply_threads(12).open(()).unwrap();
    let most = AtomicUsize::new(0);
    thread::scope(|threads| {
        for id in 2..14 {
            let group = block_on(host.group(id, Served::new(Crowd))).unwrap();
            let (barrier, most) = (&barrier, &most);
            threads.spawn(move || {
                for _ in 0..50 {
                    barrier.wait();
                    most.fetch_max(group.call_blocking(()).unwrap_or(0), Ordering::SeqCst);
                }
            });
        }
    });
    assert!(most.into_inner() > 6);
}

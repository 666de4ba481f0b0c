//! The limits and the errors of transactions, and the lookup of ranges. The simulator tests their
//! guarantees.

use std::io::{self, Read};
use std::thread::{scope, sleep};
use std::time::Duration;

use almadia_host::{
    Bytes, CallError, Command, HostBuilder, Keys, MAX_WRITE_BYTES, Placeable, Placed,
    PlacementError, Policy, Replicated, StateMachine, Transactional, WriteError,
};
use almadia_host_tests::{builder, sockets, wait_until};
use pollster::block_on;
use tempfile::TempDir;

use super::{TIMEOUT, alone};

/// The evaluation of this request takes ten election timeouts.
const SLOW: usize = 77;
/// The evaluation of this request takes 200 ms.
const HEAVY: usize = 1000;

/// The size of the last command.
struct Size(usize);

impl StateMachine for Size {
    type Output = ();

    fn apply(&mut self, command: &Command<'_>) {
        self.0 = command.data.len();
    }

    fn snapshot(&self) -> io::Result<Box<dyn Read + Send>> {
        Ok(Box::new(io::Cursor::new(self.0.to_string())))
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        self.0 = io::read_to_string(from)?.parse().unwrap();
        Ok(())
    }
}

impl Placeable for Size {
    type Question = ();
    type Answer = usize;

    fn answer(&self, (): ()) -> usize {
        self.0
    }
}

impl Transactional for Size {
    type Request = usize;
    type Response = usize;

    fn keys(_: &usize) -> Keys {
        Keys::of(["size"])
    }

    fn evaluate(&self, more: usize) -> io::Result<(Option<Bytes>, usize)> {
        assert!(more > 0, "nothing to add");
        match more {
            SLOW => sleep(Duration::from_secs(5)),
            HEAVY => sleep(Duration::from_millis(200)),
            _ => {}
        }
        Ok((Some(vec![0; self.0 + more].into()), self.0))
    }
}

fn open(builder: HostBuilder) -> Replicated<()> {
    let builder = builder.min_free_bytes(0).kind("plain", |_| Size(0));
    builder
        .transactional_kind("size", |_| Ok(Size(0)), |_| Ok(()))
        .open(())
        .unwrap()
        .with_timeout(TIMEOUT)
}

fn create(host: &Replicated<()>, kind: &str, name: &str, replicas: usize) -> Placed<Size> {
    block_on(host.placement().enable()).unwrap();
    let group: Placed<Size> = block_on(host.placement().create(
        kind,
        name,
        Policy::replicas(replicas),
    ))
    .unwrap();
    block_on(group.ready()).unwrap();
    group
}

#[test]
fn a_plain_write_waits_for_an_earlier_transaction() {
    let directory = TempDir::new().unwrap();
    let host = open(alone(&directory));
    let group = create(&host, "size", "size", 1);
    let seen = scope(|threads| {
        let transaction = threads.spawn(|| block_on(group.execute(HEAVY)).unwrap());
        sleep(Duration::from_millis(50));
        group.write_blocking("plain").unwrap();
        transaction.join().unwrap()
    });
    // Either order is right, but the transaction must not overwrite what it has not seen.
    let expected = if seen == 0 { 5 } else { 5 + HEAVY };
    assert_eq!(block_on(group.query(())), Ok(expected));
}

#[test]
fn a_failed_evaluation_ends_only_its_request() {
    let directory = TempDir::new().unwrap();
    let host = open(alone(&directory));
    let [size, plain] = ["size", "plain"].map(|it| create(&host, it, it, 1));
    let cases = [
        (&size, 0, "nothing to add"),
        (&size, MAX_WRITE_BYTES, "the maximum is"),
        (&plain, 1, "transactional_kind"),
    ];
    for (count, (group, request, cause)) in cases.into_iter().enumerate() {
        let error = block_on(group.execute(request)).unwrap_err();
        assert!(
            error.to_string().contains(cause) && !error.may_be_applied(),
            "{error}"
        );
        assert_eq!(block_on(size.execute(1)), Ok(count));
    }
}

#[test]
fn a_cluster_that_may_downgrade_stores_no_transaction() {
    let directory = TempDir::new().unwrap();
    let size = create(
        &open(alone(&directory).compatible_with("c0cd8d3b")),
        "size",
        "a",
        1,
    );
    assert_eq!(
        block_on(size.execute(1)),
        Err(CallError::Write(WriteError::NeedsUpgrade))
    );
}

#[test]
fn a_key_leads_to_the_last_range_that_begins_before_it() {
    let directory = TempDir::new().unwrap();
    let host = open(alone(&directory));
    let [_, first, _] = ["a", "r/", "z"].map(|it| create(&host, "size", it, 1));
    let ((), fence) = block_on(first.read_fenced(|_| ())).unwrap();
    block_on(first.split_fenced(fence, "r/m", "", "")).unwrap();
    assert_eq!(
        block_on(first.split_fenced(fence, "r/t", "x", "x")).unwrap_err(),
        PlacementError::Fenced
    );
    assert_eq!(block_on(first.query(())), Ok(0));
    let find = |prefix, key| {
        block_on(host.placement().range_of::<Size>(prefix, key)).map(|it| it.name().to_owned())
    };
    assert_eq!(
        ["", "lz", "m", "ü"].map(|it| find("r/", it).unwrap()),
        ["r/", "r/", "r/m", "r/m"]
    );
    assert_eq!(
        find("s/", "x"),
        Err(PlacementError::NoSuchGroup("s/".into()))
    );
}

fn start_pair() -> ([Replicated<()>; 2], Vec<String>, [TempDir; 2]) {
    let ((sockets, addresses), directories) =
        (sockets(2), [(); 2].map(|()| TempDir::new().unwrap()));
    let hosts = [0, 1].map(|at| open(builder(directories[at].path(), &sockets[at], &addresses)));
    create(&hosts[0], "size", "a", 2);
    (hosts, addresses, directories)
}

#[test]
fn an_evaluation_that_takes_too_long_does_not_stop_each_next_leader() {
    let (hosts, _, _directories) = start_pair();
    let size = block_on(hosts[0].placement().group::<Size>("a")).unwrap();
    let error = block_on(size.execute(SLOW)).unwrap_err();
    assert!(error.to_string().contains("takes longer"), "{error}");
    assert_eq!(block_on(size.execute(1)), Ok(0));
}

#[test]
fn requests_for_a_hot_key_are_dropped_when_their_callers_have_given_up() {
    const CALLERS: usize = 80;
    let directory = TempDir::new().unwrap();
    let size = create(&open(alone(&directory)), "size", "a", 1);
    assert_eq!(block_on(size.execute(1)), Ok(0));
    let short_timeout = size.with_timeout(Duration::from_millis(500));
    // On a busy machine, all callers can give up before the first evaluation.
    wait_until(|| {
        scope(|scope| {
            for _ in 0..CALLERS {
                scope.spawn(|| block_on(short_timeout.execute(HEAVY)));
            }
        });
        // The host notices within an election timeout that its callers have left.
        sleep(Duration::from_secs(2));
        let applied = block_on(size.execute(1)).unwrap() / HEAVY;
        assert!(applied < CALLERS / 2, "{applied}");
        applied > 0
    });
}

#[test]
fn very_many_keys_latch_the_whole_group() {
    assert_eq!(
        [4096, 4097].map(|it| Keys::of((0..it).map(u32::to_le_bytes)) == Keys::all()),
        [false, true]
    );
}

#[test]
fn a_follower_names_its_leader() {
    let (hosts, addresses, _directories) = start_pair();
    let groups = hosts
        .each_ref()
        .map(|it| block_on(it.placement().group::<Size>("a")).unwrap());
    let first = || hosts.each_ref().map(|it| block_on(it.read_fenced(|_| ())));
    let placed = || groups.each_ref().map(|it| block_on(it.read_fenced(|_| ())));
    wait_until(|| {
        [first(), placed()].iter().all(|reads| {
            (0..2).any(|at| {
                reads[at].is_ok()
                    && reads[1 - at].is_err_and(|it| it.leader() == Some(&addresses[at]))
            })
        })
    });
}

//! Learners and placed groups on real hosts.

use std::collections::BTreeSet;
use std::net::TcpListener;
use std::sync::RwLock;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::thread;
use std::time::Duration;

use almadia_host::{
    CallError, Context, HostBuilder, OpenError, Placeable, Placed, Placement, PlacementError,
    PlacementReport, Policy, Replicated, Served, Service, State, WriteError,
};
use pollster::block_on;
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

use super::{Counter, TIMEOUT, builder, sockets, wait_until};

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Words(BTreeSet<String>);

#[derive(PartialEq, Serialize, Deserialize)]
pub(super) enum Edit {
    Add(String),
    KeepBelow(String, bool),
}

impl Service for Words {
    type Command = Edit;
    type Reply = usize;

    fn apply(&mut self, edit: Edit, _: &Context) -> usize {
        match edit {
            Edit::Add(word) => self.0.extend([word]),
            Edit::KeepBelow(bound, is_below) => self.0.retain(|it| (*it < bound) == is_below),
        }
        self.0.len()
    }
}

impl Placeable for Words {
    type Question = usize;
    type Answer = String;

    fn answer(&self, position: usize) -> String {
        self.0.iter().nth(position).expect("no such word").clone()
    }
}

/// A command takes this time. Without one, it waits until the test releases [`GATE`].
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Gated;

static GATE: RwLock<()> = RwLock::new(());
/// The number of commands that have reached the gate.
static ARRIVALS: AtomicUsize = AtomicUsize::new(0);

impl Service for Gated {
    type Command = Option<Duration>;
    type Reply = ();

    fn apply(&mut self, time: Option<Duration>, _: &Context) {
        if let Some(time) = time {
            return thread::sleep(time);
        }
        ARRIVALS.fetch_add(1, SeqCst);
        drop(GATE.read());
    }
}

impl Placeable for Gated {
    type Question = ();
    type Answer = ();

    fn answer(&self, (): ()) {}
}

/// The members are named after their positions. Only the first one votes.
struct Cluster {
    hosts: Vec<Replicated<Counter>>,
    sockets: (Vec<TcpListener>, Vec<String>),
    directory: TempDir,
}

impl Cluster {
    fn new(count: usize) -> Self {
        let mut cluster = Self {
            hosts: Vec::new(),
            sockets: sockets(count),
            directory: TempDir::new().unwrap(),
        };
        cluster.hosts = vec![almadia_host_tests::founder(|adjust| {
            cluster.open_with(0, adjust)
        })];
        (1..count).for_each(|at| cluster.hosts.push(cluster.open(at)));
        (1..count).for_each(|at| block_on(cluster.hosts[0].add_learner(at.to_string())).unwrap());
        cluster
    }

    fn open(&self, at: usize) -> Replicated<Counter> {
        self.open_with(at, HostBuilder::join)
    }

    fn open_with(&self, at: usize, adjust: fn(HostBuilder) -> HostBuilder) -> Replicated<Counter> {
        let directory = self.directory.path().join(at.to_string());
        adjust(builder(
            &directory,
            &self.sockets.0[at],
            &self.sockets.1[..1],
        ))
        .name(at.to_string())
        .repair_after(Duration::from_secs(5))
        .min_free_bytes(0)
        .kind("counter", |_| Counter::default())
        .kind("words", |_| Served::new(Words::default()))
        .kind("gated", |_| Served::new(Gated))
        .open(Counter::default())
        .unwrap()
        .with_timeout(TIMEOUT)
    }

    fn enable(&self) -> Placement {
        block_on(self.hosts[0].placement().enable()).unwrap();
        self.hosts[0].placement()
    }

    fn counter(&self, at: usize, name: &str) -> Placed<Counter> {
        block_on(self.hosts[at].placement().group(name)).unwrap()
    }

    fn rest(&self) -> PlacementReport {
        let report = || block_on(self.hosts[0].placement().report()).unwrap();
        wait_until(|| {
            Some(report())
                .is_some_and(|it| it.is_at_rest && it.groups.iter().all(|it| it.missing == 0))
        });
        report()
    }
}

fn create(
    placement: &Placement,
    name: &str,
    replicas: usize,
) -> Result<Placed<Counter>, PlacementError> {
    block_on(placement.create("counter", name, Policy::replicas(replicas)))
}

#[test]
fn learners_serve_calls_and_change_their_role() {
    let cluster = Cluster::new(2);
    let [voter, learner] = &cluster.hosts[..] else {
        unreachable!()
    };
    block_on(learner.ready()).unwrap();
    assert_eq!(learner.write_blocking("x"), Ok(1));
    assert_eq!(
        (learner.status().state, learner.status().members.len()),
        (State::Running, 1)
    );
    assert_eq!(
        block_on(voter.demote_member("0")),
        Err(WriteError::NoSuchMember)
    );
    assert_eq!(
        block_on(voter.remove_member("0")),
        Err(WriteError::NoSuchMember)
    );
    assert_eq!(
        block_on(voter.add_learner("0")),
        Err(WriteError::AlreadyMember)
    );
    block_on(voter.promote_member("1")).unwrap();
    block_on(learner.demote_member("0")).unwrap();
    voter.shutdown_blocking();
    assert_eq!(learner.write_blocking("x"), Ok(2));
    assert_eq!(learner.status().learners, ["0".to_owned()].into());
}

#[test]
fn impossible_requests_change_nothing() {
    let cluster = Cluster::new(2);
    let host = &cluster.hosts[0];
    assert_eq!(
        create(&host.placement(), "a", 1).err(),
        Some(PlacementError::NotEnabled)
    );
    let placement = cluster.enable();
    let id = create(&placement, "a", 2).unwrap().id();
    let of_kind =
        |kind| block_on(placement.create::<Counter>(kind, "b", Policy::replicas(1))).err();
    let errors = [
        (create(&placement, "a", 1).err(), "already exists"),
        (create(&placement, "b", 3).err(), "2 hosts can take one"),
        (create(&placement, "b", 0).err(), "at least 1"),
        (
            create(&placement, &"b".repeat(256), 1).err(),
            "1 to 255 bytes",
        ),
        (of_kind("other"), "does not know the kind"),
        (of_kind("words"), "Words"),
        (block_on(placement.delete("b")).err(), "does not exist"),
        (
            block_on(placement.set_policy("a", Policy::replicas(1).leader_zone("z"))).err(),
            "no host is in the zone",
        ),
        (
            block_on(placement.move_replica("a", "0", "1")).err(),
            "already has a replica",
        ),
        (
            block_on(placement.adopt("counter", "b", Policy::replicas(1), host)).err(),
            "first group",
        ),
        (
            block_on(placement.restore::<Counter>(
                "counter",
                "b",
                Policy::replicas(1),
                "no such file",
            ))
            .err(),
            "no such file",
        ),
    ];
    for (error, text) in errors {
        assert!(
            error
                .as_ref()
                .is_some_and(|it| it.to_string().contains(text)),
            "{text}: {error:?}"
        );
    }
    assert_eq!(
        block_on(host.remove_member("1")),
        Err(WriteError::TooFewHosts)
    );
    assert_eq!(
        block_on(host.delete_group(id)),
        Err(WriteError::NoSuchGroup)
    );
    assert!(matches!(
        host.group_blocking(id, Counter::default()),
        Err(OpenError::GroupPlaced(_))
    ));
    assert_eq!(
        (block_on(placement.names()).unwrap(), host.groups()),
        (vec!["a".to_owned()], vec![])
    );
    assert_eq!(cluster.rest().groups[0].replicas, ["0", "1"]);
}

#[test]
fn groups_outlast_restarts_losses_and_removals() {
    let mut cluster = Cluster::new(5);
    let (placement, names) = (cluster.enable(), ["a", "b", "c", "d", "e"]);
    for (at, name) in names.into_iter().enumerate() {
        create(&placement, name, 3).unwrap();
        assert_eq!(block_on(cluster.counter(at, name).write("x")), Ok(1));
    }
    // A host that has seemed silent gets its share later.
    wait_until(|| cluster.rest().hosts.iter().all(|it| it.replicas == 3));
    drop(placement);
    cluster.hosts.clear();
    cluster.hosts = (0..4).map(|at| cluster.open(at)).collect();
    wait_until(|| cluster.rest().hosts[4].replicas == 0);
    block_on(cluster.hosts[1].remove_member("3")).unwrap();
    cluster.hosts.pop();
    for group in cluster.rest().groups {
        assert_eq!(
            (group.replicas.concat(), group.size_bytes),
            ("012".to_owned(), Some(8))
        );
        assert_eq!(block_on(cluster.counter(2, &group.name).query(())), Ok(1));
    }
}

#[test]
fn a_service_is_split_backed_up_and_restored() {
    let cluster = Cluster::new(3);
    let (placement, file, long) = (
        cluster.enable(),
        cluster.directory.path().join("backup"),
        "z".repeat(3 << 20),
    );
    let low: Placed<Served<Words>> =
        block_on(placement.create("words", "low", Policy::replicas(2))).unwrap();
    for word in ["a", "n", &long] {
        block_on(low.call_once(&word[..1], Edit::Add(word.to_owned()))).unwrap();
    }
    let keep = |is_below| Edit::KeepBelow("m".to_owned(), is_below);
    let high = block_on(low.split_service("high", keep(true), keep(false))).unwrap();
    assert_eq!(
        [&low, &high].map(|it| block_on(it.query(0)).unwrap()),
        ["a", "n"]
    );
    assert!(
        matches!(block_on(low.query(1)), Err(PlacementError::Machine(it)) if it.contains("no such word"))
    );
    assert_eq!(
        block_on(high.call_once("n", Edit::Add("n".to_owned()))),
        Ok(2)
    );

    high.backup(&file).unwrap();
    block_on(placement.delete("high")).unwrap();
    let restored: Placed<Served<Words>> = block_on(cluster.hosts[2].placement().restore(
        "words",
        "high",
        Policy::replicas(3),
        &file,
    ))
    .unwrap();
    assert!(block_on(restored.query(1)) == Ok(long));
    assert_eq!(
        block_on(high.call(keep(true))),
        Err(CallError::Write(WriteError::GroupDeleted))
    );
}

#[test]
fn a_group_is_adopted_and_recovered() {
    let mut cluster = Cluster::new(3);
    let groups: Vec<_> = cluster
        .hosts
        .iter()
        .map(|it| it.group_blocking(7, Counter::default()).unwrap())
        .collect();
    groups[2].write_blocking("xx").unwrap();
    let placement = cluster.enable();
    let adopted =
        block_on(placement.adopt("counter", "a", Policy::replicas(3), &groups[0])).unwrap();
    assert_eq!(groups[1].write_blocking("x"), Err(WriteError::Stopped));
    assert!(matches!(
        cluster.hosts[1].group_blocking(7, Counter::default()),
        Err(OpenError::GroupPlaced(7))
    ));
    assert_eq!(
        block_on(placement.local_replicas())[0].read_stale(|it: &Counter| it.0),
        Some(2)
    );
    drop(groups);
    cluster.hosts.truncate(1);
    wait_until(|| block_on(placement.recover("a", ["1", "2"])).is_ok());
    assert_eq!((adopted.id(), block_on(adopted.write("x"))), (7, Ok(3)));
}

/// The call would wait for a member that has just stopped. Its timeout is shorter than this wait.
#[test]
fn a_timeout_does_not_fail_a_complete_recovery() {
    let mut cluster = Cluster::new(2);
    let placement = cluster.enable();
    let group = create(&placement, "a", 2).unwrap();
    assert_eq!(block_on(group.write("x")), Ok(1));
    cluster.hosts.pop();
    wait_until(|| block_on(placement.recover("a", ["1"])).is_ok());
    assert_eq!(block_on(group.write("x")), Ok(2));
    // Without this, the group would again need the second host.
    block_on(placement.set_policy("a", Policy::replicas(1))).unwrap();
    let short_timeout = placement.with_timeout(Duration::from_millis(700));
    wait_until(|| {
        block_on(cluster.open(1).ready()).unwrap();
        block_on(short_timeout.recover("a", ["1"])).is_ok()
    });
}

#[test]
fn a_host_without_the_kind_takes_no_part() {
    let mut cluster = Cluster::new(3);
    cluster.hosts.pop();
    let plain = builder(
        &cluster.directory.path().join("2"),
        &cluster.sockets.0[2],
        &cluster.sockets.1[..1],
    )
    .name("2")
    .open(Counter::default())
    .unwrap();
    create(&cluster.enable(), "a", 2).unwrap();
    assert_eq!(
        block_on(plain.placement().group::<Served<Words>>("a")).err(),
        Some(PlacementError::UnknownKind("counter".to_owned()))
    );
    assert_eq!(cluster.rest().groups[0].replicas, ["0", "1"]);
    assert_eq!(
        block_on(cluster.hosts[0].remove_member("1")),
        Err(WriteError::TooFewHosts)
    );
    block_on(plain.promote_member("2")).unwrap();
    let groups =
        [&cluster.hosts[0], &plain].map(|it| it.group_blocking(7, Counter::default()).unwrap());
    let adopted = block_on(
        cluster
            .enable()
            .adopt("counter", "b", Policy::replicas(1), &groups[0]),
    );
    assert!(matches!(adopted, Err(PlacementError::Member(name, _)) if name == "2"));
}

#[test]
fn a_recovery_accepts_the_name_of_a_lost_learner() {
    let mut cluster = Cluster::new(3);
    block_on(cluster.hosts[0].promote_member("1")).unwrap();
    cluster.hosts.clear();
    let first = builder(
        &cluster.directory.path().join("0"),
        &cluster.sockets.0[0],
        &cluster.sockets.1[..1],
    );
    assert_eq!(
        first.recover(["1", "2"], Counter::default()).unwrap().len(),
        1
    );
}

/// More groups hang than the host has threads at first.
#[test]
fn groups_that_hang_stop_no_other_group() {
    let cluster = Cluster::new(1);
    let placement = cluster.enable();
    let create = |name: &str| -> Placed<Served<Gated>> {
        block_on(placement.create("gated", name, Policy::replicas(1))).unwrap()
    };
    let gate = GATE.write().unwrap();
    for number in 0..8 {
        let group = create(&number.to_string());
        block_on(group.call(Some(Duration::ZERO))).unwrap();
        let short_timeout = group.with_timeout(Duration::from_millis(200));
        // On a busy machine, a call can expire before it is sent.
        wait_until(|| {
            assert!(block_on(short_timeout.call(None)).is_err());
            ARRIVALS.load(SeqCst) > number
        });
    }
    let good = create("good");
    block_on(good.call(Some(Duration::ZERO))).unwrap();
    block_on(good.query(())).unwrap();
    let lacking = || {
        let groups = block_on(placement.report()).unwrap().groups;
        groups.iter().filter(|it| it.missing > 0).count()
    };
    wait_until(|| lacking() == 8);
    drop(gate);
    wait_until(|| lacking() == 0);
}

/// After fast commands, one task of the state machine contains many. Together, these take longer
/// than five election timeouts.
#[test]
fn a_replica_with_many_slow_commands_is_not_missing() {
    let cluster = Cluster::new(1);
    let placement = cluster.enable();
    let group: Placed<Served<Gated>> =
        block_on(placement.create("gated", "slow", Policy::replicas(1))).unwrap();
    // A quarter of an election timeout.
    let slow = Duration::from_millis(125);
    let call_often = |count, time| {
        thread::scope(|threads| {
            (0..count)
                .for_each(|_| drop(threads.spawn(|| block_on(group.call(Some(time))).unwrap())))
        })
    };
    (0..10).for_each(|_| call_often(32, Duration::ZERO));
    thread::scope(|threads| {
        let calls = threads.spawn(|| call_often(32, slow));
        while !calls.is_finished() {
            assert_eq!(block_on(placement.report()).unwrap().groups[0].missing, 0);
            thread::sleep(slow);
        }
    });
}

//! Clusters in which some nodes are raft-rs 0.7, and clusters that go from one kind to the other
//! node by node.
#![cfg(feature = "raft-rs")]

use almadia::{Bytes, LogId, MembershipChange, NodeId};
use almadia_harness::{
    ByKind, Calls, Cluster, Embedding, Kind, Machine, MachineAction, MixedStats, Profile, Request,
    Settings, Simulated, Stats, record,
};
use std::cell::Cell;
use std::sync::Once;

const RAFT_RS: Kind = Kind::RaftRs(Embedding::Careful);

fn id(number: u64) -> NodeId {
    NodeId::new(number).expect("ids start at 1")
}

/// A cluster that has just been started, the first of whose nodes are raft-rs's.
fn mixed(nodes: u64, of_raft_rs: u64) -> Cluster {
    let mut cluster = Cluster::with_settings(nodes, 1, 7, Settings::default());
    (1..=of_raft_rs).for_each(|node| replace(&mut cluster, node, RAFT_RS));
    cluster
}

/// Stops a node in good order, and starts one of this kind on its disk.
fn replace(cluster: &mut Cluster, node: u64, kind: Kind) {
    cluster.perform(&MachineAction::Replace(kind).at(node));
}

/// Proposes something where the cluster is led from, and sees it applied by everybody.
fn write(cluster: &mut Cluster, data: &str) -> LogId {
    cluster.settle();
    let leader = cluster.leader().expect("somebody leads a settled cluster");
    let id = cluster.propose(leader, data).expect("it leads");
    cluster.settle();
    assert!(cluster.is_committed(id));
    id
}

/// Lets this node lead a cluster that is settled.
fn lead(cluster: &mut Cluster, node: u64) {
    cluster.settle();
    let leader = cluster.leader().expect("somebody leads a settled cluster");
    if leader != node {
        cluster.perform(&Request::Transfer(node).of(leader));
        cluster.settle();
    }
    assert_eq!(cluster.leader(), Some(node));
}

#[test]
fn raft_rs_alone_elects_and_replicates() {
    let mut cluster = mixed(3, 3);
    lead(&mut cluster, 1);
    for number in 0..20 {
        write(&mut cluster, &format!("command {number}"));
    }
    assert_eq!(cluster.state_machine(3), cluster.state_machine(1));
    assert!(cluster.state_machine(1).count() > 20);
}

/// Each kind follows the other, and is brought up to date by a snapshot of the other's.
#[test]
fn snapshots_go_both_ways() {
    for [leader, away] in [[1, 3], [3, 1]] {
        let mut cluster = mixed(3, 1);
        lead(&mut cluster, leader);
        cluster.isolate(away);
        for number in 0..10 {
            let data = format!("command {number}");
            cluster.propose(leader, data).expect("it leads");
            cluster.deliver_all();
        }
        cluster.compact(leader).expect("there is something");
        cluster.heal();
        let before = cluster.stats().snapshots;
        cluster.settle();
        assert_eq!(cluster.stats().snapshots, before + 1);
        assert_eq!(cluster.state_machine(away), cluster.state_machine(leader));
    }
}

#[test]
fn leadership_is_handed_over_both_ways() {
    let mut cluster = mixed(3, 1);
    lead(&mut cluster, 1);
    for transferee in [3, 1, 2] {
        let leader = cluster.leader().expect("somebody leads");
        cluster.perform(&Request::Transfer(transferee).of(leader));
        cluster.deliver_all();
        assert_eq!(cluster.leader(), Some(transferee));
    }
}

/// A joint change that a leader of one kind proposes is applied by both kinds, and left again.
#[test]
fn members_change_under_leaders_of_both_kinds() {
    use almadia::MemberChange::{AddLearner, AddVoter, Remove};
    for leader in [1, 3] {
        let mut cluster = mixed(3, 1);
        lead(&mut cluster, leader);
        let changes = [
            MembershipChange::of([AddLearner(id(4))]),
            MembershipChange::of([AddVoter(id(4)), Remove(id(2))]),
        ];
        for change in changes {
            cluster.propose_conf_change(leader, change).expect("it may");
            cluster.settle();
        }
        let members = [1, 3, 4].map(id);
        for node in [1, 3, 4] {
            let conf_state = cluster.state_machine(node).conf_state();
            assert_eq!(conf_state.voters, members);
            assert!(conf_state.voters_outgoing.is_empty());
        }
    }
}

/// How many reads at these nodes were answered.
fn answered(cluster: &mut Cluster, nodes: &[u64]) -> usize {
    for &node in nodes {
        let context = Bytes::from(format!("read at {node}"));
        let by_lease = false;
        cluster.perform(&Request::Read { context, by_lease }.of(node));
    }
    cluster.deliver_all();
    let outcomes = cluster.take_outcomes().into_iter();
    let reads = outcomes.flat_map(|outcomes| outcomes.reads);
    reads.filter(|read| read.outcome.is_ok()).count()
}

#[test]
fn reads_are_passed_on_both_ways() {
    for leader in [1, 3] {
        let mut cluster = mixed(3, 1);
        lead(&mut cluster, leader);
        write(&mut cluster, "x");
        assert_eq!(answered(&mut cluster, &[1, 2, 3]), 3);
    }
}

/// Two nodes that have been started equally often count their reads alike. A leader of raft-rs that
/// is asked the same by both answers the first one only.
#[test]
fn reads_of_two_nodes_at_once_are_both_answered() {
    let mut cluster = mixed(3, 1);
    lead(&mut cluster, 1);
    write(&mut cluster, "x");
    assert_eq!(answered(&mut cluster, &[2, 3]), 2);
}

/// What clients were promised: the last number that each register was told.
#[derive(Default)]
struct Model {
    registers: [u64; 4],
    writes: u64,
}

impl Model {
    /// A client writes where the cluster is led from, and waits for the end.
    fn write(&mut self, cluster: &mut Cluster) {
        cluster.settle();
        let leader = cluster.leader().expect("somebody leads a settled cluster");
        self.writes += 1;
        let (number, padding) = (self.writes, 0);
        cluster.perform(&Request::Propose { number, padding }.of(leader));
        cluster.settle();
        let register = usize::try_from(number % 4).expect("few");
        assert_eq!(
            cluster.state_machine(leader).machine().register(register),
            Some(number),
            "the write was not taken"
        );
        self.registers[register] = number;
    }

    /// Every node has done all of it, and the same.
    fn check(&self, cluster: &mut Cluster, nodes: u64) {
        cluster.settle();
        let first = cluster.state_machine(1).clone();
        for node in 1..=nodes {
            let machine = cluster.state_machine(node);
            let registers = [0, 1, 2, 3].map(|register| machine.machine().register(register));
            assert_eq!(registers, self.registers.map(Some), "node {node}");
            assert!(machine.count() > self.writes, "node {node}");
            assert_eq!(*machine, first, "node {node}");
        }
    }

    /// Goes through all nodes, in turn of this kind, while one other node is down and writes come.
    fn roll(&mut self, cluster: &mut Cluster, nodes: u64, kind: Kind) {
        for node in 1..=nodes {
            self.write(cluster);
            let other = node % nodes + 1;
            cluster.crash(other);
            self.write(cluster);
            cluster.restart(other);
            cluster.compact(other);
            self.write(cluster);
            replace(cluster, node, kind);
            self.write(cluster);
            self.check(cluster, nodes);
        }
    }
}

/// `rolling_upgrade` follows the page; here, another node is away and comes back each time.
#[test]
fn a_running_cluster_is_upgraded_and_downgraded_node_by_node() {
    for nodes in [3, 5] {
        let mut cluster = Cluster::with_settings(nodes, 0, nodes, Settings::default());
        (1..=nodes).for_each(|node| replace(&mut cluster, node, RAFT_RS));
        let mut model = Model::default();
        for kind in [Kind::Almadia, RAFT_RS, Kind::Almadia] {
            model.roll(&mut cluster, nodes, kind);
        }
        assert_eq!(cluster.node(1).membership().voters().len() as u64, nodes);
        assert_eq!(model.writes, 12 * nodes);
    }
}

/// What must have happened over all seeds of a profile, besides elections won by both kinds.
fn expected(profile: &Profile, counts: &MixedStats) -> Vec<(&'static str, u64)> {
    let MixedStats {
        elections,
        changes,
        snapshots,
        proposals,
        reads,
        transfers,
        installed: _,
    } = *counts;
    let mut expected = vec![("elections by raft-rs", elections.raft_rs)];
    if profile.mix.raft_rs == 1000 && profile.mix.replace == 0 {
        return expected;
    }
    expected.extend([
        ("elections by almadia", elections.almadia),
        ("snapshots to almadia", snapshots.to_almadia),
        ("snapshots to raft-rs", snapshots.to_raft_rs),
        ("proposals to almadia", proposals.to_almadia),
        ("proposals to raft-rs", proposals.to_raft_rs),
        ("reads answered to almadia", reads.to_almadia),
        ("reads answered to raft-rs", reads.to_raft_rs),
    ]);
    // Few transfers come to their end where everybody crashes all the time.
    if profile.crash < 60 {
        expected.extend([
            ("leadership to almadia", transfers.to_almadia),
            ("leadership to raft-rs", transfers.to_raft_rs),
        ]);
    }
    if profile.change > 0 {
        expected.extend([
            ("changes by almadia", changes.almadia),
            ("changes by raft-rs", changes.raft_rs),
        ]);
    }
    expected
}

/// How many seeds each profile runs.
const SEEDS: u64 = 60;

/// Under faults a profile keeps all promises, and exercises what it is for, in both directions.
fn keeps_the_promises(profile: &Profile) {
    let mut total = Stats::default();
    for seed in 0..SEEDS {
        let (_, result) = record::<Simulated>(seed, profile);
        let stats = result.unwrap_or_else(|violation| panic!("{}: {violation}", profile.name));
        if profile.mix.replace > 0 {
            let machines = profile.voters + profile.learners + profile.others;
            let ByKind { almadia, raft_rs } = stats.mixed.installed;
            assert!(
                almadia >= machines && raft_rs >= machines,
                "{}: seed {seed} went {almadia} times up and {raft_rs} times down",
                profile.name
            );
        }
        total += stats;
    }
    for (what, count) in expected(profile, &total.mixed) {
        assert!(count > 0, "{}: no {what} in {SEEDS} seeds", profile.name);
    }
}

#[test]
fn mixed_clusters_keep_the_promises_of_raft() {
    let all = Profile::mixed().into_iter();
    let mixed = all.filter(|profile| profile.mix.replace == 0);
    mixed.for_each(|profile| keeps_the_promises(&profile));
}

/// Each run goes to almadia in full, and back.
#[test]
fn upgrades_and_downgrades_keep_the_promises_of_raft() {
    let all = Profile::mixed().into_iter();
    let upgrades = all.filter(|profile| profile.mix.replace > 0);
    upgrades.for_each(|profile| keeps_the_promises(&profile));
}

/// The same with everything at once.
#[test]
fn anything_in_mixed_clusters_keeps_the_promises_of_raft() {
    for seed in 0..SEEDS {
        let (_, result) = record::<Simulated>(seed, &Profile::mixed_anything(seed));
        result.unwrap_or_else(|violation| panic!("{violation}"));
    }
}

/// The same seed makes the same run, though raft-rs draws from a generator of its own.
#[test]
fn a_run_with_raft_rs_can_be_repeated() {
    let all = Profile::mixed().into_iter().chain(Profile::calibration());
    for profile in all {
        for seed in 0..3 {
            let (scenario, result) = record::<Simulated>(seed, &profile);
            assert_eq!(scenario.play(), result, "{}", profile.name);
        }
    }
}

const STALE: &str = "was committed before it asked";

/// Calls this without a word of the panics in it. Tests in other threads still report theirs.
fn quietly<T>(run: impl FnOnce() -> T) -> T {
    thread_local!(static IS_QUIET: Cell<bool> = const { Cell::new(false) });
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let report = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            if !IS_QUIET.get() {
                report(panic);
            }
        }));
    });
    IS_QUIET.set(true);
    let result = run();
    IS_QUIET.set(false);
    result
}

fn calibration(name: &str) -> Profile {
    let mut all = Profile::calibration().into_iter();
    let profile = all.find(|profile| profile.name == name);
    profile.expect("there is such a profile")
}

/// Whether the run of this seed ends with this.
fn ends_with(profile: &Profile, seed: u64, what: &str) -> bool {
    let (_, result) = record::<Simulated>(seed, profile);
    result.is_err_and(|violation| violation.to_string().contains(what))
}

/// What is known to be broken in raft-rs is found: in which profile, from which seed on, and what
/// is told. What is rare has the seed with which it was found; if something moves that seed,
/// `almadia-harness sim --seeds 2000 --profile NAME --tally` tells another.
#[test]
fn the_checkers_find_what_is_known_of_raft_rs() {
    /// A seed from which on so many are tried.
    const TRIED: u64 = 60;
    let known = [
        ("calibration-one", 0, "before it was durable"),
        ("calibration-one", 80, "Election Safety"),
        ("calibration-one", 983, "assertion `left == right`"),
        ("calibration-one-asynchronous", 0, "Election Safety"),
        (
            "calibration-storage",
            0,
            "called `Result::unwrap()` on an `Err`",
        ),
        ("calibration-plain", 0, "Store(Compacted)"),
        ("calibration-reads", 0, STALE),
        ("calibration-leases", 0, STALE),
        (
            "calibration-changes",
            13,
            "called `Option::unwrap()` on a `None`",
        ),
        ("calibration-changes", 0, "leads without a vote"),
        ("calibration-changes", 8, "removed all voters"),
        (
            "calibration-changes",
            78,
            "the joint configuration is not left",
        ),
        (
            "calibration-changes",
            608,
            "applied the membership change at",
        ),
        ("calibration-changes", 694, "config is already joint"),
        ("calibration-changes", 986, "can't leave a non-joint config"),
        ("calibration-one-step", 236, "assertion `left == right`"),
        ("calibration-snapshots", 278, "to_commit"),
        ("calibration-snapshots", 35, "has applied"),
        (
            "calibration-priorities",
            0,
            "term should be set when sending",
        ),
        ("calibration-groups", 24, STALE),
        ("calibration-groups", 94, "Store(Compacted)"),
    ];
    let missed: Vec<_> = quietly(|| {
        let missed = known.iter().filter(|(name, from, what)| {
            let profile = calibration(name);
            !(*from..from + TRIED).any(|seed| ends_with(&profile, seed, what))
        });
        missed.collect()
    });
    assert!(missed.is_empty(), "not found: {missed:?}");
}

/// A leader of raft-rs keeps its lease while it hands over. Where nothing else can break a lease,
/// reads are stale with transfers only.
#[test]
fn a_transfer_alone_makes_reads_stale() {
    let with = calibration("calibration-transfers");
    let without = Profile {
        calls: Calls {
            transfer: 0,
            ..with.calls
        },
        ..with
    };
    let stale = |profile: &Profile| {
        let seeds = (0..60).filter(|&seed| ends_with(profile, seed, STALE));
        seeds.count()
    };
    let [with, without] = quietly(|| [stale(&with), stale(&without)]);
    assert_eq!(without, 0);
    assert!(with > 0);
}

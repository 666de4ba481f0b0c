//! Programs that misuse their node on purpose. The node must refuse, or produce the right result.
//!
//! Owns the runs, and the least number of mistakes in them. All checks of the simulator are
//! enabled. `omitted_duties.rs` has the mistakes that end a run.
//!
//! The node cannot notice three variants, so the runs omit them:
//!
//! * other members at a start, if the changes that show the difference are compacted
//! * a snapshot with other members, after a restart of its node
//! * a loss of entries, before a leader has shown it or after another restart

use std::collections::BTreeSet;

use almadia::{Body, Bytes, LogId, MemberChange, MembershipChange, NodeId, RoleKind};
use almadia_harness::{
    Action, Cluster, DiskMode, MachineAction, Membership, Mistake, Profile, Request, Settings,
    Stats, run,
};

const SEEDS: u64 = 20;

fn changing() -> Profile {
    Profile::faulty("a mistake", 3).changing(Membership::Joint)
}

/// Makes random runs with these mistakes, and returns how many were made and refused.
#[track_caller]
fn made_and_refused(mistakes: &'static [Mistake], profile: Profile) -> (u64, u64) {
    let profile = Profile {
        mistakes,
        ..profile
    };
    let mut total = Stats::default();
    for seed in 0..SEEDS {
        total += run(seed, &profile).unwrap_or_else(|it| panic!("{mistakes:?}: {it}"));
    }
    println!("{mistakes:?}: {total}");
    assert!(total.commits > 10 * SEEDS, "{total}");
    (total.mistakes, total.mistakes_refused)
}

#[track_caller]
fn assert_always_refused(mistakes: &'static [Mistake], profile: Profile) {
    let (made, refused) = made_and_refused(mistakes, profile);
    assert!(made >= SEEDS && refused == made, "{refused} of {made}");
}

#[test]
fn a_shared_pool_passes_on_no_entries_of_a_failed_write() {
    let profile = Profile::faulty("a mistake", 5).synchronous();
    let (made, refused) = made_and_refused(&[Mistake::SharePoolAfterFailure], profile);
    assert!(made >= SEEDS && refused == 0, "{refused} of {made}");
}

/// The other nodes crash first, or receive a newer snapshot.
#[test]
fn ready_stops_a_node_whose_state_is_behind_its_log() {
    let (made, refused) = made_and_refused(&[Mistake::StartBehindLog], changing().compacting());
    assert!(
        refused >= SEEDS && refused > made / 2,
        "{refused} of {made}"
    );
}

/// An empty log needs no position, and `drive` can restore a snapshot without later entries.
#[test]
fn a_used_log_does_not_start_without_applied() {
    let (made, refused) = made_and_refused(&[Mistake::StartWithoutApplied], changing());
    assert!(
        refused >= SEEDS && refused > made / 2,
        "{refused} of {made}"
    );
}

#[test]
fn the_members_of_another_position_are_refused_at_a_start() {
    let profile = Profile {
        compact: 0,
        ..changing()
    };
    assert_always_refused(&[Mistake::StartWithOlderMembers], profile);
    assert_always_refused(&[Mistake::StartWithNewerMembers], profile);
}

/// No peer needs the other snapshots before they are replaced.
#[test]
fn a_snapshot_with_the_current_members_is_never_sent() {
    let (made, refused) = made_and_refused(&[Mistake::SnapshotWithCurrentMembers], changing());
    assert!(made >= SEEDS && refused > 0, "{refused} of {made}");
}

#[test]
fn a_change_is_not_applied_when_it_is_proposed() {
    assert_always_refused(&[Mistake::ApplyChangeWhenProposed], changing());
}

#[test]
fn an_empty_command_is_refused() {
    assert_always_refused(&[Mistake::ProposeEmptyCommand], changing());
}

#[test]
fn drive_is_refused_during_a_write() {
    assert_always_refused(&[Mistake::DriveDuringWrite], changing().asynchronous());
}

#[test]
fn a_discarded_state_serves_no_read_and_no_peer() {
    assert_always_refused(&[Mistake::UseDiscardedState], changing());
}

/// Returns three nodes that have applied a command. Node 1 leads.
fn led(seed: u64, settings: Settings) -> Cluster {
    let mut cluster = Cluster::with_settings(3, 0, seed, settings);
    assert!(cluster.campaign(1));
    cluster.deliver_all();
    cluster.propose(1, "first").expect("node 1 leads");
    cluster.settle();
    cluster
}

/// Commits some commands without node 3, and returns the last one. Node 3 stays isolated.
fn commit_without_3(cluster: &mut Cluster, count: u64) -> LogId {
    cluster.isolate(3);
    let ids = (0..count).map(|_| cluster.propose(1, "later").expect("node 1 leads"));
    let id = ids.last().expect("there is a command");
    cluster.deliver_all();
    assert!(cluster.is_committed(id));
    id
}

fn pass(cluster: &mut Cluster, ticks: u64) {
    for _ in 0..ticks {
        cluster.tick_all();
        cluster.deliver_all();
    }
}

#[test]
fn a_node_without_a_state_and_with_the_only_electable_log_hands_over() {
    for seed in 0..SEEDS {
        let mut cluster = led(seed, Settings::default());
        let id = commit_without_3(&mut cluster, 1 + seed % 4);
        // Node 3 needs a snapshot from no node, or from this one.
        if seed % 2 == 1 {
            assert!(cluster.compact(2).is_some());
        }
        cluster.crash(1);
        cluster.perform(&MachineAction::Make(Mistake::UseDiscardedState).at(2));
        assert_eq!(cluster.stats().mistakes_refused, 1);
        cluster.heal();
        if seed % 2 == 1 {
            // It cannot send one, so its program starts it again from its own log.
            pass(&mut cluster, 100);
            assert_eq!(cluster.leader(), Some(2), "seed {seed}");
            cluster.crash(2);
            cluster.restart(2);
        }
        cluster.settle();
        assert!(cluster.state_machine(2).applied_index() > id.index);
        assert_eq!(cluster.state_machine(2), cluster.state_machine(3));
    }
}

/// Node 2 has the whole log too, but reaches only node 3.
#[test]
fn a_leader_without_a_state_brings_a_quorum_up_to_date_before_it_hands_over() {
    for seed in 0..SEEDS {
        let mut cluster = Cluster::new(5, seed);
        assert!(cluster.campaign(1));
        cluster.settle();
        for node in [4, 5] {
            cluster.isolate(node);
        }
        let id = cluster.propose(1, "later").expect("node 1 leads");
        cluster.deliver_all();
        cluster.crash(1);
        cluster.perform(&Request::RequestSnapshot.of(3));
        cluster.heal();
        for node in [4, 5] {
            cluster.cut(2, node);
            cluster.cut(node, 2);
        }
        pass(&mut cluster, 200);
        assert!(
            cluster.state_machine(3).applied_index() > id.index,
            "{seed}"
        );
        assert_eq!(cluster.state_machine(3), cluster.state_machine(4));
    }
}

/// The clients of all runs serve a read at once. Here, the state machine is certainly behind.
#[test]
fn a_read_is_returned_only_when_it_can_be_served_at_once() {
    for seed in 0..SEEDS {
        let mut cluster = led(seed, Settings::default());
        let reader = 1 + seed % 3;
        cluster.set_disk_mode(reader, DiskMode::Asynchronous);
        cluster.stall_disk(reader);
        let write = Request::Propose {
            number: seed + 1,
            padding: 0,
        };
        cluster.perform(&write.of(1));
        cluster.deliver_all();
        let written = cluster.node(1).last_log();
        assert!(cluster.is_committed(written));

        let context = Bytes::from((seed + 1).to_be_bytes().to_vec());
        let by_lease = false;
        cluster.perform(&Request::Read { context, by_lease }.of(reader));
        cluster.deliver_all();
        assert_eq!(cluster.node(reader).pending_reads(), 0, "it is confirmed");
        assert!(cluster.state_machine(reader).applied_index() < written.index);
        assert_eq!(cluster.take_outcomes(), []);

        cluster.complete_writes(reader);
        assert_eq!(
            cluster.take_outcomes()[0].reads[0].outcome,
            Ok(written.index)
        );
    }
}

#[test]
fn a_node_that_knows_of_its_lost_entries_elects_no_leader_without_them() {
    for seed in 0..2 * SEEDS {
        let settings = Settings {
            pre_vote: seed % 4 < 2,
            ..Settings::default()
        };
        let mut cluster = led(seed, settings);
        let before = cluster.node(1).last_log().index.0;
        let count = 1 + seed % 5;
        let id = commit_without_3(&mut cluster, count);
        cluster.crash(2);
        let loss = match seed % 2 {
            0 => MachineAction::LoseEntriesAfter(seed / 2 % (before + 1)),
            _ => MachineAction::LoseEverything,
        };
        cluster.perform(&loss.at(2));
        cluster.restart(2);
        assert!(cluster.node(2).last_log() < id);

        cluster.tick(1);
        assert!(
            cluster.deliver_one(|it| it.to.get() == 2 && matches!(it.body, Body::Heartbeat(_)))
        );
        let stats = cluster.stats();
        assert_eq!((stats.mistakes, stats.mistakes_refused), (1, 1));
        cluster.crash(1);
        cluster.heal();
        pass(&mut cluster, 60);
        assert_ne!(cluster.node(3).role(), RoleKind::Follower, "it campaigns");
        assert_eq!(cluster.leader(), None, "seed {seed}");

        cluster.restart(1);
        cluster.settle();
        assert!(cluster.state_machine(2).applied_index() > id.index);
        assert_eq!(cluster.state_machine(2), cluster.state_machine(1));
    }
}

#[test]
fn nodes_with_their_ids_as_seeds_get_different_timeouts() {
    for voters in 3..=7 {
        let mut cluster = Cluster::new(voters, 0);
        for node in 1..=voters {
            cluster.perform(&MachineAction::Make(Mistake::UseIdAsSeed).at(node));
            assert_eq!(cluster.node(node).config().seed(), node);
        }
        let timeouts = (1..=voters).map(|it| cluster.node(it).timers().election_timeout_ticks);
        assert!(timeouts.collect::<BTreeSet<_>>().len() > 1, "{voters}");
        cluster.settle();
    }
    let (made, refused) = made_and_refused(&[Mistake::UseIdAsSeed], changing());
    assert!(made >= SEEDS && refused == 0, "{refused} of {made}");
}

/// The random runs rarely need the wrong snapshot.
#[test]
fn a_leader_halts_before_it_sends_a_snapshot_with_its_current_members() {
    for seed in 0..SEEDS {
        let mut cluster = led(seed, Settings::default());
        commit_without_3(&mut cluster, 1 + seed % 4);
        cluster.compact(1).expect("it has applied entries");
        cluster.propose(1, "not compacted").expect("node 1 leads");
        cluster.perform(&MachineAction::Make(Mistake::SnapshotWithCurrentMembers).at(1));
        let learner = MemberChange::AddLearner(NodeId::new(3).expect("not zero"));
        let change = MembershipChange::of([learner]);
        cluster.propose_conf_change(1, change).expect("it leads");
        cluster.deliver_all();
        cluster.heal();
        pass(&mut cluster, 5);
        let stats = cluster.stats();
        assert_eq!((stats.mistakes, stats.mistakes_refused), (1, 1));
        assert!(!cluster.is_up(1));

        cluster.perform(&Action::Recover);
        assert_eq!(cluster.state_machine(3), cluster.state_machine(1));
    }
}

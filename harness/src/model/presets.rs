//! The default presets: clusters of a few nodes, each for one dangerous situation.
//!
//! Owns the bounds of the presets. The bounds are as wide as possible for an exploration of a few
//! minutes on two processors.

use almadia::{
    ConfState, ConfigBuilder, MemberChange, MembershipChange, MessageKind, NodeId, Transition,
};

use super::preset::{Bounds, DiskKind, Opening, Preset};

fn node(id: u64) -> NodeId {
    NodeId::new(id).unwrap_or_else(|| unreachable!("the ids here are not zero"))
}

/// Configures the protocol of the Raft paper, without pre-vote and check-quorum.
fn bare(builder: ConfigBuilder) -> ConfigBuilder {
    builder.pre_vote(false).check_quorum(false)
}

/// Configures the same protocol as `bare`, but leaders send a new commit index only with entries
/// and heartbeats.
fn quiet(builder: ConfigBuilder) -> ConfigBuilder {
    bare(builder).skip_commit_broadcast(true)
}

/// Returns all presets.
#[must_use]
pub fn presets() -> Vec<Preset> {
    vec![
        elections(),
        pre_votes(),
        replication(),
        slow_followers(),
        heartbeats(),
        unpersisted(),
        figure_8(),
        overwrites(),
        lost_overwrites(),
        membership(),
        membership_later(),
        reads(),
        two_reads(),
        reads_restarts(),
        leases(),
        leases_restarts(),
        witness(),
        witness_changes(),
        two_changes(),
        two_changes_unpersisted(),
        single_voter(),
    ]
}

fn elections() -> Preset {
    Preset {
        configure: bare,
        bounds: Bounds {
            max_term: 3,
            campaigns: 3,
            crashes: 1,
            ..Bounds::default()
        },
        loses: vec![MessageKind::AppendEntriesResponse],
        alike: vec![node(1), node(2), node(3)],
        ..Preset::new(
            "elections",
            "Three nodes with slow disks campaign. One node crashes and loses any part of its writes.",
            &[DiskKind::Delayed; 3],
        )
    }
}

fn single_voter() -> Preset {
    Preset {
        bounds: Bounds {
            max_term: 4,
            campaigns: 4,
            proposals: 2,
            crashes: 2,
            ..Bounds::default()
        },
        ..Preset::new(
            "single-voter",
            "The only voter has a slow disk, campaigns again and again, and crashes.",
            &[DiskKind::LateWord],
        )
    }
}

fn pre_votes() -> Preset {
    Preset {
        configure: |builder| builder.check_quorum(false),
        bounds: Bounds {
            max_term: 2,
            campaigns: 2,
            crashes: 1,
            duplicates: 1,
            ..Bounds::default()
        },
        loses: vec![MessageKind::AppendEntriesResponse],
        alike: vec![node(1), node(2), node(3)],
        ..Preset::new(
            "pre-votes",
            "Three nodes campaign with pre-vote, and one node crashes.",
            &[DiskKind::Immediate; 3],
        )
    }
}

fn replication() -> Preset {
    let [slow, fast] = [DiskKind::Delayed, DiskKind::Immediate];
    Preset {
        configure: quiet,
        opening: vec![
            Opening::Campaign(node(1)),
            Opening::Settle(vec![node(1), node(2), node(3)]),
        ],
        bounds: Bounds {
            max_term: 2,
            campaigns: 1,
            crashes: 1,
            proposals: 2,
            ..Bounds::default()
        },
        alike: vec![node(2), node(3)],
        ..Preset::new(
            "replication",
            "A leader with a slow disk replicates two entries. One node crashes, and one node campaigns.",
            &[slow, fast, fast],
        )
    }
}

fn slow_followers() -> Preset {
    let [slow, fast] = [DiskKind::Delayed, DiskKind::Immediate];
    Preset {
        bounds: Bounds {
            max_term: 2,
            campaigns: 1,
            crashes: 1,
            proposals: 1,
            ..Bounds::default()
        },
        ..Preset {
            name: "slow-followers",
            about: "Like `replication`, but with one entry, and the followers have the slow disks.",
            machines: Preset::new("", "", &[fast, slow, slow]).machines,
            ..replication()
        }
    }
}

fn heartbeats() -> Preset {
    Preset {
        configure: bare,
        opening: [leads_alone(1), leads_alone(2)].concat(),
        bounds: Bounds {
            max_term: 3,
            campaigns: 1,
            pings: 2,
            duplicates: 1,
            ..Bounds::default()
        },
        ..Preset::new(
            "heartbeats",
            "Two leaders have each left one entry. Heartbeats of a third leader arrive before its entries.",
            &[DiskKind::Immediate; 3],
        )
    }
}

fn unpersisted() -> Preset {
    let [slow, fast] = [DiskKind::Delayed, DiskKind::Immediate];
    Preset {
        configure: |builder| quiet(builder).max_apply_unpersisted_entries(2),
        opening: vec![
            Opening::Campaign(node(1)),
            Opening::Settle(vec![node(1), node(2), node(3)]),
        ],
        bounds: Bounds {
            max_term: 2,
            campaigns: 1,
            crashes: 1,
            proposals: 1,
            pings: 1,
            ..Bounds::default()
        },
        campaigning: vec![node(2)],
        crashing: vec![node(1)],
        ..Preset::new(
            "unpersisted",
            "A node applies entries before its slow disk has stored them, and crashes.",
            &[slow, fast, fast],
        )
    }
}

/// Elects the given node as leader. No other node receives the first entry of the leader.
fn leads_alone(leader: u64) -> [Opening; 3] {
    [
        Opening::Elect(node(leader)),
        Opening::Settle(vec![node(leader)]),
        Opening::LoseMessages,
    ]
}

fn figure_8() -> Preset {
    Preset {
        configure: |builder| bare(builder).max_message_bytes(1),
        opening: [leads_alone(1), leads_alone(2)].concat(),
        bounds: Bounds {
            max_term: 4,
            campaigns: 2,
            ..Bounds::default()
        },
        ..Preset::new(
            "figure-8",
            "Two leaders have each left one entry that no other node has. Two more elections follow.",
            &[DiskKind::Immediate; 3],
        )
    }
}

fn overwrites() -> Preset {
    Preset {
        configure: |builder| bare(builder).max_tail_bytes(0),
        // A voter with the first leader's entry would prevent the election of the second leader.
        conf_state: ConfState {
            learners: vec![node(4)],
            ..ConfState::of_voters([1, 2, 3].map(node))
        },
        opening: vec![
            Opening::Elect(node(1)),
            Opening::Settle(vec![node(1)]),
            Opening::Deliver {
                from: node(1),
                to: node(4),
            },
            Opening::LoseMessages,
        ],
        bounds: Bounds {
            max_term: 3,
            campaigns: 2,
            crashes: 1,
            ..Bounds::default()
        },
        campaigning: vec![node(1), node(2)],
        crashing: vec![node(4)],
        ..Preset::new(
            "overwrites",
            "Entries are replaced twice on a node that learns late that its writes are durable.",
            &[
                DiskKind::Immediate,
                DiskKind::Immediate,
                DiskKind::Immediate,
                DiskKind::LateWord,
            ],
        )
    }
}

fn lost_overwrites() -> Preset {
    let [fast, slow] = [DiskKind::Immediate, DiskKind::Delayed];
    let all = [1, 2, 3, 4, 5].map(node);
    Preset {
        configure: |builder| bare(builder).max_message_bytes(1),
        // Node 1 was leader and has two more entries than the others. Node 2 has the first of these
        // two entries. Then node 3 became leader and replaced both entries, but this change is not
        // on node 1's disk yet.
        opening: vec![
            Opening::Campaign(node(1)),
            Opening::Settle(all.to_vec()),
            Opening::Propose(node(1), 0),
            Opening::Settle(vec![node(1), node(2)]),
            Opening::LoseMessages,
            Opening::Propose(node(1), 1),
            Opening::Settle(vec![node(1)]),
            Opening::LoseMessages,
            Opening::Elect(node(3)),
            Opening::Settle(vec![node(3)]),
            Opening::Deliver {
                from: node(3),
                to: node(1),
            },
            Opening::LoseMessages,
        ],
        bounds: Bounds {
            max_term: 3,
            campaigns: 1,
            crashes: 1,
            ..Bounds::default()
        },
        campaigning: vec![node(2)],
        crashing: vec![node(1)],
        alike: vec![node(4), node(5)],
        ..Preset::new(
            "lost-overwrites",
            "A node reports to a leader that it has replaced entries, but loses this change in a crash.",
            &[slow, fast, fast, fast, fast],
        )
    }
}

fn membership() -> Preset {
    let replaces_two = MembershipChange {
        transition: Transition::Implicit,
        ..MembershipChange::of([
            MemberChange::Remove(node(2)),
            MemberChange::Remove(node(3)),
            MemberChange::AddVoter(node(4)),
        ])
    };
    Preset {
        configure: quiet,
        conf_state: ConfState::of_voters([1, 2, 3].map(node)),
        opening: vec![
            Opening::Campaign(node(1)),
            Opening::Settle(vec![node(1), node(2), node(3)]),
        ],
        changes: vec![replaces_two],
        bounds: Bounds {
            max_term: 2,
            campaigns: 2,
            changes: 1,
            crashes: 1,
            ..Bounds::default()
        },
        crashing: vec![node(1)],
        alike: vec![node(2), node(3)],
        ..Preset::new(
            "membership",
            "A leader replaces two of three nodes with a new node, and crashes. Other nodes campaign.",
            &[DiskKind::Immediate; 4],
        )
    }
}

fn membership_later() -> Preset {
    let replaces_all = MembershipChange {
        transition: Transition::Implicit,
        ..MembershipChange::of([
            MemberChange::Remove(node(1)),
            MemberChange::Remove(node(2)),
            MemberChange::AddVoter(node(3)),
        ])
    };
    Preset {
        configure: bare,
        conf_state: ConfState::of_voters([1, 2].map(node)),
        opening: vec![
            Opening::Campaign(node(1)),
            Opening::Settle(vec![node(1), node(2)]),
        ],
        changes: vec![replaces_all],
        bounds: Bounds {
            max_term: 2,
            campaigns: 2,
            changes: 1,
            crashes: 1,
            ..Bounds::default()
        },
        applies_later: [1, 2, 3].map(node).to_vec(),
        ..Preset::new(
            "membership-later",
            "A new node replaces all nodes. The nodes apply committed entries late, and any node campaigns.",
            &[DiskKind::Immediate; 3],
        )
    }
}

fn two_changes() -> Preset {
    let changes = [
        MemberChange::AddVoter(node(3)),
        MemberChange::Remove(node(1)),
    ];
    Preset {
        configure: quiet,
        conf_state: ConfState::of_voters([1, 2].map(node)),
        opening: vec![
            Opening::Campaign(node(1)),
            Opening::Settle(vec![node(1), node(2)]),
        ],
        changes: changes.map(|it| MembershipChange::of([it])).into(),
        bounds: Bounds {
            max_term: 2,
            campaigns: 2,
            changes: 2,
            crashes: 1,
            ..Bounds::default()
        },
        ..Preset::new(
            "two-changes",
            "One of two voters is replaced in two steps. Any node crashes, and any node campaigns.",
            &[DiskKind::Immediate; 3],
        )
    }
}

fn two_changes_unpersisted() -> Preset {
    let mut preset = two_changes();
    preset.name = "two-changes-unpersisted";
    preset.about =
        "The same changes. The first leader has a slow disk, applies entries early, and crashes.";
    preset.configure = |builder| quiet(builder).max_apply_unpersisted_entries(10);
    preset.machines[0].1 = DiskKind::Delayed;
    preset.crashing = vec![node(1)];
    preset.bounds.campaigns = 1;
    preset
}

fn reads() -> Preset {
    Preset {
        configure: quiet,
        opening: vec![
            Opening::Campaign(node(1)),
            Opening::Settle(vec![node(1), node(2), node(3)]),
        ],
        bounds: Bounds {
            max_term: 2,
            campaigns: 1,
            proposals: 1,
            reads: 1,
            ..Bounds::default()
        },
        alike: vec![node(2), node(3)],
        ..Preset::new(
            "reads",
            "A leader does not know that it was deposed. The next leader commits, and both receive reads.",
            &[DiskKind::Immediate; 3],
        )
    }
}

fn two_reads() -> Preset {
    Preset {
        bounds: Bounds {
            proposals: 0,
            reads: 2,
            ..reads().bounds
        },
        campaigning: vec![node(2)],
        reading: vec![node(1), node(2)],
        alike: Vec::new(),
        ..Preset {
            name: "two-reads",
            about: "The old leader and the new leader receive two reads.",
            ..reads()
        }
    }
}

fn reads_restarts() -> Preset {
    Preset {
        bounds: Bounds {
            max_term: 1,
            crashes: 1,
            proposals: 1,
            reads: 2,
            ..Bounds::default()
        },
        reading: vec![node(2)],
        crashing: vec![node(2)],
        alike: Vec::new(),
        ..Preset {
            name: "reads-restarts",
            about: "A follower receives reads before and after a crash.",
            ..reads()
        }
    }
}

fn leases() -> Preset {
    Preset {
        configure: |builder| {
            builder
                .lease_reads(true)
                .skip_commit_broadcast(true)
                .heartbeat_interval_ticks(2)
                .election_timeout_ticks(4)
                .max_election_timeout_ticks(5)
                .lease_margin_ticks(2)
        },
        // Before its start, a node may have granted a lease, so it must wait first.
        opening: vec![
            Opening::Tick(node(2), 4),
            Opening::Tick(node(3), 4),
            Opening::LoseMessages,
            Opening::Tick(node(1), 4),
            Opening::Settle(vec![node(1), node(2), node(3)]),
        ],
        bounds: Bounds {
            max_term: 2,
            ticks: 5,
            transfers: 1,
            in_flight: 2,
            ..Bounds::default()
        },
        // All nodes have the same election timeout, because the range of timeouts contains only one
        // number.
        alike: vec![node(2), node(3)],
        ..Preset::new(
            "leases",
            "A leader answers reads with its lease while time passes. It can transfer the leadership.",
            &[DiskKind::Immediate; 3],
        )
    }
}

fn leases_restarts() -> Preset {
    Preset {
        bounds: Bounds {
            max_term: 2,
            ticks: 6,
            crashes: 1,
            in_flight: 2,
            ..Bounds::default()
        },
        ..Preset {
            name: "leases-restarts",
            about: "A leader answers reads with its lease while time passes. A node that granted the lease crashes.",
            ..leases()
        }
    }
}

/// Makes the third node a witness.
fn with_witness(builder: ConfigBuilder) -> ConfigBuilder {
    let config = builder.clone().build();
    let is_third = config.is_ok_and(|config| config.id() == node(3));
    quiet(builder).witness(is_third)
}

fn witness() -> Preset {
    let [slow, fast] = [DiskKind::Delayed, DiskKind::Immediate];
    Preset {
        configure: with_witness,
        opening: vec![
            Opening::Campaign(node(1)),
            Opening::Settle(vec![node(1), node(2), node(3)]),
        ],
        bounds: Bounds {
            max_term: 3,
            campaigns: 2,
            crashes: 1,
            proposals: 1,
            ..Bounds::default()
        },
        ..Preset::new(
            "witness",
            "Two data nodes and a witness. The leader replicates an entry, a node crashes, and any node campaigns.",
            &[slow, fast, fast],
        )
    }
}

fn witness_changes() -> Preset {
    Preset {
        conf_state: ConfState::of_voters([1, 2, 3].map(node)),
        changes: vec![MembershipChange::of([MemberChange::Remove(node(1))])],
        bounds: Bounds {
            max_term: 3,
            campaigns: 2,
            crashes: 1,
            changes: 1,
            ..Bounds::default()
        },
        ..Preset {
            name: "witness-changes",
            about: "Like `witness`, but the leader is removed. The other data node must be able to lead.",
            machines: Preset::new("", "", &[DiskKind::Immediate; 3]).machines,
            ..witness()
        }
    }
}

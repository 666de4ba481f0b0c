//! The faults that `cargo xtask host-bugs` puts into placement. Their ids begin with `placed-`.

use super::plant::Change::{Always, Never, Skip, Use};
use super::plant::Fault;

/// The first eight are races that other systems have had.
#[rustfmt::skip]
pub(super) const IN_PLACEMENT: &[Fault] = &[
    ("placed-old-id", "a host returns to a group with its old id and an empty log", "placement/record.rs", "«self.stays.insert(host, stay);»", Skip),
    ("placed-replay", "a restarted host acts on old records of the catalog", "host_engine/host/placement/following.rs", "&& «self.placement.scene.catalog.head.index >= self.placement.following.acted»", Always),
    ("placed-late-job", "a late job of a replica meets its destruction and its successor", "host_engine/host/placement/stays.rs", "Stage::Closed, _) if «self.life_cycle.is_using(id)»", Never),
    ("placed-first-confirms", "a voter is destroyed while a follower still needs it", "placement/record.rs", "if «target.voters.iter().all(|it| confirmed.contains(it))» {", Always),
    ("placed-late-copy", "a lagging host copies the parent after the split", "parts/replica/placed.rs", "«copied.frozen()».filter(", Use("copied.directed_mut().split.map(|it| crate::parts::placed::Split { stage: crate::parts::placed::SplitStage::Frozen, ..it })")),
    ("placed-granted-read", "a granted read uses a state machine that has ended", "host_engine/host/placement/serving.rs", "answer.map_or(«Relay::Dropped(own)»,", Use("Relay::Answer(ticket, Ok(Bytes::from_static(&[0])))")),
    ("placed-old-plan", "a planner with an old view removes healthy replicas", "placement/catalog.rs", "|epoch| «epoch == it.epoch»", Always),
    ("placed-idle-followers", "idle followers do not notice that a running host has lost its leading replica", "host_engine/host/sleep.rs", "let host = «hosted.group.replica_on(host)»;", Use("host")),
    ("placed-acted-unstored", "a host does not store the index of the catalog on which it acts", "host_engine/directory.rs", "ACTED, &«index»)", Use("0")),
    ("placed-commit-unstored", "a restarted host needs the leader of the catalog", "host_engine/opening.rs", "stores_commits = «is_catalog»;", Never),
    ("placed-early-vote", "a replica votes before it has the data", "parts/moves.rs", "learners.iter().find(|&&it| «(self.is_complete)(it)»)?", Always),
    ("placed-early-confirm", "a voter confirms a move before the members have changed", "parts/group/placed.rs", "is_assigned && «self.has_only(target)»", Always),
    ("placed-undrained", "a member is removed before it is drained", "host_engine/host/placement/steering.rs", "«stored.unsigned_abs()».max", Use("0_usize")),
    ("placed-frozen-writes", "a frozen group applies writes", "parts/replica.rs", "if «is_write && frozen.is_some()»", Never),
    ("placed-early-thaw", "a parent continues before a majority has its copy", "host_engine/host/placement/duties.rs", "«it.group.node().commit_index().0 > split.index»", Always),
    ("placed-early-child", "a child continues before its parent has decided", "host_engine/host/placement/duties.rs", "if «parent.is_none_or(is_done)» =>", Always),
    ("placed-no-abort", "a parent stays frozen without its child", "host_engine/host/placement/duties.rs", "> «SPLIT_TICKS»", Use("u64::MAX")),
    ("placed-numbers", "a new route uses the numbers of an earlier one", "host_engine/host/placement/calling.rs", "origin, «placement.calls»,", Use("0")),
    ("placed-log-stays", "a destroyed replica stays in the log", "host_engine/host/placement/stays.rs", "«self.storage.batch.remove(id);»", Skip),
    ("placed-files-stay", "the snapshots of a destroyed replica stay", "host_engine/host/placement/stays.rs", "|id| «due.contains_key(&id)»", Never),
    ("placed-commit-raised", "the log is cut behind a commit index that only the state machine has stored", "parts/pipeline.rs", "«stored.commit_index < commit_index»", Never),
    ("placed-second-copy", "the snapshot of a move stays beside the data", "host_engine/host/compaction.rs", "«self.release_snapshots();»", Skip),
    ("placed-zones", "replicas are not spread over the zones", "placement/choice.rs", "&& «self.scene.zone(it) == zone»", Never),
    ("placed-restless", "the planner moves replicas back and forth", "placement/planner.rs", "gain > «1»", Use("0")),
    ("placed-full-host", "a nearly full host receives replicas", "placement/scene.rs", "!«it.is_nearly_full»", Never),
    ("placed-broken-stays", "a broken replica is not replaced", "placement/scene.rs", "|| «record.broken.contains(&replica)»", Never),
    ("placed-former-unfit", "a host that has left keeps the planner from resting", "host_engine/host/placement/steering.rs", "«unfit.retain(|it| names.contains_key(it));»", Skip),
];

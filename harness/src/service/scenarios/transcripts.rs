//! A move, a split and a recovery without other faults. `tests/host_transcripts.rs` turns the logs
//! of these scenarios into transcripts.
//!
//! The hosts log most of their decisions. The notes of a [`Narrator`] add the changes of replicas
//! that they do not log.

use std::collections::{BTreeMap, BTreeSet};

use almadia::NodeId;

use super::placement::{
    begin_recovery, begin_with_group, end_recovery, leader_and_followers, split_now, use_group,
};
use super::recoveries::RECOVERED_TERM;
use crate::service::checks::running_replicas;
use crate::service::units::{SECOND, Time, name};
use crate::service::world::World;

/// The time in which the last host learns the result of an operation.
const SETTLING_TIME: Time = 3 * SECOND;

/// Notes each fact about a replica when it becomes true.
#[derive(Default)]
struct Narrator {
    facts: BTreeSet<String>,
    /// The host of each replica that has run.
    hosts: BTreeMap<u64, String>,
    /// The last index of each group when it was first seen with a leader.
    first_indexes: BTreeMap<u64, u64>,
}

impl Narrator {
    /// Begins a transcript. It numbers the machines in this order, so it does not depend on the
    /// winner of an election.
    fn begin(world: &mut World<'_>, machines: &[usize]) -> Self {
        world.pass(SETTLING_TIME);
        let mut narrator = Self::default();
        narrator.new_facts(world);
        let names = Vec::from_iter(machines.iter().copied().map(name)).join(" ");
        world.cluster.note(format_args!("transcript of {names}"));
        narrator
    }

    fn hosts_of(&self, replicas: &[NodeId]) -> String {
        let hosts = replicas.iter().filter_map(|it| self.hosts.get(&it.get()));
        Vec::from_iter(hosts.map(String::as_str)).join(", ")
    }

    /// Returns the facts that were not true before, in the format of the hosts' log.
    fn new_facts(&mut self, world: &World<'_>) -> Vec<String> {
        let replicas = running_replicas(&world.cluster, None);
        let hosts = replicas.iter().map(|(at, it)| (it.replica, name(*at)));
        self.hosts.extend(hosts);
        let mut facts = Vec::new();
        for (at, replica) in replicas {
            let known = world.operator.placed.known.get(&replica.group);
            // The operator knows the new group of a split only when the split returns.
            let group = known.map_or("copy", |it| it.name.split(' ').next().unwrap_or_default());
            let mut add = |text: &str, details: &str| {
                let host = name(at);
                facts.push(format!("{host}: {text} name={group:?} details={details:?}"));
            };
            add("this host opens a replica", "");
            if replica.hard_state.current_term.0 >= RECOVERED_TERM {
                add("this replica enters the term of the recovery", "");
            }
            if let Some(first_index) = self.first_indexes.get(&replica.group) {
                let stored = replica.last_index.saturating_sub(*first_index) as usize;
                for ordinal in ["first", "second"].iter().take(stored) {
                    add(&format!("this replica stores the {ordinal} new entry"), "");
                }
            }
            if replica.is_leader {
                self.first_indexes
                    .entry(replica.group)
                    .or_insert(replica.last_index);
                let members = &replica.members;
                let roles = [
                    ("voters", &members.voters),
                    ("outgoing voters", &members.voters_outgoing),
                    ("learners", &members.learners),
                ];
                let roles = roles.iter().filter(|(_, ids)| !ids.is_empty());
                let roles = roles.map(|(role, ids)| format!("{role} {}", self.hosts_of(ids)));
                add("this replica leads", &Vec::from_iter(roles).join(" and "));
            }
        }
        facts.retain(|fact| self.facts.insert(fact.clone()));
        facts
    }

    /// Lets the time pass until no call of this kind waits, and then for `rest`.
    fn follow(&mut self, world: &mut World<'_>, kind: &str, rest: Time) {
        let deadline = world.now() + 60 * SECOND;
        while world.is_calling(kind) {
            assert!(world.step(deadline), "`{kind}` does not return");
            self.note(world);
        }
        let end = world.now() + rest;
        while world.step(end) {
            self.note(world);
        }
    }

    fn note(&mut self, world: &mut World<'_>) {
        for fact in self.new_facts(world) {
            world.cluster.note(fact);
        }
    }
}

fn note_call(world: &mut World<'_>, call: &str, details: &str) {
    let host = name(0);
    let note = format!("{host}: the operator calls `{call}` details={details:?}");
    world.cluster.note(note);
}

fn end_transcript(world: &mut World<'_>) {
    world.cluster.note("end of the transcript");
}

/// The log of a group that was split off begins with a snapshot, so the new replica needs one.
pub(super) fn transcript_of_a_move(world: &mut World<'_>) {
    let parent = begin_with_group(world, 4);
    let id = split_now(world, parent);
    let [leader, staying, leaving] = leader_and_followers(world, id);
    let mut narrator = Narrator::begin(world, &[0, leader, staying, leaving]);
    note_call(
        world,
        "move_replica",
        &format!("from {} to {}", name(leaving), name(0)),
    );
    world.move_placed(0, id, leaving, 0);
    narrator.follow(world, "move", SETTLING_TIME);
    end_transcript(world);
    assert_eq!(world.totals().manual_moves, 1);
    use_group(world, 0, id);
}

pub(super) fn transcript_of_a_split(world: &mut World<'_>) {
    let id = begin_with_group(world, 4);
    let [leader, first, second] = leader_and_followers(world, id);
    let mut narrator = Narrator::begin(world, &[0, leader, first, second]);
    note_call(world, "split", "");
    world.split_placed(0, id);
    narrator.follow(world, "split", SETTLING_TIME);
    end_transcript(world);
    assert_eq!(running_replicas(&world.cluster, None).len(), 6);
}

pub(super) fn transcript_of_a_recovery(world: &mut World<'_>) {
    let id = begin_with_group(world, 4);
    let [leader, lost, survivor] = leader_and_followers(world, id);
    world.pass(SETTLING_TIME);
    world.stop_for_long(lost);
    world.stop_for_long(leader);
    let mut narrator = Narrator::begin(world, &[0, leader, lost, survivor]);
    note_call(
        world,
        "recover",
        &format!("without {}, {}", name(leader), name(lost)),
    );
    let result = begin_recovery(world, 0, id, &[leader, lost]);
    narrator.follow(world, "complete", 0);
    assert_eq!(end_recovery(world, 0, id, &result), Ok(()));
    narrator.follow(world, "complete", SETTLING_TIME);
    end_transcript(world);
    use_group(world, 0, id);
}

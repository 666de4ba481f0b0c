//! Random runs really use the quickest order that `Ready` allows.
//!
//! Reads the traces that the specification checks, so the results are true for that check too.
//! `seeds.rs` runs the same profiles with the checks of the simulator.

use std::collections::BTreeMap;

use almadia_harness::{Action, MachineAction, Profile, Simulated, record, spec_trace};

/// The situations in some traces.
#[derive(Debug, Default)]
struct Seen {
    /// Batches of entries that a node has returned together with a write.
    batches: u64,
    /// Those among them that were applied in the same step, before any write became durable.
    at_once: u64,
    /// Starts with a state machine that is ahead of the stored commit index.
    starts_ahead: u64,
}

impl Seen {
    fn add(&mut self, trace: &str) {
        assert!(trace.ends_with("\nend\n"), "{:?}", trace.lines().last());
        // The last index of the batch that each node has just returned, and whether it has a write.
        let mut open = BTreeMap::new();
        for line in trace.lines() {
            let words: Vec<&str> = line.split(' ').collect();
            let number = |at: usize| words[at].parse::<u64>().expect(line);
            match words[..] {
                ["step", ..] => open.clear(),
                [node, "handOut", ..] => drop(open.insert(node, (number(2), false))),
                [node, "beginWrite", ..] => {
                    if let Some((_, has_write @ false)) = open.get_mut(node) {
                        *has_write = true;
                        self.batches += 1;
                    }
                }
                [node, "apply", ..] if open.get(node).is_some_and(|it| it.0 == number(2)) => {
                    self.at_once += u64::from(open.remove(node).is_some_and(|it| it.1));
                }
                [node, "completeWrite"] => drop(open.remove(node)),
                // The last applied entry as its term and index, and then the hard state.
                [_, "restart", ..] => self.starts_ahead += u64::from(number(3) > number(6)),
                _ => {}
            }
        }
    }

    fn in_runs(profile: Profile) -> Self {
        let mut seen = Self::default();
        (0..30).for_each(|seed| seen.add(&spec_trace(seed, Some(profile))));
        println!("{}: {seen:?}", profile.name);
        seen
    }
}

/// A synchronous run loop reports its entries only with `advance`, so its trace shows them later.
fn profiles() -> Vec<Profile> {
    let mut all = Profile::directed();
    all.retain(|it| it.name.starts_with("quickest") && it.asynchronous == 1000);
    assert_eq!(all.len(), 4);
    all
}

#[test]
fn entries_are_applied_before_the_write_of_their_ready() {
    for profile in profiles() {
        let seen = Seen::in_runs(profile);
        assert!(seen.batches > 100, "{seen:?}");
        // Some run loops call `apply_conf_change` late. The trace shows their entries only then.
        assert!(seen.at_once * 100 > seen.batches * 95, "{seen:?}");
        assert!(seen.starts_ahead > 5, "{seen:?}");
    }
}

/// The disk and the state machine then race, so the order occurs only by chance.
#[test]
fn without_the_quickest_order_many_entries_are_applied_later() {
    let name = "control";
    let seen = Seen::in_runs(Profile {
        name,
        ..profiles()[0]
    });
    assert!(seen.batches > 100, "{seen:?}");
    assert!(seen.at_once * 5 < seen.batches * 4, "{seen:?}");
}

#[test]
fn the_trace_check_chooses_each_of_these_profiles() {
    let first_line = |seed| spec_trace(seed, None).lines().next().map(str::to_owned);
    let runs: Vec<String> = (0..100).filter_map(first_line).collect();
    for profile in profiles() {
        let is_chosen = runs.iter().any(|it| it.ends_with(profile.name));
        assert!(is_chosen, "{}", profile.name);
    }
}

#[test]
fn some_default_runs_of_the_simulator_use_the_quickest_order() {
    let is_quickest = |seed| {
        let (scenario, _) = record::<Simulated>(seed, &Profile::of_seed(seed));
        let mut actions = scenario.actions.iter();
        actions.any(|it| matches!(it, Action::At(_, MachineAction::UseQuickestOrder)))
    };
    assert!((0..40).any(is_quickest));
}

//! Generated programs do the same with both crates.
//!
//! A seed selects the `choices` of a program, and a list of operations. `program.rs` and
//! `storage.rs` are this program. `world.rs` runs it three times: with raft 0.7.0, with this crate,
//! and with both in one cluster. These runs have equal crashes and repairs. A fourth run has only
//! this crate, all crashes, and no repair.
//!
//! In the second run, each node has a twin of raft 0.7.0. All their getters are compared after each
//! call, and `differences.rs` has the table of the intended differences.
//!
//! `ALMADIA_RAFT_SEEDS` and `ALMADIA_RAFT_FIRST` set the number of seeds and the first one.
//! `ALMADIA_RAFT_TRACE` prints the nodes after each operation.
//!
//! The default seeds include these cases. Keep such seeds if you change the choices:
//!
//! * 242: large commands, and a checkpoint at `raft_log.applied`
//! * 163: a crash that leaves two membership changes beyond the commit index
//! * 63: a forced election
//! * 35: a transfer to a node that has just failed
//! * 24: an operator that acts on `recent_active`

pub(crate) mod choices;
mod differences;
pub(crate) mod shown;
pub(crate) mod world;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::{env, panic, thread};

use self::choices::{Choices, Storing, Weather};
use self::world::twins::{COMPARED, COUNTS, NOT_COMPARED};
use self::world::{Crates, Failure, OUTDATED_QUORUM, run};

thread_local! {
    /// Whether this thread expects panics. To print them would take most of the time.
    static IS_QUIET: Cell<bool> = const { Cell::new(false) };
}

/// The default number of seeds. Twins are slow without optimization, so only the first seeds of a
/// run up to this length have them. In a longer run, all seeds do.
const SHORT_RUN: u64 = 400;
const TWINS_IN_SHORT_RUN: u64 = 50;

const SAME: &str = "the same";

/// Returns how the comparison has ended, or the difference.
fn compare(seed: u64, has_twins: bool) -> Result<&'static str, String> {
    let choices = Choices::of(seed);
    let expected = match run(seed, choices, Crates::Theirs) {
        Ok(result) => result,
        Err(Failure::TheirPanic(_)) => return Ok("raft 0.7.0 panics"),
        Err(Failure::Other(_) | Failure::TheirStall | Failure::LostChange) => {
            return Ok("raft 0.7.0 ends without equal replicas");
        }
    };
    let mut end = SAME;
    let ours = if has_twins {
        Crates::Twins
    } else {
        Crates::Ours
    };
    for (crates, is_unrepaired) in [(ours, false), (Crates::Ours, true), (Crates::Both, false)] {
        let choices = Choices {
            is_unrepaired,
            ..choices
        };
        let difference = match run(seed, choices, crates) {
            Ok(result)
                if result == expected || is_unrepaired || choices.weather != Weather::Calm =>
            {
                continue;
            }
            Ok(result) => format!("{result:?}\nin place of\n{expected:?}"),
            Err(Failure::TheirPanic(_)) => {
                return Ok("excused: raft 0.7.0 panics in the mixed cluster");
            }
            Err(Failure::TheirStall) => {
                return Ok("excused: two nodes of raft 0.7.0 stall in the mixed cluster");
            }
            Err(Failure::LostChange) => {
                end = "excused: a stall after the commit of a change is lost";
                continue;
            }
            Err(Failure::Other(text)) => text,
        };
        return Err(format!(
            "seed {seed}, {crates:?}: {difference}\n{choices:?}"
        ));
    }
    Ok(end)
}

fn number(variable: &str, default: u64) -> u64 {
    env::var(variable).map_or(default, |it| it.parse().expect("it is a number"))
}

/// A crash between the entries and the hard state leaves a node two membership changes behind its
/// log.
#[test]
fn generated_programs_find_outdated_quorums_only_in_raft_0_7() {
    let is_found = |&seed: &u64| {
        let choices = Choices::of(seed);
        choices.weather == Weather::Stormy
            && choices.storing == Storing::HardStateLast
            && matches!(run(seed, choices, Crates::TheirsStrictly), Err(Failure::Other(text)) if text.contains(OUTDATED_QUORUM))
    };
    let seeds: Vec<u64> = (0..400).filter(is_found).take(2).collect();
    println!("seeds {seeds:?}");
    assert_eq!(seeds.len(), 2);
    for seed in seeds {
        let end = run(seed, Choices::of(seed), Crates::Ours);
        assert!(end.is_ok(), "seed {seed}: {end:?}");
    }
}

/// The leader has applied and removed its last entries at its start, and can commit further ones
/// only after it has sent a snapshot.
#[test]
fn a_leader_sends_a_snapshot_of_entries_that_it_has_never_returned() {
    const SEED: u64 = 11_476;
    let choices = Choices::of(SEED);
    assert!(choices.catches_up_at_start && choices.compacts);
    assert_eq!(compare(SEED, true), Ok(SAME));
}

/// The program applies and removes entries whose commit a loss of power has undone.
#[test]
fn a_voter_campaigns_although_its_log_begins_after_its_commit_index() {
    assert_eq!(compare(12_747, true), Ok(SAME));
}

#[test]
fn both_crates_stall_after_the_commit_of_an_addition_is_lost() {
    for crates in [Crates::Theirs, Crates::Ours] {
        let end = |is_unrepaired| {
            world::lose_addition(
                Choices {
                    is_unrepaired,
                    forgets_term: false,
                    stores_light_commit: true,
                    ..Choices::of(12_084)
                },
                crates,
            )
        };
        assert!(
            matches!(end(true), Err(Failure::LostChange)),
            "{crates:?}: {:?}",
            end(true)
        );
        assert!(end(false).is_ok(), "{crates:?}: {:?}", end(false));
    }
}

#[test]
fn generated_programs_do_the_same() {
    let (first, count) = (
        number("ALMADIA_RAFT_FIRST", 0),
        number("ALMADIA_RAFT_SEEDS", SHORT_RUN),
    );
    let hook = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        if !IS_QUIET.get() {
            hook(info)
        }
    }));
    let threads = thread::available_parallelism().map_or(1, usize::from);
    let work = |start: usize| {
        IS_QUIET.set(true);
        let seeds = (first..first + count).skip(start).step_by(threads);
        let progress = |&seed: &u64| {
            if seed % 10_000 == 9_999 {
                eprintln!("seed {seed}")
            }
        };
        let compare = |seed| compare(seed, count > SHORT_RUN || seed < first + TWINS_IN_SHORT_RUN);
        let ends: Vec<_> = seeds.inspect(progress).map(compare).collect();
        (ends, COUNTS.take())
    };
    let results: Vec<_> = thread::scope(|scope| {
        let all: Vec<_> = (0..threads)
            .map(|it| scope.spawn(move || work(it)))
            .collect();
        all.into_iter().map(|it| it.join().unwrap()).collect()
    });
    let (mut counts, mut differences) = (BTreeMap::<_, u64>::new(), Vec::new());
    let mut calls = BTreeMap::<_, u64>::new();
    for (ends, counted) in results {
        for end in ends {
            match end {
                Ok(end) => *counts.entry(end).or_default() += 1,
                Err(difference) => differences.push(difference),
            }
        }
        for (what, number) in counted {
            *calls.entry(what).or_default() += number;
        }
    }
    println!("{} differences, {counts:#?}\n{calls:#?}", differences.len());
    assert!(differences.is_empty(), "{}", differences.join("\n\n"));
    let same = counts.get(SAME).copied().unwrap_or(0);
    assert!(
        count < 100 || same > count * 2 / 3,
        "too few programs work with raft 0.7.0"
    );
    assert!(
        count < 100 || calls[COMPARED] > 3 * calls[NOT_COMPARED],
        "the intended differences hide too many calls"
    );
}

//! Runs in which mixed callers compete for links, state machines and keys. No fault occurs while
//! they are measured.
//!
//! * This file describes a mix. `draw` makes the random ones, and `named` has the fixed ones.
//! * `run` lets the callers use three hosts, and measures them. `tasks` polls their calls.
//! * `model` knows what a call costs, and computes the fair shares.
//! * `verdict` compares the measurements with the model. It is the only check of all mixes.

mod draw;
mod model;
mod named;
mod run;
mod tasks;
mod verdict;

use std::fmt;

pub use self::named::MIXES;
use self::verdict::Verdict;
use super::Totals;
use super::units::{MILLISECOND, Time, name};
use crate::Dice;

/// Each group has a replica on each host.
const HOSTS: usize = 3;

#[derive(Clone, Debug)]
struct Mix {
    round_trip: Time,
    /// The bytes per second from each host to each other one.
    bandwidth: u64,
    groups: Vec<Group>,
    /// No two have the same host, group and sort.
    callers: Vec<Caller>,
    disturbance: Option<Disturbance>,
}

/// What happens under the load of the callers, before the warm-up. It must leave no lasting harm.
#[derive(Clone, Copy, Debug)]
enum Disturbance {
    /// All links have a twentieth of their bandwidth for half a minute.
    SlowPhase,
    /// The first host is cut off for a few seconds. Its placed groups elect other leaders, and
    /// then return to it.
    LeaderChange,
}

#[derive(Clone, Copy, Debug)]
struct Group {
    is_first: bool,
    leader: usize,
    /// The time of a batch of commands, in addition to that of each command.
    commit_time: Time,
}

#[derive(Clone, Copy, Debug)]
struct Caller {
    host: usize,
    /// The position in [`Mix::groups`].
    group: usize,
    sort: CallSort,
    /// The size of a command or of an answer, and the time that the state machine needs for it.
    bytes: u64,
    duration: Time,
    /// The size of the result of a write.
    result_bytes: u64,
    timeout: Time,
    pace: Pace,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CallSort {
    Write,
    /// A write that causes an effect.
    Order,
    Query,
    /// Its answer changes in each second in which a command begins. It waits without a limit.
    Watch,
    /// A transaction with a key that no other one has.
    ColdKey,
    HotKey(u64),
}

#[derive(Clone, Copy, Debug)]
enum Pace {
    /// This number of calls begins in a second, whatever happens to the earlier ones.
    Open(f64),
    /// Each of this number of loops begins a call when its last one has ended.
    Closed(u64),
    /// This number of calls begins at once, after each pause of [`model::BURST_PERIOD`].
    Bursts(u64),
}

impl CallSort {
    const fn has_command(self) -> bool {
        !matches!(self, Self::Query | Self::Watch)
    }
}

impl Pace {
    const fn loops(self) -> Option<u64> {
        match self {
            Self::Open(_) | Self::Bursts(_) => None,
            Self::Closed(count) => Some(count),
        }
    }

    /// Returns the number of calls that can begin at once.
    const fn width(self) -> u64 {
        match self {
            Self::Open(_) => 1,
            Self::Closed(count) | Self::Bursts(count) => count,
        }
    }
}

impl fmt::Display for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sort = match self.sort {
            CallSort::Write => "write".to_owned(),
            CallSort::Order => "effect".to_owned(),
            CallSort::Query => "query".to_owned(),
            CallSort::Watch => "watch".to_owned(),
            CallSort::ColdKey => "cold keys".to_owned(),
            CallSort::HotKey(key) => format!("hot key {key}"),
        };
        f.pad(&format!("{} g{} {sort}", name(self.host), self.group))
    }
}

impl fmt::Display for Mix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (millis, rate) = (self.round_trip / MILLISECOND, self.bandwidth >> 10);
        writeln!(f, "links: {rate} KiB/s, round trip {millis} ms")?;
        (self.disturbance.iter()).try_for_each(|it| writeln!(f, "before the warm-up: {it:?}"))?;
        for (at, group) in self.groups.iter().enumerate() {
            let sort = if group.is_first { "first" } else { "placed" };
            let (leader, millis) = (name(group.leader), group.commit_time / MILLISECOND);
            writeln!(f, "g{at}: {sort}, leader {leader}, commit {millis} ms")?;
        }
        Ok(())
    }
}

impl Mix {
    fn check(&self, dice: Dice, how_to_repeat: &str) -> (Totals, String) {
        let measured = run::run(self, dice);
        let verdict = Verdict::new(self, &measured);
        let (faults, table) = (verdict.faults().join("\n"), format!("{self}{verdict}"));
        assert!(
            faults.is_empty(),
            "{faults}\n\n{table}\nTo repeat this run, run `almadia-harness host {how_to_repeat}`\n"
        );
        (measured.totals, table)
    }
}

/// Lets a random mix of callers use a cluster with finite resources, and checks that each gets its
/// fair share. Returns the totals, and a table of the callers and the resources.
///
/// # Panics
///
/// Panics if a check fails. The message contains the table, and the command that repeats the run.
#[must_use]
pub fn check_mix(seed: u64) -> (Totals, String) {
    let mut dice = Dice::new(seed);
    draw::draw(&mut dice).check(dice, &format!("--mixes --seeds 1 --from {seed}"))
}

/// A fixed mix of callers, which tests `almadia-host` itself.
#[derive(Clone, Copy, Debug)]
pub struct NamedMix {
    /// The name for the option `--mix`, and of its test.
    pub name: &'static str,
    mix: fn() -> Mix,
}

impl NamedMix {
    /// Like [`check_mix`]. The seed chooses only the times of the calls and of the jobs.
    ///
    /// # Panics
    ///
    /// Panics if a check fails.
    #[must_use]
    pub fn check(&self, seed: u64) -> (Totals, String) {
        let how_to_repeat = format!("--mix {} --seeds 1 --from {seed}", self.name);
        (self.mix)().check(Dice::new(seed), &how_to_repeat)
    }
}

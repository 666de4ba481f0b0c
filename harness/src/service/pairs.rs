//! Counts which faults and operations have overlapped in time, for each sort of group.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::LazyLock;

use super::code::Sort;
use super::faults::Fault;
use crate::Dice;

/// Where a group lives.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Home {
    First,
    AllHosts,
    Placed,
}

const ANY: &[Home] = &[Home::First, Home::AllHosts, Home::Placed];
const UNPLACED: &[Home] = &[Home::First, Home::AllHosts];
const FURTHER: &[Home] = &[Home::AllHosts];
const PLACED: &[Home] = &[Home::Placed];

/// The kinds of calls and the procedures, each with the groups that it can concern.
const OPERATIONS: [(&str, &[Home]); 35] = [
    ("write", ANY),
    ("read", ANY),
    ("backup", ANY),
    ("back up cluster", ANY),
    ("verify", UNPLACED),
    ("transfer", UNPLACED),
    ("open", FURTHER),
    ("close", FURTHER),
    ("delete group", FURTHER),
    ("adopt", FURTHER),
    ("create", PLACED),
    ("delete", PLACED),
    ("split", PLACED),
    ("restore", PLACED),
    ("move", PLACED),
    ("policy", PLACED),
    ("request leader", PLACED),
    ("pause", PLACED),
    ("report", PLACED),
    ("inspect", PLACED),
    ("recover group", PLACED),
    ("enable", UNPLACED),
    ("add member", ANY),
    ("remove member", ANY),
    ("replace member", ANY),
    ("change role", ANY),
    ("add ghost", ANY),
    ("hand over", ANY),
    ("shutdown", ANY),
    ("upgrade", ANY),
    ("rollback", ANY),
    ("replace directories", ANY),
    ("recover cluster", ANY),
    ("restore cluster", ANY),
    ("restore group", FURTHER),
];

/// The operations that few runs have, or that begin only while the cluster is whole.
const RARE: [&str; 9] = [
    "recover group",
    "enable",
    "add member",
    "remove member",
    "replace member",
    "change role",
    "replace directories",
    "restore cluster",
    "restore group",
];

/// A fault and an operation that seldom or never meet in a fault phase, with the sort of all
/// groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Aim {
    pub(crate) fault: Fault,
    pub(crate) operation: &'static str,
    pub(crate) sort: Sort,
    /// Whether the fault begins a random time after the operation. A short one can have ended by
    /// then.
    pub(crate) is_delayed: bool,
}

impl Aim {
    /// Consecutive seeds go through all aims, in an order in which neighbours differ.
    pub(crate) fn of(seed: u64) -> Self {
        static ALL: LazyLock<Vec<Aim>> = LazyLock::new(|| {
            let rare = possible().filter(|it| !it.0.is_frequent() || RARE.contains(&it.1));
            // The hosts need longer to notice these faults than a collision lasts.
            let rare = rare.filter(|it| !matches!(it.0, Fault::WrongMtu | Fault::BlockedPort));
            let aims = rare.map(|(fault, operation, (_, sort))| Aim {
                fault,
                operation,
                sort,
                is_delayed: false,
            });
            let (mut aims, mut dice) = (Vec::from_iter(BTreeSet::from_iter(aims)), Dice::new(0));
            aims.sort_by_cached_key(|_| dice.below(u64::MAX));
            aims
        });
        let count = ALL.len() as u64;
        Self {
            is_delayed: seed / count % 2 == 1,
            ..ALL[(seed % count) as usize]
        }
    }
}

type Pair = (Fault, &'static str, (Home, Sort));

/// For each fault, operation and sort of group: the number of runs in which they have overlapped in
/// time.
///
/// `Display` names the gaps, which are the pairs that have never occurred. With `{:#}`, it lists
/// each pair with its number.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pairs(BTreeMap<Pair, u64>);

fn is_possible(&(fault, operation, (home, sort)): &Pair) -> bool {
    let concerns = OPERATIONS
        .iter()
        .any(|it| it.0 == operation && it.1.contains(&home));
    // Only a cluster with one member can restore such a group, so no second replica could differ.
    concerns
        && (fault, operation) != (Fault::Divergence, "restore group")
        && fault.is_possible(&[sort], home == Home::Placed)
}

fn possible() -> impl Iterator<Item = Pair> {
    let groups = |homes: &'static [Home]| {
        homes
            .iter()
            .flat_map(|&home| Sort::ALL.map(|sort| (home, sort)))
    };
    let of = move |fault| {
        OPERATIONS
            .iter()
            .flat_map(move |it| groups(it.1).map(move |group| (fault, it.0, group)))
    };
    Fault::all()
        .chain([Fault::WrongMtu, Fault::BlockedPort])
        .flat_map(of)
        .filter(is_possible)
}

impl Pairs {
    /// Records an overlap in this run.
    pub(crate) fn record(&mut self, fault: Fault, operation: &'static str, group: (Home, Sort)) {
        let pair = (fault, operation, group);
        if !self.0.contains_key(&pair) && is_possible(&pair) {
            self.0.insert(pair, 1);
        }
    }

    /// Records further overlaps of the same run.
    pub(crate) fn include(&mut self, other: Self) {
        self.0.extend(other.0);
    }

    /// Adds the pairs of other runs.
    pub fn add(&mut self, other: &Self) {
        for (&pair, count) in &other.0 {
            *self.0.entry(pair).or_default() += count;
        }
    }

    /// Returns the number of the pairs that have occurred.
    #[must_use]
    pub fn occurred(&self) -> usize {
        self.0.len()
    }

    /// Returns the number of the possible pairs that have not occurred.
    #[must_use]
    pub fn gaps(&self) -> usize {
        possible().count() - self.occurred()
    }
}

impl fmt::Display for Pairs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (occurred, gaps) = (self.occurred(), self.gaps());
        write!(
            f,
            "{occurred} of {} pairs of a fault and an operation have overlapped, counted for each sort of group",
            occurred + gaps
        )?;
        if f.alternate() {
            return possible().try_for_each(|pair @ (fault, operation, (home, sort))| {
                write!(
                    f,
                    "\n  {fault}, {operation}, {home:?} {sort:?}: {}",
                    self.0.get(&pair).unwrap_or(&0)
                )
            });
        }
        let met: BTreeSet<_> = self.0.keys().map(|it| (it.0, it.1)).collect();
        let mut missing: BTreeMap<Fault, (BTreeSet<&str>, usize)> = BTreeMap::new();
        for (fault, operation, _) in possible().filter(|it| !self.0.contains_key(it)) {
            let (never, partly) = missing.entry(fault).or_default();
            match met.contains(&(fault, operation)) {
                true => *partly += 1,
                false => never.extend([operation]),
            }
        }
        for (fault, (never, partly)) in missing {
            let never = match Vec::from_iter(never).join(", ") {
                _ if met.iter().all(|it| it.0 != fault) => "all operations".to_owned(),
                names => names,
            };
            let partly = (partly > 0).then(|| format!("{partly} in single sorts of groups"));
            let parts: Vec<String> = Some(never)
                .filter(|it| !it.is_empty())
                .into_iter()
                .chain(partly)
                .collect();
            write!(f, "\n  gaps of \"{fault}\": {}", parts.join("; "))?;
        }
        Ok(())
    }
}

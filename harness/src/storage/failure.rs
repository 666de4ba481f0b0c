//! The results of the storage tests: failures and statistics.
//!
//! Owns the format of failures, and the statistics of a run. Must not depend on the checks.

use std::fmt;

use thiserror::Error;

use super::clause::Clause;

/// A result or a state that violates the contract.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Mismatch {
    pub(super) clause: Clause,
    pub(super) expected: String,
    pub(super) found: String,
}

impl Mismatch {
    pub(super) fn new(
        clause: Clause,
        expected: impl Into<String>,
        found: impl Into<String>,
    ) -> Self {
        Self {
            clause,
            expected: expected.into(),
            found: found.into(),
        }
    }

    /// Adds the circumstances of the violation to the description of the actual result.
    pub(super) fn when(mut self, circumstances: &str) -> Self {
        self.found = format!("{} ({circumstances})", self.found);
        self
    }
}

/// A failed test case.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
pub struct Failure {
    /// The name of the test case.
    pub case: &'static str,
    /// The rule of the contract that was violated.
    pub clause: Clause,
    /// A description of the expected result.
    pub expected: String,
    /// A description of the actual result.
    pub found: String,
    /// The seed, if this is a random sequence. To repeat the sequence, set
    /// [`Suite::first_seed`](super::Suite::first_seed) to this value and `sequences` to 1.
    pub seed: Option<u64>,
    /// The actions on the store that led to the failure, beginning with an empty store. For a
    /// random sequence, these are the steps of the shortest failing sequence that was found.
    pub steps: Vec<String>,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "case {}", self.case)?;
        if let Some(seed) = self.seed {
            write!(f, ", seed {seed}")?;
        }
        writeln!(f)?;
        writeln!(f, "  contract: {}", self.clause)?;
        writeln!(f, "  expected: {}", self.expected)?;
        write!(f, "  found:    {}", self.found)?;
        for (number, step) in self.steps.iter().enumerate() {
            write!(f, "\n  {:>8}. {step}", number + 1)?;
        }
        Ok(())
    }
}

/// All failed test cases. The list contains at least one of them.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
pub struct Failures {
    /// The failures, in the order in which the test cases ran.
    pub failures: Vec<Failure>,
}

impl Failures {
    /// Returns the failure of the test case with this name. Returns `None` if this test case has
    /// not failed.
    #[must_use]
    pub fn of(&self, case: &str) -> Option<&Failure> {
        self.failures.iter().find(|failure| failure.case == case)
    }
}

impl fmt::Display for Failures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "failed cases: {}", self.failures.len())?;
        for failure in &self.failures {
            write!(f, "\n{failure}")?;
        }
        Ok(())
    }
}

/// The number of executed tests of each kind. A number is zero if the store under test does not
/// support this kind of test.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Report {
    /// The number of named test cases. Each of them tests one rule.
    pub cases: u64,
    /// The number of random sequences, with and without crashes.
    pub sequences: u64,
    /// The number of simulated crashes after which the store was opened.
    pub crashes: u64,
    /// The number of crashes that interrupted a write, a compaction or the opening of the store.
    /// These crashes are also included in `crashes`.
    pub crashes_midway: u64,
    /// The number of nodes that were started on a store.
    pub nodes: u64,
    /// The number of reads that the suite has made fail.
    pub failed_reads: u64,
    /// The number of writes and fsyncs that the suite has made fail.
    pub failed_writes: u64,
}

impl Report {
    pub(super) fn add(&mut self, other: &Self) {
        self.cases += other.cases;
        self.sequences += other.sequences;
        self.crashes += other.crashes;
        self.crashes_midway += other.crashes_midway;
        self.nodes += other.nodes;
        self.failed_reads += other.failed_reads;
        self.failed_writes += other.failed_writes;
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} cases, {} random sequences, {} crashes ({} during an action), {} nodes started, {} failed \
             reads and {} failed writes simulated",
            self.cases,
            self.sequences,
            self.crashes,
            self.crashes_midway,
            self.nodes,
            self.failed_reads,
            self.failed_writes,
        )
    }
}

//! The entry point of the storage tests.
//!
//! Owns the number and the order of tests. Must not depend on the checks.

use super::failure::{Failure, Failures, Report};
use super::finding::Finding;
use super::sequence::{self, Crashing};
use super::{Subject, errors, functional};

/// The settings of the tests for log stores. The methods run the tests.
///
/// With the default settings, the tests take some seconds for a store in memory or on a
/// [`SimDisk`](super::SimDisk). On real files, each fsync takes time, so use a
/// [`RamDirectory`](super::RamDirectory) or a lower number of sequences there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Suite {
    /// The seed of the first random sequence. The default is 0. Each failure reports the seed of
    /// its sequence.
    pub first_seed: u64,
    /// The number of random sequences. The default is 20. Each sequence uses the next seed. The
    /// suite runs this number of sequences without crashes, and the same number with crashes.
    pub sequences: u64,
    /// The maximum number of steps in each sequence. The default is 30.
    pub steps: usize,
}

impl Default for Suite {
    fn default() -> Self {
        Self::new()
    }
}

impl Suite {
    /// Returns the default settings. With these settings, the tests are fast enough to run every
    /// time you run your other tests.
    #[must_use]
    pub const fn new() -> Self {
        Self {
            first_seed: 0,
            sequences: 20,
            steps: 30,
        }
    }

    /// Runs all tests: [`functional`](Self::functional), [`random`](Self::random),
    /// [`crashes`](Self::crashes) and [`errors`](Self::errors).
    ///
    /// # Errors
    ///
    /// Returns all failed test cases.
    pub fn run_all<S: Subject>(&self, subject: &S) -> Result<Report, Failures> {
        let areas = [
            self.functional(subject),
            self.random(subject),
            self.crashes(subject),
            self.errors(subject),
        ];
        let mut report = Report::default();
        let mut failures = Vec::new();
        for area in areas {
            match area {
                Ok(done) => report.add(&done),
                Err(mut found) => failures.append(&mut found.failures),
            }
        }
        conclude(report, failures)
    }

    /// Runs one named test case for each rule of the contract.
    ///
    /// # Errors
    ///
    /// Returns all failed test cases.
    #[allow(clippy::unused_self, reason = "all areas of the suite are methods")]
    pub fn functional<S: Subject>(&self, subject: &S) -> Result<Report, Failures> {
        let mut report = Report::default();
        let mut failures = Vec::new();
        for case in functional::cases::<S>() {
            collect(case.run(subject), None, &mut report, &mut failures);
        }
        conclude(report, failures)
    }

    /// Runs random sequences of writes, snapshots, compactions and restarts. After each step,
    /// compares the store with a simple model.
    ///
    /// # Errors
    ///
    /// Returns the first failing sequence, in the shortest form that was found.
    pub fn random<S: Subject>(&self, subject: &S) -> Result<Report, Failures> {
        self.sequences(subject, Crashing::No)
    }

    /// Runs random sequences, and simulates every possible crash after each step. After a crash,
    /// the suite opens the store and starts a node on it. Then it simulates further crashes. In
    /// some cases, it also writes to the store and opens it again.
    ///
    /// # Errors
    ///
    /// Returns the first failing sequence, in the shortest form that was found.
    pub fn crashes<S: Subject>(&self, subject: &S) -> Result<Report, Failures> {
        self.sequences(subject, Crashing::Yes)
    }

    /// Tests how nodes and stores handle failing reads and writes. The first part makes a node's
    /// reads from its store fail. The second part makes the store's own reads and writes fail. This
    /// part is omitted if the [`Place`](super::Place) of the store has no
    /// [`Faults`](super::Faults).
    ///
    /// # Errors
    ///
    /// Returns all failed test cases.
    pub fn errors<S: Subject>(&self, subject: &S) -> Result<Report, Failures> {
        let mut report = Report::default();
        let mut failures = Vec::new();
        collect(errors::of_a_node(subject), None, &mut report, &mut failures);
        for of_place in [errors::of_reads, errors::of_writes] {
            for seed in self.seeds().take(4) {
                let result = of_place(subject, seed);
                let is_sound = result.is_ok();
                collect(result, Some(seed), &mut report, &mut failures);
                if !is_sound {
                    break;
                }
            }
        }
        conclude(report, failures)
    }

    pub(super) fn seeds(&self) -> impl Iterator<Item = u64> + use<> {
        self.first_seed..self.first_seed.saturating_add(self.sequences)
    }

    fn sequences<S: Subject>(&self, subject: &S, crashing: Crashing) -> Result<Report, Failures> {
        let mut report = Report::default();
        for seed in self.seeds() {
            match sequence::run_seed(subject, seed, self.steps, crashing) {
                Ok(done) => report.add(&done),
                Err(failure) => return conclude(report, vec![failure]),
            }
        }
        conclude(report, Vec::new())
    }
}

fn collect(
    result: Result<Report, Finding>,
    seed: Option<u64>,
    report: &mut Report,
    failures: &mut Vec<Failure>,
) {
    match result {
        Ok(done) => report.add(&done),
        Err(finding) => failures.push(finding.into_failure(seed)),
    }
}

pub(super) fn conclude(report: Report, failures: Vec<Failure>) -> Result<Report, Failures> {
    if failures.is_empty() {
        Ok(report)
    } else {
        Err(Failures { failures })
    }
}

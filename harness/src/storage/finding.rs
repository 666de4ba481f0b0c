//! A mismatch in a test case, with the steps that lead to it.

use std::panic::AssertUnwindSafe;
use std::panic::{self};

use super::clause::Clause;
use super::failure::{Failure, Mismatch};
use crate::panics::panic_text;

/// A violation of the contract, with the test case that found it and the steps that led to it.
#[derive(Debug)]
pub(super) struct Finding {
    pub(super) case: &'static str,
    pub(super) mismatch: Mismatch,
    pub(super) steps: Vec<String>,
}

impl Finding {
    pub(super) fn new(case: &'static str, mismatch: Mismatch, steps: &[String]) -> Self {
        Self {
            case,
            mismatch,
            steps: steps.to_vec(),
        }
    }

    pub(super) fn into_failure(self, seed: Option<u64>) -> Failure {
        Failure {
            case: self.case,
            clause: self.mismatch.clause,
            expected: self.mismatch.expected,
            found: self.mismatch.found,
            seed,
            steps: self.steps,
        }
    }
}

/// Converts a panic of the store into a violation.
pub(super) fn without_panic<T>(call: impl FnOnce() -> Result<T, Mismatch>) -> Result<T, Mismatch> {
    panic::catch_unwind(AssertUnwindSafe(call)).unwrap_or_else(|payload| {
        let found = format!("a panic: {}", panic_text(payload.as_ref()));
        Err(Mismatch::new(Clause::NoPanic, "no panic", found))
    })
}

//! Runs scripts. A script is a text file with directives. Each directive contains a command, and
//! the output that is expected from it.
//!
//! Owns the execution of a file and the comparison of outputs. Must not depend on the meaning of
//! the commands. Each family of scripts has its own implementation of [`Commands`]:
//!
//! * [`QuorumCommands`] for the scripts of etcd/raft about majorities and votes
//! * [`ConfChangeCommands`] for the scripts of etcd/raft about membership changes
//! * [`InteractionCommands`] for the scripts of etcd/raft with several communicating nodes
//! * [`ScenarioCommands`] for the scripts of this project, which control a simulated cluster
//!
//! [`folder`] runs all scripts in a directory.
//!
//! ```
//! use almadia_harness::script::{QuorumCommands, run};
//!
//! let text = "vote cfg=(1, 2, 3) votes=(y, _, y)\n----\nVoteWon\n";
//! let outcomes = run(text, &mut QuorumCommands::default())?;
//! assert!(outcomes.iter().all(|outcome| outcome.passed()));
//! # Ok::<(), almadia_harness::script::ParseError>(())
//! ```

mod confchange;
mod family;
pub mod folder;
pub mod interaction;
mod parse;
mod quorum;
mod scenario;

use std::fmt;

pub use self::confchange::ConfChangeCommands;
pub use self::family::{Family, Strength};
pub use self::interaction::InteractionCommands;
use self::parse::SEPARATOR;
pub use self::parse::{Argument, BadDirective, Directive, NumberError, ParseError, number, parse};
pub use self::quorum::{Acknowledged, Arithmetic, QuorumCommands, Votes};
pub use self::scenario::ScenarioCommands;

/// The commands of one family of scripts.
///
/// The implementation keeps its state from one directive to the next. Use a new value for each
/// file.
pub trait Commands {
    /// Executes a directive and returns its output. If the command fails in a way that a script can
    /// expect, the output contains the error message.
    ///
    /// # Errors
    ///
    /// Returns an error if the directive is invalid, for example because an argument is missing.
    /// Such a directive always counts as failed.
    fn execute(&mut self, directive: &Directive) -> Result<String, BadDirective>;
}

/// The result of one directive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// The line in the file where the directive begins. The first line has the number 1.
    pub line: usize,
    /// The command of the directive.
    pub command: String,
    /// The expected output.
    pub expected: String,
    /// The actual output, which ends with a line break, or an error if the directive is invalid.
    pub actual: Result<String, BadDirective>,
}

impl Outcome {
    /// Returns whether the directive is valid and its actual output equals the expected output.
    #[must_use]
    pub fn passed(&self) -> bool {
        self.actual.as_ref() == Ok(&self.expected)
    }
}

/// Shows the command and both outputs.
impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.command)?;
        write!(f, "expected:\n{}", self.expected)?;
        match &self.actual {
            Ok(actual) => write!(f, "actual:\n{actual}"),
            Err(error) => writeln!(f, "actual:\nthe directive is wrong: {error}"),
        }
    }
}

/// Runs a script. Returns the result of each directive, in order. If a directive fails, the script
/// continues with the next one.
///
/// # Errors
///
/// Returns an error if the text is not a valid script. In this case, no directive runs.
pub fn run(text: &str, commands: &mut impl Commands) -> Result<Vec<Outcome>, ParseError> {
    let directives = parse(text)?;
    let outcomes = directives.into_iter().map(|directive| {
        let actual = commands.execute(&directive).map(end_line);
        Outcome {
            line: directive.line,
            command: directive.command,
            expected: directive.expected,
            actual,
        }
    });
    Ok(outcomes.collect())
}

/// Replaces the expected outputs in a script by the actual outputs, and returns the new text. An
/// invalid directive has no actual output, so its expected output remains. `outcomes` must be the
/// result of [`run`] for the same text.
///
/// # Errors
/// Returns an error if the text is not a valid script.
pub fn with_actual_outputs(text: &str, outcomes: &[Outcome]) -> Result<String, ParseError> {
    let mut lines: Vec<&str> = text.lines().collect();
    for (directive, outcome) in parse(text)?.iter().zip(outcomes).rev() {
        if let Ok(actual) = &outcome.actual {
            let mut output: Vec<&str> = actual.lines().collect();
            if output.iter().any(|line| line.trim().is_empty()) {
                // Without a second pair of separators, the output would end at the blank line.
                output.insert(0, SEPARATOR);
                output.extend([SEPARATOR; 2]);
            }
            lines.splice(directive.expected_lines.clone(), output);
        }
    }
    Ok(lines.join("\n") + "\n")
}

fn end_line(mut output: String) -> String {
    if !output.ends_with('\n') {
        output.push('\n');
    }
    output
}

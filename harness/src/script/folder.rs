//! Runs all scripts in a directory.
//!
//! Owns the search for files, the statistics, and the list of known differences. Must not depend on
//! the content of the scripts.

use std::collections::BTreeSet;
use std::fmt;
use std::fs;
use std::io;
use std::panic::catch_unwind;
use std::path::{Path, PathBuf};

use super::{Family, Outcome, Strength};
use crate::text::read_file;

/// The result of one script.
#[derive(Clone, Debug)]
pub struct Checked {
    /// The path of the script.
    pub path: PathBuf,
    /// The results of the script's directives. There is an error instead if the script is invalid,
    /// or if an assertion of the core failed.
    pub result: Result<Vec<Judged>, String>,
}

/// The result of one directive, compared with the expected output.
#[derive(Clone, Debug)]
pub struct Judged {
    /// The expected and the actual output of the directive.
    pub outcome: Outcome,
    /// Whether the errors and the state in the output are as expected. See [`Strength::State`].
    pub agrees_in_state: bool,
    /// Whether the whole output is as expected. See [`Strength::Transcript`].
    pub agrees: bool,
}

/// Runs all scripts in a directory and its subdirectories, in the order of their paths. Each file
/// whose name ends in `.txt` is a script.
///
/// # Errors
///
/// Returns an error if the directory or a file cannot be read.
pub fn check_folder(folder: &Path) -> io::Result<Vec<Checked>> {
    let mut files = Vec::new();
    find_scripts(folder, &mut files)?;
    files.sort();
    let checked = files.into_iter().map(|path| {
        let text = read_file(&path)?;
        let result = check(&text);
        Ok(Checked { path, result })
    });
    checked.collect()
}

fn find_scripts(folder: &Path, files: &mut Vec<PathBuf>) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_dir() {
            find_scripts(&path, files)?;
        } else if path.extension().is_some_and(|ending| ending == "txt") {
            files.push(path);
        }
    }
    Ok(())
}

fn check(text: &str) -> Result<Vec<Judged>, String> {
    // A failed assertion of the core must stop only this script.
    let result = catch_unwind(|| Family::run(text));
    let result = result.map_err(|_| "an assertion of almadia has failed".to_owned())?;
    let (family, outcomes) = result.map_err(|error| error.to_string())?;
    if outcomes.is_empty() {
        return Err("there is no directive in it".to_owned());
    }
    let judged = outcomes.into_iter().map(|outcome| Judged {
        agrees_in_state: family.agrees(&outcome, Strength::State),
        agrees: family.agrees(&outcome, Strength::Transcript),
        outcome,
    });
    Ok(judged.collect())
}

impl Checked {
    /// Returns the name of the file, without its directory.
    #[must_use]
    pub fn name(&self) -> String {
        let name = self.path.file_name().unwrap_or_default();
        name.to_string_lossy().into_owned()
    }

    /// Returns whether the errors and the state were as expected after every directive.
    #[must_use]
    pub fn passed(&self) -> bool {
        let judged = self.result.as_deref();
        judged.is_ok_and(|judged| judged.iter().all(|it| it.agrees_in_state))
    }

    /// Returns the directives whose whole output differs from the expected output.
    pub fn differences(&self) -> impl Iterator<Item = &Judged> {
        let judged = self.result.iter().flatten();
        judged.filter(|judged| !judged.agrees)
    }
}

/// Shows one line: whether the state was always as expected, and the number of directives whose
/// whole output was as expected.
impl fmt::Display for Checked {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.path.display();
        let judged = match &self.result {
            Ok(judged) => judged,
            Err(error) => return write!(f, "{name}: state failed: {error}"),
        };
        let wrong = judged.iter().find(|it| !it.agrees_in_state);
        let state = match wrong {
            None => "passed".to_owned(),
            Some(wrong) => {
                format!(
                    "failed from line {} on ({})",
                    wrong.outcome.line, wrong.outcome.command
                )
            }
        };
        let equal = judged.iter().filter(|it| it.agrees).count();
        let all = judged.len();
        write!(f, "{name}: state {state}; transcript {equal} of {all}")
    }
}

/// The total results of several scripts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// The number of scripts whose state was always as expected.
    pub passed: usize,
    /// The number of all other scripts.
    pub failed: usize,
    /// The number of directives whose whole output was as expected.
    pub equal: usize,
    /// The number of all directives.
    pub directives: usize,
}

impl Totals {
    /// Adds up the results of the given scripts.
    #[must_use]
    pub fn of(checked: &[Checked]) -> Self {
        let judged = || checked.iter().flat_map(|it| it.result.iter().flatten());
        let passed = checked.iter().filter(|it| it.passed()).count();
        Self {
            passed,
            failed: checked.len() - passed,
            equal: judged().filter(|it| it.agrees).count(),
            directives: judged().count(),
        }
    }
}

impl fmt::Display for Totals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            passed,
            failed,
            equal,
            directives,
        } = self;
        write!(
            f,
            "state: {passed} passed, {failed} failed; \
             transcript: {equal} of {directives} directives equal"
        )
    }
}

/// Returns the names of the scripts after which the state of a node is known to differ from
/// etcd/raft. Reads them from the section `Where etcd's scripts differ` of a Markdown document.
/// Each list item there begins with the name of a script in backticks.
#[must_use]
pub fn known_to_differ(document: &str) -> BTreeSet<String> {
    let lines = document
        .lines()
        .skip_while(|line| *line != "## Where etcd's scripts differ")
        .skip(1)
        .take_while(|line| !line.starts_with("## "));
    let items = lines.filter_map(|line| line.strip_prefix("* `")?.split_once('`'));
    items.map(|(name, _)| name.to_owned()).collect()
}

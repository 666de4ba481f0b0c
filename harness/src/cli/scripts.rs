//! `almadia-harness scripts`: runs the test scripts of etcd/raft on almadia.
//!
//! Owns the command-line arguments and the report. The code that runs scripts is in
//! `almadia_harness::script`.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use almadia_harness::script::folder::{Checked, Totals, check_folder, known_to_differ};
use almadia_harness::text::read_file;

use super::NOTHING_DONE;

/// Runs the test scripts of etcd/raft in a directory, and compares the output of almadia with the
/// expected output.
#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// The directory that contains the scripts. Each file whose name ends in `.txt` is a script.
    /// The command also runs the scripts in subdirectories.
    #[arg(value_name = "DIR")]
    folder: PathBuf,
    /// Show every output that differs from the expected output.
    #[arg(long)]
    differences: bool,
    /// A Markdown file that lists the scripts in which the state of a node is known to differ from
    /// etcd/raft. The command fails if the state differs in any other script, or if it does not
    /// differ in a listed script.
    #[arg(long, value_name = "FILE")]
    known: Option<PathBuf>,
}

pub(crate) fn run(arguments: &Arguments) -> ExitCode {
    let result = prepare(arguments);
    match result {
        Ok((known, checked)) => super::reporting(|out| report(arguments, &known, &checked, out)),
        Err(problem) => {
            eprintln!("error: {problem}");
            ExitCode::from(NOTHING_DONE)
        }
    }
}

/// Reads the list of known differences, and runs the scripts. Returns the names of the scripts in
/// the list, and the results of all scripts.
fn prepare(arguments: &Arguments) -> Result<(BTreeSet<String>, Vec<Checked>), String> {
    let problem = |path: &Path, error: io::Error| format!("{}: {error}", path.display());
    let known = match &arguments.known {
        Some(document) => {
            let text = read_file(document).map_err(|error| problem(document, error))?;
            known_to_differ(&text)
        }
        None => BTreeSet::new(),
    };
    let folder = &arguments.folder;
    let checked = check_folder(folder).map_err(|error| problem(folder, error))?;
    if checked.is_empty() {
        return Err(format!(
            "{}: the directory contains no scripts; the name of a script ends in .txt",
            folder.display()
        ));
    }
    Ok((known, checked))
}

fn report(
    arguments: &Arguments,
    known: &BTreeSet<String>,
    checked: &[Checked],
    out: &mut dyn Write,
) -> io::Result<ExitCode> {
    let mut findings = 0;
    for script in checked {
        writeln!(out, "{script}")?;
        if arguments.differences {
            for judged in script.differences() {
                writeln!(out, "line {}: {}", judged.outcome.line, judged.outcome)?;
            }
        }
        let is_known = known.contains(&script.name());
        if script.passed() == is_known {
            findings += 1;
            if is_known {
                writeln!(
                    out,
                    "this script is listed as different, but does not differ; remove it from the list"
                )?;
            }
        }
    }
    writeln!(out, "{}", Totals::of(checked))?;
    Ok(if findings == 0 {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

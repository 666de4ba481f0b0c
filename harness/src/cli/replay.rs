//! `almadia-harness replay`: replays the recorded calls of a node.
//!
//! Owns the command-line arguments and the report. The replay is in `almadia_harness::recorder`.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Write};
use std::path::PathBuf;
use std::process::ExitCode;

use almadia::{MemStorage, RoleKind, Term};
use almadia_harness::recorder::{Divergence, End, Recording, RecordingError, Replay, ReplayError};

use super::{NOTHING_DONE, unwritten};

/// Replays the recorded calls of a node, and reports the first call whose result differs from the
/// recording.
#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// The file that contains the recording.
    file: PathBuf,
    /// Stop after the step with this number, and print the status of the node. Each recorded call
    /// is a step.
    #[arg(long, value_name = "STEP")]
    until: Option<u64>,
    /// Print each call and its result.
    #[arg(long)]
    dump: bool,
}

/// The error that prevented a complete report: the recording cannot be read, or the report cannot
/// be written.
enum Problem {
    Recording(RecordingError),
    Report(io::Error),
}

impl From<RecordingError> for Problem {
    fn from(error: RecordingError) -> Self {
        Self::Recording(error)
    }
}

impl From<io::Error> for Problem {
    fn from(error: io::Error) -> Self {
        Self::Report(error)
    }
}

pub(crate) fn run(arguments: &Arguments) -> ExitCode {
    let mut out = BufWriter::new(io::stdout().lock());
    let result = report(arguments, &mut out);
    match result.and_then(|is_fine| out.flush().map(|()| is_fine).map_err(Problem::from)) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(Problem::Report(error)) => {
            // Discard the buffered output. Otherwise, `BufWriter` would try to write it again when
            // it is dropped.
            let (_, _) = out.into_parts();
            unwritten(&error)
        }
        Err(Problem::Recording(error)) => {
            eprintln!("{}: {error}", arguments.file.display());
            ExitCode::from(NOTHING_DONE)
        }
    }
}

/// The summary that is printed after a replay.
#[derive(Default)]
struct Summary {
    steps: u64,
    calls: BTreeMap<&'static str, u64>,
    terms: Option<(Term, Term)>,
    /// Each role of the node, with the number of times that the node entered it. A new term in the
    /// same role counts as another time. The roles are in the order of their first appearance.
    roles: Vec<(RoleKind, u64)>,
    last: Option<(RoleKind, Term)>,
}

impl Summary {
    fn add(&mut self, role: RoleKind, term: Term) {
        let (first, last) = self.terms.unwrap_or((term, term));
        self.terms = Some((first.min(term), last.max(term)));
        if self.last.replace((role, term)) == Some((role, term)) {
            return;
        }
        match self.roles.iter_mut().find(|(known, _)| *known == role) {
            Some((_, times)) => *times += 1,
            None => self.roles.push((role, 1)),
        }
    }

    fn print(&self, out: &mut impl Write) -> io::Result<()> {
        let calls: Vec<_> = self
            .calls
            .iter()
            .map(|(method, times)| format!("{times} {method}"))
            .collect();
        writeln!(out, "calls: {}", calls.join(", "))?;
        if let Some((first, last)) = self.terms {
            writeln!(out, "terms: {first} to {last}")?;
        }
        let roles: Vec<_> = self
            .roles
            .iter()
            .map(|(role, times)| format!("{role} ({times})"))
            .collect();
        writeln!(
            out,
            "roles, with the number of times that the node entered them: {}",
            roles.join(", ")
        )
    }
}

/// Replays the recording and writes the report. Returns `true` if there was no problem and the
/// replay reached the requested step.
fn report(arguments: &Arguments, out: &mut impl Write) -> Result<bool, Problem> {
    let file = BufReader::new(File::open(&arguments.file).map_err(RecordingError::from)?);
    let mut replay = Replay::<MemStorage>::new(Recording::open(file)?);
    if arguments.dump {
        replay = replay.told();
    }
    let mut summary = Summary::default();
    let mut is_fine = true;
    let mut last_step = None;
    let divergence = loop {
        let replayed = match replay.next_step() {
            Ok(Some(replayed)) => replayed,
            Ok(None) => break None,
            Err(ReplayError::Diverged(divergence)) => break Some(divergence),
            Err(ReplayError::Recording(error)) => return Err(error.into()),
        };
        if replayed.method == "new" {
            introduce(&replay, out)?;
        }
        if arguments.dump {
            writeln!(out, "{replayed}")?;
        }
        if let Some(panic) = &replayed.panic {
            is_fine = false;
            writeln!(
                out,
                "step {} panics, in the recording and in this replay: {panic}",
                replayed.step
            )?;
        }
        if replayed.is_cut {
            writeln!(out, "the recording ends within step {}", replayed.step)?;
        }
        summary.steps += 1;
        last_step = Some(replayed.step);
        *summary.calls.entry(replayed.method).or_default() += 1;
        if let Some(node) = replay.node() {
            summary.add(node.role(), node.current_term());
        }
        if arguments.until == Some(replayed.step) {
            break None;
        }
    };
    summary.print(out)?;
    match replay.end() {
        Some(End::Damaged { at }) => {
            is_fine = false;
            writeln!(out, "end: {}", End::Damaged { at })?;
        }
        Some(end @ (End::Closed | End::Full | End::Open | End::Torn { .. })) => {
            writeln!(out, "end: {end}")?;
        }
        None => {}
    }
    let is_whole = show_node(arguments, &replay, last_step, out)?;
    if let Some(divergence) = divergence {
        report_divergence(arguments, &mut replay, &divergence, out)?;
        return Ok(false);
    }
    if summary.steps == 0 {
        writeln!(
            out,
            "there is no whole step in the recording, so nothing was replayed"
        )?;
    }
    writeln!(out, "{} steps replayed, no divergence", summary.steps)?;
    Ok(is_fine && is_whole)
}

/// Prints a divergence. If changed rules can be its cause, `--dump` continues with the recorded
/// results.
fn report_divergence(
    arguments: &Arguments,
    replay: &mut Replay<MemStorage>,
    divergence: &Divergence,
    out: &mut impl Write,
) -> Result<(), Problem> {
    writeln!(out, "divergence at {divergence}")?;
    if !replay.has_earlier_rules() {
        return Ok(());
    }
    writeln!(
        out,
        "the rules of the node have changed since this recording; replay it with the release that has \
         written it; --dump prints the remaining steps as they were recorded"
    )?;
    if arguments.dump {
        while let Some((step, text)) = replay.read_step()? {
            if arguments.until.is_some_and(|until| step > until) {
                return Ok(());
            }
            writeln!(out, "{step} {text}")?;
        }
        if let Some(end) = replay.end() {
            writeln!(out, "end: {end}")?;
        }
    }
    Ok(())
}

/// Prints the status of the node if `--until` is set. Returns whether the replay reached the step
/// that `--until` selects. Without `--until`, returns whether the replay completed at least one
/// step.
fn show_node(
    arguments: &Arguments,
    replay: &Replay<MemStorage>,
    last_step: Option<u64>,
    out: &mut impl Write,
) -> io::Result<bool> {
    let Some(until) = arguments.until else {
        return Ok(last_step.is_some());
    };
    let is_reached = last_step == Some(until);
    if !is_reached {
        writeln!(
            out,
            "step {until} is not reached; this is the status after the last step:"
        )?;
    }
    if let Some(node) = replay.node() {
        writeln!(out, "{:#?}", node.status())?;
    }
    Ok(is_reached)
}

fn introduce(replay: &Replay<MemStorage>, out: &mut impl Write) -> io::Result<()> {
    let here = env!("CARGO_PKG_VERSION");
    let release = replay.release().unwrap_or(here);
    match replay.node() {
        Some(node) => {
            writeln!(out, "node {}, recorded by release {release}", node.id())?;
            writeln!(out, "{:?}", node.config())?;
        }
        None => writeln!(
            out,
            "a node that did not start, recorded by release {release}"
        )?,
    }
    if release != here {
        writeln!(
            out,
            "this program is release {here}; its results can differ although both releases are correct"
        )?;
    }
    Ok(())
}

//! `almadia-harness model`: explores all states that small clusters can reach.
//!
//! Owns the command-line arguments and the report. The exploration is in `almadia_harness::model`.

use std::io::{self, Write};
use std::process::ExitCode;
use std::time::Instant;

use almadia_harness::model;

/// Explores all states that small clusters can reach, and checks the safety properties of Raft.
#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// The name of the only preset to explore. A preset is a cluster with the events that can
    /// happen in it. By default, the command explores all presets.
    #[arg(long, value_name = "NAME")]
    preset: Option<String>,
}

pub(crate) fn run(arguments: &Arguments) -> ExitCode {
    let mut presets = model::presets();
    if let Some(name) = &arguments.preset {
        presets.retain(|preset| preset.name == name);
        if presets.is_empty() {
            let names = model::presets();
            let names: Vec<&str> = names.iter().map(|preset| preset.name).collect();
            eprintln!(
                "error: there is no preset {name}; choose one of: {}",
                names.join(", ")
            );
            return ExitCode::from(super::NOTHING_DONE);
        }
    }
    super::reporting(|out| explore(&presets, out))
}

fn explore(presets: &[model::Preset], out: &mut dyn Write) -> io::Result<ExitCode> {
    let mut states = 0;
    let mut violations = 0;
    for preset in presets {
        let start = Instant::now();
        let found = model::explore(preset);
        writeln!(
            out,
            "{}: {} states, {} actions, {} machines, depth {}, {:.1} s ({})",
            preset.name,
            found.states,
            found.actions,
            found.machines,
            found.depth,
            start.elapsed().as_secs_f64(),
            preset.bounds,
        )?;
        out.flush()?;
        states += found.states;
        if let Some(finding) = found.finding {
            violations += 1;
            writeln!(out, "{finding}")?;
        }
    }
    writeln!(out, "states {states}, violations {violations}")?;
    Ok(if violations == 0 {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

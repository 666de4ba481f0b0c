//! Runs another program that must succeed, and reports its duration or its failure.

use std::error::Error;
use std::io::{self, Write};
use std::process::Command;
use std::time::Instant;

type Outcome<T> = Result<T, Box<dyn Error>>;

/// Runs a program, prints `what` and the time it took, and returns its standard output.
///
/// Its output is only shown if it fails. The error then contains all of it.
pub(crate) fn run(what: &str, command: &mut Command) -> Outcome<String> {
    print!("{what} ... ");
    io::stdout().flush()?;
    let started = Instant::now();
    let result = quietly(command);
    let end = if result.is_ok() { "ok" } else { "FAILED" };
    println!("{end}, {:.1} s", started.elapsed().as_secs_f64());
    result
}

/// Runs a program and returns its standard output.
pub(crate) fn quietly(command: &mut Command) -> Outcome<String> {
    let program = command.get_program().to_string_lossy().into_owned();
    let output = command
        .output()
        .map_err(|error| format!("{program} does not start: {error}"))?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    if output.status.success() {
        return Ok(text(&output.stdout));
    }
    let arguments: Vec<_> = command.get_args().map(|it| it.to_string_lossy()).collect();
    Err(format!(
        "{}{}\n`{program} {}` failed ({})",
        text(&output.stdout),
        text(&output.stderr),
        arguments.join(" "),
        output.status,
    )
    .into())
}

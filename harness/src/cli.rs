//! The commands of the program `almadia-harness`, with one file for each command.
//!
//! Owns the exit codes that all commands share, and the handling of errors when a report is
//! written. A command exits with 0 if it has found no problem, and with 1 if it has found a
//! problem. A command that could not do its work exits with [`NOTHING_DONE`].

#[cfg(feature = "host")]
pub(crate) mod host;
pub(crate) mod model;
pub(crate) mod multi;
pub(crate) mod play;
pub(crate) mod replay;
pub(crate) mod scripts;
pub(crate) mod sim;
pub(crate) mod spec;
pub(crate) mod storage;
pub(crate) mod timeline;

use std::io::{self, ErrorKind, Write};
use std::process::ExitCode;

/// The exit code of a command that could not do its work, for example because an input file is
/// missing.
pub(crate) const NOTHING_DONE: u8 = 2;

/// The seeds of the runs of a command.
#[derive(Debug, clap::Args)]
pub(crate) struct Seeds {
    /// The number of runs.
    #[arg(long = "seeds", value_name = "N")]
    count: u64,
    /// The first seed.
    #[arg(long, value_name = "S", default_value_t = 0)]
    from: u64,
}

impl Seeds {
    /// Like [`reporting`], unless the last seed is too large.
    fn reporting(&self, run: impl FnOnce(&mut dyn Write) -> io::Result<ExitCode>) -> ExitCode {
        let Self { count, from } = *self;
        if from.checked_add(count.saturating_sub(1)).is_none() {
            eprintln!(
                "error: the last seed would be too large; reduce `--seeds` ({count}) or `--from` ({from})"
            );
            return ExitCode::from(NOTHING_DONE);
        }
        reporting(run)
    }

    fn all(&self) -> impl Iterator<Item = u64> {
        (0..self.count).map(|run| self.from + run)
    }
}

/// Runs a command that writes its report to standard output, and returns its exit code. If the
/// report cannot be written, returns the result of [`unwritten`].
pub(crate) fn reporting(run: impl FnOnce(&mut dyn Write) -> io::Result<ExitCode>) -> ExitCode {
    let mut out = io::stdout().lock();
    let result = run(&mut out);
    match result.and_then(|code| out.flush().map(|()| code)) {
        Ok(code) => code,
        Err(error) => unwritten(&error),
    }
}

/// Returns the exit code of a command whose report could not be written. Prints `error`, unless the
/// reader of the report has closed the pipe.
pub(crate) fn unwritten(error: &io::Error) -> ExitCode {
    /// The exit code if the reader of the output has exited, for example `head`. By default, the
    /// signal SIGPIPE ends a program that continues to write. A shell then reports this exit code.
    const NOBODY_READS: u8 = 141;
    if error.kind() == ErrorKind::BrokenPipe {
        return ExitCode::from(NOBODY_READS);
    }
    eprintln!("error: the report cannot be written: {error}");
    ExitCode::from(NOTHING_DONE)
}

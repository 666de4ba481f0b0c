//! Builds a program with cargo, and finds its path.

use std::error::Error;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use cargo_metadata::Message;

type Outcome<T> = Result<T, Box<dyn Error>>;

/// Runs this build command, and returns the path of the program `name`. The command may also build
/// other programs.
pub(crate) fn build(name: &str, cargo: &mut Command) -> Outcome<PathBuf> {
    let built = cargo
        .args(["--message-format", "json-render-diagnostics"])
        .stderr(Stdio::inherit())
        .output()?;
    if !built.status.success() {
        return Err("the program does not build".into());
    }
    let program = Message::parse_stream(&*built.stdout).find_map(|message| match message {
        Ok(Message::CompilerArtifact(it)) if it.target.name == name => it.executable,
        Ok(_) | Err(_) => None,
    });
    Ok(program.ok_or("cargo built no such program")?.into())
}

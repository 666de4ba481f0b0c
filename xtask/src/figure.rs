//! `cargo xtask figure`: draws the figure that shows how costs grow.
//!
//! The program `peers-growth` measures and draws. This module only passes the path of the figure.

use std::error::Error;
use std::path::Path;
use std::process::Command;

/// Runs the measurements, prints their table, and writes the figure.
pub(crate) fn run(root: &Path) -> Result<(), Box<dyn Error>> {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let status = Command::new(cargo)
        .current_dir(root)
        .args(["run", "--quiet", "--profile", "bench"])
        .args(["--package", "almadia-peers", "--bin", "peers-growth", "--"])
        .args(["--svg", "docs/growth.svg"])
        .status()?;
    if status.success() {
        Ok(())
    } else {
        Err("nothing was drawn".into())
    }
}

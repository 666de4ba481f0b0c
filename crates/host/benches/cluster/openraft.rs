//! Three processes of openraft. Their program is in `benches/openraft`.

use std::error::Error;
use std::path::Path;
use std::process::Command;

use crate::processes::Hosts;

/// Builds the program, and starts it.
pub(crate) fn start(directory: &Path) -> Result<Hosts, Box<dyn Error>> {
    let manifest = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../benches/openraft/Cargo.toml");
    let target = Path::new(env!("CARGO_TARGET_TMPDIR")).join("openraft");
    let mut build = Command::new(env!("CARGO"));
    build
        .args(["build", "--release", "--locked", "--manifest-path"])
        .arg(manifest);
    if !build.arg("--target-dir").arg(&target).status()?.success() {
        return Err(
            "cannot build the peer. Run this benchmark in a clone of the repository".into(),
        );
    }
    Hosts::start_program(target.join("release/openraft-peer"), "openraft", directory)
}

//! Three processes of openraft. Their program is in `benches/openraft`.

use std::error::Error;
use std::path::Path;
use std::process::Command;

use crate::processes::{Hosts, Load};

/// No tuning is the fastest one for all loads.
const TUNINGS: [&str; 4] = ["plain", "wait", "threads", "threads and wait"];

/// Builds the program, and returns the cluster whose tuning is the fastest one for this load.
pub(crate) fn start(directory: &Path, load: Load) -> Result<Hosts, Box<dyn Error>> {
    let manifest = Path::new(env!("CARGO_MANIFEST_DIR")).join("../openraft/Cargo.toml");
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
    let mut best: Option<(f64, &str, Hosts)> = None;
    for tuning in TUNINGS {
        let program = target.join("release/openraft-peer");
        let mut hosts = Hosts::start_program(program, tuning, directory)?;
        let speed = hosts.measure(load)?.per_second() + hosts.measure(load)?.per_second();
        if best.as_ref().is_none_or(|it| speed > it.0) {
            best = Some((speed, tuning, hosts));
        }
    }
    let (_, tuning, hosts) = best.ok_or("there is no tuning")?;
    println!("the fastest tuning of openraft: {tuning}");
    Ok(hosts)
}

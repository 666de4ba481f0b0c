//! `cargo bench -p almadia-host --bench cluster [-- NAMES...]` starts the benchmark in the folder `benches/cluster` of the
//! repository. That is a package of its own, so that the examples do not build its libraries.

use std::os::unix::process::CommandExt;
use std::process::Command;
use std::{env, io};

fn main() -> io::Result<()> {
    // Without this argument, cargo runs this program as a test.
    if !env::args().any(|it| it == "--bench") {
        return Ok(());
    }
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["bench", "--package", "almadia-cluster-bench", "--"]);
    Err(cargo.args(env::args_os().skip(1)).exec())
}

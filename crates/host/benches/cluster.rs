//! `cargo bench -p almadia-host --bench cluster [--
//! NAMES...]` starts the benchmark in the folder `benches/host/cluster` of the repository. That is a
//! package of its own, so that the examples do not build its libraries.

#[path = "../../../benches/common/cargo.rs"]
mod cargo;

use std::process::ExitCode;

fn main() -> ExitCode {
    match cargo::arguments()
        .is_none_or(|it| cargo::call("almadia-host-bench", &["bench", "--bench", "cluster"], &it))
    {
        true => ExitCode::SUCCESS,
        false => ExitCode::FAILURE,
    }
}

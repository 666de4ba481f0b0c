//! `cargo bench -p almadia-proto --bench codec` starts the benchmark in the folder `benches/codec`
//! of the repository.

#[path = "../../benches/common/cargo.rs"]
mod cargo;

use std::process::ExitCode;

fn main() -> ExitCode {
    match cargo::arguments().is_none_or(|it| cargo::call("almadia-codec-bench", &["bench"], &it)) {
        true => ExitCode::SUCCESS,
        false => ExitCode::FAILURE,
    }
}

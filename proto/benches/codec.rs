//! `cargo bench -p almadia-proto --bench codec` starts the benchmark in the folder `benches/peers`
//! of the repository.

#[path = "../../benches/common/cargo.rs"]
mod cargo;

use std::process::ExitCode;

fn main() -> ExitCode {
    match cargo::arguments()
        .is_none_or(|it| cargo::call("almadia-peers", &["bench", "--bench", "codec"], &it))
    {
        true => ExitCode::SUCCESS,
        false => ExitCode::FAILURE,
    }
}

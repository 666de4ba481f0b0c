//! The tests of the host's behaviour, as one program, which is built and linked once.
//!
//! `cargo test -p almadia-host-tests log::` runs the tests of one module.

mod cluster;
mod log;
#[cfg(target_os = "linux")]
mod power;
mod simulation;
mod situations;

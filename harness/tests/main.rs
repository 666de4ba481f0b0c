//! The integration tests of the harness, as one program, which is built and linked once.
//!
//! Owns only the list of the modules. `cargo test -p almadia-harness storage::` runs the tests of
//! one module.

#[cfg(feature = "cli")]
#[path = "../../tests/common"]
mod common {
    pub(crate) mod pages;
}
#[cfg(feature = "cli")]
mod cli;
mod embedder;
mod faulty_embedders;
#[cfg(feature = "cli")]
mod host_log;
#[cfg(feature = "host")]
mod host_mixes;
#[cfg(feature = "host")]
mod host_scenarios;
#[cfg(feature = "cli")]
mod host_transcripts;
mod interaction;
mod lockstep;
mod lost_disks;
mod many_groups;
mod mistakes;
mod mixed;
mod model;
mod multi;
mod omitted_duties;
#[cfg(feature = "cli")]
mod pages;
mod play;
#[path = "../src/raft_rs/common.rs"]
mod raft_rs_common;
mod ready_order;
mod recorder;
mod rolling_upgrade;
mod scenarios;
mod scripts;
mod seeds;
#[cfg(feature = "host")]
mod service;
mod storage;
mod timeline;
mod topologies;
mod trace;
mod transcripts;

//! The integration tests of the core, as one program, which is built and linked once.
//!
//! Owns only the list of the modules. `cargo test paper::` runs the tests of one module.

mod any_message;
mod any_storage;
mod architecture;
mod bad_calls;
mod bad_messages;
mod bad_storage;
mod changes;
mod common;
mod compatibility;
mod durability;
mod duties;
mod embedding;
mod errors;
mod examples;
mod growth;
mod links;
mod memory;
mod mistakes;
mod paper;
mod progress;
mod properties;
mod quiet;
mod replication;
mod replies;
mod scenarios;
mod serialization;
mod steady;
mod tracing;
mod witness;
mod wording;

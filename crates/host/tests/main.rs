//! The integration tests of the host, as one program, which is built and linked once.

mod architecture;
mod cluster;
mod engine;
mod log;
mod queue;
mod simulation;
mod tutorial;

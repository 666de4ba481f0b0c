//! The tests of `almadia-host` that read its files or start its examples. `behaviour.rs` lists the tests of its behaviour.

mod architecture;
mod examples;
mod tutorial;

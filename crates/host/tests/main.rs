//! The tests of `almadia-host` that read its files or start its examples.
//!
//! The tests of its behaviour are a package of their own, in `tests/host/` of the repository:
//! `cargo test -p almadia-host-tests`.

mod architecture;
mod examples;
mod tutorial;

//! The integration tests of the database, as one program, which is built and linked once.
//!
//! Owns only the list of the modules. `cargo test -p almadia-store tls::` runs the tests of one
//! module.

#[path = "../../../tests/common"]
mod common {
    pub(crate) mod pages;
}
mod admin;
mod bad_input;
mod check;
mod cli;
mod connections;
mod damage;
mod dashboard;
#[cfg(feature = "format-1")]
mod format_1;
mod full_disk;
mod health;
mod limits;
mod local;
mod operators;
mod pages;
mod placement;
mod reconnect;
mod regions;
mod restores;
mod tls;
mod upgrade;

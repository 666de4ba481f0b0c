//! The tests of `almadia-http`. They all use the wallet of the example.

mod access;
mod backups;
mod calls;
mod exactly_once;
mod files;
mod leaders;
mod operating;
mod pages;
mod processes;
mod released;
mod single;
mod tool;
#[path = "../examples/wallet/wallet.rs"]
mod wallet;

//! The tests of `almadia-http`. Most of them use the wallet of the example.

mod access;
mod backups;
mod calls;
mod exactly_once;
mod files;
mod leaders;
mod limits;
mod operating;
mod pages;
mod processes;
mod program;
mod proxies;
mod released;
mod single;
mod tenants;
mod tool;
mod types;
#[path = "../examples/wallet/wallet.rs"]
mod wallet;

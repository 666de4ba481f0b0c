//! The tests of `almadia-http`. Most of them use the wallet of the example.

mod access;
#[cfg(unix)]
mod backups;
mod calls;
mod evictions;
mod exactly_once;
mod feeds;
#[cfg(unix)]
mod files;
mod leaders;
#[cfg(unix)]
mod limits;
mod operating;
mod pages;
mod platforms;
mod processes;
#[cfg(unix)]
mod program;
mod proxies;
#[cfg(unix)]
mod released;
mod single;
#[path = "../examples/coordination/store.rs"]
mod store;
mod tenants;
#[cfg(unix)]
mod tool;
mod types;
#[path = "../examples/wallet/wallet.rs"]
mod wallet;

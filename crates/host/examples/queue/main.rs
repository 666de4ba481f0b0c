//! A job queue with leases that survives the loss of any host. `docs/tutorial.md` explains it.
//!
//! `cargo run -p almadia-host --example queue -- --local` starts three hosts on this machine.

mod queue;
mod server;

fn main() -> Result<(), server::Error> {
    server::main()
}

//! Version 2 of the example `queue`. It can replace version 1 on one host after the other.

mod queue;
#[path = "../queue/server.rs"]
mod server;

fn main() -> Result<(), server::Error> {
    server::main()
}

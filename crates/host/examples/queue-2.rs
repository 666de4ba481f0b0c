//! Version 2 of the example `queue`. It can replace version 1 on one host after the other.

/// The server of version 1, with the service of version 2.
mod queue {
    pub(crate) mod server;

    pub(crate) use crate::queue_2::queue::{Command, Queue, Reply};
}

mod queue_2 {
    pub(crate) mod queue;
}

fn main() -> Result<(), queue::server::Error> {
    queue::server::main()
}

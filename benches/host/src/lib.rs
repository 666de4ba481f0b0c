//! The programs whose writes are compared: the floor, plain groups, and placed services.
//!
//! `cost-count` runs them on one thread, and counts their work. The benchmark in `benches/host/cluster`
//! runs them as processes, and measures their time.

mod floor;
mod machines;

pub use self::floor::Floor;
pub use self::machines::{LastValue, Tenant};

/// The number of hosts. Each one has a replica of each group.
pub const HOSTS: usize = 3;
/// The command of each write.
pub const COMMAND: [u8; 128] = [7; 128];

/// The result of a step of a benchmark.
pub type Outcome<T = ()> = Result<T, Box<dyn std::error::Error>>;

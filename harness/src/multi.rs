//! A simulator for [`almadia::multi`]: machines with key ranges that split and move, with faulty
//! networks, slow logs, failing engines and crashes.
//!
//! [`run`] makes the random run of a seed. [`run_with`] does so with your own run loop, which is a
//! [`Process`]. A [`World`] runs the same machines under your control. [`MemLog`] is a log for any
//! test of a set.
//!
//! ```
//! let counts = almadia_harness::multi::run(7)?;
//! println!("{counts}");
//! # Ok::<(), almadia_harness::multi::Violation>(())
//! ```
//!
//! After each step, these rules must hold:
//!
//! * A group has one leader in each term, and equal entries at equal indexes.
//! * No replica votes twice in a term, lowers its term, or returns after its removal.
//! * Each range in an engine equals a model at its position, and overlaps no other one.
//! * Each caller ends at most once, and a call that has certainly failed is never applied.
//! * A read sees each write that any machine had applied when the read began.
//!
//! After the faults, the machines must [come to rest](World::settle).

mod engine;
mod judge;
mod keys;
mod log;
mod process;
mod random;
mod report;
mod rest;
mod world;

pub use self::engine::{Caller, Ranges};
pub use self::keys::KEYS;
pub use self::log::{MemLog, MemReader};
pub use self::process::{Io, Outcome, Process, Request, Set, StandardLoop};
pub use self::random::{run, run_with};
pub use self::report::{Call, Counts, Situation, Violation};
pub use self::world::World;

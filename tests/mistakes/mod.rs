//! Programs that take the defaults, and make one mistake. Each gets the right result or a refusal.
//!
//! `group.rs` has the correct program, and each test changes one of its steps.

mod calls;
mod discarded;
mod group;
mod loops;
mod starts;

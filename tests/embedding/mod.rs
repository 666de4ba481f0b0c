//! What a run loop can rely on over time, and what happens when it forgets a duty.
//!
//! Owns small clusters that are driven as an embedder drives them: by ticks, through `Ready`, with
//! a network that delays or loses messages. Each test reproduces a fault that was found in
//! practice.

mod adapter;
mod background;
mod changes;
mod drive;
mod duties;
mod elections;
mod loops;
mod order;
mod sleep;
mod snapshots;
mod starts;
mod tickets;
mod world;

//! `almadia-raft` beside raft 0.7.0, which is its floor here. So a ratio below 1 is a gain.
//!
//! Both crates run the same program, with its storage in memory and three nodes in one thread.

#![expect(
    clippy::duplicate_mod,
    reason = "the same program runs with both crates"
)]

mod ours;
mod theirs;

use crate::timing::{median, report, time_blocking};

/// The crates take turns, so that other work on the machine hits both.
const TURNS: usize = 41;

/// The times are those of one round, which commits some commands.
pub(crate) fn drop_in() {
    for (commands, bytes, rounds) in [(1, 100, 5000), (32, 100, 500), (32, 4096, 200)] {
        let (mut ours, mut theirs) = (ours::group::Group::new(), theirs::group::Group::new());
        let (own, other): (Vec<_>, Vec<_>) = (0..TURNS)
            .map(|_| {
                let own = time_blocking(|| (0..rounds).for_each(|_| ours.round(commands, bytes)));
                let other = || (0..rounds).for_each(|_| theirs.round(commands, bytes));
                (own / rounds, time_blocking(other) / rounds)
            })
            .unzip();
        let size = format!("{commands}x{bytes}");
        report("drop-in", size, median(own), median(other));
    }
}

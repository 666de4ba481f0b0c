//! Profiles of clusters whose membership changes follow each other at once.
//!
//! Owns the faults in these clusters. `simulation/faults.rs` keeps their messages across restarts.

use super::{Membership, Profile};

/// The prefix of the name of every such profile.
const PREFIX: &str = "hurried";

const LATE_CALLS: &str = "hurried-late-calls";
const LOSING_COMMITS: &str = "hurried-lost-commits";

impl Profile {
    /// Returns the profiles in which leaders receive a membership change in most steps. Messages
    /// outlast the restarts of their senders and receivers. In the last two profiles, run loops
    /// call `apply_conf_change` late, and disks lose their commit index.
    #[must_use]
    pub fn hurried() -> Vec<Self> {
        let of = |name, membership| Self {
            learners: 2,
            others: 0,
            change: 900,
            propose: 50,
            compact: 5,
            crash: 30,
            restart: 300,
            ..Self::faulty(name, 3).changing(membership)
        };
        vec![
            of("hurried", Membership::OneStep),
            of("hurried-joint", Membership::Joint).asynchronous(),
            of("hurried-bare", Membership::Joint).bare(),
            of("hurried-unpersisted", Membership::OneStep)
                .asynchronous()
                .applying_unpersisted(),
            Self {
                compact: 600,
                crash: 5,
                drop: 150,
                ..of(LATE_CALLS, Membership::Joint).asynchronous()
            },
            Self {
                save: 10,
                ..of(LOSING_COMMITS, Membership::Joint)
            },
        ]
    }

    /// Returns each of these profiles in turn, except for the last two.
    pub(super) fn hurried_of(round: u64) -> Self {
        let all = Self::hurried();
        all[usize::try_from(round).unwrap_or(0) % (all.len() - 2)]
    }

    pub(crate) fn keeps_messages(&self) -> bool {
        self.name.starts_with(PREFIX)
    }

    pub(crate) fn has_late_calls(&self) -> bool {
        self.name == LATE_CALLS
    }

    pub(crate) fn loses_commits(&self) -> bool {
        self.name == LOSING_COMMITS
    }
}

//! The released paths of items that now belong to the parts of the engine. Their types and
//! signatures cannot change.

/// Building blocks of a host, for programs that bring their own threads and connections.
///
/// These parts lack the decisions that keep a whole host working, such as the limit of the log and
/// the supervision of connections. Use [`Host`](crate::Host) instead.
#[deprecated(note = "use `Host`, which makes the decisions that these parts lack")]
pub mod engine {
    /// The commands in the log entries of a group.
    pub mod command {
        pub use crate::machine::command::{LogCommand, Request};
    }

    /// The bootstrap of a new cluster by hosts that start with empty directories.
    pub mod formation {
        pub use crate::cluster::bootstrap::agreement::{Formation, Next, Waiting};
        pub use crate::membership::identity::{ClusterId, Greeting, Identity, Member, Plan};
        pub use crate::membership::ids::HostId as ReplicaId;
    }

    /// One Raft group on one host.
    pub mod group {
        pub use crate::group::raft::Group;
    }

    /// The wanted members of a group, and the steps that lead to them.
    pub mod members {
        pub use crate::membership::members::{Members, NamesChange};
        pub use crate::membership::steps::Step;
    }

    /// The detection of failed hosts.
    pub mod pace {
        pub use crate::membership::liveness::{ALIVE_TICKS, Liveness};
    }

    /// The output of a Raft node.
    pub mod pipeline {
        pub use crate::group::pipeline::Work;
        pub use crate::machine::replica::Task;
    }

    /// The recovery of a cluster that has lost the majority of its hosts.
    pub mod recovery {
        pub use crate::machine::recovery::{begin_with_state, look_ahead, replace_log, replay};
        pub use crate::storage::extent::{
            LogExtent as Reach, entries_from, later_entries, reaches, take_over,
        };
    }

    /// The replicated state of a group.
    pub mod replica {
        pub use crate::error::replica::ReplicaError;
        pub use crate::machine::replica::{Applied, Replica, first_voters};
    }

    /// The results of applied writes. They prevent a write from being applied twice.
    pub mod requests {
        pub use crate::machine::results::{Admission, MAX_UNFINISHED, Origin, RequestId, Requests};
    }

    /// The detection of hosts that run with an old copy of their directory.
    pub mod starts {
        pub use crate::membership::starts::{Start, Starts, Verdict};
    }

    /// The durable state of a group: its log and its last snapshot.
    pub mod storage {
        pub use crate::storage::group::{
            GroupStorage, is_to_recover, read_first_voters, write, write_durable,
            write_first_voters, write_snapshot, write_to_recover,
        };
    }
}

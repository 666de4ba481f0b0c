//! The recovery of groups that have lost their majority.
//!
//! One host leads the `procedure`. It needs no leader, and no replica has to run:
//!
//! 1. **Plan.** Each remaining host reports its `inventory`: the hosts that it knows, and the
//!    replicas (copies) that it stores. From these, `decision` finds the affected groups and their
//!    best copies. The `plan` shows the result, and nothing has changed yet.
//! 2. **Fence.** Each remaining host stores a fence that excludes the lost ones. It freezes its
//!    replicas of the affected groups: they enter a new term, and ignore all earlier ones. New
//!    inventories give their final positions. The best copy of each group, the survivor, then gets
//!    the entries that it lacks from the replica with the latest log.
//! 3. **Continue.** The catalog learns the new replicas. The survivor gets one more entry, the
//!    reset, which makes it the only voter. That entry commits its whole log.
//! 4. **Clean up.** The other replicas follow the new leader with the data that they have, and get
//!    their votes back in the usual way.
//!
//! Each step only adds to the logs, and the inventories show what an earlier attempt has done. So
//! any host can repeat the procedure.
//!
//! The `agent` of a running host serves the requests in `protocol`, also for backups. `changes` and
//! `copies` do the work on the files. `offline` is the recovery on a stopped host, and `single`
//! that of one placed group.

mod agent;
mod changes;
mod copies;
mod decision;
mod inventory;
pub(crate) mod offline;
mod participants;
pub(crate) mod plan;
mod procedure;
mod protocol;
mod single;
#[cfg(test)]
mod tests;

pub(crate) use self::agent::{
    Agent, AgentDone, DelegatedRequest, LocalReplicas, RecoveryCall, describe_cluster,
};
pub(crate) use self::copies::is_last_chunk;
pub(crate) use self::procedure::{apply, plan};
#[cfg(test)]
pub(crate) use self::protocol::ReplicaPosition;
pub(crate) use self::protocol::{
    AddressedRequest, Copied, CopyRequest, EntryRange, Failure, HostClient, LeaderPosition,
    Outcome, PauseRequest, Positions, RecoveryRequest, Reply, SessionId,
};
pub(crate) use self::single::recover_group;

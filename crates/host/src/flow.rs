//! Flow control: the rules that keep a cluster useful when a link, a disk or a state machine is its
//! bottleneck.
//!
//! ```text
//! caller --> admission --------> leader's log --> budget of the peer --> connection --> follower's log
//!            waits, or is shed   waits for the    groups take turns      short          delays its receipts
//!                ^               disk                    ^                                   |
//!                +-- result                              +------------ receipt --------------+
//! ```
//!
//! Work in a log or in a connection cannot be dropped. So each of these queues has a `window`,
//! which keeps it short. The excess waits on the host of its caller, where it costs the cluster
//! nothing.
//!
//! | module | decides |
//! |---|---|
//! | `admission` | when a call is sent, and which waiting calls are shed |
//! | `report` | what a leader tells its callers about its latency without a queue |
//! | `work_times` | how long a state machine needs for the calls of each host |
//! | `batch_model` | which part of the time of a batch belongs to each host |
//! | `budget` | which group may send entries, commands or answers to a peer |
//! | `fair_queue` | whose turn is next in a budget or in a pool |
//! | `disk` | how much may wait for the own disk, when it hangs, and which disks are clearly slower than others |
//! | `repair` | when writers are slowed for a replica that has to catch up |
//! | `apply_lag` | whether a state machine is too far behind to lead |
//! | `unapplied` | whether a retried write is still in the log, and when a write is retried |
//! | `bottlenecks` | which resources the status names |
//!
//! These modules know neither Raft nodes nor connections.
//! `host_engine/{flow,admission,reports}.rs`, `group/groups/budgets.rs`,
//! `group/compaction/repairs.rs`, `placement/replies.rs` and `transport/receipts.rs` connect them.
//! No rule here affects safety: each one only delays work, or drops a call that was never sent or a
//! write that is in the log.

mod admission;
mod apply_lag;
mod batch_model;
mod bottlenecks;
mod budget;
mod disk;
mod fair_queue;
mod repair;
mod report;
mod unapplied;
mod window;
mod work_times;

pub(crate) use self::admission::{
    Admissible, AdmissionControl, CallSink, Deadline, GroupState, OnOverload, Resolved, WHOLE_GROUP,
};
pub(crate) use self::apply_lag::ApplyLag;
pub(crate) use self::bottlenecks::{Bottlenecks, Resource};
pub(crate) use self::budget::{Budget, Priority, Sender};
pub(crate) use self::disk::{DiskPace, PeerDisks};
pub(crate) use self::repair::{CatchUp, RepairProgress, RepairStage};
pub(crate) use self::report::{
    CallKind, FlowReport, LeaderTimes, PathTimes, ReportRequest, ReportTable,
};
pub(crate) use self::unapplied::{Unapplied, reliable_delay_ticks};
pub(crate) use self::work_times::{MachineWork, WorkSource, WorkTimes};

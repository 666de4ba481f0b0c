//! The Raft groups on this host. Groups on all hosts and placed groups use the same code.
//!
//! * `raft` is the Raft node of one group, with its unfinished `writes` and `reads`. `pipeline`
//!   has its unfinished writes to the log.
//! * `running` adds the callers of the group, and the condition of its state machine. Other parts
//!   reach the Raft node only through its `facts` and `orders`.
//! * `groups` owns all running groups. It passes messages and ticks to them, and lets idle ones
//!   sleep. A function that only reads them takes a `GroupsView`.
//! * `life_cycle` opens, closes and removes groups. `opener` is its job.
//! * `compaction` decides which groups save their state, and which writes wait for room in the log.
//! * `scrubber` reads the stored files in the background, and has damaged ones replaced.
//!
//! The way of a message: `Groups::step` passes it to the Raft node, and marks the group as touched.
//! In the next round, `Groups::run_ready_loop` adds the new entries to the batch of the log, sends
//! the answers, and starts a job for the committed entries.

mod compaction;
mod groups;
mod idle_clock;
mod life_cycle;
mod observer;
mod opener;
mod peers;
pub(crate) mod pipeline;
mod proposals;
pub(crate) mod raft;
mod reads;
mod running;
mod scrubber;
mod watchdog;
mod write_queue;
mod writes;

pub(crate) use self::compaction::{Compaction, CompactionDone};
pub(crate) use self::groups::{FinishedTask, GroupDone, Groups, GroupsView, HostHealth};
pub(crate) use self::life_cycle::{LifeCycle, LifeDone, LifeEvent, OpenRequest, Opened};
pub(crate) use self::proposals::{Proposals, WriteNumber, WriteResult};
pub(crate) use self::running::{FailedEvaluation, OwnCommand, RunningGroup};
pub(crate) use self::scrubber::{Scrubbed, Scrubber};
pub(crate) use self::write_queue::WriteQueue;
pub(crate) use self::writes::Writes;

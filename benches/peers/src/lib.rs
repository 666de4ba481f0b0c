//! Clusters of openraft and omnipaxos, for the comparison with almadia.
//!
//! Both do other work than a Raft core does, and their modules say which. Each runs in one thread,
//! on a store in memory. The store of openraft is written here, because the one that comes with it
//! is for tests. The workloads, and the nodes of almadia and raft-rs, are in `almadia-benches`.

pub mod omnipaxos_cluster;
pub mod openraft_cluster;
pub mod openraft_store;

//! The health checks of whole hosts that need more than keepalives. They work with and without
//! placement.
//!
//! Some run in the background, every `PROBE_TICKS`. They find the running hosts that cannot reach
//! each other, which leaders and the planner then avoid (`partitions`). They also notice an
//! outdated catalog (`lag`), and keep the wanted number of voters (`voters`). A new host learns
//! which member it may have to replace, or that its name is taken (`joining`).
//!
//! The others answer a [`HealthRequest`] of an operator, which `Engine::serve_health_request`
//! passes to them:
//!
//! * Do calls through this host succeed? One group that answers is enough (`serving`).
//! * Is this host completely ready? Each group that it should run has to work (`local`).
//! * Can some hosts be stopped? Each group has to keep a working majority (`stopping`).
//! * Are the replicas of all groups equal (`checksums`)?
//!
//! The hosts exchange [`Message`]s in `Frame::HealthCheck`. None of them wakes a group, and safety
//! depends on none of them.

pub(crate) mod checksums;
pub(crate) mod joining;
mod lag;
pub(crate) mod local;
mod partitions;
pub(crate) mod serving;
pub(crate) mod stopping;
mod voters;

use serde::{Deserialize, Serialize};
use tokio::sync::oneshot::Sender;

use self::local::{Inspected, InspectionScope, UnreadyGroup};
pub(crate) use self::partitions::PartitionDetector;
use self::serving::{ProbeStep, ProbedGroups, Sampler};
use self::stopping::{ClusterReplicas, ReplicaReport, StopChecks};
pub(crate) use self::voters::VoterKeeper;
use crate::cluster::scatter_gather::RpcId;
use crate::error::WriteError;
use crate::log::GroupId;
use crate::membership::{HostId, Probation};
use crate::placement::machine::encode;
use crate::status::Verification;
use crate::transport::{Frame, Transport};

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Message {
    Probe(partitions::Probe),
    /// The sender cannot reach these running hosts.
    #[serde(rename = "Cuts")]
    PartialPartitions(Vec<HostId>),
    Zone(String),
    /// The name of the receiver, which is not wanted, and the members that do not answer.
    Vacancies(String, Vec<String>),
    /// Asks for the replicas of the receiver.
    #[serde(rename = "Call")]
    ListReplicas(RpcId),
    /// One part of the answer, and the number of all parts. They can arrive in any order.
    #[serde(rename = "Answer")]
    Replicas(RpcId, Vec<ReplicaReport>, usize),
    /// The index of the catalog of the sender.
    CatalogAt(u64),
    /// The answer of a host whose catalog has this higher index.
    CatalogAhead(u64),
    /// Only small packets pass between the sender and this host.
    Blocked(HostId),
    /// The sender has put the receiver on probation.
    Probation(Probation),
    /// The name of the receiver, and the address of the running member that has it.
    NameTaken(String, String),
}

/// Messages with their receivers.
pub(crate) type HealthOutbox = Vec<(HostId, Message)>;

/// A call of a handle.
pub(crate) enum HealthRequest {
    CollectReplicas(Sender<Result<ClusterReplicas, WriteError>>),
    Inspect(InspectionScope, Sender<Vec<Inspected>>),
    /// One step of a readiness probe, and the group that has answered this probe.
    ProbeStep(
        ProbedGroups,
        Option<GroupId>,
        Sender<Result<ProbeStep, UnreadyGroup>>,
    ),
    Verify(GroupId, Sender<Result<Verification, WriteError>>),
}

pub(crate) struct HealthChecks {
    pub(crate) partitions: PartitionDetector,
    pub(crate) voters: VoterKeeper,
    pub(crate) stop_checks: StopChecks,
    pub(crate) lag: lag::CatalogLag,
    pub(crate) sampler: Sampler,
    pub(crate) duplicate_names: joining::DuplicateNames,
}

impl HealthChecks {
    pub(crate) fn new(start: u32) -> Self {
        Self {
            partitions: PartitionDetector::default(),
            voters: VoterKeeper::default(),
            stop_checks: StopChecks::new(start),
            lag: lag::CatalogLag::default(),
            sampler: Sampler::default(),
            duplicate_names: joining::DuplicateNames::default(),
        }
    }
}

/// Reports that only small packets pass between this host and `peer`, so that all members test
/// their paths to both. The faulty host would otherwise stay half connected.
pub(crate) fn announce_blocked(peer: HostId, members: Vec<HostId>, transport: &mut Transport) {
    for member in members {
        transport.test_path(member);
        send(vec![(member, Message::Blocked(peer))], transport);
    }
}

/// Encodes each message, and sends it to its host in a `Frame::HealthCheck`.
pub(crate) fn send(messages: HealthOutbox, transport: &mut Transport) {
    for (to, message) in messages {
        transport.send(to, Frame::HealthCheck(encode(&message).into()));
    }
}

#[cfg(test)]
#[test]
fn the_released_bytes_stay() {
    use crate::testing::samples;
    samples::pin::<Message>("checkup", encode, crate::placement::machine::decode);
}

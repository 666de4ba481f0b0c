//! The job that opens a group: it restores the state, and starts the Raft node.
//!
//! The lasting memory of a group is then not mixed with the buffers of the engine, whose allocation
//! would become slow.

use std::sync::{Arc, LazyLock};

use almadia::{Applied, Config, LogId, LogIndex, NodeId, StartError, Storage, Term};
use parking_lot::Mutex;

use super::observer::GroupEventLog;
use super::raft::Group;
use super::running::RunningGroup;
use crate::clock::Tick;
use crate::error::OpenError;
use crate::machine::{AnyReplica, Applier, Callers, Opening, Origin, StateSource, StateSummary};
use crate::membership::{Directed, FIRST_GROUP, ReplicaKey};
use crate::service::{Checks, KindVersion};
use crate::settings::Settings;
use crate::status::published::GroupStatus;
use crate::storage::read_recovery_freeze;
use crate::tuning::{ELECTION_TICKS, TERMS_WITHOUT_WRITES};

pub(crate) type OpenResult = Result<(Box<RunningGroup>, StateSummary), OpenError>;

/// One group that has to be opened.
pub(crate) struct Opener {
    pub(crate) key: ReplicaKey,
    pub(crate) replica: Arc<dyn AnyReplica>,
    pub(crate) opening: Opening,
    pub(crate) seed: u64,
}

impl Opener {
    /// Restores the state machine and builds the Raft node of a group. Returns the group with a
    /// summary of its state. This can block.
    pub(crate) fn open(self, settings: &Settings, status: GroupStatus) -> OpenResult {
        let key = self.key;
        let replica = self.replica;
        let mut opening = self.opening;
        let placed = opening.beginning.placed();
        // `Some` exactly for a placed replica, and true if the catalog wants this host as the
        // leader.
        let campaigns = placed.map(|it| it.campaigns);
        let is_inert = placed.is_some_and(|it| it.is_inert);
        if let Some(placed) = placed {
            opening.origin.replica = placed.replica.0;
            opening.voters = placed.founders.clone();
        }
        // A derived group begins with a state that no log entry contains. A replica with an empty
        // log lacks it, and must not campaign.
        let is_derived = matches!(opening.beginning, StateSource::Derived(_));
        let is_catalog = matches!(opening.beginning, StateSource::Catalog);
        let is_to_lead =
            campaigns.unwrap_or_else(|| is_to_lead(&opening) && !has_only_elections(&opening));
        let origin = opening.origin;
        let divergence = opening.divergence;
        let snapshots = Arc::clone(&opening.snapshots);
        let freeze = read_recovery_freeze(&opening.log);

        let (storage, mut summary) = replica.open(opening)?;
        let applied = applied(summary.last_applied, &storage)?;
        let config = config(settings, origin, applied, self.seed)?;
        let me = config.id();
        let members = Arc::clone(&summary.members);
        let event_log = Arc::new(GroupEventLog {
            id: key.group,
            event_log: settings.event_log.clone(),
        });
        let mut raft = Group::open(
            config,
            storage,
            origin,
            members,
            settings.replace_ticks(),
            Some(event_log),
        )?;
        if key.group != FIRST_GROUP && !settings.has_leases {
            // A lease counts the ticks of all hosts of the group, so the clock must not slow down.
            raft = raft.resting_when_idle();
        }
        if is_derived {
            raft = raft.with_first_state();
        }
        let lacks_state = is_derived && raft.node().last_log() == LogId::ZERO;
        if campaigns.is_some() {
            static UNDIRECTED: LazyLock<Arc<Directed>> = LazyLock::new(Arc::default);
            raft.set_directed(Arc::clone(summary.directed.as_ref().unwrap_or(&UNDIRECTED)));
        }
        // So a host that restarts knows its replicas and its routes without a leader.
        raft.stores_commits = is_catalog;
        // If the log records a recovery from the loss of a quorum, the replica enters its term and
        // waits for it. The term 0 has no effect.
        raft.freeze_for_recovery(Term(freeze.map_or(0, |it| it.term)));
        // A sole voter has no leader to wait for, and disturbs no other node.
        let is_alone = campaigns.is_some() && raft.node().membership().voters() == [me];
        if (is_to_lead || is_alone) && !lacks_state {
            raft.campaign();
        }
        raft.fetch_in_jobs();

        let applier = Applier::new(key, replica, Callers::new(origin), snapshots);
        let mut group = RunningGroup::new(raft, applier, Arc::new(Mutex::new(status)));
        // Only a service has rules. `Checks` compares the replicas, and also keeps the version and
        // the timer of a service.
        let rules = summary.hooks.take().map(|it| *it);
        group.is_service = rules.is_some();
        let own = (me, key.start);
        let applied = summary.last_applied.index.0;
        group.checks = Checks::new(own, rules, (settings, divergence), applied).map(Box::new);
        if let Some(checks) = &mut group.checks {
            checks.opened_with = group.raft.node().last_log().index.0;
            if campaigns.is_some() {
                checks.set_kind(KindVersion::UNKNOWN, Tick::START);
            }
        }
        group.set_inert(is_inert);
        group.is_checking = group.checks.is_some();
        Ok((Box::new(group), summary))
    }
}

/// Joins the position of a state machine with its members, which the storage has received from it.
/// The log cannot confirm them, because a recovery replaces the members without a change.
fn applied(last: LogId, storage: &impl Storage) -> Result<Applied, StartError> {
    let members = storage.initial_state()?.conf_state;
    Ok(Applied::from_parts_unchecked(last, members))
}

/// Builds the configuration of a Raft node whose state machine has reached `applied`. `origin` has
/// the id of the replica and the number of this start. `seed` randomizes the election timeouts.
fn config(
    settings: &Settings,
    origin: Origin,
    applied: Applied,
    seed: u64,
) -> Result<Config, OpenError> {
    let node = NodeId::new(origin.replica).ok_or(OpenError::Identity)?;
    let ticks = ELECTION_TICKS as u32;
    Config::builder(node)
        .heartbeat_interval_ticks(ticks / 10)
        .election_timeout_ticks(ticks)
        .max_election_timeout_ticks(2 * ticks)
        .lead_until_replaced(true)
        .empty_repeated_probes(true)
        .max_message_bytes(settings.max_message_bytes())
        .lease_reads(settings.has_leases)
        .incarnation(origin.start)
        .applied(applied)
        // Followers apply their entries in batches, unless they know that a read waits.
        .reads_wait_for_apply(false)
        .seed(seed)
        .build()
        .map_err(|_| OpenError::Identity)
}

/// Returns whether this host starts an election at once, so that a new group does not wait for an
/// election timeout. For each group, exactly one of its first voters does this. The groups are
/// distributed evenly among the voters.
fn is_to_lead(opening: &Opening) -> bool {
    let voters = &opening.voters.voters;
    let position = opening.log.id().0.wrapping_sub(FIRST_GROUP.0) as usize % voters.len().max(1);
    voters.get(position).map(|it| it.get()) == Some(opening.origin.replica)
}

/// Returns whether at least `TERMS_WITHOUT_WRITES` terms have passed within the last
/// `TERMS_WITHOUT_WRITES` entries, so that the log shows little but elections. A host that fails
/// right after each start may have caused this, by winning each election. It then has to let the
/// others go first.
fn has_only_elections(opening: &Opening) -> bool {
    let log = &opening.log;
    let index = LogIndex(log.last_index().0.saturating_sub(TERMS_WITHOUT_WRITES));
    let earlier = log.term(index).unwrap_or_else(|_| log.begins_after().term);
    log.hard_state().current_term.0 >= earlier.0.saturating_add(TERMS_WITHOUT_WRITES)
}

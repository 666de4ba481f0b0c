//! A run as data: the initial cluster and all actions.
//!
//! Owns the setup of a cluster and the replay of actions on it. `simulation.rs` creates random
//! scenarios, and `shrink.rs` shortens them.

use std::any::Any;
use std::panic::{self, AssertUnwindSafe};

use crate::action::Action;
use crate::checker::Checks;
use crate::cluster::Cluster;
use crate::dice::Dice;
use crate::disk::EmbedderFault;
use crate::embedder::{Embedder, Simulated};
use crate::host::{DiskMode, Life, Settings};
use crate::node::Kind;
use crate::profile::{Mix, Profile};
use crate::recorder::Options;
use crate::stats::Stats;
use crate::trace::Trace;
use crate::violation::{Violation, ViolationKind};

/// The initial setup of one machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MachineSetup {
    /// The implementation that the machine runs.
    pub kind: Kind,
    /// The settings of the node.
    pub settings: Settings,
    /// The way in which the run loop writes to the disk.
    pub mode: DiskMode,
    /// The fault of the run loop or the disk.
    pub fault: EmbedderFault,
}

impl MachineSetup {
    /// Returns a random machine for the given profile.
    pub(crate) fn random(settings: Settings, profile: &Profile, dice: &mut Dice) -> Self {
        let mut settings = settings;
        if dice.chance(profile.priority) {
            settings.priority = i64::try_from(dice.below(3)).unwrap_or(0);
        }
        let mode = if dice.chance(profile.asynchronous) {
            DiskMode::Asynchronous
        } else {
            DiskMode::Synchronous
        };
        let Mix {
            raft_rs, embedding, ..
        } = profile.mix;
        let kind = if dice.chance(raft_rs) {
            Kind::RaftRs(embedding)
        } else {
            Kind::Almadia
        };
        Self {
            kind,
            settings,
            mode,
            fault: profile.fault,
        }
    }
}

/// The initial cluster of a run, and all actions. Equal scenarios produce equal runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scenario {
    /// The seed of the run. It determines all random decisions that are not stored in `actions`.
    pub seed: u64,
    /// The number of voters at the start. The voters have the lowest ids.
    pub voters: u64,
    /// The number of learners at the start. Their ids follow the ids of the voters.
    pub learners: u64,
    /// The machines of all nodes, in the order of their ids: first the voters, then the learners.
    /// All further nodes are not members at the start.
    pub machines: Vec<MachineSetup>,
    /// The enabled checks.
    pub checks: Checks,
    /// The actions, in order.
    pub actions: Vec<Action>,
}

impl Scenario {
    /// Returns whether any machine runs raft-rs at the start.
    #[cfg(feature = "raft-rs")]
    pub(crate) fn is_mixed(&self) -> bool {
        let mut machines = self.machines.iter();
        machines.any(|machine| machine.kind != Kind::Almadia)
    }

    /// Creates the cluster. No node has started yet.
    pub(crate) fn cluster<E: Embedder>(&self, recording: Option<Options>) -> Cluster<E> {
        let mut cluster = Cluster::of_machines(self, recording);
        cluster.panics = false;
        cluster.is_instant = false;
        cluster.set_checks(self.checks);
        cluster.choose_driven();
        cluster
    }

    /// Runs all actions, until the first violation.
    ///
    /// # Errors
    ///
    /// The first violation.
    pub fn play(&self) -> Result<Stats, Violation> {
        self.play_with::<Simulated>()
    }

    /// Runs all actions with your own store and state machine.
    ///
    /// # Errors
    ///
    /// The first violation.
    pub fn play_with<E: Embedder>(&self) -> Result<Stats, Violation> {
        self.play_on(|| self.cluster::<E>(None)).1
    }

    /// Runs all actions, and also returns a trace for [`timeline`](crate::timeline()).
    pub fn trace<E: Embedder>(
        &self,
        name: impl Into<String>,
    ) -> (Option<Trace>, Result<Stats, Violation>) {
        let (cluster, result) = self.play_on(|| {
            let mut cluster = self.cluster::<E>(None);
            cluster.record(name, Trace::DEFAULT_MAX_EVENTS);
            cluster
        });
        (cluster.and_then(|mut it| it.take_trace()), result)
    }

    /// Runs all actions, and records all nodes. Each recording begins when a node starts, and ends
    /// when this node stops or crashes. Returns the recordings with the result.
    pub fn play_recorded<E: Embedder>(
        &self,
        options: Options,
    ) -> (Result<Stats, Violation>, Vec<Life<E>>) {
        let (cluster, result) = self.play_on(|| self.cluster(Some(options)));
        let hosts = cluster.into_iter().flat_map(|cluster| cluster.hosts);
        let lives = hosts.flat_map(|mut host| {
            host.stop();
            host.lives
        });
        (result, lives.collect())
    }

    /// Runs all actions on the cluster that `make` returns. Returns `None` if `make` panics.
    fn play_on<E: Embedder>(
        &self,
        make: impl FnOnce() -> Cluster<E>,
    ) -> (Option<Cluster<E>>, Result<Stats, Violation>) {
        let mut cluster = match caught(self.seed, make) {
            Ok(cluster) => cluster,
            Err(violation) => return (None, Err(violation)),
        };
        let outcome = panic::catch_unwind(AssertUnwindSafe(|| {
            cluster.start_all();
            for action in &self.actions {
                if cluster.violation.is_some() {
                    return;
                }
                cluster.perform(action);
            }
        }));
        let result = cluster.end(outcome);
        (Some(cluster), result)
    }
}

/// Calls `make`, which creates a cluster with the embedder's stores and state machines. Their code
/// can already panic at this time. Converts such a panic into a violation at step 0.
pub(crate) fn caught<T>(seed: u64, make: impl FnOnce() -> T) -> Result<T, Violation> {
    let result = panic::catch_unwind(AssertUnwindSafe(make));
    result.map_err(|payload| Violation {
        seed,
        step: 0,
        kind: ViolationKind::Panicked(panic_text(payload.as_ref())),
    })
}

impl<E: Embedder> Cluster<E> {
    /// Returns the result of a run. `outcome` contains the panic, if there was one.
    pub(crate) fn end(
        &mut self,
        outcome: Result<(), Box<dyn Any + Send>>,
    ) -> Result<Stats, Violation> {
        if let Err(payload) = outcome {
            let kind = ViolationKind::Panicked(panic_text(payload.as_ref()));
            self.violation = None;
            self.check(Err(kind));
        }
        self.check(self.checker.check_history());
        self.violation.take().map_or_else(|| Ok(self.stats()), Err)
    }
}

/// Returns the message of a panic.
pub(crate) fn panic_text(payload: &(dyn Any + Send)) -> String {
    let text = payload.downcast_ref::<&str>().copied();
    let text = text.or_else(|| payload.downcast_ref::<String>().map(String::as_str));
    text.unwrap_or("the panic has no message").into()
}

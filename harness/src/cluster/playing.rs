//! Plays a scenario on a new cluster.

use std::any::Any;
use std::panic::AssertUnwindSafe;
use std::panic::{self};

use super::Cluster;
use crate::embedder::{Embedder, Simulated};
use crate::host::Life;
use crate::panics::panic_text;
use crate::recorder::Options;
use crate::scenario::Scenario;
use crate::stats::Stats;
use crate::trace::Trace;
use crate::violation::{Violation, ViolationKind, caught};

impl Scenario {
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

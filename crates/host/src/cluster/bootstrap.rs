//! The time in which this host belongs to no cluster yet.
//!
//! `agreement` decides with the greetings of the other hosts. This module makes each decision
//! durable before other hosts learn of it.

pub(crate) mod agreement;

use self::agreement::{Formation, Next, Waiting};
use crate::membership::{ClusterId, Greeting};
use crate::status::problem::Problem;
use crate::storage::{Storage, Written};
use crate::transport::Transport;

pub(crate) struct Bootstrap {
    agreement: Formation,
    is_storing: bool,
}

impl Bootstrap {
    /// Begins the bootstrap, and greets the listed addresses. `cluster` becomes the id of a cluster
    /// that this host plans. With `only_joins`, the host never forms one.
    pub(crate) fn new(cluster: ClusterId, only_joins: bool, transport: &mut Transport) -> Self {
        let mut agreement = Formation::new(transport.greeting.clone(), cluster);
        if only_joins {
            agreement = agreement.only_joining();
        }
        transport.greet();
        Self {
            agreement,
            is_storing: false,
        }
    }

    /// Records the greeting from an address. If one host now appears at several addresses, these
    /// are resolved and asked again.
    pub(crate) fn greeted(&mut self, address: &str, greeting: Greeting, transport: &mut Transport) {
        let earlier = self.agreement.ambiguous().clone();
        self.agreement.greeted(address, greeting);
        for address in self.agreement.ambiguous().difference(&earlier) {
            transport.resolve_again(address);
        }
    }

    pub(crate) fn tick(&mut self) {
        self.agreement.tick();
    }

    /// Announces the new identity in the greeting of this host. Called when it is durable, because
    /// other hosts must not learn of it earlier.
    pub(crate) fn stored(&mut self, storage: &Storage, transport: &mut Transport) {
        transport.greeting.identity = storage.metadata.identity.clone();
        self.is_storing = false;
        transport.greet_with_news();
    }

    /// Takes the next step towards forming or joining a cluster. Returns `Ok(true)` when the first
    /// group can start, and `Ok(false)` while a changed identity is being persisted. `Err` is not a
    /// failure: it contains the reason why this host still waits, for its status.
    pub(crate) fn advance(
        &mut self,
        storage: &mut Storage,
        transport: &Transport,
    ) -> Result<bool, String> {
        let callers = Vec::from_iter(
            transport
                .foreign_hosts()
                .map(|(address, _)| address.as_str()),
        );
        self.agreement.is_expected = !callers.is_empty();
        if self.is_storing {
            return Ok(false);
        }
        match self.agreement.decide() {
            Next::Start => return Ok(true),
            Next::Wait(Waiting::ForCluster)
                if !callers.is_empty() && transport.problems().next().is_none() =>
            {
                return Err(format!(
                    "the hosts at {} belong to an existing cluster, and call this one. Add one of them to the list of the cluster, and \
                     recover it if it has lost its majority. To form a new cluster, stop them",
                    callers.join(", ")
                ));
            }
            Next::Wait(waiting) => {
                return Err(explain(&waiting, transport.problems().next()));
            }
            Next::Store => {
                storage.metadata.identity = self.agreement.identity().clone();
                // When this write is durable, the engine calls `stored`. No decision is made until
                // then.
                storage.store_metadata(Written::Identity);
                self.is_storing = true;
            }
        }
        Ok(false)
    }
}

/// Describes why the cluster does not form. Does not advise to start a host if the connection to it
/// is the problem.
fn explain(waiting: &Waiting, problem: Option<Problem>) -> String {
    match (waiting, problem) {
        (Waiting::Unreachable(addresses), Some(problem)) => {
            let (addresses, remedy) = (addresses.join(", "), problem.remedy());
            format!("no host answers at {addresses}, and {problem}. {remedy}")
        }
        (Waiting::ForCluster, Some(problem)) => {
            let remedy = problem.remedy();
            format!("no host of a cluster answers, and {problem}. {remedy}")
        }
        (waiting, _) => waiting.to_string(),
    }
}

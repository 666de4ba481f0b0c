//! The connections between the agent of recoveries and the other parts.

use super::Engine;
use crate::recovery::{Agent, DelegatedRequest, LocalReplicas, RecoveryCall, describe_cluster};
use crate::transport::Transport;

impl Engine {
    /// Passes the call of an operator for an unsafe recovery or a backup to the agent, which is the
    /// part that serves both.
    pub(super) fn recover(&mut self, call: RecoveryCall) {
        self.with_agent(|agent, host, transport| {
            agent.call(call, host.groups.now(), host.storage, transport)
        });
        // The agent has used the transport, which may have new events.
        self.handle_transport_events();
    }

    /// Runs `event` on the agent, which serves unsafe recoveries and backups. Then carries out its
    /// pending requests, and sends its replies. Also applies the pauses of writes and splits that a
    /// backup needs.
    pub(super) fn with_agent(
        &mut self,
        event: impl FnOnce(&mut Agent, &mut LocalReplicas<'_>, &mut Transport),
    ) {
        let replicas = &mut LocalReplicas {
            groups: &mut self.groups,
            life_cycle: &mut self.life_cycle,
            storage: &mut self.storage,
            reconciler: &self.placement.reconciler,
        };
        let (agent, transport) = (&mut self.agent, &mut self.transport);
        let (catalog, hosts) = (&mut self.placement.catalog, &self.neighbors.hosts);
        event(agent, replicas, transport);
        while let Some((number, delegated)) =
            agent.next_delegated(transport.cluster.is_some(), replicas)
        {
            match delegated {
                DelegatedRequest::Inventory(only) => {
                    let cluster = describe_cluster(
                        self.random.id(),
                        replicas.groups,
                        catalog,
                        hosts,
                        transport,
                    );
                    agent.report_inventory(number, only, cluster, replicas);
                }
                DelegatedRequest::Positions(pausing) => {
                    agent.positions(number, pausing, self.random.id(), hosts, replicas)
                }
                DelegatedRequest::Change(fence, steps) => {
                    agent.change(number, (fence, steps), hosts, transport, replicas)
                }
            }
        }
        agent.send_replies(transport);
        self.compaction.pause_writes(agent.backups.stops_writes());
        catalog.delays_splits = agent.backups.delays_splits(self.groups.now());
        // A recovery has emptied the damaged copy of the catalog. This host acts on it again from
        // this index on.
        if let Some(usable_from) = agent.emptied_catalog.take() {
            catalog.begin_again(usable_from);
        }
    }
}

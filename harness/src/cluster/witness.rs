//! Witnesses in a simulated cluster.
//!
//! Owns how a machine becomes a witness, which nodes know the witness, and which payloads the
//! transport removes. Also prepares the most dangerous crash of a leader: only the witness has
//! received the leader's last entry.

use almadia::{Message, NodeId, Storage};

use super::Cluster;
use crate::digest::Digest;
use crate::embedder::{Embedder, Store};
use crate::trace::What;

impl<E: Embedder> Cluster<E> {
    /// Restarts a machine as a witness. Has no effect if the machine has stored any data.
    pub(super) fn become_witness_at(&mut self, at: usize) {
        let disk = &self.hosts[at].disk.durable;
        let is_new =
            disk.last_index() == Ok(Default::default()) && disk.hard_state() == Default::default();
        if !is_new || self.hosts[at].is_witness {
            return;
        }
        self.crash_at(at, 0, false);
        self.hosts[at].is_witness = true;
        // Hide the witness only if no machines can join later. In this case, a committed entry
        // never depends on a single data node and the witness.
        self.hides_witnesses = self.seed % 4 == 0 && at + 1 == self.hosts.len();
        self.tell(at, || What::Note {
            text: "is a witness from now on".into(),
        });
        self.start(at);
        for at in 0..self.hosts.len() {
            self.report_witnesses_at(at);
        }
    }

    /// Returns whether the cluster has a witness.
    pub(crate) fn has_witness(&self) -> bool {
        self.hosts.iter().any(|host| host.is_witness)
    }

    /// Reports to a node which members are witnesses. In some runs, this happens only after all
    /// faults have ended. These runs test that committed entries stay safe if the nodes do not know
    /// the witnesses.
    pub(super) fn report_witnesses_at(&mut self, at: usize) {
        if self.hides_witnesses {
            return;
        }
        let witnesses = self.hosts.iter().filter(|host| host.is_witness);
        let witnesses: Vec<NodeId> = witnesses.map(|host| host.id).collect();
        for witness in witnesses {
            let own = self.hosts[at].id;
            self.regroup_at(at, |groups| groups.note_witness(witness, own));
            self.call(at, |node| node.set_witness(witness));
        }
    }

    /// Reports to the nodes which members are witnesses, if this was hidden until now.
    pub(super) fn reveal_witnesses(&mut self) {
        if std::mem::take(&mut self.hides_witnesses) {
            for at in 0..self.hosts.len() {
                self.report_witnesses_at(at);
            }
        }
    }

    /// Returns the message as the transport delivers it. The transport often removes the payloads
    /// of messages to a witness. During faults, the transport sometimes treats a data node as a
    /// witness, and the data node must then reject the message.
    pub(super) fn without_payloads(&self, mut message: Message) -> Message {
        if !self.has_witness() {
            return message;
        }
        let is_for_witness = self
            .hosts
            .iter()
            .any(|host| host.id == message.to && host.is_witness);
        let dice = Digest::of(&(self.seed, self.now, self.stats.delivered, message.to));
        let is_mistake = !self.is_instant && dice % 50 == 0;
        if (is_for_witness && dice % 2 == 0) || (!is_for_witness && is_mistake) {
            message.remove_payloads();
        }
        message
    }

    /// Proposes an entry, and delivers the leader's messages only to the witnesses. Loses all other
    /// messages of the leader. The caller then stops the leader, and the remaining nodes must still
    /// be able to elect a new leader.
    pub(super) fn fail_after_witness_was_served(&mut self, leader: u64) {
        if !self.has_witness() {
            return;
        }
        self.propose_own(self.position(leader));
        let witnesses = self.hosts.iter().filter(|host| host.is_witness);
        let witnesses: Vec<NodeId> = witnesses.map(|host| host.id).collect();
        while self
            .deliver_one(|message| message.from.get() == leader && witnesses.contains(&message.to))
        {
        }
        self.drop_messages(|message| message.from.get() == leader || message.to.get() == leader);
    }
}

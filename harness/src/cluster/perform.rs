//! The effect of each action on a cluster.
//!
//! Owns the meaning of every [`Action`]. Must not decide when an action happens.

use almadia::{HardState, LogIndex, NodeId, Storage};

use super::Cluster;
use crate::action::{Action, MachineAction, Request};
use crate::embedder::{Embedder, Store};
use crate::kind::Kind;
use crate::node::Node;
use crate::trace::What;
use crate::unreliable::Answers;

impl<E: Embedder> Cluster<E> {
    /// Carries out an action.
    pub fn perform(&mut self, action: &Action) {
        match action {
            Action::Step => {
                self.stats.steps += 1;
                self.now += 1;
                if let Some(translator) = &mut self.translator {
                    translator.step(self.stats.steps);
                }
                self.network.release(self.now);
                self.send_due_reports();
            }
            Action::At(node, action) => {
                if let Some(at) = self.find(*node) {
                    self.perform_at(at, *action);
                }
            }
            Action::Ask(node, request) => {
                if let Some(at) = self.find(*node) {
                    self.ask(at, request.clone());
                }
            }
            Action::Deliver(place) => {
                if let Some(message) = self.network.take_from(*place) {
                    self.deliver(message);
                }
            }
            Action::Lose(place) => {
                if let Some(message) = self.network.take_from(*place) {
                    self.lose(&message);
                }
            }
            Action::Delay(place, steps) => {
                if let Some(message) = self.network.take_from(*place) {
                    self.tell_note(message.from, || {
                        let kind = message.body.kind();
                        format!("its {kind} to {} takes {steps} steps more", message.to)
                    });
                    self.network.delay(message, self.now + steps);
                }
            }
            Action::Duplicate(place) => self.network.duplicate(*place),
            Action::Cut { from, to } => {
                let ends = (self.find(*from), self.find(*to));
                if let (Some(_), Some(_)) = ends {
                    self.cut(*from, *to);
                }
            }
            Action::Join { node, like } => self.join(*node, *like),
            Action::TryQuorum(choice) => self.try_quorum(*choice),
            Action::Heal => self.heal(),
            Action::RecoverPartitioned => {
                self.return_commits();
                self.recover_partitioned();
            }
            Action::Recover => {
                self.return_commits();
                self.recover();
            }
        }
    }

    /// Returns the position of the given node in the list of machines, or `None` if the node does
    /// not exist.
    pub(super) fn find(&self, id: u64) -> Option<usize> {
        let position = usize::try_from(id).ok()?.checked_sub(1)?;
        (position < self.hosts.len()).then_some(position)
    }

    fn perform_at(&mut self, at: usize, action: MachineAction) {
        match action {
            MachineAction::Tick => self.tick_at(at),
            MachineAction::Ticks(ticks) => self.tick_many_at(at, ticks),
            MachineAction::OweTick => self.owe_tick_at(at),
            MachineAction::SettleClock => self.settle_clock(at),
            MachineAction::Run => self.pump(at),
            MachineAction::Write => drop(self.complete_write(at)),
            MachineAction::Apply => drop(self.apply_job(at)),
            MachineAction::Save => {
                let host = &mut self.hosts[at];
                if !host.lacks_state() {
                    host.disk.keep_machine(&host.machine);
                }
            }
            MachineAction::Compact => drop(self.compact_at(at)),
            MachineAction::Crash { kept, synced } => {
                self.crash_at(at, kept, synced);
                self.plan_power_failure(at);
            }
            MachineAction::Start => {
                if self.hosts[at].node.is_none() {
                    self.start(at);
                }
            }
            MachineAction::StartEmpty => self.start_empty(at),
            MachineAction::CompactUnneeded => self.compact_unneeded(at),
            MachineAction::ApplyChangesEarly => self.hosts[at].sync_commit_of_changes = false,
            MachineAction::UseQuickestOrder => self.hosts[at].has_quickest_order = true,
            MachineAction::Omit(duty) => self.omit_at(at, duty),
            MachineAction::Make(mistake) => self.make_mistake(at, mistake),
            MachineAction::TrustWrites => self.trust_writes_at(at),
            MachineAction::LoseEntriesAfter(kept) => self.lose_log_at(at, Some(LogIndex(kept))),
            MachineAction::LoseEverything => self.lose_log_at(at, None),
            MachineAction::LoseCommit => self.lose_commit_at(at),
            MachineAction::LoseDisk => self.lose_disk_at(at),
            MachineAction::Answer(answers) => self.answer_at(at, answers),
            MachineAction::AllowUnpersisted(allowed) => {
                self.hosts[at].settings.max_apply_unpersisted_entries = u64::from(allowed) * 1000;
            }
            MachineAction::Replace(kind) => self.replace_at(at, kind),
            MachineAction::SetSuccession {
                lead_until_replaced,
                campaign_delay_ticks,
            } => {
                let host = &mut self.hosts[at];
                host.lead_until_replaced = lead_until_replaced;
                host.campaign_delay_ticks = campaign_delay_ticks;
            }
            MachineAction::ForgetMembers => self.forget_members_at(at),
            MachineAction::BecomeWitness => self.become_witness_at(at),
            MachineAction::Install(kind) => self.install_at(at, kind),
            MachineAction::SlowMail => {
                self.network.slow_down(self.hosts[at].id);
                let text = "its mail takes long from now on".into();
                self.tell(at, || What::Note { text });
            }
        }
    }

    /// Replaces a running node with a node of the given kind: almadia or raft-rs.
    fn replace_at(&mut self, at: usize, kind: Kind) {
        if self.hosts[at].node.is_none() {
            return;
        }
        self.crash_at(at, usize::MAX, true);
        self.install_at(at, kind);
        self.start(at);
    }

    /// Sets which kind of node a stopped machine starts next: almadia or raft-rs.
    fn install_at(&mut self, at: usize, kind: Kind) {
        if self.hosts[at].node.is_some() || self.hosts[at].kind == kind {
            return;
        }
        self.hosts[at].kind = kind;
        self.stats.mixed.installed.count(kind);
        #[cfg(feature = "raft-rs")]
        {
            self.talks_in_bytes = true;
        }
        self.tell(at, || What::Note {
            text: format!("is replaced by a node of the kind {kind:?}"),
        });
    }

    /// Lowers the commit index on the disk of a stopped machine to the beginning of its log.
    fn lose_commit_at(&mut self, at: usize) {
        let host = &mut self.hosts[at];
        let durable = &mut host.disk.durable;
        if let (None, false, Ok(first)) = (&host.node, host.is_witness, durable.first_index()) {
            self.checker.has_lost_commits = true;
            host.disk.lost_commit = host.disk.lost_commit.max(durable.hard_state().commit_index);
            durable.set_hard_state(HardState {
                commit_index: first.previous(),
                ..durable.hard_state()
            });
        }
    }

    /// Restarts machines with the commit indexes that they have lost. Without these, a group is
    /// safe, but its only voter may not know that it has a vote.
    fn return_commits(&mut self) {
        for at in 0..self.hosts.len() {
            let lost = std::mem::take(&mut self.hosts[at].disk.lost_commit);
            if lost > self.hosts[at].disk.durable.hard_state().committed() {
                self.crash_at(at, 0, false);
                let durable = &mut self.hosts[at].disk.durable;
                durable.set_hard_state(HardState {
                    commit_index: lost,
                    ..durable.hard_state()
                });
                self.start(at);
            }
        }
    }

    /// Sets whether the node's storage returns correct results, delays them, or fails.
    pub(super) fn answer_at(&mut self, at: usize, answers: Answers) {
        let host = &self.hosts[at];
        // The core's run loop applies entries from memory, but a recorded node may have to read
        // them again. To keep both runs equal, the storage of a node that is run with `drive`
        // answers correctly unless all entries stay in memory.
        let reads_again = host.is_driven && host.settings.max_tail_bytes < 1 << 20;
        if reads_again && answers != Answers::Sound {
            return;
        }
        if let Some(node) = &host.node {
            let before = node.storage().set_answers(answers);
            self.tell_answers(at, before, answers);
        }
    }

    /// Sends a request to a node. Has no effect if the node is down or busy.
    fn ask(&mut self, at: usize, request: Request) {
        match request {
            Request::Campaign => drop(self.call(at, Node::campaign)),
            Request::Propose { number, padding } => {
                self.write_at(at, number, padding);
            }
            Request::Forward {
                number,
                count,
                padding,
            } => self.forward_at(at, number, count, padding),
            Request::Change(change) => self.change_at(at, change),
            Request::GroupCommit(in_force) => self.set_group_commit_at(at, in_force),
            Request::AssignGroup { member, group } => {
                if let Some(member) = NodeId::new(member) {
                    self.assign_group_at(at, member, group);
                }
            }
            Request::Transfer(transferee) => {
                if let Some(transferee) = NodeId::new(transferee) {
                    self.transfer_at(at, transferee);
                }
            }
            Request::Read { context, by_lease } => self.read_at(at, context, by_lease),
            Request::ForgetLeader => drop(self.call(at, Node::forget_leader)),
            Request::StepDown(terms) => drop(self.call(at, |node| node.step_down(terms))),
            Request::Steer(steering) => drop(self.call(at, |node| node.steer(steering))),
            Request::RequestSnapshot => self.request_snapshot_at(at),
            Request::Ping => drop(self.call(at, Node::ping)),
            Request::SetPriority(priority) => {
                self.call(at, |node| node.set_priority(priority));
            }
            Request::SetWindow(peer, window) => {
                if let Some(peer) = NodeId::new(peer) {
                    self.call(at, |node| node.set_window(peer, window));
                }
            }
            Request::SetSkipCommitBroadcast(skip) => {
                self.call(at, |node| node.set_skip_commit_broadcast(skip));
            }
            Request::EntriesFetched(purpose) => {
                self.call(at, |node| node.on_entries_fetched(purpose));
            }
            Request::ReportUnreachable(peer) => {
                if let Some(peer) = NodeId::new(peer) {
                    self.call(at, |node| node.report_unreachable(peer));
                }
            }
        }
    }
}

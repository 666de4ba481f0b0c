//! Witnesses: voters that store terms, indexes and membership changes, but no data.
//!
//! Owns the list of known witnesses, and decides which entries a leader may send to them. Also
//! checks whether only one node has stored the data of the newest committed entry. The group is
//! safe even if a witness is not known: a witness never leads, and a data node stores no entry
//! without its payload (Deviation D11).

use ::core::mem::{replace, take};
use ::core::num::NonZeroU64;
use alloc::boxed::Box;
use alloc::vec::Vec;

use super::core::Core;
use super::leader::Leader;
use super::{Raft, Role};
use crate::config::Config;
use crate::entry::Payload;
use crate::error::{CampaignError, StartError};
use crate::membership::{Membership, MembershipChange};
use crate::progress::Progress;
use crate::quorum::CommitGroups;
use crate::storage::{Storage, StorageError};
use crate::types::{HardState, LogIndex, NodeId};

/// Properties of members that the embedder has reported.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct MemberAttributes {
    pub(crate) groups: CommitGroups,
    /// `None` if no member is known as a witness.
    witnesses: Option<Box<Witnesses>>,
}

/// The members that are known as witnesses, and the information with which a leader decides which
/// entries they may receive.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Witnesses {
    /// The ids of these members, in ascending order. Never empty.
    ids: Vec<NodeId>,
    /// The last index of the log at the last quorum check. Quorum checks take place once per
    /// election timeout. So a data voter that has stored the entry at this index is at most one
    /// election timeout behind.
    checked_at: LogIndex,
    /// The last leader, if this node has not heard from it for an election timeout.
    lost_leader: Option<NodeId>,
    /// On a leader: the index of a membership change that removes the leader's own vote and is not
    /// applied yet.
    removal: Option<LogIndex>,
}

impl Witnesses {
    pub(super) fn contains(&self, member: NodeId) -> bool {
        self.ids.binary_search(&member).is_ok()
    }
}

impl MemberAttributes {
    fn set_witness(&mut self, member: NodeId, is_witness: bool) {
        let mut witnesses = self.witnesses.take().unwrap_or_default();
        match witnesses.ids.binary_search(&member) {
            Err(position) if is_witness => witnesses.ids.insert(position, member),
            Ok(_) if !is_witness => witnesses.ids.retain(|&id| id != member),
            Ok(_) | Err(_) => {}
        }
        self.witnesses = (!witnesses.ids.is_empty()).then_some(witnesses);
    }

    /// Returns the commit group of a member. Group commit requires that voters from at least two
    /// groups have stored an entry. A witness stores no data, so it must not count as the second
    /// group. Therefore it always belongs to the group of the leader.
    pub(super) fn group(&self, member: NodeId, leader: NodeId) -> Option<NonZeroU64> {
        let witnesses = self.witnesses.as_ref();
        let is_witness = witnesses.is_some_and(|it| it.contains(member));
        self.groups.of(if is_witness { leader } else { member })
    }
}

/// Checks that the node does not start from the wrong kind of log. A witness must not use the log
/// of a data node, and a data node must not use the log of a witness. To distinguish the logs, a
/// witness adds a marker to its stored hard state.
///
/// Returns two hard states: the one with which the node starts, and the one that counts as
/// persisted. Usually, both are the stored hard state without the marker. A new witness also starts
/// with the stored hard state, but has not stored the marker yet. To make the node write the
/// marker, the default hard state counts as persisted. As soon as the hard state differs from the
/// default, the node writes it together with the marker. A new witness must have an empty log, and
/// must not have voted.
pub(super) fn check_role(
    config: &Config,
    stored: HardState,
    storage: &impl Storage,
) -> Result<(HardState, HardState), StartError> {
    if stored.is_of_witness() && !config.witness {
        return Err(StartError::LogOfWitness);
    }
    if !stored.is_of_witness() && config.witness {
        let (first_index, last_index) = (storage.first_index()?, storage.last_index()?);
        if first_index <= last_index || stored.voted_for.is_some() {
            return Err(StartError::LogOfDataNode);
        }
        return Ok((stored, HardState::default()));
    }
    Ok((stored.without_marker(), stored.without_marker()))
}

impl<S: Storage> Core<S> {
    /// Returns the hard state as it must be stored. On a witness, it contains the marker of a
    /// witness.
    pub(crate) fn hard_state_to_store(&self) -> HardState {
        if self.config.witness {
            self.hard_state().marked_by_witness()
        } else {
            self.hard_state()
        }
    }

    /// Returns the members that are known as witnesses, if there are any.
    pub(super) fn witnesses(&self) -> Option<&Witnesses> {
        self.attributes.as_ref()?.witnesses.as_deref()
    }

    fn witnesses_mut(&mut self) -> Option<&mut Witnesses> {
        self.attributes.as_mut()?.witnesses.as_deref_mut()
    }

    pub(crate) fn knows_witnesses(&self) -> bool {
        self.witnesses().is_some()
    }

    pub(super) fn is_witness(&self, member: NodeId) -> bool {
        self.witnesses().is_some_and(|it| it.contains(member))
    }

    /// Returns the last entry that this peer may receive now. For a known witness, this is
    /// `witness_end`, the limit for all witnesses. For any other peer, it is the last entry of the
    /// log.
    pub(super) fn end(&self, peer: NodeId, witness_end: Option<LogIndex>) -> LogIndex {
        witness_end
            .filter(|_| self.is_witness(peer))
            .unwrap_or(self.log.last_index())
    }

    /// Returns whether all voters of this membership are known as witnesses. In such a group, no
    /// node could lead.
    pub(super) fn lacks_data_voter(&self, membership: &Membership) -> bool {
        let mut voters = membership.incoming().iter();
        self.knows_witnesses() && voters.all(|&voter| self.is_witness(voter))
    }

    /// Returns whether this payload is a membership change that removes the vote of this node. If
    /// no witness is known, always returns `false`, because only the rules for witnesses need this
    /// information.
    pub(super) fn loses_vote_by(&self, payload: &Payload) -> bool {
        self.knows_witnesses()
            && matches!(payload, Payload::Change(change) if self.loses_vote_after(change))
    }

    fn loses_vote_after(&self, change: &MembershipChange) -> bool {
        let membership = self.membership.changed(change);
        membership.is_ok_and(|it| !it.is_voter(self.id()))
    }

    /// Notes the index of a membership change that removes the vote of this leader. `None` means
    /// that there is no such change.
    pub(super) fn note_removal(&mut self, removal: Option<LogIndex>) {
        if let Some(witnesses) = self.witnesses_mut() {
            witnesses.removal = removal;
        }
    }

    /// Continues the search for the removal of this leader, because `Storage` may have lacked the
    /// entries. It may never have all of them at once, so the search must not begin again.
    pub(super) fn resume_search_for_removal(&mut self) -> Result<(), StorageError> {
        match self.witnesses().and_then(|it| it.removal) {
            Some(index) if self.membership.is_voter(self.id()) => self.find_removal(index),
            Some(_) | None => Ok(()),
        }
    }

    /// Finds a membership change that removes the vote of this leader and is not applied yet, from
    /// the index `first` on. If `Storage` cannot return an entry now, the entry counts as such a
    /// change.
    fn find_removal(&mut self, first: LogIndex) -> Result<(), StorageError> {
        self.log.seal();
        let loses_vote = |change: &MembershipChange| self.loses_vote_after(change);
        let first = first.max(self.log.last_applied().next());
        let removal = self
            .log
            .find_change(first, self.log.last_index(), loses_vote)?;
        self.note_removal(removal);
        Ok(())
    }

    /// Notes that this node has not heard from its leader for an election timeout. If this node
    /// becomes the leader, it sends entries to witnesses even if the lost leader has not stored
    /// them.
    pub(super) fn lose_leader(&mut self, leader: Option<NodeId>) {
        if let (Some(witnesses), Some(_)) = (self.witnesses_mut(), leader) {
            witnesses.lost_leader = leader;
        }
    }

    /// Forgets the lost leader (see `lose_leader`) if `is_found` returns true for its id. There are
    /// two cases. If the lost leader answers a vote request, it is no longer lost. If this node
    /// finds the leader of the current term, the lost leader no longer matters.
    pub(super) fn forget_lost_leader(&mut self, is_found: impl FnOnce(NodeId) -> bool) {
        if let Some(witnesses) = self.witnesses_mut() {
            witnesses.lost_leader.take_if(|leader| is_found(*leader));
        }
    }
}

impl<S: Storage> Raft<S> {
    pub(crate) fn set_witness(&mut self, member: NodeId, is_witness: bool) {
        let is_known = is_witness == self.core.is_witness(member);
        // For this node itself, the setting `witness` decides.
        if self.core.halted.is_some() || member == self.core.id() || is_known {
            return;
        }
        let knew_witnesses = self.core.knows_witnesses();
        let attributes = self.core.attributes.get_or_insert_default();
        attributes.set_witness(member, is_witness);
        if let Role::Leader(leader) = &mut self.role {
            if !knew_witnesses {
                leader.wait_for_all_peers();
                if let Err(error) = self.core.find_removal(LogIndex::ZERO) {
                    self.core.halt(error);
                    return;
                }
            }
            leader.adapt_transfer(&mut self.core);
        }
    }

    /// Returns whether the leader knows witnesses and has a message to send. `drive` calls this
    /// after each write. Witnesses receive only entries that the leader itself has persisted, so
    /// the write can make new messages necessary.
    pub(super) fn owes_witness(&self) -> bool {
        self.core.knows_witnesses()
            && matches!(&self.role, Role::Leader(leader) if leader.has_something_due(&self.core))
    }

    pub(crate) fn has_single_copy(&self) -> bool {
        matches!(&self.role, Role::Leader(leader) if leader.has_single_copy(&self.core))
    }

    /// Returns an error if this node is a witness. A witness never leads, because it has no data to
    /// replicate.
    pub(super) const fn check_stores_data(&self) -> Result<(), CampaignError> {
        if self.core.config.witness {
            Err(CampaignError::Witness)
        } else {
            Ok(())
        }
    }
}

impl Leader {
    /// Prepares a new leader that knows witnesses. Until the first quorum check, it sends an entry
    /// to a witness only after all data voters have stored the entry. There is one exception: it
    /// does not wait for the earlier leader that this node has lost (see `lose_leader`).
    pub(super) fn begin_with_witnesses<S: Storage>(
        &mut self,
        core: &mut Core<S>,
    ) -> Result<(), StorageError> {
        let Some(witnesses) = core.witnesses_mut() else {
            return Ok(());
        };
        witnesses.checked_at = self.term_start;
        let lost_leader = take(&mut witnesses.lost_leader);
        self.wait_for_all_peers();
        if let Some(progress) = lost_leader.and_then(|leader| self.progress_mut(leader)) {
            progress.is_behind = true;
        }
        core.find_removal(LogIndex::ZERO)
    }

    /// Makes witnesses wait for all data voters until the next quorum check. Until then, they
    /// receive an entry only after all data voters have stored it.
    fn wait_for_all_peers(&mut self) {
        for (_, progress) in &mut self.peers {
            progress.is_behind = false;
        }
    }

    /// Finds the peers that are behind at a quorum check. Such a peer has not answered since the
    /// last check, or has not stored the entries that were in the log at the last check. Witnesses
    /// receive entries without waiting for these peers.
    pub(super) fn find_peers_behind<S: Storage>(
        &mut self,
        core: &mut Core<S>,
    ) -> Result<(), StorageError> {
        let last_index = core.log.last_index();
        let Some(witnesses) = core.witnesses_mut() else {
            return Ok(());
        };
        let needed = replace(&mut witnesses.checked_at, last_index);
        for (_, progress) in &mut self.peers {
            progress.is_behind = !progress.recently_active || progress.match_index < needed;
        }
        core.resume_search_for_removal()
    }

    /// Returns the last entry that witnesses may receive now, or `None` if no witness is known.
    pub(super) fn witness_end<S: Storage>(&self, core: &Core<S>) -> Option<LogIndex> {
        core.witnesses()
            .map(|witnesses| self.end_for_witnesses(core, witnesses))
    }

    /// Returns the last entry that this peer may receive now.
    pub(super) fn end_for<S: Storage>(&self, core: &Core<S>, peer: NodeId) -> LogIndex {
        let last_index = core.log.last_index();
        core.witnesses()
            .filter(|witnesses| witnesses.contains(peer))
            .map_or(last_index, |witnesses| {
                self.end_for_witnesses(core, witnesses)
            })
    }

    /// Returns the last entry that a witness may receive now. A witness refuses its vote to every
    /// node whose log is less up-to-date than its own. So an entry that a witness receives too
    /// early could prevent the election of a new leader. A witness receives an entry only under
    /// these conditions:
    ///
    /// * Every data voter that is not behind has stored the entry (see `find_peers_behind`). So the
    ///   witness can vote for each of them.
    /// * The entry can be committed as soon as the witnesses acknowledge it. Sending it earlier has
    ///   no benefit, but a risk: if the few data voters with this entry failed, the witness would
    ///   refuse its vote to all others.
    /// * Another data voter has already stored the entry. This condition applies only to a change
    ///   that removes the vote of this leader, and to all entries after this change.
    fn end_for_witnesses<S: Storage>(&self, core: &Core<S>, witnesses: &Witnesses) -> LogIndex {
        let counts = |progress: &Progress| {
            let has_caught_up =
                progress.recently_active && progress.match_index >= witnesses.checked_at;
            !progress.is_behind || has_caught_up
        };
        let stored = self
            .data_voters(core, witnesses)
            .filter(|progress| counts(progress))
            .map(Progress::match_index)
            .fold(core.durability.log(), LogIndex::min);
        let acknowledged = |voter| {
            if witnesses.contains(voter) {
                LogIndex::MAX
            } else {
                self.acknowledged(core, voter)
            }
        };
        let can_commit = match &core.attributes {
            Some(attributes) if attributes.groups.are_in_force => {
                let group = |voter| attributes.group(voter, core.id());
                core.membership.grouped_index(acknowledged, group).index
            }
            Some(_) | None => core.membership.quorum_index(acknowledged),
        };
        let end = stored.min(can_commit);
        match witnesses.removal {
            Some(removal) if removal > core.log.last_applied() => {
                end.min(self.stored_by_successor(core, witnesses, removal))
            }
            Some(_) | None => end,
        }
    }

    /// Returns the last entry that witnesses may receive from a leader that is about to lose its
    /// vote. The membership change at the index `removal` removes this vote.
    ///
    /// Witnesses receive this change only after another data voter has stored it. Otherwise, the
    /// log of a witness could be more up-to-date than the logs of all remaining data voters. The
    /// witness would then refuse its vote to all of them, and the group could never elect a leader
    /// again.
    fn stored_by_successor<S: Storage>(
        &self,
        core: &Core<S>,
        witnesses: &Witnesses,
        removal: LogIndex,
    ) -> LogIndex {
        self.data_voters(core, witnesses)
            .map(Progress::match_index)
            .fold(removal.previous(), LogIndex::max)
    }

    /// Returns the progress of all peers that are voters and not witnesses.
    fn data_voters<'a, S: Storage>(
        &'a self,
        core: &'a Core<S>,
        witnesses: &'a Witnesses,
    ) -> impl Iterator<Item = &'a Progress> {
        self.peers
            .iter()
            .filter(|&&(peer, _)| core.membership.is_voter(peer) && !witnesses.contains(peer))
            .map(|(_, progress)| progress)
    }

    /// Returns whether only one data voter has stored the newest committed entry, although there
    /// are several voters.
    fn has_single_copy<S: Storage>(&self, core: &Core<S>) -> bool {
        let Some(witnesses) = core.witnesses() else {
            return false;
        };
        // Before the first commit in its term, the leader does not know which entries its peers
        // have stored.
        if !self.has_committed_in_term(core) {
            return false;
        }
        let commit_index = core.log.commit_index();
        let own = core.membership.is_voter(core.id());
        let own_copy = own && core.durability.log() >= commit_index;
        let peers = self.data_voters(core, witnesses);
        let copies =
            peers.filter(|it| it.match_index >= commit_index).count() + usize::from(own_copy);
        let mut peers = self.peers.iter();
        copies <= 1 && peers.any(|&(peer, _)| core.membership.is_voter(peer))
    }
}

//! The steps with which the leader of a placed group reaches its target.
//!
//! A new replica first follows as a learner. When it has the log, one joint change gives it the vote of an old replica.

use almadia::{MemberChange, Membership, NodeId};

use super::steps::{Step, change};

pub(crate) struct Mover<'a> {
    pub(crate) leader: NodeId,
    pub(crate) members: &'a Membership,
    pub(crate) target: &'a [u64],
    /// The replica that should lead afterwards.
    pub(crate) successor: u64,
    /// Whether a replica answers, works, and has the log.
    pub(crate) is_complete: &'a dyn Fn(NodeId) -> bool,
}

impl Mover<'_> {
    pub(crate) fn next_step(&self) -> Option<Step> {
        let (voters, learners) = (self.members.incoming(), self.members.learners());
        let is_wanted = |id: NodeId| self.target.contains(&id.get());
        let mut target = self.target.iter().copied().filter_map(NodeId::new);
        if self.members.is_joint() {
            return None;
        }
        if let Some(&learner) = learners.iter().find(|&&it| !is_wanted(it)) {
            return change([MemberChange::Remove(learner)]);
        }
        if let Some(new) = target.find(|&it| !self.members.contains(it)) {
            return change([MemberChange::AddLearner(new)]);
        }
        let unwanted = voters.iter().copied().filter(|&it| !is_wanted(it));
        let leaving = unwanted.min_by_key(|&it| ((self.is_complete)(it), it == self.leader));
        let staying = || voters.iter().copied().filter(|&it| is_wanted(it));
        let transfer = || {
            let ready = staying().filter(|&it| (self.is_complete)(it));
            ready
                .max_by_key(|it| it.get() == self.successor)
                .map(Step::Transfer)
        };
        if !learners.is_empty() {
            let promotion =
                MemberChange::AddVoter(*learners.iter().find(|&&it| (self.is_complete)(it))?);
            return match leaving {
                Some(old) if old == self.leader => transfer().or_else(|| change([promotion])),
                Some(old) => change([promotion, MemberChange::Remove(old)]),
                None => change([promotion]),
            };
        }
        // The planner may have taken a running replica for lost, and a lost one for running.
        let keeps_majority =
            voters.iter().filter(|&&it| (self.is_complete)(it)).count() > (voters.len() - 1) / 2;
        let is_spare = |&old: &NodeId| {
            if (self.is_complete)(old) {
                staying().all(self.is_complete)
            } else {
                keeps_majority
            }
        };
        match leaving.filter(is_spare)? {
            old if old == self.leader => transfer(),
            old => change([MemberChange::Remove(old)]),
        }
    }
}

//! The order of the steps of a recovery.
//!
//! [`apply`] shows that order. The overview of [`recovery`](super) explains the steps.

use std::collections::BTreeSet;

use almadia::LogIndex;
use bytes::Bytes;

use super::decision::{
    ChosenCopy, GroupCase, GroupDecision, case_of, cases, catalog_founders, decide, is_forgotten,
};
use super::participants::{LostHosts, Participants, RecoveryResult};
use super::plan::RecoveryPlan;
use super::protocol::{
    HostClient, RecoveryAction, RecoveryRequest, RecoveryStep, Reply, decode_entries,
};
use crate::error::recovery::RecoveryError;
use crate::log::GroupId;
use crate::machine::LogCommand;
use crate::membership::{
    CATALOG, ClusterInventory, FIRST_GROUP, HostFence, HostId, RESERVED, ReplicaId, Reset, Target,
    next_recovery_term,
};
use crate::placement::machine::{encode, restore_catalog};
use crate::placement::{
    Amendment, Catalog, CatalogChange, Continuation, Description, Orphan, Policy, RestoreOrigin,
};
use crate::small::SortedMap;
use crate::tuning::ELECTION_TICKS;

/// The number of groups in one command for the catalog.
const AMENDED_GROUPS: usize = 1000;

/// After this number of new inventories, the replicas should have stopped changing.
const MAX_ROUNDS: usize = 10;

/// The steps for each host.
pub(super) type StepsByHost = SortedMap<HostId, Vec<RecoveryStep>>;

/// The entries of a group that one host has to get from another one.
pub(super) struct LogCopy {
    pub(super) group: GroupId,
    pub(super) from: HostId,
    pub(super) to: HostId,
    pub(super) after: LogIndex,
}

/// Why the copying of entries has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LogCopyEnd {
    EndOfLog,
    /// The source has removed the next entries meanwhile, so only a copy of its state helps.
    Compacted,
    /// The source has sent something other than entries.
    Undecodable,
}

/// How one attempt of a recovery has frozen a group.
#[derive(Default)]
pub(super) struct GroupFreeze {
    term: u64,
    /// The hosts whose replicas are frozen.
    pub(super) hosts: BTreeSet<HostId>,
}

/// One attempt to recover a cluster or a group.
pub(super) struct Recovery<'h, H> {
    pub(super) participants: Participants<'h, H>,
    pub(super) catalog: Catalog,
    pub(super) decisions: SortedMap<GroupId, GroupDecision>,
    /// The stopped host that has to get all data.
    offline_host: Option<HostId>,
    /// `None` until the hosts are fenced, and for a single group.
    fence: Option<HostFence>,
    /// The affected groups.
    pub(super) freezes: SortedMap<GroupId, GroupFreeze>,
    /// Whether this is the recovery of a single group, with a given record.
    is_single: bool,
}

/// Returns what a recovery without these hosts would do.
pub(crate) async fn plan(
    hosts: &mut impl HostClient,
    lost: &BTreeSet<String>,
) -> RecoveryResult<RecoveryPlan> {
    let participants = Participants::of_cluster(hosts, LostHosts::Named(lost)).await?;
    Ok(Recovery::of_cluster(participants, None).await?.plan())
}

/// Carries out a plan. Returns what has happened, which can be better than the plan.
pub(crate) async fn apply(
    hosts: &mut impl HostClient,
    plan: &RecoveryPlan,
) -> RecoveryResult<RecoveryPlan> {
    let participants = Participants::of_cluster(hosts, LostHosts::Known(plan.lost_ids())).await?;
    let mut recovery = Recovery::of_cluster(participants, None).await?;
    if recovery.has_work() {
        // The cluster can have changed since the operator has approved the plan.
        plan.check(&recovery.plan())?;
        recovery.check_log_sources().await?;
        recovery.fence().await?;
        recovery.prepare().await?;
        recovery.finish().await?;
    }
    Ok(recovery.plan())
}

impl<'h, H: HostClient> Recovery<'h, H> {
    /// Creates a recovery that has decided nothing yet. `offline_host` is the stopped host of an
    /// offline recovery. `is_single` means that only the one group in `catalog` is recovered,
    /// without fencing any host.
    fn new(
        participants: Participants<'h, H>,
        catalog: Catalog,
        offline_host: Option<HostId>,
        is_single: bool,
    ) -> Self {
        Self {
            participants,
            catalog,
            decisions: SortedMap::new(),
            offline_host,
            fence: None,
            freezes: SortedMap::new(),
            is_single,
        }
    }

    /// Plans the recovery of all groups from the inventories, and changes nothing yet.
    /// `offline_host` is the stopped host of an offline recovery.
    pub(super) async fn of_cluster(
        participants: Participants<'h, H>,
        offline_host: Option<HostId>,
    ) -> RecoveryResult<Self> {
        let mut recovery = Self::new(participants, Catalog::default(), offline_host, false);
        recovery.decide().await?;
        Ok(recovery)
    }

    /// Plans the recovery of one placed group, and changes nothing yet. `catalog` contains only the
    /// record of this group.
    pub(super) async fn of_group(
        participants: Participants<'h, H>,
        catalog: Catalog,
    ) -> RecoveryResult<Self> {
        let mut recovery = Self::new(participants, catalog, None, true);
        recovery.decide().await?;
        Ok(recovery)
    }

    /// Returns the copies and the record of each group that is not deleted.
    pub(super) fn cases(&self) -> SortedMap<GroupId, GroupCase<'_>> {
        cases(&self.participants.inventories, &self.catalog)
    }

    /// Decides about each group from the current inventories. Fails if no readable copy of the
    /// first group remains, because that group stores the members of the cluster.
    async fn decide(&mut self) -> RecoveryResult<()> {
        if !self.is_single {
            self.catalog = self.read_catalog().await?;
        }
        self.decisions = decide(
            &self.participants.inventories,
            &self.cases(),
            self.offline_host,
        );
        if let Some(GroupDecision::NoCopy(damaged)) = self.decisions.get(&FIRST_GROUP) {
            let host = self
                .participants
                .name(damaged.first().copied().unwrap_or(self.participants.me()));
            return Err(RecoveryError::Host(
                host,
                "the first group is damaged on all remaining hosts".to_owned(),
            ));
        }
        Ok(())
    }

    /// Collects the inventories again, and decides again about all groups.
    pub(super) async fn refresh(&mut self) -> RecoveryResult<()> {
        self.participants.refresh().await?;
        self.decide().await
    }

    /// Fetches the catalog from the host with its best copy. Returns an empty catalog if no
    /// readable copy has entries.
    async fn read_catalog(&mut self) -> RecoveryResult<Catalog> {
        let GroupDecision::Continues(choice) =
            case_of(CATALOG, &self.participants.inventories).choose(false, None)
        else {
            return Ok(Catalog::default());
        };
        let host = if choice.log_source.has_state {
            choice.log_source.host
        } else {
            choice.survivor.host
        };
        let snapshot = self
            .participants
            .read(host, RecoveryRequest::Catalog)
            .await?
            .data;
        // A catalog that this host cannot decode counts as that of a newer release.
        restore_catalog(&snapshot).ok_or_else(|| {
            RecoveryError::NeedsUpgrade(self.participants.name(self.participants.me()))
        })
    }

    /// Returns the groups that this recovery continues, each with its chosen copy.
    pub(super) fn choices(&self) -> impl Iterator<Item = (GroupId, &ChosenCopy)> {
        self.decisions
            .iter()
            .filter_map(|(&id, decision)| match decision {
                GroupDecision::Continues(choice) => Some((id, &**choice)),
                GroupDecision::Unaffected | GroupDecision::NoCopy(_) => None,
            })
    }

    pub(super) fn has_work(&self) -> bool {
        self.choices().next().is_some()
    }

    pub(super) fn plan(&self) -> RecoveryPlan {
        RecoveryPlan::new(&self.participants, &self.cases(), &self.decisions)
    }

    /// Sends each host its steps, with the fence if there is one. Returns when all hosts have made
    /// them durable.
    pub(super) async fn change(&mut self, steps: StepsByHost) -> RecoveryResult<()> {
        let requests = steps
            .into_iter()
            .map(|(host, steps)| (host, RecoveryRequest::Change(self.fence.clone(), steps)));
        self.participants
            .ask_all(requests.collect())
            .await
            .map(drop)
    }

    /// Makes all remaining hosts refuse the others. The fence lists the ids of all earlier fences
    /// that it replaces. Its own id is the random number in this host's inventory.
    pub(super) async fn fence(&mut self) -> RecoveryResult<()> {
        let inventories = &self.participants.inventories;
        let earlier = inventories.values().filter_map(|it| it.fence.as_ref());
        self.fence = Some(HostFence {
            id: inventories
                .get(&self.participants.me())
                .map_or(0, |it| it.nonce),
            earlier: earlier
                .flat_map(|it| it.earlier.iter().chain([&it.id]))
                .copied()
                .collect(),
            remaining: inventories.keys().copied().collect(),
            lost: self.participants.lost.clone(),
        });
        let all: StepsByHost = inventories.keys().map(|&it| (it, Vec::new())).collect();
        tracing::warn!(
            remaining = all.len(),
            "a recovery begins: it excludes the lost hosts"
        );
        // Of two recoveries that begin together, one ends at the first host, and has changed
        // nothing.
        self.change(all.keys().take(1).map(|&it| (it, Vec::new())).collect())
            .await?;
        self.change(all).await
    }

    /// Returns the steps that freeze those replicas of the affected groups that this attempt has
    /// not frozen yet, and records them in `freezes`. The first call for a group chooses its new
    /// term.
    fn missing_freezes(&mut self) -> StepsByHost {
        let mut freezes = std::mem::take(&mut self.freezes);
        let mut steps = StepsByHost::new();
        let cases = self.cases();
        // The hosts that will be emptied must not begin to serve a group that has no data yet.
        let needs_freeze = |decision: &GroupDecision| {
            matches!(decision, GroupDecision::Continues(_)) || self.offline_host.is_some()
        };
        for (&group, _) in self
            .decisions
            .iter()
            .filter(|(_, decision)| needs_freeze(decision))
        {
            let case = &cases[&group];
            let GroupFreeze { term, hosts } = freezes.entry(group).or_insert_with(|| GroupFreeze {
                term: next_recovery_term(case.recovery_term()),
                hosts: BTreeSet::new(),
            });
            // Each host of a continued group must be frozen. The catalog can continue without
            // entries, and its first voters may not have applied its creation yet. They have no
            // copy then, but could later elect their own leader.
            let founders = if group == CATALOG {
                catalog_founders(&self.participants.inventories)
            } else {
                BTreeSet::new()
            };
            planted!(LateFounderFree => let founders = BTreeSet::new());
            let all = self.participants.inventories.keys().copied();
            for host in all.filter(|&it| self.participants.takes_part(it)) {
                let copy = case.copies.iter().find(|it| it.host == host);
                let is_new = (founders.contains(&host) || copy.is_some()) && hosts.insert(host);
                // A replica whose inventory shows another term gets the step again.
                if is_new || copy.is_some_and(|it| it.recovery_term != *term) {
                    let term = *term;
                    let action = RecoveryAction::Freeze;
                    steps.entry(host).or_default().push(RecoveryStep {
                        group,
                        term,
                        action,
                    });
                }
            }
        }
        self.freezes = freezes;
        steps
    }

    /// Returns the entries that the survivors still need from the latest logs.
    fn missing_entries(&self) -> Vec<LogCopy> {
        let behind = self
            .choices()
            .filter(|(_, choice)| choice.survivor.host != choice.log_source.host);
        Vec::from_iter(behind.map(|(group, choice)| LogCopy {
            group,
            from: choice.log_source.host,
            to: choice.survivor.host,
            after: choice.first_missing(),
        }))
    }

    /// Makes one trial read on each host that has to supply entries.
    /// So a host that cannot read them fails the recovery before any change.
    pub(super) async fn check_log_sources(&mut self) -> RecoveryResult<()> {
        let one_each = SortedMap::from_iter(
            self.missing_entries()
                .into_iter()
                .map(|it| (it.from, RecoveryRequest::Entries(it.group, it.after.0))),
        );
        self.participants
            .ask_all(one_each.into_iter().collect())
            .await
            .map(drop)
    }

    /// Freezes all replicas of the affected groups, and copies the latest log to each future only
    /// voter. Collects the inventories again after each action, because logs can grow until they
    /// are frozen. Fails with `Superseded` if they do not settle.
    pub(super) async fn prepare(&mut self) -> RecoveryResult<()> {
        for _ in 0..MAX_ROUNDS {
            let freezes = self.missing_freezes();
            let missing = self.missing_entries();
            if !freezes.is_empty() {
                tracing::info!(
                    groups = self.freezes.len(),
                    "the recovery stops the affected groups"
                );
                self.change(freezes).await?;
            } else if !missing.is_empty() {
                // The next inventories show an incomplete copy. It is then retried, or a source
                // that has removed the entries becomes the survivor.
                for copy in missing {
                    self.copy_entries(copy).await?;
                }
            } else {
                return Ok(());
            }
            self.refresh().await?;
        }
        Err(RecoveryError::Superseded)
    }

    /// Copies the entries after an index from one host to another one, one batch at a time.
    ///
    /// No result proves that the receiver has the whole log. The caller must check this with new
    /// inventories, as [`prepare`](Self::prepare) does. So an undecodable reply loses no entries:
    /// it only makes this check fail.
    pub(super) async fn copy_entries(&mut self, copy: LogCopy) -> RecoveryResult<LogCopyEnd> {
        let LogCopy {
            group,
            from,
            to,
            mut after,
        } = copy;
        loop {
            let request = vec![(from, RecoveryRequest::Entries(group, after.0))];
            let reply = self.participants.ask_all(request).await?.pop();
            let Some(Reply::Data(_, bytes)) = reply else {
                return Ok(LogCopyEnd::Compacted);
            };
            let Ok(append) = decode_entries(bytes.clone()) else {
                return Ok(LogCopyEnd::Undecodable);
            };
            let Some(last) = append.entries.last_id() else {
                return Ok(LogCopyEnd::EndOfLog);
            };
            let step = self.step(group, RecoveryAction::Append(bytes));
            self.change([(to, vec![step])].into()).await?;
            after = last.index;
        }
    }

    /// Returns the term in which this attempt has frozen a group, or 0 if it has not.
    pub(super) fn term_of(&self, group: GroupId) -> u64 {
        self.freezes.get(&group).map_or(0, |it| it.term)
    }

    /// Returns a step with the term of this attempt, which a replica accepts only while it is
    /// frozen in that term.
    pub(super) fn step(&self, group: GroupId, action: RecoveryAction) -> RecoveryStep {
        let term = self.term_of(group);
        RecoveryStep {
            group,
            term,
            action,
        }
    }

    /// Lets the frozen groups continue, after any leases of their old leaders have expired. The
    /// catalog is updated first, so that the hosts keep the chosen replicas of the other groups.
    pub(super) async fn finish(&mut self) -> RecoveryResult<()> {
        if self
            .participants
            .inventories
            .values()
            .any(|it| it.has_leases)
        {
            self.participants.client.pause(2 * ELECTION_TICKS).await;
        }
        let amendments = self.amendments();
        if matches!(
            self.decisions.get(&CATALOG),
            Some(GroupDecision::Continues(_))
        ) {
            let term = self.term_of(CATALOG);
            // Each such write needs a higher number than those of earlier recoveries, so the
            // numbers begin at the new term.
            let commands = (term..).zip(amendments).map(|(number, it)| {
                LogCommand::write_of_recovery(number, &encode(&CatalogChange::Amend(it)))
            });
            self.continue_groups(|id| id == CATALOG, commands.collect())
                .await?;
        } else {
            for amendment in amendments {
                self.participants.client.amend(amendment).await?;
            }
        }
        self.continue_groups(|id| id != CATALOG, Vec::new()).await?;
        tracing::warn!(groups = self.choices().count(), "the recovery is complete");
        Ok(())
    }

    /// Ends the recovery of the groups that `is_due` selects. First sets their damaged replicas
    /// aside, and informs the closed ones. Then appends to each chosen replica the reset entry,
    /// which makes it the only voter, followed by `commands`.
    async fn continue_groups(
        &mut self,
        is_due: impl Fn(GroupId) -> bool,
        commands: Vec<Bytes>,
    ) -> RecoveryResult<()> {
        let cases = self.cases();
        let mut others = StepsByHost::new();
        let mut resets = StepsByHost::new();
        let due = Vec::from_iter(self.decisions.iter().filter(|&(&id, _)| is_due(id)));
        for (&id, decision) in due.into_iter().rev() {
            for copy in cases[&id]
                .copies
                .iter()
                .filter(|it| self.participants.takes_part(it.host))
            {
                // A damaged state on a disk is kept if it may have later writes. `usable_from` is
                // the last index after the recovery. A closed replica learns the chosen log, and a
                // group without any data is removed.
                let action = match decision {
                    GroupDecision::Continues(choice) if !copy.is_readable() => {
                        RecoveryAction::SetAside {
                            keeps_data: copy.has_disk
                                && copy.is_later_than(&choice.log_source.extent),
                            usable_from: choice.log_source.extent.index + 1 + commands.len() as u64,
                        }
                    }
                    GroupDecision::Continues(choice) if !copy.is_running => {
                        RecoveryAction::Follow(choice.log_source.extent.clone())
                    }
                    _ if is_forgotten(id, &cases[&id], decision) => RecoveryAction::Forget,
                    GroupDecision::Continues(_)
                    | GroupDecision::Unaffected
                    | GroupDecision::NoCopy(_) => {
                        continue;
                    }
                };
                others
                    .entry(copy.host)
                    .or_default()
                    .push(self.step(id, action));
            }
            if let GroupDecision::Continues(choice) = decision {
                let reset = LogCommand::reset(&self.reset(id, choice, &cases));
                let action =
                    RecoveryAction::Continue([reset].into_iter().chain(commands.clone()).collect());
                resets
                    .entry(choice.survivor.host)
                    .or_default()
                    .push(self.step(id, action));
            }
        }
        self.change(others).await?;
        self.change(resets).await
    }

    /// Builds the reset entry of a group: the chosen replica becomes the only voter, and the other
    /// remaining replicas become learners. The entry of the first group also lists the hosts and
    /// groups that were found.
    fn reset(
        &self,
        id: GroupId,
        choice: &ChosenCopy,
        cases: &SortedMap<GroupId, GroupCase<'_>>,
    ) -> Reset {
        let case = &cases[&id];
        let voter = choice.survivor.replica;
        // The target lists the voters that a placed group should have again. Any other group keeps
        // its last members on the remaining hosts.
        let target = case.is_placed.then(|| Target {
            epoch: self.term_of(id),
            voters: case.target(choice),
        });
        let mut learners: BTreeSet<ReplicaId> = match &target {
            Some(target) => target.voters.iter().copied().collect(),
            None => case
                .memberships()
                .last()
                .into_iter()
                .flat_map(|it| it.members())
                .collect(),
        };

        let remains = |it: &ReplicaId| {
            case.is_placed
                || self
                    .participants
                    .inventories
                    .contains_key(&it.member_host())
        };
        learners.retain(|it| *it != voter && remains(it));
        Reset {
            voter,
            learners: learners.into_iter().collect(),
            target,
            cluster: (id == FIRST_GROUP).then(|| Box::new(self.cluster_inventory(cases))),
        }
    }

    /// Lists the remaining hosts and the groups for the reset entry of the first group, whose own
    /// state may be older than they are. The groups on all hosts are listed by their first voters.
    /// `adopted` has those that began on all hosts and are placed now. Their ids lie outside of
    /// `RESERVED`, the range from which the catalog creates groups.
    fn cluster_inventory(&self, cases: &SortedMap<GroupId, GroupCase<'_>>) -> ClusterInventory {
        let mut groups: SortedMap<Vec<ReplicaId>, Vec<GroupId>> = SortedMap::new();
        let kept = cases.iter().filter(|(id, it)| {
            **id > FIRST_GROUP && !it.is_placed && !is_forgotten(**id, it, &self.decisions[id])
        });
        for (&id, case) in kept {
            let voters = case
                .copies
                .iter()
                .map(|it| &it.first_voters)
                .find(|it| !it.is_empty());
            groups
                .entry(voters.cloned().unwrap_or_default())
                .or_default()
                .push(id);
        }
        let placed = cases
            .iter()
            .filter(|(_, case)| case.is_placed)
            .map(|(id, _)| id);
        let names = self
            .participants
            .names
            .iter()
            .filter(|(host, _)| self.participants.inventories.contains_key(host));
        ClusterInventory {
            hosts: names.map(|(&id, it)| (id, it.clone())).collect(),
            groups: groups.into_iter().collect(),
            adopted: placed
                .chain(self.catalog.records.keys())
                .copied()
                .filter(|it| !RESERVED.contains(it))
                .collect(),
        }
    }

    /// Returns the commands that record the recovered placed groups in the catalog. If the catalog
    /// is recovered too, an additional first command lists the unaffected groups and the orphans of
    /// splits.
    pub(super) fn amendments(&self) -> Vec<Amendment> {
        let cases = self.cases();
        let placed = self.choices().filter(|(id, _)| cases[id].is_placed);
        let all = Vec::from_iter(placed.map(|(id, choice)| {
            cases[&id].continuation(choice, self.term_of(id), self.is_single, |it| {
                self.participants.takes_part(it)
            })
        }));
        let mut amendments = Vec::from_iter(all.chunks(AMENDED_GROUPS).map(|it| Amendment {
            groups: it.to_vec(),
            ..Amendment::default()
        }));
        if matches!(
            self.decisions.get(&CATALOG),
            Some(GroupDecision::Continues(_))
        ) {
            let unaffected = self.decisions.iter().filter(|&(id, decision)| {
                matches!(decision, GroupDecision::Unaffected) && cases[id].is_placed
            });
            amendments.insert(
                0,
                Amendment {
                    unaffected: Some(unaffected.map(|(&id, _)| id).collect()),
                    groups: Vec::new(),
                    orphans: self.orphans(&cases),
                },
            );
        }
        amendments
    }

    /// Returns the children of splits that a chosen log has yet to apply, but that the catalog does
    /// not know and that have no copy. Their data is still in the parent.
    fn orphans(&self, cases: &SortedMap<GroupId, GroupCase<'_>>) -> Vec<Orphan> {
        let is_orphan = |id: &GroupId| {
            !self.catalog.has_issued(*id)
                && !matches!(self.decisions.get(id), Some(GroupDecision::Continues(_)))
        };
        let mut orphans = Vec::new();
        for (parent, ChosenCopy { survivor, .. }) in self.choices() {
            let children = survivor.children.iter().copied().filter(is_orphan);
            orphans.extend(BTreeSet::from_iter(children).into_iter().filter_map(|id| {
                Some(Orphan {
                    id,
                    description: cases[&parent].description()?,
                    host: survivor.host,
                })
            }));
        }
        orphans
    }
}

impl ChosenCopy {
    /// Returns the index after which the survivor needs the entries of the log source. Its
    /// uncommitted entries may differ from those of the source, and the source has no entries
    /// before the start of its log.
    fn first_missing(&self) -> LogIndex {
        LogIndex(self.survivor.extent.committed).max(self.log_source.start().index)
    }
}

impl GroupCase<'_> {
    /// Returns the survivor, and the other replicas that can follow it.
    fn target(&self, choice: &ChosenCopy) -> Vec<ReplicaId> {
        let others = self
            .copies
            .iter()
            .filter(|it| it.is_readable() && self.is_wanted(it) && it.host != choice.survivor.host);
        let others = others.map(|it| it.replica);
        planted!(CopiesDropped => return vec![choice.survivor.replica]);
        [choice.survivor.replica]
            .into_iter()
            .chain(others)
            .collect()
    }

    /// Returns the name, kind and policy of a placed group from its catalog record. Without a
    /// record, derives them from its replicas. Returns `None` if no replica has stored a name
    /// either.
    fn description(&self) -> Option<Description> {
        if let Some(record) = self.record {
            return Some(record.description.clone());
        }
        let (name, kind) = self.copies.iter().find_map(|it| it.name_and_kind.clone())?;
        // The policy is lost with the record.
        let voters = self.memberships().into_iter().map(|it| it.voters.len());
        let policy = Policy::replicas(voters.fold(self.copies.len(), usize::max));
        // The backup of a restored group is no longer known. The origin only preserves that it is
        // inert: it runs no timers and no effects.
        let origin = self
            .copies
            .iter()
            .any(|it| it.is_inert)
            .then_some(RestoreOrigin::INERT);
        Some(Description {
            name,
            kind,
            policy,
            origin,
        })
    }

    /// Describes for the catalog how a recovered placed group continues: its new replicas, and the
    /// unreadable ones. `may_return` means that the lost replicas can come back, because their
    /// hosts are not fenced. A replica whose host does not take part is lost too: it is neither
    /// frozen nor emptied, so it would serve its old history if it stayed in the record.
    fn continuation(
        &self,
        choice: &ChosenCopy,
        term: u64,
        may_return: bool,
        takes_part: impl Fn(HostId) -> bool,
    ) -> Continuation {
        let last = choice.log_source.extent.last();
        let takes_part = |host| planted!(GivenUpKept => true, else takes_part(host));
        let unreadable = || {
            self.copies
                .iter()
                .filter(|it| !it.is_readable() && takes_part(it.host))
        };
        // `description` is set only if the catalog has to create the record. `barred` has the hosts
        // whose damaged disks may have later writes.
        Continuation {
            id: choice.survivor.group(),
            term,
            description: if self.record.is_none() {
                self.description()
            } else {
                None
            },
            target: self.target(choice),
            has_lost_parent: self.has_lost_parent,
            kept: may_return.then_some(last.into()),
            unreadable: unreadable().map(|it| it.replica).collect(),
            barred: unreadable()
                .filter(|it| it.has_disk && it.is_later_than(&choice.log_source.extent))
                .map(|it| it.host)
                .collect(),
        }
    }
}

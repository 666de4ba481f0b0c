//! The procedure that writes the backup of a cluster.
//!
//! The backup copies a snapshot of each group, and keeps adding later log entries. It ends with a
//! consistent cut: all hosts briefly pause their writes, and report their commit indexes, up to
//! which the entries are saved.
//!
//! A cut needs a moment without splits. If a split is in the way, the backup lets new ones wait,
//! and waits for the running ones.

use std::collections::{BTreeSet, VecDeque};
use std::io::Write;

use bytes::Bytes;

use super::consistent_cut::{GroupLeader, confirmed_leaders};
use super::format::{BackupSummary, BackupWriter, GROUP_LIST, GroupBackup, Item, UNRESTORED};
use crate::error::backup::BackupError;
use crate::log::GroupId;
use crate::membership::HostId;
use crate::placement::Description;
use crate::recovery::{
    AddressedRequest, Copied, CopyRequest, EntryRange, Failure, HostClient, PauseRequest,
    Positions, RecoveryRequest, Reply, SessionId, is_last_chunk,
};
use crate::small::SortedMap;
use crate::storage::EntryId;
use crate::tuning::{
    BACKUP_BATCH, BACKUP_CATCH_UP_BYTES, BACKUP_CATCH_UP_CUTS, BACKUP_RETRY_TICKS,
    BACKUP_SPLIT_TICKS, BACKUP_START_TIMEOUT_TICKS, BACKUP_TICKS, MAX_CONSISTENT_CUTS, MAX_COPIES,
};

/// How far a backup or a restore has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct BackupProgress {
    /// The number of groups that are copied.
    pub groups_done: usize,
    /// The number of all groups.
    pub groups: usize,
    /// The size of the copied data, in bytes.
    pub bytes: u64,
}

/// The groups of the cluster.
#[derive(Default)]
pub(crate) struct Listing {
    /// False if the first group or the catalog has no leader, so that the list may lack groups.
    pub(crate) is_current: bool,
    pub(crate) has_placement: bool,
    /// Only a placed group has a description.
    pub(crate) groups: SortedMap<GroupId, Option<Description>>,
    /// The names of the groups that a restore has yet to complete.
    pub(crate) restoring: Vec<String>,
    /// The groups that take part in a split, each with the group whose leader continues it.
    pub(crate) splitting: SortedMap<GroupId, GroupId>,
    pub(crate) unix_millis: u64,
}

/// What a backup needs from the host on which it runs.
pub(crate) trait Lister: HostClient {
    /// Lists the groups that a backup has to save. Returns `None` if the host has stopped.
    async fn list(&mut self) -> Option<Listing>;
}

/// The data of one group in the stream.
#[derive(Clone, Copy)]
struct SavedGroup {
    last: EntryId,
    size_bytes: u64,
}

type LeadersByGroup = SortedMap<GroupId, GroupLeader>;
type BackupResult<T> = std::result::Result<T, BackupError>;

struct BackupRun<'a, H, W> {
    hosts: &'a mut H,
    out: BackupWriter<W>,
    progress: &'a mut dyn FnMut(BackupProgress),
    /// The answers to the last request for positions. That of this host has the members.
    positions: SortedMap<HostId, Positions>,
    id: u64,
    saved: SortedMap<GroupId, SavedGroup>,
    /// The number of attempts in a row that have brought no state of a group.
    failures: SortedMap<GroupId, usize>,
    groups: usize,
    /// The size of the stream at which the saved groups next get their new entries.
    next_catch_up: u64,
    delays_splits: bool,
}

/// Returns how messages name a group: by its quoted name if it is placed, and otherwise by its id.
fn title(id: GroupId, description: Option<&Description>) -> String {
    description.map_or_else(|| format!("group {id}"), |it| format!("{:?}", it.name))
}

/// Writes a backup. If it `is_partial`, it leaves out the groups that stay unavailable.
pub(crate) async fn save(
    hosts: &mut impl Lister,
    out: impl Write,
    is_partial: bool,
    progress: &mut dyn FnMut(BackupProgress),
) -> BackupResult<BackupSummary> {
    let mut saving = BackupRun {
        hosts,
        out: BackupWriter::begin(out)?,
        progress,
        positions: SortedMap::new(),
        id: 0,
        saved: SortedMap::new(),
        failures: SortedMap::new(),
        groups: 0,
        next_catch_up: BACKUP_CATCH_UP_BYTES,
        delays_splits: false,
    };
    // Also after an error, the hosts must continue with the splits that the backup has delayed.
    let saved = saving.run(is_partial).await;
    if saving.delays_splits {
        saving.delay_splits(false).await;
    }
    saved
}

impl Listing {
    /// Returns whether a group takes part in a split that will end by itself, because the group
    /// that drives the split has a leader.
    fn is_splitting(&self, id: GroupId, leaders: &LeadersByGroup) -> bool {
        let leading = self.splitting.get(&id);
        self.is_current && leading.is_some_and(|it| leaders.contains_key(it))
    }

    /// Returns whether the list is current and each group has a leader, so that all can be saved
    /// once the running splits have ended.
    fn is_available(&self, leaders: &LeadersByGroup) -> bool {
        let has_leader = |id| leaders.contains_key(self.splitting.get(id).unwrap_or(id));
        self.is_current && self.groups.keys().all(has_leader)
    }

    /// Names the groups that cannot be saved now, because they are being restored, are splitting,
    /// or have no leader in `leaders`. Also names the list itself if it may be incomplete.
    fn lacking(&self, leaders: &LeadersByGroup) -> Vec<String> {
        let lacking = self
            .groups
            .iter()
            .filter(|(id, _)| !leaders.contains_key(id) || self.splitting.contains_key(id));
        let list = (!self.is_current).then(|| GROUP_LIST.to_owned());
        list.into_iter()
            .chain(
                self.restoring
                    .iter()
                    .map(|it| format!("{it:?}{UNRESTORED}")),
            )
            .chain(lacking.map(|(&id, description)| title(id, description.as_ref())))
            .collect()
    }
}

impl<H: Lister, W: Write> BackupRun<'_, H, W> {
    /// Copies the states, and then tries to bring all groups to one point in time. Retries while
    /// groups are unavailable or splitting. After a timeout, leaves such groups out if
    /// `is_partial`, and fails otherwise.
    async fn run(&mut self, is_partial: bool) -> BackupResult<BackupSummary> {
        // Ticks in which only a split is in the way do not count as `waited`.
        let mut waited = 0;
        let mut waited_for_splits = 0;
        let mut failed_cuts = 0;
        loop {
            let listing = self.list().await?;
            if listing.is_current && !listing.restoring.is_empty() && !is_partial {
                return Err(BackupError::Restoring(listing.restoring));
            }
            let leaders = self.find_leaders().await?;
            let lacking = listing.lacking(&leaders);
            let is_available = listing.is_available(&leaders);
            if is_available || is_partial || !self.saved.is_empty() {
                // While the cut waits or keeps failing, the hosts could remove entries.
                let keeps_failing = failed_cuts > 0 && failed_cuts % BACKUP_CATCH_UP_CUTS == 0;
                if !lacking.is_empty() || keeps_failing {
                    self.catch_up(&leaders).await?;
                }
                self.copy(&listing, &leaders).await?;
            }
            let unreadable = listing
                .groups
                .iter()
                .filter(|&(&id, _)| self.is_unreadable(id));
            let unreadable = Vec::from_iter(unreadable.map(|(&id, it)| title(id, it.as_ref())));
            if !unreadable.is_empty() && !is_partial {
                return Err(BackupError::Unavailable(unreadable));
            }
            let awaits_split = waited_for_splits < BACKUP_SPLIT_TICKS
                && listing
                    .splitting
                    .keys()
                    .any(|&it| listing.is_splitting(it, &leaders));
            let skips = is_partial && waited >= BACKUP_START_TIMEOUT_TICKS && !awaits_split;
            // A short split can have spoiled the last cut. A partial backup would leave its groups
            // out.
            if !self.delays_splits
                && (awaits_split
                    || listing.has_placement && (failed_cuts > 0 || is_partial && waited > 0))
            {
                self.delay_splits(true).await;
            }
            // Giving up would waste the states that are already copied.
            let timeout_ticks = if self.saved.is_empty() {
                BACKUP_START_TIMEOUT_TICKS
            } else {
                BACKUP_TICKS
            };
            if lacking.is_empty() || skips {
                if let Some(summary) = self.try_consistent_cut(skips).await? {
                    if summary.groups.is_empty() {
                        return Err(BackupError::Unavailable(summary.missing));
                    }
                    self.out.write(&Item::End(summary.clone()))?;
                    return Ok(summary);
                }
                failed_cuts += 1;
            } else if !is_partial && waited >= timeout_ticks {
                return Err(BackupError::Unavailable(lacking));
            }
            if failed_cuts > MAX_CONSISTENT_CUTS {
                return Err(BackupError::Overloaded);
            }
            self.hosts.pause(BACKUP_RETRY_TICKS).await;
            waited_for_splits += u64::from(awaits_split) * BACKUP_RETRY_TICKS;
            waited += u64::from(!(awaits_split && is_available)) * BACKUP_RETRY_TICKS;
        }
    }

    /// Asks the hosts to delay new splits if `waits` is true, and otherwise to allow them again.
    /// Failures are ignored, because `try_consistent_cut` notices a split that has begun anyway.
    async fn delay_splits(&mut self, waits: bool) {
        self.delays_splits = waits;
        let addressed = |&to: &HostId| AddressedRequest {
            to,
            member: None,
            request: RecoveryRequest::Positions(PauseRequest::Splits(SessionId(self.id), waits)),
        };
        let requests = self.positions.keys().map(addressed).collect();
        self.hosts.ask(requests).await;
    }

    /// Lists the groups of the cluster, and keeps their number for the progress reports.
    async fn list(&mut self) -> BackupResult<Listing> {
        let listing = self.hosts.list().await.ok_or(BackupError::Stopped)?;
        self.groups = listing.groups.len();
        Ok(listing)
    }

    /// Sends one request. Returns `None` after any failure.
    async fn ask(&mut self, to: HostId, request: RecoveryRequest) -> Option<Reply> {
        self.hosts
            .ask(vec![AddressedRequest {
                to,
                member: None,
                request,
            }])
            .await
            .pop()?
            .ok()
    }

    /// Asks `hosts` for their log positions, and replaces `positions` with the answers. Ignores
    /// other hosts that fail, unless one runs an old release. Fails if this host does not answer.
    async fn collect(&mut self, hosts: Vec<HostId>, pausing: PauseRequest) -> BackupResult<()> {
        let addressed = |&to: &HostId| AddressedRequest {
            to,
            member: None,
            request: RecoveryRequest::Positions(pausing),
        };
        let me = self.hosts.me();
        let outcomes = self.hosts.ask(hosts.iter().map(addressed).collect()).await;
        let names = self
            .positions
            .remove(&me)
            .map(|it| it.members)
            .unwrap_or_default();
        self.positions.clear();
        for (host, outcome) in hosts.into_iter().zip(outcomes) {
            match outcome {
                Ok(Reply::Positions(positions)) => drop(self.positions.insert(host, positions)),
                Err(Failure::OldRelease) => {
                    return Err(BackupError::NeedsUpgrade(
                        names.get(&host).cloned().unwrap_or_default(),
                    ));
                }
                Ok(_) | Err(_) => {}
            }
        }
        if !self.positions.contains_key(&me) {
            return Err(BackupError::Stopped);
        }
        Ok(())
    }

    /// Asks all running members for their log positions, and returns the leader of each group. Also
    /// renews the delay of splits, which would expire. The first call chooses the id of the backup.
    async fn find_leaders(&mut self) -> BackupResult<LeadersByGroup> {
        let me = self.hosts.me();
        // This host first supplies the other running members and a random number. Neither request
        // pauses any writes.
        self.collect(vec![me], PauseRequest::OnlyMembers).await?;
        let own = &self.positions[&me];
        if self.id == 0 {
            self.id = own.nonce;
        }
        let running: BTreeSet<HostId> = own.members.keys().copied().chain([me]).collect();
        self.collect(running.into_iter().collect(), PauseRequest::No)
            .await?;
        if self.delays_splits {
            self.delay_splits(true).await;
        }
        Ok(confirmed_leaders(&self.positions, false))
    }

    /// Appends an item to the stream, and updates the saved position and size of its group.
    fn write(&mut self, item: &Item) -> BackupResult<()> {
        self.out.write(item)?;
        match *item {
            Item::Begin(group, last) => drop(self.saved.insert(
                group,
                SavedGroup {
                    last,
                    size_bytes: 0,
                },
            )),
            Item::State(group, ref data) | Item::Entries(group, _, ref data) => {
                self.saved
                    .entry(group)
                    .and_modify(|it| it.size_bytes += data.len() as u64);
            }
            Item::End(_) => {}
        }
        if let Item::Entries(group, [_, last], _) = *item {
            self.saved.entry(group).and_modify(|it| it.last = last);
        }
        Ok(())
    }

    /// Asks a host for the first items in `queue`, removes those that it answers, and returns them
    /// with their answers. After a failure, empties the queue; a later attempt asks again.
    async fn request(
        &mut self,
        host: HostId,
        queue: &mut VecDeque<CopyRequest>,
    ) -> Vec<(CopyRequest, Copied)> {
        let wanted = Vec::from_iter(queue.iter().take(BACKUP_BATCH).copied());
        match self
            .ask(host, RecoveryRequest::Copies(SessionId(self.id), wanted))
            .await
        {
            Some(Reply::Copies(copies)) if !copies.is_empty() => queue
                .drain(..copies.len().min(queue.len()))
                .zip(copies)
                .collect(),
            Some(_) | None => {
                queue.clear();
                Vec::new()
            }
        }
    }

    /// Returns whether the backup gives up on a group, because `MAX_COPIES` attempts in a row have
    /// brought no state.
    fn is_unreadable(&self, group: GroupId) -> bool {
        self.failures.get(&group) >= Some(&MAX_COPIES) && !self.saved.contains_key(&group)
    }

    /// Returns the hosts that run a replica of each group whose copy has failed.
    fn holders(&self) -> SortedMap<GroupId, Vec<HostId>> {
        let mut holders: SortedMap<GroupId, Vec<HostId>> = SortedMap::new();
        for (&host, positions) in &self.positions {
            let groups = positions.replicas.iter().map(|it| it.group);
            for group in groups.filter(|it| self.failures.contains_key(it)) {
                holders.entry(group).or_default().push(host);
            }
        }
        holders
    }

    /// Copies the state of each group that has none in the stream. The first attempt asks the
    /// leader. After a failure, the attempts rotate through the hosts that run a replica.
    async fn copy(&mut self, listing: &Listing, leaders: &LeadersByGroup) -> BackupResult<()> {
        let holders = self.holders();
        let mut queues = SortedMap::<HostId, VecDeque<CopyRequest>>::new();
        for (&group, leader) in leaders
            .iter()
            .filter(|(id, _)| listing.groups.contains_key(id) && !self.saved.contains_key(id))
            // A split is about to drop a part of the state.
            .filter(|(id, _)| !listing.splitting.contains_key(id))
        {
            // The attempt counts as a failure in advance. `copy_chunks` clears the count when the
            // state is complete.
            let failures = self.failures.entry(group).or_default();
            let host = holders
                .get(&group)
                .map_or(leader.host, |it| it[*failures % it.len()]);
            *failures += 1;
            // A request without a range of entries asks for the state.
            queues.entry(host).or_default().push_back(CopyRequest {
                group,
                entries: None,
            });
        }
        for (host, mut queue) in queues {
            while !queue.is_empty() {
                for (CopyRequest { group, .. }, copied) in self.request(host, &mut queue).await {
                    if let Copied::State(position, chunk) = copied {
                        self.write(&Item::Begin(group, position))?;
                        self.copy_chunks(host, group, chunk).await?;
                    }
                }
                self.keep_up().await?;
            }
        }
        Ok(())
    }

    /// Writes the first chunk of a state, and fetches and writes the others.
    /// If a request fails, the group no longer counts as saved, so a later attempt copies it again.
    async fn copy_chunks(
        &mut self,
        host: HostId,
        group: GroupId,
        mut chunk: Bytes,
    ) -> BackupResult<()> {
        for number in 1.. {
            let is_last = is_last_chunk(&chunk);
            self.write(&Item::State(group, chunk))?;
            if is_last {
                self.failures.remove(&group);
                break;
            }
            self.keep_up().await?;
            let request = RecoveryRequest::State(SessionId(self.id), group, number);
            match self.ask(host, request).await {
                // `keep_up` forgets a group whose next entries no longer exist.
                Some(Reply::Data(_, next)) if self.saved.contains_key(&group) => chunk = next,
                Some(_) | None => {
                    self.saved.remove(&group);
                    break;
                }
            }
        }
        Ok(())
    }

    /// Reports the progress. From time to time, fetches the new entries of the saved groups, before
    /// their hosts remove them.
    async fn keep_up(&mut self) -> BackupResult<()> {
        let groups_done = self.saved.len().min(self.groups);
        let groups = self.groups;
        (self.progress)(BackupProgress {
            groups_done,
            groups,
            bytes: self.out.size_bytes,
        });
        if self.out.size_bytes >= self.next_catch_up {
            let leaders = self.find_leaders().await?;
            self.catch_up(&leaders).await?;
        }
        Ok(())
    }

    /// Adds entries to the saved groups, up to the positions in `leaders`. Forgets a group whose
    /// entries no longer exist.
    async fn catch_up(&mut self, leaders: &LeadersByGroup) -> BackupResult<()> {
        let mut queues: SortedMap<HostId, VecDeque<CopyRequest>> = SortedMap::new();
        for (&group, leader) in leaders {
            // A recovery can replace entries. The host then refuses the position.
            if let Some(saved) = self.saved.get(&group).filter(|it| it.last < leader.commit) {
                let entries = Some(EntryRange {
                    after: saved.last,
                    until: leader.commit.index,
                });
                queues
                    .entry(leader.host)
                    .or_default()
                    .push_back(CopyRequest { group, entries });
            }
        }
        for (host, mut queue) in queues {
            while !queue.is_empty() {
                for (CopyRequest { group, entries }, copied) in self.request(host, &mut queue).await
                {
                    match (copied, entries) {
                        (Copied::Entries(last, data), Some(EntryRange { after, until })) => {
                            self.write(&Item::Entries(group, [after, last], data))?;
                            queue.extend((last.index < until).then_some(CopyRequest {
                                group,
                                entries: Some(EntryRange { after: last, until }),
                            }));
                        }
                        (Copied::Gone, _) => drop(self.saved.remove(&group)),
                        (Copied::Entries(..) | Copied::State(..) | Copied::NotNow, _) => {}
                    }
                }
            }
        }
        // `keep_up` calls this function again when the stream has reached this size.
        self.next_catch_up = self.out.size_bytes + BACKUP_CATCH_UP_BYTES;
        Ok(())
    }

    /// Tries to bring all groups to one point in time: pauses the writes, reads the commit indexes,
    /// and saves the entries up to them. Returns the summary, or `None` if the caller must retry.
    /// With `skips`, leaves out groups that are leaderless, splitting or unreadable.
    async fn try_consistent_cut(&mut self, skips: bool) -> BackupResult<Option<BackupSummary>> {
        // The entries come afterwards. On a full link, each fetch before the cut would leave more to
        // fetch.
        self.find_leaders().await?;
        let before = self.list().await?;
        // A silent host would use up the time for which writes may wait. Each cut pauses under a
        // new random session. `Begin` pauses the writes, and `End` reports the positions and
        // resumes them.
        let hosts = Vec::from_iter(self.positions.keys().copied());
        let session = SessionId(self.positions[&self.hosts.me()].nonce);
        self.collect(hosts, PauseRequest::Begin(session)).await?;
        self.collect(
            self.positions.keys().copied().collect(),
            PauseRequest::End(session),
        )
        .await?;
        // `cut` has the groups whose leader has led throughout the pause. `leaders` also has those
        // whose leader has not.
        let mut cut = confirmed_leaders(&self.positions, true);
        let leaders = confirmed_leaders(&self.positions, false);
        let running: BTreeSet<GroupId> = self
            .positions
            .values()
            .flat_map(|it| &it.replicas)
            .map(|it| it.group)
            .collect();
        let mut after = self.list().await?;

        // A group that was created meanwhile has all its data in its log, unless it comes from a
        // split.
        after
            .groups
            .retain(|id, _| running.contains(id) || before.groups.contains_key(id));
        after.groups.extend(before.groups);
        after.splitting.extend(before.splitting);
        // A group whose restore has ended meanwhile may have had no data at the cut.
        after.restoring.extend(before.restoring);
        after.restoring.sort();
        after.restoring.dedup();
        after.is_current &= before.is_current;
        let is_excluded =
            |id: &GroupId| after.splitting.contains_key(id) || self.is_unreadable(*id);
        cut.retain(|id, _| after.groups.contains_key(id) && !is_excluded(id));
        let missing = after.lacking(&cut);
        // A group that is outside the cut, but has a leader and is not excluded, needs a retry.
        // Even a partial backup does not skip it.
        let needs_no_retry =
            |id: &GroupId| cut.contains_key(id) || !leaders.contains_key(id) || is_excluded(id);
        let is_enough = missing.is_empty() || skips && after.groups.keys().all(needs_no_retry);
        if !is_enough {
            return Ok(None);
        }
        // A group without a copied state begins empty, and `catch_up` then fetches its whole log.
        for &group in Vec::from_iter(cut.keys().filter(|it| !self.saved.contains_key(it))) {
            self.write(&Item::Begin(group, EntryId::ZERO))?;
        }
        let has_reached_cut = |saved: &SortedMap<GroupId, SavedGroup>| {
            cut.iter()
                .all(|(id, it)| saved.get(id).is_some_and(|saved| saved.last == it.commit))
        };
        // A leader can commit entries before it has stored them itself.
        for _ in 0..3 {
            self.catch_up(&cut).await?;
            if has_reached_cut(&self.saved) {
                return Ok(Some(self.summary(&after, &cut, missing)));
            }
            self.hosts.pause(1).await;
        }
        // The next attempt copies a group again if it has no data, or if its saved entries go
        // beyond the cut.
        self.saved.retain(|id, it| {
            it.size_bytes > 0 && cut.get(id).is_none_or(|cut| it.last <= cut.commit)
        });
        Ok(None)
    }

    /// Builds the final summary for the groups in `cut`, and reports the progress as complete.
    fn summary(
        &mut self,
        listing: &Listing,
        cut: &LeadersByGroup,
        missing: Vec<String>,
    ) -> BackupSummary {
        let group = |(&id, leader): (&GroupId, &GroupLeader)| {
            let description = listing.groups[&id].as_ref();
            GroupBackup {
                id: id.0,
                name: description.map(|it| it.name.clone()),
                kind: description.map(|it| it.kind.clone()),
                policy: description.map(|it| it.policy.clone()),
                is_inert: description.is_some_and(Description::is_inert),
                last_entry: leader.commit.index,
                size_bytes: self.saved[&id].size_bytes,
            }
        };
        let groups = Vec::from_iter(cut.iter().map(group));
        (self.progress)(BackupProgress {
            groups_done: groups.len(),
            groups: groups.len(),
            bytes: self.out.size_bytes,
        });
        BackupSummary {
            id: self.id,
            cluster: self
                .positions
                .values()
                .map(|it| it.cluster)
                .max()
                .unwrap_or(0),
            unix_millis: listing.unix_millis,
            has_placement: listing.has_placement,
            groups,
            missing,
        }
    }
}

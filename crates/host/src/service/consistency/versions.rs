//! When the version of a group rises.
//!
//! A group on all hosts asks all its members. A placed group follows its kind, about which the
//! catalog asks all hosts.
//!
//! The version of the group decides which commands are allowed. Until it rises, the program on each
//! host can be rolled back.

use almadia::{Membership, NodeId};

use super::{Checks, Clocks, ServiceTracker};
use crate::clock::Tick;
use crate::status::notice::LostValue;
use crate::tuning::{ELECTION_TICKS, FRESH_REPORT_TICKS, ROLLBACK_TICKS};

/// What a host knows about the kind of a placed service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KindVersion {
    /// The version of the kind.
    pub(crate) allowed: u32,
    /// Whether no host is known to prevent the version of this program.
    pub(crate) may_rise_soon: bool,
    /// The highest version of a program on any host.
    pub(crate) newest: u32,
}

impl KindVersion {
    pub(crate) const UNKNOWN: Self = Self {
        allowed: 1,
        may_rise_soon: true,
        newest: u32::MAX,
    };
}

/// What a leader knows about its own replica.
#[derive(Clone, Copy)]
pub(crate) struct LeaderProgress {
    /// Whether the group has all members of the cluster.
    pub(crate) is_complete: bool,
    /// Whether the program has read all data that the replica had when it was opened.
    pub(crate) has_read: bool,
    pub(crate) applied: u64,
    pub(crate) last_entry: u64,
}

/// A version that all members have allowed at this tick, when the log ended with this entry.
#[derive(Clone, Copy)]
pub(super) struct PendingUpgrade {
    version: u32,
    tick: Tick,
    last_entry: u64,
}

impl Checks {
    /// Returns whether the program has a higher version than the group.
    pub(crate) fn is_ahead(&self) -> bool {
        self.schedule().version < self.version()
    }

    /// Returns whether the program with this version can still be rolled back, because neither the
    /// group nor its kind has reached that version. The older program may be unable to read its
    /// snapshots.
    fn can_roll_back(&self, program: u32) -> bool {
        planted!(ServiceSplitOnTrial => return false);
        let allowed = self.kind().map_or(0, |kind| kind.allowed);
        program > allowed.max(self.schedule().version)
    }

    /// Returns whether the program of this host can still be rolled back.
    pub(crate) fn can_program_roll_back(&self) -> bool {
        self.can_roll_back(self.version())
    }

    /// Returns whether the program of this replica, or of a peer with a recent report, can still be
    /// rolled back. Returns false before the first command, because such a group may only be
    /// waiting for its first version.
    pub(crate) fn can_any_program_roll_back(&self, tick: Tick) -> bool {
        let peers = self.peers.keys().filter_map(|&id| self.fresh(id, tick));
        let mut programs = peers.map(|it| it.version).chain([self.version()]);
        self.schedule().time > 0 && programs.any(|it| self.can_roll_back(it))
    }

    /// Returns a field that this program drops without a declaration, while the program can still be
    /// rolled back. The version must then not rise.
    pub(crate) fn undeclared_drop(&self) -> Option<LostValue> {
        let losses = self.losses().filter(|_| self.can_program_roll_back())?;
        losses.undeclared()
    }

    /// Returns whether the program is on trial in its group. A replica that catches up from an old
    /// snapshot also seems to be ahead, although the group has long reached its version.
    ///
    /// A placed replica knows this from its kind. Any other group cannot rise without its members.
    /// So a member knows it after it has applied its stored log, or if a peer runs an older program.
    pub(crate) fn is_on_trial(&self, applied: u64, tick: Tick) -> bool {
        let mut peers = self.peers.keys().filter_map(|&id| self.fresh(id, tick));
        self.can_program_roll_back()
            && match self.kind() {
                Some(kind) => kind != KindVersion::UNKNOWN,
                None => {
                    (1..=applied).contains(&self.opened_with)
                        || peers.any(|it| it.version < self.version())
                }
            }
    }

    /// Returns whether the group, this program and all other known programs have the same version.
    pub(crate) fn has_one_version(&self, tick: Tick) -> bool {
        let mut peers = self.peers.keys().filter_map(|&id| self.fresh(id, tick));
        !self.is_ahead()
            && self.kind().is_none_or(|it| it.newest <= self.version())
            && peers.all(|it| it.version == self.version())
    }

    /// Returns whether the group has the version that a command needs.
    pub(crate) fn accepts(&self, command: &[u8]) -> bool {
        let needs = self.hooks.as_ref().map_or(0, |it| (it.needs)(command));
        planted!(ServiceSplitRefused => return true);
        needs <= self.schedule().version
    }

    /// Returns the highest version to which this replica lets the group rise. This is 0 until the
    /// program has read all stored data of the replica, which `has_read` reports.
    pub(super) fn allows(&self, has_read: bool) -> u32 {
        planted!(ServiceUnreadLog => let has_read = true);
        if has_read {
            self.version().min(self.held_version)
        } else {
            0
        }
    }

    /// Stores what the catalog knows about the versions of this kind of placed group. Returns true
    /// if this has changed and the version of the group may now rise, so that a leader has to act.
    pub(crate) fn set_kind(&mut self, kind: KindVersion, tick: Tick) -> bool {
        if !self.is_service() {
            return false;
        }
        let own = self.version();
        let service = self.service.get_or_insert_default();
        let earlier = service.kind.replace(kind);
        // A host has run a newer program until now. `is_upgrade_undone` counts from this tick.
        if earlier.is_some_and(|it| it.newest > own) {
            service.newer_seen = tick;
        }
        earlier != Some(kind) && self.may_rise()
    }

    /// Returns whether the version of the group is lower than this program and its kind allow.
    pub(super) fn may_rise(&self) -> bool {
        self.is_ahead()
            && self
                .kind()
                .is_none_or(|it| it.allowed > self.schedule().version)
    }

    /// Returns whether this replica has to watch the program versions of the other replicas through
    /// their reports. This is so while its program is newer than the group, or while its state
    /// lacks fields that another version has written. Returns false for a placed replica, which
    /// learns the versions from its kind.
    pub(super) fn follows_programs(&self) -> bool {
        self.kind().is_none()
            && (self.is_ahead() || self.losses().is_some_and(|it| it.summary().is_incomplete()))
    }

    /// Asks the other replicas for their reports. Returns whether those on running hosts have
    /// answered, or have had time to do so. This only records the request, unless a recent one
    /// exists: `tick` sends it. A host counts as running if it has recently sent its clock.
    pub(crate) fn request_versions(
        &mut self,
        members: &Membership,
        clocks: &Clocks,
        tick: Tick,
    ) -> bool {
        let version_request = &mut self.service.get_or_insert_default().version_request;
        version_request.take_if(|it| tick - *it >= FRESH_REPORT_TICKS);
        let since = *version_request.get_or_insert(tick);
        let is_awaited = |id| id != self.me && clocks.knows(id) && !self.has_heard(id, since);
        tick - since >= ELECTION_TICKS || !members.members().into_iter().any(is_awaited)
    }

    /// Returns the tick at which `request_versions` has begun to ask, while responses can still
    /// count.
    pub(super) fn running_version_request(&self, tick: Tick) -> Option<Tick> {
        let since = self.service.as_ref()?.version_request;
        since.filter(|it| tick - it < ELECTION_TICKS)
    }

    pub(super) fn end_version_request(&mut self) {
        if let Some(service) = &mut self.service {
            service.version_request = None;
        }
    }

    /// Returns whether a report of the peer has arrived at the tick `since` or later.
    pub(super) fn has_heard(&self, id: NodeId, since: Tick) -> bool {
        self.peers.get(&id).is_some_and(|it| it.tick >= since)
    }

    /// Returns the versions of the kind of a placed group, or `None` for a group on all hosts.
    fn kind(&self) -> Option<KindVersion> {
        planted!(ServiceKindIgnored => return None);
        self.service.as_ref()?.kind
    }

    /// Returns the highest version to which the group may rise now. The flag is true if a higher
    /// version may be allowed soon, so that the first commands of a new group should wait.
    ///
    /// A placed group is limited by its kind, and by the programs of this replica and of peers with
    /// recent reports. Another group needs a recent report of each member. The version is 0 if such
    /// a report is missing, or if this program has not read its stored data yet.
    fn allowed(&self, members: &Membership, own: LeaderProgress, tick: Tick) -> (u32, bool) {
        let others = members.members().into_iter().filter(|&it| it != self.me);
        let peers = Vec::from_iter(others.map(|id| self.fresh(id, tick)));
        let known = peers.iter().flatten();
        if let Some(kind) = self.kind() {
            let programs = known
                .map(|it| it.version)
                .chain([self.version(), kind.allowed]);
            let lowest = if own.has_read { programs.min() } else { None };
            return (lowest.unwrap_or(0), kind.may_rise_soon);
        }
        let lowest = known
            .map(|it| it.allows)
            .fold(self.allows(own.has_read), u32::min);
        let has_all_members = own.is_complete;
        if !has_all_members || peers.iter().any(Option::is_none) {
            return (0, lowest > self.schedule().version);
        }
        planted!(ServiceEarlyVersion => return (self.version(), false));
        (lowest, false)
    }

    /// Returns the version for the next timestamp. `None` if the first commands of a group should
    /// wait for the version of its programs. A higher version is used only after the other replicas
    /// have confirmed it again, and the leader has applied all entries from before.
    pub(super) fn next_version(
        &mut self,
        members: &Membership,
        own: LeaderProgress,
        clocks: &Clocks,
        tick: Tick,
    ) -> Option<u32> {
        let current = self.schedule().version;
        // The time of a group is 0 before its first command.
        let is_new = self.schedule().time == 0;
        let (version, may_rise_soon) = self.allowed(members, own, tick);
        let service = self.service.get_or_insert_default();
        service.upgrade.take_if(|it| it.version != version);
        if version <= current {
            let waits = is_new && may_rise_soon && tick.since_start() < ELECTION_TICKS;
            return if waits { None } else { Some(current) };
        }
        let last_entry = own.last_entry;
        let upgrade = **service.upgrade.get_or_insert_with(|| {
            Box::new(PendingUpgrade {
                version,
                tick,
                last_entry,
            })
        });
        // A host can have rolled back after its last report. And the last entries can be from an
        // old program.
        let has_confirmed = |id: NodeId| {
            id == self.me || self.peers.get(&id).is_some_and(|it| it.tick > upgrade.tick)
        };
        let is_confirmed = match self.kind() {
            Some(_) => is_new || self.request_versions(members, clocks, tick),
            None => members.members().into_iter().all(has_confirmed),
        };
        let is_safe = is_new || is_confirmed && own.applied >= upgrade.last_entry;
        Some(if is_safe { version } else { current })
    }

    /// Returns the members for which the version of a group on all hosts waits. These allow no
    /// higher version, or have sent no recent report. The list is empty for a placed group.
    pub(crate) fn awaited(&self, members: &Membership, has_read: bool, tick: Tick) -> Vec<NodeId> {
        let allows = |id| {
            if id == self.me {
                self.allows(has_read)
            } else {
                self.fresh(id, tick).map_or(0, |report| report.allows)
            }
        };
        let mut awaited = members.members();
        awaited.retain(|&it| self.kind().is_none() && allows(it) <= self.schedule().version);
        awaited
    }

    /// Notes whether any member of a group on all hosts may run a newer program than this one. A
    /// member without a recent report counts as newer. `is_upgrade_undone` uses the recorded tick.
    pub(super) fn note_newer_programs(&mut self, others: &[NodeId], tick: Tick) {
        let of = |&id: &NodeId| self.fresh(id, tick).map_or(u32::MAX, |it| it.version);
        if self.kind().is_none() && others.iter().map(of).max() > Some(self.version()) {
            self.service.get_or_insert_default().newer_seen = tick;
        }
    }

    /// Returns whether an upgrade counts as rolled back, because no host has run a newer program
    /// for `ROLLBACK_TICKS`.
    pub(crate) fn is_upgrade_undone(&self, tick: Tick) -> bool {
        let is_long_ago = |it: &ServiceTracker| tick - it.newer_seen > ROLLBACK_TICKS;
        self.kind().is_none_or(|it| it.newest <= self.version())
            && self.service.as_deref().is_some_and(is_long_ago)
    }
}

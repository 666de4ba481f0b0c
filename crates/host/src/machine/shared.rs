//! The replica of a group, which the jobs of the engine change and the handles read.
//!
//! All calls of the user's state machine go through this file, which turns their panics into
//! errors.

use std::any::Any;
use std::io::{self, Read};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use almadia::{LogId, Snapshot};
use bytes::Bytes;
use tokio::sync::Notify;

use super::command::ComparisonCause;
use super::disk::panic_message;
use super::fence::Period;
use super::group_list::GroupListChanges;
use super::history::ServiceHistory;
use super::items::Items;
use super::losses::{LossRecord, LossSummary};
use super::opening::Opening;
use super::replica::{Applied, Progress, Replica, Task};
use super::results::{Origin, RequestId};
use super::service::StepCounter;
use super::{EncodingMonitor, Machine, ServiceHooks, ServiceSchedule};
use crate::error::OpenError;
use crate::error::replica::ReplicaError;
use crate::files::AnyFiles;
use crate::log::GroupId;
use crate::machine::lock::StateLock;
use crate::membership::{Directed, Members, ReplicaId, Roles, Split};
use crate::snapshots::{Snapshots, is_permanent};
use crate::storage::GroupStorage;

/// A copy of a state: its position, and a reader for its content.
pub(crate) type StateCopy = (Snapshot, Box<dyn Read + Send>);

/// The reader of a copy that is to be compared, and the progress of its encoding.
pub(crate) type ComparedCopy = (io::Result<Box<dyn Read + Send>>, Arc<EncodingMonitor>);

/// What the engine needs to know about a state after a change.
pub(crate) struct StateSummary {
    pub(crate) last_applied: LogId,
    pub(crate) members: Arc<Members>,
    pub(crate) roles: Option<Arc<Roles>>,
    pub(crate) directed: Option<Arc<Directed>>,
    /// See [`Replica::large_origins`].
    pub(crate) large_origins: Vec<ReplicaId>,
    /// Only the first group has a list of groups.
    pub(crate) groups: Option<Box<GroupListChanges>>,
    /// The hooks of a service that was just opened.
    pub(crate) hooks: Option<Box<ServiceHooks>>,
    /// `None` if the state machine is no service, its results are not compared, and it knows all
    /// commands.
    pub(crate) findings: Option<Box<TaskOutput>>,
}

#[derive(Default)]
pub(crate) struct TaskOutput {
    /// The results of the task. `None` if they are not compared, or if the task has restored a
    /// snapshot.
    pub(crate) results: Option<Items>,
    /// A copy of the state, if the last entry has requested a comparison.
    pub(crate) copy: Option<ComparedCopy>,
    /// Whether the state machine has chosen this copy in place of its snapshot.
    pub(crate) is_chosen: bool,
    /// Whether the state machine has such data at all.
    pub(crate) has_chosen_data: bool,
    /// Only a service has one.
    pub(crate) schedule: Option<Box<ServiceSchedule>>,
    /// The command or the snapshot that the program does not know.
    pub(crate) unknown: Option<String>,
}

impl TaskOutput {
    /// Returns whether the task has applied commands whose results are compared.
    pub(crate) fn has_results(&self) -> bool {
        self.results.as_ref().is_some_and(|it| !it.list.is_empty())
    }
}

/// The operations on a replica that do not depend on the type of its state machine.
pub(crate) trait AnyReplica: Send + Sync {
    /// Returns whether the state machine stores its state on a disk itself.
    fn has_disk(&self) -> bool;
    /// Restores the state from the directory, and returns the storage for the Raft node.
    fn open(&self, opening: Opening) -> Result<(GroupStorage<AnyFiles>, StateSummary), OpenError>;
    /// Carries out a task, and returns what the engine has to know about the new state. Adds the
    /// outcomes of writes to the list in `writes`: those of the given origin, and those that any
    /// host has routed to this group. After [`ReplicaError::Disk`], pass `None` to continue a
    /// [`Task::Apply`].
    fn perform(
        &self,
        task: Option<&Task>,
        snapshots: (GroupId, &Snapshots<AnyFiles>),
        writes: (Origin, &mut Vec<Applied>),
        steps: &StepCounter,
    ) -> Result<StateSummary, ReplicaError>;
    /// Returns the writes of one run of a host whose results the state still contains.
    fn results_of(&self, origin: Origin) -> Vec<Applied>;
    fn has_result(&self, id: RequestId) -> bool;
    /// Makes the state durable on the disk of the state machine, and returns its position. Returns
    /// `None` without such a disk.
    fn flush(&self) -> io::Result<Option<Snapshot>>;
    /// Returns false while the program lacks values that the stored data has.
    fn is_complete(&self) -> bool;
    /// Returns a copy of the state, if it [is complete](Self::is_complete).
    fn copy(&self) -> io::Result<StateCopy>;
    /// Like [`copy`](Self::copy), for the child of a split. Only a state machine on this host can
    /// read it.
    fn local_copy(&self) -> io::Result<StateCopy>;
    /// Returns the content of a backup, which is usually a snapshot of the current state. If a
    /// service lacks fields of another program version, returns its stored snapshot and the later
    /// entries instead, because these still have the fields.
    fn backup(&self) -> io::Result<Box<dyn Read + Send>>;
    /// Returns a copy of the state, even if a service lacks fields that another version of its
    /// program has stored. For a service, also returns the access to its stored snapshot and
    /// entries, and the record of the lacking fields.
    fn capture(
        &self,
        monitor: Arc<EncodingMonitor>,
    ) -> io::Result<(StateCopy, Option<(ServiceHistory, LossRecord)>)>;
    /// Returns the first voters of another group, if this state lists it and is not being changed.
    fn first_voters(&self, group: GroupId) -> Option<Bytes>;
    /// Returns the last split in the state.
    fn split(&self) -> Option<Split>;
    /// Calls `read` with the state machine, unless the group has stopped.
    fn inspect(&self, read: &mut dyn FnMut(&dyn Any));
    /// Like [`inspect`](Self::inspect), with the place of the state machine in its log.
    fn inspect_at(&self, read: &mut dyn FnMut(&dyn Any, Progress));
    /// Like [`inspect`](Self::inspect), but only if the state machine has applied all commands, and
    /// is in this period.
    fn inspect_in(&self, period: Period, read: &mut dyn FnMut(&dyn Any));
    fn into_any(self: Arc<Self>) -> Arc<dyn Any + Send + Sync>;
    /// Returns what wakes the callers that wait for a change of the state, or for its end.
    fn changes(&self) -> &Notify;
    /// Makes all further reads and copies fail, because the state has diverged.
    fn seal(&self);
    /// Drops the state machine, so that the user can open its data again.
    fn release(&self);
}

/// The replica of a group on this host.
pub struct SharedReplica<M> {
    slot: StateLock<ReplicaSlot<M>>,
    is_sealed: AtomicBool,
    /// Wakes the callers that wait for a change of the state.
    pub(crate) changed: Notify,
}

struct ReplicaSlot<M> {
    /// `None` after the state machine was dropped.
    replica: Option<Replica<M>>,
    /// False after a change has failed in the middle, because the state may be incomplete.
    is_intact: bool,
    /// The place and the message of a panic. Each job that finds the state afterwards reports it.
    panic: Option<Box<(String, String)>>,
    /// The id of this replica, as soon as it is opened.
    id: ReplicaId,
    /// Only a service has one.
    history: Option<Box<ServiceHistory>>,
    /// Whether the state machine chooses its data to verify. It is asked after its first commands.
    has_chosen_data: Option<bool>,
}

impl<M: Machine> ReplicaSlot<M> {
    /// Returns the replica, unless it was dropped, or a failed change may have left it incomplete.
    fn get(&self) -> Option<&Replica<M>> {
        if self.is_intact {
            self.replica.as_ref()
        } else {
            None
        }
    }

    /// Returns false while a service lacks values that another version of its program has stored.
    fn is_complete(&self) -> bool {
        planted!(ServiceIncompleteCopy => return true);
        let losses = self
            .history
            .as_ref()
            .map(|history| history.losses.summary());
        !losses.is_some_and(LossSummary::is_incomplete)
    }

    /// Collects the data for the consistency checks after a task, and the next timer of a service.
    /// Returns `None` if nothing needs them. `has_results` is false if the task has replaced the
    /// state. `unknown` describes a command or a snapshot that the program does not know.
    fn findings(
        &mut self,
        has_results: bool,
        unknown: Option<String>,
    ) -> Result<Option<Box<TaskOutput>>, ReplicaError> {
        let is_compared = self.replica.as_ref().is_some_and(|it| it.results.is_some());
        if unknown.is_some() {
            let findings = TaskOutput {
                unknown,
                ..TaskOutput::default()
            };
            return Ok(Some(Box::new(findings)));
        }
        let is_service = self.history.is_some();
        if !is_service && !is_compared {
            return Ok(None);
        }
        let mut findings = Box::<TaskOutput>::default();
        let mut has_chosen_data = self.has_chosen_data;
        self.change(|replica| {
            if has_results {
                findings.results = replica.results.as_mut().map(Items::take);
            }
            if M::HAS_DISK && findings.has_results() {
                let has_data = || Ok(replica.machine().chosen_data(true)?.is_some());
                let ask = || guarded(has_data).unwrap_or(true);
                findings.has_chosen_data = *has_chosen_data.get_or_insert_with(ask);
            }
            // The last entry has requested a comparison of the states. The state machine can choose
            // other data than its snapshot for it.
            let last = replica.last_applied().index;
            if let Some((_, cause)) = replica
                .verified
                .take()
                .filter(|it| is_compared && it.0 == last)
            {
                let is_background = cause == ComparisonCause::Background;
                let monitor = EncodingMonitor::for_comparison();
                let chosen = guarded(|| replica.machine().chosen_data(is_background)).transpose();
                findings.is_chosen = chosen.is_some();
                // The snapshots of other state machines can differ although their states are equal.
                let snapshot = || replica.machine().save_inspected(Arc::clone(&monitor));
                let copy =
                    chosen.or_else(|| (is_service || !is_background).then(|| guarded(snapshot)));
                findings.copy = copy.map(|it| (it.map(|it| Box::new(Guarded(it)) as _), monitor));
            }
            findings.schedule = is_service.then(|| replica.machine().agenda().into());
            Ok(())
        })?;
        self.has_chosen_data = has_chosen_data;
        Ok(Some(findings))
    }

    /// Returns what the engine has to know after a task. See `findings` for the arguments.
    fn summary(
        &mut self,
        has_results: bool,
        unknown: Option<String>,
    ) -> Result<StateSummary, ReplicaError> {
        let findings = self.findings(has_results, unknown)?;
        let replica = self.replica.as_mut().ok_or_else(stopped)?;
        let changes = replica.take_group_changes(self.id);
        Ok(StateSummary {
            last_applied: replica.last_applied(),
            members: Arc::clone(replica.members()),
            hooks: None,
            roles: replica.roles(),
            directed: replica.directed(),
            large_origins: replica.large_origins(),
            findings,
            groups: (changes != GroupListChanges::default()).then(|| Box::new(changes)),
        })
    }

    /// Runs a change of the replica, and turns a panic into an error, which all later calls return
    /// too. After an error that may have left the state incomplete, the replica is no longer
    /// readable.
    fn change(
        &mut self,
        change: impl FnOnce(&mut Replica<M>) -> Result<(), ReplicaError>,
    ) -> Result<(), ReplicaError> {
        if let Some((place, message)) = self.panic.as_deref().cloned() {
            return Err(ReplicaError::Panicked { place, message });
        }
        if !self.is_intact {
            return Err(stopped().into());
        }
        let replica = self.replica.as_mut().ok_or_else(stopped)?;
        let changed = catch_unwind(AssertUnwindSafe(|| change(replica))).unwrap_or_else(|panic| {
            let mut message = panic_message(&*panic).to_owned();
            let place = match replica.pending_commands() {
                Some((first, last)) if M::HAS_DISK => {
                    format!("at the commands with the indexes {} to {}", first.0, last.0)
                }
                Some((index, _)) => {
                    message = format!("{message} (at the command with index {})", index.0);
                    "in `apply`".to_owned()
                }
                None if M::IS_TYPED => "while it decoded its data, or in `next_timer`".to_owned(),
                None => "while it stored a snapshot or a position".to_owned(),
            };
            self.panic = Some(Box::new((place.clone(), message.clone())));
            Err(ReplicaError::Panicked { place, message })
        });
        // After these errors, the state is still consistent.
        self.is_intact = matches!(
            changed,
            Ok(()) | Err(ReplicaError::Disk(_) | ReplicaError::NeedsUpgrade(_))
        );
        changed
    }
}

fn stopped() -> io::Error {
    io::Error::other("the group has stopped on this host")
}

/// Runs code of the state machine that does not change the state. Returns its panic as an error.
pub(crate) fn guarded<T>(work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|panic| {
        let message = panic_message(&*panic);
        let text = format!("the state machine has panicked: {message}");
        Err(io::Error::other(text))
    })
}

/// Runs code that opens a state machine. Returns its panic as an error.
pub(crate) fn while_opening<T>(
    open: impl FnOnce() -> Result<T, OpenError>,
) -> Result<T, OpenError> {
    catch_unwind(AssertUnwindSafe(open)).map_err(|panic| {
        let place = "while the group was opened".to_owned();
        let message = panic_message(&*panic).to_owned();
        OpenError::State(ReplicaError::Panicked { place, message })
    })?
}

/// Takes a snapshot with `save`. A panic of the state machine becomes an error, here and in the
/// returned reader.
fn copy_of<M: Machine>(
    replica: Option<&Replica<M>>,
    save: impl FnOnce(&M) -> io::Result<Box<dyn Read + Send>>,
) -> io::Result<StateCopy> {
    let (snapshot, content) = guarded(|| replica.ok_or_else(stopped)?.snapshot_by(save))?;
    Ok((snapshot, Box::new(Guarded(content))))
}

/// A reader of a state machine, whose panic becomes an error.
struct Guarded(Box<dyn Read + Send>);

/// When a host stops, the engine itself can drop a reader.
impl Drop for Guarded {
    fn drop(&mut self) {
        let reader = std::mem::replace(&mut self.0, Box::new(io::empty()));
        drop(catch_unwind(AssertUnwindSafe(|| drop(reader))));
    }
}

impl Read for Guarded {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        guarded(|| self.0.read(buffer))
    }

    fn read_to_end(&mut self, buffer: &mut Vec<u8>) -> io::Result<usize> {
        guarded(|| self.0.read_to_end(buffer))
    }
}

impl<M: Machine> SharedReplica<M> {
    pub(crate) fn new(machine: M) -> Self {
        let replica = Self::empty();
        replica.fill(machine);
        replica
    }

    /// Inserts the state machine, as a replica that has applied nothing. `open` then restores its
    /// state.
    pub(crate) fn fill(&self, machine: M) {
        self.slot
            .change(|slot| slot.replica = Some(Replica::new(machine)));
    }

    /// Creates a replica without a state machine. Call `fill` before the replica is opened.
    pub(crate) fn empty() -> Self {
        Self {
            slot: StateLock::new(ReplicaSlot {
                replica: None,
                is_intact: true,
                panic: None,
                id: ReplicaId::NONE,
                history: None,
                has_chosen_data: None,
            }),
            is_sealed: AtomicBool::new(false),
            changed: Notify::new(),
        }
    }

    /// Returns the replica, unless it must not be read. That is the case if it was dropped, may be
    /// incomplete, or has diverged.
    fn readable<'a>(&self, slot: &'a ReplicaSlot<M>) -> Option<&'a Replica<M>> {
        if self.is_sealed.load(Ordering::Relaxed) {
            return None;
        }
        slot.get()
    }

    /// Takes a snapshot with `save`. Fails while the program lacks values of another version,
    /// because the copy would lose them.
    fn complete_copy(
        &self,
        save: fn(&M) -> io::Result<Box<dyn Read + Send>>,
    ) -> io::Result<StateCopy> {
        let slot = self.slot.read();
        if !slot.is_complete() {
            return Err(io::Error::other(
                "this program lacks values of another version. Complete the upgrade first",
            ));
        }
        copy_of(self.readable(&slot), save)
    }

    /// Calls `read` with the state machine, after waiting for a change in progress. Returns `None`
    /// if the group has stopped.
    pub(crate) fn read<R>(&self, read: impl FnOnce(&M) -> R) -> Option<R> {
        self.readable(&self.slot.read())
            .map(|replica| read(replica.machine()))
    }

    /// Returns the number of entries that were not applied, because they repeat an earlier request.
    pub fn repeated_writes(&self) -> u64 {
        self.slot.read().get().map_or(0, Replica::repeated)
    }

    /// Like [`read`](Self::read), but does not block the thread.
    pub(crate) async fn read_async<R>(&self, read: impl FnOnce(&M) -> R) -> Option<R> {
        self.read_whole(|it| read(it.machine())).await
    }

    /// Like [`read_async`](Self::read_async), with the data beside the state machine.
    pub(crate) async fn read_whole<R>(&self, read: impl FnOnce(&Replica<M>) -> R) -> Option<R> {
        self.slot
            .read_async(|slot| self.readable(slot).map(read))
            .await
    }
}

impl<M: Machine> AnyReplica for SharedReplica<M> {
    fn has_disk(&self) -> bool {
        M::HAS_DISK
    }

    fn open(
        &self,
        mut opening: Opening,
    ) -> Result<(GroupStorage<AnyFiles>, StateSummary), OpenError> {
        // For a placed group, this opens the state machine and calls `fill`. So it has to run
        // before the slot is locked.
        opening.create_machine()?;
        self.slot.change(|slot| {
            let machine = slot.replica.take().map(Replica::into_machine);
            let machine = machine.ok_or(OpenError::Stopped)?;
            slot.id = opening.origin.replica_id();
            let hooks = machine.rules();
            let history = hooks.as_ref().map(|it| opening.history(it));
            let (replica, storage) = while_opening(|| opening.open(machine, history.as_ref()))?;
            slot.replica = Some(replica);
            slot.history = history.map(Box::new);
            let mut summary = slot.summary(false, None).map_err(OpenError::State)?;
            summary.hooks = hooks.map(Box::new);
            Ok((storage, summary))
        })
    }

    fn perform(
        &self,
        task: Option<&Task>,
        snapshots: (GroupId, &Snapshots<AnyFiles>),
        (origin, writes): (Origin, &mut Vec<Applied>),
        steps: &StepCounter,
    ) -> Result<StateSummary, ReplicaError> {
        let report = |write: Applied| {
            steps.add();
            let is_own = write.id.origin == origin;
            planted!(OtherOrigin => let is_own = true);
            // The writes that any host has routed to this placed group are collected too, because
            // their hosts may need an answer from this one.
            if is_own || write.id.origin.is_route() {
                // The first write allocates room for only itself.
                writes.reserve_exact(writes.is_empty().into());
                writes.push(write);
            }
        };
        let summary = self.slot.change(|slot| {
            // A snapshot replaces the whole state, even an incomplete one.
            let is_restore = matches!(task, Some(Task::Restore(_)));
            let was_intact = slot.is_intact;
            slot.is_intact |= is_restore;
            let changed = slot.change(|replica| match task {
                Some(task) => replica.perform(task, snapshots, report),
                None => replica.complete(report),
            });
            // A failed restore does not repair a state that was already incomplete.
            slot.is_intact &= was_intact || changed.is_ok();
            match changed {
                Ok(()) => slot.summary(!is_restore, None),
                Err(ReplicaError::NeedsUpgrade(unknown)) => slot.summary(false, Some(unknown)),
                // The snapshot is neither missing nor damaged. `Disk` makes the caller try the
                // restore again.
                Err(ReplicaError::Io(error)) if is_restore && !is_permanent(&error) => {
                    Err(ReplicaError::Disk(error))
                }
                Err(error) => Err(error),
            }
        });
        self.changed.notify_waiters();
        summary
    }

    fn inspect(&self, read: &mut dyn FnMut(&dyn Any)) {
        self.read(|machine| read(machine));
    }

    fn inspect_at(&self, read: &mut dyn FnMut(&dyn Any, Progress)) {
        if let Some(replica) = self.readable(&self.slot.read()) {
            read(replica.machine(), replica.progress());
        }
    }

    fn inspect_in(&self, period: Period, read: &mut dyn FnMut(&dyn Any)) {
        let slot = self.slot.read();
        if let Some(replica) = self
            .readable(&slot)
            .filter(|it| it.is_settled() && it.period() == period)
        {
            read(replica.machine());
        }
    }

    fn into_any(self: Arc<Self>) -> Arc<dyn Any + Send + Sync> {
        self
    }

    fn changes(&self) -> &Notify {
        &self.changed
    }

    fn seal(&self) {
        self.is_sealed.store(true, Ordering::Relaxed);
    }

    fn results_of(&self, origin: Origin) -> Vec<Applied> {
        let slot = self.slot.read();
        slot.get().map_or_else(Vec::new, |it| it.results_of(origin))
    }

    fn has_result(&self, id: RequestId) -> bool {
        self.slot.read().get().is_some_and(|it| it.has_result(id))
    }

    fn flush(&self) -> io::Result<Option<Snapshot>> {
        let is_old = |slot: &ReplicaSlot<M>| slot.get().is_some_and(Replica::is_position_old);
        // Only commands update the stored position. If other entries have followed, an empty
        // transaction first stores the current one.
        if is_old(&self.slot.read()) {
            let store = |slot: &mut ReplicaSlot<M>| {
                is_old(slot).then(|| slot.change(Replica::store_position))
            };
            let stored = self.slot.change(store).transpose();
            stored.map_err(io::Error::other)?;
        }
        let flush = |slot: &ReplicaSlot<M>| slot.get().ok_or_else(stopped)?.flush();
        // The disk can hang. With `read_long`, other readers do not queue behind a change that
        // waits for this flush.
        guarded(|| self.slot.read_long(flush))
    }

    fn is_complete(&self) -> bool {
        self.slot.read().is_complete()
    }

    fn copy(&self) -> io::Result<StateCopy> {
        self.complete_copy(M::save)
    }

    fn local_copy(&self) -> io::Result<StateCopy> {
        self.complete_copy(M::save_local)
    }

    fn backup(&self) -> io::Result<Box<dyn Read + Send>> {
        let slot = self.slot.read();
        let replica = self.readable(&slot);
        match &slot.history {
            Some(history) if !slot.is_complete() => {
                let last = replica.ok_or_else(stopped)?.last_applied().index;
                Ok(Box::new(history.backup(last)?))
            }
            Some(_) | None => copy_of(replica, M::save).map(|(_, content)| content),
        }
    }

    fn capture(
        &self,
        monitor: Arc<EncodingMonitor>,
    ) -> io::Result<(StateCopy, Option<(ServiceHistory, LossRecord)>)> {
        let slot = self.slot.read();
        let copy = copy_of(self.readable(&slot), |it| it.save_inspected(monitor))?;
        let history = slot.history.as_deref();
        Ok((copy, history.map(|it| (it.clone(), it.losses.record()))))
    }

    fn first_voters(&self, group: GroupId) -> Option<Bytes> {
        // A change in progress can take long, and the caller must not block.
        self.slot.try_read()?.get()?.first_voters_of(group)
    }

    fn split(&self) -> Option<Split> {
        self.slot.read().get()?.split()
    }

    fn release(&self) {
        let replica = self
            .slot
            .change(|slot| (slot.replica.take(), slot.history.take()));
        // The destructor of the user runs outside the lock, and its panic is ignored.
        drop(catch_unwind(AssertUnwindSafe(|| drop(replica))));
    }
}

//! What the operator and the clients can do with the cluster: start and stop hosts, and use their
//! handles.
//!
//! A [`Console`] hides the cluster, so these parts can see neither disks nor engines nor faults.

use almadia_host::{BackupFile, PlacementError};
use std::any::Any;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Waker};

use almadia_host::host_engine::{CallFormat, Key, ListedGroup};
use almadia_host::{OpenError, ReplicaError};
use bytes::Bytes;

use super::handle::{Handle, PlacedHandle};
use super::{Cluster, ClusterConfig};
use crate::Dice;
use crate::service::client_memory::BackgroundClients;
use crate::service::code::{Code, Observed, ProgramBug, Sort, Upgrade, encode};
use crate::service::history::{History, Point};
use crate::service::record::{Attempt, Record};
use crate::service::totals::Totals;
use crate::service::units::{FIRST, Time, name};

/// It receives the operator, whose type the cluster does not know.
type Reaction = Box<dyn FnOnce(&mut dyn Any, &mut Console<'_, '_>)>;

/// Something that the world has to pass on.
pub(crate) enum Signal {
    /// An observation for the checks.
    Record(Record),
    /// The reaction of the operator to a result.
    Then(Reaction),
    /// A program that the operator runs on a machine while its host is stopped.
    OfflineTask(usize, OfflineTask),
    Nothing,
}

impl Signal {
    pub(crate) const fn refusal(attempt: Attempt, error: PlacementError) -> Self {
        Self::Record(Record::Refused(attempt, error))
    }
}

pub(crate) enum OfflineTask {
    /// `HostBuilder::recover` without these machines.
    Recover(BTreeSet<usize>),
    /// `HostBuilder::restore` with this backup.
    Restore(Vec<u8>),
    /// The first part of `HostBuilder::cluster_restore`.
    RestoreCluster(Rc<BackupFile>),
    /// Its retry after a crash.
    RepeatRestore(Rc<BackupFile>),
}

/// The state of a further group in a process.
pub(crate) enum Presence {
    Opening,
    /// No caller waits for the opening. The operator closes the group at its next look.
    Neglected,
    Open(Handle),
    Closing(Handle),
    /// The operator opens the group again at this time.
    Closed(Time),
}

/// What the user's program keeps in the memory of its process.
pub(crate) struct Application {
    /// The handles of placed groups, by their ids.
    pub(crate) placed: Rc<RefCell<BTreeMap<u64, PlacedHandle>>>,
    pub(crate) first: Handle,
    pub(crate) groups: BTreeMap<u64, Presence>,
    /// Calls of `group` that no caller polls. Each look of the operator may drop one.
    pub(crate) neglected: Vec<Call>,
    /// Whether the host was asked to shut down.
    pub(crate) is_leaving: bool,
    pub(crate) background_clients: BackgroundClients,
}

impl Application {
    pub(super) fn new(first: Handle) -> Self {
        Self {
            placed: Rc::default(),
            first,
            groups: BTreeMap::new(),
            neglected: Vec::new(),
            is_leaving: false,
            background_clients: BackgroundClients::default(),
        }
    }

    pub(super) fn handle(&self, group: u64) -> Option<&Handle> {
        match self.groups.get(&group) {
            Some(Presence::Open(handle) | Presence::Closing(handle)) => Some(handle),
            Some(Presence::Opening | Presence::Neglected | Presence::Closed(_)) | None => {
                (group == FIRST).then_some(&self.first)
            }
        }
    }
}

pub(crate) struct Console<'c, 'a>(&'c mut Cluster<'a>);

impl<'c, 'a> Console<'c, 'a> {
    pub(crate) const fn new(cluster: &'c mut Cluster<'a>) -> Self {
        Self(cluster)
    }

    pub(crate) const fn now(&self) -> Time {
        self.0.now
    }

    /// Returns what the clock of a client shows.
    pub(crate) fn clock(&self) -> std::time::Instant {
        self.0.clock(0)
    }

    /// Returns the settings that the operator has chosen.
    pub(crate) const fn settings(&self) -> &ClusterConfig {
        &self.0.config
    }

    pub(crate) fn machines(&self) -> std::ops::Range<usize> {
        0..self.0.machines.len()
    }

    pub(crate) const fn next_number(&mut self) -> u64 {
        self.0.next_number()
    }

    pub(crate) fn note(&mut self, event: impl std::fmt::Display) {
        self.0.note(event);
    }

    pub(crate) const fn totals(&mut self) -> &mut Totals {
        &mut self.0.totals
    }

    /// Returns the place at which background clients record what they have seen.
    pub(crate) fn history(&self) -> History {
        self.0.history.clone()
    }

    pub(crate) fn signal(&mut self, signal: Signal) {
        self.0.signals.push_back(signal);
    }

    pub(crate) fn record(&mut self, record: Record) {
        self.signal(Signal::Record(record));
    }

    pub(crate) fn application(&self, at: usize) -> Option<&Application> {
        Some(&self.0.machines[at].running.as_ref()?.application)
    }

    pub(crate) fn application_mut(&mut self, at: usize) -> Option<&mut Application> {
        Some(&mut self.0.machines[at].running.as_mut()?.application)
    }

    pub(crate) fn handle(&self, at: usize, group: u64) -> Option<&Handle> {
        self.0.handle(at, group)
    }

    pub(crate) fn set_presence(&mut self, at: usize, group: u64, presence: Presence) {
        if let Some(application) = self.application_mut(at) {
            application.groups.insert(group, presence);
        }
    }

    /// Begins a call on a machine. `what` contains the kind of the call and its group. The call
    /// ends with its process.
    pub(crate) fn call(
        &mut self,
        at: usize,
        what: (&'static str, u64),
        future: impl Future<Output = Signal> + 'static,
    ) {
        self.0.call(at, what, future);
    }

    /// Like [`call`](Self::call), but drops the call if it has not returned at the time `limit`.
    pub(crate) fn call_until(
        &mut self,
        limit: Time,
        at: usize,
        what: (&'static str, u64),
        future: impl Future<Output = Signal> + 'static,
    ) {
        self.0.call_until(limit, at, what, future);
    }

    /// Begins a call, but does not wait for the result.
    pub(crate) fn neglect(&mut self, at: usize, mut call: Call) {
        let mut polled = tokio::task::unconstrained(&mut call);
        let is_pending = Pin::new(&mut polled)
            .poll(&mut Context::from_waker(Waker::noop()))
            .is_pending();
        if let Some(application) = self.application_mut(at) {
            application.neglected.extend(is_pending.then_some(call));
        }
        self.0.wake_now(at);
    }

    /// Drops the oldest call with one of these kinds, as a caller with a timeout does. Returns
    /// whether there was one.
    pub(crate) fn give_up(&mut self, at: usize, kinds: &[&str]) -> bool {
        let Some(running) = &mut self.0.machines[at].running else {
            return false;
        };
        let position = running
            .calls
            .iter()
            .position(|it| kinds.contains(&it.what.0));
        position.map(|it| running.calls.remove(it)).is_some()
    }

    pub(crate) fn is_calling(&self, kind: &str) -> bool {
        self.0.is_calling(kind)
    }

    pub(crate) fn listings(&self, group: u64) -> impl Iterator<Item = ListedGroup> {
        self.0.listings(group)
    }

    /// Returns the machines on which this call waits.
    pub(crate) fn callers(&self, what: (&'static str, u64)) -> impl Iterator<Item = usize> {
        let running = self.0.running();
        running
            .filter(move |it| it.1.calls.iter().any(|it| it.what == what))
            .map(|it| it.0)
    }

    /// Returns the time from which the host of a machine is to run. `None` if the machine is not
    /// used.
    pub(crate) fn starts_at(&self, at: usize) -> Option<Time> {
        self.0.machines[at].starts_at
    }

    /// Lets a machine run a host from now on. With an empty directory, it only joins.
    pub(crate) fn put_into_service(&mut self, at: usize) {
        let machine = &mut self.0.machines[at];
        (machine.starts_at, machine.may_form) = (machine.starts_at.or(Some(self.0.now)), false);
    }

    /// Adds `join` to the settings of the first host, and restarts it.
    pub(crate) fn restart_with_join(&mut self) {
        self.0.machines[0].may_form = false;
        self.shut_down(0);
    }

    /// Stops a host at once, and does not start it again.
    pub(crate) fn switch_off(&mut self, at: usize) {
        self.0.end_process(at, false);
        self.0.machines[at].starts_at = None;
    }

    /// Lets all hosts with empty directories only join, because the cluster exists.
    pub(crate) fn forbid_bootstrap(&mut self) {
        self.0.config.has_formed = true;
    }

    pub(crate) fn start(&mut self, at: usize) -> Result<(), OpenError> {
        let started = self.0.open(at)?;
        self.0.launch(at, started);
        Ok(())
    }

    pub(crate) fn shut_down(&mut self, at: usize) -> bool {
        self.0.shut_down(at, self.0.now)
    }

    /// Returns the label of the directory. It changes when the directory is emptied.
    pub(crate) fn directory(&self, at: usize) -> u64 {
        self.0.machines[at].directory
    }

    pub(crate) fn empty_directory(&mut self, at: usize) {
        self.0.wipe(at);
    }

    /// Empties the directory of a machine, and deletes the data of its placed groups.
    pub(crate) fn erase(&mut self, at: usize) {
        self.0.wipe(at);
        self.0.machines[at].volume = self.0.next_number();
    }

    pub(crate) fn has_new_software(&self, at: usize) -> bool {
        self.0.machines[at].is_new
    }

    /// Installs the new or the old software on a machine whose host does not run.
    pub(crate) fn install(&mut self, at: usize, is_new: bool) {
        if std::mem::replace(&mut self.0.machines[at].is_new, is_new) != is_new {
            self.note(format_args!(
                "{} gets the {} software",
                name(at),
                if is_new { "new" } else { "old" }
            ));
            let (config, totals) = (&self.0.config, &mut self.0.totals);
            totals.upgrades += u64::from(is_new && config.has_old_release);
            totals.programs_changed += u64::from(config.upgrade != Upgrade::None);
        }
    }

    /// Sets whether a host has to keep the versions from rising after its next start.
    pub(crate) fn set_holding(&mut self, at: usize, is_holding: bool) {
        self.0.machines[at].is_holding = is_holding;
    }

    /// Sets whether a host has `compatible_with` after its next start.
    pub(crate) fn set_compatible(&mut self, at: usize, is_compatible: bool) {
        self.0.machines[at].is_compatible = is_compatible;
    }

    /// Corrects the mistake in the program of a machine that a problem has named.
    pub(crate) fn correct_program(&mut self, at: usize) {
        let mut program_bug = self.0.machines[at].injector.program_bug();
        // All hosts have that mistake.
        if !matches!(program_bug.0, ProgramBug::StuckTimer(..)) {
            *program_bug = (ProgramBug::None, None);
        }
    }

    pub(crate) fn synchronize_clocks(&self) {
        self.0.correct_clocks();
    }

    pub(crate) fn is_data_in_use(&self, at: usize, group: u64) -> bool {
        self.0.machines[at].injector.has_machine(group)
    }

    /// Opens the state machine of a group on a machine.
    pub(crate) fn state_machine(&mut self, at: usize, group: u64, sort: Sort) -> Observed {
        self.0.state_machine(at, group, sort)
    }

    /// Restores a backup into a new state machine, and returns its state.
    pub(crate) fn test_backup(
        &mut self,
        group: u64,
        sort: Sort,
        content: &[u8],
    ) -> Result<Point, ReplicaError> {
        self.0.test_backup(group, sort, content)
    }

    /// Returns the two commands of a split, if a user chooses them.
    pub(crate) fn split_commands(&self, dice: &mut Dice) -> Option<[Vec<u8>; 2]> {
        self.0.code.engine().map(|it| it.engine.split(dice))
    }

    /// Returns a random command for a state machine that is no service.
    pub(crate) fn plain_command(&self, dice: &mut Dice) -> Vec<u8> {
        match self.0.code {
            Code::Machine(_, command) => command(dice),
            Code::Engine(it) => it.engine.command(dice),
            Code::Own | Code::Costly(_) | Code::Service(_) | Code::Placed(_) => {
                dice.below(u64::MAX).to_le_bytes().to_vec()
            }
        }
    }

    /// Returns a random call of the program on a machine, and its description.
    pub(crate) fn typed_command(
        &self,
        (at, group): (usize, u64),
        handle: Option<&Handle>,
        dice: &mut Dice,
        key: Option<&Key>,
    ) -> Option<(Bytes, String)> {
        let (program, first) = (self.0.program(at), self.handle(at, FIRST));
        let format = match key {
            Some(key) => CallFormat::Keyed(key),
            None if first.is_some_and(|it| it.status().has_ended_upgrade) => CallFormat::Packed,
            None => CallFormat::Plain,
        };
        match handle {
            Some(handle) => handle
                .read_stale(|it| program.call(it.state(), dice, format))
                .ok(),
            None => Some(self.with_state(at, group, |it| program.call(it, dice, format))),
        }
    }

    /// Returns a random question for the placed service of a user, and the version of the program
    /// that asks.
    pub(crate) fn question(&self, at: usize, group: u64, dice: &mut Dice) -> Option<(Bytes, u32)> {
        let program = self.0.placed_program_of(self.0.machines[at].is_new)?;
        Some((
            self.with_state(at, group, |it| program.question(it, dice)),
            program.version(),
        ))
    }

    /// Calls `read` with a recent state of a placed group, or else with a first state.
    fn with_state<R>(&self, at: usize, group: u64, read: impl FnOnce(&dyn Any) -> R) -> R {
        let program = self.0.placed_program_of(self.0.machines[at].is_new);
        let facts = self.0.history.lock();
        match program.and_then(|it| facts.states.get(&(group, it.is_new()))) {
            Some(state) => read(&**state),
            None => read(self.0.program(at).open().as_any()),
        }
    }

    /// Gives a command its number and its padding. `text` describes it in the report of a failed
    /// run.
    pub(crate) fn numbered(
        &mut self,
        command: &[u8],
        padding: u64,
        text: Option<String>,
    ) -> (u64, Vec<u8>) {
        let number = self.next_number();
        let command = encode(number, command, padding as usize);
        self.0.largest_command = self.0.largest_command.max(command.len() as u64);
        self.0
            .history
            .lock()
            .texts
            .extend(text.map(|it| (number, it)));
        (number, command)
    }
}

pub(crate) type Call = Pin<Box<dyn Future<Output = Signal>>>;

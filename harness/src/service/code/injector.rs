//! Injects faults into the user's code and into the files of one machine.
//!
//! Jobs run on the thread of the simulator, so a call cannot really hang. It marks its job instead.
//! The cluster then holds back everything that this job reports afterwards, and the later jobs of
//! its queue, until the defect ends.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::panic::resume_unwind;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Mutex, MutexGuard, PoisonError, Weak};

use almadia_host::host_engine::ServiceSchedule;

use super::ledger::{MACHINE, PROGRAM_BUG, ProgramBug};
use super::speed::Speed;
use crate::service::units::Time;
use crate::storage::SimDisk;

/// The message of each panic that a defect causes.
pub(crate) const PANIC: &str = "the simulated code has panicked";

/// A call of the host into the user's code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Hook {
    Open,
    Apply,
    Answer,
    Snapshot,
    Restore,
    Flush,
    Remove,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum FailureMode {
    Fails,
    Panics,
    Hangs,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Defect {
    pub(crate) hook: Hook,
    pub(crate) failure_mode: FailureMode,
    /// `None` if all groups have the defect.
    pub(crate) group: Option<u64>,
    pub(crate) until: Time,
    /// Whether only the next call has it.
    pub(crate) is_single: bool,
}

impl Defect {
    /// Returns a defect of all calls in all groups.
    pub(crate) const fn new(hook: Hook, failure_mode: FailureMode, until: Time) -> Self {
        Self {
            hook,
            failure_mode,
            group: None,
            until,
            is_single: false,
        }
    }

    fn concerns(&self, hook: Hook, group: u64) -> bool {
        self.hook == hook && self.group.is_none_or(|it| it == group)
    }
}

/// A job in which the machine crashes. The job runs to its end, and then the disk of the host
/// returns to an earlier point. The disk of a state machine cannot return, so this point must be
/// after its last transaction.
#[derive(Debug)]
pub(crate) struct Crashing {
    pub(crate) disk: SimDisk,
    /// The number of transactions that still succeed. It lets the crash also come before a
    /// transaction.
    pub(crate) transactions: u64,
}

/// What the state machines and the files of one machine share with the simulator.
#[derive(Debug, Default)]
pub(crate) struct FaultInjector {
    pub(super) machine: usize,
    pub(crate) speed: Speed,
    defects: Mutex<Vec<Defect>>,
    /// The call at which the current job hangs, and its group.
    hung: Mutex<Option<(Hook, u64)>>,
    /// Each reader of a snapshot asks once to be called again.
    pub(crate) interrupts: AtomicBool,
    /// The host cannot read its own files.
    pub(crate) reads: AtomicBool,
    /// The files that cannot be read until they are replaced.
    bad_files: Mutex<BTreeSet<String>>,
    pub(crate) read_bytes: AtomicU64,
    /// The size of the largest position that a state machine has got.
    pub(crate) largest_position: AtomicU64,
    /// The number of the errors that state machines with disks, or readers of snapshots, have
    /// returned without a defect.
    pub(crate) disk_errors: AtomicU64,
    /// The sum of the checksums of the writes to its disk.
    pub(crate) fingerprint: AtomicU64,
    pub(crate) is_nearly_full: AtomicBool,
    /// The state machines claim large sizes.
    pub(crate) has_sizes: AtomicBool,
    /// How the program deviates from the others, and the only group in which it does.
    program_bug: Mutex<(ProgramBug, Option<u64>)>,
    /// If set, `verify` compares the snapshots followed by this byte, as data that the state
    /// machines have chosen.
    verify_suffix: Mutex<Option<u8>>,
    /// The key, the group and the number of commands of each state machine that exists.
    instances: Mutex<Vec<[u64; 3]>>,
    /// The last schedule of the service of each group.
    schedules: Mutex<BTreeMap<u64, ServiceSchedule>>,
    /// The number of its pending effects.
    effects: Mutex<BTreeMap<u64, usize>>,
    crashing: Mutex<Option<Crashing>>,
    checkpoints: Mutex<BTreeMap<u64, Weak<[u8]>>>,
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl FaultInjector {
    pub(crate) fn new(machine: usize) -> Self {
        Self {
            machine,
            ..Self::default()
        }
    }

    pub(crate) fn defects(&self) -> MutexGuard<'_, Vec<Defect>> {
        locked(&self.defects)
    }

    pub(crate) fn bad_files(&self) -> MutexGuard<'_, BTreeSet<String>> {
        locked(&self.bad_files)
    }

    pub(crate) fn program_bug(&self) -> MutexGuard<'_, (ProgramBug, Option<u64>)> {
        locked(&self.program_bug)
    }

    pub(crate) fn verify_suffix(&self) -> MutexGuard<'_, Option<u8>> {
        locked(&self.verify_suffix)
    }

    pub(crate) fn schedules(&self) -> MutexGuard<'_, BTreeMap<u64, ServiceSchedule>> {
        locked(&self.schedules)
    }

    pub(crate) fn effects(&self) -> MutexGuard<'_, BTreeMap<u64, usize>> {
        locked(&self.effects)
    }

    pub(crate) fn crashing(&self) -> MutexGuard<'_, Option<Crashing>> {
        locked(&self.crashing)
    }

    pub(super) fn checkpoints(&self) -> MutexGuard<'_, BTreeMap<u64, Weak<[u8]>>> {
        locked(&self.checkpoints)
    }

    pub(crate) fn hung(&self) -> MutexGuard<'_, Option<(Hook, u64)>> {
        locked(&self.hung)
    }

    pub(crate) fn hangs(&self, hook: Hook, group: u64) -> bool {
        self.defects()
            .iter()
            .any(|it| it.failure_mode == FailureMode::Hangs && it.concerns(hook, group))
    }

    /// Lets a call suffer from its defect, if it has one.
    pub(super) fn call(&self, hook: Hook, group: u64) -> io::Result<()> {
        let mut defects = self.defects();
        let Some(at) = defects.iter().position(|it| it.concerns(hook, group)) else {
            return Ok(());
        };
        let defect = if defects[at].is_single {
            defects.remove(at)
        } else {
            defects[at]
        };
        drop(defects);
        match defect.failure_mode {
            FailureMode::Fails => {
                return Err(io::Error::other("the simulated code is out of order"));
            }
            // Unlike `panic!`, this prints nothing.
            FailureMode::Panics => resume_unwind(Box::new(PANIC)),
            FailureMode::Hangs => self.hang(hook, group),
        }
        Ok(())
    }

    fn hang(&self, hook: Hook, group: u64) {
        self.hung().get_or_insert((hook, group));
    }

    /// A command that hangs keeps the lock of its state, so a call that reads this state hangs too.
    pub(super) fn wait_for_lock(&self, group: u64) {
        if self.hangs(Hook::Apply, group) {
            self.hang(Hook::Apply, group);
        }
    }

    /// Fails if the machine has already crashed in the current job.
    pub(super) fn check_crash(&self) -> io::Result<()> {
        match self
            .crashing()
            .as_ref()
            .is_some_and(|it| it.transactions == 0)
        {
            true => Err(io::Error::other("the simulated machine has crashed")),
            false => Ok(()),
        }
    }

    /// Returns how the program deviates in a group.
    pub(crate) fn program_bug_in(&self, group: u64) -> ProgramBug {
        let (program_bug, only) = *self.program_bug();
        if only.is_none_or(|it| it == group) {
            program_bug
        } else {
            ProgramBug::None
        }
    }

    /// Lets the service on this thread behave like the program of this host. Returns whether that
    /// is correct.
    pub(super) fn enter(&self, group: u64) -> bool {
        PROGRAM_BUG.set(self.program_bug_in(group));
        MACHINE.set(self.machine);
        matches!(
            PROGRAM_BUG.get(),
            ProgramBug::None | ProgramBug::StuckTimer(..)
        )
    }

    /// Returns the key of a new state machine.
    pub(super) fn register(&self, group: u64, count: u64) -> u64 {
        let mut instances = locked(&self.instances);
        let key = instances.last().map_or(0, |it| it[0] + 1);
        instances.push([key, group, count]);
        key
    }

    pub(super) fn advance(&self, key: u64, count: u64) {
        let mut instances = locked(&self.instances);
        if let Ok(at) = instances.binary_search_by_key(&key, |it| it[0]) {
            instances[at][2] = count;
        }
    }

    pub(super) fn unregister(&self, key: u64) {
        locked(&self.instances).retain(|it| it[0] != key);
    }

    /// Returns the number of commands in the state machine of a group, if one exists.
    pub(crate) fn progress(&self, group: u64) -> Option<u64> {
        locked(&self.instances)
            .iter()
            .filter(|it| it[1] == group)
            .map(|it| it[2])
            .max()
    }

    pub(crate) fn has_machine(&self, group: u64) -> bool {
        self.progress(group).is_some()
    }
}

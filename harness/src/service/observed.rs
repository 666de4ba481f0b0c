//! The wrapper around the state machines of all hosts. It reports to the history, and fails when the world wants it to.
//!
//! The wrapper counts the applied commands, and stores this count in front of snapshots and positions. It also adds padding to
//! snapshots, so that even a tiny state needs a transfer in several pieces.

use std::any::Any;
use std::io::{self, Cursor, Read};
use std::panic::resume_unwind;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use almadia_host::host_engine::{Agenda, Evidence, Rules, Stamp};
use almadia_host::{Command, Machine, Output, Placeable};
use bytes::{Buf, BufMut, Bytes};

use super::history::History;
use super::ledger::{MACHINE, SKEW, Skew};
use crate::storage::{Place as _, SimDisk};

pub(super) const PANIC: &str = "the simulated command has panicked";

/// A state machine of any type.
pub(super) trait Subject: Send + Sync {
    fn apply(
        &mut self,
        commands: &[Command<'_>],
        finish: &mut dyn FnMut(Vec<Bytes>) -> Bytes,
    ) -> io::Result<()>;
    fn position(&self) -> io::Result<Option<Bytes>>;
    fn flush(&self) -> io::Result<()>;
    fn snapshot(&self) -> io::Result<Box<dyn Read + Send>>;
    fn restore(&mut self, from: &mut dyn Read, position: &[u8]) -> io::Result<()>;
    fn rules(&self) -> Option<Rules>;
    fn prepare(&mut self, command: &Command<'_>, stamp: Option<Stamp>) -> Result<(), String>;
    fn agenda(&self) -> Agenda;
    fn as_any(&self) -> &dyn Any;
}

impl<M: Machine> Subject for M {
    fn apply(
        &mut self,
        commands: &[Command<'_>],
        finish: &mut dyn FnMut(Vec<Bytes>) -> Bytes,
    ) -> io::Result<()> {
        let mut finish =
            |results: Vec<M::Output>| finish(results.into_iter().map(Output::into_bytes).collect());
        if M::HAS_DISK {
            return self.apply_all(commands, finish);
        }
        finish(
            commands
                .iter()
                .filter_map(|it| self.apply_now(it))
                .collect(),
        );
        Ok(())
    }

    fn position(&self) -> io::Result<Option<Bytes>> {
        self.stored_position()
    }

    fn flush(&self) -> io::Result<()> {
        self.make_durable()
    }

    fn snapshot(&self) -> io::Result<Box<dyn Read + Send>> {
        self.save()
    }

    fn restore(&mut self, from: &mut dyn Read, position: &[u8]) -> io::Result<()> {
        self.load(from, position)
    }

    fn rules(&self) -> Option<Rules> {
        Machine::rules(self)
    }

    fn prepare(&mut self, command: &Command<'_>, stamp: Option<Stamp>) -> Result<(), String> {
        Machine::prepare(self, command, stamp)
    }

    fn agenda(&self) -> Agenda {
        Machine::agenda(self)
    }

    fn as_any(&self) -> &dyn Any {
        self
    }
}

/// The operations that fail in a host and in all its state machines.
#[derive(Debug, Default)]
pub(super) struct Breakdown {
    /// Transactions and flushes return errors. For a state machine in memory, only `restore` fails.
    pub(super) disk: AtomicBool,
    /// The readers of snapshots return an error, or panic.
    pub(super) snapshot_error: AtomicBool,
    pub(super) snapshot_panic: AtomicBool,
    /// Each reader of a snapshot asks once to be called again.
    pub(super) interrupts: AtomicBool,
    /// The next command panics.
    pub(super) apply_panic: AtomicBool,
    /// The host cannot read its own files.
    pub(super) reads: AtomicBool,
    pub(super) is_nearly_full: AtomicBool,
    /// Placed state machines can be neither opened nor removed.
    pub(super) kinds: AtomicBool,
    pub(super) skew: Mutex<Skew>,
    pub(super) machine: usize,
    /// The groups of the state machines that exist.
    pub(super) groups: Mutex<Vec<u64>>,
    pub(super) crashing: Mutex<Option<Crashing>>,
}

/// A job in which the machine crashes. The job runs to its end, and then the disk of the host returns to an earlier point. The disk of a
/// state machine cannot return, so this point must be after its last transaction.
#[derive(Debug)]
pub(super) struct Crashing {
    pub(super) disk: SimDisk,
    /// The number of transactions that still succeed. It lets the crash also come before a transaction.
    pub(super) transactions: u64,
}

impl Breakdown {
    pub(super) fn end(&self) {
        for flag in [
            &self.disk,
            &self.snapshot_error,
            &self.snapshot_panic,
            &self.apply_panic,
            &self.reads,
            &self.is_nearly_full,
            &self.kinds,
        ] {
            flag.store(false, Relaxed);
        }
    }

    fn groups(&self) -> MutexGuard<'_, Vec<u64>> {
        self.groups.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn crashing(&self) -> MutexGuard<'_, Option<Crashing>> {
        self.crashing.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn has_machine(&self, group: u64) -> bool {
        self.groups().contains(&group)
    }

    /// Lets the service on this thread behave like the program of this host. Returns whether that is correct.
    fn enter(&self) -> bool {
        SKEW.set(*self.skew.lock().expect("it never panics"));
        MACHINE.set(self.machine);
        matches!(SKEW.get(), Skew::None | Skew::StuckTimer)
    }

    fn check_disk(&self, has_disk: bool) -> io::Result<()> {
        let has_crashed = || {
            self.crashing()
                .as_ref()
                .is_some_and(|it| it.transactions == 0)
        };
        match has_disk && (self.disk.load(Relaxed) || has_crashed()) {
            true => Err(io::Error::other("the simulated database is out of order")),
            false => Ok(()),
        }
    }
}

/// Encodes a command: its number, the command of the state machine under test, and padding.
pub(super) fn encode(number: u64, command: &[u8], padding: usize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(12 + command.len() + padding);
    bytes.put_u64_le(number);
    bytes.put_u32_le(command.len() as u32);
    bytes.put_slice(command);
    bytes.put_bytes(b'.', padding);
    bytes
}

fn decode<'a>(command: &Command<'a>) -> (u64, Command<'a>) {
    let mut data = command.data;
    let (number, length) = (data.get_u64_le(), data.get_u32_le() as usize);
    // The commands that a leader adds by itself have no number.
    let number = if number == 0 {
        u64::MAX - command.index.0
    } else {
        number
    };
    (number, Command::new(command.index, &data[..length]))
}

fn with_count(count: u64, rest: &[u8]) -> Bytes {
    [&count.to_le_bytes(), rest].concat().into()
}

/// The state machine of one group on one host. `DISK` is true if it keeps its state on a disk.
pub(super) struct Observed<const DISK: bool> {
    subject: Box<dyn Subject>,
    /// The number of commands in the state.
    pub(super) count: u64,
    group: u64,
    padding: u64,
    history: History,
    breakdown: Arc<Breakdown>,
}

impl<const DISK: bool> Observed<DISK> {
    pub(super) fn new(
        subject: Box<dyn Subject>,
        group: u64,
        padding: u64,
        history: History,
        breakdown: Arc<Breakdown>,
    ) -> Self {
        let position = subject
            .position()
            .expect("the state machine must return its position");
        let count = position.map_or(0, |mut it| it.get_u64_le());
        breakdown.groups().push(group);
        Self {
            subject,
            count,
            group,
            padding,
            history,
            breakdown,
        }
    }

    pub(super) fn state(&self) -> &dyn Any {
        self.subject.as_any()
    }

    /// Returns the snapshot of the state machine under test.
    pub(super) fn content(&self) -> io::Result<Vec<u8>> {
        let mut content = Vec::new();
        self.subject.snapshot()?.read_to_end(&mut content)?;
        Ok(content)
    }

    fn after_transaction(&self, given: &[u8]) {
        if let Some(crashing) = self.breakdown.crashing().as_mut().filter(|_| DISK) {
            crashing.disk.begin();
            crashing.transactions -= 1;
        }
        if DISK
            && self
                .subject
                .position()
                .is_ok_and(|it| it.as_deref() != Some(given))
        {
            let advice =
                "`position` must return the position that the last transaction has received";
            self.history.lock().violate(advice.to_owned());
        }
    }
}

impl<const DISK: bool> Placeable for Observed<DISK> {
    type Question = ();
    type Answer = u64;

    fn answer(&self, (): ()) -> u64 {
        self.count
    }
}

impl<const DISK: bool> Drop for Observed<DISK> {
    fn drop(&mut self) {
        let mut groups = self.breakdown.groups();
        if let Some(position) = groups.iter().position(|&it| it == self.group) {
            groups.swap_remove(position);
        }
    }
}

impl<const DISK: bool> Machine for Observed<DISK> {
    type Output = Bytes;

    const HAS_DISK: bool = DISK;

    fn rules(&self) -> Option<Rules> {
        let (
            Rules {
                version,
                stamp_command,
                is_same,
            },
            head,
        ) = (self.subject.rules()?, 8 + self.padding as usize);
        Some(Rules {
            version,
            stamp_command: encode(0, &stamp_command, 0).into(),
            is_same: Arc::new(move |evidence, own, other, flag| {
                let head = if evidence == Evidence::States {
                    head
                } else {
                    0
                };
                is_same(evidence, &own[head..], &other[head..], flag)
            }),
        })
    }

    fn prepare(&mut self, command: &Command<'_>, stamp: Option<Stamp>) -> Result<(), String> {
        if let Some(Stamp { time, version, .. }) = stamp {
            let mut facts = self.history.lock();
            facts.latest_time = facts.latest_time.max(time);
            facts.lowest_version = Some(facts.lowest_version.map_or(version, |it| it.min(version)));
        }
        self.breakdown.enter();
        self.subject.prepare(&decode(command).1, stamp)
    }

    fn agenda(&self) -> Agenda {
        let agenda = self.subject.agenda();
        let timer = agenda
            .timer
            .map(|(time, command)| (time, command.map(|it| encode(0, &it, 0).into())));
        Agenda { timer, ..agenda }
    }

    fn apply_now(&mut self, command: &Command<'_>) -> Option<Bytes> {
        let mut result = None;
        if !DISK {
            let finish = |mut results: Vec<Bytes>| {
                result = results.pop();
                Bytes::new()
            };
            self.apply_all(&[*command], finish)
                .expect("there is no disk");
        }
        result
    }

    fn apply_all(
        &mut self,
        commands: &[Command<'_>],
        finish: impl FnOnce(Vec<Bytes>) -> Bytes,
    ) -> io::Result<()> {
        self.breakdown.check_disk(DISK)?;
        if !commands.is_empty() && self.breakdown.apply_panic.swap(false, Relaxed) {
            resume_unwind(Box::new(PANIC));
        }
        let is_correct = self.breakdown.enter();
        let (numbers, commands): (Vec<_>, Vec<_>) = commands.iter().map(decode).unzip();
        let (mut finish, mut position) = (Some(finish), Bytes::new());
        let after = self.count + commands.len() as u64;
        self.subject.apply(&commands, &mut |results| {
            let mut facts = self.history.lock();
            if results.len() != commands.len() {
                facts.violate("`apply` must return one result for each command".to_owned());
            }
            for ((before, &number), result) in (self.count..)
                .zip(&numbers)
                .zip(&results)
                .filter(|_| is_correct)
            {
                facts.applied(self.group, before, number, result);
            }
            position = with_count(
                after,
                &finish.take().map(|it| it(results)).unwrap_or_default(),
            );
            position.clone()
        })?;
        self.after_transaction(&position);
        self.count = after;
        Ok(())
    }

    fn stored_position(&self) -> io::Result<Option<Bytes>> {
        Ok(self.subject.position()?.map(|it| it.slice(8..)))
    }

    fn make_durable(&self) -> io::Result<()> {
        self.breakdown.check_disk(DISK)?;
        self.subject.flush()
    }

    fn save(&self) -> io::Result<Box<dyn Read + Send>> {
        let late = LateReader {
            reader: self.subject.snapshot()?,
            // A service is cloned, and its bytes may differ each time.
            expected: self
                .subject
                .rules()
                .is_none()
                .then(|| self.content())
                .transpose()?,
            read: Vec::new(),
            was_interrupted: false,
            history: self.history.clone(),
            breakdown: Arc::clone(&self.breakdown),
        };
        let head = with_count(self.count, &vec![b'.'; self.padding as usize]);
        Ok(Box::new(Read::chain(Cursor::new(head), late)))
    }

    fn load(&mut self, from: &mut dyn Read, position: &[u8]) -> io::Result<()> {
        if !DISK {
            // After an error, a state in memory is incomplete. The checks of reads notice this value.
            self.count = 0;
        }
        self.breakdown.check_disk(true)?;
        let mut head = vec![0; 8 + self.padding as usize];
        from.read_exact(&mut head)?;
        let count = (&head[..]).get_u64_le();
        let position = with_count(count, position);
        self.subject.restore(from, &position)?;
        self.after_transaction(&position);
        self.count = count;
        self.history.lock().restores += 1;
        self.history.lock().group(self.group).loaded(count);
        Ok(())
    }
}

/// A snapshot that the host reads after further commands. It must still contain the state at which it was taken.
struct LateReader {
    reader: Box<dyn Read + Send>,
    expected: Option<Vec<u8>>,
    read: Vec<u8>,
    was_interrupted: bool,
    history: History,
    breakdown: Arc<Breakdown>,
}

impl Read for LateReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.breakdown.snapshot_panic.load(Relaxed) {
            // Unlike `panic!`, this prints nothing.
            resume_unwind(Box::new("the simulated snapshot has panicked"));
        }
        if self.breakdown.snapshot_error.load(Relaxed) {
            return Err(io::Error::other("the simulated snapshot is out of order"));
        }
        if self.breakdown.interrupts.load(Relaxed)
            && !std::mem::replace(&mut self.was_interrupted, true)
        {
            return Err(io::ErrorKind::Interrupted.into());
        }
        self.breakdown.enter();
        // Each read takes simulated time, so a reader with tiny pieces would be very slow.
        let mut limited = self.reader.by_ref().take(buffer.len() as u64);
        let length = limited.read_to_end(&mut self.read)?;
        buffer[..length].copy_from_slice(&self.read[self.read.len() - length..]);
        if length == 0
            && !buffer.is_empty()
            && self.expected.as_ref().is_some_and(|it| *it != self.read)
        {
            self.history.lock().violate(
                "two snapshots of the same state differ. `snapshot` must return a copy that later commands do not change, and \
                 must not depend on the time or on the order of a new `HashMap`"
                    .to_owned(),
            );
        }
        Ok(length)
    }
}

//! The wrapper around the state machines of all hosts. It reports to the history, and fails when
//! its machine has a defect.
//!
//! The wrapper stores its [`Point`] in the history in front of snapshots and positions. It also
//! adds padding to snapshots, so that even a tiny state needs a transfer in several chunks.

use std::any::Any;
use std::io::{self, Cursor, Read};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use almadia::LogIndex;
use almadia_host::host_engine::{
    CheckKind, EncodingMonitor, ServiceHooks, ServiceSchedule, Timestamp,
};
use almadia_host::{Command, Machine, Placeable};
use bytes::{Buf, BufMut, Bytes};

use super::checkpoint::Checkpoint;
use super::injector::{FaultInjector, Hook};
use super::ledger::outbox_of;
use super::subject::Subject;
use super::typed::PlacedProgram;
use crate::service::history::{ADVICE, History, Point};
use crate::storage::Place as _;

/// The size of a [`Point`] in a snapshot or a position.
const POINT_BYTES: usize = 16;

/// Returns the bytes with which the command with this number begins. They identify it in a log.
const fn prefix_of(number: u64) -> [u8; 8] {
    (number ^ u64::from_le_bytes(*b"\0\0\0write")).to_le_bytes()
}

/// Returns whether the data of an entry contains the command with this number.
pub(crate) fn contains_command(data: &[u8], number: u64) -> bool {
    data.windows(8).any(|it| it == prefix_of(number))
}

/// Encodes a command: its number, the command of the state machine under test, and padding.
pub(crate) fn encode(number: u64, command: &[u8], padding: usize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(12 + command.len() + padding);
    bytes.put_slice(&prefix_of(number));
    bytes.put_u32_le(command.len() as u32);
    bytes.put_slice(command);
    bytes.put_bytes(b'.', padding);
    bytes
}

/// The commands that a leader adds by itself have the number 0.
fn decode<'a>(command: &Command<'a>) -> (u64, Command<'a>) {
    let mut data = command.data;
    let number = u64::from_le_bytes(prefix_of(data.get_u64_le()));
    let length = data.get_u32_le() as usize;
    (number, Command::new(command.index, &data[..length]))
}

pub(super) fn with_point(point: Point, rest: &[u8]) -> Bytes {
    [&point.count.to_le_bytes(), &point.hash.to_le_bytes(), rest]
        .concat()
        .into()
}

fn point_in(mut bytes: &[u8]) -> Point {
    Point {
        count: bytes.get_u64_le(),
        hash: bytes.get_u64_le(),
    }
}

/// The state machine of one group on one host.
pub(crate) struct Observed {
    subject: Box<dyn Subject>,
    pub(crate) has_disk: bool,
    pub(crate) point: Point,
    /// The time in the last timestamp.
    time: u64,
    pub(super) group: u64,
    /// The key of this state machine in the list of its [`FaultInjector`].
    instance: u64,
    padding: u64,
    pub(super) history: History,
    pub(super) injector: Arc<FaultInjector>,
    /// Whether the state machine is a service of a user, and its program if that can be placed.
    pub(super) is_users_service: bool,
    pub(super) program: Option<Arc<dyn PlacedProgram>>,
    /// Whether it is the old program of a service during an upgrade.
    pub(crate) is_old: bool,
    /// Whether it links its splits, and streams its snapshots.
    pub(super) is_database: bool,
    /// Whether it chooses its data to verify.
    pub(super) has_checksums: bool,
    pub(super) is_users_engine: bool,
}

impl Observed {
    pub(super) fn new(
        (subject, has_disk): (Box<dyn Subject>, bool),
        group: u64,
        padding: u64,
        history: History,
        injector: Arc<FaultInjector>,
    ) -> Self {
        let position = subject
            .position()
            .expect("the state machine must return its position");
        let point = position.as_deref().map(point_in).unwrap_or_default();
        history.lock().group(group).is_service = subject.rules().is_some();
        let instance = injector.register(group, point.count);
        Self {
            subject,
            has_disk,
            point,
            time: 0,
            group,
            instance,
            padding,
            history,
            injector,
            is_users_service: false,
            is_old: false,
            is_database: false,
            has_checksums: false,
            is_users_engine: false,
            program: None,
        }
    }

    pub(crate) fn state(&self) -> &dyn Any {
        self.subject.as_any()
    }

    /// Returns the data to verify of the state machine under test, or else its snapshot.
    pub(crate) fn content(&self) -> io::Result<Vec<u8>> {
        self.count_error(self.subject.content())
    }

    /// Counts an error of a state machine with a disk, because it can explain the errors of calls.
    fn count_error<T>(&self, result: io::Result<T>) -> io::Result<T> {
        let has_failed = self.has_disk && result.is_err();
        self.injector
            .disk_errors
            .fetch_add(has_failed.into(), Relaxed);
        result
    }

    /// Compares the engine of a user with all others that have had the same commands.
    pub(super) fn check_content(&self, duty: &str) {
        if let Some(Ok(content)) = self.is_users_engine.then(|| self.content()) {
            let (checksum, mut facts) = (crc32fast::hash(&content), self.history.lock());
            if *facts.contents.entry(self.point.hash).or_insert(checksum) != checksum {
                facts.violate(format!(
                    "group {}: two replicas with the same commands differ. {duty}",
                    self.group
                ));
            }
        }
    }

    pub(crate) fn schedule(&self) -> ServiceSchedule {
        self.subject.schedule()
    }

    /// From time to time, returns a snapshot of a user's service twice: as bytes, and as a clone
    /// that is not encoded yet.
    fn clone_state(&self) -> Option<(Vec<u8>, Box<dyn Read + Send>)> {
        let count = self.point.count;
        (self.is_users_service && (count < 32 || count % 16 == 0)).then_some(())?;
        Some((
            self.content().ok()?,
            self.subject.snapshot(Arc::default()).ok()?,
        ))
    }

    fn check_clone(&self, (before, mut clone): (Vec<u8>, Box<dyn Read + Send>)) {
        let mut after = Vec::new();
        let is_read = clone.read_to_end(&mut after).is_ok();
        let differs = |it: ServiceHooks| {
            (it.is_same)(CheckKind::States, &before, &after, false) == Some(false)
        };
        if is_read && before != after && self.subject.rules().is_some_and(differs) {
            let mut facts = self.history.lock();
            let commands = facts.last_commands(self.group, self.point.count);
            facts.violate(format!(
                "a command has changed a clone of the state, so a snapshot would contain later commands. Clones must not share memory, \
                 for example through `Arc<Mutex<_>>`{commands}"
            ));
        }
    }

    fn with_head(&self, snapshot: impl Read + Send + 'static) -> Box<dyn Read + Send> {
        self.check_content(ADVICE);
        let head = with_point(self.point, &vec![b'.'; self.padding as usize]);
        Box::new(Read::chain(Cursor::new(head), snapshot))
    }

    fn after_transaction(&mut self, point: Point, given: &[u8]) {
        self.point = point;
        self.injector.advance(self.instance, point.count);
        if !self.has_disk {
            return;
        }
        (self.injector.largest_position).fetch_max(given.len() as u64, Relaxed);
        if let Some(crashing) = self.injector.crashing().as_mut() {
            crashing.disk.begin();
            crashing.transactions -= 1;
        }
        if self
            .subject
            .position()
            .is_ok_and(|it| it.as_deref() != Some(given))
        {
            let advice =
                "`position` must return the position that the last transaction has received";
            self.history.lock().violate(advice.to_owned());
        }
    }

    fn apply(
        &mut self,
        commands: &[Command<'_>],
        finish: &mut dyn FnMut(Vec<Bytes>) -> Bytes,
    ) -> io::Result<()> {
        if self.has_disk {
            self.injector.check_crash()?;
        }
        // A transaction without commands only stores a position.
        let hook = if commands.is_empty() {
            Hook::Flush
        } else {
            Hook::Apply
        };
        // A state machine in memory cannot return an error.
        let called = self.injector.call(hook, self.group);
        called.or_else(|error| if self.has_disk { Err(error) } else { Ok(()) })?;
        self.injector.speed.apply(commands.len());
        let is_correct = self.injector.enter(self.group);
        let whole = commands;
        let (numbers, commands): (Vec<_>, Vec<_>) = commands.iter().map(decode).unzip();
        let (mut point, mut position, clone) = (self.point, Bytes::new(), self.clone_state());
        let applied = self.subject.apply(&commands, &mut |results| {
            let mut facts = self.history.lock();
            if results.len() != commands.len() {
                facts.violate("`apply` must return one result for each command".to_owned());
            }
            if self.is_old {
                facts.old_results.extend(results.iter().cloned());
            }
            for ((command, &number), result) in whole.iter().zip(&numbers).zip(&results) {
                let after = point.after([number, command.index.0, self.time]);
                if is_correct {
                    // A copy applies the entries of its backup again, which the original has
                    // checked.
                    if facts.transactions.contains_key(&number)
                        && !facts.inherits(self.group, after)
                    {
                        let read = point_in(&command.data[command.data.len() - POINT_BYTES..]);
                        facts.check_transaction(self.group, number, read..point, result);
                    }
                    facts.applied(
                        self.group,
                        [point, after],
                        (number, command.index.0),
                        result,
                    );
                }
                point = after;
            }
            position = with_point(point, &finish(results));
            position.clone()
        });
        self.count_error(applied)?;
        self.after_transaction(point, &position);
        clone.into_iter().for_each(|it| self.check_clone(it));
        Ok(())
    }
}

impl Drop for Observed {
    fn drop(&mut self) {
        self.injector.unregister(self.instance);
    }
}

/// Gives an [`Observed`] the type that tells the host whether it has a disk.
pub(crate) struct Wrapped<const DISK: bool>(pub(crate) Observed);

impl<const DISK: bool> Placeable for Wrapped<DISK> {
    /// A question for the service of a user, and the version of the program that asks.
    type Question = Option<(Bytes, u32)>;
    type Answer = Point;

    fn answer(&self, question: Self::Question) -> Point {
        if let Some(((question, version), program)) = question.zip(self.0.program.as_ref()) {
            let error = program.answer(self.0.state(), &question).err();
            // Another program may refuse the question.
            let mut facts = self.0.history.lock();
            if let Some(error) =
                error.filter(|_| version == program.version() && !facts.has_undeclared_upgrade)
            {
                facts.violate(format!("a query has failed: {error}"));
            }
        }
        // An answer cannot be an error.
        drop(self.0.injector.call(Hook::Answer, self.0.group));
        self.0.point
    }

    fn size_bytes(&self) -> Option<u64> {
        self.0.injector.wait_for_lock(self.0.group);
        // One group in four stays small. The others grow and shrink in steps, by a factor of at
        // least two.
        let (group, step) = (self.0.group, self.0.point.count / 8);
        let is_large = self.0.injector.has_sizes.load(Relaxed) && group % 4 > 0 && step > 0;
        Some(match is_large {
            true => 4 << 20 << crate::Dice::new(group ^ (step / 3) << 16).below(6),
            false => self.0.padding,
        })
    }
}

impl<const DISK: bool> Machine for Wrapped<DISK> {
    type Output = Bytes;

    const HAS_DISK: bool = DISK;

    fn rules(&self) -> Option<ServiceHooks> {
        let rules = self.0.subject.rules()?;
        let (head, is_same) = (
            POINT_BYTES + self.0.padding as usize,
            Arc::clone(&rules.is_same),
        );
        let (needs, has_key) = (Arc::clone(&rules.needs), Arc::clone(&rules.has_key));
        Some(ServiceHooks {
            needs: Arc::new(move |data| needs(decode(&Command::new(LogIndex::ZERO, data)).1.data)),
            has_key: Arc::new(move |data| {
                has_key(decode(&Command::new(LogIndex::ZERO, data)).1.data)
            }),
            noop_command: encode(0, &rules.noop_command, 0).into(),
            is_same: Arc::new(move |evidence, own, other, flag| {
                let head = if evidence == CheckKind::States {
                    head
                } else {
                    0
                };
                is_same(evidence, &own[head..], &other[head..], flag)
            }),
            ..rules
        })
    }

    fn begin_with(&mut self, first_state: &[u8]) -> Result<(), String> {
        self.0.subject.begin_with(first_state)
    }

    fn leave_cluster(&mut self) {
        self.0.subject.leave_cluster();
    }

    fn prepare(
        &mut self,
        command: &Command<'_>,
        timestamp: Option<Timestamp>,
    ) -> Result<(), String> {
        if let Some(Timestamp { time, version, .. }) = timestamp {
            let mut facts = self.0.history.lock();
            facts.latest_time = facts.latest_time.max(time);
            facts.lowest_version = Some(facts.lowest_version.map_or(version, |it| it.min(version)));
        }
        self.0.time = timestamp.map_or(0, |it| it.time);
        self.0.injector.enter(self.0.group);
        self.0.subject.prepare(&decode(command).1, timestamp)
    }

    fn agenda(&self) -> ServiceSchedule {
        let schedule = self.0.schedule();
        if let Some(program) = &self.0.program {
            let copy = program.copy(self.0.state());
            self.0
                .history
                .lock()
                .states
                .insert((self.0.group, program.is_new()), copy);
        }
        self.0
            .injector
            .schedules()
            .insert(self.0.group, schedule.clone());
        if let Some(outbox) = outbox_of(self.0.state()) {
            let injector = &self.0.injector;
            injector.effects().insert(self.0.group, outbox.len());
        }
        let wrap = |(time, command): (u64, Result<Bytes, String>)| {
            (time, command.map(|it| encode(0, &it, 0).into()))
        };
        ServiceSchedule {
            timer: schedule.timer.map(wrap),
            uptime_timer: schedule.uptime_timer.map(|it| Box::new(wrap(*it))),
            ..schedule
        }
    }

    fn apply_now(&mut self, command: &Command<'_>) -> Option<Bytes> {
        let mut result = None;
        if !DISK {
            let mut finish = |mut results: Vec<Bytes>| {
                result = results.pop();
                Bytes::new()
            };
            self.0
                .apply(&[*command], &mut finish)
                .expect("there is no disk");
        }
        result
    }

    fn apply_all(
        &mut self,
        commands: &[Command<'_>],
        finish: impl FnOnce(Vec<Bytes>) -> Bytes,
    ) -> io::Result<()> {
        let mut finish = Some(finish);
        self.0.apply(commands, &mut |results| {
            finish.take().map(|it| it(results)).unwrap_or_default()
        })
    }

    fn stored_position(&self) -> io::Result<Option<Bytes>> {
        Ok(self
            .0
            .count_error(self.0.subject.position())?
            .map(|it| it.slice(POINT_BYTES..)))
    }

    fn make_durable(&self) -> io::Result<()> {
        if DISK {
            self.0.injector.check_crash()?;
            self.0.injector.call(Hook::Flush, self.0.group)?;
        }
        self.0.count_error(self.0.subject.flush())
    }

    fn save(&self) -> io::Result<Box<dyn Read + Send>> {
        self.save_inspected(Arc::default())
    }

    fn save_local(&self) -> io::Result<Box<dyn Read + Send>> {
        if self.0.is_users_engine {
            self.0.injector.call(Hook::Snapshot, self.0.group)?;
            let snapshot = self.0.count_error(self.0.subject.local_snapshot())?;
            return Ok(self.0.with_head(snapshot));
        }
        if !self.0.is_database {
            return self.save();
        }
        let mut content = Vec::new();
        self.save()?.read_to_end(&mut content)?;
        Ok(Box::new(Checkpoint::new(content, &self.0.injector)))
    }

    fn wants_streams(&self) -> bool {
        self.0.is_database || self.0.subject.wants_streams()
    }

    fn save_inspected(&self, inspection: Arc<EncodingMonitor>) -> io::Result<Box<dyn Read + Send>> {
        let Self(it) = self;
        it.injector.wait_for_lock(it.group);
        let late = LateReader {
            reader: it.count_error(it.subject.snapshot(inspection))?,
            // A service is cloned, and its bytes may differ each time. So may a copy of files.
            expected: (it.subject.rules().is_none()
                && it.count_error(it.subject.data_to_verify())?.is_none())
            .then(|| it.content())
            .transpose()?,
            read: Vec::new(),
            was_interrupted: false,
            group: it.group,
            history: it.history.clone(),
            injector: Arc::clone(&it.injector),
        };
        Ok(it.with_head(late))
    }

    fn chosen_data(&self, _: bool) -> io::Result<Option<Box<dyn Read + Send>>> {
        let Some(verify_suffix) = self
            .0
            .injector
            .verify_suffix()
            .or(self.0.has_checksums.then_some(0))
        else {
            return self.0.count_error(self.0.subject.data_to_verify());
        };
        Ok(Some(Box::new(
            self.save()?.chain(Cursor::new([verify_suffix])),
        )))
    }

    fn load(&mut self, from: &mut dyn Read, position: &[u8]) -> io::Result<()> {
        self.restore_by(from, position, false)
    }

    fn load_stream(&mut self, from: &mut dyn Read, position: &[u8]) -> io::Result<()> {
        self.restore_by(from, position, true)
    }
}

impl<const DISK: bool> Wrapped<DISK> {
    fn link(&mut self, checkpoint: Option<Arc<[u8]>>, position: &[u8]) -> io::Result<()> {
        let Some(content) = checkpoint else {
            let violation =
                "a local snapshot is restored on another host, or after the end of its reader";
            self.0.history.lock().violate(violation.to_owned());
            return Err(io::ErrorKind::NotFound.into());
        };
        self.0.history.lock().links += 1;
        self.restore_by(&mut &*content, position, false)
    }

    fn restore_by(
        &mut self,
        from: &mut dyn Read,
        position: &[u8],
        is_stream: bool,
    ) -> io::Result<()> {
        let Self(it) = self;
        let before = it.point;
        if !DISK {
            // After an error, a state in memory is incomplete. The checks of reads notice this
            // value.
            it.point = Point::default();
        }
        it.injector.check_crash()?;
        it.injector.call(Hook::Restore, it.group)?;
        let mut head = vec![0; POINT_BYTES + it.padding as usize];
        let name_bytes = if it.is_database { POINT_BYTES } else { 0 };
        from.read_exact(&mut head[..name_bytes])?;
        if let Some(checkpoint) = Checkpoint::find(&head[..name_bytes], &it.injector) {
            return self.link(checkpoint, position);
        }
        from.read_exact(&mut head[name_bytes..])?;
        let point = point_in(&head);
        let position = with_point(point, position);
        let restored = match is_stream {
            true => it.subject.restore_stream(from, &position),
            false => it.subject.restore(from, &position),
        };
        // A program refuses an unknown snapshot before it changes its state.
        if restored
            .as_ref()
            .is_err_and(|it| it.kind() == io::ErrorKind::Unsupported)
        {
            it.point = before;
        }
        it.count_error(restored)?;
        it.after_transaction(point, &position);
        it.check_content(
            "`restore` must replace the whole state by that of `snapshot` or of `local_snapshot`",
        );
        let mut facts = it.history.lock();
        facts.restores += 1;
        facts.group(it.group).loaded(point);
        Ok(())
    }
}

/// A snapshot that the host reads after further commands. It must still contain the state at which
/// it was taken.
struct LateReader {
    reader: Box<dyn Read + Send>,
    expected: Option<Vec<u8>>,
    read: Vec<u8>,
    was_interrupted: bool,
    group: u64,
    history: History,
    injector: Arc<FaultInjector>,
}

impl Read for LateReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.injector.call(Hook::Snapshot, self.group)?;
        if self.injector.interrupts.load(Relaxed)
            && !std::mem::replace(&mut self.was_interrupted, true)
        {
            return Err(io::ErrorKind::Interrupted.into());
        }
        self.injector.enter(self.group);
        // Each read takes simulated time, so a reader with tiny chunks would be very slow.
        let mut limited = self.reader.by_ref().take(buffer.len() as u64);
        let count = |_: &_| _ = self.injector.disk_errors.fetch_add(1, Relaxed);
        let length = limited.read_to_end(&mut self.read).inspect_err(count)?;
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

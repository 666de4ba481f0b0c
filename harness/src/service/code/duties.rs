//! Tests each duty of a `DiskStateMachine` by itself. In a cluster, a broken one shows late, or a
//! retry hides it.
//!
//! A first replica applies random commands, and provides the expected states. Further replicas then
//! reach these states in other ways.

use std::cell::Cell;
use std::io::{self, Read};
use std::ops::Range;
use std::sync::Arc;

use almadia::LogIndex;
use almadia_host::Command;
use bytes::Bytes;

use super::engine::{AnyEngine, Location};
use super::subject::Subject;
use crate::Dice;
use crate::service::history::ADVICE;

/// The numbers of the commands in an early and in a late state.
const EARLY: usize = 8;
const LATE: usize = 16;
/// No simulated cluster has a host or a disk with such a high number.
const FIRST_NUMBER: u64 = 1 << 31;

/// A reader whose data is damaged.
struct Failing;

impl Read for Failing {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        Err(io::Error::other("simulated failure"))
    }
}

struct Replica {
    at: Location,
    machine: Box<dyn Subject>,
}

pub(crate) struct Duties<'a> {
    seed: u64,
    open: &'a dyn Fn(Location) -> io::Result<Box<dyn Subject>>,
    /// `None` if the user has passed only `open`. Then each replica may have its own host.
    engine: Option<&'a dyn AnyEngine>,
    commands: Vec<Vec<u8>>,
    /// The content after each number of commands.
    states: Vec<Vec<u8>>,
    replicas: Cell<u64>,
}

fn position(commands: usize) -> Option<Bytes> {
    (commands > 0).then(|| vec![commands as u8; 40].into())
}

impl<'a> Duties<'a> {
    /// Panics with the first duty that is broken.
    pub(crate) fn check(
        seed: u64,
        open: &'a dyn Fn(Location) -> io::Result<Box<dyn Subject>>,
        command: &dyn Fn(&mut Dice) -> Vec<u8>,
        engine: Option<&'a dyn AnyEngine>,
    ) {
        let mut dice = Dice::new(seed);
        let commands = (0..LATE).map(|_| command(&mut dice)).collect();
        let mut this = Self {
            seed,
            open,
            engine,
            commands,
            states: Vec::new(),
            replicas: Cell::new(0),
        };
        let mut first = this.replica(0, 0);
        this.states.push(this.content(&first));
        for count in 0..LATE {
            this.apply(&mut first, count..count + 1);
            this.states.push(this.content(&first));
        }
        this.remove(first);
        this.check_transactions();
        this.check_snapshots();
        this.check_failing_readers(&mut dice);
        this.check_local_snapshots();
    }

    fn fail(&self, duty: &str) -> ! {
        panic!(
            "{duty}\n\nTo repeat this run, pass the seeds {}..{}",
            self.seed,
            self.seed + 1
        )
    }

    fn require(&self, holds: bool, duty: &str) {
        if !holds {
            self.fail(duty);
        }
    }

    /// The host retries a call that fails, so this does too.
    fn call<T>(&self, name: &str, mut call: impl FnMut() -> io::Result<T>) -> T {
        (0..10)
            .fold(call(), |result, _| result.or_else(|_| call()))
            .unwrap_or_else(|it| self.fail(&format!("`{name}` must succeed: {it}")))
    }

    fn open(&self, at: Location) -> Replica {
        Replica {
            at,
            machine: self.call("open", || (self.open)(at)),
        }
    }

    /// Returns a new replica that has applied this number of commands.
    fn replica(&self, host: u64, commands: usize) -> Replica {
        let replica = FIRST_NUMBER + self.replicas.replace(self.replicas.get() + 1);
        let mut replica = self.open(Location {
            host: self.seed << 32 | FIRST_NUMBER | host,
            replica,
        });
        self.require(
            self.position(&replica).is_none(),
            "`position` must return `None` for a new replica",
        );
        if commands > 0 {
            self.apply(&mut replica, 0..commands);
        }
        replica
    }

    fn crash(&self, Replica { at, machine }: Replica) -> Replica {
        drop(machine);
        self.engine.inspect(|it| it.lose_unflushed(at));
        self.open(at)
    }

    fn flush_and_crash(&self, replica: Replica) -> Replica {
        self.call("flush", || replica.machine.flush());
        self.crash(replica)
    }

    fn remove(&self, Replica { at, machine }: Replica) {
        drop(machine);
        if let Some(engine) = self.engine {
            self.call("remove", || engine.remove(at));
            self.expect(
                &self.open(at),
                0,
                "`remove` must remove all data of a replica",
            );
            self.call("remove", || engine.remove(at));
            self.require(
                engine.remove(at).is_ok(),
                "`remove` must succeed if the data does not exist",
            );
        }
    }

    fn position(&self, replica: &Replica) -> Option<Bytes> {
        self.call("position", || replica.machine.position())
    }

    fn content(&self, replica: &Replica) -> Vec<u8> {
        self.call("snapshot` or `data_to_verify", || replica.machine.content())
    }

    fn expect(&self, replica: &Replica, commands: usize, duty: &str) {
        self.require(
            self.position(replica) == position(commands)
                && self.content(replica) == self.states[commands],
            duty,
        );
    }

    fn apply(&self, replica: &mut Replica, commands: Range<usize>) {
        let given = position(commands.end).unwrap_or_default();
        let commands = Vec::from_iter(
            commands.map(|it| Command::new(LogIndex(it as u64 + 1), &self.commands[it])),
        );
        self.call("apply", || {
            replica.machine.apply(&commands, &mut |results| {
                self.require(
                    results.len() == commands.len(),
                    "`apply` must return one result for each command",
                );
                given.clone()
            })
        });
        self.require(
            self.position(replica) == Some(given),
            "`position` must return the position that the last transaction has received",
        );
    }

    fn read(&self, reader: &mut dyn Read) -> Vec<u8> {
        let mut bytes = Vec::new();
        if let Err(error) = reader.read_to_end(&mut bytes) {
            self.fail(&format!(
                "the reader of a snapshot must work until its end: {error}"
            ));
        }
        bytes
    }

    fn snapshot(&self, replica: &Replica) -> Box<dyn Read + Send> {
        self.call("snapshot", || replica.machine.snapshot(Arc::default()))
    }

    /// Restores a snapshot of the state with this number of commands.
    fn restore(&self, replica: &mut Replica, bytes: &[u8], commands: usize) {
        let given = position(commands).unwrap_or_default();
        self.call("restore", || replica.machine.restore(&mut &*bytes, &given));
        self.require(
            self.position(replica) == Some(given),
            "`restore` must store its position, and `position` must return it",
        );
    }

    fn check_transactions(&self) {
        let replica = self.replica(1, EARLY);
        let duty = format!(
            "two replicas have applied the same commands, but their snapshots differ. If snapshots are copies of files, `data_to_verify` must return the same bytes on equal replicas. {ADVICE}"
        );
        self.expect(&replica, EARLY, &duty);
        self.remove(replica);
        // A snapshot can flush as a side effect, so this replica makes none before its crash.
        let mut replica = self.flush_and_crash(self.replica(1, EARLY));
        self.expect(
            &replica,
            EARLY,
            "`flush` must make all transactions durable, and `open` must find them",
        );
        self.apply(&mut replica, EARLY..LATE);
        self.expect_either(
            self.crash(replica),
            "`apply` must store its commands and its position in one transaction",
        );
    }

    fn expect_either(&self, replica: Replica, duty: &str) {
        self.expect(
            &replica,
            if self.position(&replica) == position(LATE) {
                LATE
            } else {
                EARLY
            },
            duty,
        );
        self.remove(replica);
    }

    fn check_snapshots(&self) {
        let (mut sender, mut receiver) = (self.replica(0, EARLY), self.replica(1, 0));
        let early = self.read(&mut self.snapshot(&sender));
        self.restore(&mut receiver, &early, EARLY);
        self.expect(
            &receiver,
            EARLY,
            "`snapshot` must contain the whole state, and `restore` must store all of it",
        );

        let (mut reader, chosen) = (
            self.snapshot(&sender),
            self.call("data_to_verify", || sender.machine.data_to_verify()),
        );
        self.apply(&mut sender, EARLY..LATE);
        let is_fixed = chosen.is_none_or(|mut it| self.read(&mut it) == self.states[EARLY]);
        self.require(
            is_fixed,
            "`data_to_verify` must return a copy that later commands do not change",
        );
        self.restore(&mut receiver, &self.read(&mut reader), EARLY);
        drop(reader);
        self.expect(
            &receiver,
            EARLY,
            "`snapshot` must return a copy that later commands do not change",
        );

        self.apply(&mut receiver, EARLY..LATE);
        self.expect(
            &receiver,
            LATE,
            &format!("a replica differs after `restore` and further commands. {ADVICE}"),
        );
        self.restore(&mut receiver, &early, EARLY);
        self.expect(
            &receiver,
            EARLY,
            "`restore` must replace the whole state, and keep no old data",
        );

        let late = self.read(&mut self.snapshot(&sender));
        self.remove(receiver);
        let mut receiver = self.flush_and_crash(self.replica(1, EARLY));
        self.restore(&mut receiver, &late, LATE);
        self.expect_either(self.crash(receiver), "after a crash, `restore` must have left the old state or the new one, each with its position");
        self.remove(sender);

        let mut receiver = self.flush_and_crash(self.replica(1, EARLY));
        self.restore(&mut receiver, &late, LATE);
        let receiver = self.flush_and_crash(receiver);
        self.expect(
            &receiver,
            LATE,
            "`flush` must also make the last `restore` durable",
        );
        self.remove(receiver);
    }

    fn check_failing_readers(&self, dice: &mut Dice) {
        const DUTY: &str = "`restore` must be atomic: if its reader fails, it must return an error, and keep the old state and position";
        let (sender, mut receiver) = (self.replica(0, LATE), self.replica(1, EARLY));
        let (bytes, given) = (
            self.read(&mut self.snapshot(&sender)),
            position(LATE).unwrap_or_default(),
        );
        for length in [
            0,
            dice.position(bytes.len()),
            bytes.len().saturating_sub(1),
            bytes.len(),
        ] {
            // The host checks its files first, so a state machine that already has all its data may
            // succeed.
            if receiver
                .machine
                .restore(&mut bytes[..length].chain(Failing), &given)
                .is_ok()
            {
                self.expect(&receiver, LATE, DUTY);
                break;
            }
            self.expect(&receiver, EARLY, DUTY);
            receiver = self.flush_and_crash(receiver);
            self.expect(&receiver, EARLY, DUTY);
        }
        self.restore(&mut receiver, &bytes, LATE);
        self.expect(
            &receiver,
            LATE,
            "`restore` must work after a failed attempt",
        );
        self.remove(sender);
        self.remove(receiver);
    }

    fn check_local_snapshots(&self) {
        const DUTY: &str = "`restore` must get the whole state from `local_snapshot`";
        let (mut parent, mut child) = (self.replica(0, EARLY), self.replica(0, 0));
        let mut reader = self.call("local_snapshot", || parent.machine.local_snapshot());
        let bytes = self.read(&mut reader);
        match child
            .machine
            .restore(&mut &*bytes, &position(EARLY).unwrap_or_default())
        {
            // The checkpoint can belong to another host.
            Err(_) if self.engine.is_none() && !bytes.is_empty() => return,
            Err(error) => self.fail(&format!("{DUTY}: {error}")),
            Ok(()) => self.expect(&child, EARLY, DUTY),
        }
        drop(reader);
        self.apply(&mut parent, EARLY..LATE);
        self.expect(
            &parent,
            LATE,
            "`local_snapshot` must not change the old group",
        );
        self.remove(parent);
        let child = self.flush_and_crash(child);
        self.expect(&child, EARLY, "after `restore` of a `local_snapshot` and `flush`, the new group must depend neither on the reader nor on the old group");
        self.remove(child);
    }
}

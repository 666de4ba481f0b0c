//! The user's code in a run: the state machines, and the ways in which they break.
//!
//! * `chain` and `ledger` are the state machine and the service with which the simulator tests
//!   `almadia-host` itself. The functions `simulate` and `simulate_service` replace them by those
//!   of their caller. `typed` hides the type of a service.
//! * `observed` wraps each state machine. It reports each command to the history.
//! * `transaction` lets them evaluate transactions, and `feed` gives them events.
//! * `engine` is the storage engine of a user. `duties` tests its single calls, without a cluster.
//! * `checkpoint` has the snapshots that only their own machine can restore.
//! * `costly` is the state machine of the mixes, whose calls take time.
//! * `injector` holds the defects of one machine, which make calls of this code fail, panic or
//!   hang.
//! * `factory` opens state machines, and contains the kinds of placed groups.

mod chain;
mod checkpoint;
mod costly;
mod duties;
mod engine;
mod factory;
mod feed;
mod injector;
mod ledger;
mod observed;
pub(crate) mod speed;
mod subject;
mod transaction;
mod typed;

use std::sync::Arc;

pub(crate) use self::chain::Disks;
pub(crate) use self::costly::{AnyCostly, CommitTimes, Costly, CostlyCommand, InstantHandler};
pub(crate) use self::duties::Duties;
pub(crate) use self::engine::{AnyEngine, EngineDisks};
pub use self::engine::{Engine, Location};
pub(crate) use self::factory::{COPY, StateMachineFactory};
pub(crate) use self::feed::{KEPT_COMMANDS, UNRECORDED, changes_of};
pub(crate) use self::injector::{Crashing, Defect, FailureMode, FaultInjector, Hook, PANIC};
use self::ledger::{Declared, First, Ledger, Undeclared};
pub(crate) use self::ledger::{
    FASTEST_CLOCK, LIST_BYTES, ProgramBug, TIMER_DELAY, confirmation, lease, outbox_of,
};
pub(crate) use self::observed::{Observed, Wrapped, contains_command, encode};
pub(crate) use self::subject::Subject;
pub(crate) use self::transaction::{Request, Response};
pub(crate) use self::typed::{Placeably, PlacedProgram, Program};
use crate::Dice;

/// The sort of a state machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Sort {
    Memory,
    Disk,
    Service,
}

impl Sort {
    pub(crate) const ALL: [Self; 3] = [Self::Memory, Self::Disk, Self::Service];

    pub(crate) fn of_kind(kind: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|it| it.kind() == kind)
    }

    /// Returns the name of the kind of placed groups with this sort.
    pub(crate) const fn kind(self) -> &'static str {
        match self {
            Self::Memory => "memory",
            Self::Disk => "disk",
            Self::Service => "service",
        }
    }
}

/// How the new program of a service differs from the old one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Upgrade {
    /// There is no old program.
    None,
    /// The new program has a higher version.
    Declared,
    /// It has the same version, so the old one may pause.
    Undeclared,
}

impl Upgrade {
    /// Returns the old or the new program of the simulator's own service.
    pub(crate) fn program(self, is_new: bool) -> &'static dyn Program {
        match (self, is_new) {
            (Self::None, _) | (Self::Declared, true) => {
                &(Ledger::<Declared>::first, Ledger::<Declared>::command)
            }
            (Self::Undeclared, true) => {
                &(Ledger::<Undeclared>::first, Ledger::<Undeclared>::command)
            }
            (_, false) => &(Ledger::<First>::first, Ledger::<First>::command),
        }
    }
}

/// The state machines that a run tests.
#[derive(Clone, Copy)]
pub(crate) enum Code<'a> {
    /// Those of the simulator.
    Own,
    /// That of the mixes.
    Costly(&'a CommitTimes),
    /// A function that opens the state machine on the disk with a number, and one that creates a
    /// command.
    Machine(
        &'a dyn Fn(u64) -> Box<dyn Subject>,
        &'a dyn Fn(&mut Dice) -> Vec<u8>,
    ),
    /// The storage engine of a user, for placed groups and for the others.
    Engine(&'a Arc<EngineDisks>),
    /// The old and the new program of a service.
    Service([&'a dyn Program; 2]),
    /// The same for a service that is also placed.
    Placed(&'a [Arc<dyn PlacedProgram>; 2]),
}

impl<'a> Code<'a> {
    pub(crate) const fn engine(self) -> Option<&'a Arc<EngineDisks>> {
        if let Self::Engine(it) = self {
            Some(it)
        } else {
            None
        }
    }
}

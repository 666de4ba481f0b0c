//! Upgrades that add or rename the command of a timer.

use std::panic::catch_unwind;
use std::time::{Duration, SystemTime};

use almadia_harness::Dice;
use almadia_harness::service::simulate_upgrade;
use almadia_host::{Context, Service};
use almadia_host_tests::wait_until;
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

use crate::cluster::alone;
use crate::cluster::services::wait_for;

/// The programs. All but the first have version 2.
const OLD: u8 = 0;
const ADDS: u8 = 1;
const ADDS_EARLY: u8 = 2;
/// Declares `Pay`, as it has to after a change of its name.
const RENAMES: u8 = 3;

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Account<const PROGRAM: u8> {
    due: Option<SystemTime>,
    paid: u64,
    sweep: Sweep,
}

#[derive(Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
enum Sweep {
    #[default]
    Unplanned,
    Due,
    Done,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Order {
    Plan,
    Pay,
    Sweep,
}

impl<const PROGRAM: u8> Service for Account<PROGRAM> {
    type Command = Order;
    type Reply = u64;

    const VERSION: u32 = if PROGRAM == OLD { 1 } else { 2 };

    fn apply(&mut self, order: Order, context: &Context) -> u64 {
        match order {
            Order::Plan => self.due = Some(context.time + Duration::from_millis(20)),
            Order::Pay => (self.due, self.paid) = (None, self.paid + 100),
            Order::Sweep => self.sweep = Sweep::Done,
        }
        if context.version > 1 && self.sweep == Sweep::Unplanned {
            self.sweep = Sweep::Due;
        }
        self.paid
    }

    fn needs_version(order: &Order) -> u32 {
        match order {
            Order::Pay if PROGRAM == RENAMES => 2,
            Order::Plan | Order::Pay => 1,
            Order::Sweep => 2,
        }
    }

    fn next_timer(&self) -> Option<(SystemTime, Order)> {
        match self.sweep == Sweep::Due || self.sweep == Sweep::Unplanned && PROGRAM == ADDS_EARLY {
            true => Some((SystemTime::UNIX_EPOCH, Order::Sweep)),
            false => Some((self.due?, Order::Pay)),
        }
    }
}

fn paid_after_upgrade<const PROGRAM: u8>(directory: &TempDir) -> Result<u64, String> {
    let host = alone(directory).serve(Account::<PROGRAM>::default());
    let host = host.map_err(|it| it.to_string())?;
    let status = wait_for(&host, |it| it.version == Some(2) || !it.problems.is_empty());
    match status.problems.first() {
        Some(problem) => Err(problem.to_string()),
        None => Ok(host.read_blocking(|it| it.paid).unwrap()),
    }
}

fn after_a_payment() -> TempDir {
    let directory = TempDir::new().unwrap();
    let old = alone(&directory).serve(Account::<OLD>::default()).unwrap();
    old.call_blocking(Order::Plan).unwrap();
    wait_until(|| old.read_blocking(|it| it.paid) == Ok(100));
    drop(old);
    directory
}

#[test]
fn a_new_program_never_skips_a_timer_of_the_old_one() {
    assert_eq!(paid_after_upgrade::<RENAMES>(&after_a_payment()), Ok(100));
    let directory = after_a_payment();
    let error = paid_after_upgrade::<ADDS_EARLY>(&directory).unwrap_err();
    assert!(error.contains("`next_timer`"), "{error}");
    assert_eq!(paid_after_upgrade::<ADDS>(&directory), Ok(100));
}

fn simulate<const PROGRAM: u8>() {
    const fn plan<S>(_: &S, _: &mut Dice) -> Order {
        Order::Plan
    }
    let (old, new) = (Account::<OLD>::default, Account::<PROGRAM>::default);
    simulate_upgrade(0..3, (old, plan), (new, plan));
}

#[test]
fn the_simulator_finds_a_timer_that_is_added_too_early() {
    simulate::<ADDS>();
    let failure = catch_unwind(simulate::<ADDS_EARLY>).unwrap_err();
    let message = failure.downcast::<String>().unwrap();
    assert!(message.contains("`next_timer`"), "{message}");
}

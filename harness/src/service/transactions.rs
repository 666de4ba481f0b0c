//! The program of a database: it evaluates transactions on the leader, and reads local replicas. It
//! has only a [`Console`]. It uses `execute`, and also fences. A transaction with a fence reads,
//! stalls for any time, and then writes with its fence. All transactions of a group use the same
//! key, so each process locks the group for one term, as the manual demands. The history checks
//! that no other transaction comes in between.

use std::collections::BTreeMap;

use almadia_host::{CallError, WriteError};

use super::client_memory::Database;
use super::cluster::{Console, Signal};
use super::code::{Request, Sort};
use super::history::Transaction;
use super::operator::{Operator, find_placed};
use super::record::{CallId, Record};
use super::units::{BACKGROUND_CALL, FIRST, MILLISECOND, Time};
use crate::Dice;

/// The kind of the reads that need the replica on their own host.
pub(crate) const LOCAL_READ: &str = "local read";

impl Database {
    fn on(console: &Console<'_, '_>, at: usize) -> Option<Self> {
        Some(console.application(at)?.background_clients.database.clone())
    }

    pub(crate) fn led(&self) -> Option<BTreeMap<u64, u64>> {
        self.0.borrow().led.clone()
    }
}

/// Lets the program on a machine follow the events of leadership, unless it does so already.
pub(crate) fn listen(console: &mut Console<'_, '_>, at: usize) -> Option<()> {
    let database = Database::on(console, at).filter(|it| it.0.borrow().led.is_none())?;
    let mut events = console.handle(at, FIRST)?.leadership_events();
    database.0.borrow_mut().led = Some(BTreeMap::new());
    console.call(at, (BACKGROUND_CALL, 0), async move {
        while let Some(event) = events.next().await {
            let mut memory = database.0.borrow_mut();
            let led = memory.led.get_or_insert_default();
            let earlier = match event.term {
                Some(term) => led.insert(event.group, term),
                None => led.remove(&event.group),
            };
            assert!(
                earlier.or(event.term).is_some(),
                "a leadership ends that has not begun: {event:?}"
            );
        }
        Signal::Nothing
    });
    Some(())
}

/// Lets each member take some random steps.
pub(crate) fn do_something(operator: &Operator, console: &mut Console<'_, '_>, dice: &mut Dice) {
    let placed = Vec::from_iter(operator.placed.known.keys().copied());
    for &at in &operator.members {
        listen(console, at);
        let mut groups = Vec::from_iter(
            Database::on(console, at)
                .and_then(|it| it.led())
                .unwrap_or_default()
                .into_keys(),
        );
        // A program can also try groups that its host does not lead.
        if dice.chance(100) {
            groups = [operator.group_ids(), placed.clone()].concat();
        }
        if let Some(&group) = groups
            .get(dice.position(groups.len()))
            .filter(|_| dice.chance(300))
        {
            evaluate(operator, console, (at, group));
        }
        if dice.chance(200) {
            commit(operator, console, at, dice);
        }
        if let Some(&group) = placed
            .get(dice.position(placed.len()))
            .filter(|_| dice.chance(100))
        {
            read_local(operator, console, (at, group));
        }
        if let Some(&group) = placed
            .get(dice.position(placed.len()))
            .filter(|_| dice.chance(100))
        {
            for _ in 0..=dice.below(3) {
                let limit = if dice.chance(250) {
                    console.now() + dice.below(20 * MILLISECOND)
                } else {
                    Time::MAX
                };
                let keys = if dice.chance(100) {
                    u8::MAX
                } else {
                    dice.below(16) as u8
                };
                execute(operator, console, (at, group), keys, limit, dice);
            }
        }
    }
}

/// Begins a transaction that the leader evaluates. Its caller drops it at the time `limit`.
pub(crate) fn execute(
    operator: &Operator,
    console: &mut Console<'_, '_>,
    (at, group): (usize, u64),
    keys: u8,
    limit: Time,
    dice: &mut Dice,
) -> Option<()> {
    operator.sort_of(group).filter(|&it| it != Sort::Service)?;
    let found = find_placed(operator, console, at, group)?;
    let (number, command) = console.numbered(&console.plain_command(dice), 0, None);
    let request = Request {
        number,
        keys,
        omits_keys: dice.chance(50),
        command: command.into(),
    };
    console.history().lock().transactions.insert(
        number,
        Transaction {
            keys,
            results: BTreeMap::new(),
        },
    );
    let call = CallId { number, at, group };
    console.record(Record::Began(call));
    console.call_until(limit, at, ("write", group), async move {
        let result = match found.await {
            Ok(handle) => handle.execute(request).await,
            Err(refusal) => return refusal,
        };
        Operator::then(move |_, console| {
            let record = match result {
                Ok(response) if response.is_accepted => {
                    console.totals().transactions += 1;
                    let result = console.history().lock().transactions[&number]
                        .results
                        .get(&response.read.hash)
                        .cloned();
                    Record::Wrote(
                        call,
                        Ok(result
                            .expect("a response belongs to an evaluation that was not applied")),
                        false,
                    )
                }
                Ok(response) => Record::Declined(call, Some(response.read)),
                Err(CallError::Evaluation(text))
                    if text.contains("simulated") || text.contains("takes longer") =>
                {
                    Record::Declined(call, None)
                }
                Err(CallError::Write(error)) => Record::Wrote(call, Err(error), false),
                Err(error) => panic!("a transaction has failed without a cause: {error}"),
            };
            console.totals().declined_transactions +=
                u64::from(matches!(record, Record::Declined(..)));
            console.record(record);
        })
    });
    Some(())
}

fn begin_read(console: &mut Console<'_, '_>, (at, group): (usize, u64)) -> CallId {
    let call = CallId {
        number: console.next_number(),
        at,
        group,
    };
    console.record(Record::Began(call));
    call
}

pub(crate) fn read_local(
    operator: &Operator,
    console: &mut Console<'_, '_>,
    (at, group): (usize, u64),
) -> Option<()> {
    let found = find_placed(operator, console, at, group)?;
    let call = begin_read(console, (at, group));
    console.call(at, (LOCAL_READ, group), async move {
        let point = match found.await {
            Ok(handle) => handle.read_local().await,
            Err(refusal) => return refusal,
        };
        point.map_or(Signal::Nothing, |point| {
            Operator::then(move |_, console| {
                console.totals().local_reads += 1;
                console.record(Record::Read(call, point));
            })
        })
    });
    Some(())
}

/// Begins a transaction.
pub(crate) fn evaluate(
    operator: &Operator,
    console: &mut Console<'_, '_>,
    (at, group): (usize, u64),
) -> Option<()> {
    let database = operator.sort_of(group).and(Database::on(console, at))?;
    let (placed, local) = (
        find_placed(operator, console, at, group),
        console.handle(at, group).cloned(),
    );
    let call = begin_read(console, (at, group));
    console.call(at, (LOCAL_READ, group), async move {
        let read = match (placed, local) {
            (Some(found), _) => match found.await {
                Ok(handle) => handle.read_fenced().await,
                Err(refusal) => return refusal,
            },
            (None, Some(handle)) => handle.read_fenced().await,
            (None, None) => return Signal::Nothing,
        };
        read.map_or(Signal::Nothing, |(point, fence)| {
            // Nothing has happened since the read, so this is as good as a lock from before it.
            let mut memory = database.0.borrow_mut();
            if memory.locks.insert((group, fence.term())) {
                memory.evaluated.push((group, point, fence));
            }
            Signal::Record(Record::Read(call, point))
        })
    });
    Some(())
}

/// Lets one of the transactions on a machine write.
pub(crate) fn commit(
    operator: &Operator,
    console: &mut Console<'_, '_>,
    at: usize,
    dice: &mut Dice,
) -> Option<()> {
    let database = Database::on(console, at)?;
    let count = Some(database.0.borrow().evaluated.len()).filter(|&it| it > 0)?;
    let (group, point, fence) = database
        .0
        .borrow_mut()
        .evaluated
        .remove(dice.position(count));
    let placed = find_placed(operator, console, at, group);
    let local = console
        .handle(at, group)
        .filter(|_| placed.is_none())
        .cloned();
    let (number, command) = match operator.sort_of(group)? {
        Sort::Service => {
            let (command, text) = console.typed_command((at, group), local.as_ref(), dice, None)?;
            console.numbered(&command, 0, Some(text))
        }
        Sort::Memory | Sort::Disk => console.numbered(&console.plain_command(dice), 0, None),
    };
    let call = CallId { number, at, group };
    console
        .history()
        .lock()
        .fenced
        .insert(number, (group, point));
    console.record(Record::Began(call));
    console.call(at, ("write", group), async move {
        let result = match (placed, local) {
            (Some(found), _) => match found.await {
                Ok(handle) => handle.write_fenced(fence, command).await,
                Err(refusal) => return refusal,
            },
            (None, Some(handle)) => handle.write_fenced(fence, command).await,
            (None, None) => return Signal::Nothing,
        };
        if !result.as_ref().is_err_and(WriteError::may_be_applied) {
            database.0.borrow_mut().locks.remove(&(group, fence.term()));
        }
        Operator::then(move |_, console| {
            console.totals().fenced_writes += u64::from(result.is_ok());
            console.totals().fenced_refusals += u64::from(result == Err(WriteError::Fenced));
            if result == Err(WriteError::Fenced) {
                console.history().lock().note_refusal(group, number);
            }
            console.record(Record::Wrote(call, result, false));
        })
    });
    Some(())
}

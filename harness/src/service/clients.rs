//! The clients, which write to the groups and read them. Like the operator, they have only a
//! [`Console`].
//!
//! They report the beginning and the result of each call to the checks.

mod retries;

use std::collections::BTreeSet;
use std::rc::Rc;

use almadia_host::host_engine::{Key, KeyFormat, Settings};
use bytes::Bytes;

use self::retries::Retries;
use super::cluster::{Console, Signal};
use super::code::{LIST_BYTES, Sort};
use super::operator::{Operator, find_adopted, find_placed};
use super::record::{Attempt, CallId, Record};
use super::transactions;
use super::units::{FIRST, MILLISECOND, SECOND, Time};
use crate::Dice;

/// The default of `keep_keys`, in milliseconds. No run takes this long, but its clocks jump
/// further.
pub(crate) const KEY_TIME: u64 = Settings::KEY_TIME.as_millis() as u64;
/// This memory is enough for four short keys, but not for a list as their reply.
pub(crate) const FEW_BYTES: u64 = 2 * LIST_BYTES as u64;

pub(crate) fn key(name: u64, keep_milliseconds: u64, max_bytes: u64) -> Key {
    Key {
        name: name.to_string().into(),
        keep_milliseconds,
        max_bytes,
        format: KeyFormat::Uncompared,
    }
}

pub(crate) struct Clients {
    dice: Dice,
    /// The last calls with keys: their group, their bytes and their description.
    keyed: Vec<(u64, Bytes, String)>,
    /// The short-lived keys that were used, with their groups.
    short_keys: BTreeSet<(u64, u64)>,
    retries: Retries,
    /// Whether the clients also use the rarer ways to write and to read.
    pub(crate) is_varied: bool,
    pub(crate) has_timeouts: bool,
}

impl Clients {
    pub(crate) fn new(dice: Dice) -> Self {
        Self {
            dice,
            keyed: Vec::new(),
            short_keys: BTreeSet::new(),
            retries: Retries::default(),
            is_varied: false,
            has_timeouts: false,
        }
    }

    /// Lets no later call repeat an earlier one, because its key may be gone by then.
    pub(crate) fn forget_keys(&mut self) {
        self.keyed.clear();
        self.retries = Retries::default();
    }

    /// Returns the time at which the caller gives up. Most callers wait for as long as it takes.
    fn draw_deadline(&mut self, now: Time) -> Time {
        if !(self.has_timeouts && self.dice.chance(200)) {
            return Time::MAX;
        }
        let longest = [1, 10 * MILLISECOND, 100 * MILLISECOND, 2 * SECOND][self.dice.position(4)];
        now + self.dice.below(longest)
    }

    /// Makes some random calls on a random member.
    pub(crate) fn call_something(&mut self, operator: &Operator, console: &mut Console<'_, '_>) {
        if console.settings().is_database {
            transactions::do_something(operator, console, &mut self.dice);
        }
        let placed: Vec<u64> = operator.placed.known.keys().copied().collect();
        let groups = if !placed.is_empty() && self.dice.chance(750) {
            placed
        } else {
            operator.group_ids()
        };
        let group = groups[self.dice.position(groups.len())];
        let Some(&at) = operator
            .members
            .iter()
            .nth(self.dice.position(operator.members.len()))
        else {
            return;
        };
        let usual = console.settings().max_log_bytes.unwrap_or(256 << 10) / 16;
        let (padding, kind) = (self.dice.below(usual), self.dice.below(100));
        match kind {
            0 | 1 => self.write(operator, console, (at, group), 12 * usual),
            2..5 => (0..12).for_each(|_| self.write(operator, console, (at, group), usual)),
            5..62 => self.write(operator, console, (at, group), padding),
            62..98 => {}
            _ => {
                console.give_up(at, &["write", "read"]);
            }
        }
        if (57..98).contains(&kind) {
            self.read(operator, console, (at, group));
        }
    }

    /// Writes a random command to a group of any sort.
    pub(crate) fn write(
        &mut self,
        operator: &Operator,
        console: &mut Console<'_, '_>,
        (at, group): (usize, u64),
        padding: u64,
    ) {
        let is_open =
            console.handle(at, group).is_some() || operator.placed.known.contains_key(&group);
        let (command, text, is_reused) = match operator.sort_of(group) {
            Some(Sort::Service) if is_open => {
                match self.typed_command(operator, console, (at, group)) {
                    Some((command, text, is_reused)) => (command, Some(text), is_reused),
                    None => return,
                }
            }
            Some(_) if is_open => (console.plain_command(&mut self.dice).into(), None, false),
            Some(_) | None => return,
        };
        let (number, command) = console.numbered(&command, padding, text);
        self.send(
            operator,
            console,
            CallId { number, at, group },
            (command, is_reused),
        );
    }

    /// Writes a numbered command. The flag is true if an earlier command had its key.
    pub(crate) fn send(
        &mut self,
        operator: &Operator,
        console: &mut Console<'_, '_>,
        call: CallId,
        (command, is_reused): (Vec<u8>, bool),
    ) {
        let CallId { at, group, .. } = call;
        let has_bounds =
            console.settings().forgets_keys && operator.sort_of(group) == Some(Sort::Service);
        let results = has_bounds.then(|| Rc::clone(&self.retries.results));
        let wrote = move |result: Result<Bytes, _>| {
            if let (Some(results), Ok(result)) = (results, &result) {
                results.borrow_mut().push((group, result.clone()));
            }
            Signal::Record(Record::Wrote(call, result, is_reused))
        };
        let (now, limit) = (console.now(), self.draw_deadline(console.now()));
        console.record(Record::Began(call));
        if let Some(found) = find_placed(operator, console, at, group) {
            if limit < Time::MAX {
                console.record(Record::Sheddable(call));
            }
            console.call_until(limit, at, ("write", group), async move {
                match found.await {
                    Ok(handle) if limit < Time::MAX => {
                        wrote(handle.with_load_shedding(limit - now).write(command).await)
                    }
                    Ok(handle) => wrote(handle.write(command).await),
                    Err(refusal) => refusal,
                }
            });
        } else if let Some(found) = find_adopted(operator, console, at, group)
            .filter(|_| self.is_varied && self.dice.chance(500))
        {
            console.call_until(limit, at, ("write", group), async move {
                match found.await {
                    Some(handle) => wrote(handle.write(command).await),
                    None => Signal::Nothing,
                }
            });
        } else if let Some(handle) = console.handle(at, group).cloned() {
            let may_wait = !(self.is_varied && self.dice.chance(100));
            if !may_wait {
                console.record(Record::Sheddable(call));
            }
            console.call_until(limit, at, ("write", group), async move {
                wrote(if may_wait {
                    handle.write(command).await
                } else {
                    handle.try_write(command).await
                })
            });
        }
    }

    /// Returns the command of a typed call, its description, and whether it is a new command with a
    /// used key.
    fn typed_command(
        &mut self,
        operator: &Operator,
        console: &mut Console<'_, '_>,
        (at, group): (usize, u64),
    ) -> Option<(Bytes, String, bool)> {
        let handle = console
            .handle(at, group)
            .filter(|_| !operator.placed.known.contains_key(&group))
            .cloned();
        let earlier = self
            .keyed
            .get(self.dice.position(20))
            .filter(|it| it.0 == group)
            .cloned();
        let has_ended_upgrade = console
            .handle(at, FIRST)
            .is_some_and(|it| it.status().has_ended_upgrade);
        // Keys of all formats meet in one group, as they do during an upgrade.
        let key = |name, time, max_bytes| Key {
            format: match name % 3 {
                0 => KeyFormat::Uncompared,
                1 if has_ended_upgrade => KeyFormat::Kept {
                    released: vec![],
                    is_releasable: name % 2 == 0,
                },
                _ => KeyFormat::Compared,
            },
            ..key(name, time, max_bytes)
        };
        if console.settings().forgets_keys {
            let (name, time) = (self.dice.below(8), [100, 2000][self.dice.position(2)]);
            if self.dice.chance(500) && has_ended_upgrade {
                let key = key(console.next_number(), time, FEW_BYTES);
                let call = console.typed_command(
                    (at, group),
                    handle.as_ref(),
                    &mut self.dice,
                    Some(&key),
                )?;
                let (bytes, text) =
                    self.retries
                        .attempt(group, call, console.clock(), &mut self.dice);
                return Some((bytes, text, false));
            }
            let (bytes, text) = console.typed_command(
                (at, group),
                handle.as_ref(),
                &mut self.dice,
                Some(&key(name, time, FEW_BYTES)),
            )?;
            return Some((bytes, text, !self.short_keys.insert((group, name))));
        }
        if let Some((_, bytes, text)) = earlier {
            console.totals().retries += 1;
            return Some((bytes, format!("{text}, again with its key"), false));
        }
        let key = self
            .dice
            .chance(300)
            .then(|| key(console.next_number(), KEY_TIME, u64::MAX));
        let (bytes, text) =
            console.typed_command((at, group), handle.as_ref(), &mut self.dice, key.as_ref())?;
        if key.is_some() {
            self.keyed.truncate(4);
            self.keyed.insert(0, (group, bytes.clone(), text.clone()));
        }
        Some((bytes, text, false))
    }

    /// Reads a group of any sort in one of the ways that are linearizable.
    pub(crate) fn read(
        &mut self,
        operator: &Operator,
        console: &mut Console<'_, '_>,
        (at, group): (usize, u64),
    ) {
        let call = CallId {
            number: console.next_number(),
            at,
            group,
        };
        let found = move |point| Signal::Record(Record::Read(call, point));
        let way = if self.is_varied {
            self.dice.below(10)
        } else {
            u64::MAX
        };
        let limit = self.draw_deadline(console.now());
        console.record(Record::Began(call));
        if let Some(placed) = find_placed(operator, console, at, group) {
            let question = console.question(at, group, &mut self.dice);
            console.call_until(limit, at, ("read", group), async move {
                let handle = match placed.await {
                    Ok(handle) => handle,
                    Err(refusal) => return refusal,
                };
                let answer = if way < 2 {
                    handle.query_confirmed(question).await
                } else {
                    handle.query(question).await
                };
                answer.map_or_else(
                    |error| Signal::refusal(Attempt::new("read", at, handle.name()), error),
                    found,
                )
            });
        } else if let Some(handle) = console.handle(at, group).cloned() {
            console.call_until(limit, at, ("read", group), async move {
                let point = match way {
                    0 => handle.read_confirmed().await,
                    1 => handle.wait_for_state().await,
                    2 => handle
                        .ready()
                        .await
                        .and_then(|()| handle.read_stale(|it| it.point)),
                    _ => handle.read().await,
                };
                point.map_or(Signal::Nothing, found)
            });
        }
    }
}

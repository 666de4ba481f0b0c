//! The service of all cases. Its commands do almost nothing, so the times are those of the host.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use almadia_host::{Bytes, Context, EffectId, Effects, Placeable, Service};
use serde::{Deserialize, Serialize};

/// The approximate size of an encoded row.
pub(crate) const ROW_BYTES: usize = 128;

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Row {
    owner: u64,
    balance: i64,
    note: String,
}

impl Row {
    pub(crate) fn new(number: u64) -> Self {
        Self {
            owner: number,
            balance: number as i64 % 1000,
            note: format!("{number:092}"),
        }
    }
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Store {
    pub(crate) count: u64,
    pub(crate) rows: BTreeMap<u64, Row>,
    pub(crate) timers: BTreeSet<(SystemTime, u32)>,
    pub(crate) outbox: BTreeMap<EffectId, u32>,
}

#[derive(Clone, Serialize, Deserialize, PartialEq)]
pub(crate) enum Order {
    Count,
    /// Adds this number of rows, so that a small command creates a large state.
    Grow(usize),
    Text(String),
    Blob(Bytes),
    Numbers(Vec<u8>),
    Rows(Vec<Row>),
    SetTimers(SystemTime, u32),
    FireOneTimer,
    AddEffects(u32),
    EndEffect(EffectId),
}

impl Service for Store {
    type Command = Order;
    type Reply = u64;

    fn apply(&mut self, order: Order, context: &Context) -> u64 {
        match order {
            Order::Grow(rows) => {
                let numbers = (self.rows.len() as u64..).take(rows);
                self.rows.extend(numbers.map(|it| (it, Row::new(it))));
            }
            Order::SetTimers(at, timers) => self.timers.extend((0..timers).map(|it| (at, it))),
            Order::FireOneTimer => drop(self.timers.pop_first()),
            Order::AddEffects(effects) => {
                self.outbox
                    .extend((0..effects).map(|it| (context.effect_id(it), it)));
            }
            Order::EndEffect(id) => drop(self.outbox.remove(&id)),
            Order::Count | Order::Text(_) | Order::Blob(_) | Order::Numbers(_) | Order::Rows(_) => {
            }
        }
        self.count += 1;
        self.count
    }

    fn next_timer(&self) -> Option<(SystemTime, Order)> {
        self.timers.first().map(|it| (it.0, Order::FireOneTimer))
    }
}

impl Effects for Store {
    type Effect = u32;

    fn pending_effects(&self) -> impl Iterator<Item = (&EffectId, &u32)> {
        self.outbox.iter()
    }
}

#[derive(Clone, Copy, Serialize, Deserialize, PartialEq)]
pub(crate) enum Question {
    Count,
    /// The row with this number.
    Row(u64),
    /// This number of rows.
    Rows(usize),
}

impl Placeable for Store {
    type Question = Question;
    type Answer = (u64, Vec<Row>);

    fn answer(&self, question: Question) -> Self::Answer {
        match question {
            Question::Count => (self.count, Vec::new()),
            Question::Row(number) => (0, Vec::from_iter(self.rows.get(&number).cloned())),
            Question::Rows(rows) => (0, self.rows.values().take(rows).cloned().collect()),
        }
    }
}

/// The times that plain serde needs for a value. The format is JSON, which is slower than that of
/// the host, so these floors are generous.
pub(crate) struct Serde {
    pub(crate) clone: Duration,
    pub(crate) encode: Duration,
    pub(crate) decode: Duration,
}

impl Serde {
    pub(crate) fn of<T: Clone + Serialize + serde::de::DeserializeOwned>(value: &T) -> Self {
        use crate::timing::{median, time_blocking};
        let mut bytes = serde_json::to_vec(value).unwrap();
        let clone = median((0..3).map(|_| time_blocking(|| value.clone())));
        let decode = || serde_json::from_slice::<T>(&bytes).unwrap();
        let decode = median((0..3).map(|_| time_blocking(decode)));
        let mut encode = || {
            (
                bytes.clear(),
                serde_json::to_writer(&mut bytes, value).unwrap(),
            )
        };
        let encode = median((0..3).map(|_| time_blocking(&mut encode)));
        Self {
            clone,
            encode,
            decode,
        }
    }

    /// The times for a state with this number of rows.
    pub(crate) fn of_rows(rows: usize) -> Self {
        Self::of(&BTreeMap::from_iter(
            (0..rows as u64).map(|it| (it, Row::new(it))),
        ))
    }
}

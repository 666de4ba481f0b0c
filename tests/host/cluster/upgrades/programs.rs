//! The programs before and after each change in the table of `docs/upgrades.md`. Their
//! commands, replies and states contain these values.

use std::fmt::Debug;

use almadia_host::{Bytes, Context, Placeable, Service};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Change {
    AddedField,
    AddedVariant,
    RenamedField,
    RenamedVariant,
    RemovedField,
    WiderNumber,
    Optional,
    Bytes,
    ForgottenAlias,
    ForgottenDefault,
}

pub(super) const CHANGES: [Change; 10] = [
    Change::AddedField,
    Change::AddedVariant,
    Change::RenamedField,
    Change::RenamedVariant,
    Change::RemovedField,
    Change::WiderNumber,
    Change::Optional,
    Change::Bytes,
    Change::ForgottenAlias,
    Change::ForgottenDefault,
];

pub(super) trait Value:
    Clone + Debug + PartialEq + Serialize + DeserializeOwned + Send + Sync + 'static
{
    fn of(change: Change, number: u8) -> Self;

    const REMOVED_FIELDS: &'static [&'static str] = &[];

    /// Returns whether the table says to declare this value in `needs_version`.
    fn is_new(&self) -> bool {
        false
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Old {
    Job {
        id: u8,
    },
    User {
        mail: Option<u8>,
    },
    Canceled(u8),
    Noted {
        id: u8,
        #[serde(default)]
        note: u8,
    },
    Amount(u32, f32),
    Limit(u8),
    Blob(Vec<u8>),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum New {
    Job {
        id: u8,
        #[serde(default)]
        size: u8,
    },
    Refund(u8),
    User {
        #[serde(alias = "mail")]
        email: Option<u8>,
    },
    #[serde(alias = "Canceled")]
    Cancelled(u8),
    Noted {
        id: u8,
    },
    Amount(u64, f64),
    Limit(Option<u8>),
    Blob(Bytes),
}

/// Like [`New`], without its attributes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Careless {
    Job { id: u8, size: u8 },
    User { email: Option<u8> },
}

impl Value for Old {
    fn of(change: Change, id: u8) -> Self {
        match change {
            Change::AddedField | Change::AddedVariant | Change::ForgottenDefault => {
                Self::Job { id }
            }
            Change::RenamedField | Change::ForgottenAlias => Self::User { mail: Some(id) },
            Change::RenamedVariant => Self::Canceled(id),
            Change::RemovedField => Self::Noted { id, note: 9 },
            Change::WiderNumber => Self::Amount(id.into(), 0.5),
            Change::Optional => Self::Limit(id),
            Change::Bytes => Self::Blob(vec![id, 200]),
        }
    }
}

impl Value for New {
    const REMOVED_FIELDS: &'static [&'static str] = &["note"];

    fn of(change: Change, id: u8) -> Self {
        match change {
            Change::AddedField | Change::ForgottenDefault => Self::Job { id, size: 7 },
            Change::AddedVariant => Self::Refund(id),
            Change::RenamedField | Change::ForgottenAlias => Self::User { email: Some(id) },
            Change::RenamedVariant => Self::Cancelled(id),
            Change::RemovedField => Self::Noted { id },
            Change::WiderNumber => Self::Amount(id.into(), 0.5),
            Change::Optional => Self::Limit(Some(id)),
            Change::Bytes => Self::Blob(vec![id, 200].into()),
        }
    }

    fn is_new(&self) -> bool {
        matches!(
            self,
            Self::Refund(_) | Self::User { .. } | Self::Cancelled(_)
        )
    }
}

impl Value for Careless {
    fn of(change: Change, id: u8) -> Self {
        match change == Change::ForgottenDefault {
            true => Self::Job { id, size: 7 },
            false => Self::User { email: Some(id) },
        }
    }
}

/// Like [`Careless`], but it declares the renamed field as removed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Mistaken(Careless);

impl Value for Mistaken {
    const REMOVED_FIELDS: &'static [&'static str] = &["mail"];

    fn of(change: Change, id: u8) -> Self {
        Self(Careless::of(change, id))
    }
}

impl New {
    /// Returns what the value of the old program has to become.
    pub(super) fn of_old(change: Change, id: u8) -> Self {
        match Old::of(change, id) == (Old::Job { id }) {
            true => Self::Job { id, size: 0 },
            false => Self::of(change, id),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct List<T, const VERSION: u32> {
    pub(super) values: Vec<T>,
}

impl<T, const VERSION: u32> Default for List<T, VERSION> {
    fn default() -> Self {
        Self { values: Vec::new() }
    }
}

#[derive(PartialEq, Serialize, Deserialize)]
pub(super) enum Command<T> {
    Put(T),
    /// Only fills the log. The reply has all values.
    Pad(String),
}

impl<T: Value, const VERSION: u32> Service for List<T, VERSION> {
    type Command = Command<T>;
    type Reply = Vec<T>;

    const VERSION: u32 = VERSION;
    const REMOVED_FIELDS: &'static [&'static str] = T::REMOVED_FIELDS;

    fn apply(&mut self, command: Command<T>, _: &Context) -> Vec<T> {
        match command {
            Command::Put(value) => self.values.push(value),
            Command::Pad(_) => return self.values.clone(),
        }
        Vec::new()
    }

    fn needs_version(command: &Command<T>) -> u32 {
        match command {
            Command::Put(value) if value.is_new() => VERSION,
            Command::Put(_) | Command::Pad(_) => 1,
        }
    }
}

/// Counts the values that equal one.
impl<T: Value, const VERSION: u32> Placeable for List<T, VERSION> {
    type Question = T;
    type Answer = usize;

    fn answer(&self, value: T) -> usize {
        self.values.iter().filter(|it| **it == value).count()
    }
}

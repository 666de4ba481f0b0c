//! The business logic: the money of one tenant, holds that expire, transfers to other tenants, and a feed.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::error::Error;
use std::time::{Duration, SystemTime};

use almadia_host::{Context, EffectId, Effects, Placeable, Placement, Served, Service, Work};
use serde::{Deserialize, Serialize};

/// The number of the changes that the feed keeps.
const FEED: usize = 100;
/// With this limit for the money of a tenant, no sum overflows, and JavaScript reads each number exactly.
const MAX_MONEY: u64 = 1 << 50;

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Wallet {
    /// The money that is neither held nor on its way.
    free: u64,
    /// The amount and the end of each hold, by its name.
    holds: BTreeMap<String, (u64, SystemTime)>,
    outbox: BTreeMap<EffectId, Transfer>,
    /// The transfers that have arrived. An outage can outlast `keep_keys`, so the key of a call would not be enough.
    received: BTreeSet<EffectId>,
    feed: VecDeque<Change>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemars", derive(schemars::JsonSchema))]
pub(crate) struct Transfer {
    pub(crate) to: String,
    pub(crate) amount: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemars", derive(schemars::JsonSchema))]
pub(crate) struct Change {
    pub(crate) number: u64,
    pub(crate) cause: String,
    pub(crate) free: u64,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemars", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub(crate) enum Command {
    Deposit(u64),
    /// Sets money aside. It returns after this time, unless it is captured.
    Hold {
        name: String,
        amount: u64,
        seconds: u32,
    },
    /// Pays out a hold.
    Capture(String),
    /// Sends money to another tenant. It stays on its way until that one exists.
    Transfer(Transfer),
    #[cfg_attr(feature = "schemars", schemars(skip))]
    Expire,
    #[cfg_attr(feature = "schemars", schemars(skip))]
    Receive(EffectId, u64),
    #[cfg_attr(feature = "schemars", schemars(skip))]
    Delivered(EffectId),
}

impl Command {
    /// Only the timer and the effects may send the other commands.
    pub(crate) fn is_public(&self) -> bool {
        !matches!(self, Self::Expire | Self::Receive(..) | Self::Delivered(_))
    }
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemars", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub(crate) enum Reply {
    /// The free money after the command.
    Free(u64),
    Refused(String),
}

impl Wallet {
    fn held(&self) -> u64 {
        self.holds.values().map(|it| it.0).sum()
    }

    fn take(&mut self, amount: u64) -> Result<(), &'static str> {
        self.free = self.free.checked_sub(amount).ok_or("not enough money")?;
        Ok(())
    }

    fn add(&mut self, amount: u64) -> Result<(), &'static str> {
        let fits = amount <= MAX_MONEY - self.free - self.held();
        self.free += fits.then_some(amount).ok_or("too much money")?;
        Ok(())
    }

    /// Returns the cause for the feed, if the command has changed the money.
    fn change(
        &mut self,
        command: Command,
        context: &Context,
    ) -> Result<Option<&'static str>, &'static str> {
        Ok(Some(match command {
            Command::Deposit(amount) => self.add(amount).map(|()| "deposit")?,
            Command::Hold { name, .. } if self.holds.contains_key(&name) => {
                return Err("this hold exists");
            }
            Command::Hold {
                name,
                amount,
                seconds,
            } => {
                self.take(amount)?;
                let end = context.time + Duration::from_secs(seconds.into());
                self.holds.insert(name, (amount, end));
                "hold"
            }
            Command::Capture(name) => self
                .holds
                .remove(&name)
                .map(|_| "capture")
                .ok_or("no such hold")?,
            Command::Expire => {
                let held = self.held();
                self.holds.retain(|_, it| it.1 > context.time);
                self.free += held - self.held();
                "expiry"
            }
            Command::Transfer(transfer) => {
                self.take(transfer.amount)?;
                self.outbox.insert(context.effect_id(0), transfer);
                "transfer"
            }
            Command::Receive(id, _) if self.received.contains(&id) => return Ok(None),
            Command::Receive(id, amount) => {
                self.add(amount)?;
                self.received.insert(id);
                "receipt"
            }
            Command::Delivered(id) => {
                self.outbox.remove(&id);
                return Ok(None);
            }
        }))
    }
}

impl Service for Wallet {
    type Command = Command;
    type Reply = Reply;

    fn apply(&mut self, command: Command, context: &Context) -> Reply {
        match self.change(command, context) {
            Ok(Some(cause)) => self.feed.push_back(Change {
                number: self.feed.back().map_or(1, |it| it.number + 1),
                cause: cause.to_owned(),
                free: self.free,
            }),
            Ok(None) => {}
            Err(reason) => return Reply::Refused(reason.to_owned()),
        }
        self.feed.drain(..self.feed.len().saturating_sub(FEED));
        Reply::Free(self.free)
    }

    fn next_timer(&self) -> Option<(SystemTime, Command)> {
        Some((self.holds.values().map(|it| it.1).min()?, Command::Expire))
    }
}

impl Effects for Wallet {
    type Effect = Transfer;

    fn pending_effects(&self) -> impl Iterator<Item = (&EffectId, &Transfer)> {
        self.outbox.iter()
    }
}

/// Carries out a transfer. After an error, it is tried again.
pub(crate) async fn deliver(
    placement: Placement,
    work: Work<Transfer>,
) -> Result<Command, Box<dyn Error + Send + Sync>> {
    let receiver = placement.group::<Served<Wallet>>(&work.effect.to).await?;
    match receiver
        .call(Command::Receive(work.id, work.effect.amount))
        .await?
    {
        Reply::Free(_) => Ok(Command::Delivered(work.id)),
        Reply::Refused(reason) => Err(reason.into()),
    }
}

#[derive(PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemars", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub(crate) enum Question {
    Balance,
    /// The changes after the one with this number.
    Feed {
        after: u64,
    },
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemars", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub(crate) enum Answer {
    Balance {
        free: u64,
        held: u64,
        on_its_way: u64,
    },
    Feed(Vec<Change>),
}

impl Placeable for Wallet {
    type Question = Question;
    type Answer = Answer;

    fn answer(&self, question: Question) -> Answer {
        match question {
            Question::Balance => Answer::Balance {
                free: self.free,
                held: self.held(),
                on_its_way: self
                    .outbox
                    .values()
                    .fold(0, |all, it| it.amount.saturating_add(all)),
            },
            Question::Feed { after } => Answer::Feed(
                self.feed
                    .iter()
                    .filter(|it| it.number > after)
                    .cloned()
                    .collect(),
            ),
        }
    }
}

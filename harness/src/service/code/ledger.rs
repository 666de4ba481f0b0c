//! The service with which the simulator tests `almadia-host` itself. It panics if the host breaks a
//! promise to it.

use std::any::Any;
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use almadia_host::host_engine::{CallFormat, encode_call};
use almadia_host::{Context, EffectId, Served, Service, Uptime};
use bytes::Bytes;
use serde::{Deserialize, Serialize, Serializer};

use crate::Dice;
use crate::service::units::{MILLISECOND, SECOND, Time};

/// How the program on the current host deviates from the others.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) enum ProgramBug {
    #[default]
    None,
    Reply,
    OtherReply,
    State,
    /// The program knows only half of the commands.
    Old,
    /// The command of a timer does not remove it. All hosts have this fault, so they stay equal.
    /// This holds for the entries between these two times, in milliseconds since 1970.
    StuckTimer(u64, u64),
}

impl ProgramBug {
    fn sticks_at(self, time: SystemTime) -> bool {
        let since_1970 = time
            .duration_since(SystemTime::UNIX_EPOCH)
            .unwrap_or_default()
            .as_millis() as u64;
        matches!(self, Self::StuckTimer(from, until) if (from..until).contains(&since_1970))
    }
}

thread_local! {
    pub(crate) static PROGRAM_BUG: Cell<ProgramBug> = const { Cell::new(ProgramBug::None) };
    /// The machine whose program runs. It decides the order in which a [`Set`] is encoded.
    pub(crate) static MACHINE: Cell<usize> = const { Cell::new(0) };
    /// The time by which the last timer was late.
    pub(crate) static TIMER_DELAY: Cell<Option<Duration>> = const { Cell::new(None) };
    /// The reading of the fastest monotonic clock. The holders of leases use it.
    pub(crate) static FASTEST_CLOCK: Cell<Time> = const { Cell::new(0) };
    /// The sum in the first state that the program supplies.
    pub(super) static FIRST_SUM: Cell<u64> = const { Cell::new(0) };
    /// Whether that state has an outbox.
    pub(super) static HAS_OUTBOX: Cell<bool> = const { Cell::new(false) };
}

/// Like a `HashSet`, this has other bytes on each host. But a seed always gives the same ones.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
pub(crate) struct Set(BTreeSet<u64>);

impl Serialize for Set {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut list = Vec::from_iter(&self.0);
        let turn = MACHINE.get() % list.len().max(1);
        list.rotate_left(turn);
        list.serialize(serializer)
    }
}

/// After the first edition, the command, the reply and the state have a further field, and there is
/// a further command. One of the later editions declares a version for this, and the other one does
/// not.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(bound = "")]
pub(crate) struct Ledger<E: Edition> {
    sum: u64,
    /// The ids of the commands that were applied, and the time of each.
    applied: BTreeMap<u64, SystemTime>,
    recent: Set,
    alarms: BTreeSet<(SystemTime, u64)>,
    time: Option<SystemTime>,
    version: u32,
    hidden: u64,
    /// The pending effects, each with the id of its command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    outbox: Option<BTreeMap<EffectId, u64>>,
    /// The end of each lease, in the uptime and on the clock of its holder.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    leases: BTreeMap<u64, (Uptime, Time)>,
    #[serde(flatten)]
    more: E::Fields,
}

pub(crate) trait Edition:
    Clone + std::fmt::Debug + Default + PartialEq + Send + Sync + 'static
{
    const VERSION: u32;
    type Fields: Fields;
}

pub(crate) trait Fields:
    Clone
    + std::fmt::Debug
    + Default
    + PartialEq
    + Serialize
    + serde::de::DeserializeOwned
    + Send
    + Sync
{
    fn bonus(&mut self) -> Option<&mut u64>;
    fn note(&mut self, _command: &Self) {}
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct NoFields {}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Bonus {
    #[serde(default)]
    bonus: u64,
    /// The sum of the bonuses in all commands, also of those that old programs have ignored.
    #[serde(default)]
    offered: u64,
}

impl Fields for NoFields {
    fn bonus(&mut self) -> Option<&mut u64> {
        None
    }
}

impl Fields for Bonus {
    fn bonus(&mut self) -> Option<&mut u64> {
        Some(&mut self.bonus)
    }

    fn note(&mut self, command: &Self) {
        self.offered += command.bonus;
    }
}

macro_rules! editions {
    ($($name:ident: $version:literal, $fields:ty;)*) => {$(
        #[derive(Clone, Debug, Default, PartialEq)]
        pub(crate) struct $name;

        impl Edition for $name {
            const VERSION: u32 = $version;
            type Fields = $fields;
        }
    )*};
}

editions! {
    First: 1, NoFields;
    Declared: 2, Bonus;
    Undeclared: 1, Bonus;
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(bound = "")]
pub(crate) struct Command<E: Edition> {
    id: u64,
    action: Action,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    memo: Vec<u8>,
    #[serde(flatten)]
    more: E::Fields,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
enum Action {
    Add(u64),
    List,
    /// Sets an alarm after this number of milliseconds.
    Set(u64),
    Cancel(u64),
    Ring,
    /// Only the new program creates this command.
    Double,
    /// Removes an effect.
    Confirm(EffectId),
    /// Begins or renews one of three leases. Its holder has sent this at the second time.
    Lease(Time, Time),
    Expire,
}

#[derive(PartialEq, Serialize, Deserialize)]
#[serde(bound = "")]
pub(crate) struct Reply<E: Edition> {
    sum: u64,
    recent: Set,
    padding: String,
    #[serde(flatten)]
    more: E::Fields,
}

/// Some commands have enough bytes to be packed.
fn memo_of(id: u64, action: Action) -> Vec<u8> {
    if matches!(action, Action::Add(amount) if amount % 4 == 0) {
        id.to_le_bytes().repeat(8)
    } else {
        Vec::new()
    }
}

/// The reply to [`Action::List`] has more bytes than this.
pub(crate) const LIST_BYTES: usize = 1000;

impl<E: Edition> Service for Ledger<E> {
    type Command = Command<E>;
    type Reply = Reply<E>;

    const VERSION: u32 = E::VERSION;

    fn apply(
        &mut self,
        Command {
            id,
            action,
            memo,
            mut more,
        }: Command<E>,
        context: &Context,
    ) -> Reply<E> {
        assert!(memo == memo_of(id, action), "a list of bytes has changed");
        self.check_context(context);
        let is_new = self.more.bonus().is_some() && context.version == E::VERSION;
        let mut reply = Reply::<E> {
            sum: 0,
            recent: Set::default(),
            padding: String::new(),
            more: E::Fields::default(),
        };
        match action {
            Action::Add(amount) => self.sum = self.sum.wrapping_mul(31).wrapping_add(amount),
            Action::List => {
                (reply.recent, reply.padding) = (self.recent.clone(), ".".repeat(LIST_BYTES))
            }
            Action::Set(delay) => drop(
                self.alarms
                    .insert((context.time + Duration::from_millis(delay), id)),
            ),
            Action::Cancel(other) => self.alarms.retain(|it| it.1 != other),
            Action::Ring if PROGRAM_BUG.get().sticks_at(context.time) => {}
            Action::Ring => self.ring(id, context.time),
            Action::Double => {
                assert!(is_new, "a command is applied before its version");
                self.sum = self.sum.wrapping_mul(2);
            }
            Action::Confirm(_) => {}
            Action::Lease(duration, sent) => {
                let end = context.uptime.after(Duration::from_micros(duration));
                self.leases.insert(id % 3, (end, sent + duration));
            }
            Action::Expire => self.expire(context.uptime),
        }
        self.more.note(&more);
        self.record(id, action, context);
        if let Some((total, &mut bonus)) = self.more.bonus().zip(more.bonus()).filter(|_| is_new) {
            (*total, self.sum) = (total.wrapping_add(bonus), self.sum.wrapping_add(bonus));
        }
        self.recent.0.insert(id);
        if self.recent.0.len() > 5 {
            self.recent.0.pop_first();
        }
        self.hidden += u64::from(PROGRAM_BUG.get() == ProgramBug::State);
        // A declared program fills the new field of its reply at once.
        reply
            .more
            .bonus()
            .into_iter()
            .for_each(|it| *it = u64::from(E::VERSION > 1));
        reply.sum = self.sum
            ^ u64::from(PROGRAM_BUG.get() == ProgramBug::Reply)
            ^ u64::from(PROGRAM_BUG.get() == ProgramBug::OtherReply) << 1;
        reply
    }

    fn needs_version(command: &Command<E>) -> u32 {
        if command.action == Action::Double {
            E::VERSION
        } else {
            1
        }
    }

    fn next_timer(&self) -> Option<(SystemTime, Command<E>)> {
        let &(time, id) = self.alarms.first()?;
        Some((time, Command::plain(id, Action::Ring)))
    }

    fn next_uptime_timer(&self) -> Option<(Uptime, Command<E>)> {
        let end = self.leases.values().map(|it| it.0).min()?;
        Some((end, Command::plain(0, Action::Expire)))
    }
}

impl<E: Edition> Command<E> {
    fn plain(id: u64, action: Action) -> Self {
        Self {
            id,
            action,
            memo: Vec::new(),
            more: E::Fields::default(),
        }
    }
}

/// Returns the call for a lease that its holder sends now, for the program without upgrades.
pub(crate) fn lease(id: u64, duration: Time) -> Bytes {
    let command = Command::plain(id, Action::Lease(duration, FASTEST_CLOCK.get()));
    encode_call::<Ledger<Declared>>(&command, CallFormat::Plain).expect("it is a small command")
}

impl<E: Edition> Ledger<E> {
    pub(crate) fn first() -> Self {
        Self {
            sum: FIRST_SUM.get(),
            outbox: HAS_OUTBOX.get().then(BTreeMap::new),
            ..Self::default()
        }
    }

    fn check_context(&mut self, context: &Context) {
        assert!(
            Some(context.time) >= self.time,
            "the time has gone backwards"
        );
        assert!(
            context.time > SystemTime::UNIX_EPOCH,
            "a command has no time"
        );
        assert!(
            (self.version.max(1)..=E::VERSION).contains(&context.version),
            "a command has a wrong version"
        );
        (self.time, self.version) = (Some(context.time), context.version);
    }

    fn expire(&mut self, uptime: Uptime) {
        let before = self.leases.len();
        self.leases.retain(|_, &mut (end, of_holder)| {
            assert!(
                end > uptime || of_holder <= FASTEST_CLOCK.get(),
                "a lease ends while its holder relies on it"
            );
            end > uptime
        });
        assert!(self.leases.len() < before, "a timer has fired too early");
    }

    fn ring(&mut self, id: u64, time: SystemTime) {
        let alarm = self.alarms.pop_first();
        assert!(
            alarm.is_some_and(|it| it.0 <= time && it.1 == id),
            "a timer has fired twice, too early, or after its cancellation"
        );
        TIMER_DELAY.set(alarm.and_then(|it| time.duration_since(it.0).ok()));
    }

    /// Remembers the command of a caller. Half of the additions have an effect.
    fn record(&mut self, id: u64, action: Action, context: &Context) {
        match (action, &mut self.outbox) {
            (Action::Confirm(effect), Some(outbox)) => _ = outbox.remove(&effect),
            (Action::Add(amount), Some(outbox)) if amount % 2 == 0 => {
                outbox.insert(context.effect_id(0), id);
            }
            (_, _) => {}
        }
        if !matches!(action, Action::Ring | Action::Confirm(_) | Action::Expire) {
            self.remember(id, context.time);
        }
    }

    fn outbox_in(state: &dyn Any) -> Option<&BTreeMap<EffectId, u64>> {
        state.downcast_ref::<Served<Self>>()?.outbox.as_ref()
    }

    fn confirmation(state: &dyn Any, effect: EffectId) -> Option<Bytes> {
        let command = Command::<E>::plain(0, Action::Confirm(effect));
        Self::outbox_in(state).and(encode_call::<Self>(&command, CallFormat::Plain).ok())
    }

    fn remember(&mut self, id: u64, time: SystemTime) {
        assert!(
            self.applied.insert(id, time).is_none(),
            "a call with a key was applied twice"
        );
        if self.applied.len() > 200 {
            let oldest = self.applied.iter().min_by_key(|it| it.1).map(|it| *it.0);
            oldest.map(|id| self.applied.remove(&id));
        }
    }

    pub(crate) fn command(&self, dice: &mut Dice) -> Command<E> {
        let mut more = E::Fields::default();
        let is_new = more.bonus().map(|it| *it = dice.below(3)).is_some();
        let action = match dice.below(12) {
            0 => Action::List,
            1 | 2 => Action::Set([50, 2000, 30_000][dice.position(3)]),
            3 => Action::Cancel(self.alarms.first().map_or(0, |it| it.1)),
            4 if is_new => Action::Double,
            5 if self.outbox.is_some() => {
                let duration = [5 * MILLISECOND, SECOND, 6 * SECOND][dice.position(3)];
                Action::Lease(duration, FASTEST_CLOCK.get())
            }
            _ => Action::Add(dice.below(1000)),
        };
        let id = dice.below(u64::MAX);
        Command {
            id,
            action,
            memo: memo_of(id, action),
            more,
        }
    }
}

/// Returns the pending effects, if the state is a [`Ledger`] of any edition with an outbox.
pub(crate) fn outbox_of(state: &dyn Any) -> Option<&BTreeMap<EffectId, u64>> {
    Ledger::<First>::outbox_in(state)
        .or_else(|| Ledger::<Declared>::outbox_in(state))
        .or_else(|| Ledger::<Undeclared>::outbox_in(state))
}

/// Returns the command with which the program of such a state removes an effect.
pub(crate) fn confirmation(state: &dyn Any, effect: EffectId) -> Option<Bytes> {
    Ledger::<First>::confirmation(state, effect)
        .or_else(|| Ledger::<Declared>::confirmation(state, effect))
        .or_else(|| Ledger::<Undeclared>::confirmation(state, effect))
}

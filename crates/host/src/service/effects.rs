//! Effects: the work that a service does outside of its state, after the commit.
//!
//! The way of an effect:
//!
//! 1. `apply` stores it in the state, under an id from its [`Context`](super::Context).
//! 2. On the leader, a runner learns that the state has changed, and lists the pending effects.
//!    `schedule` decides when each one begins.
//! 3. The handler of the user does the work, and returns a command. That command removes the effect
//!    from the state.

pub(crate) mod schedule;

use std::fmt;
use std::time::SystemTime;

use serde::de::{Error, Unexpected};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Service, time_of};

/// A service with work outside of its state, such as webhooks or calls of other groups.
///
/// The state keeps each piece of work until a command removes it. An
/// [`EffectRunner`](crate::EffectRunner) on the leader passes it to your handler, at least once,
/// and applies the command that the handler returns.
///
/// A retry can come after an idempotency key has expired, so let the receiver store the
/// [ids](EffectId) that it has seen. To limit their number, let senders give up after some days,
/// and drop the ids whose [time](EffectId::time) is much older. A sender that gives up does not
/// know whether its effect has arrived, so it must ask the receiver before it undoes anything.
///
/// ```
/// use std::collections::BTreeMap;
///
/// use almadia_host::{Context, EffectId, Effects, Host, Service, Work};
/// use serde::{Deserialize, Serialize};
///
/// #[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
/// struct Mailer(BTreeMap<EffectId, String>);
///
/// #[derive(PartialEq, Serialize, Deserialize)]
/// enum Command {
///     Send(String),
///     Sent(EffectId),
/// }
///
/// impl Service for Mailer {
///     type Command = Command;
///     type Reply = ();
///
///     fn apply(&mut self, command: Command, context: &Context) {
///         match command {
///             Command::Send(text) => self.0.insert(context.effect_id(0), text),
///             Command::Sent(id) => self.0.remove(&id),
///         };
///     }
/// }
///
/// impl Effects for Mailer {
///     type Effect = String;
///
///     fn pending_effects(&self) -> impl Iterator<Item = (&EffectId, &String)> {
///         self.0.iter()
///     }
/// }
///
/// # tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(async {
/// # let directory = tempfile::tempdir()?;
/// let mailer = Host::builder(directory.path()).serve(Mailer::default())?;
/// tokio::spawn(mailer.effects().run(|work: Work<String>| async move {
///     println!("{}: {}", work.id, work.effect);
///     Ok::<_, std::io::Error>(Command::Sent(work.id))
/// }));
///
/// mailer.call(Command::Send("hello".to_owned())).await?;
/// mailer.wait_until(|it| it.0.is_empty().then_some(())).await?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// # }).unwrap();
/// ```
#[doc(alias = "outbox")]
pub trait Effects: Service {
    /// The description of one piece of work.
    type Effect: Clone;

    /// Returns the pending work, the oldest first. The leader calls this after each batch of
    /// commands, so it should be fast.
    ///
    /// The leader looks at the first 256 effects, and at up to 16,384 while many of them fail.
    /// Later ones wait until some of these are done.
    fn pending_effects(&self) -> impl Iterator<Item = (&EffectId, &Self::Effect)>;
}

/// The id of an effect. [`Context::effect_id`](super::Context::effect_id) creates it.
///
/// No other effect has the same id: not in another group, and not after a recovery or a restore. So
/// a receiver can recognize a duplicate by it. Later ids of a group are greater. The text and the
/// encoding have 56 hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EffectId {
    pub(super) time: u64,
    pub(super) index: u64,
    pub(super) number: u32,
    pub(super) lineage: u64,
}

impl EffectId {
    /// Returns the [time](super::Context::time) of the command that has created the effect.
    #[must_use]
    pub fn time(&self) -> SystemTime {
        time_of(self.time)
    }

    /// Parses the 56 hexadecimal digits that `Display` writes.
    fn parse(text: &str) -> Option<Self> {
        if text.len() != 56 || !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return None;
        }
        let field = |range| u64::from_str_radix(&text[range], 16).ok();
        Some(Self {
            time: field(0..16)?,
            index: field(16..32)?,
            number: field(32..40)? as u32,
            lineage: field(40..56)?,
        })
    }
}

impl fmt::Display for EffectId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}{:016x}", self.time, self.index)?;
        write!(f, "{:08x}{:016x}", self.number, self.lineage)
    }
}

impl Serialize for EffectId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.to_string())
    }
}

impl<'a> Deserialize<'a> for EffectId {
    fn deserialize<D: Deserializer<'a>>(from: D) -> Result<Self, D::Error> {
        let wrong = || D::Error::invalid_value(Unexpected::Other("text"), &"56 hexadecimal digits");
        Self::parse(&String::deserialize(from)?).ok_or_else(wrong)
    }
}

/// One attempt to carry out an effect.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Work<E> {
    /// The id of the effect. It is the same in each attempt.
    pub id: EffectId,
    /// A clone of the effect in the state.
    pub effect: E,
    /// The name of the group, if it is placed.
    pub group: Option<String>,
    /// The number of this attempt, from 1 on. Each new leader begins with 1 again.
    pub attempt: u32,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_comes_back_from_its_text() {
        let id = EffectId {
            time: u64::MAX,
            index: 2,
            number: u32::MAX,
            lineage: 0xabc,
        };
        assert_eq!(EffectId::parse(&id.to_string()), Some(id));
        assert_eq!(EffectId::parse(&id.to_string().to_uppercase()), Some(id));
        for wrong in ["", &"+".repeat(56), &"ä".repeat(28), &"0".repeat(57)] {
            assert_eq!(EffectId::parse(wrong), None);
        }
    }
}

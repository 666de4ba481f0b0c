//! The state machine of the [mixes](crate::service::mixes). Its commands and queries say how long
//! they take, and how large they are.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Cursor, Read};
use std::sync::Arc;

use almadia_host::host_engine::{EffectHandler, Kinds};
use almadia_host::{
    Command, DiskStateMachine, EffectId, GroupInfo, Host, Keys, Machine, OnDisk, Placeable,
    StateMachine, Transactional, Work,
};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{FaultInjector, Sort, Subject};
use crate::service::units::{FIRST, Time};

/// The fixed time of a batch of commands, by the name of the group. The first group has the empty
/// name.
pub(crate) type CommitTimes = BTreeMap<String, Time>;

#[derive(Serialize, Deserialize)]
pub(crate) enum CostlyCommand {
    Write {
        duration: Time,
        /// The second in which the call has begun. Answers contain the highest one.
        second: u64,
        has_effect: bool,
        result_bytes: u64,
    },
    Complete(EffectId),
}

impl CostlyCommand {
    /// Pads the command to at least this size.
    pub(crate) fn encode(&self, size: u64) -> Bytes {
        let mut bytes = serde_json::to_vec(self).expect("it has no map");
        bytes.resize(bytes.len().max(size as usize), 0);
        bytes.into()
    }

    fn decode(bytes: &[u8]) -> Self {
        let mut decoder = serde_json::Deserializer::from_slice(bytes);
        Self::deserialize(&mut decoder).expect("only the mixes write commands")
    }
}

#[derive(Default, Serialize, Deserialize)]
struct State {
    second: u64,
    effects: BTreeSet<EffectId>,
}

pub(crate) struct Costly {
    state: State,
    position: Option<Bytes>,
    group: u64,
    commit_time: Time,
    injector: Arc<FaultInjector>,
}

impl Costly {
    fn new(group: u64, commit_time: Time, injector: &Arc<FaultInjector>) -> Self {
        Self {
            state: State::default(),
            position: None,
            group,
            commit_time,
            injector: Arc::clone(injector),
        }
    }

    /// Only a state machine on a disk applies its commands in batches.
    pub(crate) const fn sort(commit_time: Time) -> Sort {
        if commit_time > 0 {
            Sort::Disk
        } else {
            Sort::Memory
        }
    }

    pub(crate) fn first(times: &CommitTimes, injector: &Arc<FaultInjector>) -> Box<dyn Subject> {
        match times.get("").copied().unwrap_or(0) {
            0 => Box::new(Self::new(FIRST, 0, injector)),
            time => Box::new(OnDisk(Self::new(FIRST, time, injector))),
        }
    }

    pub(crate) fn kinds(times: &CommitTimes, injector: &Arc<FaultInjector>) -> Kinds {
        let (times, injector) = (times.clone(), Arc::clone(injector));
        let open = move |it: &GroupInfo| Ok(Self::new(it.id, times[&it.name], &injector));
        let builder =
            Host::builder("").transactional_kind(Sort::Memory.kind(), open.clone(), |_| Ok(()));
        let open_on_disk = move |it: &GroupInfo| open(it).map(OnDisk);
        builder
            .transactional_kind(Sort::Disk.kind(), open_on_disk, |_| Ok(()))
            .kinds()
    }
}

impl StateMachine for Costly {
    type Output = Bytes;

    fn apply(&mut self, command: &Command<'_>) -> Bytes {
        let mut result = Vec::new();
        match CostlyCommand::decode(command.data) {
            CostlyCommand::Write {
                duration,
                second,
                has_effect,
                result_bytes,
            } => {
                result.resize(result_bytes as usize, 0);
                self.injector.speed.spend(duration);
                self.state.second = self.state.second.max(second);
                self.state.effects.extend(has_effect.then(|| {
                    let text = format!("{:032x}{:024x}", command.index.0, 0);
                    serde_json::from_value::<EffectId>(text.into()).expect("it has 56 digits")
                }));
            }
            CostlyCommand::Complete(effect) => _ = self.state.effects.remove(&effect),
        }
        let pending = self.state.effects.len();
        self.injector.effects().insert(self.group, pending);
        result.into()
    }

    fn snapshot(&self) -> io::Result<Box<dyn Read + Send>> {
        Ok(Box::new(Cursor::new(serde_json::to_vec(&self.state)?)))
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        self.state = serde_json::from_reader(from)?;
        Ok(())
    }
}

impl DiskStateMachine for Costly {
    type Output = Bytes;

    fn apply(
        &mut self,
        commands: &[Command<'_>],
        finish: impl FnOnce(Vec<Bytes>) -> Bytes,
    ) -> io::Result<()> {
        let results = Vec::from_iter(commands.iter().map(|it| StateMachine::apply(self, it)));
        self.injector.speed.spend(self.commit_time);
        self.position = Some(finish(results));
        Ok(())
    }

    fn position(&self) -> io::Result<Option<Bytes>> {
        Ok(self.position.clone())
    }

    fn flush(&self) -> io::Result<()> {
        Ok(())
    }

    fn snapshot(&self) -> io::Result<Box<dyn Read + Send>> {
        StateMachine::snapshot(self)
    }

    fn restore(&mut self, from: &mut dyn Read, position: &[u8]) -> io::Result<()> {
        StateMachine::restore(self, from)?;
        self.position = Some(Bytes::copy_from_slice(position));
        Ok(())
    }
}

impl Placeable for Costly {
    /// The duration and the size of the answer.
    type Question = (Time, u64);
    type Answer = (u64, Bytes);

    fn answer(&self, (duration, size): Self::Question) -> Self::Answer {
        self.injector.speed.spend(duration);
        (self.state.second, vec![0; size as usize].into())
    }
}

impl Transactional for Costly {
    /// The key and the command.
    type Request = (u64, Bytes);
    type Response = ();

    fn keys((key, _): &Self::Request) -> Keys {
        Keys::of([key.to_le_bytes()])
    }

    fn evaluate(&self, (_, command): Self::Request) -> io::Result<(Option<Bytes>, ())> {
        Ok((Some(command), ()))
    }
}

/// A [`Costly`] in memory or on a disk.
pub(crate) trait AnyCostly:
    Machine<Output = Bytes>
    + Transactional<Question = (Time, u64), Request = (u64, Bytes), Response = ()>
{
    fn effects(&self) -> &BTreeSet<EffectId>;
}

impl AnyCostly for Costly {
    fn effects(&self) -> &BTreeSet<EffectId> {
        &self.state.effects
    }
}

impl AnyCostly for OnDisk<Costly> {
    fn effects(&self) -> &BTreeSet<EffectId> {
        self.0.effects()
    }
}

/// Completes each effect at once, with a command that takes no time.
pub(crate) struct InstantHandler;

impl<M: AnyCostly> EffectHandler<M> for InstantHandler {
    type Effect = ();

    fn list(&self, machine: &M, count: usize) -> BTreeSet<EffectId> {
        machine.effects().iter().take(count).copied().collect()
    }

    fn find(&self, machine: &M, _: usize, id: EffectId) -> Option<()> {
        machine.effects().contains(&id).then_some(())
    }

    async fn handle(&self, work: Work<()>) -> Result<Bytes, String> {
        Ok(CostlyCommand::Complete(work.id).encode(0))
    }

    fn refusal(&self, _: &Bytes) -> Option<String> {
        None
    }
}

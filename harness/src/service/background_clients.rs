//! The clients that run beside a host for as long as it does: watchers, subscribers, and runners of
//! effects.
//! Like the other clients, they have only a [`Console`].

use std::collections::BTreeSet;
use std::future::pending;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::panic::resume_unwind;
use std::rc::Rc;
use std::time::Duration;

use almadia_host::host_engine::EffectHandler;
use almadia_host::{EffectId, EffectRunner, Machine, Placeable, Watch, Work};
use bytes::Bytes;

use super::client_memory::BackgroundClients;
use super::cluster::{Console, Either, Handle, Signal, either};
use super::code::{PANIC, Sort, Wrapped, confirmation, encode, outbox_of};
use super::history::{History, Point};
use super::operator::{Operator, find_placed};
use super::units::{BACKGROUND_CALL, name};

/// A handler that often fails, and sometimes hangs or panics. The effect is the id of its command,
/// and the command that removes it.
struct FlakyHandler(History);

impl EffectHandler<Wrapped<false>> for FlakyHandler {
    type Effect = (u64, Bytes);

    fn list(&self, machine: &Wrapped<false>, count: usize) -> BTreeSet<EffectId> {
        let outbox = outbox_of(machine.0.state()).into_iter().flatten();
        outbox.take(count).map(|it| *it.0).collect()
    }

    fn find(&self, machine: &Wrapped<false>, _: usize, id: EffectId) -> Option<Self::Effect> {
        let state = machine.0.state();
        Some((*outbox_of(state)?.get(&id)?, confirmation(state, id)?))
    }

    async fn handle(&self, work: Work<Self::Effect>) -> Result<Bytes, String> {
        let (id, (cause, command)) = (work.id, work.effect);
        let earlier = self.0.lock().effects.insert(id, cause);
        if earlier.is_some_and(|it| it != cause) {
            self.0
                .lock()
                .violate(format!("two effects have the id {id}"));
        }
        match BuildHasherDefault::<DefaultHasher>::default().hash_one((id, work.attempt)) % 32 {
            0 => pending().await,
            1 => resume_unwind(Box::new(PANIC)),
            2..8 => Err("the simulated receiver is out of order".to_owned()),
            _ => Ok(encode(0, &command, 0).into()),
        }
    }

    fn refusal(&self, _: &Bytes) -> Option<String> {
        None
    }
}

impl BackgroundClients {
    fn run_effects(
        &self,
        console: &mut Console<'_, '_>,
        (at, group): (usize, u64),
        runner: EffectRunner<Wrapped<false>>,
    ) {
        if self.runners.borrow_mut().insert(group) {
            let (runners, handler) = (Rc::clone(&self.runners), FlakyHandler(console.history()));
            let limit = Duration::from_secs(2);
            let runner = runner.concurrency(3, 2).max_pause(limit).time_limit(limit);
            console.call(at, (BACKGROUND_CALL, group), async move {
                // A host without the kind has no such groups.
                if runner.run_errands(handler).await.is_ok() {
                    runners.borrow_mut().remove(&group);
                }
                Signal::Nothing
            });
        }
    }

    /// Follows a group until the first error.
    async fn follow<M>(&self, (at, group): (usize, u64), mut watch: Watch<M>, history: History)
    where
        M: Machine + Placeable<Answer = Point>,
    {
        let mut before = history.lock().group(group).settled_recoveries();
        while let Ok(point) = watch.next().await {
            let last = self.watches.borrow_mut().insert(group, Some(point));
            let mut facts = history.lock();
            let is_old = last.flatten().is_some_and(|it| it.count >= point.count);
            if is_old && !facts.group(group).is_recovered_since(before) {
                facts.violate(format!("a watch of group {group} on {} has gone back in time: {point:?} follows {last:?}", name(at)));
            }
            before = facts.group(group).settled_recoveries();
            facts.answers += 1;
        }
    }

    fn watch(&self, operator: &Operator, console: &mut Console<'_, '_>, at: usize, group: u64) {
        let placed = find_placed(operator, console, at, group);
        let local = console.handle(at, group).cloned();
        if self.watches.borrow().contains_key(&group) || placed.is_none() && local.is_none() {
            return;
        }
        self.watches.borrow_mut().insert(group, None);
        let (background_clients, history) = (self.clone(), console.history());
        console.call(at, (BACKGROUND_CALL, group), async move {
            let watch = match (placed, local) {
                (Some(found), _) => found.await.ok().map(|it| it.watch()),
                (None, local) => local.as_ref().map(Handle::watch),
            };
            if let Some(watch) = watch {
                either!(watch, it => background_clients.follow((at, group), it, history).await);
            }
            background_clients.watches.borrow_mut().remove(&group);
            Signal::Nothing
        });
    }
}

/// Starts the background clients that do not run. Each member watches half of the groups, and
/// subscribes to the others.
pub(crate) fn start(operator: &Operator, console: &mut Console<'_, '_>) {
    for &at in &operator.members {
        let Some(application) = console.application(at).filter(|it| !it.is_leaving) else {
            continue;
        };
        let (background_clients, placement) = (
            application.background_clients.clone(),
            application.first.placement(),
        );
        background_clients.run_effects(console, (at, 0), placement.effects(Sort::Service.kind()));
        for group in operator.group_ids() {
            let is_service = operator.sort_of(group) == Some(Sort::Service);
            if let Some(Either::Memory(it)) = console.handle(at, group).filter(|_| is_service) {
                background_clients.run_effects(console, (at, group), it.effects());
            }
        }
        let all = operator
            .placed
            .known
            .keys()
            .copied()
            .chain(operator.group_ids());
        for group in all {
            if (group ^ at as u64) % 2 == 0 {
                background_clients.watch(operator, console, at, group);
            } else {
                (background_clients.subscribers).start(operator, console, (at, group));
            }
        }
    }
}

//! The runner of effects. It lists the pending effects of each group whose state has changed, and
//! calls the handler when the `EffectSchedule` allows it. It then writes the command that the
//! handler returns, which removes the effect.
//!
//! One list reads only a window of the pending effects. The window grows with the retried effects,
//! and with those whose commands are being written, so that they block no later ones.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Display};
use std::future::pending;
use std::marker::PhantomData;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use metrics::counter;

use super::client::Client;
use super::placement::Placement;
use super::replicated::Replicated;
use super::timeout::race;
use super::writing::{GuardedCommand, OnOverload, WritePath};
use crate::error::CallError;
use crate::escape::Escaped;
use crate::event_log::LogLine;
use crate::host_engine::event::CallerRequest;
use crate::log::GroupId;
use crate::machine::{Machine, SharedReplica, guarded};
use crate::placement::{EffectSource, Inbox, PlacementError, PlacementRequest};
use crate::service::effects::schedule::{EffectLimits, EffectSchedule, MAX_WINDOW};
use crate::service::{EffectId, Effects, Served, Work, decode_reply, encode_completion};

/// The length to which a log message truncates the error of a handler.
const MAX_LOGGED_CHARS: usize = 500;

/// Carries out the [effects](Effects) of the groups that this host leads. Run one on each host that
/// can have a replica.
///
/// [`Placement::effects`] and [`Replicated::effects`] return it.
#[must_use = "nothing happens before `run` is awaited or spawned"]
#[doc(alias = "outbox")]
pub struct EffectRunner<M> {
    client: Client,
    groups: EffectSources,
    limits: EffectLimits,
    time_limit: Duration,
    machine: PhantomData<fn() -> M>,
}

enum EffectSources {
    OfKind(String),
    One(EffectSource, WritePath),
}

/// How a runner sees its state machines. This is not part of the API.
pub trait EffectHandler<M: Machine> {
    /// The description of one effect.
    type Effect;

    /// Returns the ids of the first `count` pending effects.
    fn list(&self, machine: &M, count: usize) -> BTreeSet<EffectId>;
    /// Returns the effect `id`, if it is among the first `count` pending effects.
    fn find(&self, machine: &M, count: usize, id: EffectId) -> Option<Self::Effect>;
    /// Carries out an effect, and returns the encoded command that the runner then writes to the
    /// group.
    fn handle(&self, work: Work<Self::Effect>) -> impl Future<Output = Result<Bytes, String>>;
    /// Returns why the command with this result was not applied, or `None` if it may have been
    /// applied.
    fn refusal(&self, result: &M::Output) -> Option<String>;
}

struct ServiceHandler<H>(H);

impl<S, H, F, E> EffectHandler<Served<S>> for ServiceHandler<H>
where
    S: Effects,
    H: Fn(Work<S::Effect>) -> F,
    F: Future<Output = Result<S::Command, E>>,
    E: Display,
{
    type Effect = S::Effect;

    fn list(&self, machine: &Served<S>, count: usize) -> BTreeSet<EffectId> {
        let first = machine.pending_effects().take(count);
        first.map(|(id, _)| *id).collect()
    }

    fn find(&self, machine: &Served<S>, count: usize, id: EffectId) -> Option<S::Effect> {
        let mut first = machine.pending_effects().take(count);
        let (_, effect) = first.find(|(pending, _)| **pending == id)?;
        Some(effect.clone())
    }

    /// Calls the user's handler, and encodes its command as a call without an idempotency key.
    fn handle(&self, work: Work<S::Effect>) -> impl Future<Output = Result<Bytes, String>> {
        self.0(work).map(|command| {
            let command = command.map_err(|it| it.to_string())?;
            encode_completion::<S>(&command).map_err(|it| it.to_string())
        })
    }

    /// Returns the error in the reply only if the command was certainly not applied.
    fn refusal(&self, result: &Bytes) -> Option<String> {
        let error = decode_reply::<S>(result).err();
        let refusal = error.filter(|it: &CallError| !it.may_be_applied());
        refusal.map(|it| it.to_string())
    }
}

impl Placement {
    /// Returns a runner for the effects of all groups of a kind.
    pub fn effects<M: Machine>(&self, kind: impl Into<String>) -> EffectRunner<M> {
        EffectRunner::new(&self.client, EffectSources::OfKind(kind.into()))
    }
}

impl<M: Machine> Replicated<M> {
    /// Returns a runner for the effects of this group.
    pub fn effects(&self) -> EffectRunner<M> {
        let source = EffectSource {
            id: self.group_id(),
            name: None,
            replica: Arc::clone(&self.replica) as _,
            status: Arc::clone(&self.status),
        };
        EffectRunner::new(
            &self.client(),
            EffectSources::One(source, self.writes.clone()),
        )
    }
}

impl<M> fmt::Debug for EffectRunner<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EffectRunner")
            .field("limits", &self.limits)
            .finish_non_exhaustive()
    }
}

impl<S: Effects> EffectRunner<Served<S>> {
    /// Passes each pending effect to `handler`, and applies the command that it returns. That
    /// command has to remove the effect from the state.
    ///
    /// After an error, a panic or the [timeout](Self::time_limit), the effect gets another attempt.
    /// The pause before it begins at 100 ms, and doubles. To give up, return a command.
    ///
    /// **An effect can be carried out several times**, even at once on two hosts, and its command
    /// can be applied several times. So pass [`Work::id`] to the receiver. Effects can also end in
    /// any order.
    ///
    /// The future needs no particular runtime, and runs all attempts in one task. It keeps the host
    /// running like a handle, and ends when the host or the group stops.
    ///
    /// # Errors
    ///
    /// If this host has not registered the kind with this type.
    pub async fn run<H, F, E>(self, handler: H) -> Result<(), PlacementError>
    where
        H: Fn(Work<S::Effect>) -> F,
        F: Future<Output = Result<S::Command, E>>,
        E: Display,
    {
        self.run_errands(ServiceHandler(handler)).await
    }
}

/// One attempt at an effect: a call of the handler, and then the write of its command.
struct EffectAttempt {
    source: EffectSource,
    id: EffectId,
    number: u32,
    start: Instant,
}

enum RunnerEvent {
    Changed(BTreeMap<GroupId, EffectSource>),
    Listed {
        source: EffectSource,
        pending: BTreeSet<EffectId>,
        window: usize,
    },
    /// The handler has returned this command.
    Handled(EffectAttempt, Bytes),
    Ended {
        group: GroupId,
        id: EffectId,
        /// The group, if its last list is outdated: the attempt has not found its effect, or this
        /// host no longer leads.
        outdated: Option<EffectSource>,
    },
    Ticked,
}

/// Returns the result of the next future that ends. Waits forever if there is none.
async fn next_of<F: Future>(all: &mut FuturesUnordered<F>) -> F::Output {
    match all.next().await {
        Some(result) => result,
        None => pending().await,
    }
}

/// Calls `read` with the state of a group. Returns `None` if this host does not lead it, if the
/// state is unreadable, or if `read` panics.
async fn read_if_leading<M: Machine, R>(
    source: &EffectSource,
    read: impl FnOnce(&M) -> R,
) -> Option<R> {
    let replica = Arc::clone(&source.replica).into_any();
    let replica = replica.downcast::<SharedReplica<M>>().ok()?;
    if !source.status.lock().is_leader {
        return None;
    }
    let result = replica.read_async(|it| guarded(|| Ok(read(it)))).await?;
    let group = source.id;
    result
        .inspect_err(
            |error| tracing::error!(group = group.0, error = %Escaped(&error), "the effects cannot be listed"),
        )
        .ok()
}

impl<M: Machine> EffectRunner<M> {
    /// Creates a runner with the default limits. It drops the timeout of the handle, because
    /// `time_limit` limits each attempt.
    fn new(client: &Client, groups: EffectSources) -> Self {
        Self {
            client: Client {
                host: Arc::clone(&client.host),
                timeout: None,
            },
            groups,
            limits: EffectLimits {
                total: 256,
                per_group: 16,
                max_completing: MAX_WINDOW / 2,
                max_pause: Duration::from_secs(60),
            },
            time_limit: Duration::from_secs(60),
            machine: PhantomData,
        }
    }

    /// Limits the number of attempts that run at the same time, in all groups together and in each
    /// one. An attempt includes the write of its command. Minimum: 1.
    ///
    /// By default, 256 and 16 handlers run at the same time, and the commands of a few seconds can
    /// wait in addition. So the effects keep up with their causes under overload, but a change of
    /// the leader repeats more of them.
    pub fn concurrency(mut self, total: usize, per_group: usize) -> Self {
        self.limits.total = total.max(1);
        self.limits.per_group = per_group.max(1);
        self.limits.max_completing = 0;
        self
    }

    /// Limits the pause between two attempts for an effect. Default: 1 minute. Minimum: 1 ms.
    #[doc(alias = "max_backoff")]
    pub fn max_pause(mut self, pause: Duration) -> Self {
        self.limits.max_pause = pause.max(Duration::from_millis(1));
        self
    }

    /// Sets the time after which the runner drops an attempt. Default: 1 minute.
    #[doc(alias = "timeout")]
    pub const fn time_limit(mut self, limit: Duration) -> Self {
        self.time_limit = limit;
        self
    }

    /// Returns the time of the last tick. In the simulator, this is not the time of the system.
    fn now(&self) -> Instant {
        self.client.host.published.hosts.lock().updated
    }

    /// Like [`run`](Self::run), for the simulator. This is not part of the API.
    ///
    /// # Errors
    ///
    /// The same errors as [`run`](Self::run).
    #[doc(hidden)]
    pub async fn run_errands(self, handler: impl EffectHandler<M>) -> Result<(), PlacementError> {
        let host = &self.client.host;
        let inbox = Arc::<Inbox>::default();
        if let EffectSources::OfKind(kind) = &self.groups {
            host.kinds.check::<M>(kind)?;
            // From now on, the engine puts the changed groups of this kind into the inbox.
            let request = PlacementRequest::Announce((kind.clone(), Arc::downgrade(&inbox)));
            host.send(CallerRequest::Place(Box::new(request)));
        }
        let work = race(self.follow(&inbox), self.work(&inbox, &handler));
        race(host.engine.ended(), work).await;
        Ok(())
    }

    /// Puts a group on all hosts into the inbox after each change of its state, until the group
    /// ends. For placed groups, the engine fills the inbox, and this never returns.
    async fn follow(&self, inbox: &Inbox) {
        let EffectSources::One(source, _) = &self.groups else {
            return pending().await;
        };
        loop {
            let changed = source.replica.changes().notified();
            if source.status.lock().state.has_ended() {
                return;
            }
            inbox.add(source.clone());
            changed.await;
        }
    }

    /// Runs the main loop: lists the pending effects of each changed group, and starts the attempts
    /// that the schedule allows. Never returns.
    async fn work(&self, inbox: &Inbox, handler: &impl EffectHandler<M>) {
        let mut lists = FuturesUnordered::new();
        let mut attempts = FuturesUnordered::new();
        let mut completions = FuturesUnordered::new();
        let mut schedule = EffectSchedule::<EffectSource>::new(self.limits);
        // The groups whose effects are being listed. Those with a source have changed again
        // meanwhile.
        let mut listing = BTreeMap::<GroupId, Option<EffectSource>>::new();
        loop {
            let ticked = self.client.host.published.ticked.notified();
            let now = self.now();
            while let Some((source, id, number)) = schedule.begin(now) {
                let attempt = EffectAttempt {
                    source: source.clone(),
                    id,
                    number,
                    start: now,
                };
                attempts.push(self.handle(attempt, handler));
            }
            // A tick matters only while an effect waits for the end of its backoff.
            let has_backoffs = schedule.has_backoffs();
            let ticked = async {
                if has_backoffs {
                    ticked.map(|()| RunnerEvent::Ticked).await
                } else {
                    pending().await
                }
            };
            let ended = race(next_of(&mut completions), next_of(&mut attempts));
            let ended = race(ended, next_of(&mut lists));
            let mut changed = Vec::new();
            match race(ended, race(inbox.take().map(RunnerEvent::Changed), ticked)).await {
                RunnerEvent::Changed(sources) => changed.extend(sources.into_values()),
                RunnerEvent::Listed {
                    source,
                    pending,
                    window,
                } => {
                    // A group that has changed during its list needs another one.
                    changed.extend(listing.remove(&source.id).flatten());
                    schedule.found(source.id, source, &pending, window);
                }
                RunnerEvent::Handled(attempt, command) => {
                    let group = attempt.source.id;
                    schedule.complete(group, attempt.id, self.now());
                    completions.push(self.complete(attempt, command, handler));
                    let longer = schedule.source_to_list_again(group).cloned();
                    changed.extend(longer.filter(|it| !listing.contains_key(&it.id)));
                }
                RunnerEvent::Ended {
                    group,
                    id,
                    outdated,
                } => {
                    // The effect gets a backoff, and stays until a list lacks it. The group is also
                    // listed again if its last list was full and its window has grown since.
                    schedule.end(group, id, self.now());
                    let outdated =
                        outdated.or_else(|| schedule.source_to_list_again(group).cloned());
                    changed.extend(outdated.filter(|it| !listing.contains_key(&it.id)));
                }
                RunnerEvent::Ticked => {}
            }
            for source in changed {
                match listing.get_mut(&source.id) {
                    Some(later) => *later = Some(source),
                    None => {
                        listing.insert(source.id, None);
                        lists.push(Self::list(schedule.window(source.id), source, handler));
                    }
                }
            }
        }
    }

    /// Reads the ids of the first `window` pending effects of a group. The list is empty if this
    /// host does not lead the group.
    async fn list(
        window: usize,
        source: EffectSource,
        handler: &impl EffectHandler<M>,
    ) -> RunnerEvent {
        let pending = read_if_leading(&source, |it| handler.list(it, window)).await;
        RunnerEvent::Listed {
            source,
            pending: pending.unwrap_or_default(),
            window,
        }
    }

    /// Runs a step of an attempt within its time limit. A panic counts as a failure.
    async fn limit<T>(
        &self,
        attempt: &EffectAttempt,
        step: impl Future<Output = Result<T, String>>,
    ) -> Result<T, String> {
        let late = async {
            while self.now() - attempt.start < self.time_limit {
                self.client.host.published.ticked.notified().await;
            }
            Err("the time limit has passed".to_owned())
        };
        let panicked = |_| Err("the handler has panicked".to_owned());
        let step = AssertUnwindSafe(step).catch_unwind();
        race(step.map(|it| it.unwrap_or_else(panicked)), late).await
    }

    /// Runs the handler for one effect, unless the effect is no longer pending, or this host no
    /// longer leads.
    async fn handle(&self, attempt: EffectAttempt, handler: &impl EffectHandler<M>) -> RunnerEvent {
        let EffectAttempt { source, id, .. } = &attempt;
        let handled = async {
            let found = read_if_leading(source, |it| handler.find(it, MAX_WINDOW, *id)).await;
            let Some(effect) = found.flatten() else {
                return Ok(None);
            };
            let work = Work {
                id: *id,
                effect,
                group: source.name.as_deref().map(str::to_owned),
                attempt: attempt.number,
            };
            handler.handle(work).await.map(Some)
        };
        match self.limit(&attempt, handled).await {
            Ok(Some(command)) => RunnerEvent::Handled(attempt, command),
            Ok(None) => RunnerEvent::Ended {
                group: source.id,
                id: *id,
                outdated: Some(attempt.source),
            },
            Err(error) => self.end(&attempt, Err(error)),
        }
    }

    /// Writes the command that the handler has returned. It goes before the writes of callers,
    /// which would otherwise cause effects faster than they end.
    async fn complete(
        &self,
        attempt: EffectAttempt,
        command: Bytes,
        handler: &impl EffectHandler<M>,
    ) -> RunnerEvent {
        let writes = match &self.groups {
            EffectSources::OfKind(_) => &WritePath::placed(attempt.source.id),
            EffectSources::One(_, writes) => writes,
        };
        let applied = async {
            let command = GuardedCommand::plain(command);
            let host = &self.client.host;
            let result = writes.write(host, None, command, OnOverload::GoFirst, |_| ());
            let result = result.await.map_err(|it| it.to_string())?;
            handler.refusal(&result).map_or(Ok(()), Err)
        };
        let outcome = self.limit(&attempt, applied).await;
        self.end(&attempt, outcome)
    }

    /// Records the outcome of an attempt. Logs only the failures of the attempts 1, 2, 4, 8 and so
    /// on.
    fn end(&self, attempt: &EffectAttempt, outcome: Result<(), String>) -> RunnerEvent {
        let &EffectAttempt {
            ref source,
            id,
            number: attempt,
            ..
        } = attempt;
        let group = source.id;
        match outcome {
            Ok(()) => counter!("almadia_effects", "outcome" => "ok").increment(1),
            Err(error) => {
                counter!("almadia_effects", "outcome" => "failed").increment(1);
                // The error can quote a command, so a caller could fill the log of the program.
                let error = String::from_iter(error.chars().take(MAX_LOGGED_CHARS));
                let name = source.name.as_deref();
                let event_log = &self.client.host.published.event_log;
                if attempt.is_power_of_two()
                    && event_log.admits(LogLine::warn("further effects have failed"))
                {
                    tracing::warn!(group = group.0, name, %id, attempt, error, "an effect has failed, and will be tried again");
                }
            }
        }
        RunnerEvent::Ended {
            group,
            id,
            outdated: None,
        }
    }
}

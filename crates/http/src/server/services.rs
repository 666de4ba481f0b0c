//! The groups that callers can reach, without their types.

use std::any::Any;
use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use almadia_host::{
    Placeable, Placed, Placement, PlacementError, Policy, Served, Service, ServiceHandle,
    Verification, Watch,
};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{self};
use futures_util::{FutureExt, StreamExt};
use parking_lot::RwLock;

use super::events::{Messages, Pending, write_data};
use super::failure::no_group;
use super::feeds::{FindFeed, GroupFeed};
use super::format::{Encoded, Format};
use super::gate::Gate;
use super::turns::Turns;
use crate::error::{Error, ErrorKind};

/// The number of handles of placed groups that a server keeps. Finding a handle asks the catalog.
const MAX_KEPT: usize = 200_000;

const NO_FEED: &str = "this group has no feed. Its program must call `Api::feed`";

/// The idempotency key of a call.
pub(super) struct Key {
    pub(super) name: Bytes,
    /// In a retry, the time of the first attempt.
    pub(super) first: Option<Instant>,
    pub(super) arrival: Instant,
    /// Earlier keys that the client will not use again, separated by spaces. `Some` also means that
    /// it may release this one.
    pub(super) released: Option<String>,
}

/// Says which commands callers may send. `None` if the program has not chosen them.
type Filter<S> = Option<fn(&<S as Service>::Command) -> bool>;

pub(super) trait Group: Send + Sync {
    fn has_filter(&self) -> bool;
    /// Returns the reply, and the host of the leader if it is known. The caller gives up at the
    /// deadline.
    fn call<'a>(
        &'a self,
        command: &'a Encoded,
        key: Option<&'a Key>,
        deadline: Instant,
    ) -> Pending<'a, (Vec<u8>, Option<u64>)>;
    fn query<'a>(&'a self, question: &'a Encoded) -> Pending<'a, Vec<u8>>;
    fn watch<'a>(&'a self, question: &'a Encoded, gate: &'a Arc<Gate>) -> Pending<'a, Messages>;
    fn handle(&self) -> &dyn Any;
    fn turns(&self) -> &Turns;
    fn verify(&self) -> Pending<'_, Verification>;
}

struct Exposed<H, S: Service> {
    handle: H,
    is_public: Filter<S>,
    turns: Turns,
}

impl<H, S: Service> Exposed<H, S> {
    fn new(handle: H, is_public: Filter<S>) -> Arc<Self> {
        let turns = Turns::new();
        Arc::new(Self {
            handle,
            is_public,
            turns,
        })
    }
}

fn answers<S>(watch: Watch<Served<S>>, format: Format, gate: Arc<Gate>) -> Messages
where
    S: Service + Placeable<Answer: Send>,
{
    let next = |mut watch: Watch<_>| async { Some((watch.next().await, watch)) };
    let message = move |answer: Result<S::Answer, PlacementError>| {
        let mut text = Vec::new();
        write_data(format, format.encode(&answer?)?, &mut text);
        gate.memory.for_result(text)
    };
    stream::unfold(watch, next).map(message).boxed()
}

/// Both handles have methods with these names.
macro_rules! group {
    ($handle:ty, $last_leader:expr) => {
        impl<S> Group for Exposed<$handle, S>
        where
            S: Service + Placeable<Question: Send, Answer: Send>,
        {
            fn has_filter(&self) -> bool {
                self.is_public.is_some()
            }

            fn call<'a>(
                &'a self,
                encoded: &'a Encoded,
                key: Option<&'a Key>,
                deadline: Instant,
            ) -> Pending<'a, (Vec<u8>, Option<u64>)> {
                Box::pin(async move {
                    let (command, _memory) = encoded.decode().await?;
                    let handle = self
                        .handle
                        .with_load_shedding(deadline.saturating_duration_since(Instant::now()));
                    if self.is_public.is_some_and(|it| !it(&command)) {
                        return Err(Error::new(
                            ErrorKind::Forbidden,
                            "callers may not send this command",
                        ));
                    }
                    let reply = match key {
                        Some(Key {
                            name,
                            first: Some(first),
                            ..
                        }) => handle.call_again(name, command, *first).await,
                        Some(Key {
                            name,
                            released: Some(released),
                            arrival,
                            ..
                        }) => {
                            let released = released.split_whitespace().filter(|&it| it != "-");
                            let released = Vec::from_iter(released);
                            handle
                                .call_releasable(name, command, *arrival, &released)
                                .await
                        }
                        Some(Key { name, .. }) => handle.call_once(name, command).await,
                        None => handle.call(command).await,
                    };
                    encoded
                        .format
                        .encode(&reply?)
                        .map(|it| (it, $last_leader(&handle)))
                        .map_err(|it| it.maybe_applied(true))
                })
            }

            fn query<'a>(&'a self, question: &'a Encoded) -> Pending<'a, Vec<u8>> {
                Box::pin(async {
                    let (decoded, _memory) = question.decode().await?;
                    question
                        .format
                        .encode_equal(&self.handle.query(decoded).await?)
                })
            }

            fn watch<'a>(
                &'a self,
                question: &'a Encoded,
                gate: &'a Arc<Gate>,
            ) -> Pending<'a, Messages> {
                Box::pin(async {
                    let watch = self.handle.watch(question.decode().await?.0);
                    Ok(answers(watch, question.format, Arc::clone(gate)))
                })
            }

            fn handle(&self) -> &dyn Any {
                &self.handle
            }

            fn turns(&self) -> &Turns {
                &self.turns
            }

            fn verify(&self) -> Pending<'_, Verification> {
                Box::pin(async { Ok(self.handle.verify().await?) })
            }
        }
    };
}

group!(Placed<Served<S>>, Placed::last_leader);
group!(ServiceHandle<S>, |_| None);

/// What a kind does with a name.
enum Task {
    Find,
    Create(Policy),
    Restore(Policy, PathBuf),
}

type Found = Result<Arc<dyn Group>, PlacementError>;
type Kind = Arc<dyn Fn(Task, String) -> BoxFuture<'static, Found> + Send + Sync>;

pub(super) struct Services {
    placement: Placement,
    kinds: Vec<(String, Kind)>,
    unplaced: HashMap<String, Arc<dyn Group>>,
    kept: RwLock<HashMap<String, Arc<dyn Group>>>,
    /// The kinds of which callers can create groups.
    pub(super) creatable: Vec<(String, Policy)>,
    pub(super) feeds: Vec<FindFeed>,
}

impl Services {
    pub(super) fn new(placement: Placement) -> Self {
        Self {
            placement,
            kinds: Vec::new(),
            unplaced: HashMap::new(),
            kept: RwLock::default(),
            creatable: Vec::new(),
            feeds: Vec::new(),
        }
    }

    pub(super) fn add<S>(&mut self, name: String, handle: ServiceHandle<S>, is_public: Filter<S>)
    where
        S: Service + Placeable<Question: Send, Answer: Send>,
    {
        self.unplaced
            .insert(name, Exposed::<_, S>::new(handle, is_public));
    }

    pub(super) fn add_kind<S>(&mut self, name: String, is_public: Filter<S>)
    where
        S: Service + Placeable<Question: Send, Answer: Send>,
    {
        let own = Arc::new((self.placement.clone(), name.clone()));
        let kind = move |task, name: String| {
            let own = Arc::clone(&own);
            async move {
                let (placement, kind) = &*own;
                let handle: Placed<Served<S>> = match task {
                    Task::Find => placement.group_of_kind(kind, &name).await,
                    Task::Create(policy) => placement.create(kind, &name, policy).await,
                    Task::Restore(policy, file) => {
                        placement.restore(kind, &name, policy, file).await
                    }
                }?;
                Ok(Exposed::<_, S>::new(handle.distinguish_unsent(), is_public) as _)
            }
            .boxed()
        };
        self.kinds.retain(|it| it.0 != name);
        self.kinds.push((name, Arc::new(kind)));
    }

    /// Returns an error if the host lacks a kind, or has it with another type. A search reports
    /// this before it waits for anything.
    pub(super) fn check(&self) -> Result<(), Error> {
        self.creatable
            .iter()
            .try_for_each(|it| self.kind(&it.0).map(drop))?;
        let is_wrong = |it: &_| {
            matches!(
                it,
                PlacementError::UnknownKind(_) | PlacementError::OtherType(..)
            )
        };
        let searches = self.kinds.iter().map(|it| it.1(Task::Find, String::new()));
        let mut errors = searches.filter_map(|it| it.now_or_never()?.err());
        errors
            .find(is_wrong)
            .map_or(Ok(()), |it| Err(Error::invalid(it)))
    }

    async fn find(&self, name: &str) -> Result<Arc<dyn Group>, Error> {
        for (_, kind) in &self.kinds {
            match kind(Task::Find, name.to_owned()).await {
                Ok(group) => {
                    let mut kept = self.kept.write();
                    if kept.len() >= MAX_KEPT {
                        kept.clear();
                    }
                    kept.insert(name.to_owned(), Arc::clone(&group));
                    return Ok(group);
                }
                Err(PlacementError::NoSuchGroup(_) | PlacementError::NotEnabled) => {}
                Err(error) => return Err(Error::from(error).unapplied()),
            }
        }
        Err(no_group(name))
    }

    /// Calls `work` with a group. If a kept handle belongs to a deleted group, calls it again with
    /// the current group of this name, unless the deleted one may have applied the command.
    pub(super) async fn with_group<T, F: Future<Output = Result<T, Error>>>(
        &self,
        name: &str,
        work: impl Fn(Arc<dyn Group>) -> F,
    ) -> Result<T, Error> {
        let known = self.unplaced.get(name).cloned();
        if let Some(group) = known.or_else(|| self.kept.read().get(name).cloned()) {
            match work(group).await {
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    self.kept.write().remove(name);
                    if error.may_be_applied() {
                        let text =
                            "the group was deleted during the call, and a new one has its name";
                        let failure = self.find(name).await.err();
                        return Err(failure
                            .unwrap_or_else(|| Error::unavailable(text))
                            .maybe_applied(true));
                    }
                }
                result => return result,
            }
        }
        work(self.find(name).await?).await
    }

    pub(super) fn feed_of(&self, group: &dyn Group) -> Result<Box<dyn GroupFeed>, Error> {
        let feed = self.feeds.iter().find_map(|it| it(group.handle()));
        feed.ok_or_else(|| Error::invalid(NO_FEED))
    }

    fn kind(&self, name: &str) -> Result<&Kind, Error> {
        let found = self.kinds.iter().find(|it| it.0 == name);
        found.map(|it| &it.1).ok_or_else(|| {
            let known = Vec::from_iter(self.kinds.iter().map(|it| &it.0));
            Error::invalid(format!("the API has no kind {name:?}, but only {known:?}"))
        })
    }

    /// Creates a group, or restores it from a file. The first group enables placement.
    pub(super) async fn create(
        &self,
        (kind, name): (&str, String),
        policy: Policy,
        backup: Option<PathBuf>,
    ) -> Result<(), Error> {
        let kind = self.kind(kind)?;
        if self.unplaced.contains_key(&name) && backup.is_none() {
            return Err(Error::new(
                ErrorKind::Conflict,
                "a service has this name. Choose another one",
            ));
        }
        // The backup can be that of a group with a name that new groups cannot have.
        check_name(&name, backup.is_some())?;
        self.placement.enable().await?;
        let task = match backup {
            Some(file) => Task::Restore(policy, file),
            None => Task::Create(policy),
        };
        Ok(kind(task, name).await.map(drop)?)
    }
}

/// A proxy can decode a path, and then resolve its dots. So a call for `x/../acme` would reach
/// `acme`.
pub(super) fn check_name(name: &str, is_old: bool) -> Result<(), Error> {
    if name == "." || name == ".." {
        return Err(Error::invalid(
            "clients remove this name from a path. Choose another one",
        ));
    }
    if name.contains(|it: char| it == '/' || it == '\\' || it.is_control()) && !is_old {
        return Err(Error::invalid(
            "proxies change or refuse a name with `/`, `\\` or a control character. Choose another name",
        ));
    }
    Ok(())
}

//! The kinds of placed groups: the functions with which a host opens, asks and removes their state
//! machines.

use std::any::{Any, TypeId, type_name};
use std::sync::Arc;
use std::{fmt, io};

use almadia::LogId;
use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::transactional::Evaluate;
use super::{GroupInfo, Placeable, PlacementError, Remove};
use crate::error::MAX_WRITE_BYTES;
use crate::machine::{AnyReplica, Create, Machine, Progress, Replaced, SharedReplica, guarded};
use crate::service::{check_encoding, format, reading, sets};
use crate::small::SortedMap;

/// The first byte of the queries of a feed. MessagePack never uses it.
pub(super) const FEED: u8 = 0xc1;
const NO_FEED: &str =
    "the kind of the group has no feed. Call `HostBuilder::feed` with its type on all hosts";

/// Answers a query of a feed, without its first byte, on a state machine of a known type.
type ReadFeed = fn(&dyn Any, Progress, &[u8]) -> Result<Bytes, String>;

/// A replica without a state machine, and the work that opens one for it.
type Instance = (Arc<dyn AnyReplica>, Create);

/// Provides the snapshot of a closed replica.
type Salvage = dyn Fn(&GroupInfo, &Replaced) -> io::Result<Option<LogId>> + Send + Sync;

#[derive(Clone)]
pub(crate) struct Kind {
    /// The version of the program, or 0 unless the kind is a service.
    version: u32,
    /// The type of its state machines.
    type_id: TypeId,
    type_name: &'static str,
    pub(super) instance: Arc<dyn Fn(GroupInfo) -> Instance + Send + Sync>,
    pub(crate) remove: Arc<Remove>,
    pub(super) salvage: Arc<Salvage>,
    answer: fn(&dyn Any, &[u8]) -> Result<Bytes, String>,
    read_feed: Option<ReadFeed>,
    pub(super) evaluate: Option<Evaluate>,
    size_bytes: fn(&dyn Any) -> Option<u64>,
    key_span: fn(&dyn Any, (u64, u64)) -> Option<u64>,
}

/// The kinds that a host knows, by their names, and the types of state machines that have feeds.
#[derive(Clone, Default)]
pub struct Kinds(
    pub(crate) SortedMap<String, Arc<Kind>>,
    SortedMap<TypeId, ReadFeed>,
);

impl fmt::Debug for Kinds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.0.keys()).finish()
    }
}

/// Encodes a query.
///
/// # Errors
///
/// If it is too large, cannot be encoded, or changes in its encoding.
pub fn encode_query<M: Placeable>(question: &M::Question) -> Result<Bytes, String> {
    encode_question(&[], question)
}

/// Like [`encode_query`], for any type, and with a prefix.
pub(super) fn encode_question<Q: Serialize + DeserializeOwned + PartialEq>(
    prefix: &[u8],
    question: &Q,
) -> Result<Bytes, String> {
    let mut bytes = prefix.to_vec();
    format::encode(question, &mut bytes)?;
    let bytes = limited(bytes)?;
    check_encoding(question, &bytes[prefix.len()..])
        .map_err(|it| format!("the question changes in its encoding: {it}"))?;
    Ok(bytes)
}

fn limited(bytes: Vec<u8>) -> Result<Bytes, String> {
    match bytes.len() {
        0..=MAX_WRITE_BYTES => Ok(bytes.into()),
        size => Err(format!(
            "a question or an answer has {size} bytes, but the maximum is {MAX_WRITE_BYTES}. Ask for smaller parts"
        )),
    }
}

/// Returns the encoded answer to an encoded query.
///
/// # Errors
///
/// If the program does not know the whole query, or cannot encode the answer unchanged.
pub fn answer_of<M: Placeable>(machine: &M, query: &[u8]) -> Result<Bytes, String> {
    encode_answer(&machine.answer(reading::query(query)?))
}

/// Encodes an answer, unless it is too large or would change.
pub(crate) fn encode_answer<A: Serialize + DeserializeOwned + PartialEq>(
    answer: &A,
) -> Result<Bytes, String> {
    let bytes = limited(sets::encode_sorted(answer)?)?;
    check_encoding(answer, &bytes)
        .map_err(|it| format!("the answer changes in its encoding: {it}"))?;
    Ok(bytes)
}

/// Decodes an answer.
///
/// # Errors
///
/// If the program would lose a value that it knows.
pub fn decode_answer<M: Placeable>(answer: &[u8]) -> Result<M::Answer, String> {
    reading::reply(answer)
}

impl Kinds {
    /// Makes a kind a service with this version. The simulator needs this, because its state
    /// machines hide their types.
    pub fn set_version(&mut self, name: &str, version: u32) {
        if let Some(kind) = self.0.get_mut(name) {
            Arc::make_mut(kind).version = version;
        }
    }

    /// Returns the names and the versions of the services.
    pub(super) fn services(&self) -> impl Iterator<Item = (String, u32)> {
        let services = self.0.iter().filter(|(_, kind)| kind.version > 0);
        services.map(|(name, kind)| (name.clone(), kind.version))
    }

    /// Returns the version of the program of a kind, or 0 unless it is a service.
    pub(crate) fn version(&self, name: &str) -> u32 {
        self.0.get(name).map_or(0, |it| it.version)
    }

    /// Registers a kind, and wraps the functions of its state machine `M` so that the engine can
    /// call them without knowing the type.
    pub(crate) fn add<M: Machine + Placeable>(
        &mut self,
        name: String,
        open: impl Fn(&GroupInfo) -> io::Result<M> + Send + Sync + 'static,
        remove: Arc<Remove>,
        evaluate: Option<Evaluate>,
    ) {
        let open = Arc::new(open);
        let reopen = Arc::clone(&open);
        // This saves the state of a replica that an unsafe recovery has replaced.
        let salvage = move |group: &GroupInfo, replica: &Replaced| {
            if !M::HAS_DISK {
                return replica.stored_snapshot();
            }
            // A state machine that fails to open can still have its data, so the error must not
            // look like damage.
            guarded(|| replica.write_snapshot(reopen(group).map_err(io::Error::other)?))
        };
        let instance = move |group: GroupInfo| -> Instance {
            let replica = Arc::new(SharedReplica::<M>::empty());
            let open = Arc::clone(&open);
            let empty = Arc::clone(&replica);
            let create = move || guarded(|| open(&group)).map(|it| empty.fill(it));
            (replica, Box::new(create))
        };
        let kind = Kind {
            type_id: TypeId::of::<M>(),
            type_name: type_name::<M>(),
            version: M::SERVICE_VERSION,
            instance: Arc::new(instance),
            salvage: Arc::new(salvage),
            remove: Arc::new(move |group| guarded(|| remove(group))),
            answer: |machine, query| {
                answer_of::<M>(
                    machine.downcast_ref().expect("the kind has opened it"),
                    query,
                )
            },
            read_feed: self.1.get(&TypeId::of::<M>()).copied(),
            evaluate,
            size_bytes: |machine| machine.downcast_ref::<M>()?.size_bytes(),
            key_span: |machine, limits| Some(machine.downcast_ref::<M>()?.key_span(limits)),
        };
        self.0.insert(name, Arc::new(kind));
    }

    /// Gives a feed to all earlier and later kinds with state machines of the type `M`.
    pub(crate) fn add_feed<M: Machine>(&mut self, read: ReadFeed) {
        self.1.insert(TypeId::of::<M>(), read);
        for kind in self.0.values_mut() {
            if kind.type_id == TypeId::of::<M>() {
                Arc::make_mut(kind).read_feed = Some(read);
            }
        }
    }

    /// Fails unless the kind with this name is registered, and has state machines of the type `M`.
    pub(crate) fn check<M: Machine>(&self, name: &str) -> Result<(), PlacementError> {
        match self.0.get(name) {
            None => Err(PlacementError::UnknownKind(name.to_owned())),
            Some(kind) if kind.type_id != TypeId::of::<M>() => {
                Err(PlacementError::OtherType(name.to_owned(), kind.type_name))
            }
            Some(_) => Ok(()),
        }
    }
}

impl Kind {
    /// Runs an encoded query on a replica, and turns a panic into an error.
    /// Returns `None` if the replica has ended, so that another one has to answer.
    pub(crate) fn answer(
        &self,
        replica: &dyn AnyReplica,
        query: &[u8],
    ) -> Option<Result<Bytes, String>> {
        let mut answer = None;
        let ask = |machine: &dyn Any, progress| match query.strip_prefix(&[FEED]) {
            Some(query) => self.read_feed.ok_or(NO_FEED)?(machine, progress, query),
            None => (self.answer)(machine, query),
        };
        replica.inspect_at(&mut |machine, progress| {
            answer = Some(guarded(|| ask(machine, progress).map_err(io::Error::other)));
        });
        Some(answer?.map_err(|error| error.to_string()))
    }

    /// Returns for how many milliseconds a service still has all idempotency keys. `limits` are the
    /// time and the memory for these keys. Returns `None` if the replica has ended.
    pub(super) fn key_span(&self, replica: &dyn AnyReplica, limits: (u64, u64)) -> Option<u64> {
        let mut span = None;
        replica.inspect(&mut |machine| span = (self.key_span)(machine, limits));
        span
    }

    /// Returns the size that the state machine reports. Returns `None` if it reports none, has
    /// panicked, or has ended.
    pub(crate) fn size_bytes(&self, replica: &dyn AnyReplica) -> Option<u64> {
        let mut size = None;
        replica.inspect(&mut |machine| size = guarded(|| Ok((self.size_bytes)(machine))).ok());
        size?
    }
}

//! The trait for transactions, and the encoding of their requests and responses.
//!
//! A request begins with the number of its keys (4 bytes, all bits set for the whole group) and
//! their hashes (8 bytes each). A response begins with one byte that distinguishes it from the text
//! of a failure. The values of the user follow as MessagePack.

use std::any::Any;
use std::io;

use bytes::{Buf, BufMut, Bytes};
use serde::Serialize;
use serde::de::DeserializeOwned;
use twox_hash::XxHash64;

use super::Placeable;
use crate::error::{CallError, MAX_WRITE_BYTES};
use crate::flow::WHOLE_GROUP;
use crate::machine::OnDisk;
use crate::service::{check_encoding, format, reading};

const ALL_KEYS: u32 = u32::MAX;
const FAILURE: u8 = 0;
const SUCCESS: u8 = 1;
/// The engine latches the keys, and all groups wait meanwhile.
const MAX_KEYS: usize = 4096;
const MAX_FAILURE_CHARS: usize = 4096;

/// A placed state machine whose leader evaluates transactions, and replicates only their commands.
///
/// Register it with [`transactional_kind`](crate::HostBuilder::transactional_kind), and call
/// [`execute`](crate::Placed::execute) on any host. The leader latches the keys of a request, calls
/// [`evaluate`](Self::evaluate), and keeps the latches until the command is applied. Requests and
/// responses have the [format and the limits](crate::Service#types) of the commands of a service.
///
/// ```
/// # use std::{collections::BTreeMap, io};
/// # use almadia_host::{Bytes, Keys, Placeable, Transactional};
/// struct Stock(BTreeMap<String, u64>);
/// # impl Placeable for Stock { type Question = (); type Answer = (); fn answer(&self, (): ()) {} }
///
/// impl Transactional for Stock {
///     /// The article to sell.
///     type Request = String;
///     /// The remaining number, or `None` if the article was sold out.
///     type Response = Option<u64>;
///
///     fn keys(article: &String) -> Keys {
///         Keys::of([article])
///     }
///
///     fn evaluate(&self, article: String) -> io::Result<(Option<Bytes>, Option<u64>)> {
///         let left = self.0.get(&article).and_then(|it| it.checked_sub(1));
///         Ok((left.map(|it| format!("{it} {article}").into()), left))
///     }
/// }
/// ```
pub trait Transactional: Placeable {
    /// The argument of [`execute`](crate::Placed::execute).
    type Request: Serialize + DeserializeOwned + PartialEq;
    /// The result of [`execute`](crate::Placed::execute). Use it also for the refusals of your
    /// business rules.
    ///
    /// A request or a response that is not equal after its encoding fails the call before it has an
    /// effect.
    type Response: Serialize + DeserializeOwned + PartialEq;

    /// Returns each key that a request reads or writes. If they depend on the state, return
    /// [`Keys::all`].
    ///
    /// **A key that is missing here can lose the updates of other transactions.** A plain
    /// [`write`](crate::Placed::write) excludes all transactions, so it needs no keys.
    fn keys(request: &Self::Request) -> Keys;

    /// Returns the command for `apply`, if the request changes something, and the response. Both
    /// together can have 16 MiB.
    ///
    /// This need not be deterministic. It can run several times for one request, for example after
    /// a split or on a new leader, and only one run counts. So it must have no side effects. Make
    /// all checks here, including the bounds of a range: the result of `apply` is dropped.
    ///
    /// The commands and the other evaluations of the group wait meanwhile. So keep it short, and do
    /// not wait for any group.
    ///
    /// # Errors
    ///
    /// An error or a panic ends only this request, with [`CallError::Evaluation`]. So does a run of
    /// more than four election timeouts. The host cannot interrupt it, so the group waits until it
    /// returns, or until another host leads.
    ///
    /// Return errors only for faults, and refusals in the response. If all evaluations fail for two
    /// election timeouts, the leader assumes that its storage engine is broken, and hands over.
    fn evaluate(&self, request: Self::Request) -> io::Result<(Option<Bytes>, Self::Response)>;
}

impl<M: Transactional> Transactional for OnDisk<M> {
    type Request = M::Request;
    type Response = M::Response;

    fn keys(request: &Self::Request) -> Keys {
        M::keys(request)
    }

    fn evaluate(&self, request: Self::Request) -> io::Result<(Option<Bytes>, Self::Response)> {
        self.0.evaluate(request)
    }
}

/// The keys that a [transaction](Transactional) latches. It waits for all earlier transactions with
/// one of these keys, and cannot deadlock.
#[derive(Clone, Debug, PartialEq, Eq)]
#[doc(alias = "latch", alias = "lock")]
pub struct Keys {
    /// Sorted, and without duplicates. Two keys with the same hash only wait for each other. `None`
    /// for the whole group.
    pub(super) hashes: Option<Vec<u64>>,
}

impl Keys {
    /// Latches these keys. Their order and duplicates make no difference. More than 4,096 keys
    /// latch the whole group.
    pub fn of(keys: impl IntoIterator<Item: AsRef<[u8]>>) -> Self {
        Self::hashed(
            keys.into_iter()
                .map(|it| XxHash64::oneshot(0, it.as_ref()))
                .collect(),
        )
    }

    /// Latches the whole group. Use this if the keys depend on the state.
    #[must_use]
    pub const fn all() -> Self {
        Self { hashes: None }
    }

    /// Sorts the hashes, and removes duplicates. With more than `MAX_KEYS` of them, the result
    /// latches the whole group.
    fn hashed(mut hashes: Vec<u64>) -> Self {
        hashes.sort_unstable();
        hashes.dedup();
        Self {
            hashes: (hashes.len() <= MAX_KEYS).then_some(hashes),
        }
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(128);
        bytes.put_u32_le(self.hashes.as_ref().map_or(ALL_KEYS, |it| it.len() as u32));
        self.hashes
            .iter()
            .flatten()
            .for_each(|&it| bytes.put_u64_le(it));
        bytes
    }

    /// Removes the keys from the start of a request.
    pub(super) fn take_from(request: &mut &[u8]) -> Option<Self> {
        Some(match request.try_get_u32_le().ok()? {
            ALL_KEYS => Self::all(),
            count => Self::hashed(
                (0..count)
                    .map(|_| request.try_get_u64_le().ok())
                    .collect::<Option<_>>()?,
            ),
        })
    }
}

pub(crate) struct Evaluation {
    pub(super) command: Option<Bytes>,
    pub(super) response: Vec<u8>,
}

impl Evaluation {
    /// Returns an evaluation without a command, whose response carries the shortened reason to the
    /// caller.
    pub(super) fn failure(reason: &str) -> Self {
        Self {
            command: None,
            response: [&[FAILURE], shorten(reason).as_bytes()].concat(),
        }
    }

    pub(super) fn reason_of_failure(&self) -> Option<&str> {
        let text = self.response.strip_prefix(&[FAILURE])?;
        std::str::from_utf8(text).ok()
    }
}

pub(super) fn shorten(reason: &str) -> String {
    reason.chars().take(MAX_FAILURE_CHARS).collect()
}

/// Returns whether a response has the text of a failure in place of a value of the user.
pub(crate) fn is_failure(response: &[u8]) -> bool {
    response.first() == Some(&FAILURE)
}

/// [`evaluate`] for the type of a kind.
pub(crate) type Evaluate = fn(&dyn Any, &[u8], bool) -> io::Result<Option<Evaluation>>;

/// Decodes a request, evaluates it on `machine`, and encodes the response. Returns `Ok(None)` if
/// the request needs other latches than its caller has named, which can happen between two programs
/// during an upgrade. With `has_all_latches`, the request has latched the whole group, so its keys
/// do not matter.
///
/// Only the code of the user returns an error. A request or a response that breaks a rule gives an
/// evaluation with a failure.
pub(crate) fn evaluate<M: Transactional + 'static>(
    machine: &dyn Any,
    mut request: &[u8],
    has_all_latches: bool,
) -> io::Result<Option<Evaluation>> {
    let named = Keys::take_from(&mut request);
    let request = match reading::query(request) {
        Ok(request) => request,
        Err(reason) => return Ok(Some(Evaluation::failure(&reason))),
    };
    if !has_all_latches && named != Some(M::keys(&request)) {
        return Ok(None);
    }
    let machine: &M = machine.downcast_ref().expect("the kind has opened it");
    let (command, value) = machine.evaluate(request)?;
    let evaluation = encode_evaluation::<M>(command, &value);
    Ok(Some(
        evaluation.unwrap_or_else(|it| Evaluation::failure(&it)),
    ))
}

/// Encodes a response, and checks that it comes back equal and fits into an entry with its command.
fn encode_evaluation<M: Transactional>(
    command: Option<Bytes>,
    value: &M::Response,
) -> Result<Evaluation, String> {
    let mut response = vec![SUCCESS];
    format::encode(value, &mut response)?;
    if reading::reply::<M::Response>(&response[1..])? != *value {
        return Err(
            "its response changes when it is encoded and decoded. Avoid NaN, skipped fields, and untagged variants that look alike".to_owned(),
        );
    }
    match response.len() + command.as_ref().map_or(0, Bytes::len) {
        0..=MAX_WRITE_BYTES => Ok(Evaluation { command, response }),
        size => Err(format!(
            "its command and its response have {size} bytes, but the maximum is {MAX_WRITE_BYTES}. Use smaller transactions"
        )),
    }
}

/// Encodes a request after the hashes of its keys, so that the leader can latch them without the
/// code of the user.
pub(crate) fn encode_request<M: Transactional>(request: &M::Request) -> Result<Bytes, String> {
    let mut bytes = M::keys(request).encode();
    let start = bytes.len();
    format::encode(request, &mut bytes)?;
    check_encoding(request, &bytes[start..])?;
    Ok(bytes.into())
}

/// Returns the hashes of the keys of an encoded request. The whole group counts as one key.
pub(crate) fn key_hashes(mut request: &[u8]) -> Vec<u64> {
    let hashes = Keys::take_from(&mut request).and_then(|keys| keys.hashes);
    hashes.unwrap_or_else(|| vec![WHOLE_GROUP])
}

pub(crate) fn decode_response<M: Transactional>(response: &[u8]) -> Result<M::Response, CallError> {
    match response {
        [SUCCESS, value @ ..] => reading::reply(value).map_err(CallError::Reply),
        [FAILURE, text @ ..] => Err(CallError::Evaluation(
            String::from_utf8_lossy(text).into_owned(),
        )),
        _ => Err(CallError::Reply("it has an unknown format".to_owned())),
    }
}

#[cfg(test)]
#[test]
fn the_released_bytes_stay() {
    let samples = [
        Keys::all().encode(),
        Keys::of(["a", "a"]).encode(),
        Evaluation::failure("no").response,
        vec![SUCCESS],
    ];
    crate::testing::samples::pin_bytes("transaction", &samples);
}

#[cfg(test)]
#[test]
fn a_request_or_a_response_that_would_change_fails_its_call() {
    #[derive(PartialEq, Serialize, serde::Deserialize)]
    #[serde(untagged)]
    enum Payment {
        Made(u8),
        Refused(u8),
    }
    impl Placeable for Payment {
        type Question = ();
        type Answer = ();
        fn answer(&self, (): ()) {}
    }
    impl Transactional for Payment {
        type Request = (bool, Self);
        type Response = Self;
        fn keys(_: &(bool, Self)) -> Keys {
            Keys::all()
        }
        fn evaluate(&self, (is_made, _): (bool, Self)) -> io::Result<(Option<Bytes>, Self)> {
            Ok((
                None,
                if is_made {
                    Self::Made(1)
                } else {
                    Self::Refused(1)
                },
            ))
        }
    }
    for is_made in [true, false] {
        let request = encode_request::<Payment>(&(is_made, Payment::Made(1))).unwrap();
        let evaluation = evaluate::<Payment>(&Payment::Made(0), &request, true);
        assert_eq!(is_failure(&evaluation.unwrap().unwrap().response), !is_made);
    }
    assert!(encode_request::<Payment>(&(true, Payment::Refused(1))).is_err());
}

//! The names and the encoding on which the server and the client agree.

use serde::Serialize;

use crate::error::{Error, ErrorKind};

#[cfg(any(feature = "server", feature = "cli"))]
pub(crate) const JSON: &str = "application/json";
pub(crate) const MESSAGE_PACK: &str = "application/vnd.msgpack";

pub(crate) const KEY: &str = "idempotency-key";
/// Marks a retry of a call. The value is the time since the first attempt, in milliseconds.
pub(crate) const AGE: &str = "almadia-repeats-after-ms";
/// Lists earlier keys of the same group that the client will not use again, separated by spaces.
pub(crate) const RELEASED: &str = "almadia-released-keys";
/// The time for which the caller of a command waits, in milliseconds.
pub(crate) const TIMEOUT: &str = "almadia-timeout-ms";
/// Marks the reply to a call that a host has passed on. The value is the id of the leader's host.
pub(crate) const LEADER: &str = "almadia-leader";
/// Has the cursor of the state that has answered a query.
pub(crate) const CURSOR: &str = "almadia-cursor";
/// The route that returns the id of a host.
pub(crate) const HOST_ID: &str = "/id";
/// Marks the result of a check that has found something wrong.
#[cfg(any(feature = "server", feature = "cli"))]
pub(crate) const FAILED: &str = "almadia-check-failed";

pub(crate) fn to_message_pack(value: &impl Serialize, kind: ErrorKind) -> Result<Vec<u8>, Error> {
    let failed = |error| Error::new(kind, format_args!("a value cannot be encoded: {error}"));
    rmp_serde::to_vec_named(value).map_err(failed)
}

/// Like [`to_message_pack`], unless the receiver would decode another value. One that differs from
/// itself, as with a NaN, cannot be compared.
#[cfg(any(feature = "server", feature = "client"))]
pub(crate) fn to_equal_message_pack<T: Serialize + serde::de::DeserializeOwned + PartialEq>(
    value: &T,
    kind: ErrorKind,
) -> Result<Vec<u8>, Error> {
    let bytes = to_message_pack(value, kind)?;
    if rmp_serde::from_slice::<T>(&bytes).is_ok_and(|it| it != *value) && T::eq(value, value) {
        let text =
            "a value is not equal after its encoding. Look for `skip`, `untagged` and `default`";
        return Err(Error::new(kind, text));
    }
    Ok(bytes)
}

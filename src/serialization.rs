//! Serialization of ids, log positions, the hard state and memberships with serde. (Feature
//! `serde`.)
//!
//! Owns the names of serialized fields and variants. The names are part of the public API, because
//! files and messages of embedders contain them. `tests/serialization.rs` has JSON examples.
//!
//! The types whose names end with `Form` only describe the serialized formats, and no values of them exist.
//! For example, `LogIdForm` describes the format of `LogId`. If a field or a variant is missing
//! here, the code does not compile.

use alloc::borrow::Cow;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt::{self, Write};

use bytes::Bytes;
use serde::de::{Error, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::applied::Applied;
use crate::membership::{ChangeForm, ConfState, MemberChange, MembershipChange, Transition};
use crate::multi::GroupId;
use crate::types::{HardState, LogId, LogIndex, NodeId, Term};

/// Implements the serde traits for a type. The struct or enum `$form` describes its format.
macro_rules! as_described {
    ($($type:ident by $form:ident),* $(,)?) => {$(
        impl Serialize for $type {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                $form::serialize(self, serializer)
            }
        }

        impl<'de> Deserialize<'de> for $type {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                $form::deserialize(deserializer)
            }
        }
    )*};
}

as_described! {
    LogId by LogIdForm,
    HardState by HardStateForm,
    ConfState by ConfStateForm,
    MemberChange by MemberChangeForm,
    Transition by TransitionForm,
    ChangeForm by ChangeFormForm,
    MembershipChange by MembershipChangeForm,
}

/// Implements the serde traits for a type that is serialized as a number.
macro_rules! as_number {
    ($($type:ident),*) => {$(
        impl Serialize for $type {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_u64(self.0)
            }
        }

        impl<'de> Deserialize<'de> for $type {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                u64::deserialize(deserializer).map(Self)
            }
        }
    )*};
}

as_number!(Term, LogIndex, GroupId);

impl Serialize for NodeId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_u64(self.get())
    }
}

/// Returns an error for zero, which is not a valid node id.
impl<'de> Deserialize<'de> for NodeId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let id = u64::deserialize(deserializer)?;
        Self::new(id).ok_or_else(|| D::Error::custom("a node id must not be 0"))
    }
}

impl Serialize for Applied {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let (id, conf_state) = (self.id(), Cow::Borrowed(self.conf_state()));
        AppliedParts { id, conf_state }.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Applied {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let AppliedParts { id, conf_state } = AppliedParts::deserialize(deserializer)?;
        Ok(Self::from_parts_unchecked(id, conf_state.into_owned()))
    }
}

#[derive(Serialize, Deserialize)]
#[serde(rename = "Applied")]
struct AppliedParts<'a> {
    id: LogId,
    conf_state: Cow<'a, ConfState>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "LogId")]
struct LogIdForm {
    term: Term,
    index: LogIndex,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "HardState")]
struct HardStateForm {
    current_term: Term,
    voted_for: Option<NodeId>,
    commit_index: LogIndex,
}

/// Only `voters` is required, so that a handwritten configuration can be short.
#[derive(Serialize, Deserialize)]
#[serde(remote = "ConfState")]
struct ConfStateForm {
    voters: Vec<NodeId>,
    #[serde(default)]
    learners: Vec<NodeId>,
    #[serde(default)]
    voters_outgoing: Vec<NodeId>,
    #[serde(default)]
    learners_next: Vec<NodeId>,
    #[serde(default)]
    auto_leave: bool,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "MemberChange", rename_all = "snake_case")]
enum MemberChangeForm {
    AddVoter(NodeId),
    AddLearner(NodeId),
    Remove(NodeId),
    Nothing,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Transition", rename_all = "snake_case")]
enum TransitionForm {
    Auto,
    Implicit,
    Explicit,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "ChangeForm", rename_all = "snake_case")]
enum ChangeFormForm {
    V1 { id: u64 },
    V2,
}

/// Only `changes` is required, so that a handwritten change can be short.
#[derive(Serialize, Deserialize)]
#[serde(remote = "MembershipChange")]
struct MembershipChangeForm {
    changes: Vec<MemberChange>,
    #[serde(default)]
    transition: Transition,
    #[serde(default, with = "context")]
    context: Bytes,
    #[serde(default)]
    form: ChangeForm,
}

/// The format of the context of a membership change. Text formats such as JSON contain it as
/// hexadecimal digits, and binary formats as bytes.
mod context {
    use super::*;

    pub(super) fn serialize<S: Serializer>(
        context: &Bytes,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        if !serializer.is_human_readable() {
            return serializer.serialize_bytes(context);
        }
        let mut digits = String::with_capacity(context.len() * 2);
        for byte in context {
            write!(digits, "{byte:02x}").map_err(serde::ser::Error::custom)?;
        }
        serializer.serialize_str(&digits)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Bytes, D::Error> {
        if !deserializer.is_human_readable() {
            return deserializer.deserialize_byte_buf(BytesVisitor);
        }
        let digits = Cow::<str>::deserialize(deserializer)?;
        from_digits(&digits).ok_or_else(|| {
            D::Error::custom("the context must consist of pairs of hexadecimal digits")
        })
    }

    fn from_digits(digits: &str) -> Option<Bytes> {
        let pairs = digits.as_bytes().chunks(2);
        pairs
            .map(|pair| match *pair {
                [high, low] => {
                    let digit = |byte: u8| char::from(byte).to_digit(16);
                    u8::try_from(digit(high)? * 16 + digit(low)?).ok()
                }
                _ => None,
            })
            .collect()
    }

    struct BytesVisitor;

    impl Visitor<'_> for BytesVisitor {
        type Value = Bytes;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("bytes")
        }

        fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<Bytes, E> {
            Ok(Bytes::copy_from_slice(bytes))
        }

        fn visit_byte_buf<E: Error>(self, bytes: Vec<u8>) -> Result<Bytes, E> {
            Ok(bytes.into())
        }
    }
}

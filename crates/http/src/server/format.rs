//! The bodies of requests and of responses.

use axum::body::Body;
use axum::http::HeaderMap;
use axum::http::header::CONTENT_TYPE;
use bytes::Bytes;
use rmpv::Value;
use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use tokio::sync::OwnedSemaphorePermit;

use super::budget::{Memory, Share};
use super::config::Limits;
use super::depth::{Notes, Risk, Shallow};
use super::failure::shortened;
use super::{body, unchanged};
use crate::error::{Error, ErrorKind};
use crate::files::text_of;
use crate::json::json_mistake;
use crate::protocol::{JSON, MESSAGE_PACK, to_equal_message_pack, to_message_pack};

/// The host decodes a value again, to check it and to apply it.
const VALUE_COPIES: usize = 4;
/// The memory that `unchanged` needs for each part of a value.
const CHECK_BYTES: usize = 3 * size_of::<Value>();

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Format {
    Json,
    MessagePack,
}

/// An encoded command or query. The result has the same format.
pub(super) struct Encoded {
    pub(super) format: Format,
    pub(super) bytes: Bytes,
    share: Option<Share>,
}

impl Format {
    /// A form of another site cannot have these types.
    pub(super) fn of(headers: &HeaderMap) -> Result<Self, Error> {
        let header = headers.get(CONTENT_TYPE).and_then(|it| it.to_str().ok());
        match header.and_then(|it| it.split(';').next()).map(str::trim) {
            Some(it) if it.eq_ignore_ascii_case(JSON) => Ok(Self::Json),
            Some(it) if it.eq_ignore_ascii_case(MESSAGE_PACK) => Ok(Self::MessagePack),
            Some(_) | None => Err(Error::new(
                ErrorKind::WrongFormat,
                format!(
                    "set `Content-Type` to `{JSON}` or `{MESSAGE_PACK}`. With curl, use `--json`"
                ),
            )),
        }
    }

    pub(super) const fn content_type(self) -> &'static str {
        match self {
            Self::Json => JSON,
            Self::MessagePack => MESSAGE_PACK,
        }
    }

    pub(super) fn encode(self, value: &impl Serialize) -> Result<Vec<u8>, Error> {
        match self {
            Self::Json => to_json(value),
            Self::MessagePack => to_message_pack(value, ErrorKind::Failed),
        }
    }

    /// Like [`encode`](Self::encode), for a value that the host may not have encoded and checked,
    /// because it comes from a local replica.
    pub(super) fn encode_equal<T: Serialize + DeserializeOwned + PartialEq>(
        self,
        value: &T,
    ) -> Result<Vec<u8>, Error> {
        match self {
            Self::Json => to_json(value),
            Self::MessagePack => to_equal_message_pack(value, ErrorKind::Failed),
        }
    }

    /// Decodes a value, and refuses the unknown fields that serde reports.
    fn parse<T: DeserializeOwned>(self, bytes: &[u8], notes: &Notes) -> Result<T, String> {
        let mut unknown = None;
        let note =
            |path: serde_ignored::Path<'_>| _ = unknown.get_or_insert_with(|| path.to_string());
        let value = match self {
            Self::Json => {
                let text = text_of(bytes).ok_or("the body is no UTF-8")?;
                let mut from = serde_json::Deserializer::from_str(&text);
                let value = serde_ignored::deserialize(Shallow::new(&mut from, notes), note);
                let value = value.and_then(|it| from.end().map(|()| it));
                value.map_err(|it| explain(&it, &text))?
            }
            Self::MessagePack => {
                let mut rest = bytes;
                let mut from = rmp_serde::Deserializer::new(&mut rest);
                let value = serde_ignored::deserialize(Shallow::new(&mut from, notes), note);
                let value = value.map_err(|it| it.to_string())?;
                (rest.is_empty().then_some(value)).ok_or("further bytes follow the value")?
            }
        };
        unknown.map_or(Ok(value), |field| {
            Err(format!("unknown field `{}`", field.replace("?.", "")))
        })
    }

    /// Returns a body without its type. Call this only for a body whose depth is known to be within
    /// the limit.
    fn tree(self, bytes: &[u8]) -> Result<Value, String> {
        match self {
            Self::Json => serde_json::from_str(&text_of(bytes).unwrap_or_default())
                .map_err(|it| it.to_string()),
            Self::MessagePack => rmp_serde::from_slice(bytes).map_err(|it| it.to_string()),
        }
    }

    /// Checks that a parsed value contains all of its input.
    fn check<T: Serialize + DeserializeOwned>(
        self,
        bytes: &[u8],
        value: &T,
        risk: Risk,
    ) -> Result<(), String> {
        if risk == Risk::None {
            return Ok(());
        }
        let back = |value: &T| self.tree(&self.encode(value).ok()?).ok();
        let convert = |body: &Value| {
            back(
                &self
                    .parse(&self.encode(body).ok()?, &Notes::new(usize::MAX))
                    .ok()?,
            )
        };
        let convert = (risk == Risk::Fields).then_some(&convert as _);
        unchanged::check(self.tree(bytes)?, back(value), convert)
    }
}

/// Unlike [`Format::encode`], this compiles no encoder of MessagePack for the type.
pub(super) fn to_json(value: &impl Serialize) -> Result<Vec<u8>, Error> {
    serde_json::to_vec(value).map_err(|it| {
        Error::new(
            ErrorKind::Failed,
            format!("the result has no JSON form: {it}"),
        )
    })
}

/// Names the cause of an error for which the parser reports only a wrong character.
fn explain(error: &serde_json::Error, text: &str) -> String {
    let message = error.to_string();
    if !error.is_syntax() {
        return message;
    }
    // Without a type, the parser stops exactly at the mistake.
    if let Err(syntax) = serde_json::from_str::<IgnoredAny>(text) {
        let (line, column) = (syntax.line(), syntax.column());
        return json_mistake(text.as_bytes(), line, column).map_or(message, |it| {
            format!("{it}, at line {line} column {column}")
        });
    }
    // The text is JSON, so a second field stands beside the name of a variant.
    if message.starts_with("expected value") {
        return format!(
            "the value at line {} column {} is no variant. Write a variant as a text, or as an object with its name as the only field",
            error.line(),
            error.column()
        );
    }
    message
}

impl Encoded {
    pub(super) async fn read(
        format: Format,
        body: Body,
        limits: &Limits,
        memory: Option<&Memory>,
    ) -> Result<Self, Error> {
        let (bytes, share) = body::receive(body, limits, memory).await?;
        Ok(Self {
            format,
            bytes,
            share,
        })
    }

    /// The body of a route that takes none.
    pub(super) fn nothing() -> Self {
        Self {
            format: Format::Json,
            bytes: "null".into(),
            share: None,
        }
    }

    /// Like [`decode`](Self::decode), for a body that does not count in the memory of callers.
    pub(super) fn decode_unmetered<T: Serialize + DeserializeOwned>(self) -> Result<T, Error> {
        let (notes, invalid) = (Notes::new(usize::MAX), |it| Error::invalid(shortened(it)));
        let value = self.format.parse(&self.bytes, &notes).map_err(invalid)?;
        let checked = self.format.check(&self.bytes, &value, notes.risk.get());
        checked.map(|()| value).map_err(invalid)
    }

    /// Refuses input that the value would not contain, such as unknown fields. Keep the permit
    /// while the host works on the value.
    pub(super) async fn decode<T: Serialize + DeserializeOwned>(
        &self,
    ) -> Result<(T, Option<OwnedSemaphorePermit>), Error> {
        let (values, invalid) = (self.share.as_ref().map(|it| &*it.values), |it| {
            Error::invalid(shortened(it))
        });
        let _turn = match values {
            Some(values) => values.turns.acquire().await.ok(),
            None => None,
        };
        let notes = Notes::new(values.map_or(usize::MAX, |it| it.pool.bytes() / VALUE_COPIES));
        let value =
            self.format
                .parse(&self.bytes, &notes)
                .map_err(|it| match notes.is_too_large() {
                    true => Error::new(
                        ErrorKind::TooLarge,
                        "the body has too many parts. Send less, or raise `limits.memory_bytes`",
                    ),
                    false => invalid(it),
                })?;
        let (risk, copies) = (
            notes.risk.get(),
            notes.bytes.get().saturating_mul(VALUE_COPIES),
        );
        let check =
            notes.values.get().saturating_mul(CHECK_BYTES) * usize::from(risk != Risk::None);
        let permit = match values {
            Some(values) => Some(values.pool.wait_for(copies.max(check)).await?),
            None => None,
        };
        self.format
            .check(&self.bytes, &value, risk)
            .map_err(invalid)?;
        Ok((value, permit))
    }
}

#[cfg(test)]
mod tests;

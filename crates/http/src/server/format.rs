//! The bodies of requests and of responses.

use std::collections::BTreeSet;

use axum::body::Body;
use axum::http::HeaderMap;
use axum::http::header::CONTENT_TYPE;
use bytes::Bytes;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper::body::Body as _;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::config::Limits;
use super::depth::Shallow;
use crate::error::{Error, ErrorKind};
use crate::files::text_of;
use crate::protocol::{JSON, MESSAGE_PACK, to_message_pack};

/// The number of suspicious names in one value that are tested. Each test decodes the value again.
const MAX_TESTED: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    Json,
    MessagePack,
}

/// An encoded command or question. The result has the same format.
pub(super) struct Encoded(pub(super) Format, pub(super) Bytes);

impl Format {
    /// A form of another site cannot have these types.
    fn of(headers: &HeaderMap) -> Result<Self, Error> {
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
        let failed = |it| {
            Error::new(
                ErrorKind::Failed,
                format!("the result has no JSON form: {it}"),
            )
        };
        match self {
            Self::Json => serde_json::to_vec(value).map_err(failed),
            Self::MessagePack => to_message_pack(value, ErrorKind::Failed),
        }
    }
}

impl Encoded {
    /// Refuses a body that announces too many bytes before it arrives.
    pub(super) async fn read(
        headers: &HeaderMap,
        body: Body,
        limits: &Limits,
    ) -> Result<Self, Error> {
        let (format, max) = (Format::of(headers)?, limits.body_bytes);
        let too_large = || {
            let text = format!(
                "the body has more than {max} bytes. Send less, or raise `limits.body_bytes`"
            );
            Error::new(ErrorKind::TooLarge, text)
        };
        if body.size_hint().lower() > max as u64 {
            return Err(too_large());
        }
        match tokio::time::timeout(limits.timeout, Limited::new(body, max).collect()).await {
            Ok(Ok(body)) => Ok(Self(format, body.to_bytes())),
            Ok(Err(error)) if error.is::<LengthLimitError>() => Err(too_large()),
            Ok(Err(error)) => Err(Error::invalid(format!("the body cannot be read: {error}"))),
            Err(_) => Err(Error::new(
                ErrorKind::TooSlow,
                "the body has not arrived in time",
            )),
        }
    }

    /// Refuses unknown fields.
    pub(super) fn decode<T: Serialize + DeserializeOwned>(&self) -> Result<T, Error> {
        let mut unknown = None;
        let note =
            |path: serde_ignored::Path<'_>| _ = unknown.get_or_insert_with(|| path.to_string());
        let value = match self.0 {
            Format::Json => {
                let text =
                    text_of(&self.1).ok_or_else(|| Error::invalid("the body is no UTF-8"))?;
                let mut from = serde_json::Deserializer::from_str(&text);
                let value = serde_ignored::deserialize(&mut from, note);
                let value = value.and_then(|it| from.end().map(|()| it));
                let value = value.map_err(Error::invalid)?;
                unknown = unknown.or_else(|| hidden_unknown(&text, &value));
                value
            }
            Format::MessagePack => {
                let mut rest = &self.1[..];
                let mut from = rmp_serde::Deserializer::new(&mut rest);
                let value = serde_ignored::deserialize(Shallow::new(&mut from), note)
                    .map_err(Error::invalid)?;
                match rest.is_empty() {
                    true => value,
                    false => return Err(Error::invalid("further bytes follow the value")),
                }
            }
        };
        match unknown {
            Some(field) => Err(Error::invalid(format!("unknown field `{field}`"))),
            None => Ok(value),
        }
    }
}

fn collect_names<'a>(value: &'a Value, names: &mut BTreeSet<&'a str>) {
    for (name, inner) in value.as_object().into_iter().flatten() {
        names.insert(name);
        collect_names(inner, names);
    }
    for inner in value.as_array().into_iter().flatten() {
        collect_names(inner, names);
    }
}

/// Replaces the values of all fields with this name by one that fits hardly any type.
fn spoil(value: &mut Value, name: &str) {
    match value {
        Value::Object(fields) => fields
            .iter_mut()
            .for_each(|(own, inner)| match own == name {
                true => *inner = serde_json::json!([{ "": [0.5] }, ""]),
                false => spoil(inner, name),
            }),
        Value::Array(list) => list.iter_mut().for_each(|it| spoil(it, name)),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

/// Finds an unknown field inside `tag`, `untagged` or `flatten`, where serde drops it without a sign.
///
/// Such a name is missing when the value is encoded again. But so is an alias, and a field that is skipped. Unlike these, its value makes
/// no difference.
fn hidden_unknown<T: Serialize + DeserializeOwned>(text: &str, value: &T) -> Option<String> {
    let (given, back): (Value, _) = (
        serde_json::from_str(text).ok()?,
        serde_json::to_value(value).ok()?,
    );
    let (mut names, mut known) = Default::default();
    collect_names(&given, &mut names);
    collect_names(&back, &mut known);
    let is_ignored = |name: &&&str| {
        let mut spoiled = given.clone();
        spoil(&mut spoiled, name);
        let again = serde_json::from_value::<T>(spoiled).and_then(serde_json::to_value);
        again.is_ok_and(|it| it == back)
    };
    let mut suspects = names.difference(&known).take(MAX_TESTED);
    suspects.find(is_ignored).map(|&it| it.to_owned())
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Tagged {
        Pay {
            #[serde(alias = "sum")]
            amount: u64,
            #[serde(default, skip_serializing_if = "Option::is_none")]
            note: Option<String>,
        },
    }

    fn decode<T: Serialize + DeserializeOwned>(text: &str) -> Result<T, String> {
        let encoded = Encoded(Format::Json, text.to_owned().into());
        encoded.decode().map_err(|it| it.to_string())
    }

    #[test]
    fn an_unknown_field_is_refused_also_inside_a_tag() {
        let known = r#"{"type": "Pay", "sum": 5, "note": null}"#;
        assert!(decode::<Tagged>(known).is_ok());
        let unknown = r#"[{"type": "Pay", "sum": 5, "nose": "x"}]"#;
        assert_eq!(
            decode::<Vec<Tagged>>(unknown).unwrap_err(),
            "unknown field `nose`"
        );
    }

    #[test]
    fn deep_values_and_further_bytes_are_refused() {
        assert!(decode::<Value>(&"[".repeat(100_000)).is_err());
        assert!(decode::<u8>("1 2").is_err());
        assert_eq!(decode::<u8>("\u{feff}1\r\n"), Ok(1));
        for bytes in [
            vec![0x91; 100_000],
            vec![1, 2],
            vec![0xdb, 0xff, 0xff, 0xff, 0xff],
        ] {
            assert!(
                Encoded(Format::MessagePack, bytes.into())
                    .decode::<Value>()
                    .is_err()
            );
        }
    }

    #[derive(Serialize, Deserialize)]
    enum Filter {
        All,
        Not(Box<Self>),
        Named { inner: Box<Self> },
        Pair(u8, Box<Self>),
        Maybe(Option<Wrapped>),
        Any(Vec<Self>),
    }

    #[derive(Serialize, Deserialize)]
    struct Wrapped(Box<Filter>);

    #[test]
    fn each_kind_of_variant_is_one_level() {
        let levels: [(&[u8], usize); 6] = [
            (b"\x81\xa3Not", 128),
            (b"\xde\0\x01\x01", 128),
            (b"\x81\xa5Named\x81\xa5inner", 128),
            (b"\x81\xa4Pair\x92\0", 128),
            (b"\x81\xa5Maybe", 128),
            (b"\x81\xa3Any\x91", 64),
        ];
        for (level, max) in levels {
            let error = |count| {
                let bytes = [&level.repeat(count), &b"\xa3All"[..]].concat();
                Encoded(Format::MessagePack, bytes.into())
                    .decode::<Filter>()
                    .err()
            };
            assert_eq!(error(max), None);
            let too_deep = Some(Error::invalid("the value has more than 128 levels"));
            assert_eq!(error(max + 1), too_deep);
            assert_eq!(error(200_000), too_deep);
        }
        assert!(decode::<Filter>(&r#"{"Not":"#.repeat(200_000)).is_err());
    }
}

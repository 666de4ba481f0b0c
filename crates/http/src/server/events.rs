//! The streams of server-sent events, for watches and for feeds.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;

use super::format::Format;
use super::refusal::Refusal;
use crate::error::Error;

/// Ends an event with its data.
pub(super) fn write_data(format: Format, mut value: Vec<u8>, out: &mut Vec<u8>) {
    match format {
        // A raw value can contain line breaks.
        Format::Json => value.retain(|it| !b"\r\n".contains(it)),
        Format::MessagePack => value = BASE64_STANDARD.encode(value).into(),
    }
    for part in [b"data: ", &value[..], b"\n\n"] {
        out.extend_from_slice(part);
    }
}

pub(super) async fn next_in<T>(messages: &mut BoxStream<'_, Result<T, Error>>) -> Result<T, Error> {
    let next = messages.next().await;
    next.unwrap_or_else(|| Err(Refusal::Stopping.error()))
}

pub(super) type Pending<'a, T> = BoxFuture<'a, Result<T, Error>>;

/// The parts of a stream of server-sent events.
pub(super) type Messages = BoxStream<'static, Result<Bytes, Error>>;

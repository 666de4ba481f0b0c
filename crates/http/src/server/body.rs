//! Receives the body of a request within the limits.

use axum::body::Body;
use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::Body as _;
use tokio::time::timeout;

use super::budget::{Memory, SMALL_BYTES, Share};
use super::config::Limits;
use crate::error::{Error, ErrorKind};

/// Refuses a body that announces too many bytes before it arrives. The bodies of operators take no
/// `memory` from callers.
pub(super) async fn receive(
    mut body: Body,
    limits: &Limits,
    memory: Option<&Memory>,
) -> Result<(Bytes, Option<Share>), Error> {
    let max = limits.body_bytes;
    let within_limit = |bytes: u64| {
        usize::try_from(bytes)
            .ok()
            .filter(|&it| it <= max)
            .ok_or_else(|| {
                let text = format!(
                    "the body has more than {max} bytes. Send less, or raise `limits.body_bytes`"
                );
                Error::new(ErrorKind::TooLarge, text)
            })
    };
    let reserve = async |bytes| match memory {
        Some(memory) => memory.for_body(bytes).await,
        None => Ok(None),
    };
    let announced = within_limit(body.size_hint().lower())?;
    let mut share = reserve(announced).await?;
    let mut reserved = announced.max(SMALL_BYTES);
    let arrival = async {
        let mut bytes = Vec::new();
        while let Some(frame) = body.frame().await {
            let broken = |it| Error::invalid(format!("the body cannot be read: {it}"));
            let chunk = frame.map_err(broken)?.into_data().unwrap_or_default();
            if chunk.len() == announced && bytes.is_empty() && body.is_end_stream() {
                return Ok(chunk);
            }
            // A body in chunks announces no size.
            let size = within_limit((bytes.len() + chunk.len()) as u64)?;
            if size > reserved {
                reserved = max.min(2 * size);
                drop(share.take());
                share = reserve(reserved).await?;
            }
            bytes.reserve(announced.saturating_sub(bytes.len()));
            bytes.extend_from_slice(&chunk);
        }
        Ok::<_, Error>(Bytes::from(bytes))
    };
    let late = |_| Error::new(ErrorKind::TooSlow, "the body has not arrived in time");
    let bytes = timeout(limits.timeout, arrival).await.map_err(late)??;
    Ok((bytes, share))
}

/// Receives the body of a route that takes none. A field such as `dry_run` must not be ignored.
pub(super) async fn receive_nothing(body: Body, limits: &Limits) -> Result<(), Error> {
    let limits = Limits {
        body_bytes: SMALL_BYTES,
        ..*limits
    };
    let (bytes, _) = receive(body, &limits, None).await?;
    let signs = bytes.iter().filter(|it| !it.is_ascii_whitespace());
    // The last two are nothing and an empty map in MessagePack.
    let empty: [&[u8]; 5] = [b"", b"null", b"{}", b"\xc0", b"\x80"];
    match empty.iter().any(|it| signs.clone().eq(*it)) {
        true => Ok(()),
        false => Err(Error::invalid(
            "this route knows no fields, and has changed nothing. Send no body",
        )),
    }
}

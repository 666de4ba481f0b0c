//! What the function of the user sees when it decides whether a caller may reach a group.

use std::fmt::{self, Write};
use std::sync::Arc;

use axum::http::HeaderMap;
use futures_util::future::BoxFuture;
use ring::digest::{SHA256, digest};

use crate::error::Error;

pub(super) type Authorize =
    Arc<dyn Fn(Attempt) -> BoxFuture<'static, Result<bool, Error>> + Send + Sync>;

/// What a caller wants to do with a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Operation {
    /// Apply a command.
    Call,
    /// Send a query, begin a subscription, or receive its next events.
    Query,
    /// Begin a watch, or receive its next answer.
    Watch,
    /// Create the group. See [`Api::creatable`](crate::Api::creatable).
    Create,
    /// Use one of your own [routes](crate::Api::routes).
    Route,
}

/// A request for a group, on which [`Api::authorize`](crate::Api::authorize) decides.
#[derive(Clone)]
#[non_exhaustive]
pub struct Attempt {
    /// The name of the group. It may not exist. For your own route, this is its parameter `{name}`,
    /// or empty.
    pub group: String,
    /// What the caller wants to do.
    pub operation: Operation,
    /// The kind of the group, only for [`Operation::Create`].
    pub kind: Option<String>,
    /// The bearer token, or the password of basic authentication. It is never empty.
    pub token: Option<String>,
    /// Whether the token is one of the server's tokens for callers. On a server without files of
    /// tokens, this is true for each request, also for one that a proxy passes on.
    pub is_caller: bool,
    /// The headers, for other credentials such as cookies.
    pub headers: HeaderMap,
}

impl Attempt {
    /// Returns the SHA-256 of the token, in small hexadecimal digits. Store and compare this in
    /// place of a random token.
    #[must_use]
    pub fn token_digest(&self) -> Option<String> {
        let (digest, mut text) = (
            digest(&SHA256, self.token.as_ref()?.as_bytes()),
            String::new(),
        );
        let mut bytes = digest.as_ref().iter();
        bytes.try_for_each(|it| write!(text, "{it:02x}")).ok()?;
        Some(text)
    }
}

/// Omits the credentials.
impl fmt::Debug for Attempt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Attempt")
            .field("group", &self.group)
            .field("operation", &self.operation)
            .field("is_caller", &self.is_caller)
            .finish_non_exhaustive()
    }
}

//! The checks that each request passes, and the state that all routes share.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{FromRequestParts, Path};
use axum::http::HeaderMap;
use axum::http::header::AUTHORIZATION;
use axum::http::request::Parts;
use axum::response::Response;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::timeout;

use super::access::{Access, Role, token_in};
use super::budget::Memory;
use super::config::Limits;
use super::refusal::Refusal;
use super::seat::Seat;
use super::stopping::Stop;
use super::tenants::{Attempt, Authorize, Operation};
use crate::error::{Error, ErrorKind};

/// The arguments of [`Api::own_protocol`](crate::Api::own_protocol).
pub(super) struct Protocol {
    pub(super) answer: Box<dyn Fn(Parts, Bytes) -> BoxFuture<'static, Response> + Send + Sync>,
    pub(super) describe: fn(&Error) -> Option<Response>,
}

pub(super) struct Gate {
    access: Access,
    authorize: Option<Authorize>,
    pub(super) limits: Limits,
    pub(super) memory: Memory,
    pub(super) stop: Stop,
    pub(super) own_protocol: Option<Protocol>,
}

impl Gate {
    pub(super) fn new(
        (access, authorize): (Access, Option<Authorize>),
        limits: Limits,
        stop_delay: Duration,
        own_protocol: Option<Protocol>,
    ) -> Arc<Self> {
        Arc::new(Self {
            access,
            authorize,
            limits,
            own_protocol,
            memory: Memory::new(limits.memory_bytes),
            stop: Stop::new(stop_delay, limits.timeout),
        })
    }

    /// Checks the credentials and the connection of a request. Keep the result until its response
    /// exists.
    pub(super) fn enter(
        &self,
        role: Role,
        request: &Parts,
    ) -> Result<Option<watch::Receiver<()>>, Error> {
        // The own server of a user has no seats.
        let seat = request.extensions.get::<Arc<Seat>>();
        self.enter_on(seat.map(Arc::as_ref), role, request)
    }

    /// Like [`enter`](Self::enter), for a request that does not carry its seat.
    pub(super) fn enter_on(
        &self,
        seat: Option<&Seat>,
        role: Role,
        request: &Parts,
    ) -> Result<Option<watch::Receiver<()>>, Error> {
        let is_plain = role == Role::Tenant && !self.has_tenants();
        let checked = if is_plain { Role::Caller } else { role };
        self.access.check(checked, request)?;
        match role {
            Role::Operator | Role::Monitor | Role::Probe => {
                seat.inspect(|it| it.favor());
                Ok(None)
            }
            _ if seat.is_some_and(|it| it.is_spare) => Err(Refusal::Connections.error()),
            Role::Tenant | Role::Caller | Role::Any | Role::Open => {
                self.stop.begin_call().map(Some)
            }
        }
    }

    /// Without tokens, a link on another site may lead to each page of an own protocol.
    pub(super) fn role_of_protocol(&self) -> Role {
        match self.access.needs_tokens() {
            true => Role::Caller,
            false => Role::Open,
        }
    }

    pub(super) const fn has_tenants(&self) -> bool {
        self.authorize.is_some()
    }

    /// Describes a request of the role [`Role::Tenant`].
    pub(super) async fn attempt(
        &self,
        request: &mut Parts,
        operation: Operation,
    ) -> Result<Attempt, Error> {
        let mut token = token_in(&request.headers);
        // A browser that shows the page sends its token to all routes of a server.
        if self.has_tenants() && self.access.is_operator_or_monitor(token.as_deref()) {
            request.headers.remove(AUTHORIZATION);
            token = None;
        }
        Ok(Attempt {
            group: group_name(request).await?,
            operation,
            kind: None,
            token,
            is_caller: false,
            headers: match self.authorize {
                Some(_) => request.headers.clone(),
                None => HeaderMap::new(),
            },
        })
    }

    /// Decides with the current tokens, and with the function of the user.
    pub(super) async fn permit(&self, attempt: &Attempt) -> Result<(), Error> {
        let is_caller = self.access.is_caller(attempt.token.as_deref());
        let is_allowed = match &self.authorize {
            None => is_caller,
            Some(decide) => {
                let decision = decide(Attempt {
                    is_caller,
                    ..attempt.clone()
                });
                let late =
                    |_| Error::unavailable("the check of the credentials has not ended in time");
                let decision = timeout(self.limits.timeout, decision).await;
                decision.map_err(late)?.map_err(Error::unapplied)?
            }
        };
        let (kind, text) = match &attempt.token {
            _ if is_allowed => return Ok(()),
            None => (
                ErrorKind::Unauthorized,
                "send a token for this group, as `Authorization: Bearer TOKEN`",
            ),
            Some(_) => (
                ErrorKind::Forbidden,
                "this token does not allow this operation on this group",
            ),
        };
        Err(Error::new(kind, text))
    }
}

/// Returns the name of the group in the path, or an empty text if the route has none.
pub(super) async fn group_name(request: &mut Parts) -> Result<String, Error> {
    #[derive(serde::Deserialize)]
    struct Named {
        #[serde(default)]
        name: String,
    }
    let path = Path::<Named>::from_request_parts(request, &()).await;
    path.map(|it| it.0.name)
        .map_err(|it| Error::invalid(it.body_text()))
}

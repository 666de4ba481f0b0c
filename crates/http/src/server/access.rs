//! Who may use a route.

use std::fmt;
use std::net::IpAddr;
use std::sync::{Arc, PoisonError, RwLock};

use axum::http::header::{AUTHORIZATION, HOST, ORIGIN};
use axum::http::request::Parts;
use axum::http::uri::Authority;
use axum::http::{HeaderMap, Method};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use subtle::ConstantTimeEq;

use crate::error::{Error, ErrorKind};
use crate::files::{TOKEN_RULE, is_token};

/// The users for which a route is meant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Caller,
    /// A caller, or another user that the function of [`Api::authorize`](crate::Api::authorize)
    /// accepts.
    Tenant,
    Operator,
    /// An operator, or a program that only looks.
    Monitor,
    /// Each user with a token of the server.
    Any,
    /// Also a load balancer.
    Probe,
    /// The route checks its users itself.
    Open,
}

/// The tokens of callers, of operators and of monitors.
pub(super) type Tokens = [Vec<String>; 3];

/// The credentials that the routes need. With each choice, pages of other sites cannot make calls.
#[derive(Clone)]
pub struct Access {
    rule: Rule,
    has_open_probes: bool,
}

#[derive(Clone)]
enum Rule {
    Tokens(Arc<RwLock<Tokens>>),
    Local,
    Open,
}

impl fmt::Debug for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.rule {
            Rule::Tokens(_) => "Access::tokens(..)",
            Rule::Local => "Access::local()",
            Rule::Open => "Access::open()",
        })
    }
}

impl Access {
    /// Requires a token for each route. The token of a caller opens no route of operators, and the
    /// other way round.
    ///
    /// A request has the header `Authorization: Bearer TOKEN`. A browser asks for the token as a
    /// password, with any user name.
    ///
    /// # Errors
    ///
    /// If a token is in both lists, has fewer than 16 characters, or has others than visible ASCII.
    pub fn tokens(
        callers: impl IntoIterator<Item = impl Into<String>>,
        operators: impl IntoIterator<Item = impl Into<String>>,
    ) -> Result<Self, Error> {
        Self::of_tokens([list(callers), list(operators), Vec::new()])
    }

    pub(super) fn of_tokens(tokens: Tokens) -> Result<Self, Error> {
        check_tokens(&tokens)?;
        Ok(Self::of(Rule::Tokens(Arc::new(tokens.into()))))
    }

    /// Adds tokens for monitoring. They open the probes, the metrics, the page and the reports that
    /// it shows, but no backup and no change.
    ///
    /// # Errors
    ///
    /// The same errors as [`tokens`](Self::tokens). Also if the other routes need no tokens.
    pub fn monitors(
        self,
        tokens: impl IntoIterator<Item = impl Into<String>>,
    ) -> Result<Self, Error> {
        let Rule::Tokens(_) = self.rule else {
            return Err(Error::invalid("monitors need `Access::tokens`"));
        };
        let [callers, operators, _] = self.current_tokens();
        let Self { rule, .. } = Self::of_tokens([callers, operators, list(tokens)])?;
        Ok(Self { rule, ..self })
    }

    /// Requires no credentials, for a server that listens only on this machine. Requests must name
    /// it as `localhost` or by a loopback address.
    #[must_use]
    pub const fn local() -> Self {
        Self::of(Rule::Local)
    }

    /// Requires no credentials. Use this behind your own check, or in a network that you trust.
    #[must_use]
    pub const fn open() -> Self {
        Self::of(Rule::Open)
    }

    /// Lets `/live` and `/ready` answer without a token, for load balancers that cannot send one.
    /// These routes show only their status code and one word.
    #[must_use]
    pub const fn open_probes(mut self) -> Self {
        self.has_open_probes = true;
        self
    }

    const fn of(rule: Rule) -> Self {
        Self {
            rule,
            has_open_probes: false,
        }
    }

    fn with_tokens<T>(&self, read: impl FnOnce(&Tokens) -> T) -> Option<T> {
        match &self.rule {
            Rule::Tokens(all) => Some(read(&all.read().unwrap_or_else(PoisonError::into_inner))),
            Rule::Local | Rule::Open => None,
        }
    }

    pub(super) fn current_tokens(&self) -> Tokens {
        self.with_tokens(Tokens::clone).unwrap_or_default()
    }

    /// Changes the tokens of this value and of its clones. Returns whether they have differed.
    pub(super) fn replace_tokens(&self, tokens: Tokens) -> Result<bool, Error> {
        let (Rule::Tokens(own), Some(true)) = (&self.rule, self.with_tokens(|it| *it != tokens))
        else {
            return Ok(false);
        };
        check_tokens(&tokens)?;
        *own.write().unwrap_or_else(PoisonError::into_inner) = tokens;
        Ok(true)
    }

    pub(super) fn is_caller(&self, token: Option<&str>) -> bool {
        self.with_tokens(|it| contains(&it[..1], token))
            .unwrap_or(true)
    }

    pub(super) fn check(&self, role: Role, request: &Parts) -> Result<(), Error> {
        let forbidden = |text| Err(Error::new(ErrorKind::Forbidden, text));
        if is_from_other_site(request, role) {
            return forbidden("pages of other sites cannot use this server");
        }
        match &self.rule {
            // A site can let its own name point to this machine.
            Rule::Local if !names_this_machine(request) => {
                forbidden("this server has no tokens, so call it as `localhost` or `127.0.0.1`")
            }
            Rule::Tokens(_) if role == Role::Probe && self.has_open_probes => Ok(()),
            Rule::Local | Rule::Open | Rule::Tokens(_) => {
                let check =
                    |all: &Tokens| check_token(all, role, token_in(&request.headers).as_deref());
                self.with_tokens(check).unwrap_or(Ok(()))
            }
        }
    }
}

fn list(tokens: impl IntoIterator<Item = impl Into<String>>) -> Vec<String> {
    tokens.into_iter().map(Into::into).collect()
}

fn check_tokens(all: &Tokens) -> Result<(), Error> {
    if !all.iter().flatten().all(|it| is_token(it)) {
        return Err(Error::invalid(TOKEN_RULE));
    }
    let [callers, operators, monitors] = all;
    let share = |first: &[String], second: &[String]| first.iter().any(|it| second.contains(it));
    let whose = match share(callers, operators) {
        true => "callers and operators",
        false if share(monitors, callers) || share(monitors, operators) => {
            "monitors and another role"
        }
        false => return Ok(()),
    };
    Err(Error::invalid(format!(
        "{whose} have the same token. Give them different ones"
    )))
}

fn contains(lists: &[Vec<String>], given: Option<&str>) -> bool {
    let given = given.unwrap_or_default().as_bytes();
    lists
        .iter()
        .flatten()
        .any(|it| it.as_bytes().ct_eq(given).into())
}

fn check_token(all: &Tokens, role: Role, given: Option<&str>) -> Result<(), Error> {
    let (is_allowed, whose) = match role {
        Role::Caller => (contains(&all[..1], given), "a caller"),
        Role::Tenant => (!contains(&all[1..], given), "a caller"),
        Role::Operator => (contains(&all[1..2], given), "an operator"),
        Role::Monitor => (contains(&all[1..], given), "an operator or a monitor"),
        Role::Any | Role::Probe => (contains(all, given), "a caller or an operator"),
        Role::Open => return Ok(()),
    };
    let text = match given {
        _ if is_allowed => return Ok(()),
        Some(_) => format!("this is not the token of {whose}"),
        None => format!(
            "send the token of {whose}, as `Authorization: Bearer TOKEN`. `almadiactl` has --token-file"
        ),
    };
    Err(Error::new(ErrorKind::Unauthorized, text))
}

pub(super) fn token_in(headers: &HeaderMap) -> Option<String> {
    let (scheme, value) = headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    let token = match scheme.eq_ignore_ascii_case("basic") {
        true => {
            let pair = String::from_utf8(BASE64_STANDARD.decode(value.trim()).ok()?).ok()?;
            pair.split_once(':')?.1.to_owned()
        }
        false => (scheme.eq_ignore_ascii_case("bearer")).then(|| value.trim().to_owned())?,
    };
    Some(token).filter(|it| !it.is_empty())
}

fn authority(request: &Parts) -> Option<&str> {
    let header = request.headers.get(HOST).and_then(|it| it.to_str().ok());
    header.or(request.uri.authority().map(Authority::as_str))
}

fn names_this_machine(request: &Parts) -> bool {
    let authority = authority(request).and_then(|it| it.parse::<Authority>().ok());
    authority.is_some_and(|it| {
        let address = it.host().trim_matches(['[', ']']).parse::<IpAddr>();
        it.host().eq_ignore_ascii_case("localhost") || address.is_ok_and(|it| it.is_loopback())
    })
}

/// A link on another site can still lead to the page, or to an open route.
fn is_from_other_site(request: &Parts, role: Role) -> bool {
    let header = |name| request.headers.get(name).map(|it| it.as_bytes());
    let opens_page = request.method == Method::GET
        && (request.uri.path() == "/" || role == Role::Open)
        && header("sec-fetch-dest") == Some(b"document");
    match (header("sec-fetch-site"), header(ORIGIN.as_str())) {
        (Some(b"same-origin" | b"none"), _) | (None, None) => false,
        (Some(_), _) => !opens_page,
        (None, Some(origin)) => {
            let own = origin
                .strip_prefix(b"https://")
                .or(origin.strip_prefix(b"http://"));
            own.is_none() || own != authority(request).map(str::as_bytes)
        }
    }
}

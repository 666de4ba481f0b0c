//! Who may use a route.

use std::fmt;
use std::net::IpAddr;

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
    Operator,
    /// Both of them.
    Either,
    /// Both of them, and a load balancer.
    Probe,
}

/// The credentials that the routes need. With each choice, pages of other sites cannot make calls.
#[derive(Clone)]
pub struct Access {
    rule: Rule,
    has_open_probes: bool,
}

#[derive(Clone)]
enum Rule {
    Tokens([Vec<String>; 2]),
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
    /// Requires a token for each route. The token of a caller opens no route of operators, and the other way round.
    ///
    /// A request has the header `Authorization: Bearer TOKEN`. A browser asks for the token as a password, with any user name.
    ///
    /// # Errors
    ///
    /// If a token is in both lists, has fewer than 16 characters, or has others than visible ASCII.
    pub fn tokens(
        callers: impl IntoIterator<Item = impl Into<String>>,
        operators: impl IntoIterator<Item = impl Into<String>>,
    ) -> Result<Self, Error> {
        let callers: Vec<String> = callers.into_iter().map(Into::into).collect();
        let operators: Vec<String> = operators.into_iter().map(Into::into).collect();
        if !callers.iter().chain(&operators).all(|it| is_token(it)) {
            return Err(Error::invalid(TOKEN_RULE));
        }
        if callers.iter().any(|it| operators.contains(it)) {
            return Err(Error::invalid(
                "callers and operators have the same token. Give them different ones",
            ));
        }
        Ok(Self::of(Rule::Tokens([callers, operators])))
    }

    /// Requires no credentials, for a server that listens only on this machine. Requests must name it as `localhost` or by a loopback address.
    #[must_use]
    pub const fn local() -> Self {
        Self::of(Rule::Local)
    }

    /// Requires no credentials. Use this behind your own check, or in a network that you trust.
    #[must_use]
    pub const fn open() -> Self {
        Self::of(Rule::Open)
    }

    /// Lets `/live` and `/ready` answer without a token, for load balancers that cannot send one. These routes show only their status code
    /// and one word.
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

    pub(super) fn check(&self, role: Role, request: &Parts) -> Result<(), Error> {
        let forbidden = |text| Err(Error::new(ErrorKind::Forbidden, text));
        if is_from_other_site(request) {
            return forbidden("pages of other sites cannot use this server");
        }
        match &self.rule {
            // A site can let its own name point to this machine.
            Rule::Local if !names_this_machine(request) => {
                forbidden("this server has no tokens, so call it as `localhost` or `127.0.0.1`")
            }
            Rule::Local | Rule::Open => Ok(()),
            Rule::Tokens(_) if role == Role::Probe && self.has_open_probes => Ok(()),
            Rule::Tokens(all) => {
                let (lists, whose) = match role {
                    Role::Caller => (&all[..1], "a caller"),
                    Role::Operator => (&all[1..], "an operator"),
                    Role::Either | Role::Probe => (&all[..], "a caller or an operator"),
                };
                let given = token_in(&request.headers).unwrap_or_default();
                let mut tokens = lists.iter().flatten();
                match tokens.any(|it| it.as_bytes().ct_eq(&given).into()) {
                    true => Ok(()),
                    false if !given.is_empty() => Err(Error::new(
                        ErrorKind::Unauthorized,
                        format!("this is not the token of {whose}"),
                    )),
                    false => Err(Error::new(
                        ErrorKind::Unauthorized,
                        format!(
                            "send the token of {whose}, as `Authorization: Bearer TOKEN`. `almadiactl` has --token-file"
                        ),
                    )),
                }
            }
        }
    }
}

fn token_in(headers: &HeaderMap) -> Option<Vec<u8>> {
    let (scheme, value) = headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    if scheme.eq_ignore_ascii_case("basic") {
        let mut pair = BASE64_STANDARD.decode(value.trim()).ok()?;
        return Some(pair.split_off(pair.iter().position(|&it| it == b':')? + 1));
    }
    scheme
        .eq_ignore_ascii_case("bearer")
        .then(|| value.trim().into())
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

/// A link on another site can still lead to the page.
fn is_from_other_site(request: &Parts) -> bool {
    let header = |name| request.headers.get(name).map(|it| it.as_bytes());
    let opens_page = request.method == Method::GET
        && request.uri.path() == "/"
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

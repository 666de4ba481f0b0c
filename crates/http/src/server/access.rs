//! Who may use a route.

use std::fmt;
use std::net::IpAddr;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};

use axum::http::header::{ACCEPT_LANGUAGE, AUTHORIZATION, HOST, ORIGIN};
use axum::http::request::Parts;
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderName, Method};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use subtle::ConstantTimeEq;

use super::own_token;
use crate::error::{Error, ErrorKind};
use crate::files::{TOKEN_RULE, is_token};

const FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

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

/// The tokens of each sort of user, at the following positions.
pub(super) type Tokens = [Vec<String>; 3];
const CALLERS: usize = 0;
pub(super) const OPERATORS: usize = 1;
const MONITORS: usize = 2;

/// The credentials that the routes need.
///
/// With each choice, the routes of [`Api::admin`](crate::Api::admin) need a token, and pages of
/// other sites cannot make calls. Without tokens for operators, the server creates one in
/// `~/.almadia-token`, where `almadiactl` finds it.
#[derive(Clone)]
pub struct Access {
    rule: Rule,
    tokens: Arc<RwLock<Tokens>>,
    has_open_probes: bool,
    /// If this is set, it replaces the check of [`Rule::Local`].
    names: Option<Names>,
}

/// Returns whether a host name is one of this server.
pub(super) type Names = Arc<dyn Fn(&str) -> bool + Send + Sync>;

/// What callers and probes need. An address proves nothing about an operator, because a proxy on
/// this machine passes on the requests of strangers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Rule {
    Tokens,
    Local,
    Open,
}

// The function for the names only reads, so a panic in it leaves nothing half changed.
impl UnwindSafe for Access {}
impl RefUnwindSafe for Access {}

impl fmt::Debug for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.rule {
            Rule::Tokens => "Access::tokens(..)",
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
        Self::of(Rule::Tokens)
            .with(CALLERS, callers)?
            .with(OPERATORS, operators)
    }

    /// Sets the tokens of operators, in place of the one that the server would create.
    ///
    /// # Errors
    ///
    /// The same errors as [`tokens`](Self::tokens).
    pub fn operators(
        self,
        tokens: impl IntoIterator<Item = impl Into<String>>,
    ) -> Result<Self, Error> {
        self.with(OPERATORS, tokens)
    }

    /// Adds tokens for monitoring. They open the probes, the metrics, the page and the reports that
    /// it shows, but no backup and no change.
    ///
    /// # Errors
    ///
    /// The same errors as [`tokens`](Self::tokens).
    pub fn monitors(
        self,
        tokens: impl IntoIterator<Item = impl Into<String>>,
    ) -> Result<Self, Error> {
        self.with(MONITORS, tokens)
    }

    /// Requires no token of callers, for a server that listens only on this machine. Requests must
    /// name it as `localhost` or by a loopback address.
    #[must_use]
    pub fn local() -> Self {
        Self::of(Rule::Local)
    }

    /// Requires no token of callers. Use this behind your own check, or in a network that you
    /// trust.
    #[must_use]
    pub fn open() -> Self {
        Self::of(Rule::Open)
    }

    /// Lets `/live`, `/ready` and `/caught-up` answer without a token, for load balancers that
    /// cannot send one. These routes show only their status code and one word.
    #[must_use]
    pub const fn open_probes(mut self) -> Self {
        self.has_open_probes = true;
        self
    }

    pub(super) fn of(rule: Rule) -> Self {
        Self {
            rule,
            tokens: Arc::default(),
            has_open_probes: false,
            names: None,
        }
    }

    /// Lets web pages use these names and all IP addresses, and other programs any name.
    pub(super) fn with_names(mut self, names: Names) -> Self {
        self.names = Some(names).filter(|_| !self.needs_tokens());
        self
    }

    /// Replaces the list at this position of [`Tokens`]. Clones keep their tokens.
    fn with(
        self,
        at: usize,
        list: impl IntoIterator<Item = impl Into<String>>,
    ) -> Result<Self, Error> {
        let mut all = self.current_tokens().clone();
        all[at] = list.into_iter().map(Into::into).collect();
        check_tokens(&all)?;
        let tokens = Arc::new(all.into());
        Ok(Self { tokens, ..self })
    }

    /// Adds the token that the server creates, unless there are tokens for operators.
    pub(super) fn or_own_token(self) -> Self {
        if !self.current_tokens()[OPERATORS].is_empty() {
            return self;
        }
        let completed = own_token::read(None).and_then(|it| self.clone().operators(it));
        completed.unwrap_or_else(|error| {
            tracing::warn!(
                "operators have no access, unless you call `Access::operators`: {error}"
            );
            self
        })
    }

    pub(super) fn current_tokens(&self) -> RwLockReadGuard<'_, Tokens> {
        self.tokens.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes the tokens of this value and of its clones. Returns whether they have differed.
    pub(super) fn replace_tokens(&self, tokens: Tokens) -> Result<bool, Error> {
        if *self.current_tokens() == tokens {
            return Ok(false);
        }
        check_tokens(&tokens)?;
        *self.tokens.write().unwrap_or_else(PoisonError::into_inner) = tokens;
        Ok(true)
    }

    pub(super) fn needs_tokens(&self) -> bool {
        self.rule == Rule::Tokens
    }

    pub(super) fn is_caller(&self, token: Option<&str>) -> bool {
        !self.needs_tokens() || contains(&self.current_tokens(), &[CALLERS], token)
    }

    pub(super) fn is_operator_or_monitor(&self, token: Option<&str>) -> bool {
        contains(&self.current_tokens(), &[OPERATORS, MONITORS], token)
    }

    pub(super) fn check(&self, role: Role, request: &Parts) -> Result<(), Error> {
        let forbidden = |text| Err(Error::new(ErrorKind::Forbidden, text));
        if is_from_other_site(request, role) {
            return forbidden("pages of other sites cannot use this server");
        }
        // A site can let its own name point to this machine.
        if let Some(is_own) = &self.names {
            let is_known = |host: &str| host.parse::<IpAddr>().is_ok() || is_own(host);
            if is_from_browser(request) && !has_host(request, is_known) {
                return forbidden(
                    "open this page with the IP address of the server, or with a name in its certificate",
                );
            }
        } else if self.rule == Rule::Local && !has_host(request, is_loopback) {
            return forbidden(
                "this server has no tokens for callers, so call it as `localhost` or `127.0.0.1`",
            );
        }
        let needs_token = match role {
            Role::Operator | Role::Monitor => true,
            Role::Probe if self.has_open_probes => false,
            Role::Caller | Role::Tenant | Role::Any | Role::Probe | Role::Open => {
                self.needs_tokens()
            }
        };
        if !needs_token {
            return Ok(());
        }
        let token = token_in(&request.headers);
        check_token(&self.current_tokens(), role, token.as_deref())
    }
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

fn contains(all: &Tokens, lists: &[usize], given: Option<&str>) -> bool {
    let given = given.unwrap_or_default().as_bytes();
    lists
        .iter()
        .flat_map(|&at| &all[at])
        .any(|it| it.as_bytes().ct_eq(given).into())
}

fn check_token(all: &Tokens, role: Role, given: Option<&str>) -> Result<(), Error> {
    let (is_allowed, whose) = match role {
        Role::Caller => (contains(all, &[CALLERS], given), "a caller"),
        Role::Tenant => (!contains(all, &[OPERATORS, MONITORS], given), "a caller"),
        Role::Operator => (contains(all, &[OPERATORS], given), "an operator"),
        Role::Monitor => (
            contains(all, &[OPERATORS, MONITORS], given),
            "an operator or a monitor",
        ),
        Role::Any | Role::Probe => (
            contains(all, &[CALLERS, OPERATORS, MONITORS], given),
            "a caller or an operator",
        ),
        Role::Open => return Ok(()),
    };
    let mut text = match given {
        _ if is_allowed => return Ok(()),
        Some(_) => format!("this is not the token of {whose}"),
        None => format!("send the token of {whose}, as `Authorization: Bearer TOKEN`"),
    };
    if matches!(role, Role::Operator | Role::Monitor) {
        text += ". The server reads it from `operator_tokens`, or else from `own_token_file`, by default `~/.almadia-token` of its user. \
                 `almadiactl` has --token-file, and a browser asks for it as the password";
    }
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

fn is_loopback(host: &str) -> bool {
    host.parse::<IpAddr>().is_ok_and(|it| it.is_loopback())
}

/// Returns whether a request names the server as `localhost`, or by a host that `fits`.
fn has_host(request: &Parts, fits: impl Fn(&str) -> bool) -> bool {
    let authority = authority(request).and_then(|it| it.parse::<Authority>().ok());
    authority.is_some_and(|it| {
        it.host().eq_ignore_ascii_case("localhost") || fits(it.host().trim_matches(['[', ']']))
    })
}

/// Without TLS, a GET of a page has neither an origin nor the headers `Sec-Fetch-*`. But a browser
/// always names its languages, and a page cannot remove that header. The `fetch` of Node.js also
/// names them, but adds `Sec-Fetch-Mode`, which a page cannot set.
fn is_from_browser(request: &Parts) -> bool {
    let (headers, is_get) = (
        &request.headers,
        matches!(request.method, Method::GET | Method::HEAD),
    );
    headers.contains_key(ORIGIN)
        || headers.contains_key(FETCH_SITE)
        || is_get
            && headers.contains_key(ACCEPT_LANGUAGE)
            && !headers.contains_key("sec-fetch-mode")
}

/// A link on another site can still lead to the page, or to an open route.
fn is_from_other_site(request: &Parts, role: Role) -> bool {
    let header = |name: HeaderName| request.headers.get(name).map(|it| it.as_bytes());
    let opens_page = request.method == Method::GET
        && (request.uri.path() == "/" || role == Role::Open)
        && header(HeaderName::from_static("sec-fetch-dest")) == Some(b"document");
    match (header(FETCH_SITE), header(ORIGIN)) {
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

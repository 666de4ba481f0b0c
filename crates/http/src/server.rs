//! The routes of a host, and their server.
//!
//! The way of a request:
//!
//! 1. `listener` accepts its connection, within the `budget`. `connection` serves it over a
//!    `socket`, for the times that its `seat` allows.
//! 2. `gate` checks its origin and its token with `access`, for the role that `routes` names. That
//!    table becomes the `router` and the `openapi` document. For a group, it asks the function of
//!    the user (`tenants`).
//! 3. `calls`, `watches` or `admin` receives the `body`. `format` decodes it, with the checks in
//!    `depth` and `unchanged`.
//! 4. `services` finds the group, and hides its type, as `feeds` does for its feed. Queries wait for
//!    their `turns`, and subscribers share `channels`.
//! 5. `failure` turns an error of the host into a response, and `refusal` counts those of the
//!    server.
//!
//! `monitoring` has the routes for probes and for people, and `catch_up` the state of one probe.
//! `own` guards the routes of the user.
//! `settings` and `config` describe a process, `credentials` renews its tokens and its certificate,
//! `own_token` creates a token for its operators, and `stopping` ends it.

mod access;
mod admin;
mod body;
mod budget;
mod calls;
mod catch_up;
mod channels;
mod config;
mod connection;
mod credentials;
mod depth;
mod events;
mod failure;
mod feeds;
mod format;
mod gate;
mod listener;
mod monitoring;
mod openapi;
mod own;
mod own_token;
mod refusal;
mod resources;
mod router;
mod routes;
mod seat;
mod services;
mod settings;
mod socket;
mod stopping;
mod tenants;
mod turns;
mod unchanged;
mod watches;

use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use almadia_host::{Feed, Machine, Placeable, Policy, Replicated, Service, ServiceHandle};
use axum::Router;
use axum::http::request::Parts;
use axum::response::Response;
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{Either, select};

pub use self::access::Access;
use self::access::Role;
use self::budget::Process;
pub use self::config::{Limits, ServerConfig};
use self::credentials::Credentials;
use self::gate::{Gate, Protocol};
use self::listener::Listener;
pub use self::monitoring::page_with_map;
use self::openapi::Schemas;
pub use self::resources::raise_file_limit;
use self::routes::Guard;
use self::services::Services;
pub use self::settings::Settings;
use self::stopping::Signals;
use self::tenants::Authorize;
pub use self::tenants::{Attempt, Operation};
use crate::error::Error;
use crate::metrics::Metrics;

/// The default of [`ServerConfig::stop_delay`].
const STOP_DELAY: Duration = Duration::from_secs(5);

type Wrapper = Box<dyn FnOnce(Router) -> Router + Send + Sync>;

/// The routes of one host. Only the services that you name are reachable.
///
/// The server refuses a body whose content it would lose: an unknown field, a duplicate key of a
/// map, or a number that does not fit. It rounds a float to its type. Inside `tag`, `untagged` and
/// `flatten`, an alias looks like an unknown field, so the server decodes the body again to test
/// it. It refuses a body with more than 32 different ones. Except in a GET, it also refuses unknown
/// parameters.
#[must_use = "nothing is served before `serve` or `router`"]
pub struct Api<M> {
    host: Replicated<M>,
    services: Services,
    admin: Option<Guard>,
    authorize: Option<Authorize>,
    own: Vec<(Router, Role)>,
    own_protocol: Option<Protocol>,
    listener: Option<std::net::TcpListener>,
    wrappers: Vec<Wrapper>,
    schemas: Schemas,
}

impl<M> fmt::Debug for Api<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Api")
            .field("host", &self.host)
            .finish_non_exhaustive()
    }
}

impl<M: Machine> Api<M> {
    /// Begins with the routes for probes. Pass the handle that has started the host.
    pub fn new(host: &Replicated<M>) -> Self {
        Self {
            host: host.clone(),
            services: Services::new(host.placement()),
            admin: None,
            authorize: None,
            own: Vec::new(),
            own_protocol: None,
            listener: None,
            wrappers: Vec::new(),
            schemas: Schemas::default(),
        }
    }

    /// Lets callers reach the placed groups of a [kind](almadia_host::HostBuilder::kind), under
    /// their names.
    ///
    /// Callers can send every command. Tenants must not send those of timers and of effects, which
    /// only you can tell from the others. So with [`authorize`](Self::authorize), these groups
    /// refuse all commands: use [`kind_with`](Self::kind_with) then.
    pub fn kind<S>(mut self, kind: impl Into<String>) -> Self
    where
        S: Service + Placeable<Question: Send, Answer: Send>,
    {
        self.services.add_kind::<S>(kind.into(), None);
        self
    }

    /// Like [`kind`](Self::kind), but refuses each command for which `is_public` returns false. Use
    /// this for the commands of timers and of effects.
    pub fn kind_with<S>(
        mut self,
        kind: impl Into<String>,
        is_public: fn(&S::Command) -> bool,
    ) -> Self
    where
        S: Service + Placeable<Question: Send, Answer: Send>,
    {
        self.services.add_kind::<S>(kind.into(), Some(is_public));
        self
    }

    /// Lets callers reach a service that is not placed, under this name. It hides a placed group
    /// with the same name.
    ///
    /// As for [`kind`](Self::kind), commands need [`service_with`](Self::service_with) if the API
    /// has [`authorize`](Self::authorize).
    pub fn service<S>(mut self, name: impl Into<String>, service: &ServiceHandle<S>) -> Self
    where
        S: Service + Placeable<Question: Send, Answer: Send>,
    {
        self.services.add(name.into(), service.clone(), None);
        self
    }

    /// Like [`service`](Self::service), but refuses each command for which `is_public` returns
    /// false.
    pub fn service_with<S>(
        mut self,
        name: impl Into<String>,
        service: &ServiceHandle<S>,
        is_public: fn(&S::Command) -> bool,
    ) -> Self
    where
        S: Service + Placeable<Question: Send, Answer: Send>,
    {
        self.services
            .add(name.into(), service.clone(), Some(is_public));
        self
    }

    /// Lets callers subscribe to the [`Feed`] of each group with the service `S`, if they may query
    /// it. Placed groups also need [`HostBuilder::feed`](almadia_host::HostBuilder::feed).
    pub fn feed<S>(mut self) -> Self
    where
        S: Service + Placeable<Question: Send, Answer: Send> + Feed,
    {
        self.services.feeds.push(feeds::find_feed::<S>);
        self
    }

    /// Adds the commands, replies, queries and answers of a service to the OpenAPI document. Call
    /// this for each service of the API.
    ///
    /// This needs the feature `schemars`. Hide the commands that callers may not send with
    /// `#[schemars(skip)]`.
    #[cfg(feature = "schemars")]
    pub fn describe<S>(mut self) -> Self
    where
        S: Service<Command: schemars::JsonSchema, Reply: schemars::JsonSchema>
            + Placeable<Question: schemars::JsonSchema, Answer: schemars::JsonSchema>,
    {
        self.schemas.add::<S>();
        self
    }

    /// Lets `decide` choose which requests reach a group. By default, each token of a caller opens
    /// all groups, and no other token does.
    ///
    /// The function sees each [`Operation`] before its body, and a watch or a subscription again
    /// before each further message. It never sees the token of an operator or of a monitor. After `false`, the status is
    /// 401 without a token, and 403 with one. An error becomes the response, so `?` turns a failed
    /// query of another group into 503.
    ///
    /// Only groups of [`kind_with`](Self::kind_with) and [`service_with`](Self::service_with) then
    /// accept commands. `/id` and `/openapi.json` still need a token from the files of the server.
    ///
    /// ```no_run
    /// # fn with(api: almadia_http::Api<()>) -> almadia_http::Api<()> {
    /// // Each tenant reaches the group whose name is the digest of its token.
    /// api.authorize(async |it| Ok(it.token_digest().as_ref() == Some(&it.group)))
    /// # }
    /// ```
    pub fn authorize<F>(mut self, decide: impl Fn(Attempt) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<bool, Error>> + Send + 'static,
    {
        self.authorize = Some(Arc::new(move |attempt| decide(attempt).boxed()));
        self
    }

    /// Lets callers create groups of a [kind](Self::kind) with `PUT /groups/{name}`. Use
    /// [`authorize`](Self::authorize) to choose which ones.
    ///
    /// The number of groups has no limit, so a public service should allow this only for known
    /// users. A new name cannot contain `/`, `\` or a control character, because proxies change or
    /// refuse such paths.
    pub fn creatable(mut self, kind: impl Into<String>, policy: Policy) -> Self {
        self.services.creatable.push((kind.into(), policy));
        self
    }

    /// Adds your own routes, which have the TLS and the limits of the server. A stop waits for
    /// them.
    ///
    /// They need the token of a caller, unless [`authorize`](Self::authorize) decides. It takes the
    /// parameter `{name}` as the group.
    ///
    /// A POST or a PATCH that fails after a possible effect gets
    /// [`OutcomeUnknown`](crate::ErrorKind::OutcomeUnknown), so that no client repeats it.
    ///
    /// A handler can return an [`Error`], and can extract `ConnectInfo<SocketAddr>`. The fallback
    /// of your router is not used. As in axum, serving panics if two routes have the same path and
    /// method.
    pub fn routes(mut self, routes: Router) -> Self {
        self.own.push((routes, Role::Tenant));
        self
    }

    /// Like [`routes`](Self::routes), but the routes need no token. Use this for a sign-up, or for
    /// routes that check their own credentials.
    pub fn open_routes(mut self, routes: Router) -> Self {
        self.own.push((routes, Role::Open));
        self
    }

    /// Replaces all routes by `answer`, for a program with a protocol of its own. It gets each request
    /// with its whole body, within the limits of the server. If the server has tokens, a request needs
    /// that of a caller, also for your probes and metrics.
    /// `answer` has no time limit, and continues if its client disconnects.
    ///
    /// A client that has sent no request yet, or that stops reading a response, counts as
    /// [idle](Limits::idle_timeout).
    ///
    /// When the server refuses a request with a valid head, for example at a limit, `describe` can
    /// return the response in the format of your protocol.
    ///
    /// Serving panics if you also call [`authorize`](Self::authorize) or [`wrap`](Self::wrap), whose
    /// checks would not run. Make such checks in `answer`.
    ///
    /// Without files for tokens, a browser must name the server by an IP address, as `localhost`, as
    /// in [`listen`](ServerConfig::listen), or as in its certificate. Other programs may use any name.
    /// With [`router`](Self::router), its [`Access`] decides, as for all routes.
    pub fn own_protocol<F: Future<Output = Response> + Send + 'static>(
        mut self,
        answer: impl Fn(Parts, Bytes) -> F + Send + Sync + 'static,
        describe: fn(&Error) -> Option<Response>,
    ) -> Self {
        let answer = Box::new(move |head, body| answer(head, body).boxed());
        self.own_protocol = Some(Protocol { answer, describe });
        self
    }

    /// Accepts connections on this socket, and does not bind [`listen`](ServerConfig::listen).
    pub fn listener(mut self, socket: std::net::TcpListener) -> Self {
        self.listener = Some(socket);
        self
    }

    /// Lets `change` add layers around all routes, as in `wrap(|it| it.layer(layer))`. They run
    /// before the checks of tokens and of bodies.
    pub fn wrap(mut self, change: impl FnOnce(Router) -> Router + Send + Sync + 'static) -> Self {
        self.wrappers.push(Box::new(change));
        self
    }

    /// Adds the routes for operators, their page, and the metrics. Installs the
    /// [recorder](Metrics::global) if the process has none.
    ///
    /// These routes need a token at every address. Without
    /// [`operator_tokens`](ServerConfig::operator_tokens), the server creates one.
    pub fn admin(self) -> Self {
        self.admin_with(|_| Ok(()))
    }

    /// Like [`admin`](Self::admin), but passes the `operationId` of each request of an operator to
    /// `check`. An error refuses the request with its text. Use this for the procedures that your
    /// program carries out in its own way.
    pub fn admin_with(
        mut self,
        check: impl Fn(&str) -> Result<(), String> + Send + Sync + 'static,
    ) -> Self {
        Metrics::global();
        // The host has started without this recorder.
        almadia_host::register_counters();
        self.admin = Some(Arc::new(check));
        self
    }

    /// Returns the routes for your own server. That server has to provide TLS, and to limit its
    /// connections.
    pub fn router(mut self, access: Access, limits: Limits) -> Router {
        let limits = Limits {
            watches: limits.watches,
            ..Process::own().fit(limits)
        };
        let access = match self.admin {
            Some(_) => access.or_own_token(),
            None => access,
        };
        let access = (access, self.authorize.clone());
        let gate = Gate::new(access, limits, Duration::ZERO, self.own_protocol.take());
        self.assemble(&gate, |it| it)
    }

    /// `complete` sees the router before the layers of the user.
    fn assemble(self, gate: &Arc<Gate>, complete: fn(Router) -> Router) -> Router {
        refusal::register_counter();
        if gate.own_protocol.is_some() {
            assert!(
                self.authorize.is_none() && self.wrappers.is_empty(),
                "`own_protocol` runs neither `authorize` nor `wrap`. Make these checks in its function"
            );
            return own::router_of(Arc::clone(gate));
        }
        let (host, services) = (self.host.admin(), Arc::new(self.services));
        let mut all = calls::routes(&host, gate, Arc::clone(&services), &self.schemas);
        all.extend(monitoring::probes(&host, Arc::clone(gate)));
        if let Some(guard) = self.admin {
            let mut own = monitoring::pages();
            own.extend(admin::routes(self.host, services, Arc::clone(gate)));
            all.extend(own.into_iter().map(|it| it.guarded(Arc::clone(&guard))));
        }
        let own = self
            .own
            .into_iter()
            .map(|(routes, role)| own::guarded(routes, role, gate));
        let router = complete(own.fold(router::router(all, self.schemas, gate), Router::merge));
        self.wrappers
            .into_iter()
            .fold(router, |router, wrap| wrap(router))
    }

    /// Serves the routes until the host stops.
    ///
    /// At SIGTERM, the host stops being ready, and serves for
    /// [`stop_delay`](ServerConfig::stop_delay). Then it finishes its calls, hands over its groups,
    /// and stops. With the default settings, this takes at most 27 seconds. SIGINT omits the delay.
    ///
    /// The running calls have [`Limits::timeout`] to finish, and the handover has ten seconds. The
    /// host ignores SIGHUP.
    ///
    /// # Errors
    ///
    /// If a setting or a file cannot be used, or if the host has failed. Also if other machines can
    /// reach the address, and TLS or tokens are missing without
    /// [`insecure`](ServerConfig::insecure).
    pub async fn serve(self, config: ServerConfig) -> Result<(), Error> {
        let (signals, host) = (Signals::new()?, self.host.clone());
        let end = |gate: Arc<Gate>| async move {
            let states = monitoring::log_states(host.admin());
            match select(pin!(signals.end_of(&host, &gate.stop)), pin!(states)).await {
                Either::Left((result, _)) => result,
                Either::Right((never, _)) => match never {},
            }
        };
        self.run(config, end).await?
    }

    /// Serves the routes until `end` completes, and returns its result. This handles no signals,
    /// and does not stop the host.
    ///
    /// # Errors
    ///
    /// If a setting or a file cannot be used, as for [`serve`](Self::serve).
    pub async fn serve_until<T>(
        self,
        config: ServerConfig,
        end: impl Future<Output = T>,
    ) -> Result<T, Error> {
        self.run(config, |_| end).await
    }

    async fn run<F: Future>(
        mut self,
        config: ServerConfig,
        end: impl FnOnce(Arc<Gate>) -> F,
    ) -> Result<F::Output, Error> {
        let listener = Listener::open(&config, self.listener.take()).await?;
        let (address, limits) = (listener.address, Process::own().fit(config.limits));
        self.services.check()?;
        let (has_tenants, has_operators) = (self.authorize.is_some(), self.admin.is_some());
        let credentials = Credentials::read(&config, address, has_tenants, has_operators)?;
        let usual_delay = STOP_DELAY * u32::from(!address.ip().is_loopback());
        let access = match self.own_protocol.is_some() {
            true => credentials.access.clone().with_names(credentials.names()),
            false => credentials.access.clone(),
        };
        let (access, delay) = (
            (access, self.authorize.clone()),
            config.stop_delay.unwrap_or(usual_delay),
        );
        let gate = Gate::new(access, limits, delay, self.own_protocol.take());
        let router = self.assemble(&gate, |it| it.fallback(router::unknown));
        let Limits {
            connections,
            watches,
            memory_bytes,
            ..
        } = limits;
        let (tls, memory) = (
            config.tls_key.is_some(),
            bytesize::ByteSize(memory_bytes as u64).to_string(),
        );
        tracing::info!(%address, tls, connections, watches, memory, "the HTTP server is listening");
        let end = end(Arc::clone(&gate));
        Ok(listener.serve((router, gate), &credentials, end).await)
    }
}

//! The routes of a host, and their server.
//!
//! The way of a request:
//!
//! 1. `listener` accepts its connection, within the limits of `config`.
//! 2. `access` checks its origin and its token, for the role that `routes` names. That table is also the OpenAPI document.
//! 3. `calls` or `admin` reads the body with `format`, and `depth` limits its levels. `services` finds the group, and hides its type.
//! 4. `failure` turns an error of the host into a response.
//!
//! `monitoring` has the routes for probes and for people, and `settings` reads the file of a process.

mod access;
mod admin;
mod calls;
mod config;
mod depth;
mod failure;
mod format;
mod listener;
mod monitoring;
mod routes;
mod services;
mod settings;

use std::fmt;
use std::sync::Arc;

use almadia_host::{Machine, Placeable, Replicated, Service, ServiceHandle};
use axum::Router;

pub use self::access::Access;
pub use self::config::{Limits, ServerConfig};
use self::routes::Guard;
use self::services::Services;
pub use self::settings::Settings;
use crate::error::Error;
use crate::metrics::Metrics;

/// The routes of one host. Only the services that you name are reachable.
#[must_use = "nothing is served before `serve` or `router`"]
pub struct Api<M> {
    host: Replicated<M>,
    services: Services,
    admin: Option<Guard>,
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
        }
    }

    /// Lets callers reach the placed groups of a [kind](almadia_host::HostBuilder::kind), under their names.
    pub fn kind<S>(self, kind: impl Into<String>) -> Self
    where
        S: Service + Placeable<Question: Send, Answer: Send>,
    {
        self.kind_with::<S>(kind, |_| true)
    }

    /// Like [`kind`](Self::kind), but refuses each command for which `is_public` returns false. Use this for the commands of timers and
    /// of effects.
    pub fn kind_with<S>(
        mut self,
        kind: impl Into<String>,
        is_public: fn(&S::Command) -> bool,
    ) -> Self
    where
        S: Service + Placeable<Question: Send, Answer: Send>,
    {
        self.services.add_kind::<S>(kind.into(), is_public);
        self
    }

    /// Lets callers reach a service that is not placed, under this name. It hides a placed group with the same name.
    pub fn service<S>(self, name: impl Into<String>, service: &ServiceHandle<S>) -> Self
    where
        S: Service + Placeable<Question: Send, Answer: Send>,
    {
        self.service_with(name, service, |_| true)
    }

    /// Like [`service`](Self::service), but refuses each command for which `is_public` returns false.
    pub fn service_with<S>(
        mut self,
        name: impl Into<String>,
        service: &ServiceHandle<S>,
        is_public: fn(&S::Command) -> bool,
    ) -> Self
    where
        S: Service + Placeable<Question: Send, Answer: Send>,
    {
        self.services.add(name.into(), service.clone(), is_public);
        self
    }

    /// Adds the routes for operators, their page, and the metrics. Installs the [recorder](Metrics::global) if the process has none.
    pub fn admin(self) -> Self {
        self.admin_with(|_| Ok(()))
    }

    /// Like [`admin`](Self::admin), but passes the `operationId` of each request of an operator to `check`. An error refuses the request
    /// with its text. Use this for the procedures that your program carries out in its own way.
    pub fn admin_with(
        mut self,
        check: impl Fn(&str) -> Result<(), String> + Send + Sync + 'static,
    ) -> Self {
        Metrics::global();
        self.admin = Some(Arc::new(check));
        self
    }

    /// Returns the routes for your own server. That server has to provide TLS, and to limit its connections.
    pub fn router(self, access: Access, limits: Limits) -> Router {
        let mut all = calls::routes(&self.host, Arc::new(self.services.clone()), &limits);
        all.extend(monitoring::probes(&self.host));
        if let Some(guard) = self.admin {
            let mut own = monitoring::pages();
            own.extend(admin::routes(self.host, self.services, &limits));
            all.extend(own.into_iter().map(|it| it.guarded(Arc::clone(&guard))));
        }
        routes::router(all, access)
    }

    /// Serves the routes until the host stops. At SIGTERM or SIGINT, the host hands over its groups, and stops.
    ///
    /// # Errors
    ///
    /// If a setting or a file cannot be used, or if the host has failed. Also if other machines can reach the address, and TLS or tokens are
    /// missing without [`insecure`](ServerConfig::insecure).
    pub async fn serve(self, config: ServerConfig) -> Result<(), Error> {
        let end = listener::end_of(self.host.clone())?;
        self.serve_until(config, end).await?
    }

    /// Serves the routes until `end` completes, and returns its result. This handles no signals, and does not stop the host.
    ///
    /// # Errors
    ///
    /// If a setting or a file cannot be used, as for [`serve`](Self::serve).
    pub async fn serve_until<T>(
        self,
        config: ServerConfig,
        end: impl Future<Output = T>,
    ) -> Result<T, Error> {
        let (listener, access) = listener::Listener::open(&config).await?;
        self.services.check()?;
        let router = self.router(access, config.limits);
        Ok(listener.serve(router, end).await)
    }
}

//! The settings of a host that uses the byte streams of its user in place of TCP.

use std::io;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::runtime::Handle;

use super::HostBuilder;
use crate::error::OpenError;
use crate::runtime::connector::{Acceptor, Connector};
use crate::runtime::tls::server_name;

impl HostBuilder {
    /// Makes the host use your byte streams in place of TCP, for example Unix sockets or upgraded
    /// HTTP connections. The host then opens no port and resolves no name.
    ///
    /// `connect` opens a new stream to the host at an address. Pass the other end of that stream to
    /// the [`Acceptor`] of that host. A stream must deliver its bytes in order and without gaps.
    /// The host needs [`advertise`](Self::advertise), and [`tls`](Self::tls) or
    /// [`insecure`](Self::insecure). It cannot also [`listen`](Self::listen).
    ///
    /// Call this inside a Tokio runtime. `connect` and all streams run on that runtime, so keep it
    /// running until the host has stopped. If `connect` fails, panics or hangs, the host reports
    /// [`Problem::Connector`](crate::Problem::Connector), and tries again.
    ///
    /// `almadia_http::share_port` uses this call to put a host on the port of an HTTP server.
    ///
    /// ```no_run
    /// # #[cfg(unix)]
    /// # async fn start(machine: impl almadia_host::Machine) -> Result<(), Box<dyn std::error::Error>> {
    /// use tokio::net::{UnixListener, UnixStream};
    ///
    /// let listener = UnixListener::bind("/run/app/a.sock")?;
    /// let (builder, acceptor) = almadia_host::Host::builder("data")
    ///     .cluster(["/run/app/a.sock", "/run/app/b.sock", "/run/app/c.sock"])
    ///     .advertise("/run/app/a.sock")
    ///     // Only the permissions of `/run/app` protect the data.
    ///     .insecure()
    ///     .connect_with(UnixStream::connect);
    /// let host = builder.open(machine)?;
    /// loop {
    ///     let (stream, _) = listener.accept().await?;
    ///     acceptor.accept(stream);
    /// }
    /// # }
    /// ```
    ///
    /// # Security
    ///
    /// **With `insecure`, each client that reaches the acceptor can read and change all data.** It
    /// can also choose addresses that `connect` receives. So on a public port, use `tls`, or
    /// authenticate each caller before `accept`. HTTPS without client certificates does not do
    /// that.
    ///
    /// With `tls`, the host runs mutual TLS inside each stream. Each address must then be `name` or
    /// `name:port`, and the certificate of its host must be valid for `name`. Otherwise an address
    /// can be any text, such as a path or a URL.
    ///
    /// # Limits
    ///
    /// * `connect` and the handshakes together have two seconds, or up to four with an election
    ///   timeout above one second. The host then drops the future. It opens a new stream whenever
    ///   one ends or fails.
    /// * A host keeps several streams to each peer, so that heartbeats do not wait behind
    ///   snapshots. If you multiplex them on one connection, give each its own flow control.
    /// * A stream carries the same bytes as the built-in TCP, at the cost of further copies. So a
    ///   `connect` that opens TCP connections works with hosts that `listen`.
    /// * While the runtime is blocked, the host is cut off from its cluster. Restores, recoveries,
    ///   backups and `find_cluster` block their thread, so call them in `spawn_blocking`. They fail
    ///   if the runtime is blocked or `connect` panics.
    /// * `restore` and `find_cluster` ask each address once, for two seconds. A host counts as
    ///   absent if `connect` returns an error or takes longer, so **stop the old cluster before a
    ///   restore**.
    /// * An acceptor belongs to one builder. To start the host again, call this method again.
    #[doc(alias = "transport", alias = "connector")]
    #[must_use = "a host runs only after `open`"]
    pub fn connect_with<F, S>(
        mut self,
        connect: impl Fn(String) -> F + Send + Sync + 'static,
    ) -> (Self, Acceptor)
    where
        F: Future<Output = io::Result<S>> + Send + 'static,
        S: AsyncRead + AsyncWrite + Send + 'static,
    {
        let runtime = Handle::try_current().ok();
        let (acceptor, backlog) = Acceptor::new(runtime.clone());
        self.connector = runtime.map(|runtime| Connector::new(runtime, connect));
        self.backlog = Some(backlog);
        (self, acceptor)
    }

    /// Fails if `connect_with` was called, but does not fit the other settings.
    pub(super) fn check_connector(&self) -> Result<(), OpenError> {
        if self.backlog.is_none() {
            return Ok(());
        }
        let refuse = |reason: &str| Err(OpenError::Connector(reason.to_owned()));
        if self.connector.is_none() {
            return refuse("it needs a Tokio runtime. Call `connect_with` inside one");
        }
        if self.listener.is_some() {
            return refuse("the host cannot also listen. Remove `listen` or `listener`");
        }
        // The host cannot see who can reach the acceptor, so no address counts as safe.
        if self.tls.is_none() && !self.is_insecure {
            return refuse("set up TLS, or set `insecure` if only hosts can reach the acceptor");
        }
        let address = self.settings.advertised.as_deref().unwrap_or_default();
        if address.is_empty() {
            return refuse("the host does not know its address. Set `advertise`");
        }
        if self.tls.is_some() && server_name(address).is_err() {
            return refuse("with TLS, `advertise` must be `name` or `name:port`");
        }
        Ok(())
    }
}

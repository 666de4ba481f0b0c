//! The connections of a host that has a [`Connector`]. They differ from TCP only in how they open.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Instant;

use tokio::sync::mpsc::UnboundedSender;

use super::{Sockets, report};
use crate::host_engine::event::Event;
use crate::runtime::connector::{Backlog, Connector};
use crate::runtime::tls::{PeerStream, server_name};
use crate::transport::{ConnectionId, NetEvent};
use crate::tuning::CONNECT_TIMEOUT;

/// A call of the connector that has not returned yet.
struct Attempt {
    address: String,
    events: UnboundedSender<Event>,
    /// `None` when the connector has returned.
    pending_since: Option<Instant>,
}

impl Attempt {
    fn report_failure(&self, error: String) {
        let address = self.address.clone();
        tracing::debug!(address, error, "the connector has failed");
        report(&self.events, NetEvent::ConnectorFailed { address, error });
    }
}

/// The engine has the only timeout, and closes the connection of a connector that hangs. It also
/// closes connections that it no longer needs, so a young attempt is not a failure.
impl Drop for Attempt {
    fn drop(&mut self) {
        if let Some(since) = self.pending_since {
            if since.elapsed() >= CONNECT_TIMEOUT / 2 {
                let error = "it has timed out. Either it hangs, or its Tokio runtime is blocked";
                self.report_failure(error.to_owned());
            }
        }
    }
}

impl Sockets {
    /// Answers a lookup without DNS, because only the connector knows what an address means. The
    /// engine connects only if it has a socket address, so it gets one that is never used.
    pub(super) fn skip_lookup(&self, address: String) {
        let unused = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
        report(&self.events, NetEvent::Resolved(address, Ok(vec![unused])));
    }

    /// Starts the task of an outgoing connection, which waits for the connector.
    pub(super) fn connect_with(&self, connector: Connector, id: ConnectionId, address: String) {
        let (tls, events) = (self.tls.clone(), self.events.clone());
        self.serve(id, None, async move {
            let mut attempt = Attempt {
                address: address.clone(),
                events,
                pending_since: Some(Instant::now()),
            };
            let connected = if tls.is_some() && server_name(&address).is_err() {
                Err(connector.note_own_fault(
                    "with TLS, an address must be `name` or `name:port`".to_owned(),
                ))
            } else {
                connector.connect(address.clone()).await
            };
            attempt.pending_since = None;
            let pipe = connected.map_err(|error| {
                attempt.report_failure(error);
                io::ErrorKind::NotConnected
            })?;
            match tls {
                Some(tls) => tls.connect(&address, pipe).await,
                None => Ok(Box::new(pipe) as PeerStream),
            }
        });
    }

    /// Spawns the task that takes the streams which the user has accepted, and numbers them. A host
    /// has either this task or a listener, so no number is used twice.
    pub(in crate::runtime) fn accept_from(&self, mut backlog: Backlog) {
        let network = self.clone();
        self.runtime.spawn(async move {
            for number in 0.. {
                let Some(pipe) = backlog.recv().await else {
                    return;
                };
                let id = ConnectionId::accepted(number);
                report(&network.events, NetEvent::Accepted(id));
                network.serve(id, None, network.clone().secure_incoming(id, pipe));
            }
        });
    }
}

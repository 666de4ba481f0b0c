//! What the engine asks of the network, and what the network reports.

use core::fmt;
use core::net::SocketAddr;

use bytes::{Bytes, BytesMut};

/// The id of a byte stream between two hosts. No id is used twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnectionId {
    pub(crate) link: Link,
    /// A link can try several addresses, each with a connection of its own.
    pub(crate) attempt: u32,
}

/// The id of a logical connection to another host. It stays the same while a dial tries several
/// addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Link {
    Dialed(u64),
    Accepted(u64),
}

impl ConnectionId {
    /// Returns the id of the incoming connection with this number.
    #[must_use]
    pub const fn accepted(number: u64) -> Self {
        Self {
            link: Link::Accepted(number),
            attempt: 0,
        }
    }
}

/// Work for the network.
#[derive(Debug)]
pub enum NetAction {
    /// Look up the addresses of this name, and report [`NetEvent::Resolved`].
    Resolve(String),
    /// Connect to the first of these addresses that answers. The text is the name for which its
    /// certificate must be valid.
    Connect(ConnectionId, String, Vec<SocketAddr>),
    /// Write these bytes after all earlier ones, as soon as the connection is open. If there is a
    /// number, report it in [`NetEvent::Sent`] when the system has accepted the bytes.
    Send(ConnectionId, Bytes, Option<u64>),
    /// Stop reading from the connection (false), or continue (true).
    Read(ConnectionId, bool),
    /// Close the connection. Bytes that the system has not accepted yet are lost.
    Close(ConnectionId),
    /// Use the TLS files again if they have changed, check the own certificate, and report
    /// [`NetEvent::Certificates`].
    ReloadCertificates,
}

/// The certificate of a caller, as a function that returns whether it is valid for an address.
pub struct PeerCertificate(pub(crate) Box<dyn Fn(&str) -> bool + Send + Sync>);

impl fmt::Debug for PeerCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PeerCertificate").finish_non_exhaustive()
    }
}

/// A report of the network.
#[derive(Debug)]
pub enum NetEvent {
    /// The result of [`NetAction::Resolve`].
    Resolved(String, Result<Vec<SocketAddr>, String>),
    /// Another host has connected.
    Accepted(ConnectionId),
    /// The caller has shown this certificate, which the authority has signed. With TLS, this
    /// precedes its first bytes.
    Certified(ConnectionId, PeerCertificate),
    /// Bytes have arrived.
    Received(ConnectionId, BytesMut),
    /// The system has accepted the bytes of the [`NetAction::Send`] with this number.
    Sent(ConnectionId, u64),
    /// The system could not open the connection of a [`NetAction::Connect`], for this reason.
    ConnectFailed(ConnectionId, String),
    /// The connection has ended. There is a text if the cause is an error of TLS.
    Closed(ConnectionId, Option<String>),
    /// The result of [`NetAction::ReloadCertificates`].
    Certificates(Result<(), String>),
    /// The user's connector has returned no stream. This only explains a connection that ends.
    ConnectorFailed {
        /// The address that the connector was given.
        address: String,
        /// The reason.
        error: String,
    },
}

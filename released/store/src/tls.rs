//! TLS between nodes, where both sides show a certificate.
//!
//! Owns the handshakes. Knows neither what is said over a connection nor who may say it.

use std::io;
use std::sync::Arc;

use almadia_store_front::tls::{
    self, Files, Stream, TlsError, name_of, provider, read_authorities, read_certificates, read_key,
};
use tokio::net::TcpStream;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use tokio_rustls::rustls::{self, ClientConfig, ServerConfig, SupportedProtocolVersion};
use tokio_rustls::{TlsAcceptor, TlsConnector};

/// Nodes are of one age: they need not speak anything older.
const PEERS: &[&SupportedProtocolVersion] = &[&rustls::version::TLS13];

/// How a node secures its connections with others.
pub struct Tls {
    peers: TlsAcceptor,
    dialing: TlsConnector,
}

impl Tls {
    /// Reads the files.
    ///
    /// # Errors
    ///
    /// If they cannot be used.
    pub fn open(files: &Files) -> Result<Self, TlsError> {
        let roots = read_authorities(&files.ca)?;
        let own = read_certificates(&files.cert)?;
        let unfit = |error| tls::unfit(&files.cert, error);
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), provider());
        let verifier = verifier.build()?;
        let peers = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(PEERS)?
            .with_client_cert_verifier(verifier)
            .with_single_cert(own.clone(), read_key(&files.key)?)
            .map_err(unfit)?;
        let dialing = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(PEERS)?
            .with_root_certificates(roots)
            .with_client_auth_cert(own, read_key(&files.key)?)
            .map_err(unfit)?;
        Ok(Self {
            peers: TlsAcceptor::from(Arc::new(peers)),
            dialing: TlsConnector::from(Arc::new(dialing)),
        })
    }

    /// Secures a connection to the node at this address.
    pub(crate) async fn dial(&self, address: &str, stream: TcpStream) -> io::Result<Stream> {
        let stream = self.dialing.connect(name_of(address)?, stream).await?;
        Ok(Box::new(stream))
    }

    /// Secures a connection that a node has made.
    pub(crate) async fn accept(&self, stream: TcpStream) -> io::Result<(Stream, Caller)> {
        let stream = self.peers.accept(stream).await?;
        let shown = stream.get_ref().1.peer_certificates();
        let shown = shown.and_then(<[_]>::first).cloned();
        let caller = shown.ok_or_else(|| io::Error::other("no certificate was shown"))?;
        Ok((Box::new(stream), Caller(caller)))
    }
}

/// Who has called: the certificate that was shown, which is the authority's.
pub(crate) struct Caller(CertificateDer<'static>);

impl Caller {
    /// Whether its certificate is for the host of this address.
    pub(crate) fn is_of(&self, address: &str) -> bool {
        let Ok(name) = name_of(address) else {
            return false;
        };
        ParsedCertificate::try_from(&self.0)
            .and_then(|shown| rustls::client::verify_server_name(&shown, &name))
            .is_ok()
    }
}

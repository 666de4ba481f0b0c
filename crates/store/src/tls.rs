//! The TLS files of a node, and the TLS settings of its clients.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use almadia_host::pem::{self, read_authorities};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::{ClientConfig, ConfigBuilder, WantsVerifier, crypto};

use crate::Failure;

/// The TLS files of a node, in the PEM format.
pub(crate) struct Files {
    /// The certificate of the node. The certificates of intermediate authorities can follow in the
    /// same file.
    pub(crate) cert: PathBuf,
    pub(crate) key: PathBuf,
    /// The authorities that have signed the certificates of the other nodes.
    pub(crate) ca: PathBuf,
    /// The authorities from which clients need a certificate. `None` if they need none.
    pub(crate) client_ca: Option<PathBuf>,
}

impl Files {
    /// Returns whether an authority of the clients is also one of the nodes. A client can then pass
    /// the check between nodes.
    pub(crate) fn shares_authority(&self) -> Result<bool, Failure> {
        let Some(client_ca) = &self.client_ca else {
            return Ok(false);
        };
        let (clients, nodes) = (read_authorities(client_ca)?, read_authorities(&self.ca)?);
        Ok(clients.roots.iter().any(|it| nodes.roots.contains(it)))
    }
}

pub(crate) fn client_builder() -> ConfigBuilder<ClientConfig, WantsVerifier> {
    ClientConfig::builder_with_provider(Arc::new(crypto::ring::default_provider()))
        .with_safe_default_protocol_versions()
        .expect("ring has these versions")
}

/// The TLS settings of a client, which encrypt its connections.
#[derive(Clone)]
pub struct ClientTls(pub(crate) ClientConfig);

impl ClientTls {
    /// Creates the settings of a client that accepts only nodes whose certificate is signed by this
    /// authority. If `own` contains a certificate and its key, the client presents this certificate
    /// to the nodes.
    ///
    /// # Errors
    ///
    /// If a file cannot be used.
    pub fn open(ca: &Path, own: Option<(&Path, &Path)>) -> Result<Self, Failure> {
        let config = client_builder().with_root_certificates(read_authorities(ca)?);
        Ok(Self(match own {
            Some((cert, key)) => config
                .with_client_auth_cert(pem::read_certificates(cert)?, pem::read_key(key)?)
                .map_err(|error| format!("{}: {error}", cert.display()))?,
            None => config.with_no_client_auth(),
        }))
    }

    /// Encrypts a connection to the node at this address, for requests other than calls.
    ///
    /// # Errors
    ///
    /// If the client or the node refuses the certificate of the other side, or the connection ends.
    pub async fn secure(
        &self,
        address: &str,
        stream: TcpStream,
    ) -> io::Result<TlsStream<TcpStream>> {
        let host = address.rsplit_once(':').map_or(address, |it| it.0);
        let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned());
        let connector = TlsConnector::from(Arc::new(self.0.clone()));
        connector
            .connect(name.map_err(io::Error::other)?, stream)
            .await
    }
}

//! Encrypted connections between clients and nodes.
//!
//! Owns the certificates and handshakes. Other crates encrypt the connections between nodes:
//! `almadia-host` for the current server, and `almadia-store-1` for the server of the first
//! release.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use almadia_host::pem;
pub use almadia_host::pem::is_key;
use thiserror::Error;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::client::verify_server_name;
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio_rustls::rustls::server::{ParsedCertificate, VerifierBuilderError, WebPkiClientVerifier};
use tokio_rustls::rustls::{self, ClientConfig, DEFAULT_VERSIONS, RootCertStore, ServerConfig};

use crate::http::host_of;

/// A connection, with or without encryption.
pub trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Socket for S {}

/// A connection, with or without encryption.
pub type Stream = Box<dyn Socket>;

/// The TLS files of a node, in the PEM format.
#[derive(Clone, Debug)]
pub struct Files {
    /// The certificate of the node. The certificates of intermediate authorities can follow in the
    /// same file.
    pub cert: PathBuf,
    /// The private key of the certificate.
    pub key: PathBuf,
    /// The authorities that have signed the certificates of the other nodes.
    pub ca: PathBuf,
    /// The authorities from which clients need a certificate. `None` if they need none.
    pub client_ca: Option<PathBuf>,
}

impl Files {
    /// Returns whether an authority of the clients is also one of the nodes. A client can then pass
    /// the check between nodes.
    ///
    /// # Errors
    ///
    /// If a file cannot be used.
    pub fn shares_authority(&self) -> Result<bool, TlsError> {
        let Some(client_ca) = &self.client_ca else {
            return Ok(false);
        };
        let (clients, nodes) = (read_authorities(client_ca)?, read_authorities(&self.ca)?);
        Ok(clients.roots.iter().any(|it| nodes.roots.contains(it)))
    }
}

/// Why a certificate or a key cannot be used.
#[derive(Debug, Error)]
pub enum TlsError {
    /// A file with a certificate or a key cannot be read.
    #[error("{}: {reason}", path.display())]
    File {
        /// The path of the file.
        path: PathBuf,
        /// What is wrong with the file. It contains no part of the file.
        reason: String,
    },
    /// A file contains no certificate.
    #[deprecated = "`File` reports this case"]
    #[error("{}: the file contains no certificate in the PEM format", .0.display())]
    NoCertificate(PathBuf),
    /// A certificate is invalid, or the private key does not belong to it.
    #[error("{}: {error}", path.display())]
    Unfit {
        /// The path of the file.
        path: PathBuf,
        /// The error in the certificate or the key.
        error: rustls::Error,
    },
    /// The certificates of the authority cannot be used to check the certificates of clients.
    #[error(transparent)]
    Verifier(#[from] VerifierBuilderError),
    /// The TLS library refuses the settings.
    #[error(transparent)]
    Rustls(#[from] rustls::Error),
}

/// Returns the cryptographic functions that all connections use.
#[must_use]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

fn unreadable(error: almadia_host::TlsError) -> TlsError {
    TlsError::File {
        path: error.path,
        reason: error.reason,
    }
}

/// Reads the certificates in a file.
///
/// # Errors
///
/// If the file contains no certificate.
pub fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    pem::read_certificates(path).map_err(unreadable)
}

/// Reads the private key in a file.
///
/// # Errors
///
/// If the file contains no key.
pub fn read_key(path: &Path) -> Result<PrivateKeyDer<'static>, TlsError> {
    pem::read_key(path).map_err(unreadable)
}

/// Reads the certificates of the authorities in a file.
///
/// # Errors
///
/// If a certificate cannot be used.
pub fn read_authorities(path: &Path) -> Result<Arc<RootCertStore>, TlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in read_certificates(path)? {
        roots.add(certificate).map_err(|error| unfit(path, error))?;
    }
    Ok(Arc::new(roots))
}

/// Returns the error for a certificate that cannot be used.
#[must_use]
pub fn unfit(path: &Path, error: rustls::Error) -> TlsError {
    TlsError::Unfit {
        path: path.to_owned(),
        error,
    }
}

/// The TLS settings of a node, which encrypt the connections of its clients.
#[derive(Clone)]
pub struct TlsAcceptor {
    pub(crate) acceptor: tokio_rustls::TlsAcceptor,
    certificate: Arc<CertificateDer<'static>>,
}

impl TlsAcceptor {
    /// Returns whether the certificate of the node is valid for this host.
    pub(crate) fn is_for(&self, host: &str) -> bool {
        let both = ParsedCertificate::try_from(&*self.certificate)
            .ok()
            .zip(ServerName::try_from(host).ok());
        both.is_some_and(|(certificate, name)| verify_server_name(&certificate, &name).is_ok())
    }
}

/// Returns an acceptor, which encrypts the connections that clients make to a node.
///
/// # Errors
///
/// If a file cannot be used.
pub fn acceptor(files: &Files) -> Result<TlsAcceptor, TlsError> {
    let config =
        ServerConfig::builder_with_provider(provider()).with_protocol_versions(DEFAULT_VERSIONS)?;
    let config = if let Some(client_ca) = &files.client_ca {
        let authorities = read_authorities(client_ca)?;
        let verifier = WebPkiClientVerifier::builder_with_provider(authorities, provider());
        config.with_client_cert_verifier(verifier.build()?)
    } else {
        config.with_no_client_auth()
    };
    let chain = read_certificates(&files.cert)?;
    let certificate = Arc::new(chain[0].clone());
    let config = config.with_single_cert(chain, read_key(&files.key)?);
    let mut config = config.map_err(|error| unfit(&files.cert, error))?;
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(TlsAcceptor {
        acceptor: Arc::new(config).into(),
        certificate,
    })
}

/// The TLS settings of a client, which encrypt its connections.
#[derive(Clone)]
pub struct ClientTls(TlsConnector);

impl ClientTls {
    /// Creates the settings of a client that accepts only nodes whose certificate is signed by this
    /// authority. If `own` contains a certificate and its key, the client presents this certificate
    /// to the nodes.
    ///
    /// # Errors
    ///
    /// If a file cannot be used.
    pub fn open(ca: &Path, own: Option<(&Path, &Path)>) -> Result<Self, TlsError> {
        let config = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(DEFAULT_VERSIONS)?
            .with_root_certificates(read_authorities(ca)?);
        let config = match own {
            Some((cert, key)) => config
                .with_client_auth_cert(read_certificates(cert)?, read_key(key)?)
                .map_err(|error| unfit(cert, error))?,
            None => config.with_no_client_auth(),
        };
        Ok(Self(TlsConnector::from(Arc::new(config))))
    }

    /// Encrypts a connection to the node at this address.
    ///
    /// # Errors
    ///
    /// If the client or the node refuses the certificate of the other side, or the connection ends.
    pub async fn secure(&self, address: &str, stream: TcpStream) -> io::Result<Stream> {
        Ok(Box::new(self.0.connect(name_of(address)?, stream).await?))
    }
}

/// Returns the host of `HOST:PORT`, in the form that certificates contain.
///
/// # Errors
///
/// If the address does not contain a valid host name.
pub fn name_of(address: &str) -> io::Result<ServerName<'static>> {
    let name = ServerName::try_from(host_of(address).to_owned());
    name.map_err(|error| io::Error::other(format!("{address:?}: {error}")))
}

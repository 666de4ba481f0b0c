//! Encrypted connections between hosts.
//!
//! Owns the certificates and the handshakes. Both hosts must show a certificate that the same authority has signed. The
//! certificate of the host that accepts a connection must be valid for the address to which the other host connects. Does not
//! know the messages.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::{
    self, ClientConfig, RootCertStore, ServerConfig, SupportedProtocolVersion,
};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::api::error::TlsError;

/// A connection to another host, with or without encryption.
pub(super) type Stream = Box<dyn Socket>;

pub(super) trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Socket for S {}

/// The accepted versions of TLS. Only the latest one is needed, because all hosts run similar releases of this crate.
const VERSIONS: &[&SupportedProtocolVersion] = &[&rustls::version::TLS13];

/// The TLS files of a host, in the PEM format.
#[derive(Clone, Debug)]
pub(crate) struct Files {
    pub(crate) certificate: PathBuf,
    pub(crate) key: PathBuf,
    pub(crate) authority: PathBuf,
}

/// The TLS settings of a host. All clones use the latest ones.
#[derive(Clone)]
pub(crate) struct Tls {
    /// The files with absolute paths, because the process can change its working directory.
    files: Arc<Files>,
    current: Arc<Mutex<Loaded>>,
}

struct Loaded {
    /// The content of the authority's file, of the certificate and of the key.
    content: [Vec<u8>; 3],
    acceptor: TlsAcceptor,
    connector: TlsConnector,
    /// Why a host with the same authority would refuse the certificate.
    refusal: Option<rustls::Error>,
}

impl Files {
    fn read(&self) -> Result<[Vec<u8>; 3], TlsError> {
        let read = |path| std::fs::read(path).map_err(|error| error_in(path, error));
        Ok([
            read(&self.authority)?,
            read(&self.certificate)?,
            read(&self.key)?,
        ])
    }
}

impl Loaded {
    fn new(files: &Files, content: [Vec<u8>; 3]) -> Result<Self, TlsError> {
        let unfit = |error: rustls::Error| error_in(&files.certificate, error);
        let provider: Arc<CryptoProvider> = Arc::new(ring::default_provider());
        let mut authorities = RootCertStore::empty();
        for certificate in certificates(&files.authority, &content[0])? {
            let added = authorities.add(certificate);
            added.map_err(|error| error_in(&files.authority, error))?;
        }
        let authorities = Arc::new(authorities);
        let own = certificates(&files.certificate, &content[1])?;
        let key = PrivateKeyDer::from_pem_slice(&content[2]);
        let key = key.map_err(|error| error_in(&files.key, error))?;

        let roots = Arc::clone(&authorities);
        let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider.clone()).build();
        let verifier = verifier.map_err(|error| error_in(&files.authority, error))?;
        let refusal = verifier
            .verify_client_cert(&own[0], &own[1..], UnixTime::now())
            .err();
        let acceptor = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(VERSIONS)
            .map_err(unfit)?
            .with_client_cert_verifier(verifier)
            .with_single_cert(own.clone(), key.clone_key())
            .map_err(unfit)?;
        let connector = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(VERSIONS)
            .map_err(unfit)?
            .with_root_certificates(authorities)
            .with_client_auth_cert(own, key)
            .map_err(unfit)?;
        Ok(Self {
            content,
            acceptor: TlsAcceptor::from(Arc::new(acceptor)),
            connector: TlsConnector::from(Arc::new(connector)),
            refusal,
        })
    }
}

impl Tls {
    pub(crate) fn open(files: &Files) -> Result<Self, TlsError> {
        let current = Arc::new(Mutex::new(Loaded::new(files, files.read()?)?));
        let absolute = |path| std::path::absolute(path).map_err(|error| error_in(path, error));
        let files = Arc::new(Files {
            certificate: absolute(&files.certificate)?,
            key: absolute(&files.key)?,
            authority: absolute(&files.authority)?,
        });
        Ok(Self { files, current })
    }

    /// Reads the files again. If they have changed and can be used, new connections use them.
    pub(super) fn reload(&self) -> Result<(), TlsError> {
        let content = self.files.read()?;
        if self.current.lock().content != content {
            let (new, mut current) = (Loaded::new(&self.files, content)?, self.current.lock());
            let replaces_good = current.refusal.is_none() && current.content[1] != new.content[1];
            if let Some(refusal) = new.refusal.as_ref().filter(|_| replaces_good) {
                return Err(error_in(&self.files.certificate, refusal));
            }
            *current = new;
            tracing::info!("new connections use the changed TLS files");
        }
        Ok(())
    }

    /// Encrypts a connection to the host at this address.
    pub(super) async fn connect(&self, address: &str, stream: TcpStream) -> io::Result<Stream> {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let host = host.trim_start_matches('[').trim_end_matches(']');
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let connector = self.current.lock().connector.clone();
        Ok(Box::new(connector.connect(name, stream).await?))
    }

    /// Encrypts a connection that another host has made.
    pub(super) async fn accept(&self, stream: TcpStream) -> io::Result<Stream> {
        let acceptor = self.current.lock().acceptor.clone();
        Ok(Box::new(acceptor.accept(stream).await?))
    }
}

/// Returns whether the error comes from TLS, for example because of a wrong certificate.
pub(super) fn is_tls_error(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|it| it.is::<rustls::Error>())
}

fn error_in(path: &Path, error: impl ToString) -> TlsError {
    TlsError {
        path: path.to_path_buf(),
        reason: error.to_string(),
    }
}

fn certificates(path: &Path, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let certificates: Result<_, _> = CertificateDer::pem_slice_iter(pem).collect();
    let certificates: Vec<_> = certificates.map_err(|error| error_in(path, error))?;
    let reason = "the file contains no certificate in the PEM format";
    match certificates.is_empty() {
        true => Err(error_in(path, reason)),
        false => Ok(certificates),
    }
}

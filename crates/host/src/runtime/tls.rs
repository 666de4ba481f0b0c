//! Encrypted connections between hosts.
//!
//! Owns the certificates and the handshakes. Both hosts must show a certificate that the same
//! authority has signed. The certificate of the host that accepts a connection must be valid for
//! the address to which the other host connects. The transport checks the name in that of the
//! caller, because it knows the messages.
//!
//! `pem` reads the files, `own` checks the certificate of this host, `expiry` warns before it or
//! an issuer expires, and `socket` carries the encrypted bytes.

mod expiry;
mod own;
pub mod pem;
mod socket;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::pki_types::{ServerName, UnixTime};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::{self, ClientConfig, ServerConfig, SupportedProtocolVersion};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use self::own::OwnCertificate;
use self::socket::NoSigpipe;
use crate::error::TlsError;
use crate::transport::PeerCertificate;

/// A connection to another host, with or without encryption.
pub(super) type PeerStream = Box<dyn Socket>;

pub(super) trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Socket for S {}

/// The accepted versions of TLS. Only the latest one is needed, because all hosts run similar
/// releases of this crate.
const VERSIONS: &[&SupportedProtocolVersion] = &[&rustls::version::TLS13];

/// The TLS files of a host, in the PEM format.
#[derive(Clone, Debug)]
pub(crate) struct TlsFiles {
    pub(crate) certificate: PathBuf,
    pub(crate) key: PathBuf,
    pub(crate) authority: PathBuf,
}

/// The TLS settings of a host. All clones use the latest ones.
#[derive(Clone)]
pub(crate) struct Tls {
    /// The files with absolute paths, because the process can change its working directory.
    files: Arc<TlsFiles>,
    current: Arc<Mutex<Arc<Loaded>>>,
}

struct Loaded {
    /// The content of the authority's file, of the certificate and of the key.
    content: [Vec<u8>; 3],
    acceptor: TlsAcceptor,
    connector: TlsConnector,
    own: OwnCertificate,
    /// The intermediate certificates and the CA on which the own certificate depends.
    issuers: Vec<expiry::Issuer>,
    /// The names at which other hosts may reach this one. If the certificate is valid for some of
    /// them, only these remain.
    names: Vec<ServerName<'static>>,
}

impl TlsFiles {
    /// Turns an error of the TLS configuration into one that names the file to correct.
    fn explain(&self, error: rustls::Error) -> TlsError {
        if !matches!(error, rustls::Error::InconsistentKeys(_)) {
            return error_in(&self.certificate, error);
        }
        error_in(
            &self.certificate,
            format_args!(
                "its first certificate does not belong to the key in {}. Put the certificate of this host first",
                self.key.display()
            ),
        )
    }

    /// Returns the contents of the CA file, the certificate and the key, in this order.
    fn read(&self) -> Result<[Vec<u8>; 3], TlsError> {
        Ok([
            pem::read(&self.authority)?,
            pem::read(&self.certificate)?,
            pem::read(&self.key)?,
        ])
    }
}

impl Loaded {
    /// Parses the `content` of the files, and builds both sides of mutual TLS. `files` only
    /// provides the paths for errors. Does not check whether the own certificate is valid: `verify`
    /// does that.
    fn new(
        files: &TlsFiles,
        content: [Vec<u8>; 3],
        mut names: Vec<ServerName<'static>>,
    ) -> Result<Self, TlsError> {
        let config_error = |error| files.explain(error);
        let provider: Arc<CryptoProvider> = Arc::new(ring::default_provider());
        let trusted =
            pem::certificates(&content[0]).map_err(|it| error_in(&files.authority, it))?;
        let authorities =
            pem::authorities(&trusted).map_err(|it| error_in(&files.authority, it))?;
        let authorities = Arc::new(authorities);
        let chain =
            pem::certificates(&content[1]).map_err(|it| error_in(&files.certificate, it))?;
        let key = pem::key(&content[2]).map_err(|it| error_in(&files.key, it))?;
        if provider
            .key_provider
            .load_private_key(key.clone_key())
            .is_err()
        {
            let reason = "this kind of key is not supported. Use RSA with 2,048 to 4,096 bits, P-256, P-384 or Ed25519";
            return Err(error_in(&files.key, reason));
        }

        let roots = Arc::clone(&authorities);
        let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider.clone()).build();
        let verifier = verifier.map_err(|error| error_in(&files.authority, error))?;
        let own = OwnCertificate {
            chain: chain.clone(),
            authorities: Arc::clone(&authorities),
            clients: Arc::clone(&verifier),
            provider: Arc::clone(&provider),
        };
        if names.iter().any(|it| own.covers(it)) {
            names.retain(|it| own.covers(it));
        }
        let acceptor = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(VERSIONS)
            .map_err(config_error)?
            .with_client_cert_verifier(verifier)
            .with_single_cert(chain.clone(), key.clone_key())
            .map_err(config_error)?;
        let connector = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(VERSIONS)
            .map_err(config_error)?
            .with_root_certificates(authorities)
            .with_client_auth_cert(chain, key)
            .map_err(config_error)?;
        Ok(Self {
            content,
            acceptor: TlsAcceptor::from(Arc::new(acceptor)),
            connector: TlsConnector::from(Arc::new(connector)),
            issuers: expiry::needed_issuers(&own, &trusted, SystemTime::now()),
            own,
            names,
        })
    }

    /// Returns an error if a host with the same CA would refuse the own certificate at the time
    /// `now`.
    fn verify(&self, now: UnixTime) -> Result<(), rustls::Error> {
        self.own.verify(&self.names, now)
    }
}

impl Tls {
    /// Loads the TLS files. `addresses` are those of this host, and later checks require the
    /// certificate to be valid for one of them.
    pub(crate) fn open(files: &TlsFiles, addresses: &[String]) -> Result<Self, TlsError> {
        let names = addresses.iter().filter_map(|it| server_name(it).ok());
        let loaded = Loaded::new(files, files.read()?, names.collect())?;
        let current = Arc::new(Mutex::new(Arc::new(loaded)));
        let absolute = |path| std::path::absolute(path).map_err(|error| error_in(path, error));
        let files = Arc::new(TlsFiles {
            certificate: absolute(&files.certificate)?,
            key: absolute(&files.key)?,
            authority: absolute(&files.authority)?,
        });
        Ok(Self { files, current })
    }

    /// Reads the files again, and checks the certificate. Returns what an operator has to correct.
    /// Also sets the metrics for the expiry of the certificates in use, even if the new files are
    /// unusable.
    pub(super) fn check(&self) -> Result<(), String> {
        let now = UnixTime::now();
        let unusable = |error| format!("the new TLS files cannot be used: {error}");
        let reloaded = self.reload(now).map_err(unusable);
        let current = Arc::clone(&self.current.lock());
        let path = self.files.certificate.display();
        let time = SystemTime::now();
        let issuer = expiry::most_urgent(&current.issuers, time);
        expiry::record_metrics(&current.own, issuer);
        reloaded?;
        let refused =
            |error| format!("other hosts will refuse the TLS certificate {path}: {error}");
        current.verify(now).map_err(refused)?;
        expiry::warning(&current.own, issuer, &self.files, time).map_or(Ok(()), Err)
    }

    /// Lets new connections use the files if they have changed and are usable. Does not replace a
    /// valid certificate with an invalid one.
    fn reload(&self, now: UnixTime) -> Result<(), TlsError> {
        let content = self.files.read()?;
        let old = Arc::clone(&self.current.lock());
        if old.content != content {
            let new = Loaded::new(&self.files, content, old.names.clone())?;
            if old.content[1] != new.content[1] && old.verify(now).is_ok() {
                new.verify(now)
                    .map_err(|it| error_in(&self.files.certificate, it))?;
            }
            *self.current.lock() = Arc::new(new);
            tracing::info!("new connections use the changed TLS files");
        }
        Ok(())
    }

    /// Encrypts a connection to the host at this address.
    pub(super) async fn connect(
        &self,
        address: &str,
        stream: impl Socket + 'static,
    ) -> io::Result<PeerStream> {
        let name = server_name(address)?;
        let connector = self.current.lock().connector.clone();
        Ok(Box::new(connector.connect(name, NoSigpipe(stream)).await?))
    }

    /// Encrypts a connection that another host has made. Also returns its certificate.
    pub(super) async fn accept(
        &self,
        stream: impl Socket + 'static,
    ) -> io::Result<(PeerStream, PeerCertificate)> {
        let acceptor = self.current.lock().acceptor.clone();
        let stream = acceptor.accept(NoSigpipe(stream)).await?;
        let chain = stream.get_ref().1.peer_certificates();
        let first = chain.and_then(<[_]>::first).cloned();
        let covers = move |address: &str| {
            let name = server_name(address).ok();
            first
                .as_ref()
                .zip(name)
                .is_some_and(|(it, name)| own::verify_name(it, &name).is_ok())
        };
        Ok((Box::new(stream), PeerCertificate(Box::new(covers))))
    }
}

/// Returns whether the error comes from TLS, for example because of a wrong certificate.
pub(super) fn is_tls_error(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|it| it.is::<rustls::Error>())
}

fn error_in(path: &Path, error: impl ToString) -> TlsError {
    TlsError::new(path, error.to_string())
}

/// Returns the DNS name or the IP address in `host:port`, for which a certificate has to be valid.
pub(crate) fn server_name(address: &str) -> io::Result<ServerName<'static>> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']');
    ServerName::try_from(host.to_owned()).map_err(io::Error::other)
}

//! Checks the certificate of this host as another host would. Otherwise open connections would hide
//! a wrong one until the next restart.

use std::sync::Arc;

use tokio_rustls::rustls::Error;
use tokio_rustls::rustls::RootCertStore;
use tokio_rustls::rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::server::danger::ClientCertVerifier;

pub(super) struct OwnCertificate {
    pub(super) chain: Vec<CertificateDer<'static>>,
    pub(super) authorities: Arc<RootCertStore>,
    pub(super) clients: Arc<dyn ClientCertVerifier>,
    pub(super) provider: Arc<CryptoProvider>,
}

pub(super) fn verify_name(
    certificate: &CertificateDer<'_>,
    name: &ServerName<'_>,
) -> Result<(), Error> {
    verify_server_name(&ParsedCertificate::try_from(certificate)?, name)
}

impl OwnCertificate {
    /// Returns whether the certificate is issued for this name. Checks neither its signature nor
    /// its expiry.
    pub(super) fn covers(&self, name: &ServerName<'_>) -> bool {
        verify_name(&self.chain[0], name).is_ok()
    }

    /// Returns why a host with the same authority would refuse the certificate. It must be valid
    /// for one of the `names`, if there are any.
    pub(super) fn verify(&self, names: &[ServerName<'_>], now: UnixTime) -> Result<(), Error> {
        self.clients
            .verify_client_cert(&self.chain[0], &self.chain[1..], now)?;
        verify_server_cert_signed_by_trust_anchor(
            &ParsedCertificate::try_from(&self.chain[0])?,
            &self.authorities,
            &self.chain[1..],
            now,
            self.provider.signature_verification_algorithms.all,
        )?;
        if names.iter().any(|name| self.covers(name)) {
            return Ok(());
        }
        // The certificate covers none of the names, so the error is that of the first one.
        names
            .first()
            .map_or(Ok(()), |name| verify_name(&self.chain[0], name))
    }
}

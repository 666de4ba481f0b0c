//! Checks the certificate of this host as another host would. Otherwise open connections would hide
//! a wrong one until the next restart.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use tokio_rustls::rustls::Error;
use tokio_rustls::rustls::RootCertStore;
use tokio_rustls::rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::server::danger::ClientCertVerifier;

use super::pem;

pub(super) struct OwnCertificate {
    pub(super) chain: Vec<CertificateDer<'static>>,
    pub(super) authorities: Arc<RootCertStore>,
    pub(super) clients: Arc<dyn ClientCertVerifier>,
    pub(super) provider: Arc<CryptoProvider>,
}

impl OwnCertificate {
    /// Verifies the chain as an accepting host would at `second`, which counts from the Unix epoch.
    fn verify_as_client(&self, second: u64) -> Result<(), Error> {
        let time = UnixTime::since_unix_epoch(Duration::from_secs(second));
        let verified = self
            .clients
            .verify_client_cert(&self.chain[0], &self.chain[1..], time);
        verified.map(drop)
    }

    fn verify_name(&self, name: &ServerName<'_>) -> Result<(), Error> {
        verify_server_name(&ParsedCertificate::try_from(&self.chain[0])?, name)
    }

    /// Returns whether the certificate is issued for this name. Checks neither its signature nor
    /// its expiry.
    pub(super) fn covers(&self, name: &ServerName<'_>) -> bool {
        self.verify_name(name).is_ok()
    }

    /// Returns why a host with the same authority would refuse the certificate. It must be valid
    /// for one of the `names`, if there are any.
    pub(super) fn verify(&self, names: &[ServerName<'_>], now: UnixTime) -> Result<(), Error> {
        self.verify_as_client(now.as_secs())?;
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
        names.first().map_or(Ok(()), |name| self.verify_name(name))
    }

    /// Returns the time of the expiry if it is near. The certificate must be valid now.
    pub(super) fn near_expiry(&self, now: UnixTime) -> Option<humantime::Rfc3339Timestamp> {
        let now = UNIX_EPOCH + Duration::from_secs(now.as_secs());
        let near = self.chain.iter().filter(|it| pem::needs_renewal(it, now));
        let expiries = near.filter_map(pem::expiry).filter(|it| *it >= now);
        // The file can contain certificates that the verification does not need.
        let last = expiries.filter(|it| {
            let second = it.duration_since(UNIX_EPOCH).map_or(0, |it| it.as_secs());
            self.verify_as_client(second).is_ok() && self.verify_as_client(second + 1).is_err()
        });
        last.min().map(humantime::format_rfc3339_seconds)
    }
}

//! Checks the certificate of this host as another host would. Otherwise open connections would hide a wrong one until the next restart.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, UNIX_EPOCH};

use tokio_rustls::rustls::Error;
use tokio_rustls::rustls::RootCertStore;
use tokio_rustls::rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::server::danger::ClientCertVerifier;

/// A host warns when less than this time and less than this part of the lifetime remain. Tools usually renew at a third.
const WARNING_SECONDS: u64 = 14 * 24 * 3600;
const WARNING_PART: u64 = 6;
/// The end of the year 9999, which is the last time in a certificate.
const LAST_SECOND: u64 = 253_402_300_799;

pub(super) struct OwnCertificate {
    pub(super) chain: Vec<CertificateDer<'static>>,
    pub(super) authorities: Arc<RootCertStore>,
    pub(super) clients: Arc<dyn ClientCertVerifier>,
    pub(super) provider: Arc<CryptoProvider>,
    /// The first and the last second in which the whole chain is valid.
    pub(super) lifetime: OnceLock<(u64, u64)>,
}

impl OwnCertificate {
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

    pub(super) fn covers(&self, name: &ServerName<'_>) -> bool {
        self.verify_name(name).is_ok()
    }

    /// Returns why a host with the same authority would refuse the certificate. It must be valid for one of the `names`, if there are any.
    pub(super) fn verify(&self, names: &[ServerName<'_>], now: UnixTime) -> Result<(), Error> {
        self.verify_as_client(now.as_secs())?;
        verify_server_cert_signed_by_trust_anchor(
            &ParsedCertificate::try_from(&self.chain[0])?,
            &self.authorities,
            &self.chain[1..],
            now,
            self.provider.signature_verification_algorithms.all,
        )?;
        match names
            .first()
            .filter(|_| !names.iter().any(|it| self.covers(it)))
        {
            Some(name) => self.verify_name(name),
            None => Ok(()),
        }
    }

    /// Returns the valid second that is closest to `limit`. rustls shows no dates, so this searches for it.
    fn last_valid(&self, mut valid: u64, mut limit: u64) -> u64 {
        while valid.abs_diff(limit) > 1 {
            let middle = valid.midpoint(limit);
            *(if self.verify_as_client(middle).is_ok() {
                &mut valid
            } else {
                &mut limit
            }) = middle;
        }
        valid
    }

    /// Returns the time of the expiry if it is near. The certificate must be valid now.
    pub(super) fn near_expiry(&self, now: UnixTime) -> Option<humantime::Rfc3339Timestamp> {
        let now = now.as_secs();
        let search = || (self.last_valid(now, 0), self.last_valid(now, LAST_SECOND));
        let &(first, last) = self.lifetime.get_or_init(search);
        let is_near = last.saturating_sub(now) < WARNING_SECONDS.min((last - first) / WARNING_PART);
        is_near.then(|| humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(last)))
    }
}

//! The expiry of the certificate of this host, and of the certificates on which it depends.
//!
//! rustls ignores the expiry of a CA. But most other clients check it, and then all fail at once.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use metrics::{Gauge, gauge};
use tokio_rustls::rustls::RootCertStore;
use tokio_rustls::rustls::client::verify_server_cert_signed_by_trust_anchor;
use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};
use tokio_rustls::rustls::server::ParsedCertificate;

use super::own::OwnCertificate;
use super::{TlsFiles, pem};
use crate::small::sort_by_key;

/// An intermediate certificate, or that of a CA.
pub(super) struct Issuer {
    certificate: CertificateDer<'static>,
    is_authority: bool,
}

fn since_epoch(time: SystemTime) -> Duration {
    time.duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// Returns whether these issuers are enough to verify the own certificate at this time.
fn suffice(issuers: &[Issuer], own: &OwnCertificate, time: SystemTime) -> bool {
    let certificates = |is_authority| {
        let chosen = issuers
            .iter()
            .filter(move |it| it.is_authority == is_authority);
        chosen.map(|it| CertificateDer::from(&*it.certificate))
    };
    let mut authorities = RootCertStore::empty();
    authorities.add_parsable_certificates(certificates(true));
    let verified = ParsedCertificate::try_from(&own.chain[0]).and_then(|leaf| {
        verify_server_cert_signed_by_trust_anchor(
            &leaf,
            &authorities,
            &Vec::from_iter(certificates(false)),
            UnixTime::since_unix_epoch(since_epoch(time)),
            own.provider.signature_verification_algorithms.all,
        )
    });
    verified.is_ok()
}

/// Returns the issuers on which the own certificate depends. During a rotation, the files contain
/// further ones, whose expiry does no harm. Among alternatives, the one that lasts longer counts.
pub(super) fn needed_issuers(
    own: &OwnCertificate,
    authorities: &[CertificateDer<'static>],
    now: SystemTime,
) -> Vec<Issuer> {
    let mut issuers = Vec::new();
    for (certificates, is_authority) in [(&own.chain[1..], false), (authorities, true)] {
        issuers.extend(certificates.iter().map(|it| Issuer {
            certificate: it.clone(),
            is_authority,
        }));
    }
    // A chain that is not valid now may be so in the last second of one of its certificates.
    let mut times = std::iter::once(now).chain(own.chain.iter().filter_map(pem::expiry));
    let Some(time) = times.find(|&it| suffice(&issuers, own, it)) else {
        return Vec::new();
    };
    sort_by_key(&mut issuers, |it| pem::expiry(&it.certificate));
    for _ in 0..issuers.len() {
        let first = issuers.remove(0);
        if !suffice(&issuers, own, time) {
            issuers.push(first);
        }
    }
    issuers
}

/// Returns the issuer that needs attention first: one that is due for renewal, or else the first to
/// expire.
pub(super) fn most_urgent(issuers: &[Issuer], now: SystemTime) -> Option<&Issuer> {
    issuers.iter().min_by_key(|it| {
        let is_due = pem::needs_renewal(&it.certificate, now);
        (!is_due, pem::expiry(&it.certificate))
    })
}

/// Sets the metrics for the expiries. An alert also needs the lifetimes, because a short-lived
/// certificate always expires soon.
pub(super) fn record_metrics(own: &OwnCertificate, issuer: Option<&Issuer>) {
    let record = |certificate, expiry: Gauge, lifetime: Gauge| {
        if let Some((end, length)) = pem::expiry(certificate).zip(pem::lifetime(certificate)) {
            expiry.set(since_epoch(end));
            lifetime.set(length);
        }
    };
    record(
        &own.chain[0],
        gauge!("almadia_certificate_expiry_seconds"),
        gauge!("almadia_certificate_lifetime_seconds"),
    );
    if let Some(issuer) = issuer {
        record(
            &issuer.certificate,
            gauge!("almadia_certificate_issuer_expiry_seconds"),
            gauge!("almadia_certificate_issuer_lifetime_seconds"),
        );
    }
}

/// Returns a warning if the own certificate or this issuer is due for renewal.
pub(super) fn warning(
    own: &OwnCertificate,
    issuer: Option<&Issuer>,
    files: &TlsFiles,
    now: SystemTime,
) -> Option<String> {
    let warn = |certificate, subject: &str, path: &std::path::Path| {
        let end = pem::expiry(certificate).filter(|_| pem::needs_renewal(certificate, now))?;
        let verb = if end < now { "has expired" } else { "expires" };
        let time = humantime::format_rfc3339_seconds(end);
        Some(format!("{subject} {} {verb} at {time}", path.display()))
    };
    warn(&own.chain[0], "the TLS certificate", &files.certificate).or_else(|| {
        let Issuer {
            certificate,
            is_authority,
        } = issuer?;
        if *is_authority {
            warn(certificate, "the CA certificate in", &files.authority)
        } else {
            warn(
                certificate,
                "an intermediate certificate in",
                &files.certificate,
            )
        }
    })
}

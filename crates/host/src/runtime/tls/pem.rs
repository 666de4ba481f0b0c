//! Reads certificates and keys from PEM files, as editors, templates and `cat` leave them.
//!
//! The host reads its own TLS files with these functions. Use them for other listeners of your
//! program. A file can have UTF-8 or UTF-16 with byte-order marks, any line breaks, indentation and
//! comments. No error quotes a file, or a key in place of a path.

use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio_rustls::rustls::RootCertStore;
use tokio_rustls::rustls::pki_types::pem::{Error, PemObject};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use x509_cert::certificate::{CertificateInner, Raw};
use x509_cert::der::Decode;

use crate::error::TlsError;
pub use crate::error::is_key;

const MAX_FILE_BYTES: u64 = 4 << 20;
/// An expiry is near when less than this time and less than this part of the lifetime remain. Tools
/// usually renew at a third.
const WARNING_TIME: Duration = Duration::from_secs(14 * 24 * 3600);
const WARNING_PART: u32 = 6;

/// Returns the certificates in a file, of which there is at least one.
///
/// # Errors
///
/// If the file cannot be read, has more than 4 MiB, is damaged, or contains no certificate.
pub fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    certificates(&read(path)?).map_err(|it| TlsError::new(path, it))
}

/// Returns the CAs in a file, of which there is at least one.
///
/// # Errors
///
/// As for [`read_certificates`], and if a certificate is not valid X.509.
pub fn read_authorities(path: &Path) -> Result<RootCertStore, TlsError> {
    authorities(&read_certificates(path)?).map_err(|it| TlsError::new(path, it))
}

/// Returns the first private key in a file.
///
/// # Errors
///
/// If the file cannot be read, has more than 4 MiB, is damaged, or contains no key without a
/// password.
pub fn read_key(path: &Path) -> Result<PrivateKeyDer<'static>, TlsError> {
    key(&read(path)?).map_err(|it| TlsError::new(path, it))
}

/// Returns the last second in which a certificate is valid, or `None` if it is no X.509
/// certificate.
#[must_use]
pub fn expiry(certificate: &CertificateDer<'_>) -> Option<SystemTime> {
    validity(certificate).map(|(_, last)| UNIX_EPOCH + last)
}

/// Returns the time for which a certificate is valid in all, or `None` if it is no X.509
/// certificate.
#[must_use]
pub fn lifetime(certificate: &CertificateDer<'_>) -> Option<Duration> {
    validity(certificate).map(|(first, last)| last.saturating_sub(first))
}

/// Returns false if a certificate has expired at this time, or is not valid yet.
#[must_use]
pub fn is_valid_at(certificate: &CertificateDer<'_>, time: SystemTime) -> bool {
    validity(certificate)
        .is_none_or(|(first, last)| (UNIX_EPOCH + first..=UNIX_EPOCH + last).contains(&time))
}

/// Returns whether a certificate has expired, or has less than 14 days and less than a sixth of its
/// lifetime left.
#[must_use]
pub fn needs_renewal(certificate: &CertificateDer<'_>, now: SystemTime) -> bool {
    validity(certificate).is_some_and(|(first, last)| {
        let warning = WARNING_TIME.min(last.saturating_sub(first) / WARNING_PART);
        now + warning > UNIX_EPOCH + last
    })
}

/// Returns the first and the last valid second, since the Unix epoch.
fn validity(certificate: &[u8]) -> Option<(Duration, Duration)> {
    let certificate = CertificateInner::<Raw>::from_der(certificate).ok()?;
    let validity = certificate.tbs_certificate().validity();
    Some((
        validity.not_before.to_unix_duration(),
        validity.not_after.to_unix_duration(),
    ))
}

pub(super) fn read(path: &Path) -> Result<Vec<u8>, TlsError> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|it| it.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes));
    match read {
        Ok(size) if size as u64 <= MAX_FILE_BYTES => Ok(bytes),
        Ok(_) => Err("the file has more than 4 MiB. Check the path".to_owned()),
        Err(error) => Err(error.to_string()),
    }
    .map_err(|it| TlsError::new(path, it))
}

/// Returns the text in UTF-8, with each marker at the beginning of a line of its own, and without
/// indentation.
fn tidy(bytes: &[u8]) -> String {
    let text = encoding_rs::UTF_8
        .decode(bytes)
        .0
        .replace("-----BEGIN ", "\n-----BEGIN ");
    let lines = text.split(['\r', '\n', '\u{feff}']).map(str::trim);
    lines.flat_map(|it| [it, "\n"]).collect()
}

/// Explains why a PEM file has no usable `wanted` item. The text of `error` can quote a private
/// key, so the result does not contain it.
fn describe(error: &Error, wanted: &str) -> String {
    if matches!(error, Error::NoItemsFound) {
        format!(
            "the file contains no {wanted} in the PEM format, whose first line begins with `-----BEGIN`. If it does, save it as UTF-8"
        )
    } else {
        format!("the {wanted} is cut or damaged. Copy the file again, with its line breaks")
    }
}

/// Returns at least one certificate.
pub(super) fn certificates(bytes: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(tidy(bytes).as_bytes()).collect();
    match all {
        Ok(all) if all.is_empty() => Err(describe(&Error::NoItemsFound, "certificate")),
        Ok(all) => Ok(all),
        Err(error) => Err(describe(&error, "certificate")),
    }
}

pub(super) fn authorities(certificates: &[CertificateDer<'_>]) -> Result<RootCertStore, String> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates {
        let added = roots.add(certificate.clone());
        added.map_err(|error| error.to_string())?;
    }
    Ok(roots)
}

/// Returns the first private key in the content of a PEM file.
pub(super) fn key(bytes: &[u8]) -> Result<PrivateKeyDer<'static>, String> {
    let text = tidy(bytes);
    PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|error| {
        if text.contains("ENCRYPTED") {
            "the key is encrypted. Remove its password with `openssl pkey`".to_owned()
        } else {
            describe(&error, "private key")
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: &str = "-----BEGIN CERTIFICATE-----\nAQID\nBAUG\n-----END CERTIFICATE-----\n";
    const SECOND: &str = "-----BEGIN CERTIFICATE-----\nBwgJ\n-----END CERTIFICATE-----\n";

    #[test]
    fn the_way_of_saving_changes_no_certificate() {
        let clean = [FIRST, SECOND].concat();
        let texts = [
            format!("\u{feff}{FIRST}\u{feff}{SECOND}"),
            clean.replace('\n', "\r\n"),
            clean.replace('\n', "\r"),
            clean.replace('\n', " \n\n\t  "),
            format!("{}{}", FIRST.trim(), SECOND.trim()),
            format!("subject=é\n{FIRST}# the next one{SECOND}"),
            format!("\u{feff}{clean}"),
            clean,
        ];
        for text in texts {
            let marked = format!("\u{feff}{text}");
            let wide = |unit: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(unit).collect();
            for bytes in [
                text.clone().into_bytes(),
                wide(u16::to_le_bytes),
                wide(u16::to_be_bytes),
            ] {
                let read = certificates(&bytes).unwrap();
                assert!(
                    read.iter()
                        .map(|it| &it[..])
                        .eq([&[1, 2, 3, 4, 5, 6][..], &[7, 8, 9]]),
                    "{text:?}"
                );
            }
        }
    }

    #[test]
    fn a_file_without_an_end_is_refused() {
        let error = read_key(Path::new("/dev/zero")).unwrap_err();
        assert!(error.reason.contains("more than 4 MiB"), "{error}");
    }

    #[test]
    fn an_error_names_its_cause() {
        let error = |text: &str| certificates(text.as_bytes()).unwrap_err();
        assert!(error("").contains("no certificate"));
        assert!(error(&FIRST.replace("", "\0")).contains("save it as UTF-8"));
        assert!(error(&[FIRST, &SECOND[..32]].concat()).contains("cut"));
        let error = |text: &str| key(text.as_bytes()).unwrap_err();
        assert!(error(FIRST).contains("no private key"));
        assert!(error(&FIRST.replace("CERTIFICATE", "ENCRYPTED PRIVATE KEY")).contains("password"));
        let old = "-----BEGIN RSA PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\n\nAQID\n-----END RSA PRIVATE KEY-----\n";
        assert!(error(old).contains("password"));
    }
}

//! Hosts with encrypted connections.

use std::fs;
use std::path::{Path, PathBuf};

use almadia_host::{Host, HostBuilder, Problem, State};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use tempfile::TempDir;

use super::{Counter, builder, sockets, wait_until};

/// The files of an authority, and of a host to which it has given a certificate.
struct Files {
    certificate: PathBuf,
    key: PathBuf,
    authority: PathBuf,
}

impl Files {
    fn create(directory: &Path, name: &str) -> Self {
        let mut authority = CertificateParams::default();
        authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().unwrap();
        let authority = CertifiedIssuer::self_signed(authority, key).unwrap();
        let key = KeyPair::generate().unwrap();
        let certificate = CertificateParams::new(vec!["127.0.0.1".to_owned()]).unwrap();
        let certificate = certificate.signed_by(&key, &authority).unwrap();
        let write = |kind: &str, text: String| {
            let path = directory.join(format!("{name}-{kind}.pem"));
            fs::write(&path, text).unwrap();
            path
        };
        Self {
            certificate: write("certificate", certificate.pem()),
            key: write("key", key.serialize_pem()),
            authority: write("authority", authority.pem()),
        }
    }

    fn encrypt(&self, host: HostBuilder) -> HostBuilder {
        host.tls(&self.certificate, &self.key, &self.authority)
    }
}

fn sorted(addresses: &[String]) -> Vec<String> {
    let mut sorted = addresses.to_vec();
    sorted.sort_unstable();
    sorted
}

#[test]
fn only_hosts_with_a_certificate_of_the_authority_can_connect() {
    let directory = TempDir::new().unwrap();
    let ours = Files::create(directory.path(), "ours");
    let (sockets, addresses) = sockets(3);
    let open = |name: &str, socket: usize, files: &Files| {
        let host = Host::builder(directory.path().join(name));
        let host = host
            .listener(sockets[socket].try_clone().unwrap())
            .cluster(&addresses);
        files.encrypt(host).open(Counter::default()).unwrap()
    };
    let hosts = [0, 1, 2].map(|at| open(&at.to_string(), at, &ours));
    for (host, expected) in hosts.iter().zip(1..) {
        assert_eq!(host.write_blocking("x"), Ok(expected));
    }

    let theirs = Files::create(directory.path(), "theirs");
    let stranger = Host::builder(directory.path().join("stranger")).cluster(&addresses[..2]);
    let stranger = theirs.encrypt(stranger).open(Counter::default()).unwrap();
    let reason = format!("no host answers at {}", sorted(&addresses[..2]).join(", "));
    wait_until(|| {
        let state = stranger.status().state;
        matches!(state, State::Waiting(waiting) if waiting.starts_with(&reason))
    });
}

#[test]
fn a_wrong_certificate_is_reported_and_can_be_replaced_without_a_restart() {
    let directory = TempDir::new().unwrap();
    let files = ["ours", "theirs"].map(|name| Files::create(directory.path(), name));
    let (sockets, addresses) = sockets(2);
    let hosts = [0, 1].map(|at| {
        let host = builder(
            &directory.path().join(at.to_string()),
            &sockets[at],
            &addresses,
        );
        files[at].encrypt(host).open(Counter::default()).unwrap()
    });
    wait_until(|| {
        hosts[0]
            .status()
            .problems
            .iter()
            .any(|it| matches!(it, Problem::Tls { .. }))
    });
    let [ours, theirs] = &files;
    fs::copy(&ours.certificate, &theirs.certificate).unwrap();
    fs::copy(&ours.key, &theirs.key).unwrap();
    fs::copy(&ours.authority, &theirs.authority).unwrap();
    wait_until(|| hosts[1].has_leader());
    assert_eq!(hosts[1].write_blocking("x"), Ok(1));
}

#[test]
fn a_missing_certificate_is_named() {
    let directory = TempDir::new().unwrap();
    let host =
        Host::builder(directory.path()).tls("no/certificate.pem", "no/key.pem", "no/authority.pem");
    let error = host.open(Counter::default()).unwrap_err().to_string();
    assert!(error.starts_with("no/authority.pem: "), "{error}");
}

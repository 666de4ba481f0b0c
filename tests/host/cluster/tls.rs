//! Hosts with encrypted connections.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use almadia_host::{Host, HostBuilder, Problem, Replicated, State, pem};
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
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
        Self::with(directory, name, |_| ())
    }

    fn with(directory: &Path, name: &str, change: fn(&mut CertificateParams)) -> Self {
        let mut authority = CertificateParams::default();
        authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().unwrap();
        let authority = CertifiedIssuer::self_signed(authority, key).unwrap();
        let key = KeyPair::generate().unwrap();
        let mut certificate = CertificateParams::new(vec!["127.0.0.1".to_owned()]).unwrap();
        change(&mut certificate);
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

    fn copy_to(&self, other: &Self) {
        fs::copy(&self.certificate, &other.certificate).unwrap();
        fs::copy(&self.key, &other.key).unwrap();
        fs::copy(&self.authority, &other.authority).unwrap();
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
        matches!(state, State::Waiting(waiting) if waiting.starts_with(&reason) && waiting.ends_with("`listen`"))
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
    ours.copy_to(theirs);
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

/// Lets a certificate be valid from this number of hours ago until that number of hours from now.
fn set_hours(certificate: &mut CertificateParams, (past, future): (i32, i32)) {
    let (now, hour) = (SystemTime::now(), Duration::from_secs(3600));
    let shifted = |hours: i32| match hours < 0 {
        true => now - hour * hours.unsigned_abs(),
        false => now + hour * hours.unsigned_abs(),
    };
    (certificate.not_before, certificate.not_after) =
        (shifted(-past).into(), shifted(future).into());
}

fn complaint(host: &Replicated<Counter>) -> String {
    let problems = host.status().problems;
    let own = problems
        .iter()
        .filter(|it| matches!(it, Problem::Certificates { .. }));
    own.map(Problem::to_string).collect()
}

fn rename(certificate: &mut CertificateParams) {
    *certificate = CertificateParams::new(vec!["other.test".to_owned()]).unwrap();
}

#[test]
fn a_host_reports_the_faults_of_its_own_certificate_before_any_connection() {
    type Case = (fn(&mut CertificateParams), &'static str);
    let cases: [Case; 9] = [
        (|it| set_hours(it, (24 * 70, 24 * 20)), ""),
        (|it| set_hours(it, (1, 23)), ""),
        (|it| set_hours(it, (24 * 80, 24 * 10)), "expires at 2"),
        (|it| set_hours(it, (23, 1)), "expires at 2"),
        (|it| set_hours(it, (2, -1)), "expired"),
        (|it| set_hours(it, (-1, 2)), "not valid yet"),
        (|it| it.extended_key_usages = vec![ServerAuth], "client"),
        (|it| it.extended_key_usages = vec![ClientAuth], "server"),
        (rename, "127.0.0.1"),
    ];
    let directory = TempDir::new().unwrap();
    let hosts = Vec::from_iter(cases.iter().enumerate().map(|(at, case)| {
        let files = Files::with(directory.path(), &at.to_string(), case.0);
        let host = Host::builder(directory.path().join(at.to_string())).listen("127.0.0.1:0");
        files.encrypt(host).open(Counter::default()).unwrap()
    }));
    // The hosts with faults have started last.
    for (host, (_, expected)) in hosts.iter().zip(cases).rev() {
        wait_until(|| expected.is_empty() || !complaint(host).is_empty());
        let said = complaint(host);
        assert!(
            said.contains(expected) && said.is_empty() == expected.is_empty(),
            "{said}"
        );
    }
}

#[test]
fn only_the_issuers_on_which_a_host_depends_cause_a_warning() {
    const FRESH: (i32, i32) = (1, 24 * 300);
    const DUE: (i32, i32) = (24 * 300, 48);
    // The hours of an unused CA with the same name, of the CA, and of the intermediate certificate.
    let cases = [
        ([DUE, FRESH, FRESH], ""),
        ([FRESH, FRESH, (1, 23)], ""),
        ([FRESH, DUE, FRESH], "the CA certificate"),
        ([FRESH, DUE, (1, 23)], "the CA certificate"),
        ([FRESH, (24 * 300, -1), FRESH], "has expired"),
        ([FRESH, FRESH, DUE], "an intermediate certificate"),
    ];
    let issuer = |name: &str, hours| {
        let mut issuer = CertificateParams::default();
        issuer.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        issuer.distinguished_name.push(DnType::CommonName, name);
        set_hours(&mut issuer, hours);
        issuer
    };
    let new_key = || KeyPair::generate().unwrap();
    let directory = TempDir::new().unwrap();
    let hosts = Vec::from_iter(cases.iter().enumerate().map(|(at, (hours, _))| {
        let [unused, root] = [hours[0], hours[1]]
            .map(|it| CertifiedIssuer::self_signed(issuer("root", it), new_key()).unwrap());
        let middle =
            CertifiedIssuer::signed_by(issuer("middle", hours[2]), new_key(), &root).unwrap();
        let key = new_key();
        let own = CertificateParams::new(vec!["127.0.0.1".to_owned()]).unwrap();
        let own = own.signed_by(&key, &middle).unwrap();
        let files = Files::create(directory.path(), &at.to_string());
        fs::write(&files.certificate, [own.pem(), middle.pem()].concat()).unwrap();
        fs::write(&files.key, key.serialize_pem()).unwrap();
        fs::write(&files.authority, [unused.pem(), root.pem()].concat()).unwrap();
        let host = Host::builder(directory.path().join(at.to_string())).listen("127.0.0.1:0");
        files.encrypt(host).open(Counter::default()).unwrap()
    }));
    // The hosts with faults have started last.
    for (host, (_, expected)) in hosts.iter().zip(cases).rev() {
        wait_until(|| expected.is_empty() || !complaint(host).is_empty());
        let said = complaint(host);
        assert!(
            said.contains(expected) && said.is_empty() == expected.is_empty(),
            "{said}"
        );
    }
}

#[test]
fn a_peer_without_tls_is_a_problem_of_tls() {
    let (root, (sockets, addresses)) = (TempDir::new().unwrap(), sockets(2));
    let files = Files::create(root.path(), "ours");
    let host = |at: usize| builder(&root.path().join(at.to_string()), &sockets[at], &addresses);
    let encrypted = files.encrypt(host(0)).open(Counter::default()).unwrap();
    let _plain = host(1).open(Counter::default()).unwrap();
    let is_tls = |it: &Problem| matches!(it, Problem::Tls { .. });
    wait_until(|| encrypted.status().problems.iter().any(is_tls));
}

#[test]
fn a_failed_handshake_of_a_stranger_is_no_problem() {
    let directory = TempDir::new().unwrap();
    let files = Files::create(directory.path(), "ours");
    let (sockets, addresses) = sockets(1);
    let host = builder(&directory.path().join("a"), &sockets[0], &addresses);
    let host = files.encrypt(host).open(Counter::default()).unwrap();
    assert_eq!(host.write_blocking("x"), Ok(1));
    let mut probe = TcpStream::connect(&addresses[0]).unwrap();
    probe.write_all(b"GET / HTTP/1.0\r\n\r\n").unwrap();
    // The host answers with an alert of TLS.
    assert!(probe.read(&mut [0; 64]).unwrap() > 0);
    std::thread::sleep(Duration::from_secs(1));
    let problems = host.status().problems;
    let is_tls = |it: &Problem| matches!(it, Problem::Tls { .. });
    assert!(!problems.iter().any(is_tls), "{problems:?}");
    // A busy machine can cause other problems for a moment.
    wait_until(|| host.status().problems.is_empty());
}

#[test]
fn a_program_reads_the_expiry_of_a_certificate() {
    let directory = TempDir::new().unwrap();
    let files = Files::with(directory.path(), "dated", |it| {
        // The format of a time changes in the year 2050, and RFC 5280 allows only 20 bytes for a
        // serial number.
        it.not_before = rcgen::date_time_ymd(2049, 6, 1);
        it.not_after = rcgen::date_time_ymd(2050, 1, 1);
        it.serial_number = Some(vec![1; 30].into());
    });
    let certificate = &pem::read_certificates(&files.certificate).unwrap()[0];
    let last = SystemTime::UNIX_EPOCH + Duration::from_secs(2_524_608_000);
    assert_eq!(pem::expiry(certificate), Some(last));
    let day = Duration::from_secs(24 * 3600);
    assert_eq!(pem::lifetime(certificate), Some(214 * day));
    let times = [last - 15 * day, last - 13 * day, last + day];
    let answers = times.map(|it| pem::needs_renewal(certificate, it));
    assert_eq!(answers, [false, true, true]);
    for length in 0..certificate.len() {
        assert_eq!(pem::expiry(&certificate[..length].into()), None);
    }
}

#[test]
fn a_renewal_for_another_address_is_reported_and_not_used() {
    let directory = TempDir::new().unwrap();
    let files = Files::create(directory.path(), "old");
    let spare = Files {
        certificate: directory.path().join("spare-certificate"),
        key: directory.path().join("spare-key"),
        authority: directory.path().join("spare-authority"),
    };
    files.copy_to(&spare);
    let (sockets, addresses) = sockets(2);
    let open = |at: usize, files: &Files| {
        let host = builder(
            &directory.path().join(at.to_string()),
            &sockets[at],
            &addresses,
        );
        files.encrypt(host).open(Counter::default()).unwrap()
    };
    let first = open(0, &files);
    Files::with(directory.path(), "new", rename).copy_to(&files);
    wait_until(|| complaint(&first).contains("127.0.0.1"));
    assert_eq!(open(1, &spare).write_blocking("x"), Ok(1));
    spare.copy_to(&files);
    wait_until(|| complaint(&first).is_empty());
}

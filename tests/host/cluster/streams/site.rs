//! Hosts whose programs have a Tokio runtime and a server of their own.

use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::time::Duration;

use almadia_host::{Host, HostBuilder, Machine, Replicated};
use almadia_host_tests::{Counter, TIMEOUT, sockets};
use axum::Router;
use axum::routing::get;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use tempfile::TempDir;
use tokio::net::{UnixListener, UnixStream};
use tokio::runtime::{Builder, Runtime};

use almadia_http::share_port;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Link {
    Unix,
    Http,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Security {
    Tls,
    Insecure,
}

pub(super) fn runtime() -> Runtime {
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(1).enable_io().build().unwrap()
}

/// Returns the settings of a host with a small log and short timeouts.
pub(super) fn quick(directory: impl AsRef<Path>) -> HostBuilder {
    Host::builder(directory.as_ref())
        .election_timeout(Duration::from_millis(500))
        .replace_after(Duration::from_secs(1))
        .max_log_bytes(1 << 20)
        .min_free_bytes(0)
}

/// A running host. It stops before the runtime of its program.
pub(super) struct Program<M: Machine> {
    pub(super) host: Replicated<M>,
    _runtime: Runtime,
}

impl<M: Machine> Program<M> {
    pub(super) fn new(host: Replicated<M>, runtime: Runtime) -> Self {
        Self {
            host: host.with_timeout(TIMEOUT),
            _runtime: runtime,
        }
    }
}

/// The addresses, the directories and the certificate of some hosts.
pub(super) struct Site {
    link: Link,
    security: Security,
    /// For Unix sockets, these are names that only the connector understands.
    pub(super) addresses: Vec<String>,
    /// The test keeps the ports, so that no other program can take them.
    sockets: Vec<TcpListener>,
    directory: TempDir,
}

impl Site {
    pub(super) fn new(link: Link, security: Security, count: usize) -> Self {
        let (sockets, addresses) = match link {
            Link::Unix => (Vec::new(), (0..count).map(|at| format!("h{at}")).collect()),
            Link::Http => sockets(count),
        };
        let site = Self {
            link,
            security,
            addresses,
            sockets,
            directory: TempDir::new().unwrap(),
        };
        site.write_certificate();
        site
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Writes a new CA, and one certificate for all hosts.
    fn write_certificate(&self) {
        let mut authority = CertificateParams::default();
        authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().unwrap();
        let authority = CertifiedIssuer::self_signed(authority, key).unwrap();
        let name = |address: &String| address.split(':').next().unwrap().to_owned();
        let names: Vec<String> = self.addresses.iter().map(name).collect();
        let key = KeyPair::generate().unwrap();
        let certificate = CertificateParams::new(names).unwrap();
        let certificate = certificate.signed_by(&key, &authority).unwrap();
        fs::write(self.path("certificate.pem"), certificate.pem()).unwrap();
        fs::write(self.path("key.pem"), key.serialize_pem()).unwrap();
        fs::write(self.path("ca.pem"), authority.pem()).unwrap();
    }

    pub(super) fn encrypt(&self, builder: HostBuilder) -> HostBuilder {
        let [certificate, key, authority] =
            ["certificate.pem", "key.pem", "ca.pem"].map(|it| self.path(it));
        builder.tls(certificate, key, authority)
    }

    pub(super) fn erase(&self, at: usize) {
        fs::remove_dir_all(self.path(&at.to_string())).unwrap();
    }

    /// Starts the server of a program on `runtime`, and returns the settings of its host.
    pub(super) fn serve(&self, at: usize, runtime: &Runtime) -> HostBuilder {
        let builder = quick(self.path(&at.to_string()))
            .cluster(&self.addresses)
            .advertise(&self.addresses[at])
            .kind("counter", |_| Counter::default());
        let builder = match self.security {
            Security::Tls => self.encrypt(builder),
            Security::Insecure => builder.insecure(),
        };
        let _entered = runtime.enter();
        match self.link {
            Link::Unix => self.serve_unix(at, builder),
            Link::Http => {
                let socket = self.sockets[at].try_clone().unwrap();
                socket.set_nonblocking(true).unwrap();
                let listener = tokio::net::TcpListener::from_std(socket).unwrap();
                let app = Router::new().route("/", get(|| async { "the application" }));
                share_port(builder, listener, app)
            }
        }
    }

    fn serve_unix(&self, at: usize, builder: HostBuilder) -> HostBuilder {
        let path = self.path(&self.addresses[at]);
        // An earlier program may have left its socket.
        drop(fs::remove_file(&path));
        let listener = UnixListener::bind(path).unwrap();
        let directory = self.directory.path().to_owned();
        let connect = move |address| UnixStream::connect(directory.join(address));
        let (builder, acceptor) = builder.connect_with(connect);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                acceptor.accept(stream);
            }
        });
        builder
    }

    pub(super) fn open<M: Machine + Default>(&self, at: usize) -> Program<M> {
        let runtime = runtime();
        let host = self.serve(at, &runtime).open(M::default()).unwrap();
        Program::new(host, runtime)
    }

    pub(super) fn open_all<M: Machine + Default>(&self) -> Vec<Program<M>> {
        (0..self.addresses.len()).map(|at| self.open(at)).collect()
    }
}

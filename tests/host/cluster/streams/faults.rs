//! Connectors, streams and runtimes that misbehave, and settings that do not fit.

use std::collections::BTreeMap;
use std::future::pending;
use std::io;
use std::pin::Pin;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use almadia_host::{Acceptor, HostBuilder, OpenError, Problem, Replicated};
use almadia_host_tests::{Counter, TIMEOUT, sockets, wait_until};
use tempfile::TempDir;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufStream, DuplexStream};
use tokio::net::UnixStream;
use tokio::runtime::Builder;

use super::site::{Link, Security, Site, quick, runtime};

/// Connects the hosts of one process in memory.
#[derive(Clone, Default)]
pub(super) struct Switch(Arc<Mutex<BTreeMap<String, Acceptor>>>);

impl Switch {
    /// Adds a host, whose connector passes each new stream through `wrap`.
    pub(super) fn attach<S: AsyncRead + AsyncWrite + Send + 'static>(
        &self,
        builder: HostBuilder,
        address: &str,
        wrap: impl Fn(DuplexStream) -> io::Result<S> + Send + Sync + 'static,
    ) -> HostBuilder {
        let switch = self.clone();
        let connect = move |to: String| std::future::ready(switch.connect(&to).and_then(&wrap));
        self.attach_with(builder, address, connect)
    }

    fn attach_with<F, S>(
        &self,
        builder: HostBuilder,
        address: &str,
        connect: impl Fn(String) -> F + Send + Sync + 'static,
    ) -> HostBuilder
    where
        F: Future<Output = io::Result<S>> + Send + 'static,
        S: AsyncRead + AsyncWrite + Send + 'static,
    {
        let (builder, acceptor) = builder.advertise(address).insecure().connect_with(connect);
        self.0.lock().unwrap().insert(address.to_owned(), acceptor);
        builder
    }

    fn connect(&self, address: &str) -> io::Result<DuplexStream> {
        let acceptor = self.0.lock().unwrap().get(address).cloned();
        let acceptor = acceptor.ok_or(io::ErrorKind::ConnectionRefused)?;
        let (near, far) = tokio::io::duplex(4096);
        acceptor.accept(far);
        Ok(near)
    }
}

/// Returns what the status says about the connector for this address.
fn connector_error(host: &Replicated<Counter>, wanted: &str) -> Option<String> {
    host.status().problems.into_iter().find_map(|problem| {
        let Problem::Connector { address, error, .. } = problem else {
            return None;
        };
        (address == wanted).then_some(error)
    })
}

fn wait_for_error(host: &Replicated<Counter>, address: &str, text: &str) {
    wait_until(|| connector_error(host, address).is_some_and(|it| it.contains(text)));
}

#[derive(Clone, Copy, PartialEq)]
enum Fault {
    Error,
    PanicInCall,
    PanicInFuture,
    Hang,
}

/// An error whose text lacks its cause.
#[derive(Debug)]
struct Vague(io::Error);

impl std::fmt::Display for Vague {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("client error")
    }
}

impl std::error::Error for Vague {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(&self.0)
    }
}

#[test]
fn the_status_shows_a_connector_that_fails_panics_or_hangs() {
    let directory = TempDir::new().unwrap();
    let builder = |name: &str| quick(directory.path().join(name)).cluster(["a", "b"]);
    let runtime = runtime();
    let _entered = runtime.enter();
    let switch = Switch::default();
    let fault = Arc::new(Mutex::new(Some(Fault::Error)));
    // Each future that hangs has a clone.
    let hanging = Arc::new(());
    let connect = {
        let (switch, fault, hanging) = (switch.clone(), fault.clone(), Arc::downgrade(&hanging));
        move |address: String| {
            let (switch, hanging) = (switch.clone(), hanging.clone());
            let fault = *fault.lock().unwrap();
            assert!(fault != Some(Fault::PanicInCall), "in the call");
            async move {
                assert!(fault != Some(Fault::PanicInFuture), "in the future");
                if fault == Some(Fault::Error) {
                    return Err(io::Error::other(Vague(io::Error::other("no route"))));
                }
                if fault == Some(Fault::Hang) {
                    let _counted = hanging.upgrade();
                    pending::<()>().await;
                }
                switch.connect(&address)
            }
        }
    };
    let a = switch.attach_with(builder("a"), "a", connect);
    let b = switch.attach(builder("b"), "b", Ok);
    let [a, b] = [a, b].map(|it| it.open(Counter::default()).unwrap().with_timeout(TIMEOUT));
    for (next, text) in [
        (Fault::Error, "client error: no route"),
        (Fault::PanicInCall, "it has panicked: in the call"),
        (Fault::PanicInFuture, "it has panicked: in the future"),
        (Fault::Hang, "it has timed out"),
    ] {
        *fault.lock().unwrap() = Some(next);
        wait_for_error(&a, "b", text);
    }

    *fault.lock().unwrap() = None;
    assert_eq!(a.write_blocking("x"), Ok(1));
    assert_eq!(b.write_blocking("x"), Ok(2));
    wait_until(|| connector_error(&a, "b").is_none());
    wait_until(|| Arc::strong_count(&hanging) == 1);
}

#[test]
fn the_status_names_a_member_that_has_stopped() {
    let site = Site::new(Link::Unix, Security::Insecure, 2);
    let first = site.open::<Counter>(0);
    let runtime = runtime();
    let second = site.serve(1, &runtime).name("second");
    let second = second.open(Counter::default()).unwrap();
    assert_eq!(first.host.write_blocking("x"), Ok(1));
    drop((second, runtime));
    wait_until(|| {
        let problems = first.host.status().problems;
        let mut texts = problems.iter().map(Problem::to_string);
        texts.any(|it| it.starts_with("the connector does not reach second at h1: "))
    });
}

#[test]
fn a_stream_that_closes_is_not_blamed_on_dns() {
    let directories = [(); 2].map(|()| TempDir::new().unwrap());
    let (runtime, switch) = (runtime(), Switch::default());
    let _entered = runtime.enter();
    let [first, second] = [(0, "a"), (1, "b")].map(|(at, address)| {
        let builder = quick(directories[at].path()).cluster(["a", "b"]);
        let builder = switch.attach(builder, address, Ok);
        builder.open(Counter::default()).unwrap()
    });
    wait_until(|| first.write_blocking("x").is_ok());
    // Its acceptor stays in the switch, and closes each stream.
    drop(second);
    wait_until(|| {
        first.status().problems.iter().any(|problem| {
            let Problem::Unreachable { last_attempt, .. } = problem else {
                return false;
            };
            assert!(!problem.to_string().contains("DNS"), "{problem}");
            last_attempt.is_some()
        })
    });
}

#[test]
fn a_host_outlives_a_runtime_that_is_blocked_or_has_shut_down() {
    let directory = TempDir::new().unwrap();
    // No thread drives this runtime.
    let runtime = Builder::new_current_thread().build().unwrap();
    let entered = runtime.enter();
    let builder = quick(directory.path()).cluster(["a", "b"]);
    let builder = Switch::default().attach(builder, "a", Ok);
    drop(entered);
    let host = builder.open(Counter::default()).unwrap();
    wait_for_error(&host, "b", "its Tokio runtime is blocked");
    drop(runtime);
    wait_for_error(&host, "b", "its Tokio runtime has shut down");
}

#[test]
fn a_connector_that_panics_does_not_make_hosts_look_absent() {
    async fn panicking(_: String) -> std::io::Result<tokio::io::DuplexStream> {
        panic!("no network")
    }
    let (directory, runtime) = (TempDir::new().unwrap(), runtime());
    let entered = runtime.enter();
    let builder = quick(directory.path()).cluster(["a", "b"]).advertise("a");
    let (builder, _acceptor) = builder.insecure().connect_with(panicking);
    drop(entered);
    let found = builder.find_cluster(&[(1, "b".to_owned())].into());
    assert!(matches!(found, Err(OpenError::Connector(_))), "{found:?}");
}

#[test]
fn a_stall_of_the_runtime_does_not_make_hosts_look_absent() {
    async fn blocking(_: String) -> std::io::Result<tokio::io::DuplexStream> {
        std::thread::sleep(std::time::Duration::from_secs(4));
        Err(std::io::ErrorKind::TimedOut.into())
    }
    let (directory, runtime) = (TempDir::new().unwrap(), runtime());
    let entered = runtime.enter();
    let builder = quick(directory.path()).cluster(["a", "b"]).advertise("a");
    let (builder, _acceptor) = builder.insecure().connect_with(blocking);
    drop(entered);
    let found = builder.find_cluster(&[(1, "b".to_owned())].into());
    assert!(matches!(found, Err(OpenError::Connector(_))), "{found:?}");
}

#[test]
fn a_backup_that_blocks_the_streams_names_the_remedy() {
    let site = Site::new(Link::Unix, Security::Insecure, 2);
    let runtime = runtime();
    let host = site.serve(0, &runtime).open(Counter::default()).unwrap();
    let _other = site.open::<Counter>(1);
    assert_eq!(host.write_blocking("x"), Ok(1));
    let (admin, file) = (host.admin(), site.path("backup"));
    let save = move || admin.backup().save(&file);
    let blocking = runtime.block_on(runtime.spawn_blocking(save.clone()));
    blocking.unwrap().unwrap();
    let in_task = runtime.block_on(runtime.spawn(async move { save() }));
    let error = in_task.unwrap().unwrap_err().to_string();
    assert!(error.contains("spawn_blocking"), "{error}");
}

#[test]
fn a_blocked_runtime_does_not_make_running_hosts_look_absent() {
    let site = Site::new(Link::Unix, Security::Insecure, 2);
    let mut programs = site.open_all::<Counter>();
    assert_eq!(programs[0].host.write_blocking("x"), Ok(1));
    programs[0].host.backup(site.path("backup")).unwrap();
    drop(programs.remove(0));

    let runtime = Builder::new_current_thread().enable_io().build().unwrap();
    let recover = |builder: HostBuilder| builder.recover(["h1"], Counter::default());
    let error = runtime.block_on(async { recover(site.serve(0, &runtime)).unwrap_err() });
    assert!(matches!(error, OpenError::Connector(_)), "{error}");
    // The recovery has not fenced the other host.
    assert_eq!(site.open::<Counter>(0).host.write_blocking("x"), Ok(2));

    site.erase(0);
    let restore = || {
        let (builder, backup) = (site.serve(0, &runtime), site.path("backup"));
        move || builder.restore(backup, Counter::default()).unwrap_err()
    };
    let error = runtime.block_on(async { restore()() });
    assert!(matches!(error, OpenError::Connector(_)), "{error}");
    let error = runtime.block_on(runtime.spawn_blocking(restore())).unwrap();
    assert!(matches!(error, OpenError::OtherCluster(_)), "{error}");
}

/// A stream that panics at its next write after the flag was set, and clears the flag.
struct Brittle {
    stream: BufStream<DuplexStream>,
    panics: Arc<AtomicBool>,
}

impl AsyncRead for Brittle {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut tokio::io::ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for Brittle {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        assert!(!self.panics.swap(false, SeqCst), "the stream breaks");
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[test]
fn streams_may_buffer_their_writes_and_may_panic() {
    let directory = TempDir::new().unwrap();
    let runtime = runtime();
    let _entered = runtime.enter();
    let switch = Switch::default();
    let panics = Arc::new(AtomicBool::new(false));
    let hosts = ["a", "b"].map(|name| {
        let panics = panics.clone();
        let wrap = move |stream| {
            Ok(Brittle {
                stream: BufStream::new(stream),
                panics: panics.clone(),
            })
        };
        let builder = quick(directory.path().join(name)).cluster(["a", "b"]);
        let host = switch.attach(builder, name, wrap).open(Counter::default());
        host.unwrap().with_timeout(TIMEOUT)
    });
    for number in 0..4 {
        assert_eq!(hosts[number % 2].write_blocking("x"), Ok(number as u64 + 1));
        panics.store(true, SeqCst);
        wait_until(|| !panics.load(SeqCst));
    }
    assert_eq!(hosts[0].write_blocking("x"), Ok(5));
}

#[test]
fn a_host_that_stops_releases_its_streams() {
    let directory = TempDir::new().unwrap();
    let runtime = runtime();
    let _entered = runtime.enter();
    // The other end never reads, so the write of the handshake stalls.
    let ends = Arc::new(Mutex::new(Vec::new()));
    let connect = {
        let ends = ends.clone();
        move |_| {
            let (near, far) = tokio::io::duplex(1);
            ends.lock().unwrap().push(far);
            std::future::ready(Ok(near))
        }
    };
    let builder = quick(directory.path()).cluster(["a", "b"]).advertise("a");
    let (builder, acceptor) = builder.insecure().connect_with(connect);
    let host = builder.open(Counter::default()).unwrap();
    wait_until(|| !ends.lock().unwrap().is_empty());
    drop(host);

    let (mut late, far) = tokio::io::duplex(1);
    acceptor.accept(far);
    assert_eq!(runtime.block_on(late.read(&mut [0])).unwrap(), 0);
    wait_until(|| {
        let stalled = &mut ends.lock().unwrap()[0];
        runtime.block_on(stalled.write(&[0])).is_err()
    });
}

#[test]
fn with_tls_an_address_needs_a_name() {
    let site = Site::new(Link::Unix, Security::Tls, 1);
    let runtime = runtime();
    let builder = site.serve(0, &runtime).cluster(["h0", "no name"]);
    let host = builder.open(Counter::default()).unwrap();
    wait_for_error(&host, "no name", "must be `name` or `name:port`");
}

#[test]
fn wrong_settings_change_nothing() {
    let site = Site::new(Link::Unix, Security::Tls, 1);
    let new = || quick(site.path("data"));
    let refuses = |builder: HostBuilder, reason: &str| {
        let (builder, _) = builder.connect_with(UnixStream::connect);
        let asked = builder.find_cluster(&BTreeMap::new()).unwrap_err();
        for error in [asked, builder.open(Counter::default()).unwrap_err()] {
            assert!(
                matches!(&error, OpenError::Connector(it) if it.contains(reason)),
                "{error}"
            );
        }
    };
    refuses(new().advertise("a").insecure(), "needs a Tokio runtime");
    let runtime = runtime();
    let _entered = runtime.enter();
    refuses(new().advertise("127.0.0.1:1"), "set up TLS");
    refuses(new().insecure(), "Set `advertise`");
    refuses(site.encrypt(new().advertise("/a.sock")), "`name:port`");
    let listening = new().listener(sockets(1).0.remove(0));
    refuses(listening.advertise("a").insecure(), "cannot also listen");
    assert!(!site.path("data").exists());
}

#[test]
fn a_host_is_not_alive_without_its_runtime() {
    let (site, runtime) = (Site::new(Link::Unix, Security::Insecure, 2), runtime());
    let host = site.serve(0, &runtime).open(()).unwrap();
    assert!(host.admin().is_alive());
    drop(runtime);
    assert!(!host.admin().is_alive());
}

#[test]
fn a_listed_address_without_a_member_is_no_problem() {
    let (directory, switch, runtime) = (TempDir::new().unwrap(), Switch::default(), runtime());
    let _entered = runtime.enter();
    let open = |name: &str, address: &str| {
        let host = quick(directory.path().join(name))
            .name(name)
            .cluster(["a", "b"]);
        switch
            .attach(host, address, Ok)
            .open(Counter::default())
            .unwrap()
    };
    let [first, second] = ["a", "b"].map(|it| open(it, it));
    assert_eq!(second.write_blocking("x"), Ok(1));
    drop(second);
    switch.0.lock().unwrap().remove("b");
    wait_for_error(&first, "b", "refused");
    let moved = open("b", "moved");
    assert_eq!(moved.write_blocking("x"), Ok(2));
    // The problem itself is kept for ten seconds, and each check of the list renews it.
    let start = std::time::Instant::now();
    wait_until(|| connector_error(&first, "b").is_none());
    assert!(start.elapsed().as_secs() < 8);
    wait_until(|| first.admin().health().is_healthy());
}

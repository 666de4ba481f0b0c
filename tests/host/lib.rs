//! Real hosts in this process, for the tests in `behaviour.rs` and in `examples/tests.rs`.

#![expect(clippy::missing_panics_doc, reason = "a panic fails the test")]

use std::io::{self, Read};
use std::net::TcpListener;
use std::path::Path;
use std::time::{Duration, Instant};

use almadia_host::{Command, Host, HostBuilder, Machine, Placeable, Replicated, StateMachine};

/// Far more than anything here takes, also on a busy machine.
pub const TIMEOUT: Duration = Duration::from_secs(120);

/// Adds up the sizes of its commands.
#[derive(Default)]
pub struct Counter(pub u64);

impl StateMachine for Counter {
    type Output = u64;

    fn apply(&mut self, command: &Command<'_>) -> u64 {
        self.0 += command.data.len() as u64;
        self.0
    }

    fn snapshot(&self) -> io::Result<Box<dyn Read + Send>> {
        Ok(Box::new(io::Cursor::new(self.0.to_le_bytes())))
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        let mut bytes = [0; 8];
        from.read_exact(&mut bytes)?;
        self.0 = u64::from_le_bytes(bytes);
        Ok(())
    }
}

impl Placeable for Counter {
    type Question = ();
    type Answer = u64;

    fn answer(&self, (): ()) -> u64 {
        self.0
    }

    fn size_bytes(&self) -> Option<u64> {
        Some(8)
    }
}

/// Creates a socket for each host. Also returns their addresses.
pub fn sockets(count: usize) -> (Vec<TcpListener>, Vec<String>) {
    let sockets: Vec<_> = (0..count)
        .map(|_| TcpListener::bind("127.0.0.1:0").unwrap())
        .collect();
    let addresses = sockets
        .iter()
        .map(|it| it.local_addr().unwrap().to_string());
    let addresses = addresses.collect();
    (sockets, addresses)
}

/// The test keeps the socket, so that no other program can take the port while the host does not
/// run.
pub fn builder(directory: &Path, socket: &TcpListener, cluster: &[String]) -> HostBuilder {
    Host::builder(directory)
        .listener(socket.try_clone().unwrap())
        .cluster(cluster)
        .election_timeout(Duration::from_millis(500))
        .replace_after(Duration::from_secs(1))
}

/// Starts the first host of a cluster that is going to grow. It forms the cluster alone, and is
/// then restarted with `join`. `open` passes its builder through the given function.
pub fn founder<M: Machine>(
    open: impl Fn(fn(HostBuilder) -> HostBuilder) -> Replicated<M>,
) -> Replicated<M> {
    let alone = open(|it| it);
    wait_until(|| alone.status().leader.is_some());
    drop(alone);
    open(HostBuilder::join)
}

/// Waits for a condition, for at most [`TIMEOUT`].
pub fn wait_until(condition: impl Fn() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < TIMEOUT, "it takes too long");
        std::thread::sleep(Duration::from_millis(10));
    }
}

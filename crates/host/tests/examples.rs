//! The examples as their users run them, with a process for each host.

mod counter;
mod queue;

use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU16, Ordering::Relaxed};
use std::time::Duration;

const HOSTS: u16 = 3;
/// Far more than anything here takes, also on a busy machine.
const PATIENCE: Duration = Duration::from_secs(120);

fn program(name: &str) -> PathBuf {
    let test = std::env::current_exe().unwrap();
    let target = test.parent().and_then(Path::parent).unwrap();
    let program = target.join("examples").join(name);
    assert!(
        program.exists(),
        "run `cargo test`, which builds the examples"
    );
    program
}

/// Returns free ports outside the range that the system uses for outgoing connections.
fn free_ports() -> u16 {
    static CALLS: AtomicU16 = AtomicU16::new(0);
    let is_free = |port: u16| TcpListener::bind(("127.0.0.1", port)).is_ok();
    let are_free =
        |first: &u16| (1..=HOSTS).all(|it| is_free(first + it) && is_free(first + 1000 + it));
    let start = std::process::id() as u16 % 1000 * 10 + CALLS.fetch_add(1, Relaxed) * 3330;
    let mut ports = (0..1000).map(|step| 12_000 + (start + step * 10) % 10_000);
    ports.find(are_free).expect("some ports are free")
}

//! The addresses that hosts announce, and connections that die without a reset.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::thread::spawn;

use almadia_host::{Host, OpenError, WriteError};
use almadia_host_tests::founder;
use pollster::block_on;
use tempfile::TempDir;

use super::{Counter, builder, sockets, wait_until};

/// Forwards connections to an address. When `restarts` changes, the existing connections silently
/// lose all further bytes.
fn firewall(listener: TcpListener, to: String, restarts: Arc<AtomicU64>) {
    let pass = move |mut from: TcpStream, mut to: TcpStream| {
        let (before, restarts) = (restarts.load(SeqCst), Arc::clone(&restarts));
        spawn(move || {
            let mut bytes = [0; 4096];
            while let Ok(length @ 1..) = from.read(&mut bytes) {
                if restarts.load(SeqCst) == before && to.write_all(&bytes[..length]).is_err() {
                    break;
                }
            }
            if restarts.load(SeqCst) == before {
                drop(to.shutdown(Shutdown::Write));
            }
        });
    };
    spawn(move || {
        for near in listener.incoming().flatten() {
            if let Ok(far) = TcpStream::connect(&to) {
                pass(near.try_clone().unwrap(), far.try_clone().unwrap());
                pass(far, near);
            }
        }
    });
}

#[test]
fn a_cluster_continues_after_all_its_connections_have_died() {
    let ((inner, hidden), (outer, addresses)) = (sockets(3), sockets(3));
    let restarts = Arc::new(AtomicU64::new(0));
    for (listener, to) in outer.into_iter().zip(hidden) {
        firewall(listener, to, Arc::clone(&restarts));
    }
    let directories = [(); 3].map(|()| TempDir::new().unwrap());
    let hosts = [0, 1, 2].map(|at| {
        let host = builder(directories[at].path(), &inner[at], &addresses);
        host.advertise(&addresses[at])
            .open(Counter::default())
            .unwrap()
    });
    hosts
        .iter()
        .for_each(|it| _ = it.write_blocking("x").unwrap());
    restarts.fetch_add(1, SeqCst);
    let writes = hosts
        .clone()
        .map(|host| spawn(move || host.write_blocking("x")));
    wait_until(|| writes.iter().all(|it| it.is_finished()));
    assert_eq!(hosts[0].read_blocking(|it| it.0), Ok(6));
}

#[test]
fn wildcards_and_empty_names_are_refused() {
    let directory = TempDir::new().unwrap();
    let host = || Host::builder(directory.path());
    assert!(matches!(
        host().name(" ").open(()),
        Err(OpenError::EmptyName)
    ));
    for address in ["0.0.0.0:7001", "[::]:7001", ""] {
        for wrong in [host().advertise(address), host().cluster([address])] {
            assert!(matches!(wrong.open(()), Err(OpenError::UnusableAddress(_))));
        }
    }
}

#[test]
fn a_single_host_on_all_addresses_starts_but_grows_only_with_an_address() {
    let directory = TempDir::new().unwrap();
    let host = founder(|adjust| {
        let host = Host::builder(directory.path()).name("a").insecure();
        adjust(host.listen("0.0.0.0:0")).open(()).unwrap()
    });
    block_on(host.ready()).unwrap();
    assert_eq!(block_on(host.add_member("b")), Err(WriteError::NoAddress));
}

#[test]
fn a_host_announces_the_name_at_which_it_listens() {
    let directory = TempDir::new().unwrap();
    let host = Host::builder(directory.path()).listen(("localhost", 0));
    let host = host.open(()).unwrap();
    wait_until(|| !host.status().members.is_empty());
    let names = host.status().members;
    assert!(
        names.keys().all(|it| it.starts_with("localhost:")),
        "{names:?}"
    );
}

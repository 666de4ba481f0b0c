//! Hosts on the byte streams of their users: Unix sockets, and upgraded HTTP connections.

mod faults;
mod site;

use std::io::{self, Read, Write};
use std::net::TcpStream;

use almadia_host::{
    BackupError, BackupFile, Command, OpenError, Policy, Problem, State, StateMachine,
};
use almadia_host_tests::{Counter, sockets, wait_until};
use pollster::block_on;
use tempfile::TempDir;

use self::site::{Link, Program, Security, Site, quick, runtime};

/// Both sorts of links, and both sorts of security.
const SETUPS: [(Link, Security); 2] = [
    (Link::Unix, Security::Insecure),
    (Link::Http, Security::Tls),
];

/// Keeps all its commands, so that its snapshots are larger than the buffers of a connection.
#[derive(Default)]
struct Journal {
    bytes: Vec<u8>,
    is_restored: bool,
}

impl StateMachine for Journal {
    type Output = ();

    fn apply(&mut self, command: &Command<'_>) {
        self.bytes.extend_from_slice(command.data);
    }

    fn snapshot(&self) -> io::Result<Box<dyn Read + Send>> {
        Ok(Box::new(io::Cursor::new(self.bytes.clone())))
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        self.bytes.clear();
        self.is_restored = true;
        from.read_to_end(&mut self.bytes).map(drop)
    }
}

fn an_empty_host_receives_a_snapshot(link: Link, security: Security) {
    let site = Site::new(link, security, 3);
    let mut programs = site.open_all::<Journal>();
    let mut expected = Vec::new();
    // This is three times the limit of the log, so the first entries are removed.
    for number in 0..48 {
        let command = vec![number as u8; 64 << 10];
        expected.extend_from_slice(&command);
        programs[number % 3].host.write_blocking(command).unwrap();
    }
    // Each of the remaining hosts can become the leader, and a follower can compact its log late.
    for program in &programs[..2] {
        wait_until(|| {
            let status = program.host.status();
            status.log_entries < status.last_entry
        });
    }
    drop(programs.pop());
    site.erase(2);
    let empty = site.open::<Journal>(2);
    let read = |it: &Journal| (it.is_restored, it.bytes == expected);
    assert_eq!(empty.host.read_blocking(read), Ok((true, true)));
}

#[test]
fn a_snapshot_crosses_unix_sockets() {
    an_empty_host_receives_a_snapshot(Link::Unix, Security::Insecure);
    an_empty_host_receives_a_snapshot(Link::Unix, Security::Tls);
}

#[test]
fn a_snapshot_crosses_upgraded_connections() {
    an_empty_host_receives_a_snapshot(Link::Http, Security::Insecure);
    an_empty_host_receives_a_snapshot(Link::Http, Security::Tls);
}

#[test]
fn a_backup_collects_the_groups_of_other_hosts_and_is_restored() {
    for (link, security) in SETUPS {
        let site = Site::new(link, security, 2);
        let programs = site.open_all::<Counter>();
        let placement = programs[0].host.placement();
        block_on(placement.enable()).unwrap();
        let group = placement.create::<Counter>("counter", "far", Policy::replicas(1));
        let group = block_on(group).unwrap();
        assert_eq!(group.write_blocking("abc"), Ok(3));
        let replicas = block_on(group.status()).unwrap().replicas;
        let without_replica = site.addresses.iter().position(|it| !replicas.contains(it));
        let admin = programs[without_replica.unwrap()].host.admin();
        // A backup waits only briefly for leaders, and a busy machine can cause elections.
        wait_until(|| match admin.backup().save(site.path("backup")) {
            Ok(_) => true,
            Err(BackupError::Unavailable(_) | BackupError::Overloaded) => false,
            Err(error) => panic!("{error}"),
        });
        let backup = BackupFile::open(site.path("backup")).unwrap();
        drop((admin, group, placement, programs));

        let new = Site::new(link, security, 2);
        let runtime = runtime();
        let joining = new.serve(1, &runtime).join().open(Counter::default());
        let joining = joining.unwrap();
        let restore = new.serve(0, &runtime).cluster_restore(&backup);
        let restore = restore.members([&new.addresses[1]]);
        let restored = restore.open(Counter::default()).unwrap();
        for host in [&restored, &joining] {
            let group = block_on(host.placement().group::<Counter>("far")).unwrap();
            assert_eq!(group.query_blocking(()).unwrap(), 3);
        }
    }
}

/// Starts four hosts, and returns the first two after the loss of the others.
fn lose_the_quorum(site: &Site) -> Vec<Program<Counter>> {
    let mut programs = site.open_all::<Counter>();
    assert_eq!(programs[0].host.write_blocking("abc"), Ok(3));
    for program in &programs {
        assert_eq!(program.host.read_blocking(|it| it.0), Ok(3));
    }
    programs.truncate(2);
    // A recovery refuses to give up a host that a remaining one has heard recently.
    for program in &programs {
        wait_until(|| {
            let replicas = program.host.status().replicas;
            let mut reachable = replicas.values().filter(|it| it.is_reachable);
            reachable.all(|it| !site.addresses[2..].contains(&it.name))
        });
    }
    programs
}

#[test]
fn running_hosts_recover_their_cluster() {
    for (link, security) in SETUPS {
        let site = Site::new(link, security, 4);
        let programs = lose_the_quorum(&site);
        let admin = programs[0].host.admin();
        let plan = block_on(admin.plan_recovery(&site.addresses[2..])).unwrap();
        block_on(admin.apply_recovery(plan)).unwrap();
        assert_eq!(programs[1].host.write_blocking("x"), Ok(4));
    }
}

#[test]
fn a_stopped_host_asks_the_others_before_it_recovers() {
    for (link, security) in SETUPS {
        let site = Site::new(link, security, 4);
        let mut programs = lose_the_quorum(&site);
        drop(programs.remove(0));
        let recover = |lost: &[String]| {
            let runtime = runtime();
            site.serve(0, &runtime).recover(lost, Counter::default())
        };
        let error = recover(&site.addresses[1..]).unwrap_err();
        assert!(
            matches!(&error, OpenError::StillRuns(name) if *name == site.addresses[1]),
            "{error}"
        );
        recover(&site.addresses[2..]).unwrap();
        assert_eq!(site.open::<Counter>(0).host.write_blocking("x"), Ok(4));
    }
}

#[test]
fn the_application_keeps_its_port() {
    let site = Site::new(Link::Http, Security::Tls, 2);
    let programs = site.open_all::<Counter>();
    assert_eq!(programs[0].host.write_blocking("x"), Ok(1));
    let get = |path: &str| {
        let mut stream = TcpStream::connect(&site.addresses[0]).unwrap();
        write!(stream, "GET {path} HTTP/1.0\r\n\r\n").unwrap();
        io::read_to_string(stream).unwrap()
    };
    assert!(get("/").ends_with("the application"));
    assert!(get("/almadia").starts_with("HTTP/1.0 426"));
}

#[test]
fn a_certificate_of_another_authority_is_refused() {
    let site = Site::new(Link::Unix, Security::Tls, 2);
    let first = site.open::<Counter>(0);
    let stranger = Site::new(Link::Unix, Security::Tls, 2);
    let runtime = runtime();
    let second = stranger.encrypt(site.serve(1, &runtime));
    let second = second.open(Counter::default()).unwrap();
    for host in [&first.host, &second] {
        let is_of_tls = |it: &Problem| matches!(it, Problem::Tls { .. });
        wait_until(|| host.status().problems.iter().any(is_of_tls));
        assert!(matches!(host.status().state, State::Waiting(_)));
    }
}

#[test]
fn the_host_opens_no_port_and_resolves_no_name() {
    // The test owns this port, so the host could not bind it, and a connection would arrive here.
    let (sockets, addresses) = sockets(1);
    let port = sockets[0].local_addr().unwrap().port();
    let addresses = [&addresses[0], &format!("localhost:{port}"), "not a name"];
    let directory = TempDir::new().unwrap();
    let runtime = runtime();
    let _entered = runtime.enter();
    let switch = faults::Switch::default();
    let hosts = addresses.map(|address| {
        let builder = quick(directory.path().join(address)).cluster(addresses);
        let builder = switch.attach(builder, address, Ok);
        builder.open(Counter::default()).unwrap()
    });
    for (host, expected) in hosts.iter().zip(1..) {
        assert_eq!(host.write_blocking("x"), Ok(expected));
    }
    sockets[0].set_nonblocking(true).unwrap();
    let error = sockets[0].accept().unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::WouldBlock);
}

#[test]
fn a_connector_over_tcp_works_with_a_host_that_listens() {
    let (mut sockets, addresses) = sockets(2);
    let directory = TempDir::new().unwrap();
    let builder = |name: &str| quick(directory.path().join(name)).cluster(&addresses);
    let listening = builder("listening").listener(sockets.remove(1));
    let listening = listening.open(Counter::default()).unwrap();

    let runtime = runtime();
    let _entered = runtime.enter();
    let connecting = builder("connecting").advertise(&addresses[0]).insecure();
    let (connecting, acceptor) = connecting.connect_with(tokio::net::TcpStream::connect);
    sockets[0].set_nonblocking(true).unwrap();
    let listener = tokio::net::TcpListener::from_std(sockets.remove(0)).unwrap();
    runtime.spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            acceptor.accept(stream);
        }
    });
    let connecting = connecting.open(Counter::default()).unwrap();
    assert_eq!(listening.write_blocking("x"), Ok(1));
    assert_eq!(connecting.write_blocking("x"), Ok(2));
}

//! Calls end with their true result, and block no thread.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::net::TcpListener;
use std::pin::pin;
use std::sync::{Mutex, mpsc};
use std::task::{Context, Poll, Waker};
use std::thread;

use almadia_host::Replicated;
use almadia_host::{Command, Obstacle, StateMachine, WriteError};
use almadia_host_tests::{Counter, builder, founder};
use pollster::block_on;
use tempfile::TempDir;

use super::{TIMEOUT, alone, sockets, wait_until};

#[test]
fn find_cluster_works_in_an_async_program() {
    let directory = TempDir::new().unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .build()
        .unwrap();
    let found = runtime.block_on(async { alone(&directory).find_cluster(&BTreeMap::new()) });
    assert_eq!(found.unwrap(), None);
}

fn growing(directory: &TempDir, socket: &TcpListener, addresses: &[String]) -> Replicated<Counter> {
    founder(|adjust| {
        adjust(builder(directory.path(), socket, addresses))
            .open(Counter::default())
            .unwrap()
    })
}

#[test]
fn an_addition_shows_its_obstacle_and_can_be_cancelled() {
    let (directory, (sockets, addresses)) = (TempDir::new().unwrap(), sockets(1));
    let host = growing(&directory, &sockets[0], &addresses);
    thread::scope(|scope| {
        let adding = scope.spawn(|| block_on(host.add_member("absent")));
        wait_until(|| !host.status().pending_changes.is_empty());
        let status = host.status();
        assert!(status.wanted_members.contains("absent"));
        assert_eq!(status.pending_changes[0].obstacle, Obstacle::HostMissing);
        assert_eq!(block_on(host.remove_member("absent")), Ok(()));
        assert_eq!(adding.join().unwrap(), Err(WriteError::Cancelled));
    });
}

#[test]
fn a_replacement_is_cancelled_as_its_obstacle_advises() {
    let (directory, (sockets, addresses)) = (TempDir::new().unwrap(), sockets(1));
    let host = growing(&directory, &sockets[0], &addresses);
    assert_eq!(block_on(host.add_member("")), Err(WriteError::NoSuchMember));
    thread::scope(|scope| {
        let replacing = scope.spawn(|| block_on(host.replace_member(&addresses[0], "absent")));
        wait_until(|| !host.status().pending_changes.is_empty());
        let advice = host.status().pending_changes[0].obstacle.to_string();
        assert!(advice.contains("`replace_member` with the names swapped"));
        assert_eq!(
            block_on(host.replace_member("absent", &addresses[0])),
            Ok(())
        );
        let status = host.status();
        assert_eq!(status.pending_changes, []);
        assert!(status.wanted_members.iter().eq(&addresses));
        assert_eq!(replacing.join().unwrap(), Err(WriteError::Cancelled));
    });
}

/// Reports that it applies a command, and then waits for the permission to continue.
struct Gate(mpsc::Sender<()>, Mutex<mpsc::Receiver<()>>);

impl StateMachine for Gate {
    type Output = bool;

    fn apply(&mut self, _: &Command<'_>) -> bool {
        self.0.send(()).unwrap();
        self.1.get_mut().unwrap().recv_timeout(TIMEOUT).is_ok()
    }

    fn snapshot(&self) -> io::Result<Box<dyn Read + Send>> {
        Ok(Box::new(io::empty()))
    }

    fn restore(&mut self, _: &mut dyn Read) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn a_read_does_not_block_its_thread_while_a_command_is_applied() {
    let directory = TempDir::new().unwrap();
    let ((report, applies), (allow, allowed)) = (mpsc::channel(), mpsc::channel());
    let host = alone(&directory)
        .open(Gate(report, Mutex::new(allowed)))
        .unwrap();
    host.read_blocking(|_| ()).unwrap();
    let mut context = Context::from_waker(Waker::noop());
    // This read is confirmed before the command begins, unless it ends at once.
    let mut read = pin!(host.read(|_| ()));
    let has_ended = read.as_mut().poll(&mut context).is_ready();
    host.read_blocking(|_| ()).unwrap();
    thread::scope(|scope| {
        let write = scope.spawn(|| host.write_blocking("x"));
        applies.recv().unwrap();
        assert!(has_ended || read.as_mut().poll(&mut context).is_pending());
        allow.send(()).unwrap();
        assert_eq!(
            write.join().unwrap(),
            Ok(true),
            "the poll has waited for the command"
        );
    });
    assert!(has_ended || block_on(read).is_ok());
}

/// A fast state machine runs on the thread of the engine.
#[test]
fn a_host_continues_while_a_fast_state_machine_suddenly_hangs() {
    let directory = TempDir::new().unwrap();
    let ((report, applies), (allow, allowed)) = (mpsc::channel(), mpsc::channel());
    let host = alone(&directory)
        .open(Gate(report, Mutex::new(allowed)))
        .unwrap();
    for _ in 0..4 {
        for _ in 0..100 {
            allow.send(()).unwrap();
            assert_eq!(host.write_blocking("x"), Ok(true));
            applies.recv().unwrap();
        }
        thread::scope(|scope| {
            let write = scope.spawn(|| host.write_blocking("x"));
            applies.recv().unwrap();
            let before = host.status().updated;
            wait_until(|| host.status().updated > before);
            allow.send(()).unwrap();
            assert_eq!(write.join().unwrap(), Ok(true));
        });
    }
}

/// The thread of the engine runs the jobs of several fast state machines in a row.
#[test]
fn a_fast_state_machine_that_hangs_keeps_back_no_write_of_its_round() {
    let directory = TempDir::new().unwrap();
    let gate = || {
        let ((report, applies), (allow, allowed)) = (mpsc::channel(), mpsc::channel());
        (Gate(report, Mutex::new(allowed)), applies, allow)
    };
    let host = alone(&directory).open(gate().0).unwrap();
    let groups = [2, 3, 4].map(|id| {
        let (machine, applies, allow) = gate();
        (block_on(host.group(id, machine)).unwrap(), applies, allow)
    });
    let mut context = Context::from_waker(Waker::noop());
    for round in 1..=200 {
        let hanging = (round % 50 == 0).then_some(&groups[1].2);
        for (at, (.., allow)) in groups.iter().enumerate() {
            if at != 1 || hanging.is_none() {
                allow.send(()).unwrap();
            }
        }
        let mut writes = groups.each_ref().map(|it| Box::pin(it.0.write("x")));
        let polled = writes.each_mut().map(|it| it.as_mut().poll(&mut context));
        let mut result = |at: usize| match polled[at] {
            Poll::Ready(result) => result,
            Poll::Pending => block_on(&mut writes[at]),
        };
        assert_eq!([result(0), result(2)], [Ok(true); 2]);
        hanging.inspect(|allow| allow.send(()).unwrap());
        assert_eq!(result(1), Ok(true), "the others have waited for this group");
    }
}

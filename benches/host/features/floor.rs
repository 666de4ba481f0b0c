//! What the disk and the network of this machine need for a job, without almadia.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::thread;
use std::time::Duration;

use crate::cluster::free_address;
use crate::timing::{KIB, MIB, median, time_blocking};

fn connected() -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind(free_address()).unwrap();
    let near = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let far = listener.accept().unwrap().0;
    near.set_nodelay(true).unwrap();
    far.set_nodelay(true).unwrap();
    (near, far)
}

/// A request of one byte to another thread over TCP, and an answer of `bytes` bytes.
pub(crate) fn fetch(bytes: usize) -> Duration {
    let (mut near, mut far) = connected();
    thread::spawn(move || {
        let answer = vec![1; bytes];
        while far.read_exact(&mut [0]).is_ok() && far.write_all(&answer).is_ok() {}
    });
    let mut answer = vec![0; bytes];
    let mut exchange = || {
        near.write_all(&[0])
            .and_then(|()| near.read_exact(&mut answer))
            .unwrap()
    };
    median((0..101).map(|_| time_blocking(&mut exchange)))
}

pub(crate) fn round_trip() -> Duration {
    fetch(1)
}

/// A small write into allocated space, with one fdatasync.
pub(crate) fn sync() -> Duration {
    let file = tempfile::tempfile().unwrap();
    file.write_all_at(&vec![0; MIB], 0).unwrap();
    file.sync_all().unwrap();
    let write = |at| {
        file.write_all_at(&[1; 128], at)
            .and_then(|()| file.sync_data())
            .unwrap()
    };
    median((0..101).map(|page| time_blocking(|| write(page * 4096))))
}

/// The least for one replicated write: a round trip and an fdatasync.
pub(crate) fn commit() -> Duration {
    round_trip() + sync()
}

/// A new durable file in a new directory.
pub(crate) fn new_file() -> Duration {
    let create = || {
        let directory = tempfile::tempdir().unwrap();
        let mut file = File::create(directory.path().join("file")).unwrap();
        file.write_all(&[1; 128])
            .and_then(|()| file.sync_all())
            .unwrap();
        File::open(directory.path()).unwrap().sync_all().unwrap();
        directory
    };
    median((0..11).map(|_| time_blocking(create)))
}

fn pour(bytes: usize, mut out: impl Write) {
    let chunk = vec![1; bytes.min(256 * KIB)];
    for start in (0..bytes).step_by(chunk.len()) {
        out.write_all(&chunk[..chunk.len().min(bytes - start)])
            .unwrap();
    }
}

/// Writes `bytes` bytes durably into `local` files, and over TCP into `remote` further ones.
pub(crate) fn copies(bytes: usize, local: usize, remote: usize) -> Duration {
    let attempt = || {
        let files = Vec::from_iter((0..local + remote).map(|_| tempfile::tempfile().unwrap()));
        time_blocking(|| {
            thread::scope(|scope| {
                for file in &files[..local] {
                    scope.spawn(move || (pour(bytes, file), file.sync_data().unwrap()));
                }
                for mut file in &files[local..] {
                    let (near, mut far) = connected();
                    scope.spawn(move || pour(bytes, near));
                    scope.spawn(move || {
                        let mut chunk = vec![0; bytes.min(256 * KIB)];
                        while let length @ 1.. = far.read(&mut chunk).unwrap() {
                            file.write_all(&chunk[..length]).unwrap();
                        }
                        file.sync_data().unwrap();
                    });
                }
            });
        })
    };
    median((0..3).map(|_| attempt()))
}

/// Reads `bytes` bytes from a file that was just written.
pub(crate) fn read(bytes: usize) -> Duration {
    let file = tempfile::tempfile().unwrap();
    pour(bytes, &file);
    let mut chunk = vec![0; 256 * KIB];
    let starts = (0..bytes as u64).step_by(chunk.len());
    time_blocking(|| {
        starts
            .map(|at| file.read_at(&mut chunk, at).unwrap())
            .sum::<usize>()
    })
}

/// Returns the number of bytes in a file.
pub(crate) fn size_of_file(path: &Path) -> usize {
    fs::metadata(path).unwrap().len() as usize
}

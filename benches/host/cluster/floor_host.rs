//! One process of the [floor](almadia_host_bench::Floor): its sockets and its writers, on one thread.

use std::io::{self, Read, Write};
use std::mem;
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use almadia_host_bench::{Floor, HOSTS, Outcome};
use bytes::BytesMut;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::floor::{WRITERS, WRITING};

const OWN_WRITERS: usize = WRITERS / HOSTS;

struct Sockets {
    /// By the numbers of the hosts. This host has none for itself.
    outgoing: Vec<Option<TcpStream>>,
    incoming: [(TcpStream, BytesMut); HOSTS - 1],
    block: Vec<u8>,
}

/// The writers during a round.
struct Round {
    end: Instant,
    /// The number of writers without an unfinished write.
    free: usize,
    writes: usize,
}

impl Round {
    /// Returns whether a writer can begin its next write, or all of them have ended.
    fn needs_attention(&self) -> bool {
        self.free == OWN_WRITERS || self.free > 0 && Instant::now() < self.end
    }
}

/// Connects to a process that may still be starting.
fn connect(address: &str) -> io::Result<TcpStream> {
    let end = Instant::now() + Duration::from_secs(30);
    loop {
        match TcpStream::connect(address) {
            Ok(stream) => return stream.set_nodelay(true).map(|()| stream),
            Err(error) if Instant::now() > end => return Err(error),
            Err(_) => sleep(Duration::from_millis(20)),
        }
    }
}

impl Sockets {
    fn open(address: &str, cluster: &[String]) -> io::Result<Self> {
        let listener = TcpListener::bind(address)?;
        let to_other = |other: &String| (other != address).then(|| connect(other)).transpose();
        let outgoing = cluster.iter().map(to_other).collect::<io::Result<_>>()?;
        let accept = || io::Result::Ok((listener.accept()?.0, BytesMut::new()));
        Ok(Self {
            outgoing,
            incoming: [accept()?, accept()?],
            block: vec![0; 256 << 10],
        })
    }

    /// Passes the frames that have arrived to the floor. Unless it `has_work`, this waits for a
    /// frame or a line. Returns whether a line has arrived.
    fn receive(&mut self, floor: &mut Floor, has_work: bool) -> Outcome<bool> {
        let input = io::stdin();
        let [(first, _), (second, _)] = &self.incoming;
        let mut files = [
            PollFd::new(first, PollFlags::IN),
            PollFd::new(second, PollFlags::IN),
            PollFd::new(&input, PollFlags::IN),
        ];
        poll(&mut files, has_work.then_some(&Timespec::default()))?;
        let [are_readable @ .., has_line] = files.map(|it| !it.revents().is_empty());
        for ((stream, received), is_readable) in self.incoming.iter_mut().zip(are_readable) {
            if is_readable {
                match stream.read(&mut self.block)? {
                    0 => std::process::exit(0),
                    length => received.extend_from_slice(&self.block[..length]),
                }
                floor.receive(received)?;
            }
        }
        Ok(has_line)
    }

    fn send(&mut self, to: usize, frames: &[u8]) -> io::Result<()> {
        let stream = self.outgoing[to].as_mut();
        stream.ok_or(io::ErrorKind::NotConnected)?.write_all(frames)
    }
}

/// Answers the lines that [`floor`](crate::floor) lists.
pub(crate) fn serve(directory: &str, address: &str, cluster: &[String]) -> Outcome {
    let me = cluster.iter().position(|it| it == address);
    let mut sockets = Sockets::open(address, cluster)?;
    let next_line = || io::stdin().lines().next().transpose();
    let opening = next_line()?.unwrap_or_default();
    let groups = opening.strip_prefix("open ").ok_or("no groups")?.parse()?;
    let mut floor = Floor::open(Path::new(directory), me.ok_or("not listed")?, groups)?;
    println!("0");
    let mut round: Option<Round> = None;
    loop {
        let has_work = floor.has_work() || round.as_ref().is_some_and(Round::needs_attention);
        if sockets.receive(&mut floor, has_work)? {
            match next_line()?.as_deref() {
                None => return Ok(()),
                Some("lead") => println!("{}", floor.campaign()?),
                Some(_) => {
                    round = Some(Round {
                        end: Instant::now() + WRITING,
                        free: OWN_WRITERS,
                        writes: 0,
                    });
                }
            }
        }
        if let Some(round) = round.as_mut().filter(|it| Instant::now() < it.end) {
            for _ in 0..mem::take(&mut round.free) {
                floor.propose(rand::random::<u32>() as usize)?;
            }
        }
        let finished = floor.round(&mut |to, frames| sockets.send(to, frames))?;
        if let Some(round) = &mut round {
            round.free += finished;
            round.writes += finished;
        }
        if let Some(round) = round.take_if(|it| it.free == OWN_WRITERS && Instant::now() >= it.end)
        {
            println!("{}", round.writes);
        }
    }
}

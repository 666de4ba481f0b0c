//! What both sides share: the threads, the network, the load and the state machine of a process.
//!
//! Each worker has a TCP connection to the same worker of each other machine, and a thread that
//! reads from it. The process answers each order on its standard input with a [`Report`].

use std::io::{self, BufReader, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::path::Path;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};
use std::{process, thread};

use almadia::multi::GroupId;
use bytes::Bytes;

use crate::Result;

pub(crate) const MACHINES: u64 = 3;
pub(crate) const TICK: Duration = Duration::from_millis(100);
const WRITE_BYTES: usize = 128;
const LENGTH_BYTES: usize = 4;

/// The replicas of one worker, with one of the libraries.
pub(crate) trait Side: Sized + 'static {
    /// The log of the process.
    type Log: Clone + Send;
    /// A batch that is durable.
    type Written: Send;

    fn open_log(directory: &Path) -> Result<Self::Log>;
    fn open(log: Self::Log, place: Place, inbox: Sender<Input<Self::Written>>) -> Result<Self>;
    fn state(&mut self) -> &mut State;
    fn leads(&self, group: u64) -> bool;
    fn propose(&mut self, group: u64, command: Bytes);
    fn receive(&mut self, frame: Bytes) -> Result;
    fn written(&mut self, batch: Self::Written) -> Result;
    fn tick(&mut self) -> Result;
    /// Appends the messages to the frames, and starts the next write of the log.
    fn work(&mut self, frames: &mut Frames) -> Result;
}

/// The next frame for each machine, the first of which has the id 1.
pub(crate) type Frames = [Vec<u8>; MACHINES as usize];

pub(crate) enum Input<W> {
    Frame(Bytes),
    Written(W),
    Order(String, Sender<Report>),
}

/// The position of a worker in the cluster.
#[derive(Clone, Copy)]
pub(crate) struct Place {
    pub(crate) machine: u64,
    pub(crate) thread: usize,
    pub(crate) threads: usize,
    groups: u64,
}

impl Place {
    pub(crate) fn groups(self) -> impl Iterator<Item = u64> {
        (1..=self.groups).filter(move |&it| GroupId(it).shard(self.threads) == self.thread)
    }
}

#[derive(Clone, Copy, Default)]
pub(crate) struct Report {
    pub(crate) leaders: u64,
    /// The writes that are outstanding or still to be proposed.
    pub(crate) unfinished: u64,
    /// The number of writes and the sum of their ids, on their leaders and on all replicas.
    pub(crate) acked: u64,
    pub(crate) acked_sum: u64,
    pub(crate) applied: u64,
    pub(crate) applied_sum: u64,
    /// Depends on the order of the writes in each group.
    pub(crate) digest: u64,
    pub(crate) micros: u64,
    pub(crate) resident_bytes: u64,
}

impl Report {
    const fn fields(&mut self) -> [&mut u64; 9] {
        [
            &mut self.leaders,
            &mut self.unfinished,
            &mut self.acked,
            &mut self.acked_sum,
            &mut self.applied,
            &mut self.applied_sum,
            &mut self.digest,
            &mut self.micros,
            &mut self.resident_bytes,
        ]
    }

    pub(crate) fn parse(line: &str) -> Result<Self> {
        let mut report = Self::default();
        for (field, word) in report.fields().into_iter().zip(line.split(' ')) {
            *field = word.parse()?;
        }
        Ok(report)
    }

    /// Returns the processor time and the memory of this process.
    fn of_process() -> Result<Self> {
        let own = std::process::id();
        let seconds: f64 = almadia_processes::threads([own])?
            .iter()
            .map(|it| it.seconds)
            .sum();
        Ok(Self {
            micros: (seconds * 1e6) as u64,
            resident_bytes: almadia_processes::memory_bytes(own)?[0],
            ..Self::default()
        })
    }
}

/// The state machines of a worker: a hash of the writes of each group.
pub(crate) struct State {
    hashes: Vec<u64>,
    report: Report,
}

impl State {
    pub(crate) fn new(place: Place) -> Self {
        Self {
            hashes: vec![0; place.groups as usize + 1],
            report: Report::default(),
        }
    }

    /// Applies a write, and acknowledges it if it was proposed here.
    pub(crate) fn apply(&mut self, group: u64, command: &[u8], is_own: bool) {
        assert_eq!(command.len(), WRITE_BYTES);
        let id = command
            .first_chunk()
            .map_or(0, |it| u64::from_le_bytes(*it))
            ^ group;
        let (hash, report) = (&mut self.hashes[group as usize], &mut self.report);
        let old = std::mem::replace(hash, scramble(*hash ^ id));
        report.digest = report.digest.wrapping_add(hash.wrapping_sub(old));
        report.applied += 1;
        report.applied_sum = report.applied_sum.wrapping_add(id);
        if is_own {
            report.acked += 1;
            report.acked_sum = report.acked_sum.wrapping_add(id);
        }
    }
}

const fn scramble(number: u64) -> u64 {
    let product = number as u128 * 0x9e37_79b9_7f4a_7c15;
    (product >> 64) as u64 ^ product as u64
}

/// The clients of a worker.
#[derive(Default)]
struct Load {
    led: Vec<u64>,
    /// The number of writes that should be outstanding.
    window: u64,
    /// Whether each group gets only one write.
    is_once: bool,
    proposed: u64,
}

impl Load {
    fn obey(&mut self, order: &str, side: &mut impl Side, place: Place) -> Result<Report> {
        if order == "leaders" {
            self.led = Vec::from_iter(place.groups().filter(|&it| side.leads(it)));
        } else if let Some((kind, window)) = order.split_once(' ') {
            (self.is_once, self.window) = (kind == "once", window.parse()?);
        }
        let (report, leaders) = (side.state().report, self.led.len() as u64);
        Ok(Report {
            leaders,
            unfinished: self.proposed - report.acked + if self.is_once { leaders } else { 0 },
            ..report
        })
    }

    fn propose(&mut self, side: &mut impl Side, place: Place) {
        while self.proposed < side.state().report.acked + self.window && !self.led.is_empty() {
            self.proposed += 1;
            let origin = place.machine << 56 | (place.thread as u64) << 48;
            let id = scramble(scramble(origin | self.proposed));
            let group = match self.is_once {
                true => self.led.swap_remove(0),
                false => self.led[(id % self.led.len() as u64) as usize],
            };
            let command = [id.to_le_bytes(); WRITE_BYTES / 8];
            side.propose(group, Bytes::copy_from_slice(command.as_flattened()));
        }
    }
}

fn work<S: Side>(
    mut side: S,
    place: Place,
    inbox: &Receiver<Input<S::Written>>,
    mut links: Vec<(usize, TcpStream)>,
) -> Result {
    let mut frames = Frames::default().map(|_| vec![0; LENGTH_BYTES]);
    let (mut load, mut next_tick) = (Load::default(), Instant::now());
    loop {
        let first = inbox.recv_timeout(next_tick.saturating_duration_since(Instant::now()));
        for input in first.into_iter().chain(inbox.try_iter().take(256)) {
            match input {
                Input::Frame(frame) => side.receive(frame)?,
                Input::Written(batch) => side.written(batch)?,
                Input::Order(order, reply) => reply.send(load.obey(&order, &mut side, place)?)?,
            }
        }
        if Instant::now() >= next_tick {
            side.tick()?;
            next_tick = Instant::now() + TICK;
        }
        // `work` can acknowledge writes too, which makes room for further ones.
        loop {
            load.propose(&mut side, place);
            let acked = side.state().report.acked;
            side.work(&mut frames)?;
            if side.state().report.acked == acked {
                break;
            }
        }
        for (to, stream) in &mut links {
            let frame = &mut frames[*to];
            if let length @ 1.. = u32::try_from(frame.len() - LENGTH_BYTES)? {
                frame[..LENGTH_BYTES].copy_from_slice(&length.to_le_bytes());
                // This fails only at the end of a run.
                drop(stream.write_all(frame));
                frame.truncate(LENGTH_BYTES);
            }
        }
    }
}

fn read_frames<W>(stream: TcpStream, inbox: &Sender<Input<W>>) -> Option<()> {
    let mut stream = BufReader::new(stream);
    loop {
        let mut length = [0; LENGTH_BYTES];
        stream.read_exact(&mut length).ok()?;
        let mut frame = vec![0; u32::from_le_bytes(length) as usize];
        stream.read_exact(&mut frame).ok()?;
        inbox.send(Input::Frame(frame.into())).ok()?;
    }
}

/// Starts a thread whose failure ends the process.
pub(crate) fn spawn(name: &str, run: impl FnOnce() -> Result + Send + 'static) -> Result {
    let builder = thread::Builder::new().name(name.into());
    builder.spawn(|| run().unwrap_or_else(|error| panic!("{error}")))?;
    Ok(())
}

/// Runs one process, until its standard input ends.
pub(crate) fn run<S: Side>(arguments: &[&str]) -> Result {
    let [machine, groups, threads, directory] = arguments else {
        return Err("the arguments of a node are wrong".into());
    };
    std::panic::set_hook(Box::new(|panic| {
        eprintln!("{panic}");
        process::exit(1);
    }));
    let (machine, groups, threads) = (machine.parse()?, groups.parse()?, threads.parse()?);
    let log = S::open_log(Path::new(directory))?;
    let bind = |_| TcpListener::bind((Ipv4Addr::LOCALHOST, 0));
    let listeners: Vec<_> = Result::from_iter((0..threads).map(bind))?;
    for listener in &listeners {
        print!("{} ", listener.local_addr()?.port());
    }
    println!();
    let mut lines = io::stdin().lines();
    let ports = lines.next().ok_or("no ports")??;
    let ports: Vec<u16> = Result::from_iter(ports.split(' ').map(str::parse))?;
    let mut workers = Vec::new();
    for (thread, listener) in listeners.into_iter().enumerate() {
        let ((sender, inbox), mut links) = (channel(), Vec::new());
        for to in (0..MACHINES as usize).filter(|&it| it as u64 + 1 != machine) {
            let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, ports[to * threads + thread]))?;
            stream.set_nodelay(true)?;
            links.push((to, stream));
        }
        for stream in listener.incoming().take(links.len()) {
            let (stream, sender) = (stream?, sender.clone());
            thread::spawn(move || read_frames(stream, &sender));
        }
        let place = Place {
            machine,
            thread,
            threads,
            groups,
        };
        workers.push(sender.clone());
        let log = log.clone();
        spawn("worker", move || {
            work(S::open(log, place, sender)?, place, &inbox, links)
        })?;
    }
    lines.try_for_each(|order| answer(&order?, &workers))
}

/// Passes an order to all workers, and prints the sum of their reports.
fn answer<W>(order: &str, workers: &[Sender<Input<W>>]) -> Result {
    let (reply, replies) = channel();
    for worker in workers {
        drop(worker.send(Input::Order(order.into(), reply.clone())));
    }
    let replies = Vec::from_iter(replies.iter().take(workers.len()));
    let mut total = Report::of_process()?;
    for mut report in replies {
        let pairs = total.fields().into_iter().zip(report.fields());
        pairs.for_each(|(sum, part)| *sum = sum.wrapping_add(*part));
    }
    println!("{}", total.fields().map(|it| it.to_string()).join(" "));
    Ok(())
}

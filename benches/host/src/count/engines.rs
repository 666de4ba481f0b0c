//! Runs the engines of three hosts on one thread, in place of their runtimes.
//!
//! A step is one millisecond of a virtual clock. The bytes that an engine sends, and the results of
//! its jobs, reach their engine in the next step. The logs are real files.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use almadia_host::host_engine::{
    self, Action, AnyFiles, ConnectionId, Engine, Event, JobContext, Mailbox, NetAction, NetEvent,
    Process, WallClock,
};
use almadia_host::log::Directory;
use almadia_host::{Host, HostBuilder, Replicated};
use almadia_host_bench::{HOSTS, LastValue, Outcome};

use crate::Totals;

const STEP: Duration = Duration::from_millis(1);
/// The wall clock at the start, in milliseconds since 1970.
const START_MILLIS: u64 = 1_800_000_000_000;

/// A host, and its id of a connection.
type End = (usize, ConnectionId);

pub(crate) struct Engines {
    hosts: Vec<(Engine, Mailbox)>,
    network: Network,
    now: Instant,
}

#[derive(Default)]
struct Network {
    /// The other end of each connection, and whether that end has accepted it.
    ends: BTreeMap<End, (End, bool)>,
    accepted: u64,
    arriving: Vec<(usize, NetEvent)>,
    totals: Totals,
}

struct Context<'a>(Instant, &'a Mailbox);

impl JobContext for Context<'_> {
    fn now(&self) -> Instant {
        self.0
    }

    fn send(&self, event: Event) {
        drop(self.1.sender.send(event));
    }
}

/// Returns the address of a host. No socket has it.
pub(crate) fn address(host: usize) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], 1 + host as u16))
}

impl Network {
    fn carry_out(&mut self, from: usize, action: NetAction) {
        match action {
            NetAction::Resolve(name) => {
                let found = name.parse().map(|it| vec![it]).map_err(|_| name.clone());
                self.arriving.push((from, NetEvent::Resolved(name, found)));
            }
            NetAction::Connect(id, _, sockets) => {
                if let Some(to) = (0..HOSTS).find(|&it| sockets.contains(&address(it))) {
                    self.accepted += 1;
                    let accepted = ConnectionId::accepted(self.accepted);
                    self.ends.insert((from, id), ((to, accepted), true));
                    self.ends.insert((to, accepted), ((from, id), false));
                    self.arriving.push((to, NetEvent::Accepted(accepted)));
                }
            }
            NetAction::Send(id, bytes, number) => {
                if let Some(&((to, other), has_frames)) = self.ends.get(&(from, id)) {
                    if has_frames {
                        self.totals.add_frames(&bytes);
                    }
                    self.arriving
                        .push((to, NetEvent::Received(other, bytes[..].into())));
                    self.arriving
                        .extend(number.map(|it| (from, NetEvent::Sent(id, it))));
                }
            }
            NetAction::Close(id) => {
                if let Some(((to, other), _)) = self.ends.remove(&(from, id)) {
                    self.ends.remove(&(to, other));
                    self.arriving.push((to, NetEvent::Closed(other, None)));
                }
            }
            // Only transfers of snapshots pause their reading, and no host uses TLS.
            NetAction::Read(..) | NetAction::ReloadCertificates => {}
        }
    }
}

impl Engines {
    /// Starts the hosts, and returns the handles of their first groups.
    pub(crate) fn start(
        directory: &Path,
        configure: fn(HostBuilder) -> HostBuilder,
    ) -> Outcome<(Self, Vec<Replicated<LastValue>>)> {
        let now = Instant::now();
        let cluster = Vec::from_iter((0..HOSTS).map(|it| address(it).to_string()));
        let (mut hosts, mut handles) = (Vec::new(), Vec::new());
        for at in 0..HOSTS {
            let path = directory.join(at.to_string());
            std::fs::create_dir_all(&path)?;
            let builder = configure(Host::builder(&path).cluster(&cluster).min_free_bytes(0));
            let mut settings = builder.settings()?;
            settings.listening = Some(address(at));
            settings.seed = at as u64;
            let millis = move |it: Instant| START_MILLIS + (it - now).as_millis() as u64;
            settings.clock = WallClock(Arc::new(millis));
            let files = AnyFiles::new(Directory::open(&path)?);
            let mut started = host_engine::open(settings, files, LastValue::default(), now)?;
            started.0.set_kinds(builder.kinds());
            let (handle, engine, mailbox) = Replicated::of_engine(started);
            hosts.push((engine, mailbox));
            handles.push(handle);
        }
        let engines = Self {
            hosts,
            network: Network::default(),
            now,
        };
        Ok((engines, handles))
    }

    /// Returns the frames since the start.
    pub(crate) const fn totals(&self) -> Totals {
        self.network.totals
    }

    pub(crate) fn step(&mut self) {
        self.now += STEP;
        for (to, event) in self.network.arriving.drain(..) {
            drop(self.hosts[to].1.sender.send(Event::Net(event)));
        }
        for (at, (engine, mailbox)) in self.hosts.iter_mut().enumerate() {
            while let Ok(event) = mailbox.events.try_recv() {
                engine.handle(self.now, event);
            }
            while let Some(action) = engine.poll(self.now) {
                match action {
                    Action::Net(action) => self.network.carry_out(at, action),
                    Action::Run(job) => (job.run)(&Context(self.now, mailbox)),
                }
            }
        }
    }
}

//! Durable counters in shards that can split and move.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::{Duration, Instant};
use std::{env, thread};

use almadia::multi::{Admission, Engine, Failure, GroupId, Groups, MachineId};
use almadia::multi::{Parcel, Settings, SharedLog, Split, Writes};
use almadia::{Applied, Halted, Snapshot, StorageError};
use almadia_proto::{Decode, Encode};
use almadia_wal::{Wal, WalError};
use bytes::Bytes;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

type Result<T = (), E = Box<dyn std::error::Error + Send + Sync>> = std::result::Result<T, E>;

const CLUSTER: u64 = 48_151_623; // Choose a random number for each cluster.
const TICK: Duration = Duration::from_millis(100);
const TIMEOUT: Duration = Duration::from_secs(5);
const MAX_FRAME_BYTES: usize = 16 << 20;

fn encode(value: &impl Serialize) -> Result<Vec<u8>, StorageError> {
    rmp_serde::to_vec(value).map_err(StorageError::other)
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, StorageError> {
    rmp_serde::from_slice(bytes).map_err(StorageError::other)
}

// The engine

#[derive(Serialize, Deserialize)]
struct Shard {
    keys: RangeInclusive<u64>,
    counts: BTreeMap<u64, u64>,
}

struct Counters {
    directory: PathBuf,
    shards: BTreeMap<u64, (Applied, Shard)>,
}

impl Counters {
    /// Moves a group to its next position, and returns its data.
    fn advance(&mut self, group: GroupId, applied: &Applied) -> &mut Shard {
        let state = self.shards.get_mut(&group.0).expect("it has a state");
        state.0.clone_from(applied);
        &mut state.1
    }
}

impl Engine for Counters {
    /// The key of a call. A server would also keep the channel for its reply here.
    type Caller = u64;

    fn groups(&mut self) -> Result<Vec<(GroupId, Applied)>, StorageError> {
        match fs::read(self.directory.join("state")) {
            Ok(bytes) => self.shards = decode(&bytes)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(StorageError::other(error)),
        }
        let shards = self.shards.iter();
        Ok(shards
            .map(|(&id, it)| (GroupId(id), it.0.clone()))
            .collect())
    }

    fn apply(
        &mut self,
        group: GroupId,
        command: Option<&Bytes>,
        applied: &Applied,
        caller: Option<u64>,
    ) -> Result<(), StorageError> {
        let shard = self.advance(group, applied);
        let key = command.map(|it| decode(it)).transpose()?;
        // A split can have taken the key since the proposal.
        if let Some(key) = key.filter(|it| shard.keys.contains(it)) {
            *shard.counts.entry(key).or_default() += 1;
        }
        caller.into_iter().for_each(|key| self.read(group, key));
        Ok(())
    }

    fn read(&mut self, group: GroupId, key: u64) {
        let shard = &self.shards[&group.0].1;
        match shard.keys.contains(&key) {
            true => println!("{key} = {}", shard.counts.get(&key).unwrap_or(&0)),
            false => self.finish(key, Err(Failure::Dropped)),
        }
    }

    fn finish(&mut self, key: u64, result: Result<(), Failure>) {
        match result {
            Ok(()) => println!("{key}: done"),
            Err(Failure::NotLeader(Some(leader))) => println!("{key}: try machine {leader}"),
            Err(failure) => println!("{key}: {failure}"),
        }
    }

    fn split(&mut self, split: &Split<'_>, caller: Option<u64>) -> Result<bool, StorageError> {
        let key: u64 = decode(split.command)?;
        let parent = self.advance(split.parent, split.applied);
        let (first, last) = parent.keys.clone().into_inner();
        let splits = first < key && key <= last;
        if splits {
            parent.keys = first..=key - 1;
            let (keys, counts) = (key..=last, parent.counts.split_off(&key));
            if split.creates_child {
                let state = (split.applied.clone(), Shard { keys, counts });
                self.shards.insert(split.child.0, state);
            }
        }
        if let Some(key) = caller {
            println!("{key}: {}", if splits { "done" } else { "no split" });
        }
        Ok(splits)
    }

    fn snapshot(&mut self, group: GroupId) -> Result<Bytes, StorageError> {
        Ok(encode(&self.shards[&group.0].1)?.into())
    }

    fn admit(&mut self, group: GroupId, snapshot: &Snapshot, _: MachineId) -> Admission {
        let Ok(Shard { keys, .. }) = decode(&snapshot.data) else {
            return Admission::Refuse;
        };
        let overlaps = |it: &Shard| it.keys.start() <= keys.end() && keys.start() <= it.keys.end();
        let mut others = self.shards.iter().filter(|it| *it.0 != group.0);
        match others.any(|(_, it)| overlaps(&it.1)) {
            true => Admission::Refuse,
            false => Admission::Accept,
        }
    }

    fn restore(&mut self, group: GroupId, snapshot: &Snapshot) -> Result<(), StorageError> {
        let state = (snapshot.applied(), decode(&snapshot.data)?);
        self.shards.insert(group.0, state);
        Ok(())
    }

    fn remove(&mut self, group: GroupId) -> Result<(), StorageError> {
        self.shards.remove(&group.0);
        Ok(())
    }

    fn flush(&mut self) -> Result<(), StorageError> {
        let (bytes, new) = (encode(&self.shards)?, self.directory.join("state.new"));
        let replace = || {
            let mut file = File::create(&new)?;
            file.write_all(&bytes)?;
            file.sync_all()?;
            fs::rename(&new, self.directory.join("state"))?;
            File::open(&self.directory)?.sync_all()
        };
        replace().map_err(StorageError::other)
    }

    fn halted(&mut self, group: GroupId, reason: &Halted) {
        eprintln!("group {group} has halted: {reason}");
    }
}

// The transport

/// Returns the queue for the parcels to one machine.
fn link(address: SocketAddr) -> SyncSender<Parcel> {
    let (sender, queue) = sync_channel::<Parcel>(1024);
    thread::spawn(move || {
        let send = || -> Result {
            let mut stream = TcpStream::connect_timeout(&address, TIMEOUT)?;
            stream.set_nodelay(true)?;
            stream.set_write_timeout(Some(TIMEOUT))?;
            for body in queue.iter().map(|it| it.encode()) {
                let length = u32::try_from(body.len())?.to_be_bytes();
                stream.write_all(&[&length[..], &body].concat())?;
            }
            Ok(())
        };
        while queue.recv().is_ok() && send().is_err() {
            thread::sleep(TICK);
            queue.try_iter().for_each(drop);
        }
    });
    sender
}

fn receive(mut stream: TcpStream, inbox: &SyncSender<Input>) -> Result {
    stream.set_read_timeout(Some(TIMEOUT))?;
    loop {
        let mut length = [0; 4];
        stream.read_exact(&mut length)?;
        let length = Some(u32::from_be_bytes(length) as usize).filter(|&it| it <= MAX_FRAME_BYTES);
        let mut body = vec![0; length.ok_or("the frame is too large")?];
        stream.read_exact(&mut body)?;
        inbox.send(Input::Parcel(Parcel::decode(body.into())?))?;
    }
}

// The run loop

enum Input {
    Parcel(Parcel),
    Written(Result<Writes, WalError>),
    Line(String),
}

fn machine(number: &str) -> Result<MachineId> {
    Ok(MachineId::new(number.parse()?).ok_or("no such machine")?)
}

fn call(groups: &mut Groups<Counters, impl SharedLog>, line: &str) -> Result {
    let words = Vec::from_iter(line.split_whitespace());
    let key: u64 = words.get(1).ok_or("the key is missing")?.parse()?;
    let mut shards = groups.engine().shards.iter();
    let shard = shards.find(|(_, it)| it.1.keys.contains(&key));
    let group = GroupId(*shard.ok_or(Failure::NoReplica)?.0);
    match words[..] {
        ["add", _] => groups.propose(group, encode(&key)?, key),
        ["get", _] => groups.read(group, key),
        ["split", _] => groups.split(group, encode(&key)?, key),
        ["move", _, from, to] => groups.move_replica(group, machine(from)?, machine(to)?, key),
        _ => return Err("use add KEY, get KEY, split KEY or move KEY FROM TO".into()),
    }
    Ok(())
}

fn main() -> Result {
    let arguments = Vec::from_iter(env::args().skip(1));
    let [own, directory, addresses @ ..] = &arguments[..] else {
        return Err("usage: counter MACHINE DIRECTORY ADDRESS_1 ADDRESS_2 ADDRESS_3...".into());
    };
    let (own, directory) = (machine(own)?, PathBuf::from(directory));
    let addresses: Vec<SocketAddr> = Result::from_iter(addresses.iter().map(|it| it.parse()))?;
    let listener = TcpListener::bind(addresses.get(own.get() as usize - 1).ok_or("no address")?)?;
    let links = BTreeMap::from_iter((1..).zip(addresses.into_iter().map(link)));

    let (wal, shards) = (Wal::open(directory.join("wal"))?, BTreeMap::new());
    let engine = Counters { directory, shards };
    let mut settings = Settings::new(CLUSTER, own);
    settings.machines = Vec::from_iter(links.keys().copied().filter_map(MachineId::new));
    let mut groups = Groups::open(settings, engine, wal.shard(0, 1))?;
    let founders = Vec::from_iter((1..=3).filter_map(MachineId::new));
    let (keys, counts) = (0..=u64::MAX, BTreeMap::new());
    groups.create(GroupId(1), &founders, encode(&Shard { keys, counts })?)?;

    let (sender, inbox) = sync_channel(1024);
    let (parcels, lines) = (sender.clone(), sender.clone());
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let parcels = parcels.clone();
            thread::spawn(move || receive(stream, &parcels));
        }
    });
    thread::spawn(move || -> Result {
        let mut input = io::stdin().lines();
        input.try_for_each(|it| Ok(lines.send(Input::Line(it?))?))
    });

    let mut next_tick = Instant::now();
    loop {
        let first = inbox.recv_timeout(next_tick.saturating_duration_since(Instant::now()));
        for input in first.into_iter().chain(inbox.try_iter().take(256)) {
            match input {
                Input::Parcel(it) => groups.receive(it).unwrap_or_else(|it| eprintln!("{it}")),
                Input::Written(writes) => groups.written(writes?)?,
                Input::Line(it) => call(&mut groups, &it).unwrap_or_else(|it| println!("{it}")),
            }
        }
        if Instant::now() >= next_tick {
            groups.tick();
            next_tick = Instant::now() + TICK;
        }
        let send = |it: Parcel| drop(links.get(&it.to.get()).map(|link| link.try_send(it)));
        if let Some(writes) = groups.work(send)? {
            let sender = sender.clone();
            wal.write(writes, move |it| drop(sender.send(Input::Written(it))));
        }
    }
}

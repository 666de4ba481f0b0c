//! The run loop of one thread, which owns a set of groups.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use almadia::multi::{Engine, GroupId, Groups, MachineId, Parcel, Settings};
use almadia_wal::{Shard, Wal};
use redb::Database;
use tokio::sync::mpsc;
use tokio::time::{MissedTickBehavior, interval};

use crate::Result;
use crate::protocol::{Action, FIRST_KEYS, Range, Reply, Request, Route, address};
use crate::server::{Options, link};
use crate::snapshots::{Manifest, Snapshots};
use crate::store::{Caller, Store};

const TICK: Duration = Duration::from_millis(100);
/// The time between two searches for large ranges.
const SPLIT_INTERVAL: Duration = Duration::from_millis(500);
/// The number of inputs that can share one write of the log.
const BATCH: usize = 256;

pub(crate) enum Input {
    Parcel(Parcel),
    Call(Caller),
}

pub(crate) struct Worker {
    groups: Groups<Store, Shard>,
    options: Options,
    wal: Wal,
}

impl Worker {
    pub(crate) fn open(
        options: Options,
        thread: usize,
        db: Arc<Database>,
        wal: Wal,
    ) -> Result<Self> {
        let machine = MachineId::new(options.machine).ok_or("the machine id is invalid")?;
        let store = Store {
            db,
            thread,
            snapshots: Snapshots::new(options.addresses.clone()),
            states: BTreeMap::new(),
            starts: BTreeMap::new(),
        };
        let mut settings = Settings::new(options.cluster, machine);
        settings
            .machines
            .extend((1..=options.addresses.len() as u32).filter_map(MachineId::new));
        let mut groups = Groups::open(settings, store, wal.shard(thread, FIRST_KEYS.len()))?;
        let range = Range {
            start: FIRST_KEYS[thread].into(),
            end: FIRST_KEYS.get(thread + 1).map(|&it| it.into()),
            epoch: 1,
        };
        // This does nothing at later starts, and on other machines.
        let founders = Vec::from_iter((1..=3).filter_map(MachineId::new));
        let state = Manifest { range, name: None }.encode()?;
        groups.create(GroupId(thread as u64), &founders, state)?;
        Ok(Self {
            groups,
            options,
            wal,
        })
    }

    /// Runs until the inbox is closed. It blocks in redb, so it needs a thread of its own.
    pub(crate) async fn run(mut self, mut inbox: mpsc::Receiver<Input>) -> Result {
        let thread = u8::try_from(self.groups.engine().thread)?;
        let links = self.options.addresses.iter().map(|&it| link(it, thread));
        let links = BTreeMap::from_iter((1..).zip(links));
        // The WAL must never wait for this thread. The queue has only batches that were sent to it.
        let (done, mut written) = mpsc::unbounded_channel();
        let (mut ticks, mut splits) = (interval(TICK), interval(SPLIT_INTERVAL));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        splits.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut inputs = Vec::new();
        loop {
            tokio::select! {
                Some(writes) = written.recv() => self.groups.written(writes?)?,
                _ = ticks.tick() => self.groups.tick(),
                _ = splits.tick() => self.maintain()?,
                count = inbox.recv_many(&mut inputs, BATCH) => if count == 0 { break },
            }
            inputs.drain(..).for_each(|it| self.take(it));
            // A queue is full only while its connection is stuck. The set repairs the loss.
            let send = |it: Parcel| drop(links.get(&it.to.get()).map(|link| link.try_send(it)));
            if let Some(writes) = self.groups.work(send)? {
                let done = done.clone();
                self.wal
                    .write(writes, move |result| drop(done.send(result)));
            }
        }
        // A crash is safe too, but the next start then repairs redb and applies entries again.
        drop(done);
        while let Some(writes) = written.recv().await {
            drop(writes?);
        }
        Ok(self.groups.engine_mut().flush()?)
    }

    fn take(&mut self, input: Input) {
        match input {
            Input::Call(caller) => self.call(caller),
            Input::Parcel(parcel) => {
                if let Err(error) = self.groups.receive(parcel) {
                    eprintln!("rejected a parcel: {error}");
                }
            }
        }
    }

    fn call(&mut self, caller: Caller) {
        let Request { key, epoch, action } = &caller.request;
        if let Action::Chunk(name) = *action {
            let chunk = self.groups.engine_mut().snapshots.chunk(name, key);
            return caller.answer(chunk.unwrap_or_else(|it| Reply::Invalid(it.to_string())));
        }
        let Some((group, range)) = self.groups.engine().find(key) else {
            return caller.answer(Reply::Retry(None));
        };
        let route = Route {
            range: range.clone(),
            machines: Vec::from_iter(self.groups.machines(group).iter().map(|it| it.get())),
            leader: self.groups.leader(group).map(MachineId::get),
        };
        let leads = route.leader == Some(self.options.machine);
        let known = |it| {
            address(&self.options.addresses, it)
                .ok()
                .and(MachineId::new(it))
        };
        match *action {
            _ if *epoch != range.epoch => caller.answer(Reply::Retry(Some(route))),
            Action::Get => self.groups.read(group, Some(caller)),
            _ if !leads => caller.answer(Reply::Retry(Some(route))),
            Action::Put(_) => match rmp_serde::to_vec(&caller.request) {
                Ok(command) => self.groups.propose(group, command, Some(caller)),
                Err(error) => caller.answer(Reply::Invalid(error.to_string())),
            },
            Action::Move { from, to } => match known(from).zip(known(to)) {
                Some((from, to)) => self.groups.move_replica(group, from, to, Some(caller)),
                None => caller.answer(Reply::Invalid("a machine has no address".into())),
            },
            Action::Locate | Action::Chunk(_) => caller.answer(Reply::Route(route)),
        }
    }

    /// Splits the large ranges that this machine leads, and drops unused snapshots.
    fn maintain(&mut self) -> Result {
        self.groups.engine_mut().snapshots.expire();
        let (store, mut splits) = (self.groups.engine(), Vec::new());
        for (&group, state) in &store.states {
            if state.bytes > self.options.split_bytes
                && self.groups.leader(group).map(MachineId::get) == Some(self.options.machine)
                && let Some(key) = store.middle(state)?
            {
                // The epoch makes a second proposal of the same split harmless.
                splits.push((group, rmp_serde::to_vec(&(key, state.range.epoch))?));
            }
        }
        for (group, command) in splits {
            self.groups.split(group, command, None);
        }
        Ok(())
    }
}

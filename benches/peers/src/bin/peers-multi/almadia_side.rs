//! `almadia::multi::Groups` with `almadia-wal`, both with their default settings.

use std::path::Path;
use std::sync::mpsc::Sender;

use almadia::multi::{Admission, Engine, Failure, GroupId, Groups, MachineId};
use almadia::multi::{Parcel, Settings, Split, Writes};
use almadia::{Applied, Halted, Snapshot, StorageError};
use almadia_proto::{Decode, Encode};
use almadia_wal::{Shard, Wal, WalError};
use bytes::Bytes;

use crate::Result;
use crate::node::{Frames, Input, MACHINES, Place, Side, State};

pub(crate) struct Almadia {
    groups: Groups<State, Shard>,
    machine: MachineId,
    wal: Wal,
    inbox: Sender<Input<Result<Writes, WalError>>>,
}

impl Side for Almadia {
    type Log = Wal;
    type Written = Result<Writes, WalError>;

    fn open_log(directory: &Path) -> Result<Wal> {
        Ok(Wal::open(directory)?)
    }

    fn open(wal: Wal, place: Place, inbox: Sender<Input<Self::Written>>) -> Result<Self> {
        let machines = Vec::from_iter((1..=MACHINES as u32).filter_map(MachineId::new));
        let machine = machines[place.machine as usize - 1];
        let mut settings = Settings::new(1, machine);
        settings.machines.clone_from(&machines);
        let shard = wal.shard(place.thread, place.threads);
        let mut groups = Groups::open(settings, State::new(place), shard)?;
        for group in place.groups() {
            groups.create(GroupId(group), &machines, Bytes::new())?;
        }
        Ok(Self {
            groups,
            machine,
            wal,
            inbox,
        })
    }

    fn state(&mut self) -> &mut State {
        self.groups.engine_mut()
    }

    fn leads(&self, group: u64) -> bool {
        self.groups.leader(GroupId(group)) == Some(self.machine)
    }

    fn propose(&mut self, group: u64, command: Bytes) {
        self.groups.propose(GroupId(group), command, ());
    }

    fn receive(&mut self, frame: Bytes) -> Result {
        Ok(self.groups.receive(Parcel::decode(frame)?)?)
    }

    fn written(&mut self, batch: Self::Written) -> Result {
        Ok(self.groups.written(batch?)?)
    }

    fn tick(&mut self) -> Result {
        self.groups.tick();
        Ok(())
    }

    fn work(&mut self, frames: &mut Frames) -> Result {
        let send = |it: Parcel| it.encode_to(&mut frames[it.to.get() as usize - 1]);
        if let Some(writes) = self.groups.work(send)? {
            let inbox = self.inbox.clone();
            (self.wal).write(writes, move |it| drop(inbox.send(Input::Written(it))));
        }
        Ok(())
    }
}

impl Engine for State {
    type Caller = ();

    fn groups(&mut self) -> Result<Vec<(GroupId, Applied)>, StorageError> {
        Ok(Vec::new())
    }

    fn apply(
        &mut self,
        group: GroupId,
        command: Option<&Bytes>,
        _: &Applied,
        caller: Option<()>,
    ) -> Result<(), StorageError> {
        if let Some(command) = command {
            self.apply(group.0, command, caller.is_some());
        }
        Ok(())
    }

    fn read(&mut self, _: GroupId, (): ()) {}

    fn finish(&mut self, (): (), result: Result<(), Failure>) {
        panic!("a write has failed: {result:?}");
    }

    fn split(&mut self, _: &Split<'_>, _: Option<()>) -> Result<bool, StorageError> {
        Ok(false)
    }

    fn snapshot(&mut self, group: GroupId) -> Result<Bytes, StorageError> {
        panic!("a replica of group {group} is too far behind");
    }

    fn admit(&mut self, _: GroupId, _: &Snapshot, _: MachineId) -> Admission {
        Admission::Accept
    }

    fn restore(&mut self, _: GroupId, _: &Snapshot) -> Result<(), StorageError> {
        Ok(())
    }

    fn remove(&mut self, _: GroupId) -> Result<(), StorageError> {
        Ok(())
    }

    fn flush(&mut self) -> Result<(), StorageError> {
        Ok(())
    }

    fn halted(&mut self, group: GroupId, reason: &Halted) {
        panic!("group {group} has halted: {reason}");
    }
}

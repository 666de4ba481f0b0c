//! Sets of groups on several threads, with one log.

use std::collections::BTreeMap;
use std::sync::mpsc;
use std::thread;

use almadia::multi::{Admission, Engine, Failure, Groups, MachineId, Settings, Split};
use almadia::{Applied, Bytes, Halted, Snapshot, StorageError};
use almadia_harness::storage::{Place, RamDirectory, Shared};
use almadia_wal::{GroupId, Wal};

use crate::common::limited;

/// Counts the commands of each group. A restart keeps only what was flushed.
#[derive(Default)]
struct Counts {
    now: BTreeMap<GroupId, (Applied, u64)>,
    flushed: Shared<BTreeMap<GroupId, (Applied, u64)>>,
    seen: Shared<BTreeMap<GroupId, u64>>,
}

impl Engine for Counts {
    type Caller = ();

    fn groups(&mut self) -> Result<Vec<(GroupId, Applied)>, StorageError> {
        self.now = self.flushed.lock().clone();
        Ok(self
            .now
            .iter()
            .map(|(&id, it)| (id, it.0.clone()))
            .collect())
    }

    fn apply(
        &mut self,
        group: GroupId,
        command: Option<&Bytes>,
        applied: &Applied,
        _: Option<()>,
    ) -> Result<(), StorageError> {
        let count = self.now[&group].1 + u64::from(command.is_some());
        self.now.insert(group, (applied.clone(), count));
        self.seen.lock().insert(group, count);
        Ok(())
    }

    fn read(&mut self, _: GroupId, (): ()) {}

    fn finish(&mut self, (): (), result: Result<(), Failure>) {
        result.unwrap();
    }

    fn split(&mut self, _: &Split<'_>, _: Option<()>) -> Result<bool, StorageError> {
        Ok(false)
    }

    fn snapshot(&mut self, _: GroupId) -> Result<Bytes, StorageError> {
        Ok(Bytes::new())
    }

    fn admit(&mut self, _: GroupId, _: &Snapshot, _: MachineId) -> Admission {
        Admission::Accept
    }

    fn restore(&mut self, group: GroupId, snapshot: &Snapshot) -> Result<(), StorageError> {
        self.now.insert(group, (snapshot.applied(), 0));
        Ok(())
    }

    fn remove(&mut self, group: GroupId) -> Result<(), StorageError> {
        self.now.remove(&group);
        Ok(())
    }

    fn flush(&mut self) -> Result<(), StorageError> {
        *self.flushed.lock() = self.now.clone();
        Ok(())
    }

    fn halted(&mut self, group: GroupId, reason: &Halted) {
        panic!("group {group}: {reason}");
    }
}

const ROUNDS: u64 = 150;

fn run(wal: &Wal, index: usize, engine: Counts) {
    let machine = MachineId::new(1).unwrap();
    let mut set = Groups::open(Settings::new(1, machine), engine, wal.shard(index, 2)).unwrap();
    let own = Vec::from_iter((0..10).map(GroupId).filter(|it| it.shard(2) == index));
    own.iter()
        .for_each(|&it| set.create(it, &[machine], "").unwrap());
    let (durable, written) = mpsc::channel();
    let settle = |set: &mut Groups<_, _>| {
        set.tick();
        while let Some(writes) = set.work(drop).unwrap() {
            let durable = durable.clone();
            wal.write(writes, move |it| durable.send(it).unwrap());
            set.written(written.recv().unwrap().unwrap()).unwrap();
        }
    };
    (0..100).for_each(|_| settle(&mut set));
    for _ in 0..ROUNDS {
        own.iter().for_each(|&it| set.propose(it, vec![1; 300], ()));
        settle(&mut set);
    }
}

#[test]
fn two_sets_share_a_log_compact_it_and_restart() {
    let directory = RamDirectory::empty().unwrap();
    let (flushed, seen) = ([Shared::default(), Shared::default()], Shared::default());
    for start in 1..=2 {
        let wal = Wal::open_with(directory.path(), limited(64 << 10)).unwrap();
        thread::scope(|scope| {
            for (index, flushed) in flushed.iter().enumerate() {
                let engine = Counts {
                    now: BTreeMap::new(),
                    flushed: flushed.clone(),
                    seen: seen.clone(),
                };
                let wal = &wal;
                scope.spawn(move || run(wal, index, engine));
            }
        });
        assert_eq!(
            Vec::from_iter(seen.lock().values().copied()),
            [start * ROUNDS; 10]
        );
        let bytes = wal
            .groups()
            .into_iter()
            .map(|it| wal.storage(it).size_bytes());
        assert!(bytes.sum::<u64>() < 200 << 10);
    }
}

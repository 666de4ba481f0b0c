//! The core and the codec, in one thread and without a disk.

use std::hint::black_box;
use std::time::Duration;

use almadia::{
    Bytes, Committed, ConfState, Config, Duties, LogWrite, MemStorage, MemberChange,
    MembershipChange, Message, NodeId, RawNode, ReadState, Snapshot, StorageError,
};
use almadia_proto::{Decode, Encode};

use crate::timing::{median, report, sizes, time_blocking};

#[derive(Default)]
struct Network {
    messages: Vec<Message>,
    answers: usize,
}

impl Duties<MemStorage> for Network {
    fn send(&mut self, messages: &mut Vec<Message>) {
        self.messages.append(messages);
    }

    fn persist(&mut self, log: &mut MemStorage, write: LogWrite<'_>) -> Result<(), StorageError> {
        log.write(write)
    }

    fn restore(&mut self, _: &mut MemStorage, _: &Snapshot) -> Result<(), StorageError> {
        Ok(())
    }

    fn apply(
        &mut self,
        _: &mut MemStorage,
        _: &Committed<'_>,
        _: Option<&ConfState>,
    ) -> Result<(), StorageError> {
        Ok(())
    }

    fn answer_read(&mut self, read: ReadState) {
        self.answers += usize::from(read.outcome.is_ok());
    }

    fn create_snapshot(&mut self, _: &mut MemStorage, _: Snapshot) {}
}

/// Three voters, of which the first one leads.
struct Group {
    nodes: Vec<RawNode<MemStorage>>,
    network: Network,
}

fn id(number: u64) -> NodeId {
    NodeId::new(number).unwrap()
}

impl Group {
    fn new() -> Self {
        let node = |it| {
            RawNode::new(
                Config::new(id(it)),
                MemStorage::with_voters([1, 2, 3].map(id)),
            )
        };
        let nodes = (1..=3).map(|it| node(it).unwrap()).collect();
        let mut group = Self {
            nodes,
            network: Network::default(),
        };
        group.nodes[0].campaign().unwrap();
        group.settle(3);
        group
    }

    /// Delivers messages until none is left. Only the first `running` nodes receive any.
    fn settle(&mut self, running: usize) {
        loop {
            self.nodes[..running]
                .iter_mut()
                .for_each(|it| it.drive(&mut self.network).unwrap());
            if self.network.messages.is_empty() {
                return;
            }
            for message in self.network.messages.drain(..) {
                if let Some(node) = self.nodes[..running]
                    .iter_mut()
                    .find(|it| it.id() == message.to)
                {
                    node.step(message).unwrap();
                }
            }
        }
    }

    fn propose(&mut self, entries: usize) {
        for _ in 0..entries {
            self.nodes[0]
                .propose("", Bytes::from_static(&[7; 128]))
                .unwrap();
        }
    }

    /// Returns the time to commit this number of entries at once.
    fn commit(&mut self, entries: usize) -> Duration {
        median((0..21).map(|_| time_blocking(|| (self.propose(entries), self.settle(3)))))
    }
}

/// Copies this number of bytes into memory that is already mapped.
fn memcpy(bytes: usize) -> Duration {
    let (from, mut to) = (vec![1_u8; bytes], vec![2_u8; bytes]);
    median((0..5).map(|_| time_blocking(|| black_box(&mut to).copy_from_slice(black_box(&from)))))
}

pub(crate) fn core() {
    catch_up();
    reads();
    membership_changes();
    ticks();
    codec();
}

/// The floor copies the payloads once.
fn catch_up() {
    for entries in sizes(&[100_000, 1_000_000]) {
        let mut group = Group::new();
        for _ in 0..entries / 1000 {
            group.propose(1000);
            group.settle(2);
        }
        let ours = time_blocking(|| {
            while group.nodes[2].last_applied() < group.nodes[0].commit_index() {
                group.nodes[0].tick().unwrap();
                group.settle(3);
            }
        });
        report("core-catch-up", entries, ours, memcpy(128 * entries));
    }
}

/// The floor commits as many entries.
fn reads() {
    for reads in sizes(&[1, 400, 4000]) {
        let mut group = Group::new();
        let floor = group.commit(reads);
        let mut read = || {
            (0..reads).for_each(|_| group.nodes[0].read_index("read").unwrap());
            group.settle(3);
        };
        report(
            "core-read-index",
            reads,
            median((0..21).map(|_| time_blocking(&mut read))),
            floor,
        );
        assert_eq!(group.network.answers, 21 * reads);
    }
}

/// A learner comes and goes, with a log of this length. The floor commits two entries.
fn membership_changes() {
    for entries in sizes(&[10_000, 100_000]) {
        let mut group = Group::new();
        group.propose(entries);
        group.settle(3);
        let floor = 2 * group.commit(1);
        let mut change = || {
            for change in [MemberChange::AddLearner(id(4)), MemberChange::Remove(id(4))] {
                group.nodes[0]
                    .propose_conf_change("", MembershipChange::of([change]))
                    .unwrap();
                group.settle(3);
            }
        };
        report(
            "core-conf-change",
            entries,
            median((0..21).map(|_| time_blocking(&mut change))),
            floor,
        );
    }
}

/// The floor reads one field of each node.
fn ticks() {
    for groups in sizes(&[1000, 10_000]) {
        let mut followers = Vec::from_iter((0..groups).map(|_| Group::new().nodes.remove(1)));
        let read = || {
            black_box(&followers)
                .iter()
                .map(|it| it.current_term())
                .max()
        };
        let floor = median((0..5).map(|_| time_blocking(read)));
        let mut tick = || {
            followers
                .iter_mut()
                .for_each(|it| drop(black_box((it.tick(), it.has_ready()))))
        };
        report(
            "core-tick",
            groups,
            median((0..5).map(|_| time_blocking(&mut tick))),
            floor,
        );
    }
}

/// One append with this number of entries. The floor copies its bytes once.
fn codec() {
    for entries in sizes(&[500, 5000]) {
        let mut group = Group::new();
        group.propose(entries);
        group.nodes[0].drive(&mut group.network).unwrap();
        let append = group
            .network
            .messages
            .iter()
            .max_by_key(|it| it.encoded_len())
            .unwrap();
        let bytes = append.encode();
        let floor = memcpy(bytes.len());
        report(
            "codec-encode",
            entries,
            median((0..21).map(|_| time_blocking(|| append.encode()))),
            floor,
        );
        let decode = || Message::decode(bytes.clone()).unwrap();
        report(
            "codec-decode",
            entries,
            median((0..21).map(|_| time_blocking(decode))),
            floor,
        );
    }
}

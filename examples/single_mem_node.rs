//! The run loop on one page: one node, one log in memory, and a state machine that adds numbers.
//!
//! This is the page to copy. Replace `MemStorage` by your log, `Counter` by your state machine, and `send` by
//! your transport.

use almadia::{
    Applied, Committed, ConfState, Config, Duties, LogWrite, MemStorage, Message, NodeId, RawNode,
    ReadState, RoleKind, Snapshot, StorageError,
};

/// The state machine: the sum of all commands, and its position in the log with the members there.
struct Counter {
    sum: u64,
    applied: Applied,
}

impl Duties<MemStorage> for Counter {
    /// Sends messages to peers. A group of one has none.
    fn send(&mut self, messages: &mut Vec<Message>) {
        for message in messages.drain(..) {
            println!("to node {}: {}", message.to, message.body.kind());
        }
    }

    /// Writes to the log. On a disk, this is one atomic write, with an fsync if `write.must_sync`.
    fn persist(&mut self, log: &mut MemStorage, write: LogWrite<'_>) -> Result<(), StorageError> {
        log.write(write)
    }

    /// Replaces the state by a snapshot from the leader. On a disk, store both fields in one transaction.
    fn restore(&mut self, _: &mut MemStorage, snapshot: &Snapshot) -> Result<(), StorageError> {
        self.sum = number(&snapshot.data)?;
        self.applied = snapshot.applied();
        Ok(())
    }

    /// Applies committed commands. On a disk, store both fields in one transaction.
    fn apply(
        &mut self,
        _: &mut MemStorage,
        committed: &Committed<'_>,
        _: Option<&ConfState>,
    ) -> Result<(), StorageError> {
        let numbers = committed.commands().map(|command| number(command.data));
        let added: u64 = numbers.sum::<Result<_, _>>()?;
        self.applied.advance_all(committed)?;
        self.sum += added;
        Ok(())
    }

    /// Answers a linearizable read, which `RawNode::read_index` has requested.
    fn answer_read(&mut self, read: ReadState) {
        match read.outcome {
            Ok(index) => println!("{:?}, at index {index}: {}", read.context, self.sum),
            Err(reason) => println!("the read {:?} has failed: {reason}", read.context),
        }
    }

    /// Creates a snapshot for a peer that is far behind.
    fn create_snapshot(&mut self, log: &mut MemStorage, mut snapshot: Snapshot) {
        snapshot.data = self.sum.to_be_bytes().to_vec().into();
        if let Err(error) = log.save_snapshot(snapshot) {
            eprintln!("cannot save the snapshot: {error}");
        }
    }
}

fn number(data: &[u8]) -> Result<u64, StorageError> {
    let bytes = data.try_into().map_err(StorageError::other)?;
    Ok(u64::from_be_bytes(bytes))
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let id = NodeId::new(1).ok_or("node ids start at 1")?;
    let mut counter = Counter {
        sum: 0,
        applied: Applied::empty(ConfState::of_voters([id])),
    };
    let mut node = start(id, MemStorage::with_voters([id]), &counter)?;
    let mut next = 1_u64;

    while counter.sum < 5050 {
        // Inputs: time, messages from peers (`node.step(message)`), and commands of clients.
        node.tick()?;
        if node.role() == RoleKind::Leader && next <= 100 {
            node.propose("", next.to_be_bytes().to_vec())?;
            next += 1;
        }
        // Everything that is due.
        node.drive(&mut counter)?;
    }
    println!("applied {}, sum {}", counter.applied.id(), counter.sum);

    // A restart. The log and the state machine are as they were, and nothing is applied twice.
    let mut node = start(id, node.into_storage(), &counter)?;
    while node.role() != RoleKind::Leader {
        node.tick()?;
        node.drive(&mut counter)?;
    }
    node.read_index("the sum after a restart")?;
    node.drive(&mut counter)?;
    Ok(())
}

/// Starts a node from its log and from what its state machine has applied.
fn start(
    id: NodeId,
    log: MemStorage,
    counter: &Counter,
) -> Result<RawNode<MemStorage>, Box<dyn std::error::Error>> {
    let config = Config::builder(id)
        .seed(42)
        .applied(counter.applied.clone())
        .build()?;
    Ok(RawNode::new(config, log)?)
}

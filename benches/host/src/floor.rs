//! A lower bound for the cost of a write: the core, the codec, the frames and the log of a host,
//! and nothing else.
//!
//! It has no ticks, flow control, detection of duplicates, futures or jobs, so a host cannot reach
//! it. It also survives no fault.

use std::io;
use std::mem;
use std::path::Path;

use almadia::{
    ConfState, Config, LogId, LogIndex, MemStorage, Message, NodeId, Payload, Progress, RawNode,
    Ready, RoleKind, Snapshot,
};
use almadia_host::log::{Batch, Directory, GroupId, Log, Options};
use almadia_proto::{Decode, Encode};
use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::{COMMAND, HOSTS, Outcome};

/// The length and the checksum before the content of a frame.
const HEADER_BYTES: usize = 8;
/// A command with about as many further bytes as a host adds for its id.
const ENTRY: [u8; COMMAND.len() + 20] = [7; COMMAND.len() + 20];
/// A node compacts its log in memory when it can remove more entries than this.
const KEPT_ENTRIES: u64 = 8;

struct Replica {
    node: RawNode<MemStorage>,
    value: [u8; COMMAND.len()],
    is_touched: bool,
    compacted: LogIndex,
}

/// One of the hosts. The one with the number `n` leads each group whose number leaves the
/// remainder `n`.
pub struct Floor {
    me: usize,
    replicas: Vec<Replica>,
    touched: Vec<usize>,
    /// The output that waits for the write of this round.
    unwritten: Vec<(usize, Box<Ready>)>,
    log: Log,
    batch: Batch,
    /// The frames for each host.
    unsent: [BytesMut; HOSTS],
    entry: Bytes,
}

/// Returns an id that takes as many bytes in a message as the random id of a host.
fn node_id(host: usize) -> NodeId {
    NodeId::new(((host as u64 + 1) << 50) + 1).expect("it is not zero")
}

fn voters() -> impl Iterator<Item = NodeId> {
    (0..HOSTS).map(node_id)
}

/// Appends a message to the frames for its receiver, in the format of the host.
fn add_frame(unsent: &mut [BytesMut; HOSTS], group: usize, message: &Message) {
    let out = &mut unsent[(message.to.get() >> 50) as usize - 1];
    let start = out.len();
    out.put_bytes(0, HEADER_BYTES);
    out.put_u8(1);
    out.put_u64_le(group as u64);
    message.encode_to(out);
    let (header, content) = out[start..].split_at_mut(HEADER_BYTES);
    header[..4].copy_from_slice(&(content.len() as u32).to_le_bytes());
    header[4..].copy_from_slice(&crc32fast::hash(content).to_le_bytes());
}

impl Replica {
    /// Applies the committed entries, and returns the number of writes among them.
    fn apply(&mut self, ready: &Ready) -> Outcome<usize> {
        let mut writes = 0;
        for entry in ready.committed_entries.iter().flatten() {
            if let Payload::Data(data) = &entry.payload {
                if let Some(command) = data.first_chunk() {
                    self.value = *command;
                    writes += 1;
                }
            }
        }
        if let Some(index) = ready.applies_to() {
            self.node.applied(index)?;
        }
        Ok(writes)
    }

    /// Adds the changes to the batch, and to the copy in memory from which the node reads.
    fn store(&mut self, ready: &Ready, id: GroupId, batch: &mut Batch) -> Outcome {
        let storage = self.node.storage_mut();
        for run in &ready.entries {
            batch.append(id, run);
            storage.append(run.clone())?;
        }
        if let Some(hard_state) = ready.hard_state {
            storage.set_hard_state(hard_state);
        }
        if ready.must_sync {
            batch.set_hard_state(id, storage.hard_state());
        }
        Ok(())
    }

    /// Removes the entries from the memory that neither this node nor a follower needs.
    fn compact(&mut self) -> Outcome {
        let node = &mut self.node;
        let own = node.last_applied().min(node.persisted_index());
        let stored = voters().filter_map(|id| node.progress(id));
        let index = stored.map(Progress::match_index).fold(own, LogIndex::min);
        if index.0 > self.compacted.0 + KEPT_ENTRIES {
            let term = node.term(index)?.ok_or("the entry is gone")?;
            node.storage_mut().save_snapshot(Snapshot {
                last_included: LogId { term, index },
                conf_state: ConfState::of_voters(voters()),
                data: Bytes::new(),
            })?;
            node.storage_mut().compact(index)?;
            self.compacted = index;
        }
        Ok(())
    }
}

impl Floor {
    /// Creates the host with the number `me` in an empty directory, with this number of groups.
    ///
    /// # Errors
    ///
    /// If the directory cannot be used.
    pub fn open(directory: &Path, me: usize, groups: usize) -> Outcome<Self> {
        let replica = |_| {
            let storage = MemStorage::with_voters(voters());
            let mut node = RawNode::new(Config::new(node_id(me)), storage)?;
            node.set_skip_commit_broadcast(true);
            Ok(Replica {
                node,
                value: [0; COMMAND.len()],
                is_touched: false,
                compacted: LogIndex::ZERO,
            })
        };
        std::fs::create_dir_all(directory)?;
        Ok(Self {
            me,
            replicas: (0..groups).map(replica).collect::<Outcome<_>>()?,
            touched: Vec::new(),
            unwritten: Vec::new(),
            log: Log::open(Directory::open(directory)?, Options::default())?,
            batch: Batch::default(),
            unsent: Default::default(),
            entry: Bytes::from(ENTRY.to_vec()),
        })
    }

    /// Returns the node of a group, whose output the next round collects.
    fn touch(&mut self, group: usize) -> &mut RawNode<MemStorage> {
        let replica = &mut self.replicas[group];
        if !mem::replace(&mut replica.is_touched, true) {
            self.touched.push(group);
        }
        &mut replica.node
    }

    /// Returns whether a round has something to do.
    #[must_use]
    pub fn has_work(&self) -> bool {
        !self.touched.is_empty()
    }

    /// Begins the elections that this host has to win. Returns the number of those not won yet.
    ///
    /// # Errors
    ///
    /// If a node cannot campaign.
    pub fn campaign(&mut self) -> Outcome<usize> {
        let mut open = 0;
        for group in (self.me..self.replicas.len()).step_by(HOSTS) {
            let role = self.replicas[group].node.role();
            if role == RoleKind::Follower {
                self.touch(group).campaign()?;
            }
            open += usize::from(role != RoleKind::Leader);
        }
        Ok(open)
    }

    /// Proposes a write to the group of this host that the random number selects.
    ///
    /// # Errors
    ///
    /// If this host has not won its elections.
    pub fn propose(&mut self, random: usize) -> Outcome {
        let led = (self.replicas.len() - self.me).div_ceil(HOSTS);
        let entry = self.entry.clone();
        self.touch(self.me + random % led * HOSTS)
            .propose(Bytes::new(), entry)?;
        Ok(())
    }

    /// Removes the complete frames from `received`, and passes their messages to the nodes.
    ///
    /// # Errors
    ///
    /// If a frame is damaged.
    pub fn receive(&mut self, received: &mut BytesMut) -> Outcome {
        while let Some(mut header) = received.get(..HEADER_BYTES) {
            let (length, checksum) = (header.get_u32_le() as usize, header.get_u32_le());
            if received.len() < HEADER_BYTES + length {
                break;
            }
            received.advance(HEADER_BYTES);
            let mut content = received.split_to(length).freeze();
            if crc32fast::hash(&content) != checksum {
                return Err("a frame is damaged".into());
            }
            content.advance(1);
            let group = content.get_u64_le() as usize;
            self.touch(group).step(Message::decode(content)?)?;
        }
        Ok(())
    }

    /// Collects the output of the groups, and writes it with one fsync. Passes the frames for each
    /// host to `send`. Returns the number of the own writes that are finished now.
    ///
    /// # Errors
    ///
    /// If the disk or `send` fails.
    pub fn round(
        &mut self,
        send: &mut dyn FnMut(usize, &[u8]) -> io::Result<()>,
    ) -> Outcome<usize> {
        let mut finished = 0;
        for group in self.touched.drain(..) {
            let replica = &mut self.replicas[group];
            replica.is_touched = false;
            let Some(mut ready) = replica.node.ready()? else {
                continue;
            };
            for message in ready.messages.drain(..) {
                add_frame(&mut self.unsent, group, &message);
            }
            let writes = replica.apply(&ready)?;
            if group % HOSTS == self.me {
                finished += writes;
            }
            replica.store(&ready, GroupId(group as u64 + 1), &mut self.batch)?;
            replica.compact()?;
            self.unwritten.push((group, ready));
        }
        self.flush(send)?;
        self.log.write(&self.batch)?;
        self.batch.clear();
        for (group, mut ready) in self.unwritten.drain(..) {
            for message in ready.messages_after_persist.drain(..) {
                add_frame(&mut self.unsent, group, &message);
            }
            let replica = &mut self.replicas[group];
            replica.node.persisted(ready.number)?;
            replica.node.recycle(ready);
            if replica.node.has_ready() && !mem::replace(&mut replica.is_touched, true) {
                self.touched.push(group);
            }
        }
        self.flush(send)?;
        Ok(finished)
    }

    fn flush(&mut self, send: &mut dyn FnMut(usize, &[u8]) -> io::Result<()>) -> io::Result<()> {
        for (to, frames) in self.unsent.iter_mut().enumerate() {
            if !frames.is_empty() {
                send(to, frames)?;
                frames.clear();
            }
        }
        Ok(())
    }
}

//! The log, in the crate `raft-log` of openraft's author. Its thread makes all waiting appends
//! durable with one fsync.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use std::time::Duration;

use openraft::alias::{EntryOf, LogIdOf, PayloadOf, VoteOf};
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{LogState, RaftLogReader};
use parking_lot::RwLock;
use raft_log::api::raft_log_writer::RaftLogWriter;
use raft_log::codeq::{Decode, Encode};
use raft_log::{Callback, RaftLog};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::oneshot;

use crate::Types;

/// A value in the log, after its length.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Stored<T>(T);

impl<T: Serialize> Encode for Stored<T> {
    fn encode<W: io::Write>(&self, mut out: W) -> io::Result<usize> {
        let mut bytes = Vec::with_capacity(256);
        bytes.extend([0; 4]);
        let mut bytes = postcard::to_extend(&self.0, bytes).map_err(io::Error::other)?;
        let length = bytes.len() as u32 - 4;
        bytes[..4].copy_from_slice(&length.to_le_bytes());
        out.write_all(&bytes).map(|()| bytes.len())
    }
}

impl<T: DeserializeOwned> Decode for Stored<T> {
    fn decode<R: io::Read>(mut from: R) -> io::Result<Self> {
        let mut length = [0; 4];
        from.read_exact(&mut length)?;
        let mut bytes = vec![0; u32::from_le_bytes(length) as usize];
        from.read_exact(&mut bytes)?;
        postcard::from_bytes(&bytes)
            .map(Self)
            .map_err(io::Error::other)
    }
}

enum Durable {
    Entries(IOFlushed<Types>),
    Vote(oneshot::Sender<io::Result<()>>),
}

impl Callback for Durable {
    fn send(self, result: io::Result<()>) {
        match self {
            Self::Entries(callback) => callback.io_completed(result),
            Self::Vote(waiting) => drop(waiting.send(result)),
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Records;

impl raft_log::Types for Records {
    type LogId = Stored<LogIdOf<Types>>;
    type LogPayload = Stored<PayloadOf<Types>>;
    type Vote = Stored<VoteOf<Types>>;
    type Callback = Durable;
    type UserData = Stored<()>;

    fn log_index(id: &Self::LogId) -> u64 {
        id.0.index
    }

    fn payload_size(_: &Self::LogPayload) -> u64 {
        128
    }
}

#[derive(Clone)]
pub(crate) struct Log(Arc<RwLock<RaftLog<Records>>>);

impl Log {
    pub(crate) fn open(directory: &str, waits: bool) -> io::Result<Self> {
        let directory = format!("{directory}/log");
        std::fs::create_dir_all(&directory)?;
        let mut config = raft_log::Config::new(directory);
        if !waits {
            config.wal.flush_batch_wait = Some(Duration::ZERO);
        }
        Ok(Self(Arc::new(RwLock::new(RaftLog::open(Arc::new(
            config,
        ))?))))
    }
}

impl RaftLogReader<Types> for Log {
    async fn try_get_log_entries<R>(&mut self, range: R) -> io::Result<Vec<EntryOf<Types>>>
    where
        R: RangeBounds<u64> + Clone + Debug + Send,
    {
        let start = match range.start_bound() {
            Bound::Included(&it) => it,
            Bound::Excluded(&it) => it + 1,
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(&it) => it + 1,
            Bound::Excluded(&it) => it,
            Bound::Unbounded => u64::MAX,
        };
        let entry = |(Stored(id), Stored(payload))| RaftEntry::new(id, payload);
        self.0
            .read()
            .read(start, end)
            .map(|it| it.map(entry))
            .collect()
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<Types>>> {
        Ok(self.0.read().log_state().vote().map(|it| it.0))
    }
}

impl RaftLogStorage<Types> for Log {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let log = self.0.read();
        Ok(LogState {
            last_purged_log_id: log.log_state().purged().map(|it| it.0),
            last_log_id: log.log_state().last().map(|it| it.0),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> io::Result<()> {
        let (sender, durable) = oneshot::channel();
        self.0.write().save_vote(Stored(*vote))?;
        self.0.write().flush(true, Some(Durable::Vote(sender)))?;
        durable.await.map_err(io::Error::other)?
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = EntryOf<Types>, IntoIter: Send> + Send,
    {
        let mut log = self.0.write();
        log.append(
            entries
                .into_iter()
                .map(|it| (Stored(it.log_id), Stored(it.payload))),
        )?;
        log.flush(true, Some(Durable::Entries(callback)))
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<Types>>) -> io::Result<()> {
        self.0
            .write()
            .truncate(last.map_or(0, |it| it.index + 1))
            .map(drop)
    }

    async fn purge(&mut self, last: LogIdOf<Types>) -> io::Result<()> {
        self.0.write().purge(Stored(last)).map(drop)
    }
}

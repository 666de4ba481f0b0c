//! Copies a range to another machine, in chunks.
//!
//! Raft carries only a [`Manifest`]. The sender keeps a view of its table under that name. The
//! receiver fetches the view into a table of its own, and accepts it once that is durable.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::ops::Bound;
use std::sync::Arc;
use std::time::{Duration, Instant};

use almadia::multi::{Admission, GroupId, MachineId};
use almadia::{Snapshot, StorageError};
use bytes::Bytes;
use redb::{
    Database, Durability, ReadableDatabase, ReadableTable, Table, TableDefinition, WriteTransaction,
};
use serde::{Deserialize, Serialize};
use tokio::task::{JoinHandle, block_in_place};

use crate::protocol::{Action, CLIENT, Range, Reply, Request, address, connect, exchange};
use crate::store::{DATA, View, write};
use crate::{Result, random};

/// The name of the snapshot that each group fetches, and whether it is complete.
const INCOMING: TableDefinition<u64, (u64, bool)> = TableDefinition::new("incoming");
const CHUNK_BYTES: usize = 256 << 10;
/// An unused view is dropped after this time, because it keeps redb from reusing its pages.
const VIEW_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Serialize, Deserialize)]
pub(crate) struct Manifest {
    pub(crate) range: Range,
    /// `None` in the first state of a group, which has no keys.
    pub(crate) name: Option<u64>,
}

impl Manifest {
    pub(crate) fn encode(&self) -> Result<Bytes, StorageError> {
        Ok(rmp_serde::to_vec(self).map_err(StorageError::other)?.into())
    }

    pub(crate) fn decode(snapshot: &Snapshot) -> Result<Self, StorageError> {
        rmp_serde::from_slice(&snapshot.data).map_err(StorageError::other)
    }
}

pub(crate) struct Snapshots {
    addresses: Vec<SocketAddr>,
    /// The offered snapshots by their names, with the time of their last use.
    views: HashMap<u64, (Range, View, Instant)>,
    /// The last fetch, with its group and the name of its snapshot. A thread runs one at a time.
    fetch: Option<(GroupId, u64, JoinHandle<()>)>,
}

impl Snapshots {
    pub(crate) fn new(addresses: Vec<SocketAddr>) -> Self {
        let (views, fetch) = (HashMap::new(), None);
        Self {
            addresses,
            views,
            fetch,
        }
    }

    pub(crate) fn offer(&mut self, range: Range, view: View) -> Manifest {
        let name = random();
        self.views
            .insert(name, (range.clone(), view, Instant::now()));
        let name = Some(name);
        Manifest { range, name }
    }

    pub(crate) fn expire(&mut self) {
        self.views.retain(|_, it| it.2.elapsed() < VIEW_TIMEOUT);
    }

    /// Returns the next keys of an offered snapshot.
    pub(crate) fn chunk(&mut self, name: u64, from: &str) -> Result<Reply> {
        let (range, view, used) = self.views.get_mut(&name).ok_or("the snapshot is gone")?;
        *used = Instant::now();
        let (mut pairs, mut bytes) = (Vec::new(), 0);
        let mut rest = view.range((Bound::Included(from), range.keys().1))?;
        while bytes < CHUNK_BYTES
            && let Some((key, value)) = rest.next().transpose()?
        {
            bytes += key.value().len() + value.value().len();
            pairs.push((key.value().to_owned(), value.value().to_owned()));
        }
        drop(rest);
        if pairs.is_empty() {
            self.views.remove(&name);
        }
        Ok(Reply::Chunk(pairs))
    }

    pub(crate) fn admit(
        &mut self,
        db: &Arc<Database>,
        group: GroupId,
        manifest: Manifest,
        from: MachineId,
    ) -> Admission {
        let Some(name) = manifest.name else {
            return Admission::Accept;
        };
        let running = self.fetch.as_ref().filter(|it| !it.2.is_finished());
        // That task can still replace what this group has fetched.
        if running.is_some_and(|it| it.0 == group) {
            return Admission::Later;
        }
        let incoming = || -> Result<_> {
            let table = db.begin_read()?.open_table(INCOMING)?;
            Ok(table.get(group.0)?.map(|it| it.value()))
        };
        if incoming().is_ok_and(|it| it == Some((name, true))) {
            return Admission::Accept;
        }
        match address(&self.addresses, from.get()) {
            _ if running.is_some() => Admission::Later,
            Ok(address) if self.fetch.as_ref().is_none_or(|it| it.1 != name) => {
                let fetch = fetch(db.clone(), group, name, manifest.range.start, address);
                let report = |error| eprintln!("cannot fetch a snapshot: {error}");
                let task = tokio::spawn(async move { fetch.await.unwrap_or_else(report) });
                self.fetch = Some((group, name, task));
                Admission::Later
            }
            // The fetch has failed. The leader sends a new snapshot.
            _ => Admission::Refuse,
        }
    }
}

async fn fetch(
    db: Arc<Database>,
    group: GroupId,
    name: u64,
    mut key: String,
    from: SocketAddr,
) -> Result {
    let mut stream = connect(from, CLIENT).await?;
    block_in_place(|| {
        write(&db, Durability::None, |txn| {
            discard(txn, group)?;
            txn.open_table(INCOMING)?.insert(group.0, (name, false))?;
            Ok(())
        })
    })?;
    loop {
        let (epoch, action) = (0, Action::Chunk(name));
        let request = Request { key, epoch, action };
        let Reply::Chunk(pairs) = exchange(&mut stream, &request).await? else {
            return Err("its sender no longer has it".into());
        };
        // The last commit makes all chunks durable.
        let durability = match pairs.is_empty() {
            true => Durability::Immediate,
            false => Durability::None,
        };
        block_in_place(|| write(&db, durability, |txn| stage(txn, group, name, &pairs)))?;
        match pairs.last() {
            Some((last, _)) => key = format!("{last}\0"),
            None => return Ok(()),
        }
    }
}

fn stage(txn: &WriteTransaction, group: GroupId, name: u64, pairs: &[(String, String)]) -> Result {
    let mut incoming = txn.open_table(INCOMING)?;
    let before = incoming.insert(group.0, (name, pairs.is_empty()))?;
    if before.map(|it| it.value()) != Some((name, false)) {
        return Err("its replica was removed".into());
    }
    let mut staged = staged(txn, group)?;
    for (key, value) in pairs {
        staged.insert(&**key, &**value)?;
    }
    Ok(())
}

/// Opens the table with the fetched keys of a group.
fn staged(txn: &WriteTransaction, group: GroupId) -> Result<Table<'_, &'static str, &'static str>> {
    Ok(txn.open_table(TableDefinition::new(&format!("incoming {group}")))?)
}

/// Moves the fetched keys of a group to the shared table, and returns their size.
pub(crate) fn install(txn: &WriteTransaction, group: GroupId) -> Result<usize> {
    let (mut data, mut bytes) = (txn.open_table(DATA)?, 0);
    for pair in staged(txn, group)?.iter()? {
        let (key, value) = pair?;
        bytes += key.value().len() + value.value().len();
        data.insert(key.value(), value.value())?;
    }
    discard(txn, group).map(|()| bytes)
}

pub(crate) fn discard(txn: &WriteTransaction, group: GroupId) -> Result {
    txn.open_table(INCOMING)?.remove(group.0)?;
    txn.delete_table(staged(txn, group)?)?;
    Ok(())
}

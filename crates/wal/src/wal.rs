//! The handle of the log, which all threads share.
//!
//! Owns the opening and the closing, and turns each call into a job for the writer.

use std::fmt;
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle, ThreadId};

use almadia::multi::{Change, GroupId, Writes};
use almadia::{ConfState, LogIndex, LogWrite, PendingWrite, Snapshot, Ticket};
use almadia_proto::Encode;

use crate::files::AnyFiles;
use crate::files::directory::Lock;
use crate::log::{Batch, Directory, Files, GroupLog, Log, Options};
use crate::writer::{Done, Job, Reports, Writer};
use crate::{Shard, WalError, WalStorage, values};

/// The lowest limit for the size of the log, in bytes.
const MIN_BYTES: u64 = 2048;

/// A log on the disk that many Raft groups and threads share. Clones are cheap.
///
/// | user | reads through | writes with |
/// |---|---|---|
/// | a set of [`Groups`](almadia::multi::Groups) | [`shard`](Self::shard) | [`write`](Self::write) |
/// | a [`RawNode`](almadia::RawNode) | [`storage`](Self::storage) | [`write_node`](Self::write_node) or [`persist`](Self::persist) |
///
/// # Order and failures
///
/// One thread does all writes, in the order of the calls. Each is atomic, and those that wait at
/// the same time share an fsync. No call waits for the disk, and the queue has no limit.
///
/// Callbacks run on that thread, in the same order. They delay all later writes, so only pass the
/// result on, for example to a channel.
///
/// After a failed write, all later ones fail with the same error. End the process, or open the log
/// again. It then contains all successful writes, and perhaps the first failed ones.
///
/// # Closing
///
/// Dropping the last clone waits for all writes, records the end of the log, and releases the
/// directory. If a callback drops it, this happens in the background. A [`Shard`] or a
/// [`WalStorage`] does not keep the log open.
#[derive(Clone)]
pub struct Wal(Arc<Inner>);

struct Inner {
    start: u32,
    root: GroupLog<AnyFiles>,
    reports: Arc<Reports>,
    /// It is dropped before `thread`, which ends only then.
    jobs: mpsc::Sender<(Job, Done)>,
    thread: WriterThread,
}

/// Waits for the writer when it is dropped.
struct WriterThread {
    id: ThreadId,
    handle: Option<JoinHandle<()>>,
}

impl Drop for WriterThread {
    fn drop(&mut self) {
        if thread::current().id() != self.id {
            drop(self.handle.take().map(JoinHandle::join));
        }
    }
}

/// The state of a [`Wal`], for metrics and alerts.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Status {
    /// The size of the shared log files, in bytes.
    pub size_bytes: u64,
    /// The number of files with the old entries of groups that have not compacted. They do not
    /// count in `size_bytes`.
    pub kept_files: usize,
    /// The number of durable writes since the start. Each can contain the batches of many calls.
    pub writes: u64,
    /// Whether the log uses its reserve, which has the size of one file. Free some space soon.
    pub is_disk_full: bool,
    /// The error with which all writes fail.
    pub failure: Option<WalError>,
    /// The error of the last cleaning. Nothing is lost, and the log tries again, but it grows
    /// meanwhile.
    pub cleaning_failure: Option<WalError>,
}

/// Work that the [`Wal`] does in the background. Dropping this value does not cancel it.
#[derive(Debug)]
#[must_use = "the work is not durable yet; call `wait`, or drop this value on purpose"]
pub struct Pending {
    result: mpsc::Receiver<Result<(), WalError>>,
    writer: ThreadId,
}

impl Pending {
    /// Blocks until the work is durable.
    ///
    /// # Errors
    ///
    /// If it has failed, or if a callback of the same log calls this.
    pub fn wait(self) -> Result<(), WalError> {
        if thread::current().id() == self.writer {
            return Err(WalError::WaitInCallback);
        }
        self.result.recv().unwrap_or(Err(WalError::Stopped))
    }
}

impl Wal {
    /// Opens the log in a directory, which is created if necessary.
    ///
    /// # Errors
    ///
    /// If the directory is in use or belongs to a host, if the log is damaged, or if the disk fails.
    pub fn open(path: impl AsRef<Path>) -> Result<Self, WalError> {
        Self::open_with(path, Options::default())
    }

    /// Like [`open`](Self::open), with other settings. A file has at most a quarter of
    /// [`Options::max_bytes`], so you can lower that limit alone.
    ///
    /// # Errors
    ///
    /// As for [`open`](Self::open).
    pub fn open_with(path: impl AsRef<Path>, options: Options) -> Result<Self, WalError> {
        let path = path.as_ref();
        let failed = |error| WalError::Directory {
            path: path.to_owned(),
            error: Arc::new(error),
        };
        let directory = Directory::open(path).map_err(failed)?;
        let lock = directory.lock().map_err(failed)?;
        let lock = lock.ok_or_else(|| WalError::InUse(path.to_owned()))?;
        Self::begin(AnyFiles::new(directory), options, Some(lock))
    }

    /// Opens the log on your own files, such as a simulated disk. This takes no lock.
    ///
    /// # Errors
    ///
    /// As for [`open`](Self::open).
    pub fn open_on(files: impl Files, options: Options) -> Result<Self, WalError> {
        Self::begin(AnyFiles::new(files), options, None)
    }

    fn begin(files: AnyFiles, mut options: Options, lock: Option<Lock>) -> Result<Self, WalError> {
        options.max_bytes = options.max_bytes.max(MIN_BYTES);
        options.segment_bytes = (options.segment_bytes).clamp(MIN_BYTES / 4, options.max_bytes / 4);
        options.allocation_bytes = options.allocation_bytes.min(options.segment_bytes);
        let mut log = Log::open_if(files, options, |log| {
            let is_own = values::is_of_wal(log) || log.groups().is_empty();
            is_own.then_some(()).ok_or(WalError::OtherLog)
        })?;
        let start = values::count_start(&mut log)?;
        let root = log.group(values::ROOT);
        let reports = Arc::new(Reports::default());
        let writer = Writer::new(log, Arc::clone(&reports));
        let (jobs, receiver) = mpsc::channel();
        let handle = thread::Builder::new()
            .name("almadia-wal".into())
            .spawn(move || {
                writer.run(&receiver);
                drop(lock);
            })
            .map_err(|error| WalError::Thread(Arc::new(error)))?;
        let thread = WriterThread {
            id: handle.thread().id(),
            handle: Some(handle),
        };
        Ok(Self(Arc::new(Inner {
            start,
            root,
            reports,
            jobs,
            thread,
        })))
    }

    /// Returns how often the log was opened, including this time.
    #[must_use]
    pub fn start(&self) -> u32 {
        self.0.start
    }

    /// Returns the groups that have data in the log, in the order of their ids.
    #[must_use]
    pub fn groups(&self) -> Vec<GroupId> {
        let mut groups = self.0.root.groups();
        groups.retain(|&it| it != values::ROOT || values::has_data(&self.0.root));
        groups
    }

    /// Returns the state of the log.
    #[must_use]
    pub fn status(&self) -> Status {
        self.0.reports.status.lock().clone()
    }

    /// Cleans the log after all earlier writes. The log also does this by itself, so only tests and
    /// tools need it. A failure does not affect later writes.
    pub fn clean(&self) -> Pending {
        self.pending(Job::Clean)
    }

    fn send(&self, job: Job, done: impl FnOnce(Result<(), WalError>) + Send + 'static) {
        // A refused job calls `done` when it is dropped.
        drop(self.0.jobs.send((job, Done::new(done))));
    }

    fn pending(&self, job: Job) -> Pending {
        let (sender, result) = mpsc::sync_channel(1);
        self.send(job, move |it| drop(sender.send(it)));
        let writer = self.0.thread.id;
        Pending { result, writer }
    }

    fn edit(
        &self,
        group: GroupId,
        edit: impl FnOnce(&mut Batch, &GroupLog<AnyFiles>) + Send + 'static,
    ) -> Pending {
        self.pending(Job::Edit(group, Box::new(edit)))
    }
}

/// For sets of groups.
impl Wal {
    /// Returns the log for the set with the number `index` of `count` sets, which has the groups
    /// with this [`GroupId::shard`].
    ///
    /// Start only one set on each shard. To start it again, open the log again, because its peers
    /// need a higher [`start`](Self::start).
    ///
    /// # Panics
    ///
    /// Unless `index` is below `count`.
    #[must_use]
    pub fn shard(&self, index: usize, count: usize) -> Shard {
        assert!(index < count, "there is no shard {index} among {count}");
        Shard {
            index,
            count,
            start: self.0.start,
            root: self.0.root.clone(),
            reports: Arc::clone(&self.0.reports),
            taken: 0,
        }
    }

    /// Encodes a batch on this thread, and stores it in the background. `done` gets it back when it
    /// is durable. Pass it on to [`Groups::written`](almadia::multi::Groups::written).
    pub fn write(
        &self,
        writes: Writes,
        done: impl FnOnce(Result<Writes, WalError>) + Send + 'static,
    ) {
        let job = Job::Changes(values::changes(writes.changes()));
        self.send(job, move |result| done(result.map(|()| writes)));
    }

    /// Like [`write`](Self::write), for changes that come from a test or a tool. They must leave no
    /// hole in a log. Otherwise the next start fails.
    pub fn write_changes(&self, changes: &[(GroupId, Change)]) -> Pending {
        self.pending(Job::Changes(values::changes(changes)))
    }
}

/// For single nodes. Do not use these methods for a group that belongs to a set.
impl Wal {
    /// Stores the first members of a group. Wait for this before you start its node.
    ///
    /// You can call it at each start, because it does nothing if the group has data. A node that
    /// joins an existing group needs no call.
    pub fn create(&self, group: GroupId, members: &ConfState) -> Pending {
        let members = members.clone();
        self.edit(group, move |batch, log| {
            values::create(batch, log, &members);
        })
    }

    /// Returns the storage for the node of a group. It is empty if the group has no data.
    #[must_use]
    pub fn storage(&self, group: GroupId) -> WalStorage {
        WalStorage(self.0.root.other(group))
    }

    /// Encodes a write on this thread, and stores it in the background. `done` gets its ticket when
    /// it is durable. Pass that on to [`RawNode::written`](almadia::RawNode::written).
    pub fn write_node(
        &self,
        group: GroupId,
        write: PendingWrite,
        done: impl FnOnce(Result<Ticket, WalError>) + Send + 'static,
    ) {
        let batch = values::node_write(group, write.snapshot(), &write.entries, write.hard_state);
        let ticket = write.ticket;
        let job = Job::Node(group, batch);
        self.send(job, move |result| done(result.map(|()| ticket)));
    }

    /// Stores the write of [`Duties::persist`](almadia::Duties::persist). Wait for the result there.
    pub fn persist(&self, group: GroupId, write: &LogWrite<'_>) -> Pending {
        let batch = values::node_write(group, write.snapshot, write.entries, write.hard_state);
        self.pending(Job::Node(group, batch))
    }

    /// Stores a snapshot of the node's own state machine, unless a later one is stored. The entries
    /// stay until you [`compact`](Self::compact) them.
    ///
    /// The log keeps each snapshot in memory, and copies it into each new file. So for a state of
    /// more than some kilobytes, let [`Snapshot::data`] only name your own durable file or checkpoint.
    pub fn save_snapshot(&self, group: GroupId, snapshot: &Snapshot) -> Pending {
        let (index, bytes) = (snapshot.last_included.index, snapshot.encode());
        self.edit(group, move |batch, log| {
            if index >= values::snapshot_index(log) {
                batch.put(group, values::SNAPSHOT, &bytes);
            }
        })
    }

    /// Removes the entries up to and including `through`, but only those that the stored snapshot
    /// contains. They count as committed at the next start, even if the stored commit index is behind them.
    pub fn compact(&self, group: GroupId, through: LogIndex) -> Pending {
        self.edit(group, move |batch, log| {
            values::compact(batch, log, through);
        })
    }

    /// Returns the groups whose old entries keep the log large, each with the last such index, as of
    /// the last cleaning. Save a snapshot of each, and compact its log.
    #[must_use]
    pub fn crowded(&self) -> Vec<(GroupId, LogIndex)> {
        self.0.reports.crowded.lock().1.to_vec()
    }

    /// Removes all data of a group. This includes its vote, so never start its node again with the
    /// same id.
    pub fn remove(&self, group: GroupId) -> Pending {
        let mut batch = Batch::default();
        values::clear(&mut batch, group);
        self.pending(Job::Node(group, batch))
    }
}

impl fmt::Debug for Wal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Wal")
            .field("start", &self.start())
            .field("status", &self.status())
            .finish_non_exhaustive()
    }
}

//! One process: its files, its threads and its connections.
//!
//! Connections are neither authenticated nor encrypted. Listen only on a network that you trust.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use almadia::multi::Parcel;
use almadia_proto::{Decode, Encode};
use almadia_wal::Wal;
use redb::Database;
use tokio::io::AsyncReadExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::Result;
use crate::protocol::{
    CLIENT, FIRST_KEYS, MAX_FRAME_BYTES, MAX_PAIR_BYTES, Reply, Request, TIMEOUT, address, connect,
    read_frame, write_frame,
};
use crate::store::Caller;
use crate::worker::{Input, Worker};

/// The length of the queue of a thread, and of a link.
const QUEUE: usize = 1024;
const MAX_CONNECTIONS: usize = 768;
/// Each client has one request at a time. The other connections remain for peers.
const MAX_CLIENTS: usize = 512;
const BACKOFF: Duration = Duration::from_millis(100);

/// The settings of a process.
#[derive(Clone, Debug)]
pub struct Options {
    /// A directory that [`init`] has created.
    pub directory: PathBuf,
    /// A number that only the machines of this cluster have.
    pub cluster: u64,
    /// The number of this machine. Machines 1 to 3 have the first ranges.
    pub machine: u32,
    /// The addresses of the machines 1, 2, 3 and so on.
    pub addresses: Vec<SocketAddr>,
    /// A range splits when its keys and values exceed this size.
    pub split_bytes: usize,
    /// The size of the WAL. The groups compact their logs to stay below it.
    pub log_bytes: u64,
}

/// Creates the directory of a new machine. A machine that has lost its directory has forgotten its
/// votes, so it needs a new number.
///
/// # Errors
///
/// If the directory exists, or cannot be created.
pub fn init(directory: &Path) -> Result {
    fs::create_dir(directory)?;
    Database::create(directory.join("store.redb"))?.close()?;
    File::open(directory)?.sync_all()?;
    Ok(File::open(directory.join(".."))?.sync_all()?)
}

/// Runs a machine until `stop` completes. It needs a runtime with several threads.
///
/// # Errors
///
/// If it cannot start, or if its disk fails.
pub async fn serve(options: Options, stop: impl Future) -> Result {
    let listener = TcpListener::bind(address(&options.addresses, options.machine)?).await?;
    let db = Database::open(options.directory.join("store.redb"));
    let db =
        Arc::new(db.map_err(|it| format!("cannot open the store; new ones need `init`: {it}"))?);
    let mut limits = almadia_wal::Options::default();
    limits.max_bytes = options.log_bytes;
    let wal = Wal::open_with(options.directory.join("wal"), limits)?;
    let (mut workers, mut inboxes) = (JoinSet::new(), Vec::new());
    for thread in 0..FIRST_KEYS.len() {
        let (sender, inbox) = mpsc::channel(QUEUE);
        inboxes.push(sender);
        let (options, db, wal) = (options.clone(), db.clone(), wal.clone());
        workers.spawn_blocking(move || {
            Handle::current().block_on(Worker::open(options, thread, db, wal)?.run(inbox))
        });
    }
    // The end of `accept` ends all connections, which closes the inboxes, which ends the workers.
    let failed = tokio::select! {
        () = accept(listener, inboxes.into()) => None,
        _ = stop => None,
        failed = workers.join_next() => failed,
    };
    let others = workers.join_all().await;
    failed.transpose()?.into_iter().chain(others).collect()
}

async fn accept(listener: TcpListener, inboxes: Arc<[mpsc::Sender<Input>]>) {
    let (mut connections, clients) = (JoinSet::new(), Arc::new(Semaphore::new(MAX_CLIENTS)));
    loop {
        tokio::select! {
            // An error ends only its connection, and the other side connects again.
            Some(_) = connections.join_next() => {}
            accepted = listener.accept(), if connections.len() < MAX_CONNECTIONS => match accepted {
                Ok((stream, _)) => {
                    connections.spawn(receive(stream, inboxes.clone(), clients.clone()));
                }
                Err(_) => sleep(BACKOFF).await,
            },
        }
    }
}

/// Serves a connection until it fails, or is idle for `TIMEOUT`.
async fn receive(
    mut stream: TcpStream,
    inboxes: Arc<[mpsc::Sender<Input>]>,
    clients: Arc<Semaphore>,
) -> Result {
    stream.set_nodelay(true)?;
    let first_byte = timeout(TIMEOUT, stream.read_u8()).await??;
    if first_byte != CLIENT {
        let inbox = inboxes
            .get(usize::from(first_byte))
            .ok_or("no such thread")?;
        loop {
            let parcel = Parcel::decode(read_frame(&mut stream, MAX_FRAME_BYTES).await?.into())?;
            inbox.send(Input::Parcel(parcel)).await?;
        }
    }
    let _permit = clients.try_acquire()?;
    loop {
        let frame = read_frame(&mut stream, MAX_PAIR_BYTES + 64).await?;
        let request: Request = rmp_serde::from_slice(&frame)?;
        let inbox = &inboxes[FIRST_KEYS.partition_point(|it| **it <= *request.key) - 1];
        let (reply, answer) = oneshot::channel();
        let reply = match inbox.try_send(Input::Call(Caller { request, reply })) {
            Ok(()) => timeout(TIMEOUT, answer).await??,
            Err(_) => Reply::Retry(None),
        };
        write_frame(&mut stream, &rmp_serde::to_vec(&reply)?).await?;
    }
}

/// Returns the queue for the parcels to the same thread of another machine. It connects on demand.
pub(crate) fn link(address: SocketAddr, thread: u8) -> mpsc::Sender<Parcel> {
    let (sender, mut queue) = mpsc::channel::<Parcel>(QUEUE);
    tokio::spawn(async move {
        while let Some(mut parcel) = queue.recv().await {
            if let Ok(mut stream) = connect(address, thread).await {
                while write_frame(&mut stream, &parcel.encode()).await.is_ok() {
                    let Some(next) = queue.recv().await else {
                        return;
                    };
                    parcel = next;
                }
            }
            sleep(BACKOFF).await;
            // The set notices the gap, and sends again what is still needed.
            while queue.try_recv().is_ok() {}
        }
    });
    sender
}

//! One node of the database: its directory, its Raft groups, and the sockets on which it listens.
//!
//! Owns the order in which the parts of a node start and stop.

use std::io;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use almadia_host::{OpenError, State, Status};
use tokio::net::TcpListener;
use tokio::time::{sleep, timeout};

use crate::database::Database;
use crate::directory::{self, DATA, NodeDirectory};
use crate::disk::Disk;
use crate::kv::{Damaged, REPAIR};
use crate::metrics::Metrics;
use crate::options::Options;
use crate::parts::{Parts, bind, listen};
use crate::{Failure, admin, api, restore};

/// The time between two checks whether the directory is an old copy, or damaged.
const LOOK: Duration = Duration::from_millis(500);
const OUTDATED: &str = "the directory was an old copy, which the other nodes reject";
/// The timeout for a stopping node to transfer leadership to other nodes and to write its data.
const STOP: Duration = Duration::from_secs(5);
/// The same limit for a node that gives up its data.
const LEAVE: Duration = Duration::from_secs(1);
/// The time in which a node begins to leave, stops, and becomes unreachable for the others.
const TURN_SECONDS: u64 = 6;

/// The reason why a node has stopped serving.
#[derive(PartialEq)]
pub(crate) enum Served {
    Stopped,
    /// The node has to continue in a new process, so start the program again with the same options.
    /// The new process begins without data, and receives all data from the other nodes.
    StartAgain,
}

/// Runs a node until the future `stop` completes.
pub(crate) async fn serve(
    options: &Options,
    stop: impl Future<Output = ()>,
) -> Result<Served, Failure> {
    let listeners = Listeners::open(options).await?;
    let mut directory = NodeDirectory::open(&options.data, &options.cluster, options.id)?;
    // After such a restore, the host refuses to start until other nodes can need this one.
    if directory.identity.is_none() && !restore::has_begun_cluster(&directory) {
        begin(options, &mut directory)?;
    }
    let reason = match run(options, &mut directory, listeners, stop).await {
        Ok(None) => return Ok(Served::Stopped),
        Ok(Some(reason)) => reason,
        Err(error) if matches!(error.downcast_ref(), Some(OpenError::Outdated(_))) => {
            OUTDATED.to_owned()
        }
        Err(error) if !is_damage(&error) => return Err(error),
        Err(error) if options.peers().keys().any(|&id| id != options.id) => error.to_string(),
        Err(error) => {
            return Err(format!("{error}; to get a new copy, add other nodes of the cluster to `--peers`; if there are none, restore a backup").into());
        }
    };
    let kept = directory::rejoin(&options.data)?;
    tracing::warn!(%kept, "{reason}; this node receives all data again");
    Ok(Served::StartAgain)
}

/// Makes an empty directory that of this node.
fn begin(options: &Options, directory: &mut NodeDirectory) -> Result<(), Failure> {
    if DATA.iter().any(|name| directory.path(name).exists()) {
        let path = options.data.display();
        let text = format!(
            "{path} contains only a part of a backup, or lacks `identity.json`; run `restore` again, or put this file back"
        );
        return Err(text.into());
    }
    if !options.join && options.own_peer().is_none() {
        return Err(format!(
            "`--peers` does not contain node {}: add it to `--peers`, or add `--join` to join an existing cluster",
            options.id
        )
        .into());
    }
    directory.store_identity(&options.cluster, options.id)
}

fn is_damage(error: &Failure) -> bool {
    let inner = error
        .downcast_ref::<io::Error>()
        .and_then(io::Error::get_ref);
    inner.unwrap_or(&**error).is::<Damaged>()
}

/// Returns whether a damaged node may give up its data. Until the others can replace it, its vote
/// and its undamaged data are needed.
///
/// Several nodes can be damaged, so they take turns by their clocks. Each of them then sees whether
/// the previous one has left.
fn may_leave(status: &Status, seconds: u64) -> bool {
    let voters: Vec<_> = status.replicas.iter().filter(|it| it.1.is_voter).collect();
    let others = voters
        .iter()
        .filter(|(id, it)| **id != status.replica && it.is_reachable);
    let turn = voters.iter().position(|it| *it.0 == status.replica);
    let is_turn = turn.is_none_or(|at| {
        seconds % (TURN_SECONDS * voters.len() as u64) == TURN_SECONDS * at as u64
    });
    2 * others.count() > voters.len() && status.pending_changes.is_empty() && is_turn
}

/// Waits until the directory has to be replaced, and returns the reason.
async fn unusable(database: &Database) -> String {
    let mut is_reported = false;
    loop {
        let status = database.first.status();
        if status.state == State::Outdated {
            return OUTDATED.to_owned();
        }
        if let Some(damage) = database.state.kv.damage() {
            if !std::mem::replace(&mut is_reported, true) {
                tracing::error!("{damage}; {REPAIR}");
            }
            if may_leave(&status, UNIX_EPOCH.elapsed().unwrap_or_default().as_secs())
                && database.is_dispensable()
            {
                return damage.to_string();
            }
        }
        sleep(LOOK).await;
    }
}

/// Changes the format of the directory as soon as placement is on.
async fn mark_placed(database: &Database, directory: &NodeDirectory) -> std::convert::Infallible {
    while !database.has_placement() || directory.mark_placed().is_err() {
        sleep(LOOK).await;
    }
    std::future::pending().await
}

/// Runs the node until `stop` completes, or until it has to begin with an empty directory. Returns
/// the reason in the second case.
async fn run(
    options: &Options,
    directory: &mut NodeDirectory,
    listeners: Listeners,
    stop: impl Future<Output = ()>,
) -> Result<Option<String>, Failure> {
    let metrics = Arc::new(Metrics::install());
    let Parts {
        state,
        files,
        notices,
        host,
        first,
    } = Parts::open(options, directory, Some(listeners.peers))?;
    let disk = Disk::open(options.id, &options.data, options.reserve_bytes)?;
    let group = host.open(first).map_err(|error| {
        state
            .kv
            .damage()
            .map_or_else(|| Failure::from(error), Failure::from)
    })?;
    if directory.identity.is_none() {
        restore::make_member(options, directory)?;
    }
    let database = Database::new(options, state, files, Arc::clone(&disk), group, &metrics);
    let clients = api::serve(
        options,
        listeners.clients.into_std()?,
        Arc::clone(&database),
    );
    // Clients get answers until the node has stopped.
    let mut clients = tokio::spawn(clients);
    let running = [
        tokio::spawn(disk.watch()),
        tokio::spawn(Arc::clone(&database).maintain_placed()),
        tokio::spawn(Arc::clone(&database).follow(notices)),
        tokio::spawn(Arc::clone(&database).maintain()),
        tokio::spawn(Arc::clone(&database).write_checkpoints()),
        tokio::spawn(Arc::clone(&database).keep_up()),
    ];
    tracing::info!(
        id = options.id, clients = %options.listen, peers = options.listen_peers()?, "serving"
    );
    let reason = tokio::select! {
        () = stop => Ok(None),
        reason = unusable(&database) => Ok(Some(reason)),
        error = admin::serve(options, Arc::clone(&database)) => Err(error),
        Ok(Err(error)) = &mut clients => Err(format!("TLS: {error}").into()),
        never = mark_placed(&database, directory) => match never {},
    };
    tracing::info!("stopping, and transferring the leadership to other nodes");
    let leaves = matches!(reason, Ok(Some(_)));
    drop(timeout(if leaves { LEAVE } else { STOP }, database.stop()).await);
    clients.abort();
    for task in running {
        task.abort();
    }
    if leaves {
        // Otherwise a copy that is still running could put its file into the emptied directory.
        drop(tokio::task::spawn_blocking(move || database.state.kv.close()).await);
    }
    reason
}

/// The sockets on which a node listens.
struct Listeners {
    clients: TcpListener,
    peers: TcpListener,
}

impl Listeners {
    async fn open(options: &Options) -> Result<Self, Failure> {
        let clients = listen_for_clients(options).await?;
        let peers = listen(options, &options.listen_peers()?).await?;
        if options.tls().is_none() {
            tracing::warn!("connections are not encrypted, because there is no certificate");
        }
        if let Some(files) = options.tls()
            && files
                .shares_authority()
                .map_err(|error| format!("TLS: {error}"))?
        {
            tracing::warn!(
                "one authority signs nodes and clients, so a client's certificate passes the check between nodes; name another one in `--tls-client-ca`"
            );
        }
        Ok(Self { clients, peers })
    }
}

/// A client can read and change all data and the members. TLS alone checks only the node, so a
/// public address also needs certificates of the clients.
async fn listen_for_clients(options: &Options) -> Result<TcpListener, Failure> {
    let lack = match options.tls() {
        None => Some(
            "connections are neither encrypted nor authenticated: add `--tls-cert`, `--tls-key`, `--tls-ca` and `--tls-client-ca`",
        ),
        Some(files) if files.client_ca.is_none() => Some(
            "any client could read and change all data: name the authority of the clients' certificates in `--tls-client-ca`",
        ),
        Some(_) => None,
    };
    bind(options, &options.listen, lack).await
}

#[cfg(test)]
mod tests {
    use almadia_host::{Host, OnDisk};

    use super::*;
    use crate::region::RegionId;
    use crate::state::{RegionMachine, State as Data};

    #[test]
    fn damaged_nodes_leave_one_at_a_time() {
        let directory = tempfile::tempdir().unwrap();
        let state = Data::open(&directory.path().join("state.redb")).unwrap();
        let host = Host::builder(directory.path().join("host"))
            .open(OnDisk(RegionMachine::new(state, RegionId::FIRST)))
            .unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .build()
            .unwrap();
        let mut status = runtime
            .block_on(host.wait_for_status(|it| it.replicas.values().any(|it| it.is_voter)))
            .unwrap();
        status.pending_changes.clear();
        assert!(
            (0..100).all(|second| !may_leave(&status, second)),
            "it has the only copy"
        );
        let voter = status.replicas[&status.replica].clone();
        status.replicas = [1, 2, 3].map(|id| (id, voter.clone())).into();
        let mut turns = |replica| {
            status.replica = replica;
            (0..20)
                .filter(|&second| may_leave(&status, second))
                .collect::<Vec<_>>()
        };
        assert_eq!([1, 2, 3].map(&mut turns), [vec![0, 18], vec![6], vec![12]]);
        status.replicas.get_mut(&1).unwrap().is_reachable = false;
        assert!(
            (0..100).all(|second| !may_leave(&status, second)),
            "another node has left"
        );
    }

    #[cfg(feature = "otlp")]
    #[tokio::test]
    async fn a_failed_call_is_an_error_in_the_trace_of_its_client() {
        use opentelemetry::trace::{Status, TracerProvider as _};
        use opentelemetry_sdk::error::OTelSdkResult;
        use opentelemetry_sdk::trace::{SdkTracerProvider, SpanData, SpanExporter};
        use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
        use tracing_subscriber::layer::SubscriberExt as _;

        #[derive(Debug)]
        struct Spans(std::sync::mpsc::Sender<Vec<SpanData>>);

        impl SpanExporter for Spans {
            async fn export(&self, spans: Vec<SpanData>) -> OTelSdkResult {
                drop(self.0.send(spans));
                Ok(())
            }
        }

        let (sender, spans) = std::sync::mpsc::channel();
        let traces = SdkTracerProvider::builder().with_simple_exporter(Spans(sender));
        let layer = tracing_opentelemetry::layer().with_tracer(traces.build().tracer("test"));
        // Other tests use the same spans at the same time, so a subscriber for only this thread could
        // stay unnoticed.
        tracing::subscriber::set_global_default(tracing_subscriber::registry().with(layer))
            .unwrap();
        let (trace, parent) = ("0af7651916cd43dd8448eb211c80319c", "b7ad6b7169203331");
        let body = r#"{"jsonrpc": "2.0", "id": 1, "method": "unknown"}"#;
        let request = format!(
            "POST /rpc HTTP/1.1\r\nHost: a\r\nConnection: close\r\nTraceparent: 00-{trace}-{parent}-01\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        let directory = tempfile::tempdir().unwrap();
        let options = Options::of_test(directory.path(), 1);
        let call = async {
            let mut client = tokio::net::TcpStream::connect(&options.listen)
                .await
                .unwrap();
            client.write_all(request.as_bytes()).await.unwrap();
            client.read_to_end(&mut Vec::new()).await.unwrap();
        };
        serve(&options, call).await.unwrap();
        let mut spans = spans.try_iter().flatten();
        let span = spans.find(|it| it.span_context.trace_id().to_string() == trace);
        let span = span.unwrap();
        assert_eq!(span.parent_span_id.to_string(), parent);
        assert!(matches!(span.status, Status::Error { .. }), "{span:?}");
    }
}

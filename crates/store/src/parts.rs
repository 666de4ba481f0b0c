//! The open files and the sockets of a node, for its start and for a restore.

use std::net::SocketAddr;
use std::sync::Arc;

use almadia_host::{HostBuilder, OnDisk};
use tokio::net::{TcpListener, lookup_host};
use tokio::sync::mpsc;

use crate::Failure;
use crate::command::Message;
use crate::database::with_regions;
use crate::directory::{FOLDER, NodeDirectory};
use crate::options::Options;
use crate::region::RegionId;
use crate::state::{RegionFiles, RegionMachine, State as Data};

/// The open files of a node, and its host before it starts.
pub(crate) struct Parts {
    pub(crate) state: Arc<Data>,
    pub(crate) files: Arc<RegionFiles>,
    pub(crate) notices: mpsc::UnboundedReceiver<Message>,
    pub(crate) host: HostBuilder,
    pub(crate) first: OnDisk<RegionMachine>,
}

impl Parts {
    /// The host accepts other nodes on the socket `peers`.
    pub(crate) fn open(
        options: &Options,
        directory: &NodeDirectory,
        peers: Option<TcpListener>,
    ) -> Result<Self, Failure> {
        let state = Data::open(&directory.path("state.redb"))?;
        let host = options.host(directory, peers.map(TcpListener::into_std).transpose()?)?;
        // Each placed region has two open files.
        almadia_http::raise_file_limit();
        let (sender, notices) = mpsc::unbounded_channel();
        let files = RegionFiles::new(
            directory.path(FOLDER),
            state.notices.get_or_init(|| sender).clone(),
        );
        files.shared.get_or_init(|| Arc::downgrade(&state));
        Ok(Self {
            host: with_regions(host, &files),
            first: OnDisk(RegionMachine::new(Arc::clone(&state), RegionId::FIRST)),
            state,
            files,
            notices,
        })
    }
}

/// Listens at an address. Returns an error if other machines can reach it, unless connections are
/// encrypted, or the operator trusts the network.
pub(crate) async fn listen(options: &Options, address: &str) -> Result<TcpListener, Failure> {
    let lack = "connections are not encrypted: add `--tls-cert`, `--tls-key` and `--tls-ca`";
    bind(options, address, options.tls().is_none().then_some(lack)).await
}

/// `lack` says why this socket is not safe for other machines, if it is not.
pub(crate) async fn bind(
    options: &Options,
    address: &str,
    lack: Option<&str>,
) -> Result<TcpListener, Failure> {
    let failed =
        |error| format!("{address}: {error}; is it in use, or not a HOST:PORT of this machine?");
    let found: Vec<SocketAddr> = lookup_host(address).await.map_err(failed)?.collect();
    let is_reachable = |address: &&SocketAddr| !address.ip().to_canonical().is_loopback();
    match found.iter().find(is_reachable).zip(lack) {
        Some((reachable, lack)) if !options.insecure => Err(format!(
            "other machines can reach {reachable}, but {lack}. Or listen on 127.0.0.1, or add `--insecure` if you trust the network"
        )
        .into()),
        _ => Ok(TcpListener::bind(&*found).await.map_err(failed)?),
    }
}

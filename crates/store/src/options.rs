//! The options of a node on the command line.
//!
//! Owns their defaults, and passes them on to `almadia-host`.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use almadia_host::{Host, HostBuilder};
use clap::Args;

use crate::Failure;
use crate::directory::{NodeDirectory, ONLY_JOINS};
use crate::disk::free_bytes;
use crate::tls::Files;

/// By default, the log takes at most 1 / `LOG_PART` of the free disk space.
const LOG_PART: u64 = 16;
/// The default for the maximum size of the log, in bytes. If the disk has little free space, the
/// default is lower: see [`LOG_PART`].
const LOG_BYTES: u64 = 256 << 20;
/// The size of the regions that move to or from a node at once. More would delay the writes of the
/// other regions.
const MOVING_BYTES: u64 = 64 << 20;

#[derive(Args)]
pub(crate) struct Options {
    /// The id of this node. The lowest id is 1. Keep it when the address or the directory changes.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) id: u64,
    /// The directory for the data of this node. Never use an old copy of it.
    #[arg(long)]
    pub(crate) data: PathBuf,
    /// The address at which this node accepts clients.
    #[arg(long, default_value = "127.0.0.1:7001")]
    pub(crate) listen: String,
    /// All nodes of the cluster, each as ID=HOST:PORT, separated by commas. The nodes reach each
    /// other at these addresses. Once the cluster has formed, the list only serves to find nodes.
    #[arg(long, value_delimiter = ',', required = true, value_parser = parse_peer)]
    peers: Vec<(u64, String)>,
    /// The address at which this node accepts other nodes, if it differs from its address in
    /// `--peers`.
    #[arg(long)]
    listen_peers: Option<String>,
    /// The name of the cluster. It cannot change for a directory.
    #[arg(long, default_value = "almadia")]
    pub(crate) cluster: String,
    /// Join an existing cluster, as soon as this node is added there. Never form a new cluster.
    #[arg(long)]
    pub(crate) join: bool,
    /// Allow reads with `"consistency": "lease"`, which the leader answers without asking other
    /// nodes. Set this option on all nodes or on none.
    #[arg(long)]
    pub(crate) lease_reads: bool,
    /// Allow a downgrade to this release (`0.1.4`, `0.1.3` or `0.1.2`), also after all nodes are upgraded.
    /// Set this option on all nodes.
    #[arg(long, value_name = "RELEASE")]
    compatible_with: Option<String>,
    /// The maximum size of the log on the disk, in bytes. Default: 256 MiB, or less on a small
    /// disk.
    #[arg(long)]
    max_log_bytes: Option<u64>,
    /// If a node is silent for this time, in seconds, a node with the same id and an empty
    /// directory can replace it.
    #[arg(long, default_value_t = 30)]
    replace_after: u64,
    /// The certificate of this node (PEM). It must be valid for the host of this node in `--peers`,
    /// and for both server and client use.
    #[arg(long, value_name = "FILE", requires_all = ["tls_key", "tls_ca"])]
    tls_cert: Option<PathBuf>,
    /// The private key of the certificate (PEM).
    #[arg(long, value_name = "FILE", requires_all = ["tls_cert", "tls_ca"])]
    tls_key: Option<PathBuf>,
    /// The authority that has signed the certificates of the nodes (PEM).
    #[arg(long, value_name = "FILE", requires_all = ["tls_cert", "tls_key"])]
    tls_ca: Option<PathBuf>,
    /// Accept only clients that have a certificate from this authority (PEM). Use another authority
    /// than for the nodes. Required if other machines can reach `--listen`. During a rotation, the
    /// file can contain both authorities.
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_client_ca: Option<PathBuf>,
    /// Accept only clients that have a certificate. Without `--tls-client-ca`, it comes from the
    /// authority in `--tls-ca`, so it also passes the check between nodes.
    #[arg(long, requires = "tls_cert")]
    tls_client_auth: bool,
    /// Allow connections from other machines without encryption, or from clients without a
    /// certificate. Each of them can read and change all data.
    #[arg(long)]
    pub(crate) insecure: bool,
    /// Refuse writes, except deletions, while the disk has less free space than this, in bytes. A
    /// node receives placed regions only with further room for four times `--region-bytes`.
    #[arg(long, default_value_t = 64 << 20)]
    pub(crate) reserve_bytes: u64,
    #[command(flatten)]
    pub(crate) placing: Placing,
    /// The zone of this node, such as a rack. The replicas of each region spread over the zones.
    /// Turns placement on, by default with 3 replicas.
    #[arg(long, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(crate) zone: Option<String>,
    /// With placement: if a node is silent or a replica is damaged for this time, other nodes get
    /// its replicas. Default: `--replace-after`.
    #[arg(long, value_name = "SECONDS")]
    repair_after: Option<u64>,
    #[command(flatten)]
    pub(crate) admin: AdminOptions,
}

#[derive(Args)]
pub(crate) struct AdminOptions {
    /// Serve the routes for `almadiactl` at this address, with the certificate in `--tls-cert`.
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) admin_listen: Option<String>,
    /// The file with the tokens for `--admin-listen`, one in each line. Default, at a loopback
    /// address or with `--insecure`: the node creates `~/.almadia-token`, where `almadiactl` finds
    /// it.
    #[arg(long, value_name = "FILE", requires = "admin_listen")]
    pub(crate) admin_tokens: Option<PathBuf>,
}

/// The options of placement that should be the same on all nodes.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct Placing {
    /// Turn placement on for good: keep each region on this number of nodes. The node that starts
    /// last with this option sets it for the cluster. A smaller cluster uses all its nodes.
    /// Default: every node has every region.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..))]
    pub(crate) replicas: Option<u8>,
    /// With placement: split a region when its keys and values are larger than this. Minimum: 1024.
    #[arg(long, value_name = "BYTES", default_value_t = 32 << 20, value_parser = clap::value_parser!(u64).range(1024..))]
    pub(crate) region_bytes: u64,
}

impl Placing {
    /// Returns the same options for the nodes of a local cluster.
    pub(crate) fn arguments(self) -> Vec<String> {
        self.replicas
            .map(|it| {
                vec![
                    format!("--replicas={it}"),
                    format!("--region-bytes={}", self.region_bytes),
                ]
            })
            .unwrap_or_default()
    }
}

impl Options {
    /// Returns the addresses in `--peers`. If an id is repeated, the last address counts.
    pub(crate) fn peers(&self) -> BTreeMap<u64, String> {
        self.peers.iter().cloned().collect()
    }

    /// Returns the address of this node in `--peers`, if it is there.
    pub(crate) fn own_peer(&self) -> Option<String> {
        self.peers().remove(&self.id)
    }

    /// Returns the address at which this node listens for other nodes.
    pub(crate) fn listen_peers(&self) -> Result<String, Failure> {
        let address = self.listen_peers.clone().or_else(|| self.own_peer());
        let missing = "`--peers` does not contain this node; add it, or use `--listen-peers`";
        Ok(address.ok_or(missing)?)
    }

    /// Returns the address at which other nodes reach this one.
    pub(crate) fn own_address(&self) -> Result<String, Failure> {
        self.own_peer().map_or_else(|| self.listen_peers(), Ok)
    }

    /// Returns the TLS files, or `None` if connections are not encrypted.
    pub(crate) fn tls(&self) -> Option<Files> {
        let shared = self.tls_ca.clone().filter(|_| self.tls_client_auth);
        Some(Files {
            cert: self.tls_cert.clone()?,
            key: self.tls_key.clone()?,
            ca: self.tls_ca.clone()?,
            client_ca: self.tls_client_ca.clone().or(shared),
        })
    }

    /// Returns the settings of `almadia-host` for this node. The host accepts other nodes on the
    /// socket `listener`.
    pub(crate) fn host(
        &self,
        directory: &NodeDirectory,
        listener: Option<std::net::TcpListener>,
    ) -> Result<HostBuilder, Failure> {
        let free = free_bytes(&self.data).unwrap_or(u64::MAX);
        let log_bytes = LOG_BYTES.min(free / LOG_PART);
        let mut host = Host::builder(directory.path("host"))
            .name(self.id.to_string())
            .advertise(self.own_address()?)
            .cluster(self.peers().into_values())
            .replace_after(Duration::from_secs(self.replace_after))
            .repair_after(Duration::from_secs(
                self.repair_after.unwrap_or(self.replace_after),
            ))
            .zone(self.zone.clone().unwrap_or_default())
            .max_moves((MOVING_BYTES / self.placing.region_bytes).clamp(1, 16) as usize)
            // A replica that arrives or splits exists several times for a moment.
            .min_free_bytes(
                self.reserve_bytes
                    .saturating_add(4 * self.placing.region_bytes.min(256 << 20)),
            )
            .max_log_bytes(self.max_log_bytes.unwrap_or(log_bytes));
        if let Some(listener) = listener {
            host = host.listener(listener);
        }
        if self.join || directory.path(ONLY_JOINS).exists() {
            host = host.join();
        }
        if let Some(release) = &self.compatible_with {
            host = host.compatible_with(release);
        }
        if self.lease_reads {
            host = host.lease_reads();
        }
        if let Some(files) = self.tls() {
            host = host.tls(&files.cert, &files.key, &files.ca);
        }
        if self.insecure {
            host = host.insecure();
        }
        Ok(host)
    }
}

#[cfg(test)]
impl Options {
    /// Returns the options of node 1 in a cluster of this size.
    pub(crate) fn of_test(data: &std::path::Path, nodes: u64) -> Self {
        use clap::FromArgMatches as _;
        let address = || almadia_processes::free_address().unwrap();
        let mut arguments = vec![
            String::new(),
            "--id=1".to_owned(),
            format!("--data={}", data.display()),
            format!("--listen={}", address()),
        ];
        arguments.extend((1..=nodes).map(|id| format!("--peers={id}={}", address())));
        Self::from_arg_matches(
            &Self::augment_args(clap::Command::new("")).get_matches_from(arguments),
        )
        .unwrap()
    }
}

fn parse_peer(text: &str) -> Result<(u64, String), String> {
    let peer = text.split_once('=').and_then(|(id, address)| {
        let id = id.parse().ok().filter(|id| *id > 0)?;
        Some((id, address.to_owned()))
    });
    peer.ok_or_else(|| format!("{text:?} does not have the form ID=HOST:PORT"))
}

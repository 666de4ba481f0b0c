//! Four hosts in this process, with a temporary folder.

use std::io;
use std::net::TcpListener;

use almadia_host::{Placement, Replicated};
use rocksdb::Options;
use tempfile::TempDir;

use crate::Result;
use crate::bank::Handle;
use crate::routing::PREFIX;
use crate::teller;

pub struct Cluster {
    /// The name of a host is its position.
    pub hosts: Vec<Replicated<()>>,
    _folder: TempDir,
}

impl Cluster {
    pub async fn start(options: &Options) -> Result<Self> {
        let listeners: Vec<_> = (0..4)
            .map(|_| TcpListener::bind("127.0.0.1:0"))
            .collect::<io::Result<_>>()?;
        let addresses: Vec<_> = listeners
            .iter()
            .map(TcpListener::local_addr)
            .collect::<io::Result<_>>()?;
        let (folder, mut hosts) = (tempfile::tempdir()?, Vec::new());
        for (name, listener) in listeners.into_iter().enumerate() {
            let directory = folder.path().join(name.to_string());
            let host = teller::builder(&directory, options)?
                .name(name.to_string())
                .listener(listener)
                .cluster(addresses.iter().map(ToString::to_string));
            hosts.push(host.open(())?);
        }
        let cluster = Self {
            hosts,
            _folder: folder,
        };
        cluster.placement().enable().await?;
        // This program moves the replicas itself.
        cluster.placement().pause().await?;
        Ok(cluster)
    }

    pub fn placement(&self) -> Placement {
        self.hosts[0].placement()
    }

    /// Returns the range of a key on a host.
    pub async fn handle(&self, host: usize, key: &str) -> Result<Handle> {
        Ok(self.hosts[host].placement().range_of(PREFIX, key).await?)
    }
}

/// Returns the host that leads a range, its two followers, and the host without a replica.
pub async fn roles(range: &Handle) -> Result<[usize; 4]> {
    range.ready().await?;
    let (status, mut hosts) = (range.status().await?, [0, 1, 2, 3]);
    hosts.sort_by_key(|it| {
        (
            status.leader != Some(it.to_string()),
            !status.replicas.contains(&it.to_string()),
        )
    });
    Ok(hosts)
}

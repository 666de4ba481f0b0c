//! A cluster with default settings in this process.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use almadia_host::{Host, HostBuilder, Placed, Policy, Served, ServiceHandle};
use futures_util::future::join_all;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};

use crate::ranges::{COUNTER_KIND, Counter};
use crate::store::{Order, Store};
use crate::timing::until;

pub(crate) type Handle = ServiceHandle<Store>;
pub(crate) type Shard = Placed<Served<Store>>;

pub(crate) const KIND: &str = "store";
const PATIENCE: Duration = Duration::from_secs(120);

pub(crate) fn free_address() -> String {
    almadia_processes::free_address().unwrap()
}

pub(crate) fn builder(directory: impl Into<PathBuf>) -> HostBuilder {
    Host::builder(directory)
        .kind(KIND, |_| Served::new(Store::default()))
        .transactional_kind(COUNTER_KIND, |_| Ok(Counter::default()), |_| Ok(()))
}

pub(crate) fn serve(builder: HostBuilder) -> Handle {
    builder
        .serve(Store::default())
        .unwrap()
        .with_timeout(PATIENCE)
}

/// Three founding hosts, and room for a fourth. The name of a host is its address.
pub(crate) struct Cluster {
    pub(crate) names: [String; 4],
    hosts: [Option<Handle>; 4],
    pub(crate) root: tempfile::TempDir,
    has_tls: bool,
}

impl std::ops::Index<usize> for Cluster {
    type Output = Handle;

    fn index(&self, host: usize) -> &Handle {
        self.hosts[host].as_ref().unwrap()
    }
}

impl Cluster {
    /// Chooses addresses and directories, and starts no host.
    pub(crate) fn planned() -> Self {
        let names = [(); 4].map(|()| free_address());
        Self {
            names,
            hosts: Default::default(),
            root: tempfile::tempdir().unwrap(),
            has_tls: false,
        }
    }

    /// Starts three hosts, and lets host 0 lead the first group.
    pub(crate) async fn running() -> Self {
        Self::run(Self::planned()).await
    }

    /// Like `running`, with one certificate for all hosts.
    pub(crate) async fn with_tls() -> Self {
        let mut cluster = Self::planned();
        let mut parameters = CertificateParams::default();
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let authority = CertifiedIssuer::self_signed(parameters, KeyPair::generate().unwrap());
        let (authority, key) = (authority.unwrap(), KeyPair::generate().unwrap());
        let parameters = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        let certificate = parameters.signed_by(&key, &authority).unwrap();
        let contents = [certificate.pem(), key.serialize_pem(), authority.pem()];
        for (file, content) in cluster.tls_files().into_iter().zip(contents) {
            fs::write(file, content).unwrap();
        }
        cluster.has_tls = true;
        Self::run(cluster).await
    }

    fn tls_files(&self) -> [PathBuf; 3] {
        ["certificate", "key", "authority"].map(|it| self.root.path().join(it))
    }

    async fn run(mut cluster: Self) -> Self {
        cluster.start_together(3);
        cluster[0].call(Order::Count).await.unwrap();
        until(async || cluster[0].status().has_ended_upgrade).await;
        cluster.let_lead(0).await;
        cluster
    }

    /// Like `running`, with placement. Replicas and leaders stay where a case puts them.
    pub(crate) async fn with_placement() -> Self {
        let cluster = Self::running().await;
        cluster[0].placement().enable().await.unwrap();
        cluster[0].placement().set_balancing(false).await.unwrap();
        cluster
    }

    pub(crate) fn directory(&self, host: usize) -> PathBuf {
        self.root.path().join(host.to_string())
    }

    pub(crate) fn builder(&self, host: usize) -> HostBuilder {
        let builder = builder(self.directory(host)).listen(&*self.names[host]);
        let mut builder = builder.cluster(&self.names[..3]);
        if self.has_tls {
            let [certificate, key, authority] = self.tls_files();
            builder = builder.tls(certificate, key, authority);
        }
        if host < 3 { builder } else { builder.join() }
    }

    pub(crate) fn start(&mut self, host: usize) {
        self.hosts[host] = Some(serve(self.builder(host)));
    }

    /// Starts the first `count` hosts at the same time.
    pub(crate) fn start_together(&mut self, count: usize) {
        let builders = (0..count).map(|host| self.builder(host));
        let threads = Vec::from_iter(builders.map(|it| std::thread::spawn(|| serve(it))));
        for (host, thread) in threads.into_iter().enumerate() {
            self.hosts[host] = Some(thread.join().unwrap());
        }
    }

    pub(crate) async fn stop(&mut self, host: usize) {
        self.hosts[host].take().unwrap().shutdown().await;
    }

    pub(crate) async fn stop_all(&mut self) {
        self.stop_at_once(&[0, 1, 2, 3]).await;
    }

    pub(crate) async fn stop_at_once(&mut self, hosts: &[usize]) {
        let hosts = Vec::from_iter(hosts.iter().filter_map(|&it| self.hosts[it].take()));
        join_all(hosts.iter().map(|it| it.shutdown())).await;
    }

    pub(crate) async fn let_lead(&self, host: usize) {
        until(async || self[0].transfer_leader(&self.names[host]).await.is_ok()).await;
    }

    /// Creates a placed group whose leader is host 0, and returns its handles on hosts 0 and 1.
    pub(crate) async fn shard(&self, name: &str) -> [Shard; 2] {
        let placement = self[0].placement();
        let near: Shard = placement
            .create(KIND, name, Policy::replicas(3))
            .await
            .unwrap();
        near.call(Order::Count).await.unwrap();
        placement
            .request_leader(name, &self.names[0])
            .await
            .unwrap();
        until(async || near.status().await.unwrap().leader.as_ref() == Some(&self.names[0])).await;
        [near, self[1].placement().group(name).await.unwrap()]
    }
}

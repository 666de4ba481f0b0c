//! What clients of etcd measure, which speak gRPC with its leader.

use std::cell::Cell;
use std::error::Error;
use std::path::Path;
use std::rc::Rc;

use almadia_etcd::{Servers, connect, put};
use almadia_host::Bytes;
use almadia_processes::thread_seconds;
use tokio::runtime::Runtime;

use crate::processes::{Load, Report, addresses, cpu_time_since};
use crate::service::KEYS;
use crate::writers;

const SERVERS: usize = 3;
const WRITERS_PER_CONNECTION: usize = 64;

pub(crate) struct Etcd {
    servers: Servers,
    runtime: Runtime,
}

impl Etcd {
    /// Returns `None` if etcd is not installed.
    pub(crate) fn start(directory: &Path) -> Result<Option<Self>, Box<dyn Error>> {
        let addresses = addresses(SERVERS)?.into_iter().zip(addresses(SERVERS)?);
        let Some(servers) = Servers::start(directory, addresses.collect())? else {
            return Ok(None);
        };
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_io().enable_time().build()?;
        Ok(Some(Self { servers, runtime }))
    }

    pub(crate) fn measure(&mut self, load: Load) -> Result<Report, Box<dyn Error>> {
        let leader = self.runtime.block_on(self.servers.leader())?;
        let processes = self.servers.ids().chain([std::process::id()]);
        let before = thread_seconds(processes.clone())?;
        let latencies = self.runtime.block_on(async {
            let mut clients = Vec::new();
            for _ in 0..load.writers.div_ceil(WRITERS_PER_CONNECTION) {
                clients.push(connect(&leader).await?);
            }
            let next = Rc::new(Cell::new(0_u64));
            let value = Bytes::from(vec![7; load.bytes]);
            let writer = |number: usize| {
                let client = clients[number / WRITERS_PER_CONNECTION].clone();
                let next = Rc::clone(&next);
                let (value, leader) = (value.clone(), leader.clone());
                async move || {
                    next.set((next.get() + 1) % KEYS);
                    let key = Bytes::from(next.get().to_string());
                    let written = put(&client, &leader, key, value.clone()).await;
                    written.expect("etcd answers");
                }
            };
            let writers = (0..load.writers).map(writer).collect();
            Ok::<_, Box<dyn Error>>(writers::run(writers).await)
        })?;
        let mut threads = cpu_time_since(&before, thread_seconds(processes)?);
        let all = threads.values().sum();
        threads.clear();
        threads.insert("servers and clients".to_owned(), all);
        Ok(Report::new(latencies, threads))
    }
}

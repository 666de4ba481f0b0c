//! Starts three processes, writes a value, kills the leader, and reads the value from the others.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use grpc_store::client::{self, Connection};
use grpc_store::rpc::{Member, Outcome};
use grpc_store::server;

use crate::operation;

struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        drop((self.0.kill(), self.0.wait()));
    }
}

pub async fn run() -> Result<()> {
    let root = tempfile::tempdir()?;
    let (mut founders, mut sockets) = (BTreeMap::new(), Vec::new());
    for id in 1..=3 {
        let socket = TcpListener::bind("127.0.0.1:0")?;
        founders.insert(id, socket.local_addr()?.to_string());
        sockets.push(socket);
    }
    drop(sockets);
    let mut processes = BTreeMap::new();
    for (&id, address) in &founders {
        let directory = root.path().join(id.to_string());
        let own = Member {
            id,
            address: address.clone(),
        };
        server::create(&directory, "demo", own, &founders)?;
        let mut command = Command::new(std::env::current_exe()?);
        command.arg("serve").arg(directory).stderr(Stdio::null());
        processes.insert(address, Process(command.spawn()?));
        println!("started node {id} at {address}");
    }

    // Only the leader accepts a write. With one writer and one value, a second write does no harm.
    let put = operation(&["put", "greeting", "hello"])?;
    let deadline = Instant::now() + Duration::from_secs(60);
    for address in founders.values().cycle() {
        if Connection::new(address).call(&put).await.outcome() == Outcome::Done {
            processes.remove(address);
            println!("wrote greeting = hello, and killed the leader at {address}");
            break;
        }
        ensure!(Instant::now() < deadline, "no node has accepted the write");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }

    let get = operation(&["get", "greeting"])?;
    for &address in processes.keys() {
        let reply = client::call(std::slice::from_ref(address), &get).await;
        let is_found = reply.outcome() == Outcome::Done && reply.text() == "hello";
        ensure!(is_found, "{reply:?}");
        println!("read greeting = {} at {address}", reply.text());
    }
    Ok(())
}

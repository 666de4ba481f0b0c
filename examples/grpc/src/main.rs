//! The command line of the store.

mod demo;

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use grpc_store::log::Log;
use grpc_store::rpc::{Member, Operation, Outcome, Put};
use grpc_store::server::Limits;
use grpc_store::{client, server};

const USAGE: &str = "usage: grpc-store [COMMAND]

Without a command, shows a write that survives the loss of the leader.

  init DIRECTORY CLUSTER ID ID=ADDRESS...   creates one of the first voters
  join DIRECTORY CLUSTER ID=ADDRESS         creates a node that joins later
  serve DIRECTORY                           runs a node until Ctrl-C or SIGTERM
  call ADDRESS,... get KEY | put KEY VALUE | delete KEY
  call ADDRESS,... add ID=ADDRESS | promote ID | remove ID";

#[tokio::main]
async fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match *Vec::from_iter(arguments.iter().map(String::as_str)) {
        [] => demo::run().await,
        ["init", directory, cluster, id, ref members @ ..] => {
            let mut founders = BTreeMap::new();
            for text in members {
                let Member { id, address } = member(text)?;
                let is_new = founders.insert(id, address).is_none();
                ensure!(is_new, "node {id} is listed twice");
            }
            let id = id.parse()?;
            let address = founders
                .get(&id)
                .context("the list lacks this node")?
                .into();
            let own = Member { id, address };
            server::create(Path::new(directory), cluster, own, &founders)
        }
        ["join", directory, cluster, own] => {
            let founders = BTreeMap::new();
            server::create(Path::new(directory), cluster, member(own)?, &founders)
        }
        ["serve", directory] => {
            let log = Log::open(Path::new(directory)).context("cannot open the log")?;
            server::serve(log.into(), Limits::DEFAULT, signal()?).await
        }
        ["call", addresses, ref words @ ..] => {
            let addresses = Vec::from_iter(addresses.split(',').map(String::from));
            let reply = client::call(&addresses, &operation(words)?).await;
            let outcome = reply.outcome();
            ensure!(outcome == Outcome::Done, "{outcome:?}: {}", reply.text());
            reply.text.inspect(|value| println!("{value}"));
            Ok(())
        }
        _ => bail!(USAGE),
    }
}

/// Returns a future that ends at Ctrl-C or SIGTERM.
fn signal() -> Result<impl Future<Output = ()>> {
    #[cfg(unix)]
    let mut terminate = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate())?;
    #[cfg(windows)]
    let mut terminate = tokio::signal::windows::ctrl_close()?;
    Ok(async move {
        tokio::select! {
            Ok(()) = tokio::signal::ctrl_c() => {}
            _ = terminate.recv() => {}
        }
    })
}

fn member(text: &str) -> Result<Member> {
    let (id, address) = text.split_once('=').context(USAGE)?;
    Ok(Member {
        id: id.parse()?,
        address: address.into(),
    })
}

fn operation(words: &[&str]) -> Result<Operation> {
    Ok(match *words {
        ["get", key] => Operation::Get(key.into()),
        ["put", key, value] => Operation::Put(Put {
            key: key.into(),
            value: Some(value.into()),
        }),
        ["delete", key] => Operation::Put(Put {
            key: key.into(),
            value: None,
        }),
        ["add", text] => Operation::AddLearner(member(text)?),
        ["promote", id] => Operation::Promote(id.parse()?),
        ["remove", id] => Operation::Remove(id.parse()?),
        _ => bail!(USAGE),
    })
}

//! Key ranges in RocksDB, replicated by almadia-host. `docs/databases.md` explains this program.

mod cluster;
mod measure;
mod range;
mod snapshot;

use std::sync::Arc;

use almadia_host::{Fence, WriteError};
use tokio::sync::Mutex;

use self::cluster::{Cluster, Handle, roles, split};
use self::range::{Change, Range};

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

fn number(range: &Range, key: &str) -> Result<u64> {
    range
        .get(key)?
        .map_or(Ok(0), |it| Ok(String::from_utf8(it)?.parse()?))
}

fn put(key: &str, number: u64) -> Change {
    Change::Put(key.to_owned(), number.to_string().into())
}

/// Orders the transactions of one range on its leader. A real database has a lock for each key.
struct Transactions {
    range: Handle,
    /// The fence of a write whose outcome is unknown.
    lock: Mutex<Option<Fence>>,
}

impl Transactions {
    /// Runs the transaction in a task, so that it ends even if its caller gives up.
    async fn add(self: &Arc<Self>, key: &str, amount: u64) -> Result<u64> {
        let (this, key) = (Arc::clone(self), key.to_owned());
        tokio::spawn(async move { this.evaluate(&key, amount).await }).await?
    }

    async fn evaluate(&self, key: &str, amount: u64) -> Result<u64> {
        let mut in_doubt = self.lock.lock().await;
        let (old, fence) = self.range.read_fenced(|it| number(it, key)).await?;
        let new = old? + amount;
        if in_doubt.replace(fence) == Some(fence) {
            return Err("an earlier write may still be applied. Move the leader first".into());
        }
        let written = self.range.write_fenced(fence, put(key, new)).await;
        in_doubt.take_if(|_| !written.is_err_and(|it| it.may_be_applied()));
        Ok(written.map(|_| new)?)
    }
}

async fn show() -> Result {
    let cluster = Cluster::start(&rocksdb::Options::default()).await?;
    let (placement, left) = (cluster.placement(), cluster.create("a").await?);
    let [old, new, follower, spare] = roles(&left).await?;

    let stalled = cluster.handle(old, "a").await?;
    let (pears, fence) = stalled.read_fenced(|it| number(it, "pears")).await?;
    println!(
        "host {old} evaluates `pears += 1` in term {}, and stalls",
        fence.term()
    );

    let mut events = cluster.hosts[new].leadership_events();
    placement.request_leader("a", &new.to_string()).await?;
    while let Some(event) = events.next().await {
        if let Some(term) = event.term.filter(|_| event.group == left.id()) {
            println!("host {new} leads the range in term {term}");
            break;
        }
    }
    let leader = Arc::new(Transactions {
        range: cluster.handle(new, "a").await?,
        lock: Mutex::new(None),
    });
    tokio::try_join!(
        leader.add("pears", 60),
        leader.add("pears", 40),
        leader.add("apples", 7)
    )?;
    println!("host {new} adds 100 pears");

    let late = stalled.write_fenced(fence, put("pears", pears? + 1)).await;
    assert_eq!(late, Err(WriteError::Fenced));
    println!("host {old} continues, and gets {late:?}");

    let read = async |host, range, key| {
        cluster
            .handle(host, range)
            .await?
            .read_local(|it| number(it, key))
            .await?
    };
    println!(
        "host {follower} follows, and reads {} pears from its own replica",
        read(follower, "a", "pears").await?
    );

    let right = split(&left, "m").await?;
    let refusal = read(follower, "a", "pears")
        .await
        .expect_err("the key has left");
    assert_eq!(read(follower, "a", "apples").await?, 7);
    println!("the range splits at `m` without a copy: {refusal}");

    split(&left, "t").await?;
    assert!(
        read(follower, "t", "apples").await.is_err(),
        "a split outside the bounds takes no key"
    );

    placement.delete("a").await?;
    placement
        .move_replica("m", &follower.to_string(), &spare.to_string())
        .await?;
    assert_eq!(read(spare, "m", "pears").await?, 100);
    assert!(right.verify().await?.is_confirmed());
    println!("the new range outlives its parent, and moves to host {spare} with its 100 pears");
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result {
    match &Vec::from_iter(std::env::args().skip(1))[..] {
        [] => show().await,
        [it] if it == "measure" => measure::run().await,
        _ => Err(
            "pass no argument for a demonstration, or `measure` for the costs of splits and moves"
                .into(),
        ),
    }
}

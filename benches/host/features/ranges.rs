//! What a database does with its ranges: transactions and splits.

use std::io::{self, Cursor, Read};

use almadia_host::{Bytes, Command, Keys, Placeable, Placed, Policy, StateMachine, Transactional};

use crate::cluster::Cluster;
use crate::floor;
use crate::store::{Order, Question, ROW_BYTES, Serde};
use crate::timing::{KIB, MIB, each_of, in_bytes, median_of, report, sizes, time, until};

pub(crate) const COUNTER_KIND: &str = "counter";

/// Counts its commands. A transaction names one key, and always writes.
#[derive(Default)]
pub(crate) struct Counter(u64);

impl StateMachine for Counter {
    type Output = ();

    fn apply(&mut self, _: &Command<'_>) {
        self.0 += 1;
    }

    fn snapshot(&self) -> io::Result<Box<dyn Read + Send>> {
        Ok(Box::new(Cursor::new(self.0.to_le_bytes())))
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        let mut bytes = [0; 8];
        from.read_exact(&mut bytes)?;
        self.0 = u64::from_le_bytes(bytes);
        Ok(())
    }
}

impl Placeable for Counter {
    type Question = ();
    type Answer = u64;

    fn answer(&self, (): ()) -> u64 {
        self.0
    }
}

impl Transactional for Counter {
    type Request = usize;
    type Response = u64;

    fn keys(key: &usize) -> Keys {
        Keys::of([key.to_le_bytes()])
    }

    fn evaluate(&self, _: usize) -> io::Result<(Option<Bytes>, u64)> {
        Ok((Some(Bytes::from_static(b"add")), self.0))
    }
}

/// The floor of transactions with different keys is as many plain writes. Those with the same key
/// follow each other, so their floor is a single writer.
pub(crate) async fn transactions() {
    let mut cluster = Cluster::with_placement().await;
    let placement = cluster[0].placement();
    let created = placement.create(COUNTER_KIND, "counter", Policy::replicas(3));
    let group: Placed<Counter> = created.await.unwrap();
    let write = async |_| group.write("add").await.unwrap();
    let alone = median_of(500, write).await;
    for callers in sizes(&[1, 256]) {
        let calls = 100 * callers.max(10);
        let floor = each_of(calls, callers, write).await;
        let ours = each_of(calls, callers, async |key| {
            group.execute(key).await.unwrap()
        })
        .await;
        report("transaction", callers, ours, floor);
        let ours = each_of(2000, callers, async |_| group.execute(0).await.unwrap()).await;
        report("transaction-hot-key", callers, ours, alone);
    }
    cluster.stop_all().await;
}

/// A split counts until both groups answer. Each of three hosts copies the state into a file, and
/// the catalog and the parent commit twice.
pub(crate) async fn splits() {
    for bytes in sizes(&[16 * KIB, 16 * MIB]) {
        let rows = bytes / ROW_BYTES;
        let (serde, stored) = (Serde::of_rows(rows), floor::copies(bytes, 3, 0));
        let floor = 4 * floor::commit() + 3 * (serde.encode + serde.decode) + stored;
        let mut cluster = Cluster::with_placement().await;
        let [parent, _] = cluster.shard("parent").await;
        parent.call(Order::Grow(rows)).await.unwrap();
        until(async || parent.status().await.unwrap().moving.is_none()).await;
        let split = async {
            let child = parent.split_service("child", Order::Count, Order::Count);
            child.await.unwrap().query(Question::Count).await.unwrap();
            parent.query(Question::Count).await.unwrap()
        };
        report("split", in_bytes(bytes), time(split).await, floor);
        cluster.stop_all().await;
    }
}

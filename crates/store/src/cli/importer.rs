//! One writer of `almadia-store cli import`.
//!
//! Owns the division of rows into batches, each for one region, and the numbers of these batches.

use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Unbounded};

use base64::Engine as _;
use serde_json::{Value, json};

use super::formats::Row;
use super::{BASE64, Nodes, Refused, decode, is_done, list, new_client};
use crate::Failure;

/// The code for a batch with keys of several regions.
const INVALID: i64 = -32602;
/// The code of a numbered write that a region refuses, usually because it does not know the client.
const OUT_OF_SEQUENCE: i64 = -32003;
/// The size of a batch with several rows. It keeps the writes of other clients from waiting long.
const BATCH_BYTES: usize = 128 << 10;

/// Estimates the size of a row, in memory and in a request.
pub(super) const fn bytes_of(row: &Row) -> usize {
    row.key.len() + row.value.len() + size_of::<Row>()
}

fn has_code(error: &Failure, code: i64) -> bool {
    error
        .downcast_ref()
        .is_some_and(|it: &Refused| it.code == code)
}

/// Numbers its batches, because a node that has not answered can still apply one later, over a
/// newer value.
///
/// Invariant: no batch has the number 1, which even a region that has forgotten the client accepts.
pub(super) struct Importer {
    nodes: Nodes,
    keeps_existing: bool,
    client: String,
    /// The number of the last batch.
    sequence: u64,
    /// The first keys of the regions. If one is missing, a batch is only refused.
    starts: BTreeSet<Vec<u8>>,
    /// The most rows of the next batch. It is halved after a refusal, and doubled after a success.
    limit: usize,
}

impl Importer {
    pub(super) fn new(nodes: Nodes, keeps_existing: bool) -> Self {
        Self {
            nodes,
            keeps_existing,
            client: new_client(),
            sequence: 1,
            starts: BTreeSet::new(),
            limit: usize::MAX,
        }
    }

    /// Writes the rows, and reports the number of the keys that each batch has set.
    pub(super) async fn set(
        &mut self,
        mut rows: Vec<Row>,
        report: impl Fn(usize),
    ) -> Result<(), Failure> {
        // The rows of one key keep their order.
        rows.sort_by(|a, b| a.key.cmp(&b.key));
        let mut first = 0;
        while first < rows.len() {
            let length = self.next_length(&rows[first..]);
            let batch = &mut rows[first..first + length];
            match self.write(batch).await {
                Ok(None) => {
                    report(length);
                    (first, self.limit) = (first + length, self.limit.saturating_mul(2));
                }
                Ok(Some(needless)) => {
                    batch[..=needless].rotate_right(1);
                    (first, self.limit) = (first + 1, length.div_ceil(2));
                }
                Err(error) if length > 1 && has_code(&error, INVALID) => {
                    if !self.learn_regions().await {
                        self.limit = length.div_ceil(2);
                    }
                }
                Err(error) => {
                    return Err(format!(
                        "{error}. Any row can be missing, so repeat the whole import"
                    )
                    .into());
                }
            }
        }
        Ok(())
    }

    /// Returns how many of these sorted rows form the next batch, which has at least one.
    fn next_length(&self, rows: &[Row]) -> usize {
        let later = (Excluded(&rows[0].key), Unbounded);
        let (end, mut bytes) = (self.starts.range::<Vec<u8>, _>(later).next(), 0);
        let fitting = rows.iter().take(self.limit).take_while(|row| {
            bytes += bytes_of(row);
            bytes <= BATCH_BYTES && end.is_none_or(|it| row.key < *it)
        });
        fitting.count().max(1)
    }

    /// Asks for the first keys of the regions, and returns whether one was new.
    async fn learn_regions(&mut self) -> bool {
        let status = self.nodes.call("cluster.status", &json!({})).await;
        let (status, known) = (status.unwrap_or_default(), self.starts.len());
        let regions = list(&status, "regions").unwrap_or_default().iter();
        (self.starts).extend(regions.filter_map(|it| decode(&it["start_base64"]).ok()));
        self.starts.len() > known
    }

    fn keeps(&self, row: &Row) -> bool {
        self.keeps_existing || row.is_salvaged
    }

    /// Sets all these keys, or none. In that case, returns the position of a row whose key has a
    /// value that has to stay.
    async fn write(&mut self, rows: &[Row]) -> Result<Option<usize>, Failure> {
        self.sequence += 1;
        let writes = rows.iter().map(|row| {
            let method = if self.keeps(row) { "cas" } else { "put" };
            json!({ method: { "key": BASE64.encode(&row.key), "value": BASE64.encode(&row.value) } })
        });
        let params = self.batch(self.sequence, writes.collect());
        let result = match self.nodes.call("batch", &params).await {
            Err(error) if has_code(&error, OUT_OF_SEQUENCE) => {
                // A `cas` without values changes no key, but the region then knows the client. If
                // this fails, the next call shows it.
                let nothing = json!([{ "cas": { "key": BASE64.encode(&rows[0].key) } }]);
                drop(self.nodes.call("batch", &self.batch(1, nothing)).await);
                self.nodes.call("batch", &params).await?
            }
            result => result?,
        };
        // The value can be that of an earlier row, so only the last row is certainly needless.
        let key = decode(&result["key"]).ok();
        match rows
            .iter()
            .rposition(|it| self.keeps(it) && Some(&it.key) == key.as_ref())
        {
            None => is_done(&result).map(|()| None),
            needless => Ok(needless),
        }
    }

    fn batch(&self, sequence: u64, writes: Value) -> Value {
        let mut params =
            json!({ "encoding": "base64", "client": self.client, "sequence": sequence });
        params["writes"] = writes;
        params
    }
}

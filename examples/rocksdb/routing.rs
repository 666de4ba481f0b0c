//! Finds the range of a key.

use almadia_host::Placement;
use tokio::time::{Duration, sleep};

use crate::Result;
use crate::bank::{Handle, Refusal};

/// The name of a range is this prefix, and then its first key.
pub const PREFIX: &str = "bank/";

pub async fn route<T, F>(placement: &Placement, key: &str, call: impl Fn(Handle) -> F) -> F::Output
where
    F: Future<Output = Result<Result<T, Refusal>>>,
{
    for attempt in 0..100 {
        match call(placement.range_of(PREFIX, key).await?).await? {
            // A split has moved the key. The refused call has had no effect.
            Err(Refusal::OtherRange) => sleep(Duration::from_millis(2 * attempt)).await,
            response => return Ok(response),
        }
        placement.refresh().await?;
    }
    Err("no range has this key. Check the names of the ranges".into())
}

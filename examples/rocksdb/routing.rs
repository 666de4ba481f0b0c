//! Finds the range of a key.

use almadia_host::{OnDisk, Placed, Placement};

use crate::Result;
use crate::bank::Refusal;
use crate::range::Range;

pub type Handle = Placed<OnDisk<Range>>;

/// The name of a range is this prefix, and then its first key.
pub const PREFIX: &str = "bank/";

pub async fn route<T, F>(placement: &Placement, key: &str, call: impl Fn(Handle) -> F) -> F::Output
where
    F: Future<Output = Result<Result<T, Refusal>>>,
{
    loop {
        match call(placement.range_of(PREFIX, key).await?).await? {
            // A split has moved the key. The refused call has had no effect.
            Err(Refusal::OtherRange) => placement.refresh().await?,
            response => return Ok(response),
        }
    }
}

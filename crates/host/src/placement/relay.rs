//! The messages between the host of a caller and the replicas of a placed group, as MessagePack.
//!
//! A host that calls a group sends `Calls` to its leader, and gets `Results` for writes and an
//! `Answer` for each read request.

use std::collections::VecDeque;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::machine::encode;
use super::view::ReplicaSummary;
pub(crate) use crate::cluster::scatter_gather::RpcId;
use crate::log::GroupId;
use crate::machine::RequestId;
use crate::membership::{HostId, ReplicaId};
use crate::transport::Frame;

/// The last byte of a chunk that is not the final one. It asks for a checksum in the next request.
pub(super) const CHECKS_CHUNKS: u8 = 2;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Relay {
    /// Commands and read requests for the replica with this id. Without any, this asks whether the
    /// replica leads.
    Calls(ReplicaId, Vec<Bytes>, Vec<(RpcId, ReadRequest)>),
    /// This replica leads.
    Leads(ReplicaId),
    /// This replica does not lead, or has dropped the calls that it has received.
    Dropped(ReplicaId),
    /// The results of writes. `None` if a result is lost.
    Results(Vec<(RpcId, Option<Bytes>)>),
    Answer(RpcId, Result<Bytes, String>),
    /// Asks for the replica of the group. For the catalog, asks for all replicas that lead.
    #[serde(rename = "Survey")]
    Status(RpcId),
    #[serde(rename = "Sightings")]
    Summaries(RpcId, Vec<ReplicaSummary>),
    /// Precedes `Summaries`, and lists groups with their replicas that make no progress. Earlier
    /// releases ignore it, like the next one.
    Stalled(RpcId, Vec<(GroupId, ReplicaId)>),
    /// A message from the first host for the second one, which a third one passes on.
    Via(HostId, HostId, Bytes),
    /// This replica keeps a read request open as a long poll. Unless it sends `Dropped`, it will
    /// answer.
    #[serde(rename = "Held")]
    LongPolling(ReplicaId, RpcId),
    /// The callers of these read requests have given up.
    #[serde(rename = "Quit")]
    Cancel(Vec<RpcId>),
    /// Like `Status` for the catalog, but only about this group.
    Describe(RpcId),
    /// Asks the receiver to stop using the replicas of the group that the catalog has dropped
    /// before this index.
    Retire(RpcId, u64),
    Retired(RpcId),
    /// This replica leads, and keeps large results of the writes of the receiver.
    Keeps(ReplicaId),
    /// The sender still evaluates the slow transaction with this origin and this id. `None` means
    /// that it has ended.
    Evaluating(Option<(u64, RpcId)>),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum ReadRequest {
    Query(Bytes),
    /// Asks for a chunk of the copy with this id, by its number. Chunk 0 takes the copy.
    ///
    /// The answer is empty if the leader no longer has the copy. Otherwise it ends with one byte,
    /// which is 1 after the last chunk.
    ///
    /// A request that is sent again can take a second copy, with other bytes. So if that byte is
    /// [`CHECKS_CHUNKS`], the upper half of the next number is the CRC-32 of this answer. Earlier
    /// releases end the answer with 0.
    #[serde(rename = "Piece")]
    Chunk(u64, u64),
    /// Like `Query`, but the leader does not rely on its lease.
    Confirmed(Bytes),
    /// Like `Confirmed`, but it stays open as a long poll while the answer has this digest.
    Watch(Bytes, Option<u64>),
    /// Like `Confirmed`, with an empty answer.
    Ready,
    /// A long poll that ends when the leader has compared the replicas.
    Verify,
    /// Asks for the [span of the keys](crate::Machine::key_span) with these limits. The answer has
    /// 8 bytes, and is little-endian.
    KeySpan((u64, u64)),
}

impl ReadRequest {
    pub(crate) const fn is_query(&self) -> bool {
        matches!(self, Self::Query(_) | Self::Confirmed(_))
    }

    /// Returns whether the leader has to confirm its leadership with a majority for this request,
    /// even if it has a lease.
    pub(super) const fn needs_majority(&self) -> bool {
        matches!(self, Self::Confirmed(_) | Self::Watch(..) | Self::Ready)
    }

    /// Estimates the size of this request in a message, with a flat 32 bytes for everything but the
    /// query.
    pub(crate) fn size_bytes(&self) -> u64 {
        32 + match self {
            Self::Query(it) | Self::Confirmed(it) | Self::Watch(it, _) => it.len() as u64,
            Self::Chunk(..) | Self::Ready | Self::Verify | Self::KeySpan(_) => 0,
        }
    }

    /// Returns the number of the [chunk](Self::Chunk) after the one with this number and this
    /// answer. The lower half counts the chunks. The upper half is the CRC-32 of `answer` if the
    /// leader has asked for it, and otherwise 0.
    pub(crate) fn next_chunk(number: u64, answer: &[u8]) -> u64 {
        let checksum = match answer.last() {
            Some(&CHECKS_CHUNKS) => crc32fast::hash(answer),
            _ => 0,
        };
        u64::from(checksum) << 32 | u64::from(number as u32 + 1)
    }
}

/// A message for a host, about a group.
pub(crate) type Outgoing = (HostId, GroupId, Relay);

pub(crate) type RelayOutbox = VecDeque<Outgoing>;

impl From<RequestId> for RpcId {
    /// Returns the id under which the result of a routed write travels.
    fn from(id: RequestId) -> Self {
        Self {
            start: id.origin.start,
            number: id.number,
        }
    }
}

impl Relay {
    /// Returns the calls for which this message ends the wait, with their results or answers.
    pub(crate) fn replies(&self) -> impl Iterator<Item = (RpcId, Option<&Bytes>)> {
        let (results, read) = match self {
            Self::Results(results) => (&results[..], None),
            Self::Answer(rpc_id, answer) => (&[][..], Some((*rpc_id, answer.as_ref().ok()))),
            Self::LongPolling(_, rpc_id) => (&[][..], Some((*rpc_id, None))),
            Self::Calls(..)
            | Self::Leads(_)
            | Self::Dropped(_)
            | Self::Status(_)
            | Self::Summaries(..)
            | Self::Stalled(..)
            | Self::Via(..)
            | Self::Cancel(_)
            | Self::Describe(_)
            | Self::Retire(..)
            | Self::Retired(_)
            | Self::Evaluating(_)
            | Self::Keeps(_) => (&[][..], None),
        };
        let results = results.iter();
        (results.map(|(rpc_id, result)| (*rpc_id, result.as_ref()))).chain(read)
    }

    pub(crate) fn to_frame(&self, id: GroupId) -> Frame {
        Frame::Relay(id, encode(self).into())
    }
}

#[cfg(test)]
#[test]
fn the_released_bytes_stay() {
    use crate::testing::samples;
    samples::pin::<Relay>("relay", encode, super::machine::decode);
}

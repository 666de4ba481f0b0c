//! The program with this crate.

pub(crate) use ::raft;
#[cfg(all(
    feature = "prost-codec",
    not(any(feature = "protobuf-2", feature = "protobuf-codec"))
))]
pub(crate) use prost::Message as Codec;
#[cfg(any(
    feature = "protobuf-2",
    feature = "protobuf-codec",
    not(feature = "prost-codec")
))]
pub(crate) use protobuf::Message as Codec;

type Ids = std::collections::HashSet<u64>;

#[path = "disk.rs"]
mod disk;
#[path = "fetching.rs"]
pub(crate) mod fetching;
#[path = "items.rs"]
pub(crate) mod items;
#[path = "joining.rs"]
pub(crate) mod joining;
#[path = "logs.rs"]
pub(crate) mod logs;
#[path = "node.rs"]
pub(crate) mod node;
#[path = "overrides.rs"]
pub(crate) mod overrides;
#[path = "generated/program.rs"]
pub(crate) mod program;
#[path = "reads.rs"]
pub(crate) mod reads;
#[path = "recovery.rs"]
pub(crate) mod recovery;
#[path = "rows.rs"]
pub(crate) mod rows;
#[path = "steering.rs"]
pub(crate) mod steering;
#[path = "generated/storage.rs"]
mod storage;

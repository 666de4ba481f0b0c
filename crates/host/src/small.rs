//! Collections that need little memory, or little machine code.
//!
//! Each group has some collections. Most of them stay tiny, and the usual room for four elements
//! would waste memory. Those that the log also needs are in `almadia-wal`.
//!
//! Each user compiles the host, and the compiler copies generic code for each type. To keep this
//! build short, use `SortedMap` instead of `BTreeMap`, the sort of `almadia-wal` instead of that of
//! a slice, and `service::own_types` instead of the decoder of rmp-serde. The exceptions are the
//! API, the types of users, and hot paths.

mod lazy_box;

pub(crate) use almadia_wal::internal::small::*;

pub(crate) use self::lazy_box::{Collection, LazyBox};

/// The allocator of glibc is fastest up to this size, above all when many groups have fragmented
/// the memory.
pub(crate) const SMALL_BYTES: usize = 120;

/// Moves all elements to the end of `to`. An empty `to` gets only the room that it needs, so a
/// single element usually stays within `SMALL_BYTES`.
pub(crate) fn append<T>(to: &mut Vec<T>, from: &mut Vec<T>) {
    if to.is_empty() {
        to.reserve_exact(from.len());
    }
    to.append(from);
}

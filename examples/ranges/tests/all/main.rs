//! The tests of the example and of its guide.

mod cluster;
mod faults;
mod guards;
mod guide;
// The checker of `almadia-store`. A copy of the example needs a copy of this file.
#[path = "../../../../crates/store/src/check/linearizable.rs"]
mod linearizable;

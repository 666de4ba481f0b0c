#![doc = include_str!("../README.md")]

#[macro_use]
mod planted;

mod cleaner;
mod error;
mod files;
pub mod log;
mod small;
mod storage;
mod values;
mod wal;
mod writer;

#[doc(no_inline)]
pub use almadia::multi::GroupId;
pub use error::WalError;
#[doc(no_inline)]
pub use log::Options;
pub use storage::{Shard, WalStorage};
pub use wal::{Pending, Status, Wal};

/// What `almadia-host` needs beyond the API, together with the hidden methods. All of it can change
/// in each release, so the host depends on the exact version of this crate.
#[doc(hidden)]
pub mod internal {
    pub mod files {
        pub use crate::files::{AnyFile, AnyFiles, File, Files, is_disk_full, remove_if_exists};

        pub mod directory {
            pub use crate::files::directory::*;
        }
    }

    pub mod log {
        pub use crate::log::NeededEntries;
        pub use crate::log::checking::{FileCheck, FileId};
        pub use crate::log::cleaning::Cleaning;
        pub use crate::log::end::NAME as END_FILE;
        pub use crate::log::ownership::has_log;
        pub use crate::values::is_of_wal;
    }

    pub mod small {
        pub use crate::small::*;
    }
}

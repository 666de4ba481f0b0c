//! The features that hosts announce to each other, and the stored formats among them.
//!
//! **Invariant:** a host exchanges only greetings with a peer that lacks a feature of 0.1.4. So
//! messages need no check of features. A stored format still waits for the end of an upgrade.

use serde::{Deserialize, Serialize};

/// The additions to the protocol that a host knows, as bits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Features(u32);

impl Features {
    /// The bounds of calls with idempotency keys.
    pub(crate) const BOUNDS: Self = Self(1048576);
    /// The requests and the entries of transactions.
    pub(crate) const TRANSACTIONS: Self = Self(4194304);
    /// The commands of the catalog that begin and end retirements, and these in its snapshots.
    pub(crate) const RETIREMENTS: Self = Self(8388608);
    /// The command that releases single results, and version 3 of positions.
    pub(crate) const SINGLE_RELEASES: Self = Self(33554432);
    /// The entries with which replicas enforce the safe defaults of 0.2, and their results in
    /// snapshots.
    pub(crate) const SAFE_DEFAULTS: Self = Self(134217728);
    /// The stored formats that begin only with the record that ends an upgrade.
    pub(crate) const FORMATS: Self = Self::FORMATS_OF_0_1_4.with(Self::SAFE_DEFAULTS);
    const FORMATS_OF_0_1_4: Self = Self::FORMATS_OF_0_1_3
        .with(Self::RETIREMENTS)
        .with(Self::SINGLE_RELEASES);
    const FORMATS_OF_0_1_3: Self = Self::BOUNDS.with(Self::TRANSACTIONS);
    /// All features of this release.
    pub const ALL: Self = Self::OF_0_1_4.with(Self::SAFE_DEFAULTS);
    /// The 27 features of 0.1.4, which each peer needs. A host announces them all, because 0.1.4
    /// uses a feature only after that.
    pub const OF_0_1_4: Self = Self(134217727);
    pub(crate) const NONE: Self = Self(0);

    /// Returns the [formats](Self::FORMATS) that the release with this name reads. Earlier releases
    /// cannot be chosen, because hosts do not wait for a record before they use the features that
    /// those lack. A release is named by its version or by its commit. Returns `None` for any other
    /// name.
    pub(crate) fn formats_of(release: &str) -> Option<Self> {
        match release {
            "0.1.2" | "c0cd8d3b" => Some(Self::NONE),
            "0.1.3" | "220a3bf7" => Some(Self::FORMATS_OF_0_1_3),
            "0.1.4" | "09dc7a3e" => Some(Self::FORMATS_OF_0_1_4),
            _ => None,
        }
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.0 == 0
    }

    pub(crate) const fn with(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    pub(crate) const fn has(self, feature: Self) -> bool {
        self.0 & feature.0 == feature.0
    }

    pub(crate) const fn shared_with(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }
}

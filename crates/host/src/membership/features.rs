//! The features that hosts announce to each other. A host uses a feature only if the other hosts
//! have it too.

use serde::{Deserialize, Serialize};

/// The additions to the first release of the protocol that a host knows, as bits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Features(u32);

impl Features {
    /// The receiver of frames answers with a byte from time to time. Also `Frame::Ping`,
    /// `Frame::Ineligible` and `Keepalive::is_ineligible`.
    pub(crate) const SUPERVISION: Self = Self(1);
    /// An interrupted transfer of a snapshot continues where it has stopped.
    pub(crate) const RESUMPTION: Self = Self(2);
    /// The command that deletes a group.
    pub(crate) const DELETION: Self = Self(4);
    /// Version 2 of the log files and of positions.
    pub(crate) const KEPT_FILES: Self = Self(8);
    /// `Frame::Note`, and the command that compares states.
    pub(crate) const NOTES: Self = Self(16);
    /// `Frame::SleepSignal` and `Frame::Epoch`.
    pub(crate) const SLEEP: Self = Self(32);
    /// Learners, placed groups and `Frame::Relay`.
    pub(crate) const PLACEMENT: Self = Self(64);
    /// Fences, the requests of a recovery, and the commands that it writes. The last child in the
    /// transfer of a snapshot.
    pub(crate) const RECOVERY: Self = Self(128);
    /// The versions of kinds in the catalog.
    pub(crate) const VERSIONS: Self = Self(256);
    /// `Frame::HealthCheck`, and the commands that keep a number of voters.
    pub(crate) const HEALTH_CHECK: Self = Self(512);
    /// `Frame::Clock`, `Frame::Saving`, the notes that settle results, and a sleep point without a
    /// heartbeat. A service sends digest reports only while it needs answers.
    pub(crate) const QUIET: Self = Self(1024);
    /// The long polls on a leader, and the request for the report of one placed group.
    pub(crate) const WATCHES: Self = Self(2048);
    /// Reserved names and the origins of groups in the catalog.
    pub(crate) const RESTORES: Self = Self(4096);
    /// The last entry that the recovery of one group has kept, in the catalog.
    pub(crate) const KEPT_ENTRY: Self = Self(8192);
    /// The kinds that a host cannot open, in its profile.
    pub(crate) const FAILING_KINDS: Self = Self(16384);
    /// The messages with which hosts compare the indexes of their catalogs.
    pub(crate) const CATALOG_INDEX: Self = Self(32768);
    /// Fenced writes, and the command that records this feature.
    pub(crate) const FENCED_WRITES: Self = Self(65536);
    /// Snapshots that are sent while the state machine produces them.
    pub(crate) const STREAMS: Self = Self(131072);
    /// Sizes, loads and rooms in the catalog, the moves for them, and the command that turns
    /// balancing off.
    pub(crate) const BALANCE: Self = Self(262144);
    /// The checksums of the data that a state machine chooses for `verify`.
    pub(crate) const CHECKSUMS: Self = Self(524288);
    /// The peer settings in a `Hello`, the record that ends an upgrade, the second hash in notes,
    /// and the relays about deleted groups and kept results. As a stored format: the bounds of
    /// calls with idempotency keys.
    pub(crate) const BOUNDS: Self = Self(1048576);
    /// `Frame::AckRequest` with its receipts, `Frame::SyncTime` and `Frame::ApplyLag`. A follower
    /// with a full disk sleeps without all entries.
    pub(crate) const FLOW: Self = Self(2097152);
    /// The requests and the entries of transactions.
    pub(crate) const TRANSACTIONS: Self = Self(4194304);
    /// The commands of the catalog that begin and end retirements, and these in its snapshots.
    pub(crate) const RETIREMENTS: Self = Self(8388608);
    /// The messages about a probation and about a duplicate name, and the election timeout in a
    /// `Hello`.
    pub(crate) const PROBATION: Self = Self(16777216);
    /// The command that releases single results, and version 3 of positions.
    pub(crate) const SINGLE_RELEASES: Self = Self(33554432);
    /// `Frame::ReportRequest`, `Frame::FlowReport` and `Frame::Notes`.
    pub(crate) const REPORTS: Self = Self(67108864);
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
    pub const ALL: Self = Self(268435455);
    /// The features of the first release.
    pub const NONE: Self = Self(0);
    /// The features of each release that lacks some: the commits 2f2ccf8, 9f77f3f, 39292e2f,
    /// c0cd8d3b and 220a3bf7.
    pub const RELEASED: [Self; 5] = [
        Self::NONE,
        Self(127),
        Self(4095),
        Self(1048575),
        Self(8388607),
    ];

    /// Returns these features without the balance by size and by load, for the simulator.
    #[must_use]
    pub const fn without_balance(self) -> Self {
        Self(self.0 & !Self::BALANCE.0)
    }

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

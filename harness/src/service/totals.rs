//! The statistics of simulated runs.

use std::fmt;
use std::hash::BuildHasher;

/// Defines [`Totals`]. Each field has its documentation, and the words that follow its number in a
/// report. The sections after the semicolons concern only services, only placement, and only
/// databases.
macro_rules! totals {
    ($($($(#[$doc:meta])* $field:ident: $words:literal,)+);*) => {
        /// The statistics of one or several runs.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        #[non_exhaustive]
        pub struct Totals {
            $($($(#[$doc])* pub $field: u64,)+)*
        }

        impl Totals {
            /// Adds the statistics of other runs.
            pub const fn add(&mut self, other: Self) {
                $($(self.$field += other.$field;)+)*
            }

            /// Returns each number together with the name of what it counts. Leaves out the numbers
            /// for services, for placement and for databases if all are zero.
            #[must_use]
            pub fn counts(&self) -> Vec<(u64, &'static str)> {
                let sections = [$(vec![$((self.$field, $words)),+]),*].into_iter().enumerate();
                let used = sections.filter(|(at, all)| *at == 0 || all.iter().any(|it| it.0 > 0));
                used.flat_map(|it| it.1).collect()
            }
        }
    };
}

totals! {
    /// The number of processes that have crashed and started again.
    restarts: "crashes",
    /// The number of directories that were deleted.
    replaced: "deleted directories",
    /// The number of times that a disk became full. It has free space again later.
    filled: "full disks",
    /// The number of damaged disks that a host has detected.
    damaged: "damaged disks",
    /// The number of membership changes that were requested.
    changed: "changes of the members",
    /// The number of snapshots that a host has received from another host and restored.
    snapshots: "snapshots restored",
    /// The number of backups that were taken and checked.
    backups: "backups",
    /// The number of clusters that were recovered after the loss of their majority.
    recovered: "recoveries from one host",
    /// The number of backups of a whole cluster.
    cluster_backups: "backups of the cluster",
    /// The number of runs in which a fault was permanent.
    with_permanent: "runs with permanent faults",
    /// The number of writes that are in the log twice, because the response to the first attempt
    /// was lost. The hosts apply only one of the two.
    repeated: "writes repeated",
    /// The number of reads that were answered.
    reads: "reads answered",
    /// The number of answers that watches have delivered.
    answers: "answers of watches",
    /// The number of events that subscribers have received.
    events: "events of feeds",
    /// The number of subscribers that had to read the state again.
    ended_feeds: "ended feeds",
    /// The number of writes that have returned a result.
    writes: "writes answered",
    /// The number of bytes that the connections have delivered.
    bytes: "bytes delivered",
    /// The sum of the checksums of all bytes on connections and disks. A change that keeps the
    /// behavior keeps this number.
    fingerprint: "as the fingerprint",
    /// The number of clusters that were started with a backup.
    restored: "restored clusters",
    /// The number of additions of members that were cancelled.
    cancelled: "cancelled additions",
    /// The number of groups that were created, without the first ones.
    groups_created: "groups created",
    /// The number of times that a host has closed a group.
    groups_closed: "groups closed",
    /// The number of times that a host has opened a group again without a restart.
    groups_reopened: "groups reopened",
    /// The number of groups that were deleted.
    groups_deleted: "groups deleted",
    /// The number of times that the bandwidth of a host was limited.
    slow_links: "slow links",
    /// How often the connections of a machine have passed only small frames.
    wrong_mtus: "wrong MTUs",
    /// The number of connections that delivered nothing for a while.
    stalls: "stalled connections",
    /// The number of connections that were reset.
    resets: "reset connections",
    /// The number of connections that have died silently, in one direction or in both.
    dead_connections: "dead connections",
    /// The number of partitions that cut some hosts off from all others.
    partitions: "partitions",
    /// The number of partitions between only two hosts, or in only one direction.
    partial_partitions: "partial partitions",
    /// The number of times that DNS became slow or failed.
    dns_faults: "faults of DNS",
    /// The number of hosts that came back at another address.
    moves: "changed addresses",
    /// The number of processes that were paused.
    pauses: "pauses",
    /// The number of hosts that stayed down for many election timeouts.
    outages: "long outages",
    /// The number of times that several hosts were shut down together.
    departures: "joint shutdowns",
    /// The number of runs with lease reads, in which the clocks drift.
    lease_runs: "runs with leases and drifting clocks",
    /// The number of hosts that have first run without the features of this release, and then with
    /// them.
    upgrades: "upgrades",
    /// The number of times that the state machines of a host became slow.
    slow_machines: "slow state machines",
    /// The number of times that the state machines of a host began to fail.
    failing_machines: "failing state machines",
    /// The number of times that a call of a state machine or of a kind began to hang.
    hanging_machines: "hanging state machines",
    /// The number of times that a disk hung.
    hanging_disks: "hanging disks",
    /// The number of times that a disk began to return errors.
    failing_disks: "failing disks",
    /// The number of times that a disk began to fail reads.
    unreadable_disks: "unreadable disks",
    /// The number of times that two hosts came back, each at the address of the other one.
    swaps: "swapped addresses",
    /// The number of files that were removed from a directory.
    missing_files: "missing files",
    /// The number of snapshot files that were damaged while their host ran.
    damaged_snapshots: "damaged snapshots",
    /// The number of hosts that were started with an old copy of their directory.
    old_copies: "old copies",
    /// The number of hosts that have moved entries of a stuck group out of their log.
    kept_files: "hosts with kept files",
    /// The number of pauses that large snapshots have made for writers.
    snapshot_pauses: "pauses of snapshots",
    /// The number of calls that open a group, and for which no caller has waited.
    openings_given_up: "openings given up",
    /// The number of times that a state machine or a kind was made to panic.
    panics: "panicking state machines",
    /// The number of times that the certificate of a host became invalid.
    expired_certificates: "expired certificates",
    ;
    /// The number of calls that were repeated with their keys.
    retries: "calls repeated with a key",
    /// The number of keys that had to be forgotten, because of their age or for lack of memory.
    forgotten_keys: "forgotten keys",
    /// The number of timers that were made to stay due, and were reported.
    stuck_timers: "reported timers",
    /// The number of commands that leaders have added by themselves.
    timers: "timers and rises of the version",
    /// The number of effects that a handler has received.
    effects: "effects",
    /// The number of times that the clock of one host was set to a wrong time.
    wrong_clocks: "wrong clocks",
    /// The number of times that a host has started with another version of its service.
    programs_changed: "changed programs",
    /// The number of times that the operator has seen a host that waits for its upgrade.
    paused: "hosts seen paused",
    /// The number of calls of `verify` that have found equal states on all members.
    verified: "verified states",
    /// The number of replicas that were made to diverge, and have reported it.
    divergences: "detected divergences",
    ;
    /// The number of placed replicas that were created.
    replicas_created: "replicas created",
    /// The number of placed replicas that were destroyed.
    replicas_destroyed: "replicas destroyed",
    /// The number of replicas on a host that has had an earlier one of the same group.
    returns: "returns to a host",
    /// The number of members that were promoted or demoted.
    roles_changed: "changed roles",
    /// The number of replicas that the operator has moved.
    manual_moves: "moves by the operator",
    /// The number of policies that were changed.
    policies_changed: "changed policies",
    /// The number of splits that were completed.
    splits: "splits",
    /// The number of splits that were given up.
    splits_aborted: "aborted splits",
    /// The number of groups on all hosts that have become placed groups.
    adoptions: "adoptions",
    /// The number of placed groups that were created from backups.
    groups_restored: "groups restored",
    /// The number of placed groups that were recovered after the loss of their majority.
    groups_recovered: "groups recovered",
    /// The acknowledged writes that the recovery of a group has dropped, and that were found in a
    /// file.
    writes_set_aside: "writes set aside",
    /// The number of times that a disk became nearly full.
    nearly_full: "nearly full disks",
    /// How often a report has shown a move for size.
    size_moves: "reported moves for size",
    /// How often a report has shown a move for load.
    load_moves: "reported moves for load",
    /// How often a report has shown a move away from a nearly full host.
    space_moves: "reported moves for space",
    /// The number of calls that have turned balancing on or off.
    balancing_switches: "switches of balancing",
    ;
    /// The number of fenced writes that have returned a result.
    fenced_writes: "fenced writes applied",
    /// The number of writes whose fences were outdated.
    fenced_refusals: "fenced writes refused",
    /// The number of transactions that have returned with a command.
    transactions: "transactions applied",
    /// The number of transactions that have returned without a command.
    declined_transactions: "transactions refused",
    /// The number of linearizable reads of placed replicas on the host of the caller.
    local_reads: "local reads",
    /// The number of replicas that have begun with a local snapshot.
    links: "replicas split without a copy",
    /// The number of groups whose replicas have all sent the same checksum.
    equal_checksums: "groups with equal checksums",
}

impl fmt::Display for Totals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts = self
            .counts()
            .into_iter()
            .map(|(count, words)| format!("{count} {words}"));
        f.write_str(&counts.collect::<Vec<_>>().join(", "))
    }
}

/// A CRC-32 would not do, because it is the same for all records that end with their own one.
pub(crate) fn fingerprint(bytes: &[u8]) -> u64 {
    rustc_hash::FxBuildHasher.hash_one(bytes) >> 32
}

//! Faults that show whether the tests guard the safety rules. `cargo xtask host-bugs` switches them
//! on, one at a time.
//!
//! In every other build, each fault is off: the compiler checks the faulty code
//! and then removes it. The switch is not in the published package. `xtask/src/host_bugs/faults.rs`
//! says what each fault does and what finds it.

#![allow(unexpected_cfgs, reason = "only xtask sets `almadia_planted`")]

/// Plants a fault beside the correct code, so that the correct code can be read without it.
///
/// * `planted!(Name => statement)` runs the statement if the fault is on.
/// * `planted!(Name => let x = value)` then replaces the value of the variable `x`.
/// * `planted!(Name => value, else correct)` is `value` if the fault is on, and otherwise
///   `correct`.
macro_rules! planted {
    ($fault:ident => let mut $name:ident = $value:expr $(;)?) => {
        let mut $name = planted!($fault => $value, else $name);
    };
    ($fault:ident => let $name:ident = $value:expr $(;)?) => {
        let $name = planted!($fault => $value, else $name);
    };
    ($fault:ident => $value:expr, else $correct:expr) => {
        if $crate::planted::is_on($crate::planted::Fault::$fault) {
            $value
        } else {
            $correct
        }
    };
    ($fault:ident => $code:expr) => {
        if $crate::planted::is_on($crate::planted::Fault::$fault) {
            $code;
        }
    };
}

#[cfg(not(almadia_planted))]
#[inline(always)]
pub(crate) const fn is_on(_: Fault) -> bool {
    false
}

#[cfg(almadia_planted)]
include!("../../../xtask/src/host_bugs/switch.rs");

#[derive(Clone, Copy, Debug)]
#[deny(dead_code, reason = "each fault needs a place in the code")]
pub(crate) enum Fault {
    RepeatedWrite,
    SameBatch,
    OldProcess,
    NewProcess,
    OtherOrigin,
    OldestWrite,
    NumbersReused,
    PlacedNumbers,
    SnapshotResults,
    RoutedResult,
    RestoredResults,
    ServiceBoundIgnored,
    ReleasedKeyRepeated,
    ChosenDestroyed,
    GivenUpKept,
    LateFounderFree,
    RivalsSucceed,
    RecoveryUnawaited,
    DeletionUnawaited,
    NameFreedEarly,
    SilentQuorumIgnored,
    RecoveredServesEarly,
    DeletedReopens,
    RestoreServesEarly,
    FenceTerm,
    FenceSplit,
    FenceRepetition,
    LatchReleasedEarly,
    PlainWriteUnlatched,
    RefusalUnlogged,
    LocalReadUnconfirmed,
    LocalReadUnborn,
    EarlyRead,
    LateRead,
    PausedLease,
    OtherTimeout,
    SleepLease,
    EarlyMessage,
    LaterWrite,
    VoteUnwritten,
    BatchDropped,
    NotDurable,
    CommitBehind,
    UnsavedCompaction,
    FullStartUnflushed,
    ListUnsynced,
    SnapshotUnsynced,
    SnapshotLog,
    KeptUnsynced,
    CopyOutdated,
    DamagedEnd,
    DamagedSnapshotStays,
    DamagedLogStays,
    ReadErrorIsDamage,
    DamagedHistoryReplaced,
    RemainsDropped,
    IdleDiskUnprobed,
    EngineReadsLog,
    TransferUnchecked,
    OtherOwner,
    StartUncounted,
    OldCopy,
    CopyDisplaces,
    CopyLooksNew,
    LoneHostGrows,
    OldCopyApplies,
    OutdatedForgotten,
    TwoClusters,
    PlanLost,
    SecondCluster,
    RecoveryOfMajority,
    RecoveryAlone,
    FrozenCampaigns,
    OldEra,
    Unfenced,
    CopiesDropped,
    ReplacedDestroyed,
    PathUntested,
    TransferPathUntested,
    ServiceOtherReplica,
    StrangersIgnored,
    ServiceGroupClocks,
    CutUnpaused,
    BackupLeaderChanged,
    PartialReplaces,
    CopyActive,
    SnapshotReplicas,
    RemovalUnconfirmed,
    RemovedEarly,
    ReplacementRemoved,
    ClosedIgnored,
    GroupsUnlisted,
    PlacedOldId,
    PlacedReplay,
    PlacedOldPlan,
    PlacedFirstConfirms,
    PlacedEarlyConfirm,
    PlacedSpareIgnored,
    PlacedUndrained,
    PlacedLateNews,
    PlacedFrozenWrites,
    PlacedEarlyThaw,
    PlacedUncopiedChild,
    PlacedEarlySnapshot,
    RestoreUnfinished,
    ReadyDuringRestore,
    ServiceUnknownField,
    ServiceEarlyCommand,
    ServiceEarlyVersion,
    ServiceOldStarts,
    ServiceKeyForgotten,
    ServiceOneDissenter,
    ChecksumIgnored,
    ServiceDigestIgnored,
    ServiceDivergedReads,
    ServiceDivergedStarts,
    ReadyByFirstGroup,
    ReadyNeedsMajority,
    ReadyWithOldCatalog,
    ReadyWithoutReplicas,
    WatchWithOldCatalog,
    ServiceRenamedField,
    ServiceFirstState,
    ServiceLateCall,
    ServiceLineage,
    ServiceUnreadLog,
    ServiceKindIgnored,
    ServiceHistoryReplaced,
    ServiceNotSetAside,
    ServiceIncompleteCopy,
    ServiceSplitOnTrial,
    ServiceSplitRefused,
    ServiceRestoreOnTrial,
    SavesAtOnce,
    WritersUnbraked,
    UnlimitedLinks,
    AllAdmitted,
    BusyDiskHangs,
    ApplyLagIgnored,
    HeardIsWorking,
}

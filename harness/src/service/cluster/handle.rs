//! The handles of groups, for state machines with and without a disk.

use std::io::{self, Cursor, Read};
use std::time::Duration;

use almadia_host::host_engine::Backup;
use almadia_host::{
    Admin, BackupError, BackupSummary, CallError, Fence, GroupReport, HostVerification,
    LeadershipEvents, NotReady, OpenError, Placed, Placement, PlacementError, Policy, ReadError,
    RecoveryError, RecoveryPlan, Replicated, Status, StopCheck, Verification, Watch, WriteError,
};
use bytes::Bytes;

use crate::service::code::{Observed, Request, Response, Sort, Wrapped};
use crate::service::history::Point;
use crate::service::units::Time;

/// A value whose type depends on whether its state machine has a disk.
#[derive(Clone, Debug)]
pub(crate) enum Either<M, D> {
    Memory(M),
    Disk(D),
}

pub(crate) type Handle = Either<Replicated<Wrapped<false>>, Replicated<Wrapped<true>>>;
pub(crate) type PlacedHandle = Either<Placed<Wrapped<false>>, Placed<Wrapped<true>>>;
type WatchHandle = Either<Watch<Wrapped<false>>, Watch<Wrapped<true>>>;

/// Evaluates an expression with the content of an [`Either`].
macro_rules! either {
    ($value:expr, $it:pat => $body:expr) => {
        match $value {
            $crate::service::cluster::Either::Memory($it) => $body,
            $crate::service::cluster::Either::Disk($it) => $body,
        }
    };
}

/// Evaluates an expression with the [`Wrapped`] type of an [`Observed`]. The value in its `Result`
/// becomes an [`Either`].
macro_rules! wrapped {
    ($machine:expr, $it:ident => $body:expr) => {
        match $machine {
            machine if machine.has_disk => {
                let $it = $crate::service::code::Wrapped::<true>(machine);
                $body.map($crate::service::cluster::Either::Disk)
            }
            machine => {
                let $it = $crate::service::code::Wrapped::<false>(machine);
                $body.map($crate::service::cluster::Either::Memory)
            }
        }
    };
}

pub(crate) use {either, wrapped};

/// Defines methods that only pass their arguments on.
macro_rules! forward {
    ($(fn $name:ident($($argument:ident: $type:ty),*) -> $result:ty;)*) => {$(
        pub(crate) fn $name(&self, $($argument: $type),*) -> $result {
            either!(self, it => it.$name($($argument),*))
        }
    )*};
    ($(async fn $name:ident($($argument:ident: $type:ty),*) -> $result:ty;)*) => {$(
        pub(crate) async fn $name(&self, $($argument: $type),*) -> $result {
            either!(self, it => it.$name($($argument),*).await)
        }
    )*};
    (admin: $(async fn $name:ident($($argument:ident: $type:ty),*) -> $result:ty;)*) => {$(
        pub(crate) async fn $name(&self, $($argument: $type),*) -> $result {
            self.admin().$name($($argument),*).await
        }
    )*};
}

pub(crate) fn backup_reader(content: Vec<u8>) -> Backup {
    Box::new(|| Ok(Box::new(Cursor::new(content))))
}

impl Handle {
    forward! {
        fn status() -> Status;
        fn groups() -> Vec<u64>;
        fn is_leader() -> bool;
        fn has_leader() -> bool;
        fn admin() -> Admin;
        fn leadership_events() -> LeadershipEvents;
        fn placement() -> Placement;
    }

    forward! {
        async fn write(command: Vec<u8>) -> Result<Bytes, WriteError>;
        async fn write_fenced(fence: Fence, command: Vec<u8>) -> Result<Bytes, WriteError>;
        async fn try_write(command: Vec<u8>) -> Result<Bytes, WriteError>;
        async fn ready() -> Result<(), ReadError>;
        async fn verify() -> Result<Verification, WriteError>;
        async fn backup_content() -> io::Result<Box<dyn Read + Send>>;
        async fn transfer_leader(to: String) -> Result<(), WriteError>;
        async fn close_group(id: u64) -> Result<(), WriteError>;
        async fn delete_group(id: u64) -> Result<(), WriteError>;
    }

    forward! {
        admin:
        async fn can_serve() -> Result<(), NotReady>;
        async fn add_member(name: String) -> Result<(), WriteError>;
        async fn add_learner(name: String) -> Result<(), WriteError>;
        async fn promote_member(name: String) -> Result<(), WriteError>;
        async fn demote_member(name: String) -> Result<(), WriteError>;
        async fn remove_member(name: String) -> Result<(), WriteError>;
        async fn replace_member(old: String, new: String) -> Result<(), WriteError>;
        async fn hand_over() -> ();
        async fn shutdown() -> ();
        async fn plan_recovery(lost: Vec<String>) -> Result<RecoveryPlan, RecoveryError>;
        async fn apply_recovery(plan: RecoveryPlan) -> Result<RecoveryPlan, RecoveryError>;
        async fn keep_voters(count: Option<usize>) -> Result<(), WriteError>;
        async fn hold_version(version: Option<u32>) -> Result<(), WriteError>;
        async fn can_stop(members: Vec<String>) -> Result<StopCheck, WriteError>;
        async fn ready_all() -> Result<(), NotReady>;
        async fn verify_all() -> Result<HostVerification, WriteError>;
    }

    pub(crate) async fn back_up_cluster(
        &self,
        out: &mut Vec<u8>,
        is_partial: bool,
    ) -> Result<BackupSummary, BackupError> {
        let backup = self.admin().backup();
        if is_partial {
            backup.allow_partial()
        } else {
            backup
        }
        .write_async(out)
        .await
    }

    pub(crate) fn watch(&self) -> WatchHandle {
        match self {
            Self::Memory(it) => Either::Memory(it.watch(None)),
            Self::Disk(it) => Either::Disk(it.watch(None)),
        }
    }

    pub(crate) async fn read(&self) -> Result<Point, ReadError> {
        either!(self, it => it.read(|it| it.0.point).await)
    }

    pub(crate) async fn read_fenced(&self) -> Result<(Point, Fence), ReadError> {
        either!(self, it => it.read_fenced(|it| it.0.point).await)
    }

    pub(crate) async fn read_confirmed(&self) -> Result<Point, ReadError> {
        either!(self, it => it.read_confirmed(|it| it.0.point).await)
    }

    /// Reads with `wait_until`, and a condition that always holds.
    pub(crate) async fn wait_for_state(&self) -> Result<Point, ReadError> {
        either!(self, it => it.wait_until(|it| Some(it.0.point)).await)
    }

    pub(crate) fn read_stale<R>(&self, read: impl FnOnce(&Observed) -> R) -> Result<R, ReadError> {
        either!(self, it => it.read_stale(|it| read(&it.0)))
    }

    pub(crate) async fn group(&self, id: u64, machine: Observed) -> Result<Self, OpenError> {
        either!(self, host => wrapped!(machine, it => host.group(id, it).await))
    }

    pub(crate) async fn derived_group(
        &self,
        id: u64,
        machine: Observed,
        has_state: bool,
    ) -> Result<Self, OpenError> {
        either!(self, host => wrapped!(machine, it => host.derived_group(id, it, has_state).await))
    }

    pub(crate) async fn restore_group(
        &self,
        id: u64,
        backup: Vec<u8>,
        machine: Observed,
    ) -> Result<Self, OpenError> {
        let backup = backup_reader(backup);
        either!(self, host => wrapped!(machine, it => host.restore_group_from(id, backup, it).await))
    }
}

impl PlacedHandle {
    pub(crate) async fn create(
        placement: &Placement,
        name: &str,
        sort: Sort,
        policy: Policy,
    ) -> Result<Self, PlacementError> {
        let kind = sort.kind();
        match sort {
            Sort::Disk => placement.create(kind, name, policy).await.map(Self::Disk),
            Sort::Memory | Sort::Service => {
                placement.create(kind, name, policy).await.map(Self::Memory)
            }
        }
    }

    forward! {
        fn id() -> u64;
        fn name() -> &str;
    }

    forward! {
        async fn write(command: Vec<u8>) -> Result<Bytes, WriteError>;
        async fn write_fenced(fence: Fence, command: Vec<u8>) -> Result<Bytes, WriteError>;
        async fn execute(request: Request) -> Result<Response, CallError>;
        async fn query(question: Option<(Bytes, u32)>) -> Result<Point, PlacementError>;
        async fn query_confirmed(question: Option<(Bytes, u32)>) -> Result<Point, PlacementError>;
        async fn backup_content() -> Result<Vec<u8>, PlacementError>;
        async fn status() -> Result<GroupReport, PlacementError>;
        async fn ready() -> Result<(), PlacementError>;
        async fn verify() -> Result<Verification, PlacementError>;
    }

    pub(crate) fn watch(&self) -> WatchHandle {
        match self {
            Self::Memory(it) => Either::Memory(it.watch(None)),
            Self::Disk(it) => Either::Disk(it.watch(None)),
        }
    }

    pub(crate) async fn read_fenced(&self) -> Result<(Point, Fence), ReadError> {
        either!(self, it => it.read_fenced(|it| it.0.point).await)
    }

    pub(crate) fn with_load_shedding(&self, timeout: Time) -> Self {
        let timeout = Duration::from_micros(timeout);
        match self {
            Self::Memory(it) => Self::Memory(it.with_load_shedding(timeout)),
            Self::Disk(it) => Self::Disk(it.with_load_shedding(timeout)),
        }
    }

    pub(crate) async fn read_local(&self) -> Result<Point, ReadError> {
        either!(self, it => it.read_local(|it| it.0.point).await)
    }

    pub(crate) async fn find(
        placement: &Placement,
        name: &str,
        sort: Sort,
    ) -> Result<Self, PlacementError> {
        match sort {
            Sort::Disk => placement.group(name).await.map(Self::Disk),
            Sort::Memory | Sort::Service => placement.group(name).await.map(Self::Memory),
        }
    }

    pub(crate) async fn split(
        &self,
        fence: Option<Fence>,
        name: &str,
        [own, new]: [Vec<u8>; 2],
    ) -> Result<Self, PlacementError> {
        match (self, fence) {
            (Self::Memory(it), None) => it.split(name, own, new).await.map(Self::Memory),
            (Self::Disk(it), None) => it.split(name, own, new).await.map(Self::Disk),
            (Self::Memory(it), Some(fence)) => it
                .split_fenced(fence, name, own, new)
                .await
                .map(Self::Memory),
            (Self::Disk(it), Some(fence)) => {
                it.split_fenced(fence, name, own, new).await.map(Self::Disk)
            }
        }
    }
}

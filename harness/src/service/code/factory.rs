//! Opens the state machines of one host. Its kinds record each placed state machine that the host
//! opens or removes.

use std::io;
use std::sync::Arc;

use almadia_host::host_engine::Kinds;
use almadia_host::{GroupInfo, Host, HostBuilder, OnDisk};

use super::chain::{Chain, Disks};
use super::engine::EngineDisks;
use super::injector::{FaultInjector, Hook};
use super::ledger::{FIRST_SUM, HAS_OUTBOX};
use super::observed::{Observed, Wrapped};
use super::subject::Subject;
use super::{PlacedProgram, Program, Sort, Upgrade};
use crate::service::history::{History, KindCall};

/// The names of the groups that begin with a copy of another one start with this.
pub(crate) const COPY: &str = "copy";

#[derive(Clone)]
pub(crate) struct StateMachineFactory {
    pub(crate) disks: Arc<Disks>,
    /// The storage engine of a user, which replaces these disks.
    pub(crate) engine: Option<Arc<EngineDisks>>,
    /// The numbers of the directory of the host, and of the volume for the data of placed groups.
    pub(crate) directory: u64,
    pub(crate) volume: u64,
    pub(crate) padding: u64,
    /// The upgrade of the run, and whether the host has the new program.
    pub(crate) program: (Upgrade, bool),
    /// The placed service of a user.
    pub(crate) placed: Option<Arc<dyn PlacedProgram>>,
    /// The first state of the simulator's own service. Only that of the first leader counts.
    pub(crate) first_sum: u64,
    pub(crate) has_outbox: bool,
    pub(crate) is_database: bool,
    pub(crate) has_checksums: bool,
    pub(crate) history: History,
    pub(crate) injector: Arc<FaultInjector>,
}

impl StateMachineFactory {
    /// The groups that the catalog creates keep their data outside of the directory of the host, so
    /// it outlasts the loss of that one.
    fn disk(&self, group: u64) -> u64 {
        group
            ^ (if group >> 52 == 1 {
                self.volume
            } else {
                self.directory
            }) << 24
    }

    fn service(&self) -> &dyn Program {
        let own = || self.program.0.program(self.program.1);
        self.placed.as_ref().map_or_else(own, |it| it.program())
    }

    /// Opens one of the simulator's own state machines, or the placed service of a user.
    pub(crate) fn open(&self, group: u64, sort: Sort) -> Observed {
        if let Some(engine) = &self.engine {
            let subject = engine
                .open(self.injector.machine, self.disk(group))
                .unwrap_or_else(|error| {
                    let violation = format!("`open` must succeed, also after a crash: {error}");
                    self.history.lock().violate(violation.clone());
                    panic!("{violation}")
                });
            let mut observed = self.observe(subject, group, sort);
            observed.is_users_engine = true;
            observed.check_content("`open` must find the state that belongs to the stored position, and none after `remove`");
            return observed;
        }
        FIRST_SUM.set(self.first_sum);
        HAS_OUTBOX.set(self.has_outbox);
        let subject: Box<dyn Subject> = match sort {
            Sort::Memory => Box::new(Chain::default()),
            Sort::Disk => Box::new(OnDisk(self.disks.open(self.disk(group)))),
            Sort::Service => self.service().open(),
        };
        let mut observed = self.observe(subject, group, sort);
        observed.is_users_service = self.placed.is_some();
        observed.program.clone_from(&self.placed);
        observed
    }

    /// Opens the service of a user that is not placed.
    pub(crate) fn open_service(&self, program: &dyn Program, group: u64) -> Observed {
        let mut observed = self.observe(program.open(), group, Sort::Service);
        observed.is_users_service = true;
        observed
    }

    pub(crate) fn observe(&self, subject: Box<dyn Subject>, group: u64, sort: Sort) -> Observed {
        let (history, injector) = (self.history.clone(), Arc::clone(&self.injector));
        let mut observed = Observed::new(
            (subject, sort == Sort::Disk),
            group,
            self.padding,
            history,
            injector,
        );
        observed.is_database = self.is_database && sort == Sort::Disk;
        observed.has_checksums = self.has_checksums && sort == Sort::Disk;
        let (upgrade, is_new) = self.program;
        observed.is_old = sort == Sort::Service && upgrade != Upgrade::None && !is_new;
        observed
    }

    fn record_kind_call(&self, group: &GroupInfo, is_removal: bool) -> io::Result<()> {
        let hook = if is_removal { Hook::Remove } else { Hook::Open };
        self.injector.call(hook, group.id)?;
        let mut facts = self.history.lock();
        facts.inherit(group.id, &group.name);
        facts.group(group.id).is_copy |= group.name.starts_with(COPY);
        // The operator may still try to open an adopted group, with a state machine of its own.
        if group.id > u32::MAX.into() && self.injector.has_machine(group.id) {
            facts.violate(format!(
                "a host opens or removes the data of {group:?} while a state machine uses it"
            ));
        }
        facts.kind_calls.push(KindCall {
            machine: self.injector.machine,
            directory: self.directory,
            group: group.clone(),
            is_removal,
        });
        Ok(())
    }

    fn add_kind<const DISK: bool>(&self, builder: HostBuilder, sort: Sort) -> HostBuilder {
        let (opener, remover) = (self.clone(), self.clone());
        builder.feed::<Wrapped<DISK>>().transactional_kind(
            sort.kind(),
            move |group| {
                opener.record_kind_call(group, false)?;
                Ok(Wrapped::<DISK>(opener.open(group.id, sort)))
            },
            move |group| {
                remover.record_kind_call(group, true)?;
                remover.disks.remove(remover.disk(group.id));
                remover.engine.as_ref().map_or(Ok(()), |it| {
                    it.remove(remover.injector.machine, remover.disk(group.id))
                })
            },
        )
    }

    pub(crate) fn kinds(&self) -> Kinds {
        let builder = self.add_kind::<false>(Host::builder(""), Sort::Memory);
        let builder = self.add_kind::<false>(builder, Sort::Service);
        let mut kinds = self.add_kind::<true>(builder, Sort::Disk).kinds();
        kinds.set_version(Sort::Service.kind(), self.service().version());
        kinds
    }
}

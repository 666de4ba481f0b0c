//! The kinds of placed groups in a run. They record each state machine that a host opens or removes.

use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};

use almadia_host::host_engine::Kinds;
use almadia_host::{GroupInfo, Host, OnDisk, Served};

use crate::service::chain::{Chain, Disks};
use crate::service::history::History;
use crate::service::ledger::{Declared, Ledger};
use crate::service::observed::{Breakdown, Observed, Subject};
use crate::service::world::World;

pub(super) const PLAIN: &str = "plain";
pub(super) const TYPED: &str = "typed";
/// The names of the groups that begin with a copy of another one start with this.
pub(super) const COPY: &str = "copy";

/// A call of a kind.
pub(super) struct Visit {
    pub(super) machine: usize,
    pub(super) directory: u64,
    pub(super) group: GroupInfo,
    pub(super) is_removal: bool,
}

#[derive(Default)]
pub(super) struct Shared {
    disks: Disks,
    pub(super) visits: Mutex<Vec<Visit>>,
}

pub(super) fn ledger() -> Served<Ledger<Declared>> {
    Served::new(Ledger::default())
}

impl Shared {
    pub(super) fn new(history: &History) -> Arc<Self> {
        history.lock().comparison = ledger().rules().map(|it| (it.is_same, false));
        Arc::default()
    }
}

#[derive(Clone)]
pub(in crate::service::world) struct Workshop {
    shared: Arc<Shared>,
    directory: u64,
    padding: u64,
    history: History,
    breakdown: Arc<Breakdown>,
}

impl<const DISK: bool> World<'_, DISK> {
    pub(in crate::service::world) fn workshop(&self, at: usize) -> Option<Workshop> {
        Some(Workshop {
            shared: self.placing.shared.clone()?,
            directory: self.machines[at].directory,
            padding: self.climate.snapshot_padding,
            history: self.history.clone(),
            breakdown: Arc::clone(&self.machines[at].breakdown),
        })
    }
}

impl Workshop {
    /// The groups that the catalog creates keep their data outside of the directory of the host, so it outlasts the loss of that one.
    fn disk(&self, group: u64) -> u64 {
        group
            ^ (if group > u32::MAX.into() {
                self.breakdown.machine as u64
            } else {
                self.directory
            }) << 24
    }

    pub(in crate::service::world) fn machine<const DISK: bool>(
        &self,
        group: u64,
        is_typed: bool,
    ) -> Observed<DISK> {
        let subject: Box<dyn Subject> = match (DISK, is_typed) {
            (true, _) => Box::new(OnDisk(self.shared.disks.open(self.disk(group)))),
            (false, true) => Box::new(ledger()),
            (false, false) => Box::new(Chain::default()),
        };
        Observed::new(
            subject,
            group,
            self.padding,
            self.history.clone(),
            Arc::clone(&self.breakdown),
        )
    }

    fn visit(&self, group: &GroupInfo, is_removal: bool) -> io::Result<()> {
        if self.breakdown.kinds.load(Relaxed) {
            return Err(io::Error::other("the simulated kind is out of order"));
        }
        let mut facts = self.history.lock();
        facts.group(group.id).is_copy = group.name.starts_with(COPY);
        // The operator may still try to open an adopted group, with a state machine of its own.
        if group.id > u32::MAX.into() && self.breakdown.has_machine(group.id) {
            facts.violate(format!(
                "a host opens or removes the data of {group:?} while a state machine uses it"
            ));
        }
        let visit = Visit {
            machine: self.breakdown.machine,
            directory: self.directory,
            group: group.clone(),
            is_removal,
        };
        self.shared
            .visits
            .lock()
            .expect("it never panics")
            .push(visit);
        Ok(())
    }

    pub(in crate::service::world) fn kinds<const DISK: bool>(&self) -> Kinds {
        let add = |builder: almadia_host::HostBuilder, kind| {
            let (opener, remover) = (self.clone(), self.clone());
            builder.kind_on_disk(
                kind,
                move |group| {
                    opener
                        .visit(group, false)
                        .map(|()| opener.machine::<DISK>(group.id, kind == TYPED))
                },
                move |group| {
                    remover
                        .visit(group, true)
                        .map(|()| remover.shared.disks.remove(remover.disk(group.id)))
                },
            )
        };
        [PLAIN, TYPED]
            .into_iter()
            .fold(Host::builder(""), add)
            .kinds()
    }
}
